# The boot sector of a guest that writes the number N to sector 8 * N, for N = 1, 2, and so on.
# After each write, it sends A (acknowledged) or E (error) to QEMU's debug console.
        .code16
        .set    LOADED, 0x7c00
        .set    NUMBER, 0x8000
start:  xor     %ax, %ax
        mov     %ax, %ds
        mov     %ax, %ss
        mov     $LOADED, %sp
        sti
        movl    $0, NUMBER
next:   incl    NUMBER
        mov     NUMBER, %eax
        shl     $3, %eax
        mov     $LOADED + packet - start, %si
        mov     %eax, 8(%si)
        movw    $1, 2(%si)
        mov     $0x4300, %ax            # The BIOS call "extended write".
        mov     $0x80, %dl
        int     $0x13
        mov     $'A', %al
        jnc     report
        mov     $'E', %al
report: out     %al, $0xe9
        hlt                             # Each waits for a timer tick of 55 ms.
        hlt
        jmp     next
packet: .word   16, 1, NUMBER, 0
        .quad   0
        .org    510
        .word   0xaa55

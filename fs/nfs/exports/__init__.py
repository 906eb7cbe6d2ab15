"""The exported directories of a volume, who may use them, and the replies to the kernel's requests about them."""

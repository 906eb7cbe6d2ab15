/* A preloaded library that finds the false errors of repeated NFS operations, one system call at a time.
 *
 * An EEXIST or ENOENT is false if the call was possible just before, and its effect is there just after. Such a call is
 * logged with its times, and then returns success. The program continues as it would without the error, so the drill
 * needs to excuse neither an exit status nor a tree. Every other result is passed on.
 *
 * FALSE_ERRORS names the log. The library does nothing without it. No other process may change the same names.
 */
#define _GNU_SOURCE
#undef _FORTIFY_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

struct name { int directory; const char *path; };
struct before { const char *log; unsigned long long source, target; long long asked_ns; };
static const struct name NONE = {0, NULL};

static long long now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

/* Returns 0 if the name does not exist. This needs only the lookup that the call itself would make. */
static unsigned long long inode(struct name name) {
    struct statx found;
    int flags = AT_SYMLINK_NOFOLLOW | AT_STATX_DONT_SYNC;
    return name.path && !statx(name.directory, name.path, flags, STATX_INO, &found) ? found.stx_ino : 0;
}

/* The client drops its cached names when it sees that their directory has changed. */
static unsigned long long fresh_inode(struct name name) {
    char copy[PATH_MAX];
    struct statx parent;
    snprintf(copy, sizeof copy, "%s", name.path);
    statx(name.directory, dirname(copy), AT_STATX_FORCE_SYNC, STATX_BASIC_STATS, &parent);
    return inode(name);
}

static struct before look(struct name source, struct name target) {
    struct before before = {.log = getenv("FALSE_ERRORS")};
    int error = errno;
    if (before.log) {
        before.source = inode(source);
        before.target = inode(target);
        before.asked_ns = now_ns();
    }
    errno = error;
    return before;
}

/* `suspect` is ENOENT for a call that removes `source`, and EEXIST for one that only creates `target`. */
static int settle(const char *call, int suspect, struct name source, struct name target, struct before before, long result) {
    if (!result || errno != suspect || !before.log)
        return result;
    long long done_ns = now_ns();
    int took_effect = (!source.path || before.source) && (suspect == ENOENT ? !fresh_inode(source) : !before.target);
    if (took_effect && target.path) {
        unsigned long long found = fresh_inode(target);
        took_effect = source.path ? found == before.source : found != 0;
    }
    int log = took_effect ? open(before.log, O_WRONLY | O_APPEND | O_CLOEXEC) : -1;
    if (log >= 0) {
        dprintf(log, "%s %d %lld %lld\n", call, suspect, before.asked_ns, done_ns);
        close(log);
    }
    errno = suspect;
    return log >= 0 ? 0 : -1;
}

#define WATCH(call, suspect, source, target, ...) \
    struct before before = look(source, target); \
    return settle(call, suspect, source, target, before, syscall(__VA_ARGS__))

int mkdirat(int directory, const char *path, mode_t mode) {
    struct name target = {directory, path};
    WATCH("mkdir", EEXIST, NONE, target, SYS_mkdirat, directory, path, mode);
}

int symlinkat(const char *text, int directory, const char *path) {
    struct name target = {directory, path};
    WATCH("symlink", EEXIST, NONE, target, SYS_symlinkat, text, directory, path);
}

int linkat(int from, const char *old, int to, const char *new, int flags) {
    struct name source = {from, old}, target = {to, new};
    WATCH("link", EEXIST, source, target, SYS_linkat, from, old, to, new, flags);
}

int unlinkat(int directory, const char *path, int flags) {
    struct name source = {directory, path};
    WATCH(flags & AT_REMOVEDIR ? "rmdir" : "unlink", ENOENT, source, NONE, SYS_unlinkat, directory, path, flags);
}

int renameat2(int from, const char *old, int to, const char *new, unsigned flags) {
    struct name source = {from, old}, target = {to, new};
    WATCH("rename", ENOENT, source, target, SYS_renameat2, from, old, to, new, flags);
}

/* A crash can leave the file of an exclusive open without its verifier. The program then gets a new file. */
int openat(int directory, const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    mode_t mode = va_arg(rest, mode_t);
    va_end(rest);
    struct name target = {directory, path};
    struct before before = flags & O_EXCL ? look(NONE, target) : (struct before){0};
    long file = syscall(SYS_openat, directory, path, flags, mode);
    struct stat left;
    if (file >= 0 || errno != EEXIST || !before.log)
        return file;
    if (fstatat(directory, path, &left, AT_SYMLINK_NOFOLLOW) || !S_ISREG(left.st_mode) || left.st_size)
        return errno = EEXIST, -1;
    if (settle("open", errno = EEXIST, NONE, target, before, -1) || unlinkat(directory, path, 0))
        return -1;
    return openat(directory, path, flags, mode);
}

int open(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    mode_t mode = va_arg(rest, mode_t);
    va_end(rest);
    return openat(AT_FDCWD, path, flags, mode);
}

/* The C library's own would not call the function above. */
int mkstemp(char *template) {
    for (char *next = template + strlen(template) - 6; *next; next++) {
        getrandom(next, 1, 0);
        *next = 'a' + (unsigned char)*next % 26;
    }
    return open(template, O_RDWR | O_CREAT | O_EXCL, 0600);
}

int open64(const char *path, int flags, ...) __attribute__((alias("open")));
int openat64(int directory, const char *path, int flags, ...) __attribute__((alias("openat")));
int mkstemp64(char *template) __attribute__((alias("mkstemp")));
int mkdir(const char *path, mode_t mode) { return mkdirat(AT_FDCWD, path, mode); }
int symlink(const char *text, const char *path) { return symlinkat(text, AT_FDCWD, path); }
int link(const char *old, const char *new) { return linkat(AT_FDCWD, old, AT_FDCWD, new, 0); }
int unlink(const char *path) { return unlinkat(AT_FDCWD, path, 0); }
int rmdir(const char *path) { return unlinkat(AT_FDCWD, path, AT_REMOVEDIR); }
int renameat(int from, const char *old, int to, const char *new) { return renameat2(from, old, to, new, 0); }
int rename(const char *old, const char *new) { return renameat2(AT_FDCWD, old, AT_FDCWD, new, 0); }

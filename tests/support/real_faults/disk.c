/* A library for LD_PRELOAD that impairs system calls on the files in $FAULT_DATA.
 * The target of the link $FAULT_LINK names the fault. An impaired call creates $FAULT_HIT. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* Return whether the call must fail, with errno set. */
static int fails(int fd, int is_sync) {
    char fault[32] = "", link[32];
    if (readlink(getenv("FAULT_LINK"), fault, sizeof fault - 1) < 0) return 0;
    char path[4096] = "", *data = getenv("FAULT_DATA");
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) < 0 || strncmp(path, data, strlen(data))) return 0;
    if (is_sync != (strstr(fault, "fsync") != NULL)) return 0;
    mkdir(getenv("FAULT_HIT"), 0700);
    if (!strcmp(fault, "slow fsync")) {
        usleep(800000);
        return 0;
    }
    errno = is_sync ? EIO : strcmp(fault, "disk full") ? EROFS : ENOSPC;
    return 1;
}

ssize_t write(int fd, const void *bytes, size_t count) {
    return fails(fd, 0) ? -1 : syscall(SYS_write, fd, bytes, count);
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t offset) {
    return fails(fd, 0) ? -1 : syscall(SYS_pwrite64, fd, bytes, count, offset);
}

ssize_t pwrite(int fd, const void *bytes, size_t count, off_t offset) {
    return pwrite64(fd, bytes, count, offset);
}

int fsync(int fd) { return fails(fd, 1) ? -1 : syscall(SYS_fsync, fd); }

int fdatasync(int fd) { return fails(fd, 1) ? -1 : syscall(SYS_fdatasync, fd); }

/* Bypass libfaketime, which can shift the monotonic deadline of Python's time.sleep. */
int clock_nanosleep(clockid_t id, int flags, const struct timespec *until, struct timespec *left) {
    return syscall(SYS_clock_nanosleep, id, flags, until, left) ? errno : 0;
}

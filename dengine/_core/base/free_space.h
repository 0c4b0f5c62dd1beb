/* Free space of a file system.
 *
 * statfs is accurate on most file systems, but btrfs reports the state at its last commit, up to
 * 30 s ago. The log can fill a small volume much faster, leaving no space for the snapshot that
 * would free it. So on btrfs we subtract the pending allocations listed in /sys, and force a commit
 * after removing a large file.
 */
#pragma once
#include <fcntl.h>
#include <linux/btrfs.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/vfs.h>
#include <unistd.h>
#ifndef STATX_NLINK                 /* musl has it from 1.2.5 on, and then the two conflict */
#include <linux/stat.h>
#endif

#define SPACE_BTRFS 0x9123683Eu      /* BTRFS_SUPER_MAGIC */
#define SPACE_UNKNOWN (1LL << 50)
enum { RECLAIM_DIVISOR = 64 };      /* a file is large from 1/64 of the free space */

static int64_t statfs_available(const struct statfs *st)
{
    return (int64_t)st->f_bavail * (int64_t)(st->f_frsize ? st->f_frsize : st->f_bsize);
}

/* Reads an allocation counter of volume `id` for block type `kind`. Returns 0 if it is missing. */
static int64_t btrfs_counter(const uint8_t *id, const char *kind, const char *name)
{
    char path[128], text[32] = {0};
    int at = sprintf(path, "/sys/fs/btrfs/");
    for (int i = 0; i < BTRFS_FSID_SIZE; i++)
        at += sprintf(path + at, i == 4 || i == 6 || i == 8 || i == 10 ? "-%02x" : "%02x", id[i]);
    snprintf(path + at, sizeof(path) - at, "/allocation/%s/%s", kind, name);
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return 0;
    int64_t count = read(fd, text, sizeof(text) - 1) > 0 ? strtoll(text, NULL, 10) : 0;
    close(fd);
    return count > 0 ? count : 0;
}

/* Returns the bytes that btrfs has reserved or allocated but not yet counted as used. The counters
 * are read in the order in which bytes move through them, so none are missed. Small volumes may
 * keep data and metadata in "mixed" blocks. */
static int64_t btrfs_pending_bytes(const char *directory)
{
    struct btrfs_ioctl_fs_info_args volume = {0};
    int fd = open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0)
        return 0;
    int failed = ioctl(fd, BTRFS_IOC_FS_INFO, &volume);
    close(fd);
    if (failed)
        return 0;
    int64_t bytes = 0;
    for (int mixed = 0; mixed < 2; mixed++) {
        bytes += btrfs_counter(volume.fsid, mixed ? "mixed" : "data", "bytes_may_use");
        bytes += btrfs_counter(volume.fsid, mixed ? "mixed" : "data", "bytes_reserved");
    }
    return bytes;
}

/* Returns the bytes available in this directory, or -1 with errno. Does not wait for disk I/O. */
static int64_t free_space_left(const char *directory)
{
    struct statfs st;
    if (statfs(directory, &st))
        return -1;
    if (st.f_blocks == 0)           /* no size reported: ramfs, unlimited tmpfs, some FUSE */
        return SPACE_UNKNOWN;
    if ((uint32_t)st.f_type != SPACE_BTRFS)
        return statfs_available(&st);
    int64_t uncounted = btrfs_pending_bytes(directory);
    if (statfs(directory, &st))     /* again, to include bytes that just left the counters */
        return -1;
    return statfs_available(&st) > uncounted ? statfs_available(&st) - uncounted : 0;
}

/* Makes the space of an unlinked file of `size` bytes available now instead of at the next btrfs
 * commit. Call before closing `fd`. Blocks on disk I/O. (BTRFS_IOC_START_SYNC would avoid flushing
 * other programs' data, but was observed to wait for the regular commit.) */
static void btrfs_reclaim(int fd, int64_t size)
{
    struct statfs st;
    if (size > 0 && fstatfs(fd, &st) == 0 && (uint32_t)st.f_type == SPACE_BTRFS
        && size >= statfs_available(&st) / RECLAIM_DIVISOR && ftruncate(fd, 0) == 0)
        syncfs(fd);
}

/* Whether the open file has been unlinked. Unlike fstat, this queries no timestamp, which would
 * make the next write update the inode. */
static int file_is_removed(int fd)
{
    struct statx st;
    return syscall(SYS_statx, fd, "", AT_EMPTY_PATH, STATX_NLINK, &st) == 0
           && (st.stx_mask & STATX_NLINK) && st.stx_nlink == 0;
}

/* Returns the bytes that closing this file would free, or 0 if it has a link or another reader.
 * The kernel grants a write lease only if no other process has the file open. */
static long bytes_to_free(int fd) {
    struct stat st;
    if (fstat(fd, &st) || st.st_nlink != 0)
        return 0;
    /* The default signal for a broken lease, SIGIO, would kill the process. */
    if (fcntl(fd, F_SETSIG, SIGURG) || fcntl(fd, F_SETLEASE, F_WRLCK))
        return 0;
    fcntl(fd, F_SETLEASE, F_UNLCK);
    return st.st_size;
}

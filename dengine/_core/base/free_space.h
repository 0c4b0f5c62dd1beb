/* What a file system has left.
 *
 * Most tell it by statfs. btrfs tells there what was true at its last commit, up to 30 s ago. A log
 * fills a small volume in much less time, and the snapshot that would free it then has no room. So
 * what btrfs has given away since is read from its counters in /sys, and a removal that matters
 * is committed at once.
 */
#pragma once
#include <fcntl.h>
#include <linux/btrfs.h>
#include <linux/stat.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/syscall.h>
#include <sys/vfs.h>
#include <unistd.h>

#define ROOM_BTRFS 0x9123683Eu      /* BTRFS_SUPER_MAGIC */
#define ROOM_UNKNOWN (1LL << 50)
enum { ROOM_MATTERS = 64 };         /* a file matters from this part of the free room on */

static int64_t room_told(const struct statfs *st)
{
    return (int64_t)st->f_bavail * (int64_t)(st->f_frsize ? st->f_frsize : st->f_bsize);
}

/* A counter of the volume `id` for its blocks of a `kind`; 0 where there is none. */
static int64_t room_counter(const uint8_t *id, const char *kind, const char *name)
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

/* Bytes that btrfs has promised to writes or given to files, and does not count as used yet. They
 * are read in the order in which they move on, so none is missed. Small volumes may keep data and
 * metadata in "mixed" blocks. */
static int64_t room_uncounted(const char *directory)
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
        bytes += room_counter(volume.fsid, mixed ? "mixed" : "data", "bytes_may_use");
        bytes += room_counter(volume.fsid, mixed ? "mixed" : "data", "bytes_reserved");
    }
    return bytes;
}

/* Bytes that may still be written in this directory; -1 with errno. It waits for no disk. */
static int64_t room_left(const char *directory)
{
    struct statfs st;
    if (statfs(directory, &st))
        return -1;
    if (st.f_blocks == 0)           /* it reports no size: ramfs, an unlimited tmpfs, some FUSE */
        return ROOM_UNKNOWN;
    if ((uint32_t)st.f_type != ROOM_BTRFS)
        return room_told(&st);
    int64_t uncounted = room_uncounted(directory);
    if (statfs(directory, &st))     /* again: what has left the counters meanwhile is used by now */
        return -1;
    return room_told(&st) > uncounted ? room_told(&st) - uncounted : 0;
}

/* The file behind `fd` has `size` bytes that nobody needs, and is about to be closed. btrfs would
 * show their room only at its next commit. This waits for the disk. (BTRFS_IOC_START_SYNC would
 * spare the data of other programs, but was seen to wait for the regular commit.) */
static void room_give_back(int fd, int64_t size)
{
    struct statfs st;
    if (size > 0 && fstatfs(fd, &st) == 0 && (uint32_t)st.f_type == ROOM_BTRFS
        && size >= room_told(&st) / ROOM_MATTERS && ftruncate(fd, 0) == 0)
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

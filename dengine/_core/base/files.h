/* Keeps the store's file descriptors from exhausting those of the application.
 *
 * Every log segment stays open, and the soft RLIMIT_NOFILE is often 1,024. Raising it permanently
 * is unsafe, because select() needs low descriptors and child processes inherit the limit. But an
 * open descriptor may lie above the limit. So a descriptor that would fall in the upper half of the
 * range is moved above the limit, which is raised just for that call.
 */
#pragma once
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <sys/resource.h>
#include <unistd.h>
#include "system.h"

enum { FILES_BRIEF = 3 };           /* short-lived descriptors of workers, which stay low */
static pthread_mutex_t files_lock = PTHREAD_MUTEX_INITIALIZER;

static int files_limit(struct rlimit *limit) {
    return getrlimit(RLIMIT_NOFILE, limit) == 0 && limit->rlim_cur != RLIM_INFINITY
        && limit->rlim_cur < limit->rlim_max;
}

/* Like open(), but may return a descriptor above the soft limit. Only O_RDWR files are long-lived,
 * so only those are moved. */
static int open_above_limit(const char *path, int flags, int mode) {
    struct rlimit limit, wider;
    int fd = open(path, flags, mode), other = -1, error = errno;
    if ((fd < 0 ? error != EMFILE : (flags & O_ACCMODE) != O_RDWR) || !files_limit(&limit)
            || (fd >= 0 && fd + FILES_BRIEF < (int)(limit.rlim_cur / 2)))
        return errno = error, fd;
    pthread_mutex_lock(&files_lock);        /* or another thread could "restore" the raised limit */
    if (files_limit(&limit)) {
        wider = limit;
        wider.rlim_cur += FILES_EXTRA;
        if (wider.rlim_cur > limit.rlim_max)
            wider.rlim_cur = limit.rlim_max;
        if (setrlimit(RLIMIT_NOFILE, &wider) == 0) {
            if (fd < 0) {
                fd = open(path, flags, mode);
                error = errno;
            } else if ((other = fcntl(fd, F_DUPFD_CLOEXEC, (int)limit.rlim_cur)) >= 0) {
                close(fd);
                fd = other;
            }
            setrlimit(RLIMIT_NOFILE, &limit);
        }
    }
    pthread_mutex_unlock(&files_lock);
    return errno = error, fd;
}

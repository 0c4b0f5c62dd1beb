/* Files of a store beside the files of its program.
 *
 * Each segment of a log stays open, and the limit of a process is often 1,024. Raising it for good is
 * no way: select() needs low numbers, and children inherit it. A file that is open may have a number
 * above the limit, though. So those that would take the upper half of the program's numbers get one
 * there: the limit is raised for the one call that makes it.
 */
#pragma once
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

enum { FILES_MOST = 1 << 16 };      /* above the limit */
enum { FILES_BRIEF = 3 };           /* that workers have open for a moment: they keep low numbers */
static pthread_mutex_t files_lock = PTHREAD_MUTEX_INITIALIZER;

static int files_limit(struct rlimit *limit) {
    return getrlimit(RLIMIT_NOFILE, limit) == 0 && limit->rlim_cur != RLIM_INFINITY
        && limit->rlim_cur < limit->rlim_max;
}

/* open(), or the same file under a number above the limit. -1 and errno, as open() has them.
 * Only what is opened for both reading and writing stays open for long. */
static int open_aside(const char *path, int flags, int mode) {
    struct rlimit limit, wider;
    int fd = open(path, flags, mode), other = -1, error = errno;
    if ((fd < 0 ? error != EMFILE : (flags & O_ACCMODE) != O_RDWR) || !files_limit(&limit)
            || (fd >= 0 && fd + FILES_BRIEF < (int)(limit.rlim_cur / 2)))
        return errno = error, fd;
    pthread_mutex_lock(&files_lock);        /* else the other thread would restore what this one set */
    if (files_limit(&limit)) {
        wider = limit;
        wider.rlim_cur += FILES_MOST;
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

/* The bytes that closing this file would free; 0 where another name or reader may still need them.
 * The kernel gives a write lease only to the one who alone has a file open. */
static long bytes_to_free(int fd) {
    struct stat st;
    if (fstat(fd, &st) || st.st_nlink != 0)
        return 0;
    if (fcntl(fd, F_SETSIG, SIGURG) || fcntl(fd, F_SETLEASE, F_WRLCK))  /* SIGIO would end the process */
        return 0;
    fcntl(fd, F_SETLEASE, F_UNLCK);
    return st.st_size;
}

/* Copies into and out of a mapped file that survive SIGBUS.
 *
 * The kernel raises SIGBUS where a system call would return an error: a block cannot be read, the
 * file was truncated, the file system is full or has shut down. `map_copy` is the only code that
 * touches a mapping. It arms a jump buffer, and the handler turns a fault into its return value.
 * Every other SIGBUS goes to the handler that was installed before.
 *
 * Other code, especially faulthandler, replaces signal handlers without notice. Checking before
 * each copy would cost the system call that the mapping saves. So the handler is verified whenever
 * faulthandler is toggled or the calling thread changes, and otherwise once per millisecond.
 *
 * Callers hold the GIL, so one copy runs at a time and one guard serves all threads.
 */
#pragma once
#include <Python.h>
#include <errno.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/vfs.h>
#include <unistd.h>

enum { MAP_VERIFY_US = 1000, MAP_HANDLERS = 4 };

static struct {
    sigjmp_buf *volatile escape;    /* of the copy in progress, or NULL */
    const char *volatile first, *volatile end;      /* the mapped bytes that it touches */
    volatile pthread_t thread;      /* the copying thread, for which the handler was verified */
    uint64_t verified_us;
    int usable;                     /* result of that verification */
    PyObject *faulthandler_state;   /* what is_enabled() returned then; compared by identity */
    PyCFunction is_enabled;
    PyObject *faulthandler;
} map_guard;
static uint64_t map_generation = 1;     /* incremented in each forked child */

/* Code that replaces our handler may save it and call or restore it later. So each installation
 * uses a separate entry point with its own predecessor, and the chain never forms a cycle. */
static struct sigaction map_previous[MAP_HANDLERS];
static int map_installed;               /* entry points in use */

static void map_on_fault(const struct sigaction *previous, siginfo_t *info, void *context)
{
    const char *at = info->si_addr;
    int fault = info->si_code > 0;
    int raised_again = info->si_code == SI_TKILL && info->si_pid == getpid();   /* faulthandler */
    if (map_guard.escape && pthread_equal(map_guard.thread, pthread_self())
        && (fault ? at >= map_guard.first && at < map_guard.end : raised_again))
        siglongjmp(*map_guard.escape, 1);
    if (previous->sa_handler == SIG_IGN && !fault)
        return;
    if (previous->sa_handler == SIG_DFL || previous->sa_handler == SIG_IGN) {
        signal(SIGBUS, SIG_DFL);
        if (!fault)                     /* a fault repeats itself on return */
            raise(SIGBUS);
    } else if (previous->sa_flags & SA_SIGINFO)
        previous->sa_sigaction(SIGBUS, info, context);
    else
        previous->sa_handler(SIGBUS);
}

#define MAP_HANDLER(i) static void map_handler_##i(int number, siginfo_t *info, void *context) \
    { (void)number; map_on_fault(&map_previous[i], info, context); }
MAP_HANDLER(0) MAP_HANDLER(1) MAP_HANDLER(2) MAP_HANDLER(3)
static void (*const map_handlers[MAP_HANDLERS])(int, siginfo_t *, void *) = {
    map_handler_0, map_handler_1, map_handler_2, map_handler_3};

/* Returns whether a SIGBUS in this thread reaches our handler, which it installs if necessary. */
static int map_install(void)
{
    /* SA_NODEFER: the jump restores no signal mask, which would take a system call to save. */
    struct sigaction now, ours = {.sa_flags = SA_SIGINFO | SA_NODEFER | SA_ONSTACK};
    sigset_t blocked;
    int i;
    if (pthread_sigmask(SIG_BLOCK, NULL, &blocked) || sigismember(&blocked, SIGBUS)
        || sigaction(SIGBUS, NULL, &now))
        return 0;
    for (i = 0; i < MAP_HANDLERS; i++)
        if (now.sa_sigaction == map_handlers[i]) {
            map_installed = i + 1;
            return 1;
        }
    if (now.sa_handler == SIG_DFL || now.sa_handler == SIG_IGN)
        map_installed = 0;
    for (i = 0; i < map_installed && map_previous[i].sa_handler != now.sa_handler; i++) {}
    if (i == MAP_HANDLERS)
        return 0;
    map_previous[i] = now;
    map_installed = i + 1;
    ours.sa_sigaction = map_handlers[i];
    return sigaction(SIGBUS, &ours, NULL) == 0;
}

static inline int map_is_guarded(uint64_t now_us)
{
    PyObject *state = NULL;
    if (map_guard.is_enabled) {
        state = map_guard.is_enabled(map_guard.faulthandler, NULL);     /* True or False */
        Py_XDECREF(state);
    }
    if (now_us - map_guard.verified_us >= MAP_VERIFY_US || state != map_guard.faulthandler_state
        || !pthread_equal(map_guard.thread, pthread_self())) {
        map_guard.verified_us = now_us;
        map_guard.faulthandler_state = state;
        map_guard.thread = pthread_self();
        map_guard.usable = map_install();
    }
    return map_guard.usable;
}

/* memcpy, where `mapped` is `to` or `from`. Returns 0, or -EFAULT after a fault. */
__attribute__((noinline)) static int map_copy(void *to, const void *from, size_t n,
                                              const char *mapped)
{
    sigjmp_buf escape;
    if (sigsetjmp(escape, 0)) {
        map_guard.escape = NULL;
        return -EFAULT;
    }
    /* The kernel may report the start of the page, and memcpy may touch a whole cache line. */
    map_guard.first = (const char *)((uintptr_t)mapped & -(uintptr_t)4096);
    map_guard.end = mapped + n + 64;
    map_guard.escape = &escape;
    __atomic_signal_fence(__ATOMIC_SEQ_CST);
    memcpy(to, from, n);
    __atomic_signal_fence(__ATOMIC_SEQ_CST);
    map_guard.escape = NULL;
    return 0;
}

static void map_forked(void) { map_generation++; }

/* Called once, with faulthandler.is_enabled, which must stay alive. */
static void map_begin(PyObject *is_enabled)
{
    if (PyCFunction_Check(is_enabled) && PyCFunction_GetFlags(is_enabled) == METH_NOARGS) {
        map_guard.is_enabled = PyCFunction_GetFunction(is_enabled);
        map_guard.faulthandler = PyCFunction_GetSelf(is_enabled);
    }
    pthread_atfork(NULL, NULL, map_forked);
}

/* Returns whether the file system overwrites allocated blocks in place, and keeps a mapping
 * coherent with read and write. Copy-on-write, network and FUSE file systems do not. An overlay
 * hides its underlying file system, but that is nearly always ext4 or XFS, and faults are handled
 * anyway. */
static int map_is_suitable(int fd, uint64_t size)
{
    struct statfs st;
    struct rlimit addresses;            /* under a tight ulimit -v, leave the space to the data */
    if (fstatfs(fd, &st) || getrlimit(RLIMIT_AS, &addresses) || addresses.rlim_cur / 256 < size)
        return 0;
    switch ((uint32_t)st.f_type) {
    case 0xEF53:        /* ext2, ext3, ext4 */
    case 0x58465342:    /* XFS */
    case 0x01021994:    /* tmpfs */
    case 0x794C7630:    /* overlayfs */
        return 1;
    }
    return 0;
}

/* Maps a whole file, shared. Returns NULL with errno on failure. */
static char *map_file(int fd, size_t size)
{
    char *at = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (at == MAP_FAILED)
        return NULL;
    /* DONTFORK: a child would keep deleted segments allocated. RANDOM: a store dirties a whole
     * folio, so the large folios that readahead creates would multiply what each sync writes. */
    if (madvise(at, size, MADV_DONTFORK) || madvise(at, size, MADV_RANDOM)) {
        munmap(at, size);
        return NULL;
    }
    return at;
}

/* Requests a range into the page cache, in small folios, without waiting for it. */
static void map_prefetch(char *at, uint64_t from, uint64_t to)
{
    enum { STEP = 128 << 10 };          /* the kernel cuts a request to the device's readahead */
    for (from &= -(uint64_t)getpagesize(); from < to; from += STEP)
        madvise(at + from, to - from < STEP ? to - from : STEP, MADV_WILLNEED);
}

/* Drops a range from the page table; its bytes stay in the page cache. Otherwise the next sync
 * write-protects its pages one by one, and interrupts the writer's processor for each. */
static void map_release(char *at, uint64_t from, uint64_t to)
{
    uint64_t page = getpagesize();
    madvise(at + (from & -page), (to & -page) - (from & -page), MADV_DONTNEED);
}

/* Returns the offset up to which the range is in the page cache without a gap. */
static uint64_t map_resident(char *at, uint64_t from, uint64_t to)
{
    unsigned char resident[256];
    uint64_t page = getpagesize();
    for (from &= -page; from < to;) {
        uint64_t count = (to - from + page - 1) / page;
        count = count < sizeof(resident) ? count : sizeof(resident);
        if (mincore(at + from, count * page, resident))
            return to;                  /* unknown: at worst, a page fault is slow */
        for (uint64_t i = 0; i < count; i++, from += page)
            if (!(resident[i] & 1))
                return from;
    }
    return to;
}

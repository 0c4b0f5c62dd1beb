/* Fault injection for tests. Active only in the "faults" and "debug" builds.
 *
 * FAILPOINT(name) returns 0 or an injected errno. DENGINE_FAILPOINT=name:nth:action triggers the
 * action the nth time the failpoint is reached: kill (SIGKILL), eio, or pause (one second).
 *
 * FORMAT(n) is the version of a file format. DENGINE_NEXT_FORMAT=1 increments every version, so
 * that a format upgrade can be tested before the next format exists.
 */
#pragma once

#ifdef DENGINE_FAULTS
#include <errno.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static unsigned dengine_next_format;        /* 1: use the next version of every file format */
static char dengine_failpoint[64];          /* name of the armed failpoint, or "" */
static const char *dengine_action = "";
static atomic_long dengine_passes;          /* hits left until it triggers */

__attribute__((constructor)) static void dengine_faults(void) {
    const char *point = getenv("DENGINE_FAILPOINT");
    size_t name = point ? strcspn(point, ":") : 0;
    char *action;
    dengine_next_format = getenv("DENGINE_NEXT_FORMAT") != NULL;
    if (name == 0 || point[name] == 0 || name >= sizeof(dengine_failpoint))
        return;
    memcpy(dengine_failpoint, point, name);
    dengine_passes = strtol(point + name + 1, &action, 10);
    dengine_action = *action ? action + 1 : action;
}

__attribute__((unused)) static int dengine_pass(const char *name) {
    if (strcmp(name, dengine_failpoint) || atomic_fetch_sub(&dengine_passes, 1) != 1)
        return 0;
    if (strcmp(dengine_action, "eio") == 0)
        return EIO;
    if (strcmp(dengine_action, "pause") == 0)
        return (int)sleep(1);
    return raise(SIGKILL);
}
#define FAILPOINT(name) dengine_pass(name)
#define FORMAT(n) ((unsigned)(n) + dengine_next_format)
#else
#define FORMAT(n) (n)
#define FAILPOINT(name) ((void)(name), 0)
#endif

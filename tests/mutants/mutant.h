/* MUTANT(n) is true if this process runs with mutant n. Each module reads DENGINE_MUTANT once, when
 * it is loaded. The mutants are listed in tests/mutants/table.py. */
#pragma once

#include <stdlib.h>

static int dengine_mutant;

__attribute__((constructor)) static void dengine_choose_mutant(void) {
    const char *n = getenv("DENGINE_MUTANT");
    dengine_mutant = n ? atoi(n) : 0;
}

#define MUTANT(n) (dengine_mutant == (n))

/* MUTANT(n) is true if this process runs with mutant n. Each module reads DENGINE_MUTANT once, when
 * it is loaded. The mutants are listed in tests/campaigns/mutants/table.py. */
#pragma once

#include <stdlib.h>

#include "invariant.h"

static int dengine_mutant;
static int CHECKS_INVARIANTS;

__attribute__((constructor)) static void dengine_choose_mutant(void) {
    const char *n = getenv("DENGINE_MUTANT");
    dengine_mutant = n ? atoi(n) : 0;
    CHECKS_INVARIANTS = dengine_mutant == 0 || getenv("DENGINE_INVARIANTS") != NULL;
}

#define MUTANT(n) (dengine_mutant == (n))

/* Several invariants restate the line that a mutant changes. They would stop the node before the
 * simulator's checks could show that they work, so a mutant runs without them unless
 * DENGINE_INVARIANTS is set. */
#undef dengine_invariant
#define dengine_invariant(holds, rule) \
    (!CHECKS_INVARIANTS || (holds) ? 0 : (dengine_raise_violated(rule), -1))

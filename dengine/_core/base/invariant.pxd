# Checks an invariant in every build: `invariant(term >= self.term, "a term never decreases")`.
#
# Use it for a rule that protects data and takes constant time, before the write or message that
# depends on the rule. It raises InvariantError, which Driver.stop turns into a stopped node. No
# input from a peer or a client may be able to violate the rule: refuse such input earlier.
#
# Other checks are `assert` statements, which only the debug build has. Neither kind works in a
# `noexcept` function, where Cython would print the error and continue. The worker threads, which
# cannot raise, use `violated` in disk/jobs.
cdef extern from "invariant.h":
    int invariant "dengine_invariant"(bint holds, const char *rule) except -1

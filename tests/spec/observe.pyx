"""One node of a simulated cluster as the specification sees it. It judges nothing."""
from dengine._core.node.driver cimport Driver
from dengine._core.raft.members cimport VOTER, VOTER_OLD, Members, members_decode
from dengine._core.raft.raft cimport Raft
from tests.sim.nodes cimport SimNode


def observe(SimNode node not None):
    """What of a living node the specification has variables for, and what of it is on disk."""
    cdef Raft raft = node.driver.core.raft
    return (raft.term, raft.vote, raft.role, raft.version, raft.saved,
            0 if raft.begin else raft.noop, raft.last, min(raft.durable, raft.verified),
            raft.durable, raft.leader, raft.recovering, raft.target, raft.commit, node.driver.steps)


def terms(SimNode node not None):
    """The term of each entry of its log, from the first on; nothing of it may be compacted."""
    cdef Driver driver = node.driver
    if driver.core.raft.terms.base:
        raise ValueError("entries are compacted")
    return [driver.core.raft.terms.at(i) for i in range(1, driver.core.raft.last + 1)]


def configurations(SimNode node not None):
    """(index, voters of the outgoing half, voters) of those in its log that may be cut, and of the
    one before."""
    cdef Members m
    cdef Driver driver = node.driver
    out = []
    for index, payload in driver.membership.configs:
        if index == 0:
            continue                            # would form the cluster
        if members_decode(payload, len(payload), &m):
            raise ValueError(f"entry {index} is no configuration")
        out.append((index, rows(&m, VOTER_OLD), rows(&m, VOTER)))
    return out


cdef object rows(const Members *m, int flag):
    return frozenset([m.id[i] for i in range(m.count) if m.flags[i] & flag])

"""Reads the state of a simulated node in the terms of the specification."""
from dengine._core.node.driver cimport Driver
from dengine._core.raft.members cimport VOTER, VOTER_OLD, ConfigEntry, Members, members_decode
from dengine._core.raft.raft cimport Raft
from tests.sim.nodes cimport SimNode


def observe(SimNode node not None):
    """Return a running node's Raft state and how much of it is durable; see trace.Seen."""
    cdef Raft raft = node.driver.core.raft
    return (raft.term, raft.vote, raft.role, raft.version, raft.saved,
            0 if raft.begin else raft.noop, raft.last, min(raft.durable, raft.verified),
            raft.durable, raft.leader, raft.recovering, raft.target, raft.commit, node.driver.steps)


def terms(SimNode node not None):
    """Return the term of each entry in the log, which must not be compacted."""
    cdef Driver driver = node.driver
    if driver.core.raft.terms.base:
        raise ValueError("entries are compacted")
    return [driver.core.raft.terms.at(i) for i in range(1, driver.core.raft.last + 1)]


def configurations(SimNode node not None):
    """Return (index, outgoing voters, voters) for each configuration that may still be truncated,
    and for the one before them."""
    cdef Members m
    cdef Driver driver = node.driver
    out = []
    cdef ConfigEntry config
    for config in driver.membership.configs:
        index = config.index
        payload = config.payload
        if index == 0:
            continue                            # the initial one, not in the log yet
        if members_decode(payload, len(payload), &m):
            raise ValueError(f"entry {index} is not a configuration")
        out.append((index, rows(&m, VOTER_OLD), rows(&m, VOTER)))
    return out


cdef object rows(const Members *m, int flag):
    return frozenset([m.id[i] for i in range(m.count) if m.flags[i] & flag])

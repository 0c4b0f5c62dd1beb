"""What an operator asks of the membership: is it sound now, and the first step of it.

It decides what is refused. How a change goes on is membership.pyx, what its steps are members.pyx.
"""
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport MAX_MEMBERS
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Turn
from dengine._core.raft.members cimport (LEARNER, RISING, VOTER, Members, fill_member, is_joint,
                                         remove_member, replace_member, seat_new, slot_in)
from dengine._core.raft.messages cimport LEADER

from dengine.errors import RequestError, UnavailableError

cdef enum:
    # two slots stay free: for a member that leaves, and for one that this node has not heard of
    MEMBERS = MAX_MEMBERS - 2


def change(Turn turn not None, str what not None, uint64_t node, bytes address not None=b"",
           bint promote=False):
    """Begins a change of the membership: add, promote, remove or replace."""
    cdef Members m = turn.core.members
    cdef int slot = slot_in(&m, node)
    cdef bint member = slot >= 0 and m.flags[slot] != 0
    require_lead(turn)
    if what == "add":
        if member:
            raise refused(f"node {node} is a member already", "see `dengine member list`")
        add(turn, &m, node, address, promote)
        if slot >= 0:
            turn.membership.hang_up(slot)       # to a directory that was removed, and may be gone
    elif not member:
        raise refused(f"node {node} is no member", "see `dengine member list`")
    elif what == "promote":
        if not m.flags[slot] & LEARNER:
            raise refused(f"node {node} is a voter already", "see `dengine member list`")
        m.flags[slot] |= RISING
    elif what == "remove":
        require_majority(turn, &m, slot)
        remove_member(&m, slot)
    elif what == "replace":
        require_majority(turn, &m, slot)
        require_empty(turn, slot)
        replace_member(&m, slot)
    else:
        raise RequestError(f"{what} is no change of a membership: use add, promote, remove or "
                           "replace")
    turn.membership.change(&m)
    turn.schedule()


cdef object refused(str why, str fix):
    return RequestError(f"{why}: nothing was changed; {fix}")


cdef object not_now(str why, str fix):
    return UnavailableError(f"{why}: nothing was changed; {fix}")


cdef int require_lead(Turn turn) except -1:
    """One change at a time, by the leader, when it has committed something (D 4.1)."""
    cdef Core core = turn.core
    cdef uint64_t leader = core.raft.known_leader()
    if core.raft.role != LEADER:
        raise not_now(f"node {core.meta.state.node} does not lead",
                      f"ask node {leader}, which does" if leader else "no leader is known now")
    if core.raft.is_out():
        raise not_now("this node has just left the cluster", "ask the next leader")
    if is_joint(&core.members) or core.raft.config_index > core.raft.commit:
        raise not_now("another change of the membership is under way", "wait for it and try again")
    if not turn.membership.may_change():
        raise not_now("this node has just begun to lead, or hands over", "try again")
    return 0


cdef int add(Turn turn, Members *m, uint64_t node, bytes address, bint promote) except -1:
    cdef int i, slot, members = 0
    if not 0 < node < 65536:
        raise refused(f"{node} is no id of a node", "name one from 1 to 65535")
    if not 0 < len(address) <= 255:
        raise refused("the address has to have 1 to 255 bytes", "name host:port")
    for i in range(m.count):
        members += m.flags[i] != 0
        if m.flags[i] and m.address[i][:m.address_size[i]] == address:
            raise refused(f"{address.decode(errors='replace')} is the address of node {m.id[i]}",
                          "name another")
    if members >= MEMBERS:
        raise refused(f"the cluster has {members} members", "remove one first")
    for i in range(m.count):
        if m.flags[i] == 0:
            m.id[i] = 0                         # who only visits takes no member's slot
    slot = seat_new(m, node, 0)
    return fill_member(m, slot, node, 0, LEARNER | (RISING if promote else 0), address)


cdef int require_majority(Turn turn, const Members *m, int slot) except -1:
    """A majority of the voters that stay is connected: else nothing would be committed any more."""
    cdef Core core = turn.core
    cdef int i, voters = 0, connected = 0
    if m.flags[slot] & LEARNER:
        return 0
    if m.id[slot] == core.meta.state.node:
        raise refused("this node leads", "hand over first, with `dengine transfer`")
    for i in range(m.count):
        if m.flags[i] & VOTER and i != slot:
            voters += 1
            connected += m.id[i] == core.meta.state.node or (
                core.contacts[i].up and turn.membership.counts(i))
    if 2 * connected <= voters:
        raise not_now(f"only {connected} of the {voters} voters that stay are connected, which is "
                      "no majority", "start the others first")
    return 0


cdef int require_empty(Turn turn, int slot) except -1:
    """Its directory is gone, and it is up with an empty one."""
    cdef Core core = turn.core
    if core.contacts[slot].up and turn.membership.counts(slot):
        raise refused(f"node {core.members.id[slot]} is up with its directory",
                      "stop it, and start it with an empty one")
    if not core.contacts[slot].up:
        raise not_now(f"node {core.members.id[slot]} is not connected",
                      "start it with an empty directory, or remove it: `dengine member remove`")
    if core.contacts[slot].last:
        raise refused(f"the directory of node {core.members.id[slot]} is not empty",
                      "start it with an empty one")
    return 0

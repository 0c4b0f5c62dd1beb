"""Validates an operator's membership change and proposes its first step.

membership.pyx drives the remaining steps, and raft/members.pyx defines them.
"""
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport MAX_MEMBERS
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver
from dengine._core.raft.members cimport (LEARNER, PROMOTING, VOTER, Members, allocate_slot,
                                         fill_member, is_joint, remove_member, replace_member,
                                         slot_in)
from dengine._core.raft.messages cimport LEADER
from dengine._core.raft.progress cimport SNAPSHOT

from dengine.errors import InvariantError, RequestError, UnavailableError

cdef enum:
    # Reserve two slots: one for a departing member, and one for a member not yet known here.
    MEMBERS = MAX_MEMBERS - 2


def change(Driver driver not None, str what not None, uint64_t node, bytes address not None=b"",
           bint promote=False):
    """Start a membership change. `what` is "add", "promote", "remove" or "replace"."""
    cdef Members m = driver.core.members
    cdef int slot = slot_in(&m, node)
    cdef bint member = slot >= 0 and m.flags[slot] != 0
    require_leader(driver)
    if what == "add":
        if member:
            raise RequestError(f"node {node} is already a member; see `dengine member list`")
        add(driver, &m, node, address, promote)
        if slot >= 0:
            driver.membership.disconnect(slot)  # the connection is to a removed incarnation
    elif not member:
        raise RequestError(f"node {node} is not a member; see `dengine member list`")
    elif what == "promote":
        if not m.flags[slot] & LEARNER:
            raise RequestError(f"node {node} is already a voter; see `dengine member list`")
        m.flags[slot] |= PROMOTING
    elif what == "remove":
        require_majority(driver, &m, slot)
        remove_member(&m, slot)
    elif what == "replace":
        require_majority(driver, &m, slot)
        require_empty(driver, slot)
        replace_member(&m, slot)
    else:
        raise RequestError(f"unknown membership change {what!r}; use add, promote, remove or "
                           "replace")
    try:
        driver.membership.change(&m)
    except InvariantError as error:
        driver.stop(error)
        raise
    driver.schedule()


cdef int require_leader(Driver driver) except -1:
    """Require a leader that has committed in its term and has no change pending."""
    cdef Core core = driver.core
    cdef uint64_t leader = core.raft.known_leader()
    if core.raft.role != LEADER:
        raise UnavailableError(f"node {core.meta.state.node} is not the leader; " + (
            f"send the request to node {leader}" if leader else "no leader is known"))
    if core.raft.is_removed():
        raise UnavailableError("this node has just left the cluster; retry on the next leader")
    if is_joint(&core.members) or core.raft.config_index > core.raft.commit:
        raise UnavailableError("another membership change is in progress; retry when it is done")
    if not driver.membership.may_change():
        raise UnavailableError("this node has just become leader or is transferring leadership; "
                               "try again")
    return 0


cdef int add(Driver driver, Members *m, uint64_t node, bytes address, bint promote) except -1:
    cdef int i, slot, members = 0
    if not 0 < node < 65536:
        raise RequestError(f"invalid node id {node}; use a number from 1 to 65535")
    if not 0 < len(address) <= 255:
        raise RequestError("the address must be 1 to 255 bytes long; use host:port")
    for i in range(m.count):
        if m.flags[i]:
            members += 1
        known = m.address[i][:m.address_size[i]]
        # Prefer this node's address from its settings, as a restored log has only a default.
        if m.id[i] == driver.core.meta.state.node:
            known = driver.membership.address or known
        if m.flags[i] and known == address:
            raise RequestError(f"{address.decode(errors='replace')} is already the address of "
                               f"node {m.id[i]}")
    if members >= MEMBERS:
        raise RequestError(f"the cluster has {members} members, the maximum; remove one first")
    for i in range(m.count):
        if m.flags[i] == 0:
            m.id[i] = 0                         # reclaim the slots of non-members
    slot = allocate_slot(m, node, 0)
    return fill_member(m, slot, node, 0, LEARNER | (PROMOTING if promote else 0), address)


cdef int require_majority(Driver driver, const Members *m, int slot) except -1:
    """Require that a majority of the remaining voters is connected, or commits would stop."""
    cdef Core core = driver.core
    cdef int i, voters = 0, connected = 0
    if m.flags[slot] & LEARNER:
        return 0
    if m.id[slot] == core.meta.state.node:
        raise RequestError("this node is the leader; run `dengine transfer` first")
    for i in range(m.count):
        if m.flags[i] & VOTER and i != slot:
            voters += 1
            if m.id[i] == core.meta.state.node or (
                    core.contacts[i].up and driver.membership.counts(i)):
                connected += 1
    if 2 * connected <= voters:
        raise UnavailableError(f"no majority: only {connected} of the {voters} remaining voters "
                               "are connected; start the others first")
    return 0


cdef int require_empty(Driver driver, int slot) except -1:
    """Require that the node to replace is connected with a new, empty data directory."""
    cdef Core core = driver.core
    if core.contacts[slot].up and driver.membership.counts(slot):
        if not core.raft.peers[slot].diverged and (
                core.members.flags[slot] & PROMOTING or core.raft.peers[slot].state == SNAPSHOT):
            raise RequestError(f"node {core.members.id[slot]} is catching up with the leader; "
                               "leave it running, and see `dengine status` for its progress")
        raise RequestError(f"node {core.members.id[slot]} is running with its original directory; "
                           "if you still want to replace it, restart it with an empty one")
    if not core.contacts[slot].up:
        raise UnavailableError(f"node {core.members.id[slot]} is not connected; start it, with an "
                               "empty directory if its own is lost, or remove it with `dengine "
                               "member remove`")
    if core.contacts[slot].last:
        raise RequestError(f"the directory of node {core.members.id[slot]} is not empty; first "
                           "check that its address does not lead to another cluster, then "
                           "restart it with an empty one")
    return 0

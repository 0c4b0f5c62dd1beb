"""Operator actions and disk damage in the simulated cluster."""
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport PAGE
from dengine._core.node cimport inbound
from dengine._core.node.core cimport Core
from dengine._core.node.restore cimport recreate_meta
from dengine._core.raft.wire cimport Hello
from tests.sim.disk cimport Disk
from tests.sim.nodes cimport SimNode

from dengine._core.node import change, control, status
from dengine.errors import RequestError, UnavailableError
from dengine.cli.fsck.verify import Verification
from tests.sim.nodes import PATH
from tests.campaigns.torture.start import names_of, reader_of

META = PATH + "/meta"


cdef class AdminCluster(Network):
    def ask_hand_over(self, int i, uint64_t to=0):
        """Make node i transfer leadership to the ID `to`, or to the most advanced voter if 0."""
        cdef SimNode node = <SimNode>self.nodes[i]
        to = control.transfer_leadership(node.driver, to)
        self.log_event(f"node {i + 1} transfers leadership to node {to}")
        return self.run_node(node)

    def hand_over(self, int i, uint64_t to=0):
        """Like ask_hand_over, but return False if the node is dead or refuses."""
        if not (<SimNode>self.nodes[i]).alive:
            return False
        try:
            self.ask_hand_over(i, to)
        except (RequestError, UnavailableError) as error:
            self.log_event(f"node {i + 1}: {error}")
            self.count("transfer refused")
            return False
        self.count("transfer begun")
        return True

    def ask_change(self, int i, str what, int node, bint promote=True):
        """Make node i add, promote, remove or replace the node with the index `node`."""
        cdef SimNode asked = <SimNode>self.nodes[i]
        change.change(asked.driver, what, node + 1, b"node:%d" % (node + 1), promote)
        self.log_event(f"node {i + 1} begins to {what} node {node + 1}")
        return self.run_node(asked)

    def change(self, int i, str what, int node, bint promote=True):
        """Like ask_change, but return False if the node is dead or refuses."""
        if not (<SimNode>self.nodes[i]).alive:
            return False
        try:
            self.ask_change(i, what, node, promote)
        except (RequestError, UnavailableError) as error:
            self.log_event(f"node {i + 1}: {error}")
            self.count(f"{what} refused")
            return False
        self.count(f"{what} begun")
        return True

    def members(self, int i):
        """Return {index: role} for the members known to the running node i."""
        return {row["id"] - 1: row["role"]
                for row in status.members((<SimNode>self.nodes[i]).driver)}

    def wipe(self, int i):
        """Delete a dead node's directory, so that it starts empty as a new incarnation."""
        cdef SimNode node = <SimNode>self.nodes[i]
        self.format(node)
        node.setup.incarnation = self.draw(1 << 60) + 1
        if i == 0 and self.first == 1:          # list another node, so it forms no new cluster
            node.setup.joins = True
            node.setup.members = [(2, b"node:2"), (1, b"node:1")]
        self.checks.replace_directory(i)
        self.checks.register(i, node.setup.incarnation)

    def is_removed(self, int i):
        """Return whether the committed configuration no longer lists node i's directory."""
        return not self.checks.is_member((<SimNode>self.nodes[i]).setup.incarnation)

    def anything_lost(self):
        """Return whether a running node has lost a committed entry and not regained it."""
        return self.checks.anything_lost()

    def put_back(self, int i, disk, uint64_t incarnation):
        """Give a dead node back a directory that it had before."""
        cdef SimNode node = <SimNode>self.nodes[i]
        node.disk = disk
        node.setup.incarnation = incarnation
        self.checks.disks[i] = node.disk.state
        self.checks.restore_directory(i, incarnation)

    def starts_seen(self, int i):
        """Return (incarnation, start) of each member that node i is connected to.

        The result is empty while the node's disk is busy, since it may not have saved them yet.
        """
        cdef SimNode node = <SimNode>self.nodes[i]
        cdef Core core = node.driver.core
        if core.meta.is_unsaved or core.raft.save or not core.flusher.is_drained():
            return []
        return [(core.contacts[slot].incarnation, core.contacts[slot].start)
                for slot in range(core.members.count)
                if core.contacts[slot].up and node.driver.membership.counts(slot)]

    def refuses_copy(self, int i, uint64_t incarnation, uint64_t start):
        """Return whether node i would refuse a new process with this directory and start."""
        cdef Hello h
        h.incarnation = incarnation
        h.start = start
        h.nonce = 0
        return inbound.is_outdated((<SimNode>self.nodes[i]).driver, &h)

    def damage(self, int i, uint64_t index, uint64_t epoch, uint64_t bit):
        """Flip a bit in the record of entry `index` on a dead node's disk."""
        self.count("bit flip in a record")
        (<SimNode>self.nodes[i]).disk.flip(f"{PATH}/log/{epoch:016x}.seg", bit)
        self.checks.damaged(i, index)

    def damage_snapshot(self, int i, str name not None, uint64_t bit, bint only):
        """Flip a bit in a dead node's snapshot. `only`: the node cannot rebuild that state."""
        self.count("bit flip in a snapshot")
        (<SimNode>self.nodes[i]).disk.flip(f"{PATH}/snapshot/{name}", bit)
        if only:
            self.checks.damaged(i, 1)

    def lose_meta(self, int i, uint64_t bit, bint gone):
        """Corrupt both copies of a dead node's hard state, or delete the file if `gone`."""
        cdef Disk disk = (<SimNode>self.nodes[i]).disk
        self.count("hard state lost")
        if gone:
            disk.remove(META)
        else:
            disk.flip(META, bit)
            disk.flip(META, 8 * PAGE + bit)

    def rejoin(self, int i):
        """Imitate `dengine rejoin`, which needs the terms of all other members.

        Return whether the node now has a hard state.
        """
        cdef SimNode node = <SimNode>self.nodes[i]
        cdef SimNode other
        cdef uint64_t term, start = 0
        found = Verification(reader_of(node.disk), PATH.encode()).verify(*names_of(node.disk))
        if found.meta is not None and found.term <= found.meta["term"]:
            return True
        term = found.term
        for other in self.nodes:
            if other is not node and self.checks.is_member(other.setup.incarnation):
                if not other.alive or other.driver.core.raft.config_index == 0:
                    return False
                term = max(term, other.driver.core.raft.saved_term)
                start = max(start, status.report(other.driver)["starts"].get(i + 1, 0))
        self.count("rejoined")
        recreate_meta(&node.disk.io, PATH.encode(), node.setup, term, start)
        self.checks.on_rejoin(i, term)
        return True

# Consensus as a function of its inputs: messages and time in, Ready out.
#
# raft knows indexes, terms, sizes, configurations and the time it is told; it knows no bytes of
# entries, no clock, no I/O and no logging; randomness comes from the seed it is given. The same
# class runs in production and in the simulator.
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport MAX_MEMBERS, DiskSpace
from dengine._core.raft.messages cimport Message, Options
from dengine._core.raft.progress cimport Progress
from dengine._core.raft.quorum cimport Config
from dengine._core.raft.terms cimport Terms

cdef enum:
    RANK_US = 20000             # between two pre-votes of neighbouring ranks after a lost leader
    # rounds whose sending time is remembered; older ones extend no lease
    ROUNDS = 4096

cdef enum:
    NO_CUT = 0xFFFFFFFFFFFFFFFF

ctypedef struct Grant:          # a read that may be answered once `index` is applied
    uint64_t ticket
    uint64_t index

ctypedef struct Waiting:        # a read that waits for `round`; 0: for the no-op of the term
    uint64_t ticket
    uint64_t index
    uint64_t round

ctypedef struct Deferred:       # a message that waits until `version` of the hard state is saved
    Message message
    uint64_t version


cdef class Raft:
    cdef Options opt
    cdef readonly uint64_t term
    cdef readonly uint64_t vote             # 0: none in this term
    cdef uint8_t role
    cdef readonly uint64_t leader           # 0: unknown
    cdef readonly uint64_t last             # last index accepted
    cdef readonly uint64_t commit
    cdef uint64_t durable                   # own log, as far as it counts
    cdef uint64_t verified                  # following: log matches the leader's up to here
    cdef Terms terms                        # of the whole log
    # the newest in the log, or the one that forms the cluster
    cdef Config config
    cdef uint64_t config_index              # of the configuration in the log; 0: not formed
    # another crc at an equal (index, term): acknowledges nothing, does not lead
    cdef readonly bint diverged
    cdef readonly bint doubt                # it may have forgotten: its votes are marked
    cdef public bint stalled                # the disk does not keep up: neither lead nor campaign
    cdef bint left_out                      # the newest configuration does not name this directory
    cdef DiskSpace room                      # of this node's disk
    # ... does not take the entries of an append, which were left out: the leader is told
    cdef bint packed
    cdef uint32_t full_slots                # members that said so, this node among them

    # The hard state (term, vote, doubt) is on the disk when `saved` is `version`.
    cdef uint64_t version
    cdef uint64_t saved                     # newest version on disk
    cdef uint64_t saved_term                # its term: this node never says a lower one again

    # Leading
    cdef uint64_t noop                      # index of this term's no-op
    cdef uint64_t lease_until_us            # LeaseRead is answered before this time
    cdef readonly uint64_t round            # newest round sent
    cdef readonly uint64_t confirmed        # newest round that a quorum echoed
    cdef uint64_t confirmed_us              # when that one was sent
    cdef uint64_t heartbeat_due_us
    cdef bint round_due                     # the next Ready starts a round
    cdef uint64_t round_us[ROUNDS]
    cdef Progress peers[MAX_MEMBERS]        # by slot of config
    cdef Waiting *waiting                   # ascending rounds
    cdef size_t waiting_count
    cdef size_t waiting_capacity
    cdef readonly uint64_t heir             # who is to lead next: nothing is proposed; 0: no one
    cdef uint64_t heir_until_us             # then the heir has not taken over
    # its lease is given up for the rest of the term: no confirmed round brings it back
    cdef readonly bint lease_given_up
    cdef readonly bint by_all               # it was elected with the marked votes of all

    # Following
    cdef uint64_t promise_until_us          # no other candidate gets a vote before this time
    cdef uint64_t announced                 # durable index last told
    cdef uint64_t start_term                # at the start of a node in doubt
    # in doubt: what the leader of this term had when it was first heard; 0: not heard
    cdef uint64_t target
    cdef Deferred *deferred
    cdef size_t deferred_count
    cdef size_t deferred_capacity

    # Elections
    cdef uint64_t random
    cdef uint64_t election_due_us
    cdef uint64_t vote_version              # candidate: its own vote counts when this is saved
    cdef uint32_t votes                     # slots that granted
    cdef uint32_t marked                    # of these, the nodes in doubt
    cdef uint64_t leader_lost               # the leader whose connection was reset, else 0
    cdef uint64_t elections                 # counters
    cdef uint64_t steps_down

    # Ready: what the turn must do. `taken` clears the messages and the grants.
    cdef bint save                          # write (version, term, vote); the turn clears it
    cdef bint begin                         # append the no-op of the term, then call begun()
    cdef Message *out
    cdef size_t out_count
    cdef size_t out_capacity
    cdef Grant *grants
    cdef size_t grant_count
    cdef size_t grant_capacity
    # Step of an append, acted on by the turn at once, before the next step:
    cdef uint64_t cut_to                    # keep entries up to here; NO_CUT
    cdef uint64_t append_from               # first index of the message to append; 0: none

    # Life
    cdef int open(self, const Options *opt, Terms terms, uint64_t term, uint64_t vote,
                  uint64_t commit, uint64_t now_us) except -1
    # Entry `index` is the configuration from now on; 0: it would form the cluster.
    cdef int adopt(self, const Config *config, uint64_t index, uint64_t now_us) except -1
    # A snapshot took the place of the log, which is empty behind `index` now.
    cdef int restart(self, uint64_t index, uint64_t term) except -1

    # Inputs
    cdef int tick(self, uint64_t now_us) except -1
    cdef int step(self, const Message *m, uint64_t now_us) except -1
    cdef int persisted(self, uint64_t version, uint64_t term, uint64_t index,
                       uint64_t now_us) except -1
    cdef int link_up(self, uint64_t peer, uint64_t now_us) except -1
    cdef int link_down(self, uint64_t peer, uint64_t now_us) except -1
    # A long transfer to or from this member is making progress. That defers an election and the
    # leader's step-down; it extends no lease.
    cdef void in_contact(self, int slot, uint64_t now_us) noexcept
    cdef int compact(self, uint64_t to) except -1           # entries up to `to` left the log
    cdef int room_changed(self, DiskSpace room) except -1    # of this node's disk
    cdef int save_again(self) except -1
    cdef void forget(self, int slot) noexcept               # another directory may answer there

    # Inputs of a leader
    cdef int propose(self, uint64_t n) except -1            # n entries of this term
    cdef int retract(self, uint64_t to) except -1           # entries above `to`, which nobody saw
    cdef int begun(self, uint64_t n) except -1              # n entries, the last is the no-op
    cdef int read(self, uint64_t ticket, bint lease, uint64_t now_us) except -1
    cdef void want(self, int slot, uint64_t index) noexcept
    # Hands the lead to that voter, its heir, within a promise.
    cdef int hand_over(self, uint64_t to, uint64_t now_us) except -1

    # Outputs, besides Ready
    cdef void taken(self) noexcept
    cdef uint64_t known_leader(self) noexcept               # in saved_term; 0: unknown
    # once per Ready, before the appends are taken
    cdef int start_round(self, uint64_t now_us) noexcept
    # The next append for a peer: False when nothing is due. count: entries there are after prev.
    cdef bint next_append(self, int slot, Message *m) noexcept
    cdef void sent(self, int slot, uint64_t count, uint64_t size) noexcept
    cdef bint leads(self, uint64_t now_us) noexcept         # under a lease, its no-op committed
    # Its no-op committed, in contact with a quorum, and the lead is not being handed over.
    cdef bint takes_writes(self, uint64_t now_us) noexcept
    # The disks of a majority, or this one, have no room: nothing new is proposed.
    cdef bint no_space(self) noexcept
    cdef uint64_t best_heir(self) noexcept          # who had best lead next; 0: none
    cdef bint is_out(self) noexcept         # leading: it was removed, and that is committed
    cdef bint conflicts(self, const Message *m) noexcept    # this log ends otherwise than m's
    cdef bint surely_votes(self) noexcept                   # by a configuration that is committed

    # private: elections
    cdef uint64_t draw(self, uint64_t below) noexcept
    cdef void reset_election(self, uint64_t now_us) noexcept
    cdef int follow(self, uint64_t term, uint64_t leader, uint64_t now_us) except -1
    cdef bint may_lead(self) noexcept
    cdef int campaign(self, uint8_t how, uint64_t now_us) except -1     # PRE, FORCED or 0
    cdef int count_votes(self, uint64_t now_us) except -1
    cdef int on_vote(self, const Message *m, uint64_t now_us) except -1
    cdef int on_voted(self, const Message *m, uint64_t now_us) except -1
    cdef int on_timeout_now(self, const Message *m, uint64_t now_us) except -1
    cdef int take_back(self, uint64_t now_us) except -1
    cdef int tell_heir(self) except -1

    # private: leading
    cdef void reseat(self, const Config *config) noexcept       # it acts from now on
    cdef void start_leading(self, uint64_t now_us) noexcept
    cdef void stop_leading(self) noexcept
    # `diverged` afterwards: a majority says that this log is the odd one
    cdef int on_heard(self, const Message *m, int slot, uint64_t now_us) except -1
    cdef int on_durable(self, const Message *m, int slot, uint64_t now_us) except -1
    cdef int advance(self, uint64_t now_us) except -1
    cdef void mark_due(self) noexcept
    cdef void rewind(self, Progress *p) noexcept
    cdef bint heir_is_ready(self) noexcept                      # it has everything
    cdef int confirm(self, uint64_t now_us) except -1
    cdef bint awaits_transfer(self, uint64_t now_us) noexcept
    cdef bint outdoes(self, int a, int b) noexcept
    cdef void on_diverged(self, Progress *p) noexcept
    cdef void note_room(self, const Message *m, int slot) noexcept
    cdef bint roomy(self) noexcept          # a voter that has everything has room
    cdef bint sendable(self, int slot) noexcept
    cdef int open_reads(self) except -1
    cdef int grant(self, uint64_t ticket, uint64_t index) except -1
    cdef int wait(self, uint64_t ticket, uint64_t index, uint64_t round) except -1

    # private: following
    cdef int on_append(self, const Message *m, uint64_t now_us) except -1
    cdef int accept(self, const Message *m) except -1
    cdef int matches(self, const Message *m, Message *reply) except -1
    cdef int announce(self, bint again) except -1
    cdef int end_doubt(self) except -1
    cdef int send(self, const Message *m, bint after_save) except -1
    cdef int put_out(self, const Message *m) except -1
    cdef int release(self) except -1
    cdef int remember(self, uint64_t index) except -1
    cdef int overruled(self, uint64_t index) except -1

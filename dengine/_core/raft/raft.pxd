# Raft as a deterministic state machine: messages and time go in, and a Ready batch comes out.
#
# It works with indexes, terms, sizes and configurations. It never sees entry data, reads a clock,
# performs I/O or logs, and its randomness comes from a seed. The same class runs in production and
# in the simulator.
#
# The leader lease relies on the minimum election timeout, so no rule may shorten it. A voter denies
# votes for that long after it hears from a leader, and after a start, as it may have heard from one
# just before it stopped. Only a FORCED campaign is exempt, since the leader has given up its lease
# for it. A leader that is removing itself has no lease: a sole remaining voter can elect itself.
#
# A recovering node's log at startup proves nothing. `end_recovery` waits until it has stored all
# that its leader had at their first contact in this term, the no-op of a later term than the one in
# which it started, or its own no-op after winning an election.
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport MAX_MEMBERS, DiskSpace
from dengine._core.raft.messages cimport Message, Options
from dengine._core.raft.progress cimport Progress
from dengine._core.raft.quorum cimport Config
from dengine._core.raft.terms cimport Terms

cdef enum:
    RANK_US = 20000             # pre-votes are staggered by this per rank after losing the leader
    ROUNDS = 4096               # rounds whose send time is kept; older ones do not extend the lease

cdef enum:
    NO_CUT = 0xFFFFFFFFFFFFFFFF

ctypedef struct Grant:          # a read that may be served once `index` is applied
    uint64_t ticket
    uint64_t index

ctypedef struct Waiting:        # a read waiting for `round`; 0: for the term's no-op to commit
    uint64_t ticket
    uint64_t index
    uint64_t round

ctypedef struct Deferred:       # a message held back until `version` of the hard state is saved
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
    cdef uint64_t durable                   # last local index that counts as persisted
    cdef uint64_t verified                  # follower: the log matches the leader's up to here
    cdef Terms terms
    cdef Config config                      # the latest in the log, or the bootstrap configuration
    cdef uint64_t config_index              # log index of `config`; 0: not bootstrapped yet
    # The log has a different CRC at the same (index, term). The node neither acknowledges entries
    # nor leads.
    cdef readonly bint diverged
    cdef readonly bint recovering           # may have lost acknowledged entries; votes are flagged
    cdef public bint stalled                # the disk is too slow: do not lead or campaign
    cdef bint excluded                      # the latest configuration removes this node
    cdef DiskSpace disk_space               # free space on the local disk
    cdef bint dropping                      # entries were dropped for lack of space; sets DROPPED
    cdef bint memory_full                   # reported like a full disk, but no reason to step down
    cdef uint32_t full_slots                # members with a full disk or memory, this node included

    # The hard state (term, vote, recovering) is on disk when `saved` equals `version`.
    cdef uint64_t version
    cdef uint64_t saved                     # latest version on disk
    cdef uint64_t saved_term                # its term; this node never reports a lower one

    # Leader state
    cdef uint64_t noop                      # this term's no-op, or the switch entry after it
    cdef uint64_t lease_until_us            # lease reads are served until this time
    cdef readonly uint64_t round            # latest heartbeat round sent
    cdef readonly uint64_t confirmed        # latest round acknowledged by a quorum
    cdef uint64_t confirmed_us              # when that round was sent
    cdef uint64_t heartbeat_due_us
    cdef bint round_due                     # the next Ready starts a round
    cdef uint64_t round_us[ROUNDS]
    cdef Progress peers[MAX_MEMBERS]        # by slot of config
    cdef Waiting *waiting                   # in ascending order of round
    cdef size_t waiting_count
    cdef size_t waiting_capacity
    cdef readonly uint64_t transfer_target  # nothing is proposed while this is set; 0: none
    cdef uint64_t transfer_deadline_us      # when the leadership transfer is aborted
    cdef readonly bint lease_given_up       # for the rest of the term; no round restores it
    cdef readonly bint elected_by_all       # won only because all voted, some while recovering

    # Follower state
    cdef uint64_t no_vote_until_us          # last leader contact + minimum election timeout
    cdef uint64_t leader_commit             # the leader's commit index in its latest append
    cdef uint64_t announced                 # durable index last reported to the leader
    cdef bint watched                       # clients watch this node; sets WATCHED
    cdef uint64_t start_term                # term at startup; used while recovering
    # The leader's last index in its first append of this term (0: none yet). Recovery ends there.
    cdef uint64_t target
    cdef Deferred *deferred
    cdef size_t deferred_count
    cdef size_t deferred_capacity

    # Elections
    cdef uint64_t random
    cdef uint64_t election_due_us
    cdef uint64_t vote_version              # the vote counts, and the timer runs, once it is saved
    cdef uint64_t voted_us
    # Campaigns since this node last knew a leader. The more there were, the longer it waits.
    cdef int candidacies
    # All voters of a new cluster are connected, so its first election is retried after this time,
    # plus as much at random. It starts at a heartbeat, and doubles up to the election timeout.
    cdef uint64_t first_retry_us
    cdef uint32_t votes                     # slots that granted their vote
    cdef uint32_t recovering_votes          # the subset of `votes` from recovering nodes
    cdef uint64_t leader_lost               # the leader whose connection was reset, or 0
    cdef uint64_t elections                 # campaigns begun, not counting pre-votes
    cdef uint64_t steps_down

    # Ready: work for the driver. `clear_ready` drops the messages and the grants.
    cdef bint save                          # save (version, term, vote); the driver clears this
    cdef bint begin                         # append the term's no-op, then call term_begun()
    cdef Message *out
    cdef size_t out_count
    cdef size_t out_capacity
    cdef Grant *grants
    cdef size_t grant_count
    cdef size_t grant_capacity
    # The result of stepping an append. The driver must act on it before stepping another message.
    cdef uint64_t cut_to                    # truncate the log after this index; NO_CUT: do not
    cdef uint64_t append_from               # first index of the message to append; 0: none

    # Life cycle
    cdef int open(self, const Options *opt, Terms terms, uint64_t term, uint64_t vote,
                  uint64_t commit, uint64_t now_us) except -1
    # Switch to the configuration in entry `index`, or to the bootstrap configuration if it is 0.
    cdef int adopt(self, const Config *config, uint64_t index, uint64_t now_us) except -1
    # Reset the log after installing a snapshot that ends at `index`.
    cdef int restart(self, uint64_t index, uint64_t term) except -1

    # Inputs
    cdef int tick(self, uint64_t now_us) except -1
    cdef int step(self, const Message *m, uint64_t now_us) except -1
    # Report what is on disk: `version` of the hard state, and the log up to entry (index, term).
    # Pass zeros for the one that has not advanced.
    cdef int persisted(self, uint64_t version, uint64_t term, uint64_t index,
                       uint64_t now_us) except -1
    cdef int link_up(self, uint64_t peer, uint64_t now_us) except -1
    cdef int link_down(self, uint64_t peer, uint64_t now_us) except -1
    # Record that a large frame to or from this member is making progress. This postpones an
    # election or the leader's step-down, but does not extend the lease.
    cdef void in_contact(self, int slot, uint64_t now_us) noexcept
    cdef int compact(self, uint64_t to) except -1           # entries up to `to` were compacted
    cdef int set_disk_space(self, DiskSpace disk_space) except -1   # free space on the local disk
    cdef int set_watched(self, bint watched) except -1
    cdef int save_again(self) except -1
    cdef void reset_peer(self, int slot) noexcept           # the slot may have a new incarnation

    # Leader inputs
    cdef int propose(self, uint64_t n) except -1            # n entries were appended in this term
    cdef int retract(self, uint64_t to) except -1           # drop unreplicated entries above `to`
    cdef int term_begun(self, uint64_t n) except -1         # n entries: see Driver.begin_term
    cdef int read(self, uint64_t ticket, bint lease, uint64_t now_us) except -1
    # Notify the peer as soon as `index` is committed.
    cdef void want(self, int slot, uint64_t index) noexcept
    # Transfer leadership to voter `to`. The transfer is aborted after the minimum election timeout.
    cdef int transfer_leadership(self, uint64_t to, uint64_t now_us) except -1

    # Outputs, besides Ready
    cdef void clear_ready(self) noexcept
    cdef uint64_t known_leader(self) noexcept               # in saved_term; 0: unknown
    # Return when this node last heard from a leader or, if it leads, from a quorum; 0: never.
    cdef uint64_t last_contact_us(self, uint64_t now_us) noexcept
    # Call once per Ready, before next_append.
    cdef int start_round(self, uint64_t now_us) noexcept
    # Fill in the next append for a peer, or return False if none is due. m.count is the number of
    # entries available after prev.
    cdef bint next_append(self, int slot, Message *m) except -1
    cdef void sent(self, int slot, uint64_t count, uint64_t size) noexcept
    # Return whether this node is the leader, its no-op is committed and its lease is valid.
    cdef bint has_valid_lease(self, uint64_t now_us) noexcept
    # Return whether the no-op is committed, a quorum is in contact and no transfer is in progress.
    cdef bint accepts_writes(self, uint64_t now_us) noexcept
    cdef int set_memory_full(self, bint full) except -1
    # Return whether this disk is full, or too many nodes are for a quorum. Proposals then stop.
    cdef bint no_space(self) noexcept
    # Return whether too many nodes are full for a quorum, so that another leader would not help.
    cdef bint is_majority_full(self) noexcept
    # Return the highest index that is durable on a quorum of connected peers, without this leader.
    cdef uint64_t stored_by_others(self) noexcept
    cdef uint64_t best_transfer_target(self) noexcept       # 0: none
    cdef bint is_removed(self) noexcept                     # this node's removal is committed
    cdef bint conflicts(self, const Message *m) noexcept    # accepting m would truncate the log
    cdef bint is_committed_voter(self) noexcept

    # private: elections
    cdef uint64_t random_below(self, uint64_t below) noexcept
    cdef void reset_election(self, uint64_t now_us) noexcept
    cdef int become_follower(self, uint64_t term, uint64_t leader, uint64_t now_us) except -1
    cdef bint is_fit_to_lead(self) noexcept
    cdef bint is_promotable(self) noexcept
    cdef int campaign(self, uint8_t how, uint64_t now_us) except -1     # PRE, FORCED or 0
    cdef void cast_vote(self, uint64_t candidate, uint64_t now_us) noexcept
    cdef void schedule_retry(self, bint pre, uint64_t now_us) noexcept
    cdef uint64_t backoff_us(self) noexcept
    cdef int count_votes(self, uint64_t now_us) except -1
    cdef int on_vote(self, const Message *m, uint64_t now_us) except -1
    cdef int on_voted(self, const Message *m, uint64_t now_us) except -1
    cdef int on_timeout_now(self, const Message *m, uint64_t now_us) except -1
    cdef int abort_transfer(self, uint64_t now_us) except -1
    cdef int maybe_send_timeout_now(self) except -1

    # private: leader
    cdef void set_config(self, const Config *config) noexcept
    cdef void become_leader(self, uint64_t now_us) noexcept
    cdef void stop_leading(self) noexcept
    cdef int check_lease(self) except -1
    # Sets `diverged` if a quorum reports that its log differs from this one.
    cdef int on_heard(self, const Message *m, int slot, uint64_t now_us) except -1
    cdef int on_durable(self, const Message *m, int slot, uint64_t now_us) except -1
    cdef int maybe_commit(self, uint64_t now_us) except -1
    cdef void mark_due(self) noexcept
    cdef void rewind(self, Progress *p) noexcept
    cdef bint is_target_caught_up(self) noexcept
    cdef int confirm(self, uint64_t now_us) except -1
    cdef bint has_active_quorum(self, uint64_t now_us) noexcept
    cdef bint is_better_target(self, int a, int b) noexcept
    cdef void on_rejected(self, const Message *m, Progress *p) noexcept
    cdef void on_diverged(self, Progress *p) noexcept
    cdef void update_disk_state(self, const Message *m, int slot) noexcept
    cdef void set_full(self, int slot, bint full) noexcept
    cdef bint has_successor_with_space(self) noexcept
    cdef bint sendable(self, int slot) noexcept
    cdef int open_reads(self) except -1
    cdef int grant(self, uint64_t ticket, uint64_t index) except -1
    cdef int wait(self, uint64_t ticket, uint64_t index, uint64_t round) except -1

    # private: follower
    cdef int on_append(self, const Message *m, uint64_t now_us) except -1
    cdef int accept(self, const Message *m) except -1
    cdef int matches(self, const Message *m, Message *reply) except -1
    cdef int announce(self, bint again) except -1
    cdef int end_recovery(self) except -1
    cdef int send(self, const Message *m, bint after_save) except -1
    cdef int enqueue(self, const Message *m) except -1
    cdef int release_deferred(self) except -1
    cdef int maybe_end_recovery(self, uint64_t index) except -1
    cdef int raise_lost_commit(self, uint64_t index) except -1

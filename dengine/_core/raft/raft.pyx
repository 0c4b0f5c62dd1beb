"""Raft leader election, log replication and reads. See raft.pxd.

References: R is the Raft paper (Ongaro and Ousterhout 2014), D Ongaro's dissertation.
"""
cimport cython
from libc.stdlib cimport free
from libc.string cimport memmove, memset

from dengine._core.base.interfaces cimport SPACE_AMPLE, SPACE_SPENT, unlikely
from dengine._core.base.invariant cimport invariant
from dengine._core.base.memory cimport grown
from dengine._core.raft.messages cimport (CANDIDATE, DIVERGED, DROPPED, FOLLOWER, FORCED, FULL,
                                          GRANTED, LEADER, MSG_APPEND, MSG_DURABLE, MSG_HEARD,
                                          MSG_TIMEOUT_NOW, MSG_VOTE, MSG_VOTED, PRE, PRECANDIDATE,
                                          RECOVERING, REJECTED, RUNS, WATCHED, message)
from dengine._core.raft.progress cimport (PROBE, REPLICATE, SNAPSHOT, acknowledged,
                                          become_replicate, begin_term, has_window, in_flight,
                                          is_stale, reset_inflight, restart_at)
from dengine._core.raft.quorum cimport (all_have, has_slot, is_voter, quorum_has, quorum_value,
                                        slot_bit, slot_of, sole_voter, stays_voter, voters_below)

from dengine.errors import CorruptionError, InvariantError

cdef enum:
    FIRST = 16                  # initial capacity of the growable arrays
    MAX_DOUBLINGS = 3           # how often a candidate's wait for votes may double
    # A candidate allows a voter this many syncs to save its vote, since the sync of the vote may
    # queue behind another one.
    VOTER_SYNCS = 2


@cython.final
cdef class Raft:
    def __cinit__(self):
        self.terms = Terms()

    def __dealloc__(self):
        free(self.grants)
        free(self.waiting)
        free(self.out)
        free(self.deferred)

    # ------------------------------------------------------------------------------- life cycle
    cdef int open(self, const Options *opt, Terms terms, uint64_t term, uint64_t vote,
                  uint64_t commit, uint64_t now_us) except -1:
        self.opt = opt[0]
        # The state must not be zero, or xorshift would return zero for ever.
        self.random = opt.seed | 1
        self.terms = terms
        self.term = self.saved_term = term
        self.vote = vote
        self.last = terms.last
        self.durable = terms.last               # recovery has synced every entry it kept
        # A damaged log may end below the commit index that is known.
        self.commit = commit if commit < self.last else self.last
        self.cut_to = NO_CUT
        self.recovering = opt.recovering
        self.start_term = term
        self.first_retry_us = opt.heartbeat_us
        # This node may have responded to a leader just before it stopped, and that leader's lease
        # relies on it not voting yet. In term 0 it has never responded to one.
        if term:
            self.no_vote_until_us = now_us + opt.min_timeout_us
        if terms.last_term() > term:
            raise InvariantError(f"the log has term {terms.last_term()}, but the hard state only "
                                 f"has term {term}")
        return 0

    cdef int adopt(self, const Config *config, uint64_t index, uint64_t now_us) except -1:
        """Switch configuration. As in D 4.1, it takes effect when appended, not when committed."""
        cdef bint first = self.config.count == 0
        cdef bint formed = index != 0
        # A sole voter needs no rounds, so it has no confirmed round to carry into a larger
        # configuration. Its lease can start now: voters are added one at a time, so no other node
        # can be elected without its vote.
        if self.role == LEADER and sole_voter(&self.config, self.opt.id):
            self.confirmed_us = now_us
            self.lease_until_us = 0 if self.lease_given_up else now_us + self.opt.lease_us
        self.set_config(config)
        self.config_index = index
        # A leader that removes itself loses its lease. If only one voter remains, that voter elects
        # itself without waiting for the minimum election timeout.
        if not is_voter(config, self.opt.id):
            self.lease_until_us = 0
        self.check_lease()
        # The waiting reads need no round any more, since the other voters have been removed.
        if sole_voter(config, self.opt.id) and self.role == LEADER and 0 < self.noop <= self.commit:
            self.open_reads()
        if not first:
            return 0
        if sole_voter(config, self.opt.id):
            # No other node can be the leader, so a sole voter has nobody to wait for.
            self.election_due_us = now_us
            return 0
        self.reset_election(now_us)
        # A new cluster has no leader to wait for either. Its voters campaign as soon as votes can
        # be granted, in the order of their ids so that they do not split the vote.
        if not formed:
            if now_us < self.no_vote_until_us:
                now_us = self.no_vote_until_us
            self.election_due_us = now_us + voters_below(config, self.opt.id) * RANK_US
        return 0

    # ----------------------------------------------------------------------------------- inputs
    cdef int tick(self, uint64_t now_us) except -1:
        if self.role == LEADER:
            # A leader with a stalled disk or a diverged log makes way for a healthy one. A leader
            # that removes itself stays until the removal is committed (D 4.2.2).
            if self.stalled or self.diverged or self.is_removed():
                self.become_follower(self.term, 0, now_us)
            elif sole_voter(&self.config, self.opt.id):
                # A sole voter cannot lose its quorum, but its learners still need heartbeats.
                if self.config.count > 1 and now_us >= self.heartbeat_due_us:
                    self.mark_due()
            # Check-quorum (D 6.2): a leader that no quorum responds to cannot commit. If it went
            # on, its heartbeats would keep the followers that it still reaches from voting.
            elif (now_us > self.confirmed_us + self.opt.timeout_us
                  and not self.has_active_quorum(now_us)):
                self.become_follower(self.term, 0, now_us)
            # A leader without disk space rejects writes that another voter could accept.
            elif self.disk_space != SPACE_AMPLE and self.has_successor_with_space():
                self.become_follower(self.term, 0, now_us)
            elif self.transfer_target and now_us >= self.transfer_deadline_us:
                self.abort_transfer(now_us)
            elif now_us >= self.heartbeat_due_us:
                self.mark_due()
            return 0
        # The election timer does not run while a vote is being saved. Otherwise a node with a slow
        # disk would abandon each election before its vote had been sent.
        if (now_us >= self.election_due_us and self.saved >= self.vote_version
                and self.is_fit_to_lead() and self.is_promotable()):
            # A pre-vote comes first, so that a node that cannot win does not raise its term and
            # depose a working leader (D 9.6). A sole voter has nobody to ask.
            self.campaign(0 if sole_voter(&self.config, self.opt.id) else PRE, now_us)
        return 0

    cdef int step(self, const Message *m, uint64_t now_us) except -1:
        """Handle one message, by the term rules of R 5.1.

        A higher term makes this node a follower in that term, and a message from a lower term must
        change nothing. The exceptions keep a node that cannot win from deposing a working leader.
        """
        cdef int slot = slot_of(&self.config, m.peer)
        self.cut_to = NO_CUT
        self.append_from = 0

        # Requests are handled even from non-members, since this node's configuration may be out of
        # date (D 4.1). Each handler checks the term itself:
        # - An append from a lower term is rejected with this term, which deposes its sender.
        # - A vote request does not raise the term if it is a pre-vote (D 9.6), or while a leader
        #   may hold a lease (D 4.2.3).
        # - TimeoutNow counts only in this term, whose leader gave up its lease before sending it.
        if m.kind == MSG_APPEND:
            return self.on_append(m, now_us)
        if m.kind == MSG_VOTE:
            return self.on_vote(m, now_us)
        if m.kind == MSG_TIMEOUT_NOW:
            return self.on_timeout_now(m, now_us)

        # The rest are responses. A granted pre-vote only echoes the term that this node proposed.
        # Any other higher term has begun, though its leader is not known yet.
        if m.term > self.term and not (m.kind == MSG_VOTED and m.flags & PRE and m.flags & GRANTED):
            return self.become_follower(m.term, 0, now_us)
        if slot < 0:                            # only members count towards a quorum
            return 0
        if m.kind == MSG_VOTED:                 # counts only for the term being campaigned for
            return self.on_voted(m, now_us)
        # An acknowledgement from an earlier term may be for entries that have since been replaced,
        # and for a round of that term. It must neither commit an entry nor extend the lease.
        if m.term < self.term or self.role != LEADER:
            return 0
        invariant(m.term == self.term, "a leader counts only responses from its own term")
        if m.kind == MSG_HEARD:
            self.on_heard(m, slot, now_us)
            # If a quorum reports a different log, it is the leader's own log that has diverged.
            if unlikely(self.diverged):
                return self.become_follower(self.term, 0, now_us)
            return 0
        if m.kind == MSG_DURABLE:
            self.on_durable(m, slot, now_us)
            return self.maybe_send_timeout_now() if unlikely(self.transfer_target) else 0
        return 0

    cdef int persisted(self, uint64_t version, uint64_t term, uint64_t index,
                       uint64_t now_us) except -1:
        cdef uint64_t save_us
        if version > self.saved:
            if self.saved < self.vote_version <= version:
                # The time that it took to save the vote does not count towards the election
                # timeout. A candidate also allows for its voters, whose disks may be as slow.
                save_us = now_us - self.voted_us
                self.election_due_us += save_us
                if self.role == CANDIDATE:
                    self.election_due_us += VOTER_SYNCS * save_us
            self.saved = version
            # If a newer version is still unsaved, the current term may not be on disk yet.
            if version == self.version:
                self.saved_term = self.term
            self.release_deferred()
            # The candidate's own vote counts from now on, and may complete its quorum.
            if self.role == CANDIDATE and self.saved >= self.vote_version:
                self.count_votes(now_us)
        # The entry may have been truncated and replaced while it was being synced. The sync then
        # says nothing about the entry that has this index now, so the terms must match.
        if index > self.durable and self.terms.at(index) == term:
            self.durable = index
            if self.role == LEADER:
                # Ending recovery any earlier could lose the revision jump in the no-op.
                if self.recovering and 0 < self.noop <= index:
                    self.end_recovery()
                self.maybe_commit(now_us)
            else:
                self.announce(False)
        return 0

    cdef int link_up(self, uint64_t peer, uint64_t now_us) except -1:
        cdef int slot = slot_of(&self.config, peer)
        if slot < 0:
            return 0
        # The peer may have restarted with a shorter log, so what it acknowledged on the previous
        # connection must not count towards a commit any more.
        self.peers[slot].match = 0
        self.rewind(&self.peers[slot])
        self.peers[slot].dropping = False
        self.peers[slot].up = True
        if self.role == LEADER:
            self.peers[slot].due = True
            self.round_due = True
        # The leader is reachable again, and its next append will postpone the election.
        if peer == self.leader_lost:
            self.leader_lost = 0
        return 0

    cdef int link_down(self, uint64_t peer, uint64_t now_us) except -1:
        cdef int slot = slot_of(&self.config, peer)
        cdef uint64_t due
        if slot < 0:
            return 0
        self.peers[slot].up = False
        self.rewind(&self.peers[slot])
        if peer == self.leader and self.role != LEADER:
            # A broken connection suggests that the leader has died, so skip the random part of the
            # timeout. The minimum still applies, because the leader may be alive and hold a lease.
            # The voters campaign in the order of their ids, to avoid a split vote.
            self.leader_lost = peer
            due = now_us if now_us > self.no_vote_until_us else self.no_vote_until_us
            self.election_due_us = due + voters_below(&self.config, self.opt.id) * RANK_US
        return 0

    cdef void in_contact(self, int slot, uint64_t now_us) noexcept:
        if self.role == LEADER:
            self.peers[slot].contact_us = now_us
        elif self.role == FOLLOWER and self.config.id[slot] == self.leader:
            # The leader's heartbeats are queued behind the large frame, so the frame's progress
            # stands in for them.
            self.no_vote_until_us = now_us + self.opt.min_timeout_us
            self.reset_election(now_us)

    # -------------------------------------------------------------------------------- elections
    cdef uint64_t random_below(self, uint64_t below) noexcept:
        self.random ^= self.random << 13        # xorshift64
        self.random ^= self.random >> 7
        self.random ^= self.random << 17
        return self.random % below if below else 0

    cdef void reset_election(self, uint64_t now_us) noexcept:
        self.election_due_us = now_us + self.opt.min_timeout_us + (
            self.random_below(self.opt.timeout_us - self.opt.min_timeout_us))
        # A node that is short of disk space would reject writes as the leader, so it lets the
        # others campaign first.
        if self.disk_space != SPACE_AMPLE:
            self.election_due_us += self.opt.timeout_us

    cdef bint is_fit_to_lead(self) noexcept:
        return not (self.stalled or self.diverged or self.disk_space >= SPACE_SPENT)

    cdef bint is_promotable(self) noexcept:
        """Return whether this node may campaign.

        A node whose removal is uncommitted may have the longest log, so it may have to lead in
        order to commit that removal (D 4.2.2).
        """
        return is_voter(&self.config, self.opt.id) or (
            self.excluded and self.config_index > self.commit)

    cdef bint is_removed(self) noexcept:
        # The bootstrap configuration (index 0) is not in the log, and so removes nobody.
        return self.config_index <= self.commit and not is_voter(&self.config, self.opt.id) and (
            self.config_index != 0)

    cdef int become_follower(self, uint64_t term, uint64_t leader, uint64_t now_us) except -1:
        invariant(term >= self.term, "a term never decreases")
        invariant(term > self.term or leader == 0 or self.leader == 0 or leader == self.leader,
                  "a term has at most one leader")
        if term > self.term:
            self.term = term
            # A vote is cleared only with a new term. Clearing it within a term would allow a second
            # vote, and so two leaders.
            self.vote = 0
            self.version += 1
            self.save = True
            # What this node verified, reported and had to catch up to refers to the log of the
            # previous term's leader. The new leader's log may differ from it.
            self.verified = 0
            self.announced = 0
            self.target = 0
        if self.role == LEADER:
            self.steps_down += 1
            self.stop_leading()
        if self.role != FOLLOWER:
            self.role = FOLLOWER
            self.reset_election(now_us)
        if leader != self.leader:
            self.leader = leader
            self.verified = 0
            self.announced = 0
        return 0

    cdef int campaign(self, uint8_t how, uint64_t now_us) except -1:
        """Request votes. A pre-vote (D 9.6) does not increment the term."""
        cdef int i, self_slot = slot_of(&self.config, self.opt.id)
        cdef bint pre = how == PRE
        cdef Message m
        self.leader = 0
        # This node is still campaigning, so its last campaign timed out: back off.
        if pre and self.role != FOLLOWER and self.first_retry_us < self.opt.min_timeout_us:
            self.first_retry_us *= 2
        self.recovering_votes = slot_bit(self_slot) if self.recovering else 0
        if pre:
            self.role = PRECANDIDATE
            # A pre-vote promises nothing, so the node's own counts without being saved.
            self.votes = slot_bit(self_slot)
        else:
            self.role = CANDIDATE
            self.elections += 1
            self.term += 1
            self.cast_vote(self.opt.id, now_us)
            # The node's own vote counts only once it is saved. If it led before that, it could
            # crash, forget the vote, and help to elect a second leader of this term.
            self.votes = 0
            self.target = 0
            self.verified = 0
            self.announced = 0
        self.schedule_retry(pre, now_us)
        for i in range(self.config.count):
            # Learners do not vote. In a joint configuration, both halves are asked (D 4.3).
            if i == self_slot or not has_slot(self.config.voters | self.config.outgoing, i):
                continue
            # A pre-vote asks about the term that this node would begin if it succeeded.
            message(&m, MSG_VOTE, self.config.id[i], self.term + 1 if pre else self.term)
            m.flags = how
            m.index = self.last
            m.index_term = self.terms.last_term()
            # A real request waits until the new term and the node's own vote are on disk.
            self.send(&m, not pre)
        return 0

    cdef void cast_vote(self, uint64_t candidate, uint64_t now_us) noexcept:
        self.vote = candidate
        self.voted_us = now_us
        self.version += 1
        self.vote_version = self.version
        self.save = True

    cdef void schedule_retry(self, bint pre, uint64_t now_us) noexcept:
        """Set the time at which the campaign that begins now is repeated, if it finds no leader."""
        cdef bint is_first_election = self.config_index == 0
        # After a broken connection, voters that heard from the leader a little later than this node
        # still deny their votes. A pre-vote disturbs nobody, so it is repeated soon.
        if pre and self.leader_lost:
            self.election_due_us = now_us + RANK_US
            return
        self.reset_election(now_us)
        if is_first_election and self.first_retry_us < self.opt.min_timeout_us:
            self.election_due_us = (now_us + self.first_retry_us
                                    + self.random_below(self.first_retry_us))
        elif not pre:
            # Voters with slow disks may need longer than a timeout to save their votes. Without the
            # backoff, every election would be abandoned before they respond.
            self.election_due_us += self.backoff_us()
            self.candidacies = min(self.candidacies + 1, <int>MAX_DOUBLINGS + 1)

    cdef uint64_t backoff_us(self) noexcept:
        """Return how much longer than an election timeout a candidate waits for slow voters."""
        # The first failure does not count: one split vote is no sign that the voters are slow.
        cdef int doublings = max(self.candidacies - 1, 0)
        cdef uint64_t wait_us = self.opt.timeout_us << doublings
        return wait_us - self.opt.timeout_us

    cdef int count_votes(self, uint64_t now_us) except -1:
        """Move on to the real election, or become the leader, if the votes so far suffice."""
        cdef uint32_t reliable
        if self.role == CANDIDATE:
            # The candidate cannot lead until its own vote is saved. `persisted` then counts again.
            if self.saved < self.vote_version:
                return 0
            self.votes |= slot_bit(slot_of(&self.config, self.opt.id))
        # A recovering voter may have lost a committed entry, and so may vote for a candidate that
        # lacks it. Its vote therefore does not count towards a quorum.
        reliable = self.votes & ~self.recovering_votes
        # There are two ways to win:
        # - All voters agree, recovering or not. No voter then has a more up-to-date log, so waiting
        #   for another candidate would save no entry.
        # - A quorum of reliable voters agrees, and the log is not empty. The first election needs
        #   every vote, or a majority that lost its directories could form a second cluster.
        if not (all_have(&self.config, self.votes)
                or (quorum_has(&self.config, reliable) and self.last)):
            return 0
        invariant(all_have(&self.config, self.votes) or self.last,
                  "the first election is unanimous")
        invariant(all_have(&self.config, self.votes)
                  or is_majority(&self.config, self.votes & ~self.recovering_votes),
                  "a leader has all votes, or those of a quorum that is not recovering")
        if self.role == PRECANDIDATE:
            return self.campaign(0, now_us)
        invariant(self.vote == self.opt.id and self.vote_version <= self.saved,
                  "a candidate saves its own vote before it leads")
        # Without a reliable quorum, acknowledged writes may be lost. The driver then puts a
        # revision jump into the no-op, so that their revisions are not used again.
        self.elected_by_all = not quorum_has(&self.config, reliable)
        self.leader = self.opt.id
        self.leader_lost = 0
        self.candidacies = 0
        self.become_leader(now_us)
        return 0

    cdef int on_vote(self, const Message *m, uint64_t now_us) except -1:
        cdef bint pre = (m.flags & PRE) != 0
        # While a leader may hold a lease, this node neither votes nor adopts the candidate's term
        # (D 4.2.3). A new leader could otherwise commit writes that the old one's lease reads miss.
        # - Until `no_vote_until_us`, the lease of the leader that it last heard from may be valid.
        # - A leader counts itself in the quorum behind its lease, so it is bound like the others.
        # - A sole voter serves reads without any rounds, as if its lease never ended.
        # A FORCED request is exempt, since the leader gave up its lease for that election. A
        # pre-vote is never exempt.
        cdef bint in_lease = (m.flags & (PRE | FORCED)) != FORCED and (
            now_us < self.no_vote_until_us
            or (self.role == LEADER and (now_us < self.lease_until_us
                                         or sole_voter(&self.config, self.opt.id))))
        cdef bint up_to_date, granted
        cdef Message reply
        # A pre-vote only asks about a term, so it must not make this node enter that term.
        if m.term > self.term and not in_lease and not pre:
            self.become_follower(m.term, 0, now_us)
        # A committed entry is on a majority, and so on at least one voter of any quorum. Refusing a
        # candidate whose log is behind ensures that the winner has all such entries (R 5.4.1).
        up_to_date = (m.index_term > self.terms.last_term()
                      or (m.index_term == self.terms.last_term() and m.index >= self.last))
        # A request from an earlier term is out of date. A node with a diverged log cannot compare
        # logs by index and term, so it does not vote at all.
        granted = not in_lease and up_to_date and m.term >= self.term and not self.diverged
        if pre:
            # This node has cast no vote in a later term, so it could grant a real request. A
            # pre-vote records nothing, and can be granted to several candidates.
            granted = granted and m.term > self.term
        else:
            # One vote per term means at most one leader per term (R 5.2). The candidate that has
            # this node's vote gets the same response if it asks again.
            granted = granted and (self.vote == 0 or self.vote == m.peer)
            if granted and self.vote == 0:
                self.cast_vote(m.peer, now_us)
            # Only a granted vote postpones this node's own campaign. Otherwise a candidate that
            # cannot win could keep the nodes that can from campaigning.
            if granted:
                self.reset_election(now_us)
        invariant(not granted or pre or self.vote == m.peer, "a node votes at most once in a term")
        invariant(not granted or m.flags & FORCED or now_us >= self.no_vote_until_us,
                  "a node does not vote while a leader may hold a lease")
        # A grant echoes the request's term, so that the candidate can tell which campaign it is
        # for. A denial carries this node's term, from which a candidate that is behind learns it.
        message(&reply, MSG_VOTED, m.peer, m.term if granted else self.term)
        reply.flags = ((PRE if pre else 0) | (GRANTED if granted else 0)
                       | (RECOVERING if self.recovering else 0))
        # A real vote is sent only once it is on disk, or a crash would let this node vote twice.
        return self.send(&reply, not pre)

    cdef int on_timeout_now(self, const Message *m, uint64_t now_us) except -1:
        """Campaign immediately if the leader's request matches this term and log (D 3.10)."""
        # The leader gave up its lease only for its own term. A delayed request from an earlier term
        # would force an election while a later leader holds a lease. And if this log does not end
        # where the leader's does, the campaign could depose the leader without winning.
        cdef bint current = (m.term == self.term and m.index == self.last
                             and m.index_term == self.terms.last_term())
        if (not current or self.role == LEADER or not is_voter(&self.config, self.opt.id)
                or not self.is_fit_to_lead()):
            return 0
        return self.campaign(FORCED, now_us)

    cdef int transfer_leadership(self, uint64_t to, uint64_t now_us) except -1:
        self.transfer_target = to
        # Nothing is proposed during a transfer, so a target that is slow must not prolong it.
        self.transfer_deadline_us = now_us + self.opt.min_timeout_us
        return self.maybe_send_timeout_now()

    cdef int maybe_send_timeout_now(self) except -1:
        """If the target has caught up, give up the lease and send it TimeoutNow (D 3.10)."""
        cdef Message m
        if not self.is_target_caught_up():
            return 0
        # The target's FORCED campaign skips the timeout that protects the lease, so the lease must
        # end before the message leaves. It cannot be restored in this term, because the message may
        # be delivered at any later time.
        self.lease_given_up = True
        self.lease_until_us = 0
        self.check_lease()
        message(&m, MSG_TIMEOUT_NOW, self.transfer_target, self.term)
        m.index = self.last
        m.index_term = self.terms.last_term()
        return self.send(&m, False)

    cdef int abort_transfer(self, uint64_t now_us) except -1:
        """Abort a timed-out transfer. If the lease was given up, campaign for a new term."""
        cdef bint given_up = self.lease_given_up
        self.transfer_target = 0
        if not given_up:
            return 0
        # Only a new term gives this node a lease again. The campaign is FORCED because the voters
        # have just heard from this node, and would deny an ordinary request.
        self.become_follower(self.term, 0, now_us)
        return self.campaign(FORCED, now_us)

    cdef int on_voted(self, const Message *m, uint64_t now_us) except -1:
        cdef bint pre = (m.flags & PRE) != 0
        # A response counts only for the campaign that asked for it. A pre-vote is no promise, so it
        # must not count as a vote, and a vote in an earlier term says nothing about this one.
        cdef bint counts = not pre and self.role == CANDIDATE and m.term == self.term
        cdef uint32_t voter = slot_bit(slot_of(&self.config, m.peer))
        cdef uint64_t campaign_term = self.term + 1 if pre else self.term
        if pre and self.role == PRECANDIDATE and m.term == campaign_term:
            counts = True
        if not counts or not m.flags & GRANTED:
            return 0
        invariant(m.term == campaign_term, "a candidate counts only votes for its own term")
        self.votes |= voter
        # The voter's latest response tells whether it is recovering. See `count_votes`.
        if m.flags & RECOVERING:
            self.recovering_votes |= voter
        else:
            self.recovering_votes &= ~voter
        return self.count_votes(now_us)

    # ---------------------------------------------------------------------------------- appends
    cdef int on_append(self, const Message *m, uint64_t now_us) except -1:
        cdef Message reply
        message(&reply, MSG_HEARD, m.peer, self.term)
        # The sender has been deposed, and learns so from the term in the response. Its append must
        # neither change the log nor postpone an election.
        if m.term < self.term:
            reply.flags = REJECTED
            return self.send(&reply, True)
        if unlikely(m.term == self.term and self.role == LEADER):
            raise InvariantError(f"nodes {m.peer} and {self.opt.id} both lead term {m.term}")
        self.become_follower(m.term, m.peer, now_us)
        # Any entry that this node acknowledged and lost, and that can still be committed, is in the
        # leader's log by now. Recovery can therefore end at the leader's current last index.
        if self.target == 0:
            self.target = m.last
        self.leader_lost = 0
        self.candidacies = 0
        self.leader_commit = m.commit
        # The leader extends its lease when this round is acknowledged, even by a rejection. In
        # return, this node must not vote for the minimum election timeout.
        self.no_vote_until_us = now_us + self.opt.min_timeout_us
        self.reset_election(now_us)
        reply.term = self.term
        reply.round = m.round
        if unlikely(self.disk_space != SPACE_AMPLE or self.memory_full):
            reply.flags = FULL | (DROPPED if self.dropping else 0)
        # The driver sets DIVERGED if prev has the same index and term here, but another CRC. Equal
        # terms then no longer imply equal logs, so the node accepts no further entries.
        if m.flags & DIVERGED:
            self.diverged = True
        if self.diverged:
            reply.flags |= REJECTED | DIVERGED
        elif not self.matches(m, &reply):
            reply.flags |= REJECTED
        else:
            self.accept(m)
            # This response only says that the logs match, which lets the leader send more. Entries
            # count towards a commit when `announce` reports them as durable.
            reply.index = m.index + m.count
            self.send(&reply, True)
            # A heartbeat repeats that report, since the leader forgets it when it reconnects.
            return self.announce(m.count == 0)
        return self.send(&reply, True)

    cdef uint64_t known_leader(self) noexcept:
        # A term that is not saved could be forgotten in a crash, so its leader is not shown yet.
        return self.leader if self.term == self.saved_term else 0

    cdef uint64_t last_contact_us(self, uint64_t now_us) noexcept:
        if self.role != LEADER:
            return self.no_vote_until_us - self.opt.min_timeout_us if self.no_vote_until_us else 0
        if sole_voter(&self.config, self.opt.id):
            return now_us
        # A leader that has not stepped down has been in contact, if only through a large frame.
        if now_us > self.confirmed_us + self.opt.timeout_us:
            return now_us - self.opt.timeout_us
        return self.confirmed_us

    # ====================================================================================== leader
    cdef void become_leader(self, uint64_t now_us) noexcept:
        cdef int i
        self.role = LEADER
        # The driver now appends a no-op. Committing it commits the entries of earlier terms too,
        # and tells this leader the commit index (R 5.4.2, R 8).
        self.begin = True
        self.noop = 0
        self.round = 0
        self.confirmed = 0
        self.confirmed_us = now_us
        self.heartbeat_due_us = now_us
        # Votes give no lease. It begins when a quorum acknowledges the first round.
        self.lease_until_us = 0
        self.waiting_count = 0
        self.transfer_target = 0
        self.lease_given_up = False
        for i in range(self.config.count):
            begin_term(&self.peers[i], self.last + 1)
        self.full_slots = 0
        if self.disk_space != SPACE_AMPLE or self.memory_full:
            self.full_slots = slot_bit(slot_of(&self.config, self.opt.id))

    cdef void set_config(self, const Config *config) noexcept:
        """Set the configuration, and reset the progress of each slot whose member changed."""
        cdef int i
        for i in range(MAX_MEMBERS):
            if i >= config.count or i >= self.config.count or config.id[i] != self.config.id[i]:
                self.reset_peer(i)
        self.config = config[0]

    cdef void reset_peer(self, int slot) noexcept:
        cdef Progress *p = &self.peers[slot]
        memset(p, 0, sizeof(Progress))
        p.next = self.last + 1
        p.state = PROBE
        self.set_full(slot, False)

    cdef void stop_leading(self) noexcept:
        # The waiting reads are dropped here, and their nodes retry them with the next leader.
        self.waiting_count = 0
        self.lease_until_us = 0
        self.noop = 0
        self.begin = False
        self.round_due = False
        self.transfer_target = 0

    cdef bint has_valid_lease(self, uint64_t now_us) noexcept:
        # Until its no-op is committed, a new leader's commit index may be behind its predecessor's,
        # so a read could miss an acknowledged write (R 8).
        if self.role != LEADER or self.noop == 0 or self.commit < self.noop:
            return False
        # A sole voter needs no lease, because no other node can be elected.
        return now_us < self.lease_until_us or sole_voter(&self.config, self.opt.id)

    cdef int check_lease(self) except -1:
        """Call this after each change of the lease, or of what it depends on."""
        if self.lease_until_us != 0:
            invariant(not self.lease_given_up, "a leader lease that was given up stays invalid")
            invariant(is_voter(&self.config, self.opt.id), "only a voter holds a leader lease")
            invariant(self.opt.lease_us <= self.opt.min_timeout_us,
                      "a leader lease is within the minimum election timeout")
        return 0

    cdef bint accepts_writes(self, uint64_t now_us) noexcept:
        """An isolated leader refuses writes, because their outcome would be unknown."""
        # A write during a transfer would leave the target behind, and it could not win (D 3.10).
        if self.role != LEADER or self.noop == 0 or self.commit < self.noop or self.transfer_target:
            return False
        # This does not test `lease_until_us`: a leader that is removing itself has no lease, but
        # may accept writes while a quorum responds.
        return (now_us < self.confirmed_us + self.opt.lease_us
                or sole_voter(&self.config, self.opt.id))

    cdef int propose(self, uint64_t n) except -1:
        if unlikely(self.role != LEADER):
            raise InvariantError("proposal on a node that is not the leader")
        assert self.transfer_target == 0, "proposal during a leadership transfer"
        self.terms.append(self.term, n)
        self.last += n
        return 0

    cdef int retract(self, uint64_t to) except -1:
        invariant(sole_voter(&self.config, self.opt.id) and self.durable <= to,
                  "only entries that no other node has seen are withdrawn")
        self.last = to
        return self.terms.cut(to)

    cdef int term_begun(self, uint64_t n) except -1:
        self.begin = False
        self.propose(n)
        self.noop = self.last
        self.mark_due()
        return 0

    # ------------------------------------------------------------------------- follower responses
    cdef int on_heard(self, const Message *m, int slot, uint64_t now_us) except -1:
        cdef Progress *p = &self.peers[slot]
        # Even a rejection or a stale response acknowledges its round, since the follower has
        # accepted this leader and denies votes. A round that has not been sent cannot count.
        if p.acked_round < m.round <= self.round:
            p.acked_round = m.round
            self.confirm(now_us)
        if unlikely(self.full_slots or m.flags & FULL or p.dropping):
            self.update_disk_state(m, slot)
        if m.flags & DIVERGED:
            self.on_diverged(p)
        # `next` has been moved back since this append was sent. Acting on the response would move
        # it again, and resend the same entries.
        elif is_stale(p, m.round):
            pass
        elif m.flags & REJECTED:
            self.on_rejected(m, p)
        elif p.state != REPLICATE and m.index + 1 >= p.next:
            become_replicate(p, m.index)
        return 0

    cdef void on_rejected(self, const Message *m, Progress *p) noexcept:
        """Move `next` back to where the logs may agree, by the follower's hint (R 5.3)."""
        cdef uint64_t next = self.terms.agree(m.index, m.index_term) + 1
        cdef bint is_at_start = next == self.terms.base + 1
        # If the follower's log does not reach the leader's last compacted entry, or has an earlier
        # term there, it needs entries that only a snapshot can supply.
        cdef bint lacks_start = m.index < self.terms.base or m.index_term < self.terms.base_term
        cdef bint is_offered = p.state == SNAPSHOT and next == p.next
        # A rejection can neither move `next` forward, nor back over entries that the follower has
        # acknowledged. Such a hint contradicts what is known of its log, and is ignored.
        if not p.match < next <= p.next:
            return
        restart_at(p, next, is_at_start and lacks_start, self.round)
        # Probe again at once, unless this snapshot has already been offered. The follower rejects
        # every append until it has installed it, so the offer waits for the next heartbeat.
        if not is_offered:
            p.due = True
            self.round_due = True

    cdef void on_diverged(self, Progress *p) noexcept:
        cdef uint32_t slots = 0
        cdef int i
        p.diverged = True
        for i in range(self.config.count):
            if self.peers[i].diverged:
                slots |= slot_bit(i)
        # One mismatch does not tell which of the two logs is wrong. If a quorum differs from the
        # leader, the leader takes its own log to be the wrong one.
        if quorum_has(&self.config, slots):
            self.diverged = True

    cdef void update_disk_state(self, const Message *m, int slot) noexcept:
        """Record a follower's disk state. While it drops entries, it only gets heartbeats."""
        cdef Progress *p = &self.peers[slot]
        self.set_full(slot, (m.flags & FULL) != 0)
        if m.flags & DROPPED and not p.dropping:
            self.rewind(p)
            p.dropping = True
            p.fresh_round = self.round + 1
        # Only a response to a later round shows that the follower has room again.
        elif not m.flags & DROPPED and p.dropping and not is_stale(p, m.round):
            p.dropping = False

    cdef int set_disk_space(self, DiskSpace disk_space) except -1:
        self.disk_space = disk_space
        self.dropping = self.dropping and disk_space != SPACE_AMPLE
        return self.set_memory_full(self.memory_full)

    cdef int set_memory_full(self, bint full) except -1:
        cdef int slot = slot_of(&self.config, self.opt.id)
        self.memory_full = full
        if slot >= 0:
            self.set_full(slot, full or self.disk_space != SPACE_AMPLE)
        return 0

    cdef void set_full(self, int slot, bint full) noexcept:
        if full:
            self.full_slots |= slot_bit(slot)
        else:
            self.full_slots &= ~slot_bit(slot)

    cdef bint no_space(self) noexcept:
        return self.full_slots != 0 and (self.disk_space != SPACE_AMPLE or self.is_majority_full())

    cdef bint is_majority_full(self) noexcept:
        return not quorum_has(&self.config, ~self.full_slots)

    cdef bint has_successor_with_space(self) noexcept:
        """Return whether another voter is fully caught up and has free disk space."""
        cdef int i
        for i in range(self.config.count):
            if (self.config.id[i] != self.opt.id and self.peers[i].up and self.peers[i].acked_round
                    and self.peers[i].match == self.last and not has_slot(self.full_slots, i)
                    and is_voter(&self.config, self.config.id[i])):
                return True
        return False

    cdef int on_durable(self, const Message *m, int slot, uint64_t now_us) except -1:
        cdef Progress *p = &self.peers[slot]
        if m.index > self.last:
            raise InvariantError(f"node {m.peer} acknowledged entry {m.index}, but the leader's "
                                 f"log ends at {self.last}")
        acknowledged(p, m.index)
        # The follower's watchers wait for these entries, so it is told of their commit at once
        # instead of with the next heartbeat.
        if unlikely(m.flags & WATCHED):
            self.want(slot, m.index)
        return self.maybe_commit(now_us)

    cdef int maybe_commit(self, uint64_t now_us) except -1:
        """Commit the highest index that is durable on a quorum, if it is of this term (R 5.4.2)."""
        cdef bint is_alone = self.config.count == 1
        cdef uint64_t index = self.durable if is_alone else quorum_index(self)
        cdef uint64_t term
        cdef int i
        if index <= self.commit:
            return 0
        # All entries from the no-op on are of this term, which saves the lookup.
        term = self.term if 0 < self.noop <= index else self.terms.at(index)
        # An entry of an earlier term can be on a quorum and still be overwritten by a later leader
        # (R figure 8). It is committed only together with an entry of this term.
        if term != self.term:
            return 0
        cdef bint commits_noop = self.commit < self.noop <= index
        invariant(term == self.term, "a leader counts replicas only of its own term's entries")
        invariant(index <= self.durable if is_alone else is_durable_on_quorum(self, index),
                  "a committed entry is durable on a quorum")
        self.commit = index
        if commits_noop:
            self.open_reads()
        # Followers that wait for this commit are told now. The others learn of it from their next
        # append.
        for i in range(self.config.count):
            if self.peers[i].sent_commit < self.peers[i].want <= index:
                self.peers[i].due = True
        return 0

    cdef uint64_t stored_by_others(self) noexcept:
        cdef uint64_t match[MAX_MEMBERS]
        cdef int i
        for i in range(self.config.count):
            match[i] = 0
            if self.peers[i].up and self.config.id[i] != self.opt.id:
                match[i] = self.peers[i].match
        return quorum_value(&self.config, match)

    # ------------------------------------------------------------------------------------ reads
    cdef int read(self, uint64_t ticket, bint lease, uint64_t now_us) except -1:
        """Obtain a read index for `ticket`, from the lease or a heartbeat round (D 6.4)."""
        if unlikely(self.role != LEADER):
            raise InvariantError("read index request on a node that is not the leader")
        # Until its no-op is committed, this leader's commit index may be behind its predecessor's.
        # The read gets its index later, from `open_reads`.
        if self.commit < self.noop or self.noop == 0:
            return self.wait(ticket, 0, 0)
        # No other leader can exist during the lease, or beside a sole voter, so the commit index
        # covers every acknowledged write.
        if (lease and now_us < self.lease_until_us) or sole_voter(&self.config, self.opt.id):
            return self.grant(ticket, self.commit)
        # Otherwise a quorum must confirm that this node still leads. Only a round that is sent
        # after the read arrived can show that. All reads in this step share the next one.
        self.mark_due()
        return self.wait(ticket, self.commit, self.round + 1)

    cdef int confirm(self, uint64_t now_us) except -1:
        """If a quorum acknowledged a newer round, extend the lease and grant waiting reads."""
        cdef uint64_t acked[MAX_MEMBERS]
        cdef uint64_t round
        cdef int i
        cdef size_t n = 0
        for i in range(self.config.count):
            acked[i] = self.round if self.config.id[i] == self.opt.id else self.peers[i].acked_round
        round = quorum_value(&self.config, acked)
        if round <= self.confirmed:
            return 0
        self.confirmed = round
        # The lease runs from when the round was sent, because each follower's timeout began after
        # that. Counted from the responses, it could outlast those timeouts. A round whose send time
        # has been overwritten still grants reads, but does not extend the lease.
        if self.round - round < ROUNDS:
            self.confirmed_us = self.round_us[round % ROUNDS]
            # No round restores a lease that was given up for a transfer, or gives one to a leader
            # that is removing itself. In both cases, a successor need not wait for it.
            if not self.lease_given_up and is_voter(&self.config, self.opt.id):
                self.lease_until_us = self.confirmed_us + self.opt.lease_us
                invariant(self.lease_until_us <= self.round_us[round % ROUNDS] + self.opt.lease_us,
                          "the leader lease begins when its round was sent")
                self.check_lease()
        while n < self.waiting_count and 0 < self.waiting[n].round <= round:
            invariant(0 < self.noop <= self.waiting[n].index,
                      "a read index covers the no-op of the leader's term")
            self.grant(self.waiting[n].ticket, self.waiting[n].index)
            n += 1
        if n:
            self.waiting_count -= n
            memmove(self.waiting, self.waiting + n, self.waiting_count * sizeof(Waiting))
        return 0

    cdef bint has_active_quorum(self, uint64_t now_us) noexcept:
        """Return whether a quorum is active, counting members that are busy with a large frame."""
        cdef const Progress *p
        cdef uint64_t last_us
        cdef uint32_t slots = 0
        cdef int i
        for i in range(self.config.count):
            p = &self.peers[i]
            last_us = p.contact_us
            if p.acked_round and self.round - p.acked_round < ROUNDS:
                last_us = max(last_us, self.round_us[p.acked_round % ROUNDS])
            if self.config.id[i] == self.opt.id or (
                    last_us and now_us <= last_us + self.opt.timeout_us):
                slots |= slot_bit(i)
        return quorum_has(&self.config, slots)

    cdef int open_reads(self) except -1:
        """Assign a read index and a round to the reads that waited for the no-op to commit."""
        # A sole voter needs no round to confirm that it leads, so its reads are granted at once.
        cdef bint is_sole_voter = sole_voter(&self.config, self.opt.id)
        cdef size_t i
        for i in range(self.waiting_count):
            if is_sole_voter:
                self.grant(self.waiting[i].ticket, self.commit)
            self.waiting[i].index = self.commit
            self.waiting[i].round = self.round + 1
        if is_sole_voter:
            self.waiting_count = 0
        elif self.waiting_count:
            self.mark_due()
        return 0

    cdef int wait(self, uint64_t ticket, uint64_t index, uint64_t round) except -1:
        invariant(round == 0 or round > self.round, "a read waits for a round that starts after it")
        self.waiting = <Waiting *>grown(self.waiting, self.waiting_count + 1,
                                        &self.waiting_capacity, sizeof(Waiting), FIRST)
        self.waiting[self.waiting_count].ticket = ticket
        self.waiting[self.waiting_count].index = index
        self.waiting[self.waiting_count].round = round
        self.waiting_count += 1
        return 0

    cdef int grant(self, uint64_t ticket, uint64_t index) except -1:
        self.grants = <Grant *>grown(self.grants, self.grant_count + 1, &self.grant_capacity,
                                     sizeof(Grant), FIRST)
        self.grants[self.grant_count].ticket = ticket
        self.grants[self.grant_count].index = index
        self.grant_count += 1
        return 0

    # ---------------------------------------------------------------------- leadership transfer
    cdef uint64_t best_transfer_target(self) noexcept:
        """Return the connected voter with the longest log, preferring free disk space, or 0."""
        cdef int i, best = -1
        for i in range(self.config.count):
            if (self.config.id[i] == self.opt.id or not self.peers[i].up
                    or not stays_voter(&self.config, self.config.id[i])):
                continue
            if best < 0 or self.is_better_target(i, best):
                best = i
        return self.config.id[best] if best >= 0 else 0

    cdef bint is_better_target(self, int a, int b) noexcept:
        if has_slot(self.full_slots, a) != has_slot(self.full_slots, b):
            return has_slot(self.full_slots, b)
        return self.peers[a].match > self.peers[b].match

    cdef bint is_target_caught_up(self) noexcept:
        """Return whether the target has the whole log and has not been sent TimeoutNow yet."""
        cdef int slot = slot_of(&self.config, self.transfer_target)
        return (not self.lease_given_up and 0 < self.noop <= self.commit and slot >= 0
                and self.peers[slot].up and self.peers[slot].match >= self.last)

    # -------------------------------------------------------------------------------- replication
    cdef void mark_due(self) noexcept:
        """Start a new round in this Ready, and send an append to every voter and learner."""
        cdef int i
        for i in range(self.config.count):
            self.peers[i].due = True
        self.round_due = True

    cdef int start_round(self, uint64_t now_us) noexcept:
        cdef int i
        cdef bint entries = False, to_all = self.round_due
        if self.role != LEADER:
            return 0
        for i in range(self.config.count):
            if self.config.id[i] != self.opt.id and self.peers[i].up:
                entries |= self.sendable(i)
                to_all &= self.peers[i].due
        if not (entries or self.round_due):
            return 0
        # With too many unconfirmed rounds, another would overwrite the oldest one's send time.
        # Appends then repeat the current round. That is safe, since its send time is earlier.
        if self.round - self.confirmed < ROUNDS - 1 or now_us >= self.heartbeat_due_us:
            self.round += 1
            self.round_us[self.round % ROUNDS] = now_us
        # Only a round that goes to every connected peer counts as a heartbeat. Otherwise a peer
        # that keeps reconnecting would postpone the heartbeats of the others.
        if to_all:
            self.heartbeat_due_us = now_us + self.opt.heartbeat_us
        self.round_due = False
        return 1

    cdef bint sendable(self, int slot) noexcept:
        """Return whether there are entries for this peer and its window is not full."""
        return self.peers[slot].next <= self.last and has_window(&self.peers[slot])

    cdef bint next_append(self, int slot, Message *m) except -1:
        cdef Progress *p = &self.peers[slot]
        cdef bint entries
        # A new leader sends nothing until the driver has appended its no-op (`begin`).
        if self.role != LEADER or not p.up or self.config.id[slot] == self.opt.id or self.begin:
            return False
        entries = self.sendable(slot)
        if not entries and not p.due:
            return False
        invariant(p.next > self.terms.base, "an append never needs a compacted entry")
        memset(m, 0, sizeof(Message))
        m.kind = MSG_APPEND
        m.peer = self.config.id[slot]
        m.term = self.term
        m.index = p.next - 1
        m.index_term = self.terms.at(m.index)
        m.count = self.terms.runs_end(p.next, RUNS) - m.index if entries else 0
        m.commit = self.commit
        m.round = self.round
        m.last = self.last
        return True

    cdef void sent(self, int slot, uint64_t count, uint64_t size) noexcept:
        cdef Progress *p = &self.peers[slot]
        p.due = False
        p.sent_commit = self.commit
        if count:
            in_flight(p, count, size)

    cdef void rewind(self, Progress *p) noexcept:
        """Treat in-flight appends as lost, and probe again from the last known match."""
        reset_inflight(p)
        if self.role == LEADER:
            p.next = self.last + 1
            # The entries after the match may have been compacted, and those cannot be sent.
            if p.match:
                p.next = max(p.match, self.terms.base) + 1

    cdef void want(self, int slot, uint64_t index) noexcept:
        if index > self.peers[slot].want:
            self.peers[slot].want = index
        if self.commit >= index and self.peers[slot].sent_commit < index:
            self.peers[slot].due = True

    cdef bint conflicts(self, const Message *m) noexcept:
        cdef uint64_t index = m.index, end = min(m.index + m.count, self.last)
        cdef uint32_t run = 0
        # If the last entry that both have matches, all earlier ones do (R 5.3). So it is enough to
        # find the run of that entry, and compare its term.
        while index < end:
            index += m.runs[run].count
            run += 1
        return run > 0 and end > self.terms.base and self.terms.at(end) != m.runs[run - 1].term

    cdef int compact(self, uint64_t to) except -1:
        cdef Progress *p
        cdef int i
        self.terms.compact(to)
        for i in range(self.config.count):
            p = &self.peers[i]
            # A peer whose next entry is gone continues after the compacted ones. It needs a
            # snapshot unless it is known to have them all.
            if self.role == LEADER and p.next <= to and self.config.id[i] != self.opt.id:
                restart_at(p, to + 1, p.match < to, self.round)
        return 0

    # ==================================================================================== follower
    cdef int matches(self, const Message *m, Message *reply) except -1:
        """Return whether this log contains prev. If not, put a hint in `reply` (R 5.3)."""
        if m.index < self.terms.base:
            return True                         # compacted entries are committed, so they match
        # Two logs that have the same term at an index are identical up to that index.
        if self.terms.at(m.index) == m.index_term and m.index <= self.last:
            return True
        # Every leader has all committed entries (R 5.4), so this mismatch means lost data.
        if unlikely(m.index <= self.commit):
            self.raise_lost_commit(m.index)
        # The hint skips all local entries whose terms are later than prev's, since none of them can
        # match. That takes one round trip per term instead of one per entry.
        reply.index = self.terms.agree(m.index, m.index_term)
        reply.index_term = self.terms.at(reply.index)
        return False

    cdef int accept(self, const Message *m) except -1:
        """Accept the entries after a matching prev: skip duplicates, truncate conflicts (R 5.3)."""
        cdef uint64_t index = m.index, end = m.index + m.count, left
        cdef uint32_t run = 0
        invariant(m.index < self.terms.base or self.terms.at(m.index) == m.index_term,
                  "entries are appended only after a matching entry")
        left = m.runs[0].count if m.run_count else 0
        # Skip the entries that the log already has, and truncate only at a real conflict. A
        # repeated or delayed append must not remove entries that this node has acknowledged.
        while index < end and index < self.last:
            while left == 0:
                run += 1
                left = m.runs[run].count
            if index + 1 > self.terms.base and self.terms.at(index + 1) != m.runs[run].term:
                if unlikely(index < self.commit):
                    self.raise_lost_commit(index + 1)
                self.cut_to = index
                self.terms.cut(index)
                self.last = index
                # The entries that replace the truncated ones have not been synced yet.
                if self.durable > index:
                    self.durable = index
                invariant(self.commit <= index, "a committed entry is never truncated")
                invariant(self.durable <= index, "a truncated entry does not count as durable")
                break
            index += 1
            left -= 1
        if index < end:
            self.append_from = index + 1
            while index < end:
                while left == 0:
                    run += 1
                    left = m.runs[run].count
                self.terms.append(m.runs[run].term, left)
                index += left
                left = 0
            self.last = end
        if end > self.verified:
            self.verified = end
        # Beyond the end of this append, the log may still have entries of a deposed leader. The
        # leader's commit index does not refer to those, so it applies only up to `end`.
        index = m.commit if m.commit < end else end
        if index > self.commit:
            invariant(index <= self.verified,
                      "a follower commits only entries that match the leader's")
            self.commit = index
        return 0

    cdef bint is_committed_voter(self) noexcept:
        return is_voter(&self.config, self.opt.id) and self.config_index <= self.commit

    cdef int raise_lost_commit(self, uint64_t index) except -1:
        """Raise because the leader's log conflicts with a locally committed entry.

        A learner can see this legitimately: if all voters lose the entry, they elect the best of
        their own logs without consulting learners. A voter sees it after an old copy has voted.
        """
        if self.is_committed_voter():
            raise CorruptionError(
                f"the leader would overwrite committed entry {index}, probably because another "
                "member was started from an old copy of its directory; this node has stopped, and "
                "may be the only one with some acknowledged writes; save them with `dengine "
                "recover DIR NEW` and `dengine export --dir NEW`, then restart it with an empty "
                "directory and `join = true`, and run `dengine member replace`")
        raise CorruptionError(
            f"the voters have lost committed entry {index}, which this learner still has (all of "
            "them may have lost power in MemFirst mode); the learner has stopped and its data is "
            "untouched; copy the missing data from it, then restart it with an empty directory "
            "and run `dengine member replace`")

    cdef int restart(self, uint64_t index, uint64_t term) except -1:
        invariant(index > self.commit, "an installed snapshot is newer than the commit index")
        self.terms = Terms(index, term)
        # A snapshot holds only committed entries, which match the log of every leader, and it is on
        # disk before it is installed.
        self.last = self.durable = self.commit = self.verified = index
        self.announced = 0
        # The snapshot has replaced the log that had diverged.
        self.diverged = False
        return self.announce(True)

    cdef int announce(self, bint again) except -1:
        """Report the highest verified and durable index to the leader."""
        # The leader counts this index towards a commit, so both limits matter. An entry that is not
        # durable could be lost in a crash, and one that is not verified may be a deposed leader's.
        cdef uint64_t index = self.durable
        if self.verified < index:
            index = self.verified
        cdef Message m
        invariant(index <= self.durable, "a node acknowledges only durable entries")
        invariant(index <= self.verified,
                  "a node acknowledges only entries that match the leader's")
        if self.recovering and index:
            self.maybe_end_recovery(index)
        if (self.leader == 0 or self.leader == self.opt.id or index == 0 or self.diverged
                or not (index > self.announced or again)):
            return 0
        self.announced = index
        message(&m, MSG_DURABLE, self.leader, self.term)
        m.index = index
        m.flags = WATCHED if self.watched else 0
        return self.send(&m, True)

    cdef int set_watched(self, bint watched) except -1:
        """Record whether clients watch this node, so that the leader reports commits at once."""
        self.watched = watched
        # A new watch may wait for entries that were acknowledged without the WATCHED flag, so the
        # acknowledgement is repeated with it.
        return self.announce(True) if watched and self.announced > self.commit else 0

    cdef int maybe_end_recovery(self, uint64_t index) except -1:
        """End recovery if the leader's log up to `index` covers all that may have been lost."""
        invariant(index <= self.durable and index <= self.verified,
                  "recovery ends only on a durable entry that matches the leader's")
        # This node acknowledged nothing in a later term than the one in which it started, and all
        # entries committed in earlier terms precede that term's no-op. An entry of the starting
        # term is not enough, since the node may have acknowledged and lost later ones.
        if self.term > self.start_term and self.terms.at(index) == self.term:
            return self.end_recovery()
        # Otherwise the node needs all that the leader had at their first contact in this term.
        if self.target and index >= self.target:
            return self.end_recovery()
        return 0

    cdef int end_recovery(self) except -1:
        invariant(self.role < CANDIDATE or 0 < self.noop <= self.durable,
                  "a leader ends its recovery only once its no-op is durable")
        self.recovering = False
        return self.save_again()

    cdef int save_again(self) except -1:
        self.version += 1
        self.save = True
        return 0

    # ------------------------------------------------------------------------ outbound messages
    cdef void clear_ready(self) noexcept:
        self.out_count = 0
        self.grant_count = 0

    cdef int send(self, const Message *m, bint after_save) except -1:
        """Add a message to Ready, or defer it until the hard state is saved.

        A deferred message supersedes an earlier one of the same kind to the same peer.
        """
        cdef size_t i = 0
        invariant(m.kind != MSG_VOTED or m.flags & RECOVERING or not self.recovering,
                  "a recovering node flags its votes")
        # A heartbeat's response relies only on the term. If it waited for other saves, slow disks
        # would look like a lost quorum.
        cdef bint is_safe = m.kind == MSG_HEARD and self.term == self.saved_term
        # A message that relies on the term or the vote waits until they are on disk. Otherwise a
        # crash could make this node forget a promise on which the recipient has acted.
        if after_save and self.version > self.saved and not is_safe:
            while i < self.deferred_count and (self.deferred[i].message.peer != m.peer
                                               or self.deferred[i].message.kind != m.kind):
                i += 1
            if i == self.deferred_count:
                self.deferred = <Deferred *>grown(self.deferred, i + 1, &self.deferred_capacity,
                                                  sizeof(Deferred), FIRST)
                self.deferred_count += 1
            self.deferred[i].message = m[0]
            self.deferred[i].version = self.version
            return 0
        invariant(self.version == self.saved or self.role == LEADER or m.flags & PRE or is_safe,
                  "a term or vote is saved before it is sent")
        return self.enqueue(m)

    cdef int enqueue(self, const Message *m) except -1:
        if unlikely(self.out_count == self.out_capacity):
            self.out = <Message *>grown(self.out, self.out_count + 1, &self.out_capacity,
                                        sizeof(Message), FIRST)
        self.out[self.out_count] = m[0]
        self.out_count += 1
        return 0

    cdef int release_deferred(self) except -1:
        cdef size_t i, kept = 0, n = self.deferred_count
        self.deferred_count = 0
        for i in range(n):
            if self.deferred[i].version <= self.saved:
                self.enqueue(&self.deferred[i].message)
            else:
                self.deferred[kept] = self.deferred[i]
                kept += 1
        self.deferred_count = kept
        return 0


cdef inline uint64_t quorum_index(Raft raft) noexcept:
    """Return the highest index that is durable on a quorum."""
    cdef uint64_t match[MAX_MEMBERS]
    cdef int i
    for i in range(raft.config.count):
        # The leader sends entries while it is still syncing them (D 10.2.1), so its own copy counts
        # only up to `durable`, like a follower's.
        match[i] = raft.peers[i].match if raft.config.id[i] != raft.opt.id else raft.durable
    return quorum_value(&raft.config, match)


# --------------------------------------------------------------------------------- for invariants
# These count on their own, so that they do not share a mistake with quorum.pyx.
cdef bint is_durable_on_quorum(Raft raft, uint64_t index) noexcept:
    cdef uint32_t holders = 0
    cdef int i
    for i in range(raft.config.count):
        if index <= (raft.durable if raft.config.id[i] == raft.opt.id else raft.peers[i].match):
            holders |= slot_bit(i)
    return is_majority(&raft.config, holders)


cdef inline bint is_majority(const Config *c, uint32_t slots) noexcept:
    return outnumber(c.voters & slots, c.voters & ~slots) and (
        c.outgoing == 0 or outnumber(c.outgoing & slots, c.outgoing & ~slots))


cdef inline bint outnumber(uint32_t these, uint32_t those) noexcept:
    while these and those:                      # remove one member from each side
        these &= these - 1
        those &= those - 1
    return these != 0

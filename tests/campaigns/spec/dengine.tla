-------------------------------- MODULE dengine --------------------------------
(* Elections, replication, commitment, recovering nodes and membership changes, as described in
   docs/internals/decisions.md. The model omits what these do not depend on: pre-votes (they change
   no state), time (see lease.tla), and compaction and snapshots (an installed snapshot is a prefix
   of what the leader sent).

   The network is adversarial, but there is no set of messages. Instead, any prefix of llog[T], the
   log of term T's leader, may be received at any later time, even after that leader died. acks[T]
   and votes[T] hold every acknowledgement and vote ever sent, and count at any later time.

   A node that is down does nothing, so a crash and the restart are one action. The hard state is
   always durable. A power loss truncates a log anywhere after its synced no-op, and may restore
   entries that were truncated earlier. marked[n] means that node n is recovering.

   An entry is [t |-> term, c |-> configuration or None]. A configuration is [old, new], and is
   joint while old is not empty. *)
EXTENDS Integers, Sequences, FiniteSets, TLC

CONSTANTS Nodes, None, First,           \* First: the voters that form the cluster
          MaxTerm, MaxLen,              \* both include the first election, which Init completes
          MaxPower, MaxKill, MaxDoubt,  \* power losses, other restarts, voters recovering at once
          Changes,                      \* number of membership changes
          Hears,                        \* enables Hear, for trace validation
          Variant                       \* "ok", or the rule to remove

VARIABLES term, log, old, synced, role, marked, target, start, votes, leader, llog, acks, com, power, kill, changes
vars == <<term, log, old, synced, role, marked, target, start, votes, leader, llog, acks, com, power, kill, changes>>

Terms == 1..MaxTerm
Max(a, b) == IF a > b THEN a ELSE b
Min(a, b) == IF a < b THEN a ELSE b
Cut(s, k) == SubSeq(s, 1, k)
Prefix(s, t) == Len(s) <= Len(t) /\ Cut(t, Len(s)) = s
Same(s, t) ==                           \* length of the common prefix
  LET n == Min(Len(s), Len(t)) IN CHOOSE k \in 0..n : Cut(s, k) = Cut(t, k) /\ (k = n \/ s[k + 1] # t[k + 1])
LastTerm(s) == IF s = <<>> THEN 0 ELSE s[Len(s)].t
AtLeast(s, t) == LastTerm(s) > LastTerm(t) \/ (LastTerm(s) = LastTerm(t) /\ Len(s) >= Len(t))
Entry(T) == [t |-> T, c |-> None]

\* A configuration takes effect when it is appended, so the newest one in the log applies.
Configs(s) == {i \in 1..Len(s) : s[i].c # None}
NewestIndex(s) == CHOOSE i \in Configs(s) : \A j \in Configs(s) : j <= i
Config(s) == s[NewestIndex(s)].c
Voters(s) == Config(s).old \cup Config(s).new
Majority(S, V) == 2 * Cardinality(S \cap V) > Cardinality(V)
Quorum(S, c) == Majority(S, c.new) /\ (c.old = {} \/ Majority(S, c.old) \/ Variant = "one_half_is_enough")
Noop(T) == Len(llog[T]) + 1 - Cardinality({i \in 1..Len(llog[T]) : llog[T][i].t = T})   \* the first entry of T

Forming == [t |-> 1, c |-> [old |-> {}, new |-> First]]
\* The first entry is committed, although one voter, the leader or not, has it only in memory.
Init ==
  \E l, late \in First :
    /\ term = [n \in Nodes |-> IF n \in First THEN 1 ELSE 0]
    /\ log = [n \in Nodes |-> IF n \in First THEN <<Forming>> ELSE <<>>]
    /\ old = [n \in Nodes |-> {}]
    /\ synced = [n \in Nodes |-> IF n \in First \ {late} THEN 1 ELSE 0]
    /\ role = [n \in Nodes |-> IF n = l THEN "l" ELSE "f"]
    /\ marked = [n \in Nodes |-> FALSE]
    /\ target = [n \in Nodes |-> 0] /\ start = [n \in Nodes |-> 0]
    /\ votes = [T \in Terms |-> [n \in Nodes |-> IF T = 1 /\ n \in First THEN <<l, FALSE>> ELSE <<>>]]
    /\ leader = [T \in Terms |-> IF T = 1 THEN l ELSE None]
    /\ llog = [T \in Terms |-> IF T = 1 THEN <<Forming>> ELSE <<>>]
    /\ acks = [T \in Terms |-> [n \in Nodes |-> IF T = 1 /\ n \in First \ {late} THEN 1 ELSE 0]]
    /\ com = [T \in Terms |-> IF T = 1 THEN 1 ELSE 0]
    /\ power = 0 /\ kill = 0 /\ changes = 0

\* --------------------------------------------------------------------------------------------------- elections
\* A leader may campaign too, and steps down to do so.
Campaign(n) ==
  /\ term[n] < MaxTerm /\ log[n] # <<>> /\ n \in Voters(log[n])
  /\ term' = [term EXCEPT ![n] = @ + 1]
  /\ role' = [role EXCEPT ![n] = "c"]
  /\ target' = [target EXCEPT ![n] = 0]
  /\ votes' = [votes EXCEPT ![term[n] + 1][n] = <<n, marked[n]>>]
  /\ UNCHANGED <<log, old, synced, marked, start, leader, llog, acks, com, power, kill, changes>>

\* Any node may vote, even one that does not know yet that it is a voter.
Vote(n, c) ==
  LET T == term[c] IN
  /\ n # c /\ role[c] = "c" /\ term[n] <= T
  /\ votes[T][n] = <<>> \/ votes[T][n] = <<c, TRUE>>
  /\ AtLeast(log[c], log[n]) \/ Variant = "any_log_wins"
  /\ term' = [term EXCEPT ![n] = T]
  /\ role' = [role EXCEPT ![n] = "f"]
  /\ target' = [target EXCEPT ![n] = IF term[n] < T THEN 0 ELSE @]
  /\ votes' = [votes EXCEPT ![T][n] = <<c, marked[n]>>]
  /\ UNCHANGED <<log, old, synced, marked, start, leader, llog, acks, com, power, kill, changes>>

\* n learns of a later term, which no node need have saved, or loses its quorum in this term. This
\* only disables actions of n, since a leader may campaign anyway, so it adds no violations.
Hear(n, T) ==
  /\ Hears
  /\ T > term[n] \/ (T = term[n] /\ role[n] # "f")
  /\ term' = [term EXCEPT ![n] = T]
  /\ role' = [role EXCEPT ![n] = "f"]
  /\ target' = [target EXCEPT ![n] = IF term[n] < T THEN 0 ELSE @]
  /\ UNCHANGED <<log, old, synced, marked, start, votes, leader, llog, acks, com, power, kill, changes>>

\* A candidate needs a quorum of voters that are not recovering, or all voters.
Win(c) ==
  LET T == term[c]
      any == {n \in Nodes : votes[T][n] # <<>> /\ votes[T][n][1] = c}
      sure == {n \in any : ~votes[T][n][2]}
      new == Append(log[c], Entry(T)) IN
  /\ role[c] = "c" /\ leader[T] = None /\ Len(log[c]) < MaxLen
  /\ \/ Quorum(IF Variant = "marked_votes_count" THEN any ELSE sure, Config(log[c]))
     \/ Voters(log[c]) \subseteq any
  /\ leader' = [leader EXCEPT ![T] = c]
  /\ role' = [role EXCEPT ![c] = "l"]
  /\ log' = [log EXCEPT ![c] = new]
  /\ llog' = [llog EXCEPT ![T] = new]
  /\ target' = [target EXCEPT ![c] = 0]
  /\ UNCHANGED <<term, old, synced, marked, start, votes, acks, com, power, kill, changes>>

\* The leader syncs its no-op, but perhaps not later entries. It acknowledges and stops recovering.
Flush(l) ==
  LET T == term[l] IN
  /\ role[l] = "l" /\ synced[l] < Noop(T)
  /\ synced' = [synced EXCEPT ![l] = Noop(T)]
  /\ old' = [old EXCEPT ![l] = {}]
  /\ acks' = [acks EXCEPT ![T][l] = Len(log[l])]
  /\ marked' = [marked EXCEPT ![l] = FALSE]
  /\ start' = [start EXCEPT ![l] = 0]
  /\ UNCHANGED <<term, log, role, target, votes, leader, llog, com, power, kill, changes>>

\* --------------------------------------------------------------------------------------------------- replication
Extend(l, e) ==
  LET T == term[l] new == Append(log[l], e) IN
  /\ log' = [log EXCEPT ![l] = new]
  /\ llog' = [llog EXCEPT ![T] = new]
  /\ acks' = [acks EXCEPT ![T][l] = IF synced[l] >= Noop(T) THEN Len(new) ELSE @]
  /\ UNCHANGED <<term, old, synced, role, marked, target, start, votes, leader, com, power, kill>>

Propose(l) ==
  /\ role[l] = "l" /\ Len(log[l]) < MaxLen
  /\ Extend(l, Entry(term[l])) /\ UNCHANGED changes

\* n accepts and acknowledges the log of T's leader up to entry e, syncing the no-op of T first.
Accept(n, T, e) ==
  LET s == Cut(llog[T], e)
      new == IF Prefix(s, log[n]) THEN log[n] ELSE s
      tgt == IF term[n] < T THEN 0 ELSE target[n]
      ends == (tgt > 0 /\ e >= tgt) \/ (T > start[n] /\ e >= Noop(T))
      m == marked[n] /\ ~ends
      kept == Min(synced[n], Same(log[n], new))
      sync == e >= Noop(T) /\ kept < Noop(T) IN
  /\ leader[T] \notin {None, n} /\ term[n] <= T
  /\ term' = [term EXCEPT ![n] = T]
  /\ role' = [role EXCEPT ![n] = "f"]
  /\ log' = [log EXCEPT ![n] = new]
  /\ synced' = [synced EXCEPT ![n] = IF sync THEN Noop(T) ELSE kept]
  /\ old' = [old EXCEPT ![n] = IF sync THEN {} ELSE IF Prefix(log[n], new) THEN @ ELSE @ \cup {log[n]}]
  /\ acks' = [acks EXCEPT ![T][n] = Max(@, e)]
  /\ target' = [target EXCEPT ![n] = IF m THEN tgt ELSE 0]
  /\ marked' = [marked EXCEPT ![n] = m]
  /\ start' = [start EXCEPT ![n] = IF m THEN @ ELSE 0]
  /\ UNCHANGED <<votes, leader, llog, com, power, kill, changes>>

\* A quorum of the newest configuration acknowledged an entry of this term. A leader that the change
\* removes is in neither half, so it does not count itself.
Commit(l, e) ==
  LET T == term[l] IN
  /\ role[l] = "l" /\ com[T] < e /\ e <= Len(log[l])
  /\ log[l][e].t = T \/ Variant = "earlier_terms_by_counting"
  /\ Quorum({n \in Nodes : acks[T][n] >= e}, Config(log[l]))
  /\ com' = [com EXCEPT ![T] = e]
  /\ role' = [role EXCEPT ![l] = IF Config(Cut(log[l], e)).old = {} /\ l \notin Voters(Cut(log[l], e)) THEN "f" ELSE @]
  /\ UNCHANGED <<term, log, old, synced, marked, target, start, votes, leader, llog, acks, power, kill, changes>>

\* --------------------------------------------------------------------------------------------------- recovering
\* A recovering node n learns the length of a leader's log, on a connection opened after n started.
\* That length covers all that n acknowledged before, and the no-op, which precedes every message.
Contact(n, T, e) ==
  /\ marked[n] /\ leader[T] \notin {None, n} /\ term[n] <= T
  /\ Max(Noop(T), acks[T][n]) <= e /\ e <= Len(llog[T])
  /\ term[n] < T \/ target[n] = 0
  /\ term' = [term EXCEPT ![n] = T]
  /\ role' = [role EXCEPT ![n] = "f"]
  /\ target' = [target EXCEPT ![n] = e]
  /\ UNCHANGED <<log, old, synced, marked, start, votes, leader, llog, acks, com, power, kill, changes>>

Restart(n, new, m) ==
  /\ log' = [log EXCEPT ![n] = new]
  /\ old' = [old EXCEPT ![n] = {}]
  /\ synced' = [synced EXCEPT ![n] = Len(new)]
  /\ role' = [role EXCEPT ![n] = "f"]
  /\ target' = [target EXCEPT ![n] = 0]
  /\ start' = [start EXCEPT ![n] = IF m THEN term[n] ELSE 0]
  /\ marked' = [marked EXCEPT ![n] = m]
  /\ UNCHANGED <<term, votes, leader, llog, acks, com, changes>>

Kill(n) ==
  /\ kill < MaxKill /\ kill' = kill + 1 /\ UNCHANGED power
  /\ Restart(n, log[n], marked[n])

Power(n) ==
  /\ power < MaxPower /\ power' = power + 1 /\ UNCHANGED kill
  /\ Cardinality({x \in Nodes : marked[x]} \cup {n}) <= MaxDoubt
  /\ \E s \in {log[n]} \cup old[n] : \E k \in synced[n]..Len(s) :
       Restart(n, Cut(s, k), Variant # "power_loss_unmarked")

\* --------------------------------------------------------------------------------------------------- membership
\* One change at a time, after an entry of this term is committed (Ongaro's bug of 2015), always joint.
Steady(l) ==
  LET T == term[l] IN
  /\ role[l] = "l"
  /\ com[T] >= Noop(T) \/ Variant = "change_before_noop"
  /\ com[T] >= NewestIndex(log[l]) \/ Variant = "two_changes_at_once"
Change(l, V) ==
  LET c == Config(log[l]) IN
  /\ Steady(l) /\ changes < Changes /\ Len(log[l]) < MaxLen
  /\ c.old = {} /\ V # c.new /\ V # {}
  /\ changes' = changes + 1
  /\ Extend(l, [t |-> term[l], c |-> IF Variant = "not_joint" THEN [old |-> {}, new |-> V]
                                                             ELSE [old |-> c.new, new |-> V]])
Leave(l) ==
  LET c == Config(log[l]) IN
  /\ Steady(l) /\ c.old # {} /\ Len(log[l]) < MaxLen
  /\ Extend(l, [t |-> term[l], c |-> [old |-> {}, new |-> c.new]]) /\ UNCHANGED changes

Next ==
  \E n \in Nodes :
    \/ Campaign(n) \/ Win(n) \/ Flush(n) \/ Propose(n) \/ Kill(n) \/ Power(n) \/ Leave(n)
    \/ \E c \in Nodes : Vote(n, c)
    \/ \E V \in SUBSET Nodes : Change(n, V)
    \/ \E e \in 1..MaxLen : Commit(n, e)
    \/ \E T \in Terms : Hear(n, T) \/ \E e \in 1..Len(llog[T]) : Contact(n, T, e) \/ Accept(n, T, e)

Spec == Init /\ [][Next]_vars
Symmetry == Permutations(First)

\* Every later leader has every committed entry. `leader` allows only one leader per term.
Complete ==
  \A T, U \in Terms : T < U /\ leader[T] # None /\ leader[U] # None => Prefix(Cut(llog[T], com[T]), llog[U])
================================================================================

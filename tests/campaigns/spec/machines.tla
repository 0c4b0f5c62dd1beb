-------------------------------- MODULE machines --------------------------------
(* How state machines agree on the outcomes of commands at cluster version 4, as described in
   dengine/_machines/verdicts.py. dengine.tla shows that all nodes commit one log, so that is
   assumed here. Leader changes lose, delay, reorder and repeat the records that are not committed.

   A state is the sequence of outcomes that led to it: TRUE for a success, FALSE for a refusal or
   failure. Each run of a command may have either outcome, which covers programs that disagree or
   are replaced. Any node may record at any time, which covers every choice of timeouts. *)
EXTENDS Integers, Sequences, FiniteSets, TLC
CONSTANTS Nodes, Commands, MaxSent, Variant
VARIABLES log,      \* the recorded outcomes
          firsts,   \* where the records that counted began
          basis,    \* the state of that record's node
          sent,     \* records that may still be committed
          read,     \* how many recorded outcomes each node knows
          state,    \* each node's state in memory
          disk      \* each node's saved state
vars == <<log, firsts, basis, sent, read, state, disk>>

Min(a, b) == IF a < b THEN a ELSE b
Prefix(s, k) == SubSeq(s, 1, Min(k, Len(s)))
IsPrefix(s, t) == s = Prefix(t, Len(s))
Known(n) == Min(read[n], Len(state[n]))
\* The recorded successes that the node could not reproduce.
Stuck(n) == IF Variant = "skips_a_success" THEN {} ELSE {c \in 1..Known(n) : log[c] /\ ~state[n][c]}
Settled(n) == Cardinality({c \in 1..Known(n) : \A s \in Stuck(n) : c < s})

Init == /\ log = <<>> /\ firsts = {} /\ basis = <<>> /\ sent = {}
        /\ read = [n \in Nodes |-> 0]
        /\ state = [n \in Nodes |-> <<>>] /\ disk = state

Run(n) == LET c == Len(state[n]) + 1 IN
  /\ c <= Commands /\ Stuck(n) = {}
  /\ \E ok \in IF c <= read[n] /\ ~log[c] THEN {FALSE} ELSE BOOLEAN :
       state' = [state EXCEPT ![n] = Append(@, ok)]
  /\ UNCHANGED <<log, firsts, basis, sent, read, disk>>

Record(n) ==
  /\ Stuck(n) = {} /\ Cardinality(sent) < MaxSent
  /\ \E last \in read[n] + 1..Len(state[n]) :
       sent' = sent \cup {[first |-> read[n] + 1, state |-> Prefix(state[n], last)]}
  /\ UNCHANGED <<log, firsts, basis, read, state, disk>>

\* A record holds only the outcomes from r.first on. The rest of r.state serves the invariants.
Commit(r) == LET kept == IF Variant = "last_outcome_wins" THEN r.first - 1 ELSE Len(log) IN
  /\ \/ \A f \in firsts : r.first > f
     \/ Variant = "stale_record_counts" /\ Len(r.state) > Len(log)
     \/ Variant = "last_outcome_wins" /\ Len(r.state) >= Len(log)
  /\ log' = Prefix(log, kept) \o SubSeq(r.state, kept + 1, Len(r.state))
  /\ firsts' = firsts \cup {r.first} /\ basis' = r.state
  /\ UNCHANGED <<sent, read, state, disk>>

LeaderChange(r) == sent' = sent \ {r} /\ UNCHANGED <<log, firsts, basis, read, state, disk>>

Read(n) ==
  /\ read' = [read EXCEPT ![n] = Len(log)]
  /\ IF Variant # "no_rollback" /\ \E c \in 1..Min(Len(log), Len(state[n])) : state[n][c] /\ ~log[c]
     THEN state' = [state EXCEPT ![n] = disk[n]] ELSE UNCHANGED state
  /\ UNCHANGED <<log, firsts, basis, sent, disk>>

Save(n) ==
  /\ disk' = [disk EXCEPT ![n] =
                Prefix(state[n], IF Variant = "saves_while_stuck" THEN Known(n) ELSE Settled(n))]
  /\ Len(disk'[n]) > Len(disk[n])
  /\ UNCHANGED <<log, firsts, basis, sent, read, state>>

Copy(n, from) ==
  /\ Stuck(n) # {} /\ Settled(from) > Settled(n) /\ read[n] >= read[from]
  /\ disk' = [disk EXCEPT ![n] = Prefix(state[from], Settled(from))]
  /\ state' = [state EXCEPT ![n] = disk'[n]]
  /\ UNCHANGED <<log, firsts, basis, sent, read>>

\* A snapshot keeps the records that made its state final, and a node reads whole records.
Crash(n) ==
  /\ state' = [state EXCEPT ![n] = disk[n]]
  /\ \E k \in Len(disk[n])..read[n] :
       (k = read[n] \/ k + 1 \in firsts) /\ read' = [read EXCEPT ![n] = k]
  /\ UNCHANGED <<log, firsts, basis, sent, disk>>

Next == \/ \E r \in sent : Commit(r) \/ LeaderChange(r)
        \/ \E n \in Nodes : \/ Run(n) \/ Record(n) \/ Read(n)
                            \/ Save(n) \/ Crash(n) \/ \E from \in Nodes : Copy(n, from)
Spec == Init /\ [][Next]_vars
Symmetry == Permutations(Nodes)

\* What a node's results and consistent queries may show. It then holds, since Commit only appends.
Results(n) == IF Variant = "early_result" THEN state[n] ELSE Prefix(state[n], Settled(n))
Query(n) == IF Variant = "early_query" \/ Settled(n) = Len(state[n]) THEN state[n] ELSE <<>>

AcknowledgedHolds == \A n \in Nodes : IsPrefix(Results(n), log) /\ IsPrefix(Query(n), log)
SomeNodeRanTheLog == basis = log
SavedIsRecorded == \A n \in Nodes : IsPrefix(disk[n], log)
================================================================================

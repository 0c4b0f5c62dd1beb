"""Check the responses that clients received against a plain replay of the committed log.

The replay shares only the command decoder with the code under test.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, defaultdict, deque
from collections.abc import Iterator
from itertools import islice
from typing import Any

from dengine._core.base.interfaces import Status
from dengine._model.outcomes import OUTCOMES, Data, Outcome
from dengine.errors import RequestError
from tests.model import Model
from tests.sim.leases import FIRST_OWN
from tests.sim.views import client_session_of, decode_command, idempotency_of

GET, PUT, DELETE, PUT_IF, DELETE_IF = range(5)
OK, MISSING, CONFLICT, UNKNOWN = Status.OK, Status.MISSING, Status.CONFLICT, Status.UNKNOWN
UNCHANGED = {
    Status[row.status] for row in OUTCOMES.values() if row.status and row.data is Data.UNCHANGED
}
EVICTED_PER_TICK, EVICTED_PER_ADD = 1000, 2
IS_REVISION, BATCH, TXN, GRANT, REVOKE = 0, 5, 6, 7, 8
COMPACT, MACHINE_COMMAND, LOCK, UPGRADE, REGISTER = 9, 10, 12, 15, 16
KEYED, HEADER, HASHES, TIME = 64, 25, 24, 8  # a flag in the op byte; field sizes in a command

# Each payload is a command (bytes), a revision jump (int), a tick (replicated time, idempotency
# horizon, renewed leases), or the switch to cluster version 2 (None).
Commands = list[tuple[int, bytes | int | tuple[int, ...] | None]]
Changes = list[tuple[bytes, bytes | None]]  # None deletes the key
Configs = list[tuple[int, dict[int, int]]]  # the members: incarnation -> id
Transactions = dict[bytes, Any]  # encoded transaction -> its arguments


def body_of(command: bytes) -> bytes:
    """Return a transaction's bytes without the fields that a node fills in."""
    return command[HEADER + (HASHES if command[0] & KEYED else 0) : -TIME]


def written_by(steps: Any) -> list[bytes]:
    """Return the values that the operations put, including those of nested transactions."""
    return [
        value
        for step in steps
        for name, fields in step.items()
        for value in (
            [fields["value"]]
            if name == "put"
            else written_by([*fields["then"], *fields.get("otherwise", ())])
            if name == "txn"
            else []
        )
    ]


class Leases:
    """The TTL and deadline of each lease. Like lock keys, its keys have its ID as a suffix."""

    def __init__(self) -> None:
        self.all: dict[int, tuple[int, int]] = {}
        self.auto_ids = 0

    def grant(self, id: int, ttl: int, now: int) -> None:
        if id == 0:
            id = FIRST_OWN + self.auto_ids
            self.auto_ids += 1
        self.all.setdefault(id, (ttl, now + ttl))

    def renew(self, id: int, now: int) -> None:
        if id in self.all:
            ttl = self.all[id][0]
            self.all[id] = ttl, now + ttl

    def due(self, now: int) -> list[int]:
        """Return the expired leases, earliest first."""
        return [
            id for end, id in sorted((end, id) for id, (_, end) in self.all.items()) if end <= now
        ]


class Replay:
    """The states that a committed log of puts and deletes goes through, by revision."""

    def __init__(self, commands: Commands, configs: Configs, arguments: Transactions) -> None:
        self.revision = self.copies = 0
        self.model = Model()
        self.outcomes: dict[bytes, list[Outcome]] = defaultdict(list)  # of transactions
        self.gaps: list[tuple[int, int]] = []  # (before, after) of each revision jump
        self.state: dict[bytes, bytes] = {}
        self.of_value: dict[bytes, list[int]] = {}  # revisions of the puts of this value
        self._sessions: dict[int, tuple[int, int, int]] = {}  # node -> incarnation, nonce, ID
        self._floors: dict[int, int] = {}  # by ID of a live session
        self._done: dict[int, set[int]] = {}  # by session ID: the applied sequence numbers
        self._revisions: dict[bytes, list[int]] = defaultdict(lambda: [0])
        self._values: dict[bytes, list[bytes | None]] = defaultdict(lambda: [None])
        self.again = self.forgotten = 0  # retries with an Idempotency-Key; evicted keys
        self._keys: dict[bytes, tuple[int, int]] = {}  # oldest first: time, hash of the request
        self._evicted: set[bytes] = set()  # evicted keys, whose requests may be applied again
        self._latest: Counter[int] = Counter()  # by client session: its latest sequence number
        self._clock = self._horizon = self.session_retries = 0
        self.leases = Leases()
        self.joined: dict[tuple[bytes, int], bool] = {}  # by a lock's key and token: is it first?
        self._members: dict[int, int] = {}
        later = deque(configs)
        for index, payload in commands:
            while later and later[0][0] < index:
                self._reconfigure(later.popleft()[1])
            if payload is None:
                self.leases.auto_ids = self.revision if self.gaps else 0
                continue
            if isinstance(payload, int):
                self._jump(payload)
                continue
            if isinstance(payload, tuple):
                self._tick(*payload)
                continue
            op, session, sequence, floor, *fields = decode_command(payload)
            if op == REGISTER:
                self._register(index, *fields[:3])
                continue
            if session and not self._is_first_attempt(session, sequence, floor):
                continue
            if not self._is_first_with_key(payload) or not self._is_latest_of_client(payload):
                continue
            if op in (UPGRADE, COMPACT, MACHINE_COMMAND):
                continue
            if op in (GRANT, REVOKE):
                self._lease(op, *fields[0])
                continue
            if op == LOCK:
                self._lock(*fields[0], *fields[2:], payload)
                continue
            if op == BATCH:
                self._change(fields[0], payload)
                continue
            if op == TXN:
                self._transact(arguments[body_of(payload)], payload)
                continue
            compare, revision, key, value = fields
            if op in (PUT_IF, DELETE_IF):
                held = self._revisions[key][-1] if key in self.state else 0
                if (held != revision) if compare == IS_REVISION else not held:
                    continue
            self._change([(key, value)], payload)

    def _jump(self, by: int) -> None:
        self.gaps.append((self.revision, self.revision + by))
        self.revision += by
        self.model.revision += by
        self.leases.auto_ids += by

    def _tick(self, clock: int, horizon: int, *renewed: int) -> None:
        self._clock, self._horizon = max(clock, self._clock), max(horizon, self._horizon)
        self._evict(EVICTED_PER_TICK)
        for id in renewed:
            self.leases.renew(id, self._clock)
        for id in self.leases.due(self._clock):
            self._end(id)

    def _lease(self, op: int, id: int, ttl: int, clock: int) -> None:
        if op == REVOKE:
            self._end(id)
            return
        self._clock = max(clock, self._clock)
        self.leases.grant(id, ttl, self._clock)

    def _lock(
        self, id: int, ttl: int, clock: int, key: bytes, value: bytes, command: bytes
    ) -> None:
        self._clock = max(clock, self._clock)
        if id not in self.leases.all:
            is_first = not any(other.startswith(key[:-16]) for other in self.state)
            self.leases.grant(id, ttl, self._clock)
            self.model.write([(key, value)], None)
            self._record([(key, value)], command, put=[])  # it may come again after its lease ended
            self.joined[key, self.revision] = is_first

    def _end(self, id: int) -> None:
        """Delete the lease, and all its keys at one revision."""
        if self.leases.all.pop(id, None):
            self._change([(key, None) for key in self.state if key.endswith(b"@%016x" % id)], b"")

    def _reconfigure(self, members: dict[int, int]) -> None:
        """End the sessions of incarnations that are no longer members."""
        self._members = members
        for node, (incarnation, _, session) in list(self._sessions.items()):
            if members.get(incarnation) != node:
                del self._sessions[node], self._done[session]

    def _register(self, index: int, node: int, incarnation: int, nonce: int) -> None:
        if self._members.get(incarnation) != node:
            return  # removed since it sent the request
        if self._sessions.get(node, ())[:2] != (incarnation, nonce):
            if node in self._sessions:
                del self._done[self._sessions[node][2]]
            self._sessions[node] = incarnation, nonce, index
            self._done[index], self._floors[index] = set(), 1

    def _is_first_attempt(self, session: int, sequence: int, floor: int) -> bool:
        """Return whether to apply a write: not a duplicate, abandoned or from an ended session."""
        if session not in self._done:
            return False
        self._floors[session] = max(floor, self._floors[session])
        if sequence in self._done[session] or sequence < self._floors[session]:
            self.copies += 1
            return False
        self._done[session].add(sequence)
        return True

    def _is_first_with_key(self, command: bytes) -> bool:
        """Return whether the command has no idempotency key, or one that is not cached."""
        if (known := idempotency_of(command)) is None:
            return True
        if known[0] in self._keys:
            self.again += 1
            return False
        self._evict(EVICTED_PER_ADD)
        self._keys[known[0]] = self._clock, known[1]
        return True

    def _is_latest_of_client(self, command: bytes) -> bool:
        """Return whether the command has no client session, or follows all its earlier writes."""
        if (known := client_session_of(command)) is None:
            return True
        id, sequence = known
        if sequence <= self._latest[id]:
            self.session_retries += 1
            return False
        self._latest[id] = sequence
        return True

    def _may_be_applied_again(self, command: bytes) -> bool:
        known = idempotency_of(command)
        return known is not None and known[0] in self._evicted

    def _evict(self, limit: int) -> None:
        """Evict up to `limit` idempotency keys that are older than the horizon."""
        for key in list(islice(self._keys, limit)):
            if self._keys[key][0] >= self._horizon:
                return
            del self._keys[key]
            self._evicted.add(key)
            self.forgotten += 1

    def _transact(self, arguments: Any, command: bytes) -> None:
        before = dict(self.model.store)
        if any(
            step["put"]["lease"] not in self.leases.all
            for step in arguments[1]
            if "lease" in step.get("put", ())
        ):
            return  # the lease has expired
        try:
            self.outcomes[body_of(command)].append(self.model.txn(*arguments))
        except RequestError:  # an invalid add; nothing changed
            return
        after = self.model.store
        self._record(
            [
                (key, after[key].value if key in after else None)
                for key in {**before, **after}
                if before.get(key) != after.get(key)
            ],
            command,
            written_by([*arguments[1], *arguments[2]]),
        )
        self.revision = self.model.revision  # advances even if a key was put and deleted

    def _change(self, changes: Changes, command: bytes) -> None:
        self.model.write(changes, None)
        self._record(changes, command)

    def _record(self, changes: Changes, command: bytes, put: list[bytes] | None = None) -> None:
        """Record the changes at one revision, which advances only if something changes."""
        revision = self.revision + 1
        for key, value in changes:
            if value is None and key not in self.state:
                continue
            self.revision = revision
            self._revisions[key].append(revision)
            self._values[key].append(value)
            if value is None:
                del self.state[key]
                continue
            self.state[key] = value
            if put is not None and value not in put:  # added or touched, which the model checks
                continue
            assert value not in self.of_value or self._may_be_applied_again(command), (
                f"{value!r} was applied twice"
            )
            self.of_value.setdefault(value, []).append(revision)

    def lost(self, revision: int) -> bool:
        """Return whether this revision is in a gap, so that its write may have been lost."""
        return any(low < revision < high for low, high in self.gaps)

    def at(self, key: bytes, revision: int) -> bytes | None:
        """The value of `key` after the change of that revision."""
        return self._values[key][bisect_right(self._revisions[key], revision) - 1]

    def changes(self) -> Iterator[tuple[bytes, int, bytes | None, bytes | None]]:
        """Yield (key, revision, old value, new value) for every change."""
        for key, revisions in self._revisions.items():
            values = self._values[key]
            for i in range(1, len(revisions)):
                yield key, revisions[i], values[i - 1], values[i]


def is_noop_before_jump(c: Any, replay: Replay) -> bool:
    """Return whether `c` is a transaction without puts that ran just before a revision jump."""
    return any(low == c.revision for low, _ in replay.gaps) and not has_put(
        c.arguments[1:], c.result
    )


def has_put(branches: Any, given: Outcome) -> bool:
    """Return whether the branch that was executed put anything."""
    steps = branches[0 if given.succeeded else 1]
    for i, step in enumerate(steps):
        for name, fields in step.items():
            if name in ("put", "add") or (name == "touch" and given.results and given.results[i]):
                return True
            if (
                name == "txn"
                and given.results is not None
                and has_put((fields["then"], fields.get("otherwise", ())), given.results[i])
            ):
                return True
    return False


def check(commands: Commands, clients: list[Any], configs: Configs) -> Replay:
    """Check every response against the log. The values of puts must be unique in the run."""
    replay = Replay(commands, configs, {c.body: c.arguments for c in clients if c.arguments})
    given = Counter(
        c.number for c in clients if c.kind == GRANT and c.status == OK and c.number >= FIRST_OWN
    )
    assert len(given) == given.total(), f"two leases have the same ID: {given.most_common(1)}"
    for c in clients:
        assert c.status >= 0, f"{c!r} was never answered"
        values = (
            [v for _, v in c.changes if v is not None]
            if c.kind == BATCH
            else written_by([*c.arguments[1], *c.arguments[2]])
            if c.arguments
            else [c.value]
        )
        applied = [v for v in values if v in replay.of_value]
        if c.status <= MISSING and replay.lost(c.revision):
            assert not applied or c.kind == GET or c.repeated, f"{c!r}: a lost write reappeared"
        elif c.arguments:
            if c.result is not None:
                assert (
                    replay.lost(c.revision)
                    or is_noop_before_jump(c, replay)
                    or any(
                        c.result[:2] == known[:2] and c.result.results in (None, known.results)
                        for known in replay.outcomes[c.body]
                    )
                ), f"{c!r}: the result differs from the log"
            elif not c.repeated and c.status in UNCHANGED:
                assert not applied, f"{c!r}: it was applied"
        elif c.kind in (PUT, PUT_IF, BATCH):
            if c.status == OK:
                assert all(c.revision in replay.of_value.get(v, ()) for v in values), (
                    f"{c!r}: acknowledged and lost"
                )
            elif not c.repeated and c.status in UNCHANGED:
                assert not applied, f"{c!r}: it was applied"
            if c.kind == BATCH and c.status <= MISSING:
                assert all(replay.at(k, c.revision) == v for k, v in dict(c.changes).items()), (
                    f"{c!r}: the batch differs from the log"
                )
        elif c.kind == LOCK:
            if c.status == OK:
                assert (c.key_text, c.revision) in replay.joined, f"{c!r}: that is not its token"
                assert c.number or replay.joined[c.key_text, c.revision], f"{c!r}: it is not first"
        elif c.kind in (DELETE, DELETE_IF):
            if c.status == OK:
                assert replay.at(c.key_text, c.revision) is None, f"{c!r}: it is not deleted"
        elif c.status in (OK, MISSING):
            assert replay.at(c.key_text, c.revision) == c.value, f"{c!r}: that never was its value"
    return replay

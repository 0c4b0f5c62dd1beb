"""/v3/kv: reads, writes and transactions of keys.

All but a plain put or range is a transaction of the node, which goes through the log unless it only
reads. `Plan` turns the operations of etcd into its steps and what they gave into the answer: one
operation may take several steps, or none.
"""
from __future__ import annotations

import asyncio
import heapq
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

from dengine._core.calls import history, writes
from dengine._core.calls.writes import Told, Write
from dengine._core.store.scan import Part
from dengine._core.store.txn import MAX_READ_BYTES, MAX_READ_KEYS, evaluate
from dengine._core.store.txn_builder import check_put, check_puts
from dengine._model.outcomes import failure
from dengine._recipes.locks import is_lock_key
from dengine._server.etcd.errors import (
    INVALID,
    NOT_THERE,
    UNAVAILABLE,
    Refused,
    no_key,
    no_lease,
    refused,
    to_come,
)
from dengine._server.etcd.errors import compacted as was_compacted
from dengine._server.etcd.leases import granted
from dengine._server.etcd.messages import decoded
from dengine._server.etcd.ranges import (
    BATCH,
    VALUE,
    Bounds,
    arranged,
    bounds,
    enough,
    read_range,
    response,
    select,
    told,
)
from dengine._server.http.handler import offload
from dengine.errors import RequestError

if TYPE_CHECKING:
    from dengine._core.calls.engine import Consistency, Gate
    from dengine._core.store.kv import Pin
    from dengine.config._schema import Limits

    Read = Callable[["Results"], dict[str, Any]]

MOST = 128                  # operations of one transaction in each list
OPERATION_BYTES = 100       # of JSON: an operation takes about as much work as these
ATTEMPTS = 100              # of a write that keeps what others write meanwhile
EQUAL, GREATER, LESS, NOT_EQUAL = range(4)
SIGNS = {EQUAL: "=", GREATER: ">", LESS: "<", NOT_EQUAL: "!="}
BY_VERSION, BY_CREATE, BY_MOD, BY_VALUE, BY_LEASE = range(5)
# Refused by every store, which then changes nothing: a word has no sum.
REFUSED_STEPS = ({"put": {"key": b"0", "value": b"word"}}, {"add": {"key": b"0"}})
NEVER = {"key": b"0", "version": {"<": 0}}


class Keys:
    """The handlers. `gate` has the calls of the node."""

    def __init__(self, gate: Gate, limits: Limits) -> None:
        self.gate = gate
        self.limits = limits

    async def range(self, asked: Any) -> dict[str, Any]:
        return await read_range(self.gate, asked)

    async def put(self, asked: Any) -> dict[str, Any]:
        if asked.prev_kv or asked.ignore_value or asked.ignore_lease or not asked.key:
            return await self.alone("put", asked)
        if asked.lease < 0:
            raise no_lease()
        check_put(len(asked.key), len(asked.value), self.limits.key_bytes, self.limits.value_bytes)
        revision = await self.gate.put(asked.key, asked.value, lease=asked.lease or None)
        return {"header": {"revision": revision + 1}}

    async def delete(self, asked: Any) -> dict[str, Any]:
        return await self.alone("delete_range", asked)

    async def txn(self, asked: Any, *, single: bool = False) -> dict[str, Any]:
        operations = list(flat(asked))
        size = OPERATION_BYTES * sum(
            1 + (len(each.request_txn.compare) if each.request_txn else 0) for each in operations)
        await offload(size, check, asked)
        for _ in range(ATTEMPTS):
            plan = Plan(self.gate, self.limits, read_policy(asked), single=single)
            await plan.prepare(operations)
            if (found := await plan.run(asked, size)) is not None:
                return found
        raise Refused(UNAVAILABLE, "etcdserver: the keys whose value or lease is to be kept were "
                                   "changed by others each time: nothing was changed; repeat it")

    async def compact(self, asked: Any) -> dict[str, Any]:
        if asked.revision < 0:
            raise was_compacted()
        if why := await history.compact(self.gate, max(0, asked.revision - 1)):
            raise was_compacted() if why == 1 else to_come()
        return {}

    async def alone(self, kind: str, asked: Any) -> dict[str, Any]:
        """One operation, as a transaction without comparisons."""
        found = await self.txn(one(kind, asked), single=True)
        return {**found["responses"][0][f"response_{kind}"], "header": found["header"]}


def one(kind: str, asked: Any) -> Any:
    operation, txn = decoded("RequestOp", None), decoded("TxnRequest", None)
    setattr(operation, f"request_{kind}", asked)
    txn.success = [operation]
    return txn


def read_policy(txn: Any) -> Consistency | None:
    """Returns how a transaction of nothing but ranges is read; None for all others."""
    ranges = [each.request_range for each in [*txn.success, *txn.failure]]
    if None in ranges:
        return None
    return "eventual" if ranges and all(each.serializable for each in ranges) else "linearizable"


# ------------------------------------------------------------------------------- what is refused
def check(txn: Any) -> None:
    """Raises Refused for what no state of the store would let through."""
    check_size(txn)
    written(txn.success)
    written(txn.failure)


def check_size(txn: Any) -> None:
    if max(len(txn.compare), len(txn.success), len(txn.failure)) > MOST:
        raise Refused(INVALID, "etcdserver: too many operations in txn request")
    for compare in txn.compare:
        if not compare.key:
            raise no_key()
    for operation in [*txn.success, *txn.failure]:
        check_operation(operation)


def check_operation(operation: Any) -> None:
    if sum(each is not None for each in vars(operation).values()) > 1:
        raise Refused(INVALID, "etcdserver: an operation has more than one request")
    if operation.request_txn is not None:
        check_size(operation.request_txn)
        return
    asked = operation.request_range or operation.request_put or operation.request_delete_range
    if asked is None:
        raise Refused(INVALID, "etcdserver: key not found")
    if not asked.key:
        raise no_key()
    if put := operation.request_put:
        if put.ignore_value and put.value:
            raise Refused(INVALID, "etcdserver: value is provided")
        if put.ignore_lease and put.lease:
            raise Refused(INVALID, "etcdserver: lease is provided")


def written(operations: list[Any]) -> tuple[set[bytes], list[Bounds]]:
    """The keys that these operations put, and the ranges that they delete: no key may be in both,
    or come twice. Only one branch of a nested transaction is made. A range without an end counts as
    none here, as in etcd."""
    puts: dict[bytes, int] = {}                 # each key with the place of its operation
    deleted: list[tuple[Bounds, int]] = []      # likewise; a range forbids the puts after it
    for place, each in enumerate(operations):
        keys = set()
        if (asked := each.request_delete_range) is not None:
            deleted.append((Bounds(asked.key, asked.range_end or asked.key + b"\0"), -1))
        elif each.request_put is not None:
            keys, place = {each.request_put.key}, len(operations)       # after all nested ones
        elif each.request_txn is not None:
            for branch in (each.request_txn.success, each.request_txn.failure):
                inner, ranges = written(branch)
                keys |= inner
                deleted += [(of, place) for of in ranges]
        if not puts.keys().isdisjoint(keys):
            raise duplicate()
        puts |= dict.fromkeys(keys, place)
    # One sweep over the keys in order; the heap has the ranges that have begun, the earliest first.
    waiting = sorted(deleted, reverse=True)
    begun: list[tuple[int, bytes]] = []
    for key in sorted(puts):
        while waiting and waiting[-1][0].low <= key:
            of, place = waiting.pop()
            heapq.heappush(begun, (place, of.high or b""))
        while begun and begun[0][1] <= key:
            heapq.heappop(begun)
        if begun and begun[0][0] < puts[key]:
            raise duplicate()
    return set(puts), [of for of, _ in deleted]


def duplicate() -> Refused:
    return Refused(INVALID, "etcdserver: duplicate key given in txn request")


# ------------------------------------------------------------------------------------- the steps
class Results:
    """What the steps of a transaction gave, one after the other, and the answers made of it. Each
    says the revision that the store had after its operation."""

    def __init__(self, given: list[Any]) -> None:
        self.given = iter(given)
        self.changed = False
        self.headers: list[tuple[dict[str, int], bool]] = []

    def answer(self, kind: str, body: dict[str, Any], *, changed: bool = False) -> dict[str, Any]:
        header: dict[str, int] = {}
        self.changed |= changed
        self.headers.append((header, self.changed))
        return {f"response_{kind}": {"header": header, **body}}

    def date(self, revision: int) -> None:
        """Now that all were made: `revision` is the store's behind the transaction."""
        for header, changed in self.headers:
            header["revision"] = revision + (0 if changed or not self.changed else -1) + 1


class Plan:
    """A transaction as the node takes it, and how its results are read."""

    def __init__(self, gate: Gate, limits: Limits, policy: Consistency | None, *,
                 single: bool) -> None:
        self.gate = gate
        self.limits = limits
        self.policy = policy                    # of one that only reads; None: it uses the log
        self.single = single                    # one operation, which was no transaction
        self.kept: dict[bytes, Any] = {}        # rows whose value or lease is to stay
        # What refuses a branch of a nested transaction: that one, whether it is `success`, and why.
        self.inner: list[tuple[Any, bool, Refused]] = []
        self.gone: set[int] = set()             # leases
        self.past: dict[int, dict[str, Any] | Refused] = {}     # what ranges of it found, by id
        self.past_keys = self.past_bytes = 0    # in all of them

    async def prepare(self, operations: list[Any]) -> None:
        """Reads what the steps need to know before."""
        puts = [each.request_put for each in operations if each.request_put is not None]
        keeping = [put for put in puts if put.ignore_value or put.ignore_lease]
        ranges = [each.request_range for each in operations if each.request_range is not None
                  and each.request_range.revision > 0]
        if not (keeping or ranges or self.policy):
            return
        pin = await self.gate.pin(consistency=self.policy or "linearizable")
        for key in {put.key for put in keeping}:
            row = self.kept[key] = next(pin.scan(b"", *bounds(key, b""), part=Part.ROWS), None)
            self.count_read(0 if row is None else len(row[1]))
        for lease in {put.lease for put in puts}:       # one that has gone is reported first
            if lease > 0 and await granted(self.gate, lease) is None:
                self.gone.add(lease)
        for asked in ranges:
            try:
                self.past[id(asked)] = await self.read_past(pin, asked)
            except Refused as error:            # counts only if this branch is taken
                self.past[id(asked)] = error

    async def read_past(self, pin: Pin, asked: Any) -> dict[str, Any]:
        """Reads a range at an earlier revision, within the limits of a transaction."""
        self.count_read(0)
        await asyncio.sleep(0)
        found = await select(self.gate, pin, bounds(asked.key, asked.range_end), asked)
        kvs = []
        for kv in found.get("kvs", ()):
            self.count_read(len(kv["key"]) + len(kv["value"]))
            kvs.append(kv)
            if len(kvs) % BATCH == 0:
                await asyncio.sleep(0)
        return {**found, "kvs": kvs}

    def count_read(self, size: int) -> None:
        self.past_keys += size > 0
        self.past_bytes += size
        if self.past_keys > MAX_READ_KEYS or self.past_bytes > MAX_READ_BYTES:
            raise refused(failure("TOO_MUCH_AT_ONCE"))

    def command(self, txn: Any) -> tuple[bytes, list[Branch]]:
        compare = compared(txn)
        branches = [self.branch(txn.success), self.branch(txn.failure)]
        script: Any = compare, branches[0].steps, branches[1].steps
        if self.kept:
            script = ([{"key": key, "revision": 0 if row is None else row[2]}
                       for key, row in self.kept.items()],
                      [{"txn": dict(zip(("compare", "then", "otherwise"), script, strict=True))}],
                      ())
        command = writes.txn(*script).command
        check_puts(command, self.limits.key_bytes, self.limits.value_bytes)
        return command, branches

    async def run(self, txn: Any, size: int) -> dict[str, Any] | None:
        """The answer. None: what is to be kept was changed meanwhile, and nothing was done."""
        command, branches = await offload(size, self.command, txn)
        try:
            found: Told = (Told(*evaluate(self.gate.driver.core.kv, command)) if self.policy else
                           await self.gate.commit(Write(command, lambda told: told)))
        except RequestError as error:
            if error.outcome == "NOT_A_NUMBER" and self.inner:
                raise await self.refusal(txn) from None
            raise
        if found.results is None:               # of a copy: what the first one read is lost
            raise failure("OUTCOME_UNKNOWN")
        held, given = found.held, found.results
        if self.kept:
            if not held:
                return None
            held, given = given[0]
        taken = branches[not held]
        if taken.refusal is not None:
            raise taken.refusal
        results = Results(given)
        responses = await offload(size, lambda: [read(results) for read in taken.reads])
        results.date(found.revision)
        return {"header": {"revision": found.revision + 1}, "succeeded": held,
                "responses": responses}

    async def refusal(self, txn: Any) -> Refused:
        """Of the branch of a nested transaction that was taken, and refused."""
        if len(self.inner) > 1:
            nested = [[each.request_txn for each in operations if each.request_txn is not None]
                      for operations in (txn.success, txn.failure)]
            found: Told = await self.gate.commit(Write(writes.txn(compared(txn), *(
                [{"txn": {"compare": compared(each)}} for each in operations]
                for operations in nested)).command, lambda told: told))
            for asked, (held, _) in zip(nested[not found.held], found.results or (), strict=False):
                for inner, success, refusal in self.inner:
                    if inner is asked and success == held:
                        return refusal
        return self.inner[-1][2]

    def branch(self, operations: list[Any]) -> Branch:
        """What refuses one operation refuses all of its branch, and only if that is taken."""
        branch = Branch([], [], None)
        try:
            for each in operations:             # etcd looks at all puts first
                if each.request_put is not None:
                    self.check(each.request_put)
            for each in operations:
                if each.request_range is not None:
                    steps, read = self.range(each.request_range)
                elif each.request_put is not None:
                    steps, read = self.put(each.request_put)
                elif each.request_delete_range is not None:
                    steps, read = delete(each.request_delete_range)
                else:
                    steps, read = self.nested(each.request_txn)
                branch.steps.extend(steps)
                branch.reads.append(read)
        except Refused as error:
            return Branch([], [], error)
        return branch

    def check(self, put: Any) -> None:
        """Raises Refused for a key or a lease that is not there."""
        missing = (put.ignore_value or put.ignore_lease) and self.kept[put.key] is None
        gone = put.lease < 0 or put.lease in self.gone
        if gone and (self.single or not missing):
            raise no_lease()
        if missing:
            raise Refused(INVALID, "etcdserver: key not found")

    def range(self, asked: Any) -> tuple[list[Any], Read]:
        of = bounds(asked.key, asked.range_end)
        if asked.revision > 0 or of.empty:
            found = self.past.get(id(asked), {})
            if isinstance(found, Refused):
                raise found
            return [], lambda results: results.answer("range", found)
        most = enough(asked)
        if asked.count_only:
            return [{"count": of.fields()}], lambda results: results.answer(
                "range", {"count": next(results.given)})
        if not asked.range_end and not asked.keys_only:
            return [{"entry": {"key": asked.key}}], lambda results: results.answer(
                "range", chosen(asked, [row] if (row := next(results.given)) else [], None))
        name = "keys" if asked.keys_only and asked.sort_target != VALUE else "items"
        steps: list[Any] = [{name: {**of.fields(), "limit": most}}]
        if most is not None:
            steps.append({"count": of.fields()})

        def read(results: Results) -> dict[str, Any]:
            rows = next(results.given)
            count = None if most is None else next(results.given)
            return results.answer("range", chosen(asked, rows, count))

        return steps, read

    def put(self, asked: Any) -> tuple[list[Any], Read]:
        value, lease = asked.value, asked.lease
        if asked.ignore_value or asked.ignore_lease:
            row = self.kept[asked.key]
            value = row[1] if asked.ignore_value else value
            lease = row[5] if asked.ignore_lease else lease
        steps: list[Any] = [{"put": {"key": asked.key, "value": value, "lease": lease or None}}]
        if asked.prev_kv:
            steps.insert(0, {"entry": {"key": asked.key}})

        def read(results: Results) -> dict[str, Any]:
            before = next(results.given) if asked.prev_kv else None
            next(results.given)
            return results.answer("put", {"prev_kv": told(before)}, changed=True)

        return steps, read

    def nested(self, asked: Any) -> tuple[list[Any], Read]:
        if any(each.request_txn is not None for each in [*asked.success, *asked.failure]):
            raise Refused(NOT_THERE, "etcdserver: a transaction within one within another is not "
                                     "supported: nothing was changed; divide it")
        if self.kept:
            raise Refused(NOT_THERE, "etcdserver: ignore_value and ignore_lease are not supported "
                                     "beside a nested transaction: nothing was changed")
        branches = [self.branch(asked.success), self.branch(asked.failure)]
        for branch, success in zip(branches, (True, False), strict=True):
            if branch.refusal is not None:
                branch.steps.extend(REFUSED_STEPS)
                self.inner.append((asked, success, branch.refusal))
        compare = compared(asked)

        def read(results: Results) -> dict[str, Any]:
            held, inner = next(results.given)
            outer, results.given = results.given, iter(inner)
            responses = [each(results) for each in branches[not held].reads]
            results.given = outer
            return {"response_txn": {"header": {}, "succeeded": held, "responses": responses}}

        return [{"txn": {"compare": compare, "then": branches[0].steps,
                         "otherwise": branches[1].steps}}], read


class Branch(NamedTuple):
    steps: list[Any]            # of the node
    reads: list[Read]           # for each operation: makes its answer of what the steps gave
    refusal: Refused | None


def flat(txn: Any) -> Iterator[Any]:
    """All operations, nested ones too."""
    for each in [*txn.success, *txn.failure]:
        yield each
        if each.request_txn is not None:
            yield from flat(each.request_txn)


def chosen(asked: Any, rows: list[Any], count: int | None) -> dict[str, Any]:
    """Returns the fields of a RangeResponse. `count`: of the range; None: these are all rows."""
    found = arranged(asked, rows)
    return response(asked, found, len(found), len(rows) if count is None else count)


def delete(asked: Any) -> tuple[list[Any], Read]:
    of = bounds(asked.key, asked.range_end)
    if of.empty:
        return [], lambda results: results.answer("delete_range", {})
    steps: list[Any] = ([{"items": of.fields()}, {"delete_range": of.fields()}] if asked.range_end
                        else [{"entry": {"key": asked.key}}, {"delete": {"key": asked.key}}])

    def read(results: Results) -> dict[str, Any]:
        before = next(results.given) if asked.prev_kv else ()
        if asked.prev_kv and not asked.range_end:
            before = [before] if before else []
        deleted = int(next(results.given))
        if len(before) > deleted:               # the keys of locks have stayed
            before = [row for row in before if not is_lock_key(row[0], row[5])]
        return results.answer("delete_range", {
            "deleted": deleted, "prev_kvs": map(told, before)}, changed=deleted > 0)

    return steps if asked.prev_kv else steps[1:], read


# ------------------------------------------------------------------------------- the comparisons
def compared(txn: Any) -> list[dict[str, Any]]:
    return [each for asked in txn.compare for each in comparison(asked)]


def comparison(asked: Any) -> list[dict[str, Any]]:
    """As the node has it; none where it always holds. Revisions are 1 lower there, but that of a
    key that does not exist is 0 in both."""
    of = bounds(asked.key, asked.range_end)
    where: dict[str, Any] = of.fields() if asked.range_end else {"key": asked.key}
    result = asked.result
    if asked.target == BY_VALUE:
        return [NEVER] if of.empty else [{**where, "value": {SIGNS[result]: asked.value}}]
    name, number = {
        BY_VERSION: ("version", asked.version), BY_CREATE: ("created", asked.create_revision),
        BY_MOD: ("revision", asked.mod_revision), BY_LEASE: ("lease", asked.lease)}[asked.target]
    if of.empty or number < 0:                  # as of a key that does not exist, and then only 0
        return [] if {EQUAL: number == 0, NOT_EQUAL: number != 0, GREATER: number < 0,
                      LESS: number > 0}[result] else [NEVER]
    if name in ("created", "revision") and number > 0:
        number -= 1
        if number == 0:                         # no key is at revision 1
            if result in (EQUAL, NOT_EQUAL):
                return [NEVER] if result == EQUAL else []
            result = GREATER if result == GREATER else EQUAL
    return [{**where, name: {SIGNS[result]: number}}]

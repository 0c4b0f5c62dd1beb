"""The KV service: reads, writes and transactions.

Everything except a plain put or range becomes a native transaction, which goes through the log
unless it is read-only. `Plan` translates etcd operations to native ones and the results back. One
etcd operation may need several native operations, or none.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Awaitable, Callable, Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

from dengine._core.calls import history, writes
from dengine._core.calls.writes import TxnResult, Write
from dengine._core.http.access import UNRESTRICTED, Caller
from dengine._core.store.scan import Part
from dengine._core.store.txn import MAX_READ_BYTES, MAX_READ_KEYS, ROW_BYTES, evaluate
from dengine._core.store.txn_builder import check_put, check_puts
from dengine._model.outcomes import failure
from dengine._recipes.locks import is_lock_key
from dengine._security.permissions import restricted
from dengine._server.etcd.errors import (
    INVALID,
    UNAVAILABLE,
    UNIMPLEMENTED,
    EtcdError,
    compacted,
    future_revision,
    no_key,
    no_lease,
    to_etcd_error,
)
from dengine._server.etcd.leases import attach_error, granted
from dengine._server.etcd.messages import new
from dengine._server.etcd.pacing import pace
from dengine._server.etcd.ranges import (
    BATCH,
    DESCEND,
    VALUE,
    Bounds,
    bounds,
    filter_and_sort,
    key_value,
    range_fields,
    read_range,
    rows_needed,
    select,
)
from dengine._server.http.handler import offload
from dengine._server.response_memory import current_hold, reserve_results
from dengine.errors import CompactedError, LeaseLostError, RequestError

if TYPE_CHECKING:
    from dengine._core.calls.engine import Consistency, EngineBase
    from dengine._core.store.kv import Pin
    from dengine.config._schema import Limits

    Read = Callable[["Results"], dict[str, Any]]

OPERATION_BYTES = 100  # one operation costs about as much work as this many bytes of JSON
ATTEMPTS = 100  # for a put with ignore_value or ignore_lease that races with others
EQUAL, GREATER, LESS, NOT_EQUAL = range(4)
SIGNS = {EQUAL: "=", GREATER: ">", LESS: "<", NOT_EQUAL: "!="}
BY_VERSION, BY_CREATE, BY_MOD, BY_VALUE, BY_LEASE = range(5)
# Always fails, which rolls the transaction back: adding to a non-numeric value is an error.
FAILING_OPERATIONS = ({"put": {"key": b"0", "value": b"word"}}, {"add": {"key": b"0"}})
NEVER = {"key": b"0", "version": {"<": 0}}


class Keys:
    """The operations of the KV service."""

    def __init__(self, engine: EngineBase, limits: Limits, max_operations: int) -> None:
        self.engine = engine
        self.limits = limits
        self.max_operations = max_operations  # in each list of a transaction

    def range(self, request: Any) -> Awaitable[dict[str, Any]]:
        return read_range(self.engine, request)

    async def put(self, request: Any, caller: Caller) -> dict[str, Any]:
        if request.prev_kv or request.ignore_value or request.ignore_lease or not request.key:
            return await self.run_single("put", request, caller)
        if request.lease < 0:
            raise no_lease()
        check_put(
            len(request.key), len(request.value), self.limits.key_bytes, self.limits.value_bytes
        )
        if request.lease:
            command, result = writes.put(request.key, request.value, lease=request.lease)
            try:
                revision = await self.engine._commit(
                    Write(await restricted(self.engine, caller, command), result)
                )
            except LeaseLostError:
                raise await attach_error(self.engine, [request.lease]) from None
        else:
            revision = await self.engine.put(request.key, request.value)
        return {"header": {"revision": revision + 1}}

    async def delete(self, request: Any, caller: Caller) -> dict[str, Any]:
        return await self.run_single("delete_range", request, caller)

    async def txn(self, request: Any, caller: Caller, *, single: bool = False) -> dict[str, Any]:
        operations = list(flatten(request))
        size = OPERATION_BYTES * sum(
            1 + (len(each.request_txn.compare) if each.request_txn else 0) for each in operations
        )
        await pace()
        await offload(size, check, request, self.max_operations)
        if not any(each.request_put and each.request_put.lease for each in operations):
            caller = UNRESTRICTED  # with ignore_lease, a key only keeps its lease
        for _ in range(ATTEMPTS):
            plan = Plan(self.engine, self.limits, read_policy(request), single=single)
            await plan.prepare(operations)
            if (found := await plan.run(request, size, caller)) is not None:
                return found
        raise EtcdError(
            UNAVAILABLE,
            "etcdserver: a key with ignore_value or ignore_lease kept "
            "being modified concurrently; nothing was changed, try again",
        )

    async def compact(self, request: Any) -> dict[str, Any]:
        if request.revision < 0:
            raise compacted()
        if refusal := await history.compact(self.engine, max(0, request.revision - 1)):
            raise compacted() if refusal == history.ALREADY_COMPACTED else future_revision()
        return {}

    async def run_single(self, kind: str, request: Any, caller: Caller) -> dict[str, Any]:
        """Run one operation as a transaction without comparisons."""
        found = await self.txn(single_txn(kind, request), caller, single=True)
        return {**found["responses"][0][f"response_{kind}"], "header": found["header"]}


def single_txn(kind: str, request: Any) -> Any:
    return new("TxnRequest", success=[new("RequestOp", **{f"request_{kind}": request})])


def read_policy(txn: Any) -> Consistency | None:
    """Return the read consistency if the transaction contains only ranges, else None."""
    ranges = [each.request_range for each in [*txn.success, *txn.failure]]
    if None in ranges:
        return None
    return "eventual" if ranges and all(each.serializable for each in ranges) else "linearizable"


# ------------------------------------------------------------------------------------ validation
def check(txn: Any, max_operations: int) -> None:
    """Raise EtcdError if the transaction is invalid regardless of the store's state."""
    check_size(txn, max_operations)
    written_keys(txn.success)
    written_keys(txn.failure)


def check_size(txn: Any, max_operations: int) -> None:
    if max(len(txn.compare), len(txn.success), len(txn.failure)) > max_operations:
        raise EtcdError(INVALID, "etcdserver: too many operations in txn request")
    for compare in txn.compare:
        if not compare.key:
            raise no_key()
    for operation in [*txn.success, *txn.failure]:
        check_operation(operation, max_operations)


def check_operation(operation: Any, max_operations: int) -> None:
    if sum(each is not None for each in vars(operation).values()) > 1:
        raise EtcdError(INVALID, "etcdserver: an operation has more than one request")
    if operation.request_txn is not None:
        check_size(operation.request_txn, max_operations)
        return
    request = operation.request_range or operation.request_put or operation.request_delete_range
    if request is None:
        raise EtcdError(INVALID, "etcdserver: key not found")
    if not request.key:
        raise no_key()
    if put := operation.request_put:
        if put.ignore_value and put.value:
            raise EtcdError(INVALID, "etcdserver: value is provided")
        if put.ignore_lease and put.lease:
            raise EtcdError(INVALID, "etcdserver: lease is provided")


def written_keys(operations: list[Any]) -> tuple[set[bytes], list[Bounds]]:
    """Return the keys put and the ranges deleted by these operations. Raise EtcdError if a key is
    put twice, or both put and deleted. The two branches of a nested transaction do not conflict
    with each other. As in etcd, an open-ended range is ignored."""
    puts: dict[bytes, int] = {}  # key -> index of its operation
    deleted: list[tuple[Bounds, int]] = []  # with its index; conflicts with later puts
    for index, each in enumerate(operations):
        keys = set()
        if (request := each.request_delete_range) is not None:
            deleted.append((Bounds(request.key, request.range_end or request.key + b"\0"), -1))
        elif each.request_put is not None:
            keys, index = {each.request_put.key}, len(operations)  # after all nested ones
        elif each.request_txn is not None:
            for branch in (each.request_txn.success, each.request_txn.failure):
                inner, ranges = written_keys(branch)
                keys |= inner
                deleted += [(span, index) for span in ranges]
        if not puts.keys().isdisjoint(keys):
            raise duplicate()
        puts |= dict.fromkeys(keys, index)
    # Sweep over the sorted keys. The heap holds the open ranges, lowest operation index first.
    waiting = sorted(deleted, reverse=True)
    active: list[tuple[int, bytes]] = []
    for key in sorted(puts):
        while waiting and waiting[-1][0].low <= key:
            span, index = waiting.pop()
            heapq.heappush(active, (index, span.high or b""))
        while active and active[0][1] <= key:
            heapq.heappop(active)
        if active and active[0][0] < puts[key]:
            raise duplicate()
    return set(puts), [span for span, _ in deleted]


def duplicate() -> EtcdError:
    return EtcdError(INVALID, "etcdserver: duplicate key given in txn request")


# ----------------------------------------------------------------------------------- translation
class Results:
    """Iterates over the results of a native transaction and builds the etcd responses. Each
    response header carries the store revision after its operation."""

    def __init__(self, values: list[Any]) -> None:
        self.values = iter(values)
        self.changed = False
        self.headers: list[tuple[dict[str, int], bool]] = []

    def add(self, kind: str, body: dict[str, Any], *, changed: bool = False) -> dict[str, Any]:
        header: dict[str, int] = {}
        self.changed |= changed
        self.headers.append((header, self.changed))
        return {f"response_{kind}": {"header": header, **body}}

    def set_revision(self, revision: int) -> None:
        """Fill in the headers, given the store revision after the whole transaction."""
        for header, changed in self.headers:
            header["revision"] = revision + (0 if changed or not self.changed else -1) + 1


class Plan:
    """Translates an etcd transaction to a native one and interprets its results."""

    def __init__(
        self, engine: EngineBase, limits: Limits, policy: Consistency | None, *, single: bool
    ) -> None:
        self.engine = engine
        self.limits = limits
        self.policy = policy  # set if read-only; None if it goes through the log
        self.single = single  # a standalone operation, not a txn request
        self.current_rows: dict[bytes, Any] = {}  # for ignore_value and ignore_lease
        # Nested branches that fail if taken: (transaction, whether it is `success`, error).
        self.inner: list[tuple[Any, bool, EtcdError]] = []
        self.missing_leases: set[int] = set()
        self.historical: dict[int, dict[str, Any] | EtcdError] = {}  # by id(request)
        self.read_keys = self.read_bytes = 0  # totals over all reads in `prepare`

    async def prepare(self, operations: list[Any]) -> None:
        """Perform the reads that are needed to build the transaction."""
        puts = [each.request_put for each in operations if each.request_put is not None]
        preserving = [put for put in puts if put.ignore_value or put.ignore_lease]
        ranges = [
            each.request_range
            for each in operations
            if each.request_range is not None and each.request_range.revision > 0
        ]
        if not (preserving or ranges or self.policy):
            return
        pin = await self.engine._pin(consistency=self.policy or "linearizable")
        for key in {put.key for put in preserving}:
            row = next(pin.scan(b"", *bounds(key, b""), part=Part.ROWS), None)
            self.current_rows[key] = row
            self.count_read(0 if row is None else len(row[1]))
        for lease in {put.lease for put in puts}:  # a missing lease is reported first
            if lease > 0 and await granted(self.engine, lease) is None:
                self.missing_leases.add(lease)
        for request in ranges:
            try:
                self.historical[id(request)] = await self.read_historical(pin, request)
            except (EtcdError, CompactedError) as error:  # raised only if this branch is taken
                self.historical[id(request)] = to_etcd_error(error)

    async def read_historical(self, pin: Pin, request: Any) -> dict[str, Any]:
        """Read a range at an earlier revision, within a transaction's read limits."""
        self.count_read(0)
        await asyncio.sleep(0)
        found = await select(self.engine, pin, bounds(request.key, request.range_end), request)
        kvs = []
        for kv in found.get("kvs", ()):
            self.count_read(len(kv["key"]) + len(kv["value"]))
            kvs.append(kv)
            if len(kvs) % BATCH == 0:
                await asyncio.sleep(0)
        return {**found, "kvs": kvs}

    def count_read(self, size: int) -> None:
        self.read_keys += size > 0
        self.read_bytes += size
        if self.read_keys > MAX_READ_KEYS or self.read_bytes > MAX_READ_BYTES:
            raise to_etcd_error(failure("TOO_MUCH_AT_ONCE"))
        current_hold().reserve(self.read_bytes + self.read_keys * ROW_BYTES)

    def command(self, txn: Any) -> tuple[bytes, list[Branch]]:
        compare = comparisons(txn)
        branches = [self.branch(txn.success), self.branch(txn.failure)]
        script: Any = compare, branches[0].native, branches[1].native
        if self.current_rows:
            script = (
                [
                    {"key": key, "revision": 0 if row is None else row[2]}
                    for key, row in self.current_rows.items()
                ],
                [{"txn": dict(zip(("compare", "then", "otherwise"), script, strict=True))}],
                (),
            )
        command = writes.txn(*script).command
        check_puts(command, self.limits.key_bytes, self.limits.value_bytes)
        return command, branches

    async def run(self, txn: Any, size: int, caller: Caller) -> dict[str, Any] | None:
        """Return the response fields, or None, without writing, if `current_rows` are stale."""
        command, (then, otherwise) = await offload(size, self.command, txn)
        command = await restricted(self.engine, caller, command)
        keep = reserve_results(self.engine, command)
        try:
            found: TxnResult = (
                TxnResult(*evaluate(self.engine._driver.core.kv, command))
                if self.policy
                else await self.engine._commit(Write(command, keep))
            )
        except LeaseLostError:
            raise await attach_error(
                self.engine, [each.request_put.lease for each in flatten(txn) if each.request_put]
            ) from None
        except RequestError as error:
            if error.outcome == "NOT_A_NUMBER" and self.inner:
                raise await self.nested_error(txn) from None
            raise
        if found.results is None:  # a retry: the first attempt's reads are lost
            raise failure("OUTCOME_UNKNOWN")
        succeeded, values = found.succeeded, found.results
        if self.current_rows:
            if not succeeded:
                return None
            succeeded, values = values[0]
        taken = then if succeeded else otherwise
        if taken.error is not None:
            raise taken.error
        results = Results(values)
        responses = await offload(size, lambda: [read(results) for read in taken.reads])
        results.set_revision(found.revision)
        return {
            "header": {"revision": found.revision + 1},
            "succeeded": succeeded,
            "responses": responses,
        }

    async def nested_error(self, txn: Any) -> EtcdError:
        """Return the error of the nested branch that was taken and failed."""
        if len(self.inner) > 1:
            nested = [
                [each.request_txn for each in operations if each.request_txn is not None]
                for operations in (txn.success, txn.failure)
            ]
            found: TxnResult = await self.engine._commit(
                Write(
                    writes.txn(
                        comparisons(txn),
                        *(
                            [{"txn": {"compare": comparisons(each)}} for each in operations]
                            for operations in nested
                        ),
                    ).command,
                    lambda result: result,
                )
            )
            for request, (succeeded, _) in zip(
                nested[0] if found.succeeded else nested[1], found.results or (), strict=False
            ):
                for inner, success, error in self.inner:
                    if inner is request and success == succeeded:
                        return error
        return self.inner[-1][2]

    def branch(self, operations: list[Any]) -> Branch:
        """Translate a branch. An error in any operation fails the branch, if it is taken."""
        branch = Branch([], [], None)
        try:
            for each in operations:  # etcd validates all puts first
                if each.request_put is not None:
                    self.check(each.request_put)
            for each in operations:
                if each.request_range is not None:
                    native, read = self.range(each.request_range)
                elif each.request_put is not None:
                    native, read = self.put(each.request_put)
                elif each.request_delete_range is not None:
                    native, read = delete(each.request_delete_range)
                else:
                    native, read = self.nested(each.request_txn)
                branch.native.extend(native)
                branch.reads.append(read)
        except EtcdError as error:
            return Branch([], [], error)
        return branch

    def check(self, put: Any) -> None:
        """Raise EtcdError if the put needs a key or lease that does not exist."""
        missing = (put.ignore_value or put.ignore_lease) and self.current_rows[put.key] is None
        lacks_lease = put.lease < 0 or put.lease in self.missing_leases
        if lacks_lease and (self.single or not missing):
            raise no_lease()
        if missing:
            raise EtcdError(INVALID, "etcdserver: key not found")

    def range(self, request: Any) -> tuple[list[Any], Read]:
        span = bounds(request.key, request.range_end)
        if request.revision > 0 or span.empty:
            found = self.historical.get(id(request), {})
            if isinstance(found, EtcdError):
                raise found
            return [], lambda results: results.add("range", found)
        limit = rows_needed(request, can_reverse=True)
        if request.count_only:
            return [{"count": span.fields()}], lambda results: results.add(
                "range", {"count": next(results.values)}
            )
        if not request.range_end and not request.keys_only:
            return [{"entry": {"key": request.key}}], lambda results: results.add(
                "range",
                rows_response(request, [row] if (row := next(results.values)) else [], None),
            )
        name = "keys" if request.keys_only and request.sort_target != VALUE else "items"
        reverse = limit is not None and request.sort_order == DESCEND
        native: list[Any] = [{name: {**span.fields(), "limit": limit, "reverse": reverse}}]
        if limit is not None:
            native.append({"count": span.fields()})

        def read(results: Results) -> dict[str, Any]:
            rows = next(results.values)
            count = None if limit is None else next(results.values)
            return results.add("range", rows_response(request, rows, count))

        return native, read

    def put(self, request: Any) -> tuple[list[Any], Read]:
        value, lease = request.value, request.lease
        if request.ignore_value or request.ignore_lease:
            row = self.current_rows[request.key]
            value = row[1] if request.ignore_value else value
            lease = row[5] if request.ignore_lease else lease
        native: list[Any] = [{"put": {"key": request.key, "value": value, "lease": lease or None}}]
        if request.prev_kv:
            native.insert(0, {"entry": {"key": request.key}})

        def read(results: Results) -> dict[str, Any]:
            before = next(results.values) if request.prev_kv else None
            next(results.values)
            return results.add("put", {"prev_kv": key_value(before)}, changed=True)

        return native, read

    def nested(self, request: Any) -> tuple[list[Any], Read]:
        if any(each.request_txn is not None for each in [*request.success, *request.failure]):
            raise EtcdError(
                UNIMPLEMENTED, "etcdserver: transactions can be nested only one level deep"
            )
        if self.current_rows:
            raise EtcdError(
                UNIMPLEMENTED,
                "etcdserver: ignore_value and ignore_lease are not "
                "supported together with a nested transaction",
            )
        then, otherwise = self.branch(request.success), self.branch(request.failure)
        for branch, success in ((then, True), (otherwise, False)):
            if branch.error is not None:
                branch.native.extend(FAILING_OPERATIONS)
                self.inner.append((request, success, branch.error))
        compare = comparisons(request)

        def read(results: Results) -> dict[str, Any]:
            succeeded, inner = next(results.values)
            outer, results.values = results.values, iter(inner)
            responses = [each(results) for each in (then if succeeded else otherwise).reads]
            results.values = outer
            return {"response_txn": {"header": {}, "succeeded": succeeded, "responses": responses}}

        return [
            {
                "txn": {
                    "compare": compare,
                    "then": then.native,
                    "otherwise": otherwise.native,
                }
            }
        ], read


class Branch(NamedTuple):
    native: list[Any]  # native operations
    reads: list[Read]  # one per etcd operation; builds its response from the results
    error: EtcdError | None


def flatten(txn: Any) -> Iterator[Any]:
    """Yield all operations, including nested ones."""
    for each in [*txn.success, *txn.failure]:
        yield each
        if each.request_txn is not None:
            yield from flatten(each.request_txn)


def rows_response(request: Any, rows: list[Any], count: int | None) -> dict[str, Any]:
    """Return the fields of a RangeResponse. `count` is the range's size; None means len(rows)."""
    found = filter_and_sort(request, rows)
    return range_fields(request, found, len(found), len(rows) if count is None else count)


def delete(request: Any) -> tuple[list[Any], Read]:
    span = bounds(request.key, request.range_end)
    if span.empty:
        return [], lambda results: results.add("delete_range", {})
    native: list[Any] = (
        [{"items": span.fields()}, {"delete_range": span.fields()}]
        if request.range_end
        else [{"entry": {"key": request.key}}, {"delete": {"key": request.key}}]
    )

    def read(results: Results) -> dict[str, Any]:
        before = next(results.values) if request.prev_kv else ()
        if request.prev_kv and not request.range_end:
            before = [before] if before else []
        deleted = int(next(results.values))
        if len(before) > deleted:  # lock keys are not deleted
            before = [row for row in before if not is_lock_key(row[0], row[5])]
        return results.add(
            "delete_range",
            {"deleted": deleted, "prev_kvs": map(key_value, before)},
            changed=deleted > 0,
        )

    return native if request.prev_kv else native[1:], read


# ----------------------------------------------------------------------------------- comparisons
def comparisons(txn: Any) -> list[dict[str, Any]]:
    return [each for request in txn.compare for each in comparison(request)]


def comparison(request: Any) -> list[dict[str, Any]]:
    """Translate a comparison; the result is empty if it always holds. Native revisions are one
    lower than etcd's, but a missing key has revision 0 in both."""
    span = bounds(request.key, request.range_end)
    where: dict[str, Any] = span.fields() if request.range_end else {"key": request.key}
    result = request.result
    if request.target == BY_VALUE:
        return [NEVER] if span.empty else [{**where, "value": {SIGNS[result]: request.value}}]
    name, number = {
        BY_VERSION: ("version", request.version),
        BY_CREATE: ("created", request.create_revision),
        BY_MOD: ("revision", request.mod_revision),
        BY_LEASE: ("lease", request.lease),
    }[request.target]
    if span.empty or number < 0:  # same result as for a missing key, whose fields are 0
        return (
            []
            if {EQUAL: number == 0, NOT_EQUAL: number != 0, GREATER: number < 0, LESS: number > 0}[
                result
            ]
            else [NEVER]
        )
    if name in ("created", "revision") and number > 0:
        number -= 1
        if number == 0:  # no key is at revision 1
            if result in (EQUAL, NOT_EQUAL):
                return [NEVER] if result == EQUAL else []
            result = GREATER if result == GREATER else EQUAL
    return [{**where, name: {SIGNS[result]: number}}]

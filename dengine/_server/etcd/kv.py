"""The KV service: reads, writes and transactions.

Everything except a plain put or range becomes a native transaction, which goes through the log
unless it is read-only. `Plan` translates etcd operations to native ones and the results back. One
etcd operation may need several native operations, or none.
"""

from __future__ import annotations

import heapq
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from dengine._api.locks import is_lock_key
from dengine._core.calls import history, writes
from dengine._core.calls.writes import TxnResult, Write
from dengine._core.http.access import UNRESTRICTED, Caller
from dengine._core.store.scan import Part
from dengine._core.store.txn import (
    MAX_READ_BYTES,
    MAX_READ_KEYS,
    ROW_BYTES,
)
from dengine._core.store.txn_builder import check_put, check_puts
from dengine._model.outcomes import failure
from dengine._server import gate, node_api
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
from dengine._server.etcd.messages import (
    CompactionRequest,
    CompactionResponse,
    Compare,
    DeleteRangeRequest,
    DeleteRangeResponse,
    Header,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    RequestOp,
    ResponseOp,
    TxnRequest,
    TxnResponse,
)
from dengine._server.etcd.native import (
    ROW_KEY,
    ROW_LEASE,
    ROW_MOD_REVISION,
    ROW_VALUE,
)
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
from dengine._server.etcd.revisions import from_etcd, to_etcd
from dengine._server.gate import incidents
from dengine._server.http.handler import offload
from dengine._server.lease_permissions import restricted
from dengine.errors import CompactedError, LeaseLostError, RequestError

if TYPE_CHECKING:
    from dengine._core.calls.engine import Consistency, LocalEngine
    from dengine._core.calls.history import Row
    from dengine._core.store.kv import Pin
    from dengine.config._schema import Limits

    Native = Mapping[str, object]  # an operation or a comparison of a native transaction
    Read = Callable[["Results"], ResponseOp]

OPERATION_BYTES = 100  # one operation costs about as much work as this many bytes of JSON
ATTEMPTS = 100  # for a put with ignore_value or ignore_lease that races with others
EQUAL, GREATER, LESS, NOT_EQUAL = range(4)
SIGNS = {EQUAL: "=", GREATER: ">", LESS: "<", NOT_EQUAL: "!="}
BY_VERSION, BY_CREATE, BY_MOD, BY_VALUE, BY_LEASE = range(5)
# These operations always fail, because adding to a non-numeric value is an error. Their failure
# rolls the transaction back.
FAILING_OPERATIONS = ({"put": {"key": b"0", "value": b"word"}}, {"add": {"key": b"0"}})
NEVER = {"key": b"0", "version": {"<": 0}}


class Keys:
    """The operations of the KV service."""

    def __init__(self, engine: LocalEngine, limits: Limits, max_operations: int) -> None:
        self.engine = engine
        self.limits = limits
        self.max_operations = max_operations  # in each list of a transaction

    def range(self, request: RangeRequest, _: Caller) -> Awaitable[RangeResponse]:
        return read_range(self.engine, request)

    async def put(self, request: PutRequest, caller: Caller) -> PutResponse:
        if request.prev_kv or request.ignore_value or request.ignore_lease or not request.key:
            header, found = await self.run_single(RequestOp(request_put=request), caller)
            return {**found["response_put"], "header": header}
        if request.lease < 0:
            raise no_lease()
        check_put(
            len(request.key), len(request.value), self.limits.key_bytes, self.limits.value_bytes
        )
        if request.lease:
            command, result = writes.put(request.key, request.value, lease=request.lease)
            try:
                revision = await node_api.commit(
                    self.engine, Write(await restricted(self.engine, caller, command), result)
                )
            except LeaseLostError:
                raise await attach_error(self.engine, [request.lease]) from None
        else:
            revision = await self.engine.put(request.key, request.value)
        return {"header": {"revision": to_etcd(revision)}}

    async def delete(self, request: DeleteRangeRequest, caller: Caller) -> DeleteRangeResponse:
        header, found = await self.run_single(RequestOp(request_delete_range=request), caller)
        return {**found["response_delete_range"], "header": header}

    async def txn(
        self, request: TxnRequest, caller: Caller, *, single: bool = False
    ) -> TxnResponse:
        operations = list(flatten(request))
        size = OPERATION_BYTES * sum(
            1 + (len(each.request_txn.compare) if each.request_txn else 0) for each in operations
        )
        await gate.admit(size)
        await offload(size, check, request, self.max_operations)
        if not any(each.request_put and each.request_put.lease for each in operations):
            # The caller's right to use leases needs no check, because no put names a lease. With
            # ignore_lease, a key only keeps the lease that it has.
            caller = UNRESTRICTED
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

    async def compact(self, request: CompactionRequest, _: Caller) -> CompactionResponse:
        if request.revision < 0:
            raise compacted()
        if refusal := await history.compact(self.engine, max(0, from_etcd(request.revision))):
            raise compacted() if refusal == history.ALREADY_COMPACTED else future_revision()
        return {}

    async def run_single(self, operation: RequestOp, caller: Caller) -> tuple[Header, ResponseOp]:
        """Run one operation as a transaction without comparisons."""
        found = await self.txn(TxnRequest(success=[operation]), caller, single=True)
        [response] = found["responses"]
        return found["header"], response


def read_policy(txn: TxnRequest) -> Consistency | None:
    """Return the read consistency if the transaction contains only ranges, else None."""
    operations = [*txn.success, *txn.failure]
    is_serializable = bool(operations)
    for each in operations:
        if each.request_range is None:
            return None
        if not each.request_range.serializable:
            is_serializable = False
    return "eventual" if is_serializable else "linearizable"


# ------------------------------------------------------------------------------------ validation
def check(txn: TxnRequest, max_operations: int) -> None:
    """Raise EtcdError if the transaction is invalid regardless of the store's state."""
    check_size(txn, max_operations)
    written_keys(txn.success)
    written_keys(txn.failure)


def check_size(txn: TxnRequest, max_operations: int) -> None:
    if max(len(txn.compare), len(txn.success), len(txn.failure)) > max_operations:
        raise EtcdError(INVALID, "etcdserver: too many operations in txn request")
    for compare in txn.compare:
        if not compare.key:
            raise no_key()
    for operation in [*txn.success, *txn.failure]:
        check_operation(operation, max_operations)


def check_operation(operation: RequestOp, max_operations: int) -> None:
    requests = (
        operation.request_range,
        operation.request_put,
        operation.request_delete_range,
        operation.request_txn,
    )
    if sum(1 for each in requests if each is not None) > 1:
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


def written_keys(operations: Sequence[RequestOp]) -> tuple[set[bytes], list[Bounds]]:
    """Return the keys put and the ranges deleted by these operations. Raise EtcdError if a key is
    put twice, or both put and deleted. The two branches of a nested transaction do not conflict
    with each other. As in etcd, an open-ended range is ignored."""
    puts: dict[bytes, int] = {}  # key -> index of its operation
    # Each deleted range has the index of its operation, and conflicts with puts of a higher index.
    deleted: list[tuple[Bounds, int]] = []
    for index, each in enumerate(operations):
        keys = set()
        if (request := each.request_delete_range) is not None:
            deleted.append((Bounds(request.key, request.range_end or request.key + b"\0"), -1))
        elif each.request_put is not None:
            keys = {each.request_put.key}
            # A direct put gets the highest index, so that it conflicts with every nested deletion.
            index = len(operations)
        elif each.request_txn is not None:
            for branch in (each.request_txn.success, each.request_txn.failure):
                inner, ranges = written_keys(branch)
                keys |= inner
                deleted += [(span, index) for span in ranges]
        if not puts.keys().isdisjoint(keys):
            raise duplicate()
        puts |= dict.fromkeys(keys, index)
    check_deleted_puts(puts, deleted)
    return set(puts), [span for span, _ in deleted]


def check_deleted_puts(puts: dict[bytes, int], deleted: list[tuple[Bounds, int]]) -> None:
    """Raise EtcdError if a key is put in a range that an operation with a lower index deletes."""
    waiting = sorted(deleted)
    started = 0  # ranges that begin at or before the key
    active: list[tuple[int, bytes]] = []  # a heap of their indexes and ends
    for key in sorted(puts):
        while started < len(waiting):
            span, index = waiting[started]
            if span.low > key:
                break
            heapq.heappush(active, (index, span.high or b""))
            started += 1
        while active:
            lowest_index, end = active[0]
            if end <= key:
                heapq.heappop(active)
            elif lowest_index < puts[key]:
                raise duplicate()
            else:
                break


def duplicate() -> EtcdError:
    return EtcdError(INVALID, "etcdserver: duplicate key given in txn request")


# ----------------------------------------------------------------------------------- translation
class Results:
    """Iterates over the results of a native transaction and builds the etcd responses. Each
    response header carries the store revision after its operation."""

    def __init__(self, values: list[Any]) -> None:
        self.values = iter(values)
        self.changed = False
        self.headers: list[tuple[Header, bool]] = []

    def header(self, *, changed: bool = False) -> Header:
        """Return the header of the next response, which `set_revision` fills in."""
        header: Header = {}
        self.changed |= changed
        self.headers.append((header, self.changed))
        return header

    def range(self, fields: RangeResponse) -> ResponseOp:
        return {"response_range": {"header": self.header(), **fields}}

    def set_revision(self, revision: int) -> None:
        """Fill in the headers, given the store revision after the whole transaction."""
        after = to_etcd(revision)
        before = after - 1 if self.changed else after
        for header, changed in self.headers:
            header["revision"] = after if changed else before


class FailingBranch(NamedTuple):
    """A branch of a nested transaction that fails if it is taken."""

    txn: TxnRequest
    is_success: bool
    error: EtcdError


class Plan:
    """Translates an etcd transaction to a native one and interprets its results."""

    def __init__(
        self, engine: LocalEngine, limits: Limits, policy: Consistency | None, *, single: bool
    ) -> None:
        self.engine = engine
        self.limits = limits
        self.policy = policy  # set if read-only; None if it goes through the log
        self.single = single  # a standalone operation, not a txn request
        self.current_rows: dict[bytes, Row | None] = {}  # for ignore_value and ignore_lease
        self.failing: list[FailingBranch] = []
        self.missing_leases: set[int] = set()
        self.historical: dict[int, RangeResponse | EtcdError] = {}  # by id(request)
        self.read_keys = self.read_bytes = 0  # totals over all reads in `prepare`

    async def prepare(self, operations: Sequence[RequestOp]) -> None:
        """Perform the reads that are needed to build the transaction."""
        puts = [each.request_put for each in operations if each.request_put is not None]
        preserving = [put for put in puts if put.ignore_value or put.ignore_lease]
        ranges = [
            each.request_range
            for each in operations
            if each.request_range is not None and each.request_range.revision > 0
        ]
        if not (preserving or ranges):
            return
        keys = {put.key for put in preserving}
        pin = await gate.read(
            self.engine,
            self.policy or "linearizable",
            lambda pin: sum(pin.scan(b"", *bounds(key, b"")).size() for key in keys),
        )
        for key in keys:
            row = next(pin.scan(b"", *bounds(key, b""), part=Part.ROWS), None)
            self.current_rows[key] = row
            self.count_read(0 if row is None else len(row[ROW_VALUE]))
        # The leases are looked up now, because a missing lease is reported before other errors.
        for lease in {put.lease for put in puts}:
            if lease > 0 and await granted(self.engine, lease) is None:
                self.missing_leases.add(lease)
        for request in ranges:
            try:
                self.historical[id(request)] = await self.read_historical(pin, request)
            except (EtcdError, CompactedError) as error:
                # The error is kept, and raised only if the branch with this read is taken.
                self.historical[id(request)] = to_etcd_error(error)

    async def read_historical(self, pin: Pin, request: RangeRequest) -> RangeResponse:
        """Read a range at an earlier revision, within a transaction's read limits."""
        self.count_read(0)
        await gate.step()
        found = await select(self.engine, pin, bounds(request.key, request.range_end), request)
        kvs = []
        for kv in found.get("kvs", ()):
            self.count_read(len(kv["key"]) + len(kv["value"]))
            kvs.append(kv)
            if len(kvs) % BATCH == 0:
                await gate.step()
        return {**found, "kvs": kvs}

    def count_read(self, size: int) -> None:
        if size:
            self.read_keys += 1
        self.read_bytes += size
        if self.read_keys > MAX_READ_KEYS or self.read_bytes > MAX_READ_BYTES:
            raise to_etcd_error(failure("TOO_MUCH_AT_ONCE"))
        gate.current().reserve(self.read_bytes + self.read_keys * ROW_BYTES)

    def command(self, txn: TxnRequest) -> tuple[bytes, Branch, Branch]:
        """Return the native command, and the branches for success and failure."""
        compare = comparisons(txn)
        then, otherwise = self.branch(txn.success), self.branch(txn.failure)
        if self.current_rows:
            unchanged = [
                {"key": key, "revision": 0 if row is None else row[ROW_MOD_REVISION]}
                for key, row in self.current_rows.items()
            ]
            inner = {"compare": compare, "then": then.native, "otherwise": otherwise.native}
            command = writes.txn(unchanged, [{"txn": inner}]).command
        else:
            command = writes.txn(compare, then.native, otherwise.native).command
        check_puts(command, self.limits.key_bytes, self.limits.value_bytes)
        return command, then, otherwise

    async def run(self, txn: TxnRequest, size: int, caller: Caller) -> TxnResponse | None:
        """Return the response fields, or None, without writing, if `current_rows` are stale."""
        command, then, otherwise = await offload(size, self.command, txn)
        try:
            found = await (
                gate.evaluate(self.engine, self.policy, command)
                if self.policy
                else gate.commit(self.engine, caller, command)
            )
        except LeaseLostError:
            raise await attach_error(
                self.engine, [each.request_put.lease for each in flatten(txn) if each.request_put]
            ) from None
        except RequestError as error:
            if error.outcome == "NOT_A_NUMBER" and self.failing:
                raise await self.nested_error(txn) from None
            raise
        if found.results is None:
            # The request was a retry, and what its first attempt read is lost.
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
            "header": {"revision": to_etcd(found.revision)},
            "succeeded": succeeded,
            "responses": responses,
        }

    async def nested_error(self, txn: TxnRequest) -> EtcdError:
        """Return the error of the nested branch that was taken and failed."""
        if len(self.failing) > 1:
            then, otherwise = (
                [each.request_txn for each in operations if each.request_txn is not None]
                for operations in (txn.success, txn.failure)
            )
            only_comparisons = writes.txn(
                comparisons(txn),
                [{"txn": {"compare": comparisons(each)}} for each in then],
                [{"txn": {"compare": comparisons(each)}} for each in otherwise],
            )
            found: TxnResult = await node_api.commit(
                self.engine, Write(only_comparisons.command, lambda result: result)
            )
            taken = then if found.succeeded else otherwise
            for request, (succeeded, _) in zip(taken, found.results or (), strict=False):
                for failing in self.failing:
                    if failing.txn is request and failing.is_success == succeeded:
                        return failing.error
        return self.failing[-1].error

    def branch(self, operations: Sequence[RequestOp]) -> Branch:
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
                    # `check_operation` has rejected operations of no known kind.
                    assert each.request_txn is not None
                    native, read = self.nested(each.request_txn)
                branch.native.extend(native)
                branch.reads.append(read)
        except EtcdError as error:
            return Branch([], [], error)
        return branch

    def check(self, put: PutRequest) -> None:
        """Raise EtcdError if the put needs a key or lease that does not exist."""
        missing = (put.ignore_value or put.ignore_lease) and self.current_rows[put.key] is None
        lacks_lease = put.lease < 0 or put.lease in self.missing_leases
        if lacks_lease and (self.single or not missing):
            raise no_lease()
        if missing:
            raise EtcdError(INVALID, "etcdserver: key not found")

    def range(self, request: RangeRequest) -> tuple[list[Native], Read]:
        span = bounds(request.key, request.range_end)
        if request.revision > 0 or span.empty:
            found = self.historical.get(id(request), {})
            if isinstance(found, EtcdError):
                raise found
            return [], lambda results: results.range(found)
        limit = rows_needed(request, can_reverse=True)
        if request.count_only:
            return [{"count": span.fields()}], lambda results: results.range(
                {"count": next(results.values)}
            )
        if not request.range_end and not request.keys_only:
            return [{"entry": {"key": request.key}}], lambda results: results.range(
                rows_response(request, [row] if (row := next(results.values)) else [], None)
            )
        name = "keys" if request.keys_only and request.sort_target != VALUE else "items"
        reverse = limit is not None and request.sort_order == DESCEND
        native: list[Native] = [{name: {**span.fields(), "limit": limit, "reverse": reverse}}]
        if limit is not None:
            native.append({"count": span.fields()})

        def read(results: Results) -> ResponseOp:
            rows = next(results.values)
            count = None if limit is None else next(results.values)
            return results.range(rows_response(request, rows, count))

        return native, read

    def put(self, request: PutRequest) -> tuple[list[Native], Read]:
        value, lease = request.value, request.lease
        if request.ignore_value or request.ignore_lease:
            row = self.current_rows[request.key]
            # `check` has rejected such a put if its key is missing.
            assert row is not None
            value = row[ROW_VALUE] if request.ignore_value else value
            lease = row[ROW_LEASE] if request.ignore_lease else lease
        native: list[Native] = [
            {"put": {"key": request.key, "value": value, "lease": lease or None}}
        ]
        if request.prev_kv:
            native.insert(0, {"entry": {"key": request.key}})

        def read(results: Results) -> ResponseOp:
            before = next(results.values) if request.prev_kv else None
            next(results.values)
            prev_kv = None if before is None else key_value(before)
            return {"response_put": {"header": results.header(changed=True), "prev_kv": prev_kv}}

        return native, read

    def nested(self, request: TxnRequest) -> tuple[list[Native], Read]:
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
                self.failing.append(FailingBranch(request, success, branch.error))
        compare = comparisons(request)

        def read(results: Results) -> ResponseOp:
            succeeded, inner = next(results.values)
            outer = results.values
            results.values = iter(inner)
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
    native: list[Native]  # native operations
    reads: list[Read]  # one per etcd operation; builds its response from the results
    error: EtcdError | None


def flatten(txn: TxnRequest) -> Iterator[RequestOp]:
    """Yield all operations, including nested ones."""
    for each in [*txn.success, *txn.failure]:
        yield each
        if each.request_txn is not None:
            yield from flatten(each.request_txn)


def rows_response(request: RangeRequest, rows: list[Row], count: int | None) -> RangeResponse:
    """Return the fields of a RangeResponse. `count` is the range's size; None means len(rows)."""
    found = filter_and_sort(request, rows)
    return range_fields(request, found, len(found), len(rows) if count is None else count)


def delete(request: DeleteRangeRequest) -> tuple[list[Native], Read]:
    span = bounds(request.key, request.range_end)
    if span.empty:
        return [], lambda results: {"response_delete_range": {"header": results.header()}}
    native: list[Native] = (
        [{"items": span.fields()}, {"delete_range": span.fields()}]
        if request.range_end
        else [{"entry": {"key": request.key}}, {"delete": {"key": request.key}}]
    )

    def read(results: Results) -> ResponseOp:
        before = next(results.values) if request.prev_kv else ()
        if request.prev_kv and not request.range_end:
            before = [before] if before else []
        deleted = int(next(results.values))
        if request.range_end:
            incidents.note_deletion(deleted, incidents.describe_range(None, *span))
        if len(before) > deleted:
            # A range deletion leaves the keys of locks in place, so they are not reported.
            before = [row for row in before if not is_lock_key(row[ROW_KEY], row[ROW_LEASE])]
        return {
            "response_delete_range": {
                "header": results.header(changed=deleted > 0),
                "deleted": deleted,
                "prev_kvs": map(key_value, before),
            }
        }

    return native if request.prev_kv else native[1:], read


# ----------------------------------------------------------------------------------- comparisons
def comparisons(txn: TxnRequest) -> list[Native]:
    return [each for request in txn.compare for each in comparison(request)]


def comparison(request: Compare) -> list[Native]:
    """Translate a comparison; the result is empty if it always holds. Native revisions are one
    lower than etcd's, but a missing key has revision 0 in both."""
    span = bounds(request.key, request.range_end)
    where: Native = span.fields() if request.range_end else {"key": request.key}
    result = request.result
    if request.target == BY_VALUE:
        return [NEVER] if span.empty else [{**where, "value": {SIGNS[result]: request.value}}]
    name, number = {
        BY_VERSION: ("version", request.version),
        BY_CREATE: ("created", request.create_revision),
        BY_MOD: ("revision", request.mod_revision),
        BY_LEASE: ("lease", request.lease),
    }[request.target]
    # The result is then the same as for a missing key, whose fields are all 0.
    if span.empty or number < 0:
        holds = {EQUAL: number == 0, NOT_EQUAL: number != 0, GREATER: number < 0, LESS: number > 0}
        return [] if holds[result] else [NEVER]
    if name in ("created", "revision") and number > 0:
        number -= 1
        if number == 0:
            # The request compares with etcd's revision 1, at which no key is ever written.
            if result in (EQUAL, NOT_EQUAL):
                return [NEVER] if result == EQUAL else []
            result = GREATER if result == GREATER else EQUAL
    return [{**where, name: {SIGNS[result]: number}}]

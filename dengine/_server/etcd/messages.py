"""The messages of etcd's API, independent of their encoding.

A request is an object with an attribute for every field. The compiled decoder of Protocol Buffers
returns a plain object with the attributes of the class here, so `isinstance` does not apply to it.
A response is a dict of the fields that are set, and its Iterables may be consumed as it is sent.

Every class here is a message, except NOT_MESSAGES. The order of the fields matters, as it gives
their numbers. Both encodings read it from MESSAGES.
"""

from collections.abc import Iterable, Sequence
from types import UnionType
from typing import Annotated, TypedDict, get_args, get_origin, get_type_hints

import msgspec

BYTES, TEXT, BOOL, INT = "bytes", "text", "bool", "int"
SCALARS: dict[object, str] = {bytes: BYTES, str: TEXT, bool: BOOL, int: INT}
ENUMS: dict[str, tuple[str, ...]] = {
    "SortOrder": ("NONE", "ASCEND", "DESCEND"),
    "SortTarget": ("KEY", "VERSION", "CREATE", "MOD", "VALUE"),
    "CompareResult": ("EQUAL", "GREATER", "LESS", "NOT_EQUAL"),
    "CompareTarget": ("VERSION", "CREATE", "MOD", "VALUE", "LEASE"),
    "FilterType": ("NOPUT", "NODELETE"),
    "EventType": ("PUT", "DELETE"),
    "AlarmAction": ("GET", "ACTIVATE", "DEACTIVATE"),
    "AlarmType": ("NONE", "NOSPACE", "CORRUPT"),
}
SortOrder = Annotated[int, "SortOrder"]
SortTarget = Annotated[int, "SortTarget"]
CompareResult = Annotated[int, "CompareResult"]
CompareTarget = Annotated[int, "CompareTarget"]
FilterType = Annotated[int, "FilterType"]
EventType = Annotated[int, "EventType"]
AlarmAction = Annotated[int, "AlarmAction"]
AlarmType = Annotated[int, "AlarmType"]
# Protocol Buffers numbers the fields of a message from 1, except for these.
FIELD_NUMBERS = {("Compare", "range_end"): 64, ("WatchResponse", "events"): 11}


class Request(msgspec.Struct):
    """The base of requests and their parts."""


class Header(TypedDict, total=False):
    cluster_id: int
    member_id: int
    revision: int
    raft_term: int


class ResponseFields(TypedDict, total=False):
    """The base of responses. An operation sets at most the header's revision."""

    header: Header


class KeyValue(TypedDict, total=False):
    key: bytes
    create_revision: int
    mod_revision: int
    version: int
    value: bytes
    lease: int


# --------------------------------------------------------------------------------------------- keys
class RangeRequest(Request):
    key: bytes = b""
    range_end: bytes = b""
    limit: int = 0
    revision: int = 0
    sort_order: SortOrder = 0
    sort_target: SortTarget = 0
    serializable: bool = False
    keys_only: bool = False
    count_only: bool = False
    min_mod_revision: int = 0
    max_mod_revision: int = 0
    min_create_revision: int = 0
    max_create_revision: int = 0


class RangeResponse(ResponseFields, total=False):
    kvs: Iterable[KeyValue]
    more: bool
    count: int


class PutRequest(Request):
    key: bytes = b""
    value: bytes = b""
    lease: int = 0
    prev_kv: bool = False
    ignore_value: bool = False
    ignore_lease: bool = False


class PutResponse(ResponseFields, total=False):
    prev_kv: KeyValue | None


class DeleteRangeRequest(Request):
    key: bytes = b""
    range_end: bytes = b""
    prev_kv: bool = False


class DeleteRangeResponse(ResponseFields, total=False):
    deleted: int
    prev_kvs: Iterable[KeyValue]


class RequestOp(Request):
    request_range: RangeRequest | None = None
    request_put: PutRequest | None = None
    request_delete_range: DeleteRangeRequest | None = None
    request_txn: "TxnRequest | None" = None


class ResponseOp(TypedDict, total=False):
    response_range: RangeResponse
    response_put: PutResponse
    response_delete_range: DeleteRangeResponse
    response_txn: "TxnResponse"


class Compare(Request):
    result: CompareResult = 0
    target: CompareTarget = 0
    key: bytes = b""
    version: int = 0
    create_revision: int = 0
    mod_revision: int = 0
    value: bytes = b""
    lease: int = 0
    range_end: bytes = b""


class TxnRequest(Request):
    compare: Sequence[Compare] = ()
    success: Sequence[RequestOp] = ()
    failure: Sequence[RequestOp] = ()


class TxnResponse(ResponseFields, total=False):
    succeeded: bool
    responses: list[ResponseOp]


class CompactionRequest(Request):
    revision: int = 0
    physical: bool = False


class CompactionResponse(ResponseFields, total=False):
    pass


# ------------------------------------------------------------------------------------------- leases
class LeaseGrantRequest(Request):
    TTL: int = 0
    ID: int = 0


class LeaseGrantResponse(ResponseFields, total=False):
    ID: int
    TTL: int
    error: str


class LeaseRevokeRequest(Request):
    ID: int = 0


class LeaseRevokeResponse(ResponseFields, total=False):
    pass


class LeaseKeepAliveRequest(Request):
    ID: int = 0


class LeaseKeepAliveResponse(ResponseFields, total=False):
    ID: int
    TTL: int | None


class LeaseTimeToLiveRequest(Request):
    ID: int = 0
    keys: bool = False


class LeaseTimeToLiveResponse(ResponseFields, total=False):
    ID: int
    TTL: int
    grantedTTL: int
    keys: list[bytes]


class LeaseLeasesRequest(Request):
    pass


class LeaseStatus(TypedDict, total=False):
    ID: int


class LeaseLeasesResponse(ResponseFields, total=False):
    leases: Iterable[LeaseStatus]


# ------------------------------------------------------------------------------------------ watches
class WatchCreateRequest(Request):
    key: bytes = b""
    range_end: bytes = b""
    start_revision: int = 0
    progress_notify: bool = False
    filters: Sequence[FilterType] = ()
    prev_kv: bool = False
    watch_id: int = 0
    fragment: bool = False


class WatchCancelRequest(Request):
    watch_id: int = 0


class WatchProgressRequest(Request):
    pass


class WatchRequest(Request):
    create_request: WatchCreateRequest | None = None
    cancel_request: WatchCancelRequest | None = None
    progress_request: WatchProgressRequest | None = None


class Event(TypedDict, total=False):
    type: EventType
    kv: KeyValue
    prev_kv: KeyValue


class WatchResponse(ResponseFields, total=False):
    watch_id: int
    created: bool
    canceled: bool
    compact_revision: int
    cancel_reason: str
    fragment: bool
    events: list[Event]


# ----------------------------------------------------------------------------------- authentication
class AuthenticateRequest(Request):
    name: str = ""
    password: str = ""

    def __repr__(self) -> str:
        return "<AuthenticateRequest>"


class AuthenticateResponse(ResponseFields, total=False):
    token: str


# ------------------------------------------------------------------------------ locks and elections
class LockRequest(Request):
    name: bytes = b""
    lease: int = 0


class LockResponse(ResponseFields, total=False):
    key: bytes


class UnlockRequest(Request):
    key: bytes = b""


class UnlockResponse(ResponseFields, total=False):
    pass


class LeaderKey(Request):
    name: bytes = b""
    key: bytes = b""
    rev: int = 0
    lease: int = 0


class LeaderKeyFields(TypedDict):
    """A LeaderKey in a response."""

    name: bytes
    key: bytes
    rev: int
    lease: int


class CampaignRequest(Request):
    name: bytes = b""
    lease: int = 0
    value: bytes = b""


class CampaignResponse(ResponseFields, total=False):
    leader: Annotated[LeaderKeyFields, "LeaderKey"]


class ProclaimRequest(Request):
    leader: LeaderKey | None = None
    value: bytes = b""


class ProclaimResponse(ResponseFields, total=False):
    pass


class LeaderRequest(Request):
    name: bytes = b""


class LeaderResponse(ResponseFields, total=False):
    kv: KeyValue


class ResignRequest(Request):
    leader: LeaderKey | None = None


class ResignResponse(ResponseFields, total=False):
    pass


# -------------------------------------------------------------------------------------- the cluster
class AlarmRequest(Request):
    action: AlarmAction = 0
    memberID: int = 0
    alarm: AlarmType = 0


class AlarmMember(TypedDict, total=False):
    memberID: int
    alarm: AlarmType


class AlarmResponse(ResponseFields, total=False):
    alarms: list[AlarmMember]


class MemberListRequest(Request):
    pass


class MemberListCall(Request):
    """Replaces a MemberListRequest, whose response depends on the client's connection."""

    secure: bool  # the connection uses TLS


class Member(TypedDict, total=False):
    ID: int
    name: str
    peerURLs: list[str]
    clientURLs: list[str]
    isLearner: bool


class MemberListResponse(ResponseFields, total=False):
    members: list[Member]


class StatusRequest(Request):
    pass


class StatusResponse(ResponseFields, total=False):
    version: str
    dbSize: int
    leader: int
    raftIndex: int
    raftTerm: int
    raftAppliedIndex: int
    errors: list[str]
    dbSizeInUse: int
    isLearner: bool


class HealthCheckRequest(Request):
    service: str = ""


class HealthCheckResponse(TypedDict, total=False):
    status: int


# ---------------------------------------------------------------------- the table for the encodings
def kind_of(annotation: object) -> str | list[str]:
    """Return a scalar's, an enum's or a message's name, or a list of it for a repeated field."""
    if get_origin(annotation) in (list, Sequence, Iterable):
        [element] = get_args(annotation)
        return [name_of(element)]
    return name_of(annotation)


def name_of(annotation: object) -> str:
    if isinstance(annotation, UnionType):
        annotation, _none = get_args(annotation)
    if get_origin(annotation) is Annotated:
        _, name = get_args(annotation)
        return str(name)
    assert isinstance(annotation, type), annotation
    return SCALARS.get(annotation, annotation.__name__)


NOT_MESSAGES = (Request, ResponseFields, LeaderKeyFields, MemberListCall)
CLASSES = {
    name: each
    for name, each in globals().items()
    if isinstance(each, type) and each.__module__ == __name__ and each not in NOT_MESSAGES
}
MESSAGES = {
    name: {
        field: kind_of(annotation)
        for field, annotation in get_type_hints(definition, include_extras=True).items()
    }
    for name, definition in CLASSES.items()
}

"""The messages of etcd's API, independent of their encoding.

A request is an object with an attribute for every field. A response is a dict of the fields that
are set, and its lists may be iterators.
"""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

BYTES, TEXT, BOOL, INT = "bytes", "text", "bool", "int"
ZEROS: dict[str, Any] = {BYTES: b"", TEXT: "", BOOL: False, INT: 0}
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
# A type is one of the scalars above, an enum name, a message name, or a list of one of these.
Type = str | list[str]
HEADER: dict[str, Type] = {"header": "Header"}
MESSAGES: dict[str, dict[str, Type]] = {
    "Header": {"cluster_id": INT, "member_id": INT, "revision": INT, "raft_term": INT},
    "KeyValue": {
        "key": BYTES,
        "create_revision": INT,
        "mod_revision": INT,
        "version": INT,
        "value": BYTES,
        "lease": INT,
    },
    # ------------------------------------------------------------------------------------ keys
    "RangeRequest": {
        "key": BYTES,
        "range_end": BYTES,
        "limit": INT,
        "revision": INT,
        "sort_order": "SortOrder",
        "sort_target": "SortTarget",
        "serializable": BOOL,
        "keys_only": BOOL,
        "count_only": BOOL,
        "min_mod_revision": INT,
        "max_mod_revision": INT,
        "min_create_revision": INT,
        "max_create_revision": INT,
    },
    "RangeResponse": {**HEADER, "kvs": ["KeyValue"], "more": BOOL, "count": INT},
    "PutRequest": {
        "key": BYTES,
        "value": BYTES,
        "lease": INT,
        "prev_kv": BOOL,
        "ignore_value": BOOL,
        "ignore_lease": BOOL,
    },
    "PutResponse": {**HEADER, "prev_kv": "KeyValue"},
    "DeleteRangeRequest": {"key": BYTES, "range_end": BYTES, "prev_kv": BOOL},
    "DeleteRangeResponse": {**HEADER, "deleted": INT, "prev_kvs": ["KeyValue"]},
    "RequestOp": {
        "request_range": "RangeRequest",
        "request_put": "PutRequest",
        "request_delete_range": "DeleteRangeRequest",
        "request_txn": "TxnRequest",
    },
    "ResponseOp": {
        "response_range": "RangeResponse",
        "response_put": "PutResponse",
        "response_delete_range": "DeleteRangeResponse",
        "response_txn": "TxnResponse",
    },
    "Compare": {
        "result": "CompareResult",
        "target": "CompareTarget",
        "key": BYTES,
        "version": INT,
        "create_revision": INT,
        "mod_revision": INT,
        "value": BYTES,
        "lease": INT,
        "range_end": BYTES,
    },
    "TxnRequest": {"compare": ["Compare"], "success": ["RequestOp"], "failure": ["RequestOp"]},
    "TxnResponse": {**HEADER, "succeeded": BOOL, "responses": ["ResponseOp"]},
    "CompactionRequest": {"revision": INT, "physical": BOOL},
    "CompactionResponse": HEADER,
    # ---------------------------------------------------------------------------------- leases
    "LeaseGrantRequest": {"TTL": INT, "ID": INT},
    "LeaseGrantResponse": {**HEADER, "ID": INT, "TTL": INT, "error": TEXT},
    "LeaseRevokeRequest": {"ID": INT},
    "LeaseRevokeResponse": HEADER,
    "LeaseKeepAliveRequest": {"ID": INT},
    "LeaseKeepAliveResponse": {**HEADER, "ID": INT, "TTL": INT},
    "LeaseTimeToLiveRequest": {"ID": INT, "keys": BOOL},
    "LeaseTimeToLiveResponse": {
        **HEADER,
        "ID": INT,
        "TTL": INT,
        "grantedTTL": INT,
        "keys": [BYTES],
    },
    "LeaseLeasesRequest": {},
    "LeaseStatus": {"ID": INT},
    "LeaseLeasesResponse": {**HEADER, "leases": ["LeaseStatus"]},
    # --------------------------------------------------------------------------------- watches
    "WatchCreateRequest": {
        "key": BYTES,
        "range_end": BYTES,
        "start_revision": INT,
        "progress_notify": BOOL,
        "filters": ["FilterType"],
        "prev_kv": BOOL,
        "watch_id": INT,
        "fragment": BOOL,
    },
    "WatchCancelRequest": {"watch_id": INT},
    "WatchProgressRequest": {},
    "WatchRequest": {
        "create_request": "WatchCreateRequest",
        "cancel_request": "WatchCancelRequest",
        "progress_request": "WatchProgressRequest",
    },
    "Event": {"type": "EventType", "kv": "KeyValue", "prev_kv": "KeyValue"},
    "WatchResponse": {
        **HEADER,
        "watch_id": INT,
        "created": BOOL,
        "canceled": BOOL,
        "compact_revision": INT,
        "cancel_reason": TEXT,
        "fragment": BOOL,
        "events": ["Event"],
    },
    "AuthenticateRequest": {"name": TEXT, "password": TEXT},
    "AuthenticateResponse": {**HEADER, "token": TEXT},
    # --------------------------------------------------------------------- locks and elections
    "LockRequest": {"name": BYTES, "lease": INT},
    "LockResponse": {**HEADER, "key": BYTES},
    "UnlockRequest": {"key": BYTES},
    "UnlockResponse": HEADER,
    "LeaderKey": {"name": BYTES, "key": BYTES, "rev": INT, "lease": INT},
    "CampaignRequest": {"name": BYTES, "lease": INT, "value": BYTES},
    "CampaignResponse": {**HEADER, "leader": "LeaderKey"},
    "ProclaimRequest": {"leader": "LeaderKey", "value": BYTES},
    "ProclaimResponse": HEADER,
    "LeaderRequest": {"name": BYTES},
    "LeaderResponse": {**HEADER, "kv": "KeyValue"},
    "ResignRequest": {"leader": "LeaderKey"},
    "ResignResponse": HEADER,
    # ----------------------------------------------------------------------------- the cluster
    "AlarmRequest": {"action": "AlarmAction", "memberID": INT, "alarm": "AlarmType"},
    "AlarmMember": {"memberID": INT, "alarm": "AlarmType"},
    "AlarmResponse": {**HEADER, "alarms": ["AlarmMember"]},
    "MemberListRequest": {},
    "Member": {
        "ID": INT,
        "name": TEXT,
        "peerURLs": [TEXT],
        "clientURLs": [TEXT],
        "isLearner": BOOL,
    },
    "MemberListResponse": {**HEADER, "members": ["Member"]},
    "StatusRequest": {},
    "StatusResponse": {
        **HEADER,
        "version": TEXT,
        "dbSize": INT,
        "leader": INT,
        "raftIndex": INT,
        "raftTerm": INT,
        "raftAppliedIndex": INT,
        "errors": [TEXT],
        "dbSizeInUse": INT,
        "isLearner": BOOL,
    },
    "HealthCheckRequest": {"service": TEXT},
    "HealthCheckResponse": {"status": INT},
}
# Protocol Buffers numbers the fields from 1 in the order above, except for these.
FIELD_NUMBERS = {("Compare", "range_end"): 64, ("WatchResponse", "events"): 11}
DEFAULTS = {
    message: {
        name: () if isinstance(kind, list) else ZEROS.get(kind, 0 if kind in ENUMS else None)
        for name, kind in fields.items()
    }
    for message, fields in MESSAGES.items()
}


def new(message: str, /, **fields: Any) -> Any:
    """Return a request with these fields, and defaults for the others."""
    return SimpleNamespace(**DEFAULTS[message] | fields)

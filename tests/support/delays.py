"""The delays outside a node that dengine/_server/http/idempotency.py allows for."""

CLIENT_MS = 16_000  # from a client's first attempt to its last
PROXY_MS = 14_000  # the same for a proxy
LINK_MS = 2_000  # a silent peer connection is dropped within this time
HANDSHAKE_MS = 3_000  # until a half-open connection expires

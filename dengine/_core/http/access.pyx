"""Authentication, authorization and cross-site protection. See access.pxd.

**Browsers.** A web page can make a visitor's browser send requests to any address that the browser
can reach. Such requests are rejected unless the page and this node have the same origin, for
example behind a proxy. Requests for a host name that an outsider could point at this node (DNS
rebinding) are rejected too, since the browser would treat the node as the page's own server and
expose the responses. The host must be an IP address, a local network name or a configured name.

Browsers send Origin with every write and always a User-Agent starting with "Mozilla". They send
Sec-Fetch-Site only over HTTPS or to localhost, where rebinding is not possible. Other clients send
none of these. Following a link to a node is allowed from any site.

**Tokens.** A port with a guard identifies callers by token or client certificate. Token records are
interpreted in dengine/_security/tokens.py; this module checks a Caller against a request. Unless
tokens are required, a request without one is UNRESTRICTED, and skips all checks.
"""
import re
from ipaddress import ip_address

cimport cython

from dengine._core.http.response cimport BAD_HOST, BAD_ORIGIN
from dengine._core.store.scan cimport after
from dengine._core.store.scope cimport is_within, leases_in, with_scope

from dengine._model.names import WAITERS, masked
from dengine._model.outcomes import OUTCOMES
from dengine.errors import InvariantError

port = re.compile(r":[0-9]*$")
# Outsiders cannot register names under these suffixes, or names without a dot.
LOCAL = (".localhost", ".local", ".internal", ".intranet", ".lan", ".home", ".home.arpa", ".corp",
         ".private", ".test", ".svc")
MAX_QUOTED = 60                 # maximum characters of a key shown in a message


# ------------------------------------------------------------------------------------ tokens
@cython.final
cdef class Caller:
    def __init__(self, str name not None, tuple grants not None):
        self.name = name
        self.grants = grants
        for granted, _ in grants:
            self.permissions |= <uint8_t>granted

    cpdef bint equals(self, Caller other) except -1:
        return self.name == other.name and self.grants == other.grants

    cdef tuple prefixes(self, uint8_t permission):
        return tuple([prefix for granted, prefix in self.grants if <uint8_t>granted & permission])

    cpdef bint may(self, uint8_t permission, bytes key) except -1:
        cdef uint8_t granted
        cdef bytes prefix
        if self.permissions & ADMIN:
            return True
        for granted, prefix in self.grants:
            if granted & permission and key.startswith(prefix):
                return True
        return False

    cpdef bint may_all(self, uint8_t permission, bytes low, bytes high) except -1:
        cdef uint8_t granted
        cdef bytes prefix, end
        if self.permissions & ADMIN:
            return True
        for granted, prefix in self.grants:
            if granted & permission and low.startswith(prefix):
                end = prefix_end(prefix)
                if end is None or high is not None and high <= end:
                    return True
        return False

    cpdef bint may_lease(self, uint8_t permission, uint64_t id) except -1:
        return self.may_all(permission, b"", None) or (
            self.permissions & permission and self.driver is not None
            and is_within(self.driver.core.state.leases, id, self.prefixes(permission)))

    cpdef uint64_t denied_lease(self, bytes command) except? 0:
        for id in leases_to_check(self, command):
            if not self.may_lease(WRITE, id):
                return id
        return 0

    cpdef bytes restrict(self, bytes command):
        if leases_to_check(self, command):
            return with_scope(command, self.prefixes(WRITE))
        return command

    cdef str denial(self, uint8_t permission, bytes key, bytes lock):
        if not self.may(permission, key):
            what = self.denial_message(permission, quoted(key))
        elif lock is not None and not self.may(READ | WRITE, lock + WAITERS):
            what = self.denial_message(WRITE, f"the lock {quoted(lock)}")
        else:
            return None
        return OUTCOMES["FORBIDDEN"].detail(what)

    def denial_message(self, uint8_t permission, str what not None) -> str:
        """Return the message for a 403. `what` must only quote data from the request itself."""
        name = Permission(permission).name.lower()
        return (f"permission denied: token '{self.name}' lacks '{name}'"
                + (f" on {what}" if what else ""))


cdef object leases_to_check(Caller caller, bytes command):
    if caller.may_all(WRITE, b"", None):
        return ()
    if caller.driver is None:
        raise InvariantError("the caller was not authenticated by this node")
    return leases_in(command)


def quoted(bytes key not None) -> str:
    """Return the key quoted and truncated. Its prefix is enough to explain a denial."""
    cdef str text = key.decode("utf-8", "backslashreplace")
    if "/" in text:
        text = masked(text)
    return f"'{text}'" if len(text) <= MAX_QUOTED else f"'{text[:MAX_QUOTED]}…'"


def prefix_end(bytes prefix not None) -> bytes | None:
    """Return the first key after all keys with this prefix, or None if there is none."""
    return after(prefix)


UNRESTRICTED = Caller("", ((ADMIN, b""),))


@cython.final
cdef class Guard:
    def __init__(self, Driver driver not None, bint required, find, names_of, on_unknown):
        self.driver = driver
        self.required = required
        self.find = find
        self.names_of = names_of
        self.on_unknown = on_unknown

    def invalidate(self) -> None:
        """Mark the token records as possibly stale, because the leader changed or was lost."""
        self.is_current = False
        self.epoch += 1

    def confirm(self, uint32_t epoch) -> None:
        """Record a successful linearizable read that started in the given epoch."""
        self.is_current |= epoch == self.epoch

    def authenticate(self, bytes authorization, tuple certificate not None) -> Caller:
        """Return the caller for an Authorization header and the names in a client certificate."""
        cdef Caller found = self.find(self.driver.core.state.tokens.records, authorization,
                                      certificate)
        if not found.name:
            return found
        # Copy it: `find` may return an object that several nodes share.
        found = Caller(found.name, found.grants)
        found.driver = self.driver
        return found


@cython.final
cdef class Authorizer:
    def __cinit__(self, names, Guard guard):
        self.names = names
        self.guard = guard
        self.certificate = ()

    cdef bint has_token(self) except -1:
        return self.current_caller() is not UNRESTRICTED

    cdef Caller current_caller(self):
        cdef dict records = self.guard.driver.core.state.tokens.records
        if self.records is not records or self.cached_authorization != self.authorization:
            self.caller = self.guard.authenticate(self.authorization, self.certificate)
            self.cached_authorization = self.authorization
            # An unknown caller can become known while the records stay the same.
            self.records = records if self.caller.name or self.caller is UNRESTRICTED else None
        return self.caller

    # -------------------------------------------------------------------------------- browsers
    cdef int check_origin(self, bytes method) except -1:
        if self.hosts != 1 or self.bad_host:
            return BAD_HOST
        if self.mode == b"navigate" and method in (b"GET", b"HEAD"):
            return NONE
        return BAD_ORIGIN if is_cross_site(self.host, self.origin, self.site, self.names) else NONE


def is_cross_site(bytes host, bytes origin, bytes site, names) -> bool:
    if site is not None:
        return site.strip().lower() not in (b"same-origin", b"none")
    return (origin is not None and address_of(origin) != address_of(b"//" + (host or b""))
            or not is_trusted_host(host or b"", names))


cdef str address_of(bytes origin):
    """Normalize "http://Page:80" to "page". The scheme is ignored: a proxy may terminate TLS."""
    cdef str text = origin.decode("latin-1").strip().lower().partition("//")[2]
    return text.removesuffix(":80").removesuffix(":443")


cdef bint is_trusted_host(bytes host, names) except -1:
    """Return whether the host is one that an outsider cannot control."""
    cdef str name = port.sub("", host.decode("latin-1").strip().lower()).strip("[].")
    if "." not in name or name in names or name.endswith(LOCAL):
        return True
    try:
        ip_address(name)
    except ValueError:
        return False
    return True

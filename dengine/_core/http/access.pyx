"""Who may ask, and for what. See access.pxd.

**Web pages.** A page can make the browser of whoever looks at it send requests to any address that
this browser reaches. No request of such a page is answered, unless this node and the page have one
address: say, behind a proxy. Nor is one under a name that somebody outside can point at this node
(DNS rebinding), for then the browser takes the node for the page's own server, and shows it what it
reads. The name must be an address, a name of the local network, or one that the configuration has.
A browser sends Origin with every write, Sec-Fetch-Site only to servers with https or on its own
machine, where no such name leads, and always a User-Agent that begins with Mozilla. Programs that
are no browsers send none of them. A link may lead to a node from anywhere.

**Tokens.** A port with a guard knows whoever asks by his token or his certificate. What a record of
a token says is known to dengine/_security/tokens.py; here a Holder is compared with what is asked for.
"""
import re
from ipaddress import ip_address

cimport cython

from dengine._core.base.interfaces cimport MAX_KEY
from dengine._core.http.response cimport BAD_HOST, BAD_ORIGIN, NONE

from dengine._model.outcomes import OUTCOMES

port = re.compile(r":[0-9]*$")
# No stranger can own a name below these, or one without a dot.
LOCAL = (".localhost", ".local", ".internal", ".intranet", ".lan", ".home", ".home.arpa", ".corp",
         ".private", ".test", ".svc")
WAITERS = b"/lock@"             # follows the name of a lock in its keys: see dengine/_recipes/locks.py
QUOTED = 60                     # characters of a key in a message


# ------------------------------------------------------------------------------------ tokens
@cython.final
cdef class Holder:
    def __init__(self, str name not None, uint8_t rights, tuple prefixes not None):
        self.name = name
        self.rights = rights
        self.prefixes = prefixes

    cdef bint equals(self, Holder other) except -1:
        return (self.name == other.name and self.rights == other.rights
                and self.prefixes == other.prefixes)

    cpdef bint may(self, uint8_t right, bytes key) except -1:
        cdef bytes prefix
        if self.rights & ADMIN:
            return True
        if not self.rights & right:
            return False
        for prefix in self.prefixes:
            if key.startswith(prefix):
                return True
        return False

    cpdef bint may_all(self, uint8_t right, bytes low, bytes high) except -1:
        cdef bytes prefix, end
        if self.rights & ADMIN:
            return True
        if not self.rights & right:
            return False
        for prefix in self.prefixes:
            end = behind(prefix)
            if low.startswith(prefix) and (end is None or high is not None and high <= end):
                return True
        return False

    cpdef bint may_lease(self, uint8_t right, uint64_t id) except -1:
        cdef bytes prefix, above = b""
        cdef list keys
        if self.may_all(right, b"", None):
            return True
        if not self.rights & right or self.driver is None:
            return False
        while keys := self.driver.core.machine.leases.some_keys(id, above, 1):
            for prefix in self.prefixes:
                if keys[0].startswith(prefix):
                    above = prefix.ljust(MAX_KEY, b"\xff")      # skips all keys with this prefix
                    break
            else:
                return False
        return True

    cdef str denial(self, uint8_t right, bytes key, bytes lock, object lease):
        if not self.may(right, key):
            what = self.lacks(right, quoted(key))
        elif lock is not None and not self.may(READ | WRITE, lock + WAITERS):
            what = self.lacks(WRITE, f"the lock {quoted(lock)}")
        elif type(lease) is int and 0 < lease < 2**63 and not self.may_lease(WRITE, lease):
            what = self.lacks(WRITE, f"the keys of lease {lease}")
        else:
            return None
        return OUTCOMES["FORBIDDEN"].detail(what)

    def lacks(self, uint8_t right, str what not None) -> str:
        """Returns the words of every 403. `what` may quote only what the request itself named."""
        return (f"permission denied: token '{self.name}' lacks '{Right(right).name.lower()}'"
                + (f" on {what}" if what else ""))


def quoted(bytes key not None) -> str:
    """Returns the key as a message shows it."""
    cdef str text = key.decode("utf-8", "backslashreplace")
    return f"'{text}'" if len(text) <= QUOTED else f"'{text[:QUOTED]}…'"


def behind(bytes prefix not None) -> bytes | None:
    """The first key behind all those that begin so; None: there is none."""
    cdef bytes rest = prefix.rstrip(b"\xff")
    cdef Py_ssize_t last = len(rest) - 1
    return None if last < 0 else rest[:last] + bytes((rest[last] + 1,))


EVERYBODY = Holder("", ADMIN, (b"",))


@cython.final
cdef class Guard:
    def __init__(self, Driver driver not None, find, names_of, refuse):
        self.driver = driver
        self.find = find
        self.names_of = names_of
        self.refuse = refuse

    def doubt(self) -> None:
        """Another node leads, or none does."""
        self.sure = False
        self.doubts += 1

    def confirm(self, uint32_t doubts) -> None:
        """A linearizable read succeeded, which began when `doubts` was this."""
        self.sure |= doubts == self.doubts

    def ask(self, bytes authorization, tuple certificate not None) -> Holder:
        """Who says this, and shows a certificate with these names."""
        cdef Holder found = self.find(self.driver.core.machine.tokens.records, authorization,
                                      certificate)
        found = Holder(found.name, found.rights, found.prefixes)    # nodes may share the original
        found.driver = self.driver
        return found


@cython.final
cdef class Asker:
    def __cinit__(self, names, Guard guard):
        self.names = names
        self.guard = guard
        self.certificate = ()

    cdef Holder who(self):
        cdef dict records = self.guard.driver.core.machine.tokens.records
        if self.records is not records or self.said != self.authorization:
            self.holder = self.guard.ask(self.authorization, self.certificate)
            self.said = self.authorization
            self.records = records
        return self.holder

    # ------------------------------------------------------------------------------- web pages
    cdef int refusal(self, bytes method) except -1:
        if self.hosts != 1 or self.odd_host:
            return BAD_HOST
        if self.mode == b"navigate" and method in (b"GET", b"HEAD"):
            return NONE
        return BAD_ORIGIN if refused(self.host, self.origin, self.site, self.names) else NONE


def refused(bytes host, bytes origin, bytes site, names) -> bool:
    if site is not None:
        return site.strip().lower() not in (b"same-origin", b"none")
    return (origin is not None and address_of(origin) != address_of(b"//" + (host or b""))
            or not is_ours(host or b"", names))


cdef str address_of(bytes origin):
    """"http://Page:80" -> "page"; a proxy may speak https for us, so the scheme does not count."""
    cdef str text = origin.decode("latin-1").strip().lower().partition("//")[2]
    return text.removesuffix(":80").removesuffix(":443")


cdef bint is_ours(bytes host, names) except -1:
    """Can no stranger own this name?"""
    cdef str name = port.sub("", host.decode("latin-1").strip().lower()).strip("[].")
    if "." not in name or name in names or name.endswith(LOCAL):
        return True
    try:
        ip_address(name)
    except ValueError:
        return False
    return True

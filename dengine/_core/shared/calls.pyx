"""The key-value calls of a shared Store or Engine.

Reads come from the node's memory if they can. Writes build the same commands as the unshared
classes, and send them to its process. Each call returns its result or, for an Engine, a future.
"""
cimport cython
from libc.stdint cimport uint8_t, uint64_t

from dengine._core.base.clock cimport now_us
from dengine._core.base.interfaces cimport EVENTUAL, LINEARIZABLE, MAX_COMMAND, MAX_KEY, unlikely
from dengine._core.calls.arguments cimport microseconds, parse_policy
from dengine._core.calls.future cimport done_future, running_loop, running_loop_marker
from dengine._core.calls.writes cimport WriteCalls
from dengine._core.shared.channel cimport Channel
from dengine._core.shared.direct cimport NodeMemory, Reading
from dengine._core.shared.link cimport uses_gevent
from dengine._core.shared.pool cimport Pool
from dengine._core.shared.request cimport (ALWAYS, CONVERTED, ENCODED, ENTRY, EXISTED, IN_SESSION,
                                           NEVER, NUMBER, PINNED, REVISION, VALUE, Request, Result)
from dengine._core.shared.wire cimport CALL, READ, WRITE
from dengine._core.store.command cimport (DELETE, DELETE_IF, encode_grant, encode_put,
                                          encode_revoke, text)

import time

import dengine
from dengine import _later as later
from dengine._model.arguments import MAX_KEYS, check_keys
from dengine._model.deferred import DEFERRED
from dengine._model.outcomes import failure
from dengine._model.types import Entry

cdef extern from "Python.h":
    Py_ssize_t PyDict_GET_SIZE(object)

cdef enum:
    READS_PER_TURN = 1024       # of single keys, after which other tasks get to run
    RANGE_READS = 16            # what a range counts as

cdef NodeMemory NO_MEMORY = NodeMemory()
cdef object new_tuple = tuple.__new__
cdef Py_ssize_t max_keys = MAX_KEYS


cdef class SharedCalls(WriteCalls):
    """What a shared Store and a shared Engine have in common."""
    cdef object __weakref__
    cdef readonly Pool _attachment
    cdef uint8_t policy         # default read consistency
    cdef uint64_t timeout_us    # default
    cdef Channel last           # the most recently used one
    cdef size_t reads           # direct ones, since the last turn of other tasks
    cdef readonly dict _deferred        # see _api/base.py

    def __cinit__(self):
        self._attachment = Pool()
        self._deferred = DEFERRED

    def _attach(self, Pool attachment not None, bint blocking, double timeout, policy):
        self._attachment = attachment
        self.last = None
        self.blocking = blocking
        self.timeout_us = microseconds(timeout)
        self.policy = parse_policy(policy)

    cdef Channel channel(self):
        cdef Channel found = self.last
        cdef object marker = running_loop_marker()
        if marker is None or found is None or found.marker is not marker:
            found = self.last = self._attachment.channel(running_loop())
            found.marker = marker
        return found

    cdef Request request(self, uint8_t kind, bytes body, Result result, object argument,
                         object timeout):
        cdef Request request = Request.__new__(Request)
        if unlikely(PyDict_GET_SIZE(self._deferred)):
            self._write_deferred()
        self._attachment.check_usable()
        if unlikely(len(body) > MAX_COMMAND):
            raise failure("VALUE_TOO_LARGE")
        if unlikely(self._attachment.read_only) and kind == WRITE:
            raise self._attachment.read_only_error()
        request.kind = kind
        request.body = body
        request.result = result
        request.argument = argument
        request.retry = IN_SESSION if kind == WRITE else ALWAYS
        request.sessions = self._attachment.sessions
        request.begun_us = now_us()
        request.deadline_us = request.begun_us + (self.timeout_us if timeout is None
                                                  else microseconds(timeout))
        return request

    cdef object submit(self, Request request):
        if self.blocking:
            return self._attachment.exchange(request)
        return self.channel().submit(request)

    cpdef object _finished(self, object result):
        return result if self.blocking else done_future(self.channel().loop, result)

    # ------------------------------------------------------------------------------------ reads
    @cython.final
    cdef inline NodeMemory memory(self, size_t reads):
        """Now and then, send a task to the socket or yield a greenlet. It may be polling a key."""
        if unlikely(PyDict_GET_SIZE(self._deferred)):
            self._write_deferred()
        self.reads += reads
        if unlikely(self.reads > READS_PER_TURN + reads):
            self.reads = 0
            if not self.blocking:
                return NO_MEMORY
            if uses_gevent():
                time.sleep(0)
        return self._attachment.node

    cdef Request read(self, bytes key, Result result, object default, uint8_t policy,
                      object timeout):
        # A key longer than MAX_KEY cannot exist. Cut to MAX_KEY + 1 bytes, it is still missing, and
        # the request stays small.
        cdef Request request = self.request(READ, key[:MAX_KEY + 1], result, default, timeout)
        request.policy = policy
        return request

    cdef object get_blocking(self, object key, object default, uint8_t policy):
        cdef bytes k = text(key)
        cdef Reading r
        cdef NodeMemory node = self.memory(1) if self.blocking else self._attachment.node
        found = node.value(&r, k, policy)
        if found is NotImplemented:
            return self._attachment.exchange(self.read(k, VALUE, default, policy, None))
        return default if found is None else found

    def entry(self, key, *, consistency=None, timeout=None):
        cdef uint8_t policy = self.policy if consistency is None else parse_policy(consistency)
        cdef bytes k = text(key)
        cdef Reading r
        check_timeout(timeout)
        found = self.memory(1).value(&r, k, policy)
        if found is NotImplemented:
            return self.submit(self.read(k, ENTRY, None, policy, timeout))
        if found is not None:
            found = new_tuple(Entry, (found, r.mod_revision, r.roots.revision))
        return self._finished(found)

    def _get_many(self, keys, consistency, timeout):
        cdef uint8_t policy = parse_policy(consistency)
        if type(keys) is list:
            # Copy the list, because other threads may change it, even while it is being sliced.
            keys = list(keys)
        cdef list names = keys if is_key_list(keys) else check_keys(keys)
        check_timeout(timeout)
        found = self.memory(1 + len(names)).values(names, policy)
        if found is NotImplemented:
            return self._call("get_many", names, consistency=consistency, timeout=timeout)
        return self._finished(found)

    def _read(self, bytes key not None, uint64_t pin, timeout):
        return self.submit(self.read(key, PINNED, pin, LINEARIZABLE if pin else EVENTUAL, timeout))

    def _direct_read(self, bytes key not None, bint eventual):
        cdef Reading r
        found = self.memory(1).value(&r, key, EVENTUAL if eventual else LINEARIZABLE)
        return None if found is NotImplemented else (found, r.mod_revision, r.roots.revision)

    def _direct_range(self, tuple of not None, uint8_t part, consistency, timeout):
        cdef uint8_t policy = self.policy if consistency is None else parse_policy(consistency)
        cdef Reading r
        check_timeout(timeout)
        rows = self.memory(RANGE_READS).rows(&r, of, part, policy)
        return None if rows is NotImplemented else (rows, r.roots.revision)

    def _direct_page(self, tree, of, uint8_t part, size_t limit, size_t max_bytes):
        if self.blocking and uses_gevent():
            time.sleep(0)
        cdef NodeMemory node = self._attachment.node
        page = node.page(tree, of, part, limit, max_bytes)
        return None if page is NotImplemented else page

    # ----------------------------------------------------------------------------------- writes
    cdef object write(self, bytes command, Result result, object timeout):
        return self.submit(self.request(WRITE, command, result, None, timeout))

    cdef object send_put(self, bytes key, bytes value, object timeout):
        return self.write(encode_put(key, value), REVISION, timeout)

    cdef object send(self, uint8_t op, bytes command, bytes key, object revision, object timeout):
        cdef Result result = EXISTED if op == DELETE or op == DELETE_IF else REVISION
        cdef Request request = self.request(WRITE, command, result, revision, timeout)
        request.key = key
        return self.submit(request)

    cdef int check_open(self) except -1:
        self._attachment.check_usable()
        return 0

    def _commit(self, write, timeout=None):
        # Unpack it as a plain tuple, because the attributes of a NamedTuple are slow.
        command, convert = <tuple>write
        return self.submit(self.request(WRITE, command, CONVERTED, convert, timeout))

    def _grant(self, ttl, timeout):
        return self.write(encode_grant(0, round(ttl * 1000)), NUMBER, timeout)

    def _revoke(self, uint64_t id, timeout):
        return self.write(encode_revoke(id), EXISTED, timeout)

    # ------------------------------------------------------------------------------ other calls
    def _read_page(self, str name, tuple args, decode, consistency, timeout):
        cdef Request request = self.request(CALL, pack((name, args)), ENCODED, decode, timeout)
        request.policy = self.policy if consistency is None else parse_policy(consistency)
        return self.submit(request)

    def _call(self, str name, *args, convert=None, consistency=None, timeout=None,
              str retry="always", bint blocking=False):
        cdef Request request = self.request(CALL, pack((name, args)), CONVERTED, convert, timeout)
        request.policy = self.policy if consistency is None else parse_policy(consistency)
        request.retry = ALWAYS if retry == "always" else NEVER if retry == "never" else IN_SESSION
        if unlikely(self._attachment.read_only) and request.retry != ALWAYS:
            raise self._attachment.read_only_error()
        return self._attachment.exchange(request) if blocking else self.submit(request)


cdef class StoreCalls(SharedCalls):
    def get(self, key, default=None, *, consistency=None, timeout=None):
        cdef uint8_t policy = LINEARIZABLE if consistency is None else parse_policy(consistency)
        cdef bytes k = text(key)
        cdef Reading r
        found = self.memory(1).value(&r, k, policy)
        if found is NotImplemented:
            return self.submit(self.read(k, VALUE, default, policy, timeout))
        return default if found is None else found

    def __getitem__(self, key):
        value = self.get_blocking(key, None, LINEARIZABLE)
        if value is None:
            raise KeyError(key)
        return value

    def __contains__(self, key):
        return self.get_blocking(key, None, LINEARIZABLE) is not None

    def __setitem__(self, key, value):
        self.send_put(text(key), text(value), None)

    def __delitem__(self, key):
        if not self.delete(key):
            raise KeyError(key)


cdef class EngineCalls(SharedCalls):
    def get(self, key, default=None, *, consistency=None, timeout=None):
        cdef bytes k = text(key)
        cdef uint8_t policy = self.policy if consistency is None else parse_policy(consistency)
        cdef Reading r
        found = self.memory(1).value(&r, k, policy)
        if found is NotImplemented:
            return self.submit(self.read(k, VALUE, default, policy, timeout))
        return done_future(self.channel().loop, default if found is None else found)

    def get_eventual(self, key, default=None):
        return self.get_blocking(key, default, EVENTUAL)


cdef inline int check_timeout(object timeout) except -1:
    if timeout is not None:
        microseconds(timeout)
    return 0


cdef bint is_key_list(object keys) noexcept:
    """Return whether `check_keys` would return an equal list."""
    if type(keys) is not list or len(<list>keys) > max_keys:
        return False
    for key in <list>keys:
        if type(key) is not bytes or len(<bytes>key) == 0:
            return False
    return True


cdef bytes pack(tuple call):
    return later.msgspec.msgpack.encode(call, enc_hook=encode_argument)


def encode_argument(value):
    return dengine._values.models.encode_argument(value)

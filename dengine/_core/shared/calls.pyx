"""The key-value calls of a shared Store or Engine.

They build the same commands as the unshared classes, and send them to the node's process. Each
call returns its result or, for an Engine, a future of it.
"""
from libc.stdint cimport uint8_t, uint64_t

from dengine._core.base.interfaces cimport EVENTUAL, LINEARIZABLE, MAX_COMMAND, MAX_KEY, unlikely
from dengine._core.calls.engine cimport (microseconds, parse_policy, running_loop,
                                         running_loop_marker)
from dengine._core.calls.future cimport done_future
from dengine._core.shared.cache cimport CachedValue, lookup, now_us
from dengine._core.shared.channel cimport Channel
from dengine._core.shared.pool cimport Pool
from dengine._core.shared.request cimport (ALWAYS, CONVERTED, ENTRY, EXISTED, IN_SESSION, NEVER,
                                           NUMBER, REVISION, VALUE, Request, Result)
from dengine._core.shared.wire cimport CALL, READ, WRITE
from dengine._core.store.batch cimport CREATED, Changes
from dengine._core.store.command cimport (IS_REVISION, encode_delete, encode_delete_if,
                                          encode_grant, encode_put, encode_put_if, encode_revoke,
                                          revision_of, text)

from msgspec import msgpack

from dengine._core.calls import writes
from dengine._model.outcomes import failure
from dengine._model.records import encode_model

cdef object pack = msgpack.Encoder(enc_hook=encode_model).encode


cdef class SharedCalls:
    """What a shared Store and a shared Engine have in common."""
    cdef object __weakref__
    cdef readonly Pool _attachment
    cdef bint blocking
    cdef uint8_t policy         # default read consistency
    cdef uint64_t timeout_us    # default
    cdef Channel last           # the most recently used one

    def __cinit__(self):
        self._attachment = Pool()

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

    # ------------------------------------------------------------------------------------ reads
    cdef Request read(self, bytes key, Result result, object default, uint8_t policy,
                      object timeout):
        # No key is that long, so a shorter one that is still too long is equally missing.
        cdef Request request = self.request(READ, key[:MAX_KEY + 1], result, default, timeout)
        request.policy = policy
        return request

    cdef object get_blocking(self, object key, object default, uint8_t policy):
        cdef bytes k = text(key)
        cdef CachedValue found = lookup(self._attachment.cache, k, policy == EVENTUAL)
        if found is None:
            return self._attachment.exchange(self.read(k, VALUE, default, policy, None))
        return default if found.value is None else found.value

    # ----------------------------------------------------------------------------------- writes
    cdef object write(self, bytes command, Result result, object timeout):
        return self.submit(self.request(WRITE, command, result, None, timeout))

    cdef object write_if(self, bytes command, Result result, bytes key, object revision,
                         object timeout):
        cdef Request request = self.request(WRITE, command, result, revision, timeout)
        request.key = key
        return self.submit(request)

    def put(self, key, value, *, if_revision=None, ttl=None, lease=None, fence=None, timeout=None):
        cdef bytes k = text(key)
        if ttl is not None or lease is not None or fence is not None:
            return self.commit(writes.put(key, value, if_revision, ttl, lease, fence),
                               timeout=timeout)
        if if_revision is None:
            return self.write(encode_put(k, text(value)), REVISION, timeout)
        command = encode_put_if(k, text(value), IS_REVISION, revision_of(if_revision))
        return self.write_if(command, REVISION, k, if_revision, timeout)

    def delete(self, key, *, if_revision=None, fence=None, timeout=None):
        cdef bytes k = text(key)
        if fence is not None:
            return self.commit(writes.delete(key, if_revision, fence), timeout=timeout)
        if if_revision is None:
            return self.write(encode_delete(k), EXISTED, timeout)
        command = encode_delete_if(k, IS_REVISION, revision_of(if_revision))
        return self.write_if(command, EXISTED, k, if_revision, timeout)

    def commit(self, write, *, timeout=None):
        return self.submit(self.request(WRITE, write.command, CONVERTED, write.result, timeout))

    def batch(self, *, if_revisions=None, fence=None, timeout=None):
        cdef SharedBatch b = Batch.__new__(Batch) if self.blocking else AsyncBatch.__new__(
            AsyncBatch)
        self._attachment.check_usable()
        b.calls = self
        b.large = True                          # a shared write needs cluster version 3 anyway
        b.timeout = timeout
        b.if_revisions = if_revisions
        b.fence = fence
        b.stage = CREATED
        return b

    def _grant(self, ttl, timeout):
        return self.write(encode_grant(0, round(ttl * 1000)), NUMBER, timeout)

    def _revoke(self, uint64_t id, timeout):
        return self.write(encode_revoke(id), EXISTED, timeout)

    # ------------------------------------------------------------------------------ other calls
    def _call(self, str name, *args, convert=None, consistency=None, timeout=None,
              str retry="always", bint blocking=False):
        cdef Request request = self.request(CALL, pack((name, args)), CONVERTED, convert, timeout)
        request.policy = self.policy if consistency is None else parse_policy(consistency)
        request.retry = ALWAYS if retry == "always" else NEVER if retry == "never" else IN_SESSION
        if unlikely(self._attachment.read_only) and request.retry != ALWAYS:
            raise self._attachment.read_only_error()
        return self._attachment.exchange(request) if blocking else self.submit(request)


cdef class StoreCalls(SharedCalls):
    def get(self, key, default=None):
        return self.get_blocking(key, default, LINEARIZABLE)

    def entry(self, key):
        return self.submit(self.read(text(key), ENTRY, None, LINEARIZABLE, None))

    def __getitem__(self, key):
        value = self.get_blocking(key, None, LINEARIZABLE)
        if value is None:
            raise KeyError(key)
        return value

    def __contains__(self, key):
        return self.get_blocking(key, None, LINEARIZABLE) is not None

    def __setitem__(self, key, value):
        self.write(encode_put(text(key), text(value)), REVISION, None)

    def __delitem__(self, key):
        if not self.delete(key):
            raise KeyError(key)


cdef class EngineCalls(SharedCalls):
    def get(self, key, default=None, *, consistency=None, timeout=None):
        cdef bytes k = text(key)
        cdef uint8_t policy = self.policy if consistency is None else parse_policy(consistency)
        cdef CachedValue found = lookup(self._attachment.cache, k, policy == EVENTUAL)
        if found is None:
            return self.submit(self.read(k, VALUE, default, policy, timeout))
        return done_future(self.channel().loop, default if found.value is None else found.value)

    def entry(self, key, *, consistency=None, timeout=None):
        cdef uint8_t policy = self.policy if consistency is None else parse_policy(consistency)
        return self.submit(self.read(text(key), ENTRY, None, policy, timeout))

    def get_eventual(self, key, default=None):
        return self.get_blocking(key, default, EVENTUAL)


cdef class SharedBatch(Changes):
    cdef SharedCalls calls
    cdef object timeout
    cdef object if_revisions    # None: unconditional
    cdef object fence           # None: no fencing token

    cdef object write(self, bytes command):
        if self.if_revisions is None and self.fence is None:
            return self.calls.write(command, REVISION, self.timeout)
        return self.calls.commit(writes.batch(command, self.if_revisions or {}, self.fence),
                                 timeout=self.timeout)


cdef class Batch(SharedBatch):
    def __enter__(self):
        self.begin()
        return self

    def __exit__(self, kind, error, trace):
        cdef bytes command = self.end()
        if kind is None and command is not None:
            self.revision = self.write(command)


cdef class AsyncBatch(SharedBatch):
    async def __aenter__(self):
        self.begin()
        return self

    async def __aexit__(self, kind, error, trace):
        cdef bytes command = self.end()
        if kind is None and command is not None:
            self.revision = await self.write(command)

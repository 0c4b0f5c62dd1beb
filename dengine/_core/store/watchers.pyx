"""Builds the events of watchers, and wakes those affected by a change. See watchers.pxd.

The subclasses in calls/watch implement the waiting.

Any thread may use a watcher. The garbage collector is off while the filters change or the history
is read, since a finalizer could end another watcher, or release the GIL to a thread that writes.
"""
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_GET_SIZE
from cpython.bytes cimport PyBytes_FromStringAndSize
from cpython.ref cimport PyObject

from dengine._core.base.interfaces cimport unlikely
from dengine._core.base.native cimport PyGC_Disable, PyGC_Enable
from dengine._core.store.history cimport (History, compare_key, row_after, row_before, value_after,
                                          value_before)
from dengine._core.store.scan cimport after, lower_of

from dengine._model.types import Change, Event
from dengine.errors import CompactedError, RequestError


cdef class Watcher:
    cdef int begin(self, Watchers registry, bytes key, bytes prefix, bytes start, bytes end,
                   uint8_t detail, object since) except -1:
        if registry.state is None or registry.state.history.limit == 0:
            raise RequestError("cannot watch because this node keeps no history of changes; set "
                               "watch.history_bytes above 0")
        self.done = registry.state.kv.revision if since is None else since
        cdef bint gc_was_enabled = PyGC_Disable()
        try:
            self.filter = registry.filter_of(key, prefix, start, end, detail)
        finally:
            if gc_was_enabled:
                PyGC_Enable()
        if self.filter.watchers == 0:
            self.filter.caught_up = self.done
        self.filter.watchers += 1
        self.registry = registry
        self.oldest = registry.state.history.base
        registry.state.history.listener = <PyObject *>registry
        registry.count += 1
        return 0

    cdef int end(self) except -1:
        cdef Watchers registry = self.registry
        if registry is None:
            return 0
        self.stop_waiting()
        self.registry = None
        registry.count -= 1
        if registry.count == 0 and registry.state is not None:
            registry.state.history.listener = NULL
        self.filter.watchers -= 1
        if self.filter.watchers:
            return 0
        cdef bint gc_was_enabled = PyGC_Disable()
        try:
            return registry.drop(self.filter)
        finally:
            if gc_was_enabled:
                PyGC_Enable()

    def __del__(self):
        self.end()

    cdef int wake(self) except -1:
        raise NotImplementedError

    cdef bint is_ahead(self) noexcept:
        return self.done > self.registry.state.kv.revision

    @property
    def revision(self):
        return max(self.done, self.registry.seen) if self.is_waiting else self.done

    cdef object take(self):
        cdef bint gc_was_enabled = PyGC_Disable()
        try:
            return self.find()
        finally:
            if gc_was_enabled:
                PyGC_Enable()

    cdef object find(self):
        cdef Watchers registry = self.registry
        cdef History history = registry.state.history
        cdef size_t searched = 0
        cdef const Edit *e
        cdef uint64_t revision
        cdef object event
        cdef bint in_backlog = False
        if self.is_waiting and registry.seen > self.done:
            self.done = registry.seen
            self.at = registry.at
        self.done = max(self.done, self.delivered)  # requesting an event consumes the previous one
        self.searching = False
        if unlikely(self.done < history.base) and self.done >= max(history.gap, self.oldest,
                                                                   self.filter.lost):
            in_backlog = seek_backlog(self.filter, self.done, &self.at)
            if not in_backlog:
                self.done = history.base - 1        # part of revision `base` may still be present
        elif unlikely(self.done < history.base):
            registry.compacted += 1
            raise CompactedError(
                f"changes after revision {self.done} have been compacted, and the history now "
                f"starts after {history.base}; read the keys again and watch from the revision of "
                "that read", history.base)
        if not in_backlog and not history.has(&self.at):
            history.seek(self.done, &self.at)
        while True:
            e = read_edit(history, self.filter, &self.at)
            if e == NULL:
                self.done = registry.state.kv.revision
                return None
            revision = e.revision
            if revision > self.done and matches(self.filter, e):
                event = registry.event(self.filter, &self.at)
                if event is not None:
                    self.done = revision - 1
                    self.delivered = revision
                    registry.delivered += 1
                    return event
                self.done = revision
                continue
            self.at.offset += e.size
            searched += e.size
            if searched > SEARCH_BYTES:
                self.done = max(self.done, revision - 1)
                self.searching = True
                return None

    cdef bint wait(self) except -1:
        cdef Watchers registry = self.registry
        if self.is_waiting:
            return True
        if (self.searching or self.done != registry.state.kv.revision
                or self.delivered > self.done):
            return False
        if registry.waiting == 0:
            registry.state.history.seek_end(&registry.at)
            registry.seen = self.done
        self.filter.waiting[self] = None
        self.is_waiting = True
        registry.waiting += 1
        # The latest changes have not been matched yet, so other waiting watchers may still have to
        # be woken for them, and the filter does not count as caught up.
        if registry.seen < self.done:
            return True
        if <size_t>len(self.filter.waiting) == self.filter.watchers:
            self.filter.caught_up = self.done
            registry.clear_backlog(self.filter)
        return True

    cdef int stop_waiting(self) except -1:
        if self.is_waiting:
            self.is_waiting = False
            self.registry.waiting -= 1
            self.filter.waiting.pop(self, None)
            if self.registry.seen > self.done:
                self.done = self.registry.seen
                self.at = self.registry.at
        return 0


cdef class Watchers(EvictionListener):
    def __cinit__(self):
        self.filters = {}
        self.index = {}
        self.lengths = {}
        self.sorted_lengths = []

    def count_native(self) -> int:
        """Return the number of open watchers, except for those of the etcd port."""
        cdef Filter filter
        return sum([filter.watchers for filter in self.filters.values() if filter.detail != ALL])

    # ------------------------------------------------------------------------------ notification
    cdef size_t notify(self) except? 0:
        cdef list woken = []
        cdef bint gc_was_enabled = PyGC_Disable()
        try:
            self.collect_woken(woken)
        finally:
            if gc_was_enabled:
                PyGC_Enable()
        return wake(woken)

    cdef int collect_woken(self, list woken) except -1:
        """Add the watchers affected by the changes since the last call to `woken`."""
        cdef History history = self.state.history
        cdef const Edit *e
        cdef Filter filter
        if history.base > self.seen:                # changes were evicted before being matched
            for filter in list(self.filters.values()):
                self.wake_filter(filter, 0, woken)
        else:
            if not history.has(&self.at):
                history.seek(self.seen, &self.at)
            while self.waiting:
                e = history.read(&self.at)
                if e == NULL:
                    break
                self.match_edit(e, woken)
                self.at.offset += e.size
        self.seen = self.state.kv.revision
        return 0

    cdef size_t wake_all(self) except? 0:
        cdef list woken = []
        cdef Filter filter
        for filter in list(self.filters.values()):
            self.wake_filter(filter, 0, woken)
        return wake(woken)

    cdef int match_edit(self, const Edit *e, list woken) except -1:
        """Find the watchers of an Edit's key by looking up the key and its prefixes."""
        cdef bytes key = PyBytes_FromStringAndSize(e.data, e.key_size)
        cdef Filter filter
        cdef size_t n
        cdef object found = self.index.get((key,))
        if found is not None:
            for filter in <list>found:
                self.wake_filter(filter, e.revision, woken)
        for n in self.sorted_lengths:
            if n > e.key_size:
                break
            found = self.index.get(key[:n])
            if found is not None:
                for filter in <list>found:
                    if filter.waiting and matches(filter, e):
                        self.wake_filter(filter, e.revision, woken)
        return 0

    cdef uint64_t seen_revision(self) noexcept:
        return self.seen if self.waiting == self.count else 0

    cdef int on_evict(self, uint64_t revision, bytes key, const Edit *e) except -1:
        cdef Filter filter
        cdef size_t n
        for filter in self.index.get((key,), ()):
            self.add_to_backlog(filter, revision, e)
        for n in self.sorted_lengths:
            if n > <size_t>len(key):
                break
            for filter in self.index.get(key[:n], ()):
                if filter.low <= key and (filter.high is None or key < filter.high):
                    self.add_to_backlog(filter, revision, e)
        return 0

    cdef int add_to_backlog(self, Filter filter, uint64_t revision, const Edit *e) except -1:
        """Keep an evicted change if a watcher may need it and it fits. Otherwise it is lost."""
        cdef size_t limit = min(self.state.history.limit // BACKLOG_SHARE,
                                <size_t>MAX_BACKLOG_BYTES)
        cdef bint is_needed = filter.lost <= filter.caught_up < revision
        if not is_needed or e == NULL or self.backlog_bytes + e.size > limit:
            filter.lost = revision
            return self.clear_backlog(filter)
        if filter.backlog is None:
            filter.backlog = bytearray()
        filter.backlog += PyBytes_FromStringAndSize(<const char *>e, e.size)
        self.backlog_bytes += e.size
        return 0

    cdef int clear_backlog(self, Filter filter) except -1:
        if filter.backlog is not None:
            self.backlog_bytes -= len(filter.backlog)
            filter.backlog = None
        return 0

    cdef int wake_filter(self, Filter filter, uint64_t revision, list woken) except -1:
        """Move the filter's waiting watchers to `woken`.

        They have missed nothing before `revision` or, if that is 0, nothing up to `seen`.
        """
        cdef dict waiting = filter.waiting
        cdef Watcher w
        if not waiting:
            return 0
        filter.waiting = {}
        for w in waiting:
            if not w.is_waiting:                    # another thread stopped its wait meanwhile
                continue
            # This watcher had read the change before it began to wait, so it goes on waiting.
            if revision and revision <= w.done:
                filter.waiting[w] = None
                continue
            w.is_waiting = False
            self.waiting -= 1
            w.done = max(w.done, revision - 1 if revision else self.seen)
            w.at = self.at
            woken.append(w)
        return 0

    # ------------------------------------------------------------------------------ filters
    cdef Filter filter_of(self, bytes key, bytes prefix, bytes start, bytes end, uint8_t detail):
        """Return the existing filter for these arguments, or create one."""
        cdef bytes low = key if key is not None else max(prefix, start)
        cdef bytes high = key + b"\0" if key is not None else lower_of(end, after(prefix))
        cdef tuple name = (low, high, key is not None, detail)
        cdef Filter filter = self.filters.get(name)
        cdef bytes common
        if filter is not None:
            return filter
        filter = Filter.__new__(Filter)
        filter.low = low
        filter.high = high
        filter.detail = detail
        filter.single = key is not None
        filter.waiting = {}
        if key is not None:
            filter.anchor = key
            self.index.setdefault((key,), []).append(filter)
        else:
            common = common_prefix(low, high)
            filter.anchor = clip_anchor(prefix if len(prefix) > len(common) else common)
            if filter.anchor not in self.index:
                self.index[filter.anchor] = []
                n = len(filter.anchor)
                self.lengths[n] = self.lengths.get(n, 0) + 1
                self.sorted_lengths = sorted(self.lengths)
            self.index[filter.anchor].append(filter)
        self.filters[name] = filter
        return filter

    cdef int drop(self, Filter filter) except -1:
        cdef object index_key = (filter.anchor,) if filter.single else filter.anchor
        cdef list others = [f for f in self.index[index_key] if f is not filter]
        del self.filters[filter.low, filter.high, filter.single, filter.detail]
        self.clear_backlog(filter)
        if self.cached_filter is filter:
            self.cached_event = self.cached_filter = None
        # The index gets a new list, because a caller may be iterating over the old one.
        if others:
            self.index[index_key] = others
            return 0
        del self.index[index_key]
        if not filter.single:
            n = len(filter.anchor)
            self.lengths[n] -= 1
            if self.lengths[n] == 0:
                del self.lengths[n]
                self.sorted_lengths = sorted(self.lengths)
        return 0

    # ------------------------------------------------------------------------------ events
    cdef object event(self, Filter filter, Position *at):
        """Build the event for the revision at `at`, and advance `at` past that revision.

        Return None if the matching keys have no net change.
        """
        cdef History history = self.state.history
        cdef const Edit *e
        cdef uint64_t revision
        cdef Position begin = at[0]
        cdef dict edits
        cdef list changes
        if self.cached_filter is filter and (self.cached_at.chunk == at.chunk
                                             and self.cached_at.offset == at.offset):
            at[0] = self.cached_end
            return self.cached_event
        edits = {}
        changes = []
        e = read_edit(history, filter, at)
        revision = e.revision
        while e != NULL and e.revision == revision:
            if matches(filter, e) and filter.detail == ALL:
                before = row_before(e)
                after_row = row_after(e)
                key = (before or after_row)[0]
                changes.append((key, edits.setdefault(key, before), after_row))
            elif matches(filter, e):
                key = PyBytes_FromStringAndSize(e.data, e.key_size)
                value = None
                if e.value_size >= 0:
                    value = PyBytes_FromStringAndSize(value_after(e), e.value_size)
                if key in edits:                    # keep the first old value and the last new one
                    before, _, existed = edits[key]
                    edits[key] = before, value, existed
                else:
                    before = None
                    if filter.detail == BOTH and e.before_size >= 0:
                        before = PyBytes_FromStringAndSize(value_before(e), e.before_size)
                    edits[key] = before, value, e.before_size >= 0
            at.offset += e.size
            e = read_edit(history, filter, at)
        if filter.detail == ALL:
            edits = {}
        for key, (before, value, existed) in edits.items():
            if value is not None or existed:
                # Bypass Change(...), whose Python code could let other threads run.
                changes.append(tuple.__new__(Change, (key, value, revision, before)))
        self.cached_event = tuple.__new__(Event, (revision, tuple(changes))) if changes else None
        # An event from a backlog is not cached, because the backlog reuses its offsets.
        self.cached_filter = None if begin.chunk == BACKLOG else filter
        self.cached_at = begin
        self.cached_end = at[0]
        return self.cached_event


cdef const Edit *backlog_edit(Filter filter, size_t offset) noexcept:
    """Return the Edit at this offset, or NULL at the end."""
    if filter.backlog is None or offset >= <size_t>PyByteArray_GET_SIZE(filter.backlog):
        return NULL
    return <const Edit *>(PyByteArray_AS_STRING(filter.backlog) + offset)


cdef bint seek_backlog(Filter filter, uint64_t revision, Position *to) noexcept:
    """Move `to` to the first Edit after `revision` in the backlog. Return False if it has none."""
    cdef size_t offset = 0
    cdef const Edit *e
    while (e := backlog_edit(filter, offset)) != NULL:
        if e.revision > revision:
            to[0] = Position(BACKLOG, offset)
            return True
        offset += e.size
    return False


cdef inline const Edit *read_edit(History history, Filter filter, Position *at) noexcept:
    """Like `History.read`, where the filter's backlog comes before the oldest chunk."""
    cdef const Edit *e
    if unlikely(at.chunk == BACKLOG):
        if (e := backlog_edit(filter, at.offset)) != NULL:
            return e
        at[0] = Position(history.first, 0)
    return history.read(at)


cdef size_t wake(list woken) except? 0:
    cdef Watcher w
    for w in woken:
        w.wake()
    return len(woken)


cdef bint matches(Filter filter, const Edit *e) noexcept:
    return compare_key(e, filter.low) >= 0 and (filter.high is None
                                                or compare_key(e, filter.high) < 0)


cdef bytes common_prefix(bytes low, bytes high):
    """Return the common prefix of both bounds, which all keys between them share."""
    cdef Py_ssize_t n = 0
    if high is None:
        return b""
    while n < min(len(low), len(high)) and low[n] == high[n]:
        n += 1
    return low[:n]


cdef bytes clip_anchor(bytes anchor):
    """Clip a long anchor to a power of two, so that a change needs few prefix lookups."""
    cdef Py_ssize_t n = EXACT_ANCHOR_BYTES
    if len(anchor) <= n:
        return anchor
    while 2 * n <= len(anchor):
        n *= 2
    return anchor[:n]

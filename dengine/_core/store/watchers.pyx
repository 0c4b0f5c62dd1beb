"""Watchers: which changes each one is given, and when it is woken. See watchers.pxd.

It knows keys and revisions; it does not know how a watcher waits, nor who reads its events.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.ref cimport PyObject
from libc.string cimport memcmp

from dengine._core.base.interfaces cimport unlikely
from dengine._core.store.history cimport History, row_after, row_before, value_after, value_before
from dengine._core.store.scan cimport after, lower_of

from dengine._core.base.interfaces import Change, Event
from dengine.errors import CompactedError, RequestError

cdef extern from "Python.h":
    int PyGC_Disable()
    int PyGC_Enable()


cdef class Watcher:
    cdef int begin(self, Watchers all, bytes key, bytes prefix, bytes start, bytes end,
                   uint8_t gives, object since) except -1:
        if all.machine is None or all.machine.history.limit == 0:
            raise RequestError("this node keeps no history of its changes, so nobody can watch "
                               "them: nothing was changed; set watch.history_bytes above 0")
        self.done = all.machine.kv.revision if since is None else since
        self.filter = all.filter_of(key, prefix, start, end, gives)
        self.filter.watchers += 1
        self.all = all
        self.oldest = all.machine.history.base
        all.machine.history.follower = <PyObject *>all
        all.count += 1
        return 0

    cdef int end(self) except -1:
        cdef Watchers all = self.all
        if all is None:
            return 0
        self.give_up()
        self.all = None
        all.count -= 1
        if all.count == 0 and all.machine is not None:
            all.machine.history.follower = NULL
        self.filter.watchers -= 1
        if self.filter.watchers == 0:
            all.drop(self.filter)
        return 0

    def __del__(self):
        self.end()

    cdef int wake(self) except -1:
        raise NotImplementedError

    cdef bint ahead(self) noexcept:
        return self.done > self.all.machine.kv.revision

    cdef object take(self):
        cdef bint collects = PyGC_Disable()     # a finalizer would let another thread change things
        try:
            return self.find()
        finally:
            if collects:
                PyGC_Enable()

    cdef object find(self):
        cdef Watchers all = self.all
        cdef History history = all.machine.history
        cdef size_t searched = 0
        cdef const Edit *e
        cdef uint64_t revision
        cdef object event
        if self.waits and all.seen > self.done:
            self.done = all.seen
            self.at = all.at
        self.done = max(self.done, self.given)      # whoever asks for the next one has this one
        self.searching = False
        if unlikely(self.done < history.base) and self.done >= max(history.gap, self.oldest,
                                                                   self.filter.lost):
            self.done = history.base - 1            # a part of revision `base` may still be there
        elif unlikely(self.done < history.base):
            all.compacted += 1
            raise CompactedError(
                f"the changes after revision {self.done} are not all there any more, only those "
                f"after {history.base}: nothing else was changed; read the keys again, and watch "
                "from the revision of that read", history.base)
        if not history.has(&self.at):
            history.seek(self.done, &self.at)
        while True:
            e = history.read(&self.at)
            if e == NULL:
                self.done = all.machine.kv.revision
                return None
            revision = e.revision
            if revision > self.done and fits(self.filter, e):
                event = all.event(self.filter, &self.at)
                if event is not None:
                    self.done = revision - 1
                    self.given = revision
                    all.given += 1
                    return event
                self.done = revision
                continue
            searched += e.size
            if searched > SEARCHED:
                self.done = max(self.done, revision - 1)
                self.searching = True
                return None
            self.at.offset += e.size

    cdef bint wait(self) except -1:
        cdef Watchers all = self.all
        if self.waits:
            return True
        if self.searching or self.done != all.machine.kv.revision or self.given > self.done:
            return False
        if all.waiting == 0:
            all.machine.history.seek_end(&all.at)
            all.seen = self.done
        self.filter.waiting[self] = None
        self.waits = True
        all.waiting += 1
        return True

    cdef int give_up(self) except -1:
        if self.waits:
            self.waits = False
            self.all.waiting -= 1
            self.filter.waiting.pop(self, None)
            if self.all.seen > self.done:
                self.done = self.all.seen
                self.at = self.all.at
        return 0


cdef class Watchers(Follower):
    def __cinit__(self):
        self.filters = {}
        self.places = {}
        self.lengths = {}
        self.ascending = []

    # ------------------------------------------------------------------------------ in the turn
    cdef size_t tell(self) except? 0:
        cdef list woken = []
        cdef bint collects = PyGC_Disable()         # as in `take`
        try:
            self.look(woken)
        finally:
            if collects:
                PyGC_Enable()
        return wake(woken)

    cdef int look(self, list woken) except -1:
        """Finds whom the changes since the last time concern."""
        cdef History history = self.machine.history
        cdef const Edit *e
        cdef Filter filter
        if history.base > self.seen:                # something went that nobody was told of
            for filter in list(self.filters.values()):
                self.gather(filter, 0, woken)
        else:
            if not history.has(&self.at):
                history.seek(self.seen, &self.at)
            while self.waiting:
                e = history.read(&self.at)
                if e == NULL:
                    break
                self.concern(e, woken)
                self.at.offset += e.size
        self.seen = self.machine.kv.revision
        return 0

    cdef size_t wake_all(self) except? 0:
        cdef list woken = []
        cdef Filter filter
        for filter in list(self.filters.values()):
            self.gather(filter, 0, woken)
        return wake(woken)

    cdef int concern(self, const Edit *e, list woken) except -1:
        """Finds the watchers of a key by its hash, and by those of what it begins with."""
        cdef bytes key = PyBytes_FromStringAndSize(e.data, e.key_size)
        cdef Filter filter
        cdef size_t n
        cdef object found = self.places.get((key,))
        if found is not None:
            for filter in <list>found:
                self.gather(filter, e.revision, woken)
        for n in self.ascending:
            if n > e.key_size:
                break
            found = self.places.get(key[:n])
            if found is not None:
                for filter in <list>found:
                    if filter.waiting and fits(filter, e):
                        self.gather(filter, e.revision, woken)
        return 0

    cdef uint64_t needs(self) noexcept:
        return self.seen if self.waiting == self.count else 0

    cdef int lose(self, uint64_t revision, bytes key) except -1:
        cdef Filter filter
        cdef size_t n
        for filter in self.places.get((key,), ()):
            filter.lost = revision
        for n in self.ascending:
            if n > <size_t>len(key):
                break
            for filter in self.places.get(key[:n], ()):
                if filter.low <= key and (filter.high is None or key < filter.high):
                    filter.lost = revision
        return 0

    cdef int gather(self, Filter filter, uint64_t revision, list woken) except -1:
        """Those with this filter wait no more. They have missed nothing before `revision`; 0: up to
        `seen`."""
        cdef dict waiting = filter.waiting
        cdef Watcher w
        if not waiting:
            return 0
        filter.waiting = {}
        for w in waiting:
            if not w.waits:                         # it gave up meanwhile, in another thread
                continue
            if revision and revision <= w.done:     # it had read this before it began to wait
                filter.waiting[w] = None
                continue
            w.waits = False
            self.waiting -= 1
            w.done = max(w.done, revision - 1 if revision else self.seen)
            w.at = self.at
            woken.append(w)
        return 0

    # ------------------------------------------------------------------------------ filters
    cdef Filter filter_of(self, bytes key, bytes prefix, bytes start, bytes end, uint8_t gives):
        """The one that others have already, or a new one."""
        cdef bytes low = key if key is not None else max(prefix, start)
        cdef bytes high = key + b"\0" if key is not None else lower_of(end, after(prefix))
        cdef tuple name = (low, high, key is not None, gives)
        cdef Filter filter = self.filters.get(name)
        cdef bytes common
        if filter is not None:
            return filter
        filter = Filter.__new__(Filter)
        filter.low = low
        filter.high = high
        filter.gives = gives
        filter.single = key is not None
        filter.waiting = {}
        if key is not None:
            filter.anchor = key
            self.places.setdefault((key,), []).append(filter)
        else:
            common = shared(low, high)
            filter.anchor = clipped(prefix if len(prefix) > len(common) else common)
            if filter.anchor not in self.places:
                self.places[filter.anchor] = []
                n = len(filter.anchor)
                self.lengths[n] = self.lengths.get(n, 0) + 1
                self.ascending = sorted(self.lengths)
            self.places[filter.anchor].append(filter)
        self.filters[name] = filter
        return filter

    cdef int drop(self, Filter filter) except -1:
        cdef object place = (filter.anchor,) if filter.single else filter.anchor
        cdef list others = [f for f in self.places[place] if f is not filter]
        del self.filters[filter.low, filter.high, filter.single, filter.gives]
        if self.made_of is filter:
            self.made = self.made_of = None
        if others:                              # a new list: somebody may go through the old one
            self.places[place] = others
            return 0
        del self.places[place]
        if not filter.single:
            n = len(filter.anchor)
            self.lengths[n] -= 1
            if self.lengths[n] == 0:
                del self.lengths[n]
                self.ascending = sorted(self.lengths)
        return 0

    # ------------------------------------------------------------------------------ events
    cdef object event(self, Filter filter, Spot *at):
        """What fits of the revision that the Edit at this spot is of; the spot moves behind it.
        None: all is as it was before."""
        cdef History history = self.machine.history
        cdef const Edit *e
        cdef uint64_t revision
        cdef Spot begin = at[0]
        cdef dict edits
        cdef list changes
        if self.made_of is filter and (self.made_at.piece == at.piece
                                       and self.made_at.offset == at.offset):
            at[0] = self.made_end
            return self.made
        edits, changes = {}, []
        e = history.read(at)
        revision = e.revision
        while e != NULL and e.revision == revision:
            if fits(filter, e) and filter.gives == ALL:
                before = row_before(e)
                after_it = row_after(e)
                key = (before or after_it)[0]
                changes.append((key, edits.setdefault(key, before), after_it))
            elif fits(filter, e):
                key = PyBytes_FromStringAndSize(e.data, e.key_size)
                value = None
                if e.value_size >= 0:
                    value = PyBytes_FromStringAndSize(value_after(e), e.value_size)
                if key in edits:                    # from before the first to after the last
                    edits[key] = edits[key][0], value, edits[key][2]
                else:
                    before = None
                    if filter.gives == BOTH and e.before_size >= 0:
                        before = PyBytes_FromStringAndSize(value_before(e), e.before_size)
                    edits[key] = before, value, e.before_size >= 0
            at.offset += e.size
            e = history.read(at)
        if filter.gives == ALL:
            edits = {}
        for key, (before, value, existed) in edits.items():
            if value is not None or existed:
                # as Change(…) does, but for its line of Python, in which other threads could run
                changes.append(tuple.__new__(Change, (key, value, revision, before)))
        self.made = tuple.__new__(Event, (revision, tuple(changes))) if changes else None
        self.made_of = filter
        self.made_at = begin
        self.made_end = at[0]
        return self.made


cdef size_t wake(list woken) except? 0:
    cdef Watcher w
    for w in woken:
        w.wake()
    return len(woken)


cdef bint fits(Filter filter, const Edit *e) noexcept:
    return order(e, filter.low) >= 0 and (filter.high is None or order(e, filter.high) < 0)


cdef int order(const Edit *e, bytes key) noexcept:
    """Below 0, 0, above 0: of the Edit's key and this one."""
    cdef size_t n = PyBytes_GET_SIZE(key)
    cdef int c = memcmp(e.data, PyBytes_AS_STRING(key), min(n, <size_t>e.key_size))
    return c if c != 0 else (e.key_size > n) - (e.key_size < n)


cdef bytes shared(bytes low, bytes high):
    """What both begin with, and so all between them."""
    cdef Py_ssize_t n = 0
    if high is None:
        return b""
    while n < min(len(low), len(high)) and low[n] == high[n]:
        n += 1
    return low[:n]


cdef bytes clipped(bytes anchor):
    """Long ones have few lengths, so that a change looks for few."""
    cdef Py_ssize_t n = EXACT
    if len(anchor) <= n:
        return anchor
    while 2 * n <= len(anchor):
        n *= 2
    return anchor[:n]

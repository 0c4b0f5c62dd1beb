"""The replicated table of access tokens. See tokens.pxd."""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport uint32_t

from dengine._core.base.fields cimport Reader, read_from, take_bytes, take_u32
from dengine._core.base.interfaces cimport CONFLICT, MISSING, OK

from dengine._core.base.digest import hashed
from dengine.errors import FormatError


@cython.final
cdef class Tokens:
    def __cinit__(self):
        self.records = {}

    cdef int change(self, uint8_t mode, bytes name, bytes record) except -1:
        cdef bytes before = self.records.get(name)
        cdef dict records
        if mode == SWAP:
            if before is None:
                return MISSING
            if record[:TOKEN_DIGEST] != digest_of(before):
                return CONFLICT
            record = record[TOKEN_DIGEST:]
        if before is None and (mode == REPLACE or not record):
            return MISSING
        if before is not None and mode == CREATE and record and record != before:
            return CONFLICT
        records = dict(self.records)
        if record:
            records[name] = record
        else:
            del records[name]
        self.records = records
        self.size += PyBytes_GET_SIZE(record) - (0 if before is None else PyBytes_GET_SIZE(before))
        return OK

    cdef bytes encode(self):
        cdef list parts = []
        cdef bytes part
        for pair in sorted(self.records.items()):
            for part in pair:
                parts.append(len(part).to_bytes(4, "little"))
                parts.append(part)
        return b"".join(parts)


cdef bytes digest_of(bytes record):
    return hashed(record, TOKEN_DIGEST)


cdef Tokens tokens_from(list pieces):
    cdef Tokens tokens = Tokens()
    cdef bytes all = b"".join(pieces)
    cdef bytes name, record
    cdef Reader r
    read_from(&r, PyBytes_AS_STRING(all), PyBytes_GET_SIZE(all))
    while r.at != r.end:
        name = part_of(&r)
        record = part_of(&r)
        if r.bad or name in tokens.records:
            raise FormatError("the snapshot contains a truncated or duplicate token; use the "
                              "dengine version that wrote it, or a later one")
        tokens.records[name] = record
        tokens.size += PyBytes_GET_SIZE(record)
    return tokens


cdef bytes part_of(Reader *r):
    cdef uint32_t n = take_u32(r)
    cdef const char *p = take_bytes(r, n)
    return b"" if p == NULL else p[:n]

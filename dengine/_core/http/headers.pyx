"""Parsers for the Host, Accept, If-Match and If-None-Match headers. See headers.pxd.

A value has two representations, each with its own ETag: at revision 17, "17" for JSON and "017" for
the raw bytes. Caches therefore never confuse the two, and a client that parses the ETag as a number
(as dengine's does) gets the revision either way. The weak form, which a compressing proxy makes of
an ETag, names the same revision, so If-Match accepts it too.
"""
import re

from libc.stdint cimport uint8_t
from libc.string cimport memchr, memcpy

from dengine._core.http.response cimport CONFLICTED, NONE, NOT_CHANGED

cdef extern from "<ctype.h>" nogil:
    int isxdigit(int c)

cdef extern from "<arpa/inet.h>" nogil:
    enum:
        AF_INET6
        INET6_ADDRSTRLEN
    int inet_pton(int family, const char *text, void *address)

TAG = rb'(?:W/)?"([\x21\x23-\x7e\x80-\xff]*)"'
one_tag = re.compile(TAG)
tags = re.compile(rb'[ \t,]*%b(?:[ \t]*,[ \t,]*%b)*[ \t,]*' % (TAG, TAG))
weight = re.compile(rb";[ \t]*[qQ]=([01](?:\.[0-9]{0,3})?)[ \t]*(?:;|$)")
MAX_RANGES = 64     # maximum media ranges examined in an Accept header


cdef uint8_t in_name[256]       # characters allowed in a host name or IPv4 address
for code in range(128):
    in_name[<int>code] = chr(code).isalnum() or chr(code) in "-._~%!$&'()*+,;="


# --------------------------------------------------------------------------------------- Host
cdef bint is_valid_host(const char *p, size_t n) noexcept nogil:
    cdef size_t i = 0
    cdef const char *end
    if n and p[0] == c'[':
        end = <const char *>memchr(p, c']', n)
        if end == NULL or not is_ipv6(p + 1, end - p - 1):
            return False
        for i in range(1, <size_t>(end - p)):
            if in_name[<uint8_t>p[i]] == 0 and p[i] != c':':
                return False
        i = end - p + 1
    else:
        while i < n and in_name[<uint8_t>p[i]]:
            if p[i] == c'%' and not (n - i > 2 and isxdigit(<uint8_t>p[i + 1])
                                     and isxdigit(<uint8_t>p[i + 2])):
                return False
            i += 1
    if i < n and p[i] == c':':
        i += 1
        while i < n and c'0' <= p[i] <= c'9':
            i += 1
    return i == n


cdef bint is_ipv6(const char *p, size_t n) noexcept nogil:
    """Return whether this is an IPv6 address, optionally followed by % and a zone."""
    cdef char text[INET6_ADDRSTRLEN]
    cdef uint8_t address[16]
    cdef const char *zone = <const char *>memchr(p, c'%', n)
    if zone != NULL:
        n = zone - p
    if n >= sizeof(text):
        return False
    memcpy(text, p, n)
    text[n] = 0
    return inet_pton(AF_INET6, text, address) == 1


# ------------------------------------------------------------------------------------- Accept
cpdef bint prefers(bytes accept, bytes wanted) except -1:
    """Each type gets the quality of the most specific matching range (RFC 9110, 12.5.1). Ties go to
    the more specific range, then to the earlier one. If neither is acceptable, JSON is used."""
    cdef dict best = {}
    cdef int position, specificity
    if accept == wanted:
        return True
    for position, part in enumerate(accept.lower().split(b",", MAX_RANGES)[:MAX_RANGES]):
        media = part.partition(b";")[0].strip()
        quality = weight.search(part)
        q = 1.0 if quality is None else float(quality[1])
        for name in (wanted, b"application/json"):
            specificity = (3 if media == name else 2 if media == b"application/*"
                           else 1 if media == b"*/*" else 0)
            if specificity and specificity > best.get(name, (0, 0))[1]:
                best[name] = q, specificity, -position
    rank = best.get(wanted, (0.0,))
    return rank[0] > 0 and rank > best.get(b"application/json", (0.0,))


# --------------------------------------------------------------------------------- conditions
cdef int check_preconditions(bytes match, bytes none_match, uint64_t revision, bint raw) except -1:
    """Malformed ETag lists are ignored. If-Match accepts either ETag of the revision."""
    if match is not None and match != b"*" and tags.fullmatch(match):
        if not any(number_of(tag) == revision for tag in one_tag.findall(match)):
            return CONFLICTED
    if none_match is not None:
        etag = b"0%d" % revision if raw else b"%d" % revision
        if none_match == b"*" or tags.fullmatch(none_match) and etag in one_tag.findall(none_match):
            return NOT_CHANGED
    return NONE


cdef uint64_t if_match_revision(bytes match) except? 0:
    if not tags.fullmatch(match):
        return 0
    revisions = {number_of(tag) for tag in one_tag.findall(match)}
    return revisions.pop() if len(revisions) == 1 else 0


cdef uint64_t number_of(bytes tag) except? 0:
    """Return the revision in an ETag, or 0 if it is not a dengine ETag."""
    return int(tag) if tag.isdigit() and len(tag) <= 18 else 0

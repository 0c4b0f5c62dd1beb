/* Unkeyed, one-shot BLAKE2b (RFC 7693). Little-endian only, like the rest of dengine. */
#pragma once
#include <stdint.h>
#include <string.h>

#define BLAKE2B_BLOCK 128

static const uint64_t blake2b_iv[8] = {
    0x6a09e667f3bcc908, 0xbb67ae8584caa73b, 0x3c6ef372fe94f82b, 0xa54ff53a5f1d36f1,
    0x510e527fade682d1, 0x9b05688c2b3e6c1f, 0x1f83d9abfb41bd6b, 0x5be0cd19137e2179};

static inline uint64_t blake2b_rotr(uint64_t x, int n) { return x >> n | x << (64 - n); }

/* The RFC's mixing function G, applied to state words a, b, c and d. */
#define MIX(a, b, c, d, x, y) do { \
    a += b + (x); d = blake2b_rotr(d ^ a, 32); c += d; b = blake2b_rotr(b ^ c, 24); \
    a += b + (y); d = blake2b_rotr(d ^ a, 16); c += d; b = blake2b_rotr(b ^ c, 63); } while (0)

/* One round. The arguments are that round's permutation of the message words. */
#define ROUND(i0, i1, i2, i3, i4, i5, i6, i7, i8, i9, i10, i11, i12, i13, i14, i15) do { \
    MIX(v0, v4, v8,  v12, m[i0],  m[i1]);  MIX(v1, v5, v9,  v13, m[i2],  m[i3]); \
    MIX(v2, v6, v10, v14, m[i4],  m[i5]);  MIX(v3, v7, v11, v15, m[i6],  m[i7]); \
    MIX(v0, v5, v10, v15, m[i8],  m[i9]);  MIX(v1, v6, v11, v12, m[i10], m[i11]); \
    MIX(v2, v7, v8,  v13, m[i12], m[i13]); MIX(v3, v4, v9,  v14, m[i14], m[i15]); } while (0)

/* Compresses one block into h. `count` is the total bytes hashed including it, below 2^64. */
static void blake2b_block(uint64_t *h, const uint8_t *block, uint64_t count, int last) {
    const uint64_t *iv = blake2b_iv;
    uint64_t v0 = h[0], v1 = h[1], v2 = h[2], v3 = h[3], v4 = h[4], v5 = h[5], v6 = h[6], v7 = h[7];
    uint64_t v8 = iv[0], v9 = iv[1], v10 = iv[2], v11 = iv[3];
    uint64_t v12 = iv[4] ^ count, v13 = iv[5], v14 = last ? ~iv[6] : iv[6], v15 = iv[7];
    uint64_t m[16];
    memcpy(m, block, BLAKE2B_BLOCK);
    ROUND(0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15);
    ROUND(14, 10, 4, 8, 9, 15, 13, 6, 1, 12, 0, 2, 11, 7, 5, 3);
    ROUND(11, 8, 12, 0, 5, 2, 15, 13, 10, 14, 3, 6, 7, 1, 9, 4);
    ROUND(7, 9, 3, 1, 13, 12, 11, 14, 2, 6, 5, 10, 4, 0, 15, 8);
    ROUND(9, 0, 5, 7, 2, 4, 10, 15, 14, 1, 11, 12, 6, 8, 3, 13);
    ROUND(2, 12, 6, 10, 0, 11, 8, 3, 4, 13, 7, 5, 15, 14, 1, 9);
    ROUND(12, 5, 1, 15, 14, 13, 4, 10, 0, 7, 6, 3, 9, 2, 8, 11);
    ROUND(13, 11, 7, 14, 12, 1, 3, 9, 5, 0, 15, 4, 8, 6, 2, 10);
    ROUND(6, 15, 14, 9, 11, 3, 0, 8, 12, 2, 13, 7, 1, 4, 10, 5);
    ROUND(10, 2, 8, 4, 7, 6, 1, 5, 15, 11, 9, 14, 3, 12, 13, 0);
    ROUND(0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15);
    ROUND(14, 10, 4, 8, 9, 15, 13, 6, 1, 12, 0, 2, 11, 7, 5, 3);
    h[0] ^= v0 ^ v8;  h[1] ^= v1 ^ v9;  h[2] ^= v2 ^ v10; h[3] ^= v3 ^ v11;
    h[4] ^= v4 ^ v12; h[5] ^= v5 ^ v13; h[6] ^= v6 ^ v14; h[7] ^= v7 ^ v15;
}

#undef ROUND
#undef MIX

/* Hashes n bytes at p and writes a digest of `size` bytes (1 to 64) to `out`. */
static void blake2b(uint8_t *out, size_t size, const uint8_t *p, size_t n) {
    uint64_t h[8];
    uint8_t rest[BLAKE2B_BLOCK] = {0};
    size_t at = 0;
    memcpy(h, blake2b_iv, sizeof(h));
    h[0] ^= 0x01010000 ^ size;
    for (; n - at > BLAKE2B_BLOCK; at += BLAKE2B_BLOCK)
        blake2b_block(h, p + at, at + BLAKE2B_BLOCK, 0);
    if (n > at)
        memcpy(rest, p + at, n - at);
    blake2b_block(h, rest, n, 1);
    memcpy(out, h, size);
}

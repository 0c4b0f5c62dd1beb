/* Hardware and software implementations of CRC-32C.
 *
 * A checksum is a reflected polynomial over GF(2): bit 31 is x^0. The CRC instruction consumes
 * 8 bytes with a latency of 3 cycles and a throughput of one per cycle, so long inputs are
 * processed as three interleaved streams. A carry-less multiplication then shifts each stream's
 * checksum over the length of the streams that follow it. A CPU that lacks it, such as that of a
 * Raspberry Pi 4, uses one stream.
 */
#pragma once
#include <stddef.h>
#include <stdint.h>
#include <string.h>
#include "system.h"

#define CRC32C_POLYNOMIAL 0x82F63B78u
#define CRC32C_LONG 1024    /* bytes per stream; combining the three costs 4 % */
#define CRC32C_SHORT 64     /* bytes per stream for records of a few hundred bytes */

enum { CRC32C_TABLES, CRC32C_ONE_STREAM, CRC32C_THREE_STREAMS };
typedef struct { uint32_t one, two; } crc32c_shift;     /* shift over one or two streams */

static uint32_t crc32c_table[8][256];
static crc32c_shift crc32c_long, crc32c_short;

#if defined(__x86_64__)
#include <immintrin.h>
#define CRC32C_SERIAL __attribute__((target("sse4.2")))
#define CRC32C_HARDWARE __attribute__((target("sse4.2,pclmul")))
#define CRC32C_STEP8(crc, word) ((uint32_t)_mm_crc32_u64(crc, word))
#define CRC32C_STEP1(crc, byte) _mm_crc32_u8(crc, byte)
#define CRC32C_MULTIPLY(a, b) ((uint64_t)_mm_cvtsi128_si64( \
    _mm_clmulepi64_si128(_mm_cvtsi32_si128((int)(a)), _mm_cvtsi32_si128((int)(b)), 0)))
static int crc32c_supported(void) {
    if (!__builtin_cpu_supports("sse4.2"))
        return CRC32C_TABLES;
    return __builtin_cpu_supports("pclmul") ? CRC32C_THREE_STREAMS : CRC32C_ONE_STREAM;
}
#elif defined(__aarch64__) && !defined(__AARCH64EB__)
#include <arm_acle.h>
#include <arm_neon.h>
#define CRC32C_STEP8(crc, word) __crc32cd(crc, word)
#define CRC32C_STEP1(crc, byte) __crc32cb(crc, byte)
#define CRC32C_MULTIPLY(a, b) ((uint64_t)vmull_p64((poly64_t)(a), (poly64_t)(b)))
#ifdef __APPLE__            /* all of Apple's processors have these instructions */
#define CRC32C_SERIAL
#define CRC32C_HARDWARE
static int crc32c_supported(void) { return CRC32C_THREE_STREAMS; }
#else
#include <asm/hwcap.h>
#include <sys/auxv.h>
#define CRC32C_SERIAL __attribute__((target("+crc")))
#define CRC32C_HARDWARE __attribute__((target("+crc+crypto")))
static int crc32c_supported(void) {
    if (!(getauxval(AT_HWCAP) & HWCAP_CRC32))
        return CRC32C_TABLES;
    return getauxval(AT_HWCAP) & HWCAP_PMULL ? CRC32C_THREE_STREAMS : CRC32C_ONE_STREAM;
}
#endif
#else
static int crc32c_supported(void) { return CRC32C_TABLES; }
#endif

static inline uint64_t crc32c_word(const uint8_t *p) {
    uint64_t word;
    memcpy(&word, p, 8);
    return le64toh(word);
}

/* Slicing-by-8 software implementation. Gives the same result on every CPU. */
static uint32_t crc32c_portable(const void *data, size_t n, uint32_t seed) {
    const uint8_t *p = data;
    uint32_t crc = ~seed;
    for (; n >= 8; p += 8, n -= 8) {
        uint64_t word = crc32c_word(p) ^ crc;
        crc = 0;
        for (int i = 0; i < 8; i++)
            crc ^= crc32c_table[7 - i][(uint8_t)(word >> (8 * i))];
    }
    for (; n; p++, n--)
        crc = (crc >> 8) ^ crc32c_table[0][(uint8_t)(crc ^ *p)];
    return ~crc;
}

#ifdef CRC32C_HARDWARE
CRC32C_SERIAL static inline uint32_t crc32c_serial(const void *data, size_t n, uint32_t seed) {
    const uint8_t *p = data;
    uint32_t crc = ~seed;
#pragma GCC unroll 4
    for (; n >= 8; p += 8, n -= 8)
        crc = CRC32C_STEP8(crc, crc32c_word(p));
    for (; n; p++, n--)
        crc = CRC32C_STEP1(crc, *p);
    return ~crc;
}

CRC32C_HARDWARE static inline uint32_t
crc32c_three(uint32_t crc, const uint8_t *p, size_t stream, crc32c_shift shift) {
    uint32_t second = 0, third = 0;
#pragma GCC unroll 8
    for (size_t i = 0; i < stream; i += 8) {
        crc = CRC32C_STEP8(crc, crc32c_word(p + i));
        second = CRC32C_STEP8(second, crc32c_word(p + stream + i));
        third = CRC32C_STEP8(third, crc32c_word(p + 2 * stream + i));
    }
    /* An extra CRC step reduces the 63-bit products. It multiplies by x^33, which crc32c_power
     * compensates for. */
    uint64_t moved = CRC32C_MULTIPLY(crc, shift.two) ^ CRC32C_MULTIPLY(second, shift.one);
    return CRC32C_STEP8(0, moved) ^ third;
}

CRC32C_HARDWARE static uint32_t crc32c_hardware(const void *data, size_t n, uint32_t seed) {
    const uint8_t *p = data;
    uint32_t crc = ~seed;
    for (; n >= 3 * CRC32C_LONG; p += 3 * CRC32C_LONG, n -= 3 * CRC32C_LONG)
        crc = crc32c_three(crc, p, CRC32C_LONG, crc32c_long);
    for (; n >= 3 * CRC32C_SHORT; p += 3 * CRC32C_SHORT, n -= 3 * CRC32C_SHORT)
        crc = crc32c_three(crc, p, CRC32C_SHORT, crc32c_short);
    return crc32c_serial(p, n, ~crc);
}
#else
#define crc32c_serial crc32c_portable
#define crc32c_hardware crc32c_portable
#endif

static uint32_t crc32c_times_x(uint32_t a) { return (a >> 1) ^ (CRC32C_POLYNOMIAL & -(a & 1)); }

/* Returns the multiplier that shifts a checksum over `bytes` zeros: x^(8 bytes - 33). */
static uint32_t crc32c_power(size_t bytes) {
    uint32_t a = 1u << 31;
    for (size_t n = 8 * bytes - 33; n; n--)
        a = crc32c_times_x(a);
    return a;
}

typedef uint32_t (*crc32c_function)(const void *, size_t, uint32_t);

/* Builds the tables. Call once, before anything else. */
static void crc32c_init(void) {
    for (uint32_t byte = 0; byte < 256; byte++) {
        uint32_t crc = byte;
        for (int bit = 0; bit < 8; bit++)
            crc = crc32c_times_x(crc);
        crc32c_table[0][byte] = crc;
    }
    for (int k = 1; k < 8; k++)
        for (int byte = 0; byte < 256; byte++) {
            uint32_t crc = crc32c_table[k - 1][byte];
            crc32c_table[k][byte] = (crc >> 8) ^ crc32c_table[0][crc & 255];
        }
    crc32c_long = (crc32c_shift){crc32c_power(CRC32C_LONG), crc32c_power(2 * CRC32C_LONG)};
    crc32c_short = (crc32c_shift){crc32c_power(CRC32C_SHORT), crc32c_power(2 * CRC32C_SHORT)};
}

/* Returns the fastest implementation that this CPU has, among those up to `most`. */
static crc32c_function crc32c_choose(int most) {
    crc32c_function all[] = {crc32c_portable, crc32c_serial, crc32c_hardware};
    return all[most < crc32c_supported() ? most : crc32c_supported()];
}

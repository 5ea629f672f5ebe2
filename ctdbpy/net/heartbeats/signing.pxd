# SPDX-License-Identifier: GPL-3.0-or-later
# Signed heartbeats, as the guard's loop uses them: without Python and without allocating memory.

from libc.stdint cimport uint8_t, uint32_t
from libcpp cimport bool as cbool

cdef extern from "<openssl/evp.h>" nogil:
    ctypedef struct EVP_MAC_CTX:
        pass

cdef enum:
    # Bytes of the heartbeat before the signature.
    SIGNED_BYTES = 64
    SIGNATURE_BYTES = 16
    KEYS = 3
    SECRET_BYTES = 32
    # Algorithms, as heartbeats number them.
    BLAKE2S = 0
    AES_CMAC = 1
    ALGORITHMS = 2
    # Results of `check`.
    SIGNED = 0
    UNSIGNED = 1
    UNKNOWN_KEY = 2
    FORGED = 3

cdef packed struct KeyEntry:
    uint32_t id
    uint8_t secret[SECRET_BYTES]

cdef class Keyring:
    cdef uint32_t count
    cdef KeyEntry keys[KEYS]
    # NULL for an algorithm that OpenSSL does not offer.
    cdef EVP_MAC_CTX *contexts[ALGORITHMS]

    cdef cbool c_set(self, const KeyEntry *entries, uint32_t count) noexcept nogil
    cdef cbool has(self, uint8_t algorithm) noexcept nogil
    cdef cbool can_sign(self) noexcept nogil
    cdef uint32_t signing_key_id(self) noexcept nogil
    cdef void sign(self, uint8_t algorithm, const char *heartbeat, char *signature) noexcept nogil
    cdef uint8_t check(self, uint8_t algorithm, uint32_t id, const char *data, size_t n) noexcept nogil

# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# distutils: libraries = crypto
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Signatures of heartbeats: 16 bytes of keyed BLAKE2s, or of AES-256-CMAC in FIPS mode, computed by OpenSSL.

The MAC contexts are created when the guard starts, so that neither signing nor a new key allocates memory.
That rules out OpenSSL's HMAC, which allocates for each message.

Source: RFC 7693, EVP_MAC-BLAKE2(7); NIST SP 800-38B, EVP_MAC-CMAC(7).
"""

from libc.stdint cimport uint8_t, uint32_t
from libcpp cimport bool as cbool

cdef extern from "<openssl/evp.h>" nogil:
    ctypedef struct EVP_MAC:
        pass
    ctypedef struct OSSL_PARAM:
        pass
    EVP_MAC *EVP_MAC_fetch(void *library, const char *algorithm, const char *properties)
    void EVP_MAC_free(EVP_MAC *mac)
    EVP_MAC_CTX *EVP_MAC_CTX_new(EVP_MAC *mac)
    void EVP_MAC_CTX_free(EVP_MAC_CTX *context)
    int EVP_MAC_init(EVP_MAC_CTX *context, const unsigned char *key, size_t key_bytes,
                     const OSSL_PARAM *parameters)
    int EVP_MAC_update(EVP_MAC_CTX *context, const unsigned char *data, size_t n)
    int EVP_MAC_final(EVP_MAC_CTX *context, unsigned char *out, size_t *out_bytes, size_t capacity)

cdef extern from "<openssl/params.h>" nogil:
    OSSL_PARAM OSSL_PARAM_construct_size_t(const char *name, size_t *value)
    OSSL_PARAM OSSL_PARAM_construct_utf8_string(const char *name, char *value, size_t n)
    OSSL_PARAM OSSL_PARAM_construct_end()

cdef extern from "<openssl/crypto.h>" nogil:
    int CRYPTO_memcmp(const void *one, const void *other, size_t n)
    void OPENSSL_cleanse(void *memory, size_t n)

cdef extern from "<openssl/err.h>" nogil:
    void ERR_clear_error()


cdef class Keyring:
    """The keys for heartbeats. The first one signs, all are accepted."""

    def __cinit__(self, bint fips_only):
        cdef size_t size = SIGNATURE_BYTES
        cdef char *cipher = b"AES-256-CBC"
        if not fips_only:
            self.contexts[BLAKE2S] = new_mac(b"BLAKE2SMAC", OSSL_PARAM_construct_size_t(b"size", &size))
        self.contexts[AES_CMAC] = new_mac(b"CMAC", OSSL_PARAM_construct_utf8_string(b"cipher", cipher, 0))

    def __dealloc__(self):
        cdef uint32_t i
        OPENSSL_cleanse(self.keys, sizeof(self.keys))
        for i in range(ALGORITHMS):
            EVP_MAC_CTX_free(self.contexts[i])

    cdef cbool c_set(self, const KeyEntry *entries, uint32_t count) noexcept nogil:
        """Use these keys from now on. False if there are too many, or OpenSSL cannot use them."""
        cdef uint32_t i
        self.count = 0
        OPENSSL_cleanse(self.keys, sizeof(self.keys))
        if count > KEYS or (count and not self.can_sign()):
            return False
        for i in range(count):
            self.keys[i] = entries[i]
        self.count = count
        return True

    cdef cbool has(self, uint8_t algorithm) noexcept nogil:
        return algorithm < ALGORITHMS and self.contexts[algorithm] != NULL

    cdef cbool can_sign(self) noexcept nogil:
        return self.has(BLAKE2S) or self.has(AES_CMAC)

    cdef uint32_t signing_key_id(self) noexcept nogil:
        """The id of the key that signs; 0 if there is none."""
        return self.keys[0].id if self.count else 0

    cdef void sign(self, uint8_t algorithm, const char *heartbeat, char *signature) noexcept nogil:
        """Write the signature of a heartbeat."""
        if self.has(algorithm):
            compute(self.contexts[algorithm], &self.keys[0], heartbeat, SIGNED_BYTES, signature)

    cdef uint8_t check(self, uint8_t algorithm, uint32_t id, const char *data, size_t n) noexcept nogil:
        """Verify a datagram's signature with key `id`: SIGNED, UNSIGNED, UNKNOWN_KEY or FORGED.

        A signature by an algorithm that this host lacks counts as none.
        """
        cdef char expected[SIGNATURE_BYTES]
        cdef uint32_t i
        if id == 0 or n < SIGNED_BYTES + SIGNATURE_BYTES or not self.has(algorithm):
            return UNSIGNED
        for i in range(self.count):
            if self.keys[i].id == id:
                if not compute(self.contexts[algorithm], &self.keys[i], data, n, expected):
                    return FORGED
                return FORGED if CRYPTO_memcmp(expected, data + SIGNED_BYTES, SIGNATURE_BYTES) else SIGNED
        return UNKNOWN_KEY


cdef EVP_MAC_CTX *new_mac(const char *name, OSSL_PARAM parameter) noexcept:
    """A context that has allocated all its memory. NULL if OpenSSL does not offer the algorithm."""
    cdef EVP_MAC *mac = EVP_MAC_fetch(NULL, name, NULL)
    cdef EVP_MAC_CTX *context = EVP_MAC_CTX_new(mac) if mac != NULL else NULL
    cdef OSSL_PARAM[2] parameters
    cdef bytes unused_key = bytes(SECRET_BYTES)
    EVP_MAC_free(mac)
    parameters[0] = parameter
    parameters[1] = OSSL_PARAM_construct_end()
    if context != NULL and EVP_MAC_init(context, unused_key, SECRET_BYTES, parameters):
        return context
    EVP_MAC_CTX_free(context)
    ERR_clear_error()
    return NULL


cdef cbool compute(EVP_MAC_CTX *context, const KeyEntry *key, const char *data, size_t n,
                   char *signature) noexcept nogil:
    """Compute a datagram's signature. It also covers any bytes after it, which a later release may send."""
    cdef size_t size, end = SIGNED_BYTES + SIGNATURE_BYTES
    return (EVP_MAC_init(context, key.secret, SECRET_BYTES, NULL)
            and EVP_MAC_update(context, <const unsigned char *>data, SIGNED_BYTES)
            and (n <= end or EVP_MAC_update(context, <const unsigned char *>data + end, n - end))
            and EVP_MAC_final(context, <unsigned char *>signature, &size, SIGNATURE_BYTES))

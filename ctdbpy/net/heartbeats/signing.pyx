# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# distutils: libraries = crypto
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Signatures of heartbeats: 16 bytes of keyed BLAKE2s, computed by OpenSSL.

The MAC contexts are created when the guard starts, so that neither signing nor a new key allocates memory.

Source: BLAKE2 as in RFC 7693; EVP_MAC-BLAKE2(7). Python's `hashlib.blake2s` gives the same signatures.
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
    OSSL_PARAM OSSL_PARAM_construct_end()

cdef extern from "<openssl/crypto.h>" nogil:
    int CRYPTO_memcmp(const void *one, const void *other, size_t n)


cdef class Keyring:
    """The keys for heartbeats. The first one signs, all are accepted."""

    def __cinit__(self):
        cdef EVP_MAC *mac = EVP_MAC_fetch(NULL, b"BLAKE2SMAC", NULL)
        cdef size_t size = SIGNATURE_BYTES
        cdef OSSL_PARAM[2] parameters
        cdef uint32_t i
        self.count = 0
        if mac == NULL:
            # An OpenSSL that allows only FIPS algorithms. `c_set` then refuses all keys.
            return
        parameters[0] = OSSL_PARAM_construct_size_t(b"size", &size)
        parameters[1] = OSSL_PARAM_construct_end()
        for i in range(KEYS):
            self.contexts[i] = EVP_MAC_CTX_new(mac)
            if self.contexts[i] != NULL:
                EVP_MAC_init(self.contexts[i], b"unused key", 10, parameters)
        EVP_MAC_free(mac)

    def __dealloc__(self):
        cdef uint32_t i
        for i in range(KEYS):
            EVP_MAC_CTX_free(self.contexts[i])

    cdef cbool c_set(self, const KeyEntry *entries, uint32_t count) noexcept nogil:
        """Use these keys from now on. False if there are too many, or OpenSSL cannot use them."""
        cdef uint32_t i
        self.count = 0
        if count > KEYS:
            return False
        for i in range(count):
            if self.contexts[i] == NULL \
                    or not EVP_MAC_init(self.contexts[i], entries[i].secret, SECRET_BYTES, NULL):
                return False
            self.ids[i] = entries[i].id
        self.count = count
        return True

    cdef cbool can_sign(self) noexcept nogil:
        """False if OpenSSL has no BLAKE2s."""
        return self.contexts[0] != NULL

    cdef uint32_t signing_key_id(self) noexcept nogil:
        """The id of the key that signs; 0 if there is none."""
        return self.ids[0] if self.count else 0

    cdef void sign(self, const char *heartbeat, char *signature) noexcept nogil:
        """Write the signature of a heartbeat."""
        cdef size_t size
        EVP_MAC_init(self.contexts[0], NULL, 0, NULL)
        EVP_MAC_update(self.contexts[0], <const unsigned char *>heartbeat, SIGNED_BYTES)
        EVP_MAC_final(self.contexts[0], <unsigned char *>signature, &size, SIGNATURE_BYTES)

    cdef uint8_t check(self, uint32_t id, const char *data, size_t n) noexcept nogil:
        """Verify a datagram's signature with key `id`: SIGNED, UNSIGNED, UNKNOWN_KEY or FORGED.

        The signature also covers any bytes after it, which a later release may send.
        """
        cdef unsigned char expected[SIGNATURE_BYTES]
        cdef size_t size, end = SIGNED_BYTES + SIGNATURE_BYTES
        cdef EVP_MAC_CTX *context = NULL
        cdef uint32_t i
        if id == 0 or n < end:
            return UNSIGNED
        for i in range(self.count):
            if self.ids[i] == id:
                context = self.contexts[i]
                break
        if context == NULL:
            return UNKNOWN_KEY
        if not (EVP_MAC_init(context, NULL, 0, NULL)
                and EVP_MAC_update(context, <const unsigned char *>data, SIGNED_BYTES)
                and (n == end or EVP_MAC_update(context, <const unsigned char *>data + end, n - end))
                and EVP_MAC_final(context, expected, &size, SIGNATURE_BYTES)):
            return FORGED
        return SIGNED if CRYPTO_memcmp(expected, data + SIGNED_BYTES, SIGNATURE_BYTES) == 0 else FORGED

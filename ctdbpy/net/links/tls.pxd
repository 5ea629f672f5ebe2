# SPDX-License-Identifier: GPL-3.0-or-later
# TLS 1.3 with a pre-shared key, as the poller uses it after the handshake: without Python and sockets.
# Other modules call these functions through the compiled module, so that only it needs libssl.

from libc.stdint cimport uint64_t
from libcpp cimport bool as cbool

cdef extern from "<openssl/ssl.h>" nogil:
    ctypedef struct SSL:
        pass

cdef enum:
    # As in wire/cluster_keys.py.
    ID_LENGTH = 8
    SECRET_BYTES = 32
    KEYS_MAX = 3
    # The longest identity is "ID FROM TO next" with two numbers of 32 bits.
    IDENTITY_BYTES = 48

cdef enum:
    # Results of `tls_decrypt`.
    TLS_NEEDS_MORE = 0
    TLS_CLOSED = -1
    TLS_BROKEN = -2

cdef struct Key:
    char id[ID_LENGTH + 1]
    unsigned char secret[SECRET_BYTES]

cdef struct Tls:
    SSL *ssl
    # Received bytes that OpenSSL has not read yet.
    const char *input
    size_t input_bytes
    # OpenSSL has tried to read beyond the input.
    cbool needs_input
    # Encrypted bytes that have not been sent yet: from `out_start` to `out_end`.
    char *out
    size_t out_start, out_end, out_capacity
    # close_notify has been queued.
    cbool is_closed
    # Records encrypted with the current key, and the limit per key.
    uint64_t records
    uint64_t records_per_key
    # -- only for the handshake
    Key keys[KEYS_MAX]
    int number_of_keys
    # The key that both ends use, as an index; -1 for none yet.
    int key_index
    unsigned int own_pnn, peer_pnn
    char identity[IDENTITY_BYTES]
    # This connection replaces one direction of an established link.
    cbool is_replacement
    int fault

# Set the input. It must stay valid until `tls_decrypt` has returned 0 or less.
cdef void tls_feed(Tls *tls, const char *data, size_t n) noexcept nogil
# Decrypt one record into a buffer of n bytes. Returns its length, or one of the results above.
cdef ssize_t tls_decrypt(Tls *tls, char *buffer, size_t n) noexcept nogil
# Encrypt n bytes, to be sent from `tls_unsent`. False if that is impossible.
cdef cbool tls_encrypt(Tls *tls, const char *data, size_t n) noexcept nogil
# The encrypted bytes that wait to be sent. `tls_sent` removes the first n of them.
cdef size_t tls_unsent(Tls *tls, char **data) noexcept nogil
cdef void tls_sent(Tls *tls, size_t n) noexcept nogil
# Append close_notify to the unsent bytes.
cdef void tls_close(Tls *tls) noexcept nogil
cdef void tls_free(Tls *tls) noexcept nogil

cdef class TlsConnection:
    cdef Tls *tls
    cdef readonly bint is_established
    # Transfer the state to the caller, which must release it with `tls_free`.
    cdef Tls *detach(self) except NULL
    cdef Tls *require_tls(self) except NULL
    cdef make_error(self, int reason)

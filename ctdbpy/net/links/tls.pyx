# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# distutils: libraries = ssl crypto
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""TLS 1.3 between two nodes that have the same cluster key, without sockets: bytes in, bytes out.

The key is an external PSK, so there are no certificates to expire. X25519 provides forward secrecy, or P-256
in FIPS mode. The PSK identity is `ID FROM TO`: the key id and both pnns. A node accepts it only from FROM's
address and only if it is TO, which prevents reflection attacks.

`TlsConnection` performs the handshake. Afterwards the poller uses the functions of tls.pxd.
"""

from libc.stdint cimport uint64_t
from libc.stdio cimport snprintf
from libc.stdlib cimport calloc, free, realloc
from libc.string cimport memcmp, memcpy, strlen
from libcpp cimport bool as cbool

from ctdbpy.errors import HostError

cdef extern from "<openssl/ssl.h>" nogil:
    ctypedef struct SSL_CTX:
        pass
    ctypedef struct SSL_METHOD:
        pass
    ctypedef struct SSL_SESSION:
        pass
    ctypedef struct SSL_CIPHER:
        pass
    ctypedef struct EVP_MD:
        pass
    ctypedef struct BIO:
        pass
    ctypedef struct BIO_METHOD:
        pass
    ctypedef int (*use_session)(SSL *, const EVP_MD *, const unsigned char **, size_t *,
                                SSL_SESSION **) noexcept
    ctypedef int (*find_session)(SSL *, const unsigned char *, size_t, SSL_SESSION **) noexcept

    const SSL_METHOD *TLS_client_method()
    const SSL_METHOD *TLS_server_method()
    SSL_CTX *SSL_CTX_new(const SSL_METHOD *method)
    void SSL_CTX_free(SSL_CTX *ctx)
    int SSL_CTX_set_min_proto_version(SSL_CTX *ctx, int version)
    int SSL_CTX_set_max_proto_version(SSL_CTX *ctx, int version)
    int SSL_CTX_set_ciphersuites(SSL_CTX *ctx, const char *names)
    int SSL_CTX_set1_groups_list(SSL_CTX *ctx, const char *names)
    int SSL_CTX_set_num_tickets(SSL_CTX *ctx, size_t number)
    long SSL_CTX_set_session_cache_mode(SSL_CTX *ctx, long mode)
    void SSL_CTX_set_verify(SSL_CTX *ctx, int mode, void *callback)
    void SSL_CTX_set_psk_use_session_callback(SSL_CTX *ctx, use_session callback)
    void SSL_CTX_set_psk_find_session_callback(SSL_CTX *ctx, find_session callback)
    int TLS1_3_VERSION, SSL_SESS_CACHE_OFF, SSL_VERIFY_PEER, SSL_KEY_UPDATE_NOT_REQUESTED
    int SSL_ERROR_WANT_READ, SSL_RECEIVED_SHUTDOWN, SSL_R_BINDER_DOES_NOT_VERIFY, SSL_R_NO_SUITABLE_KEY_SHARE
    int SSL_R_SSLV3_ALERT_HANDSHAKE_FAILURE, SSL_R_SSLV3_ALERT_ILLEGAL_PARAMETER
    int SSL_R_TLSV1_ALERT_DECRYPT_ERROR, SSL_R_TLSV1_ALERT_UNKNOWN_PSK_IDENTITY

    SSL *SSL_new(SSL_CTX *ctx)
    void SSL_free(SSL *ssl)
    int SSL_set_app_data(SSL *ssl, void *data)
    void *SSL_get_app_data(const SSL *ssl)
    void SSL_set_bio(SSL *ssl, BIO *reading, BIO *writing)
    void SSL_set_connect_state(SSL *ssl)
    void SSL_set_accept_state(SSL *ssl)
    int SSL_do_handshake(SSL *ssl)
    int SSL_session_reused(const SSL *ssl)
    int SSL_get_error(const SSL *ssl, int result)
    int SSL_read_ex(SSL *ssl, void *data, size_t n, size_t *got)
    int SSL_write_ex(SSL *ssl, const void *data, size_t n, size_t *written)
    int SSL_get_shutdown(const SSL *ssl)
    int SSL_key_update(SSL *ssl, int kind)
    int SSL_shutdown(SSL *ssl)

    const SSL_CIPHER *SSL_CIPHER_find(SSL *ssl, const unsigned char *name)
    SSL_SESSION *SSL_SESSION_new()
    void SSL_SESSION_free(SSL_SESSION *session)
    int SSL_SESSION_set1_master_key(SSL_SESSION *session, const unsigned char *data, size_t n)
    int SSL_SESSION_set_cipher(SSL_SESSION *session, const SSL_CIPHER *cipher)
    int SSL_SESSION_set_protocol_version(SSL_SESSION *session, int version)

cdef extern from "<openssl/bio.h>" nogil:
    ctypedef int (*write_bytes)(BIO *, const char *, size_t, size_t *) noexcept
    ctypedef int (*read_bytes)(BIO *, char *, size_t, size_t *) noexcept
    ctypedef long (*command)(BIO *, int, long, void *) noexcept
    int BIO_TYPE_SOURCE_SINK, BIO_CTRL_FLUSH
    BIO_METHOD *BIO_meth_new(int kind, const char *name)
    int BIO_meth_set_write_ex(BIO_METHOD *method, write_bytes function)
    int BIO_meth_set_read_ex(BIO_METHOD *method, read_bytes function)
    int BIO_meth_set_ctrl(BIO_METHOD *method, command function)
    BIO *BIO_new(const BIO_METHOD *method)
    void BIO_set_data(BIO *bio, void *data)
    void *BIO_get_data(BIO *bio)
    void BIO_set_init(BIO *bio, int init)
    void BIO_set_retry_read(BIO *bio)
    void BIO_clear_retry_flags(BIO *bio)

cdef extern from "<openssl/err.h>" nogil:
    void ERR_clear_error()
    unsigned long ERR_peek_error()
    int ERR_GET_REASON(unsigned long error)

cdef extern from "<openssl/crypto.h>" nogil:
    void OPENSSL_cleanse(void *data, size_t n)

cdef enum:
    # The largest record of TLS.
    RECORD_BYTES = 16384
    FAULT_NO_KEY = 1     # no PSK was offered
    FAULT_KEY = 2        # this node does not have that key
    FAULT_NODES = 3      # the key is known, but the pnns do not match

# RFC 8446, 5.5: one AES-GCM key may encrypt at most 2^24.5 records.
RECORDS_PER_KEY = 1 << 24

# Wire value of TLS_AES_128_GCM_SHA256.
cdef const unsigned char *SUITE = b"\x13\x01"
cdef SSL_CTX *client_context = NULL
cdef SSL_CTX *server_context = NULL
cdef BIO_METHOD *bio_method = NULL


class HandshakeError(HostError):
    """The peer did not authenticate as the expected node.

    is_key_unknown: the peer lacks this key, but may have another of this node's keys.
    """

    def __init__(self, text, *, is_key_unknown=False):
        super().__init__(text)
        self.is_key_unknown = is_key_unknown


# -- what OpenSSL calls ------------------------------------------------------------------------------


cdef int bio_read(BIO *bio, char *buffer, size_t n, size_t *got) noexcept nogil:
    cdef Tls *tls = <Tls *>BIO_get_data(bio)
    got[0] = min(n, tls.input_bytes)
    if got[0] == 0:
        tls.needs_input = True
        BIO_set_retry_read(bio)
        return 0
    BIO_clear_retry_flags(bio)
    memcpy(buffer, tls.input, got[0])
    tls.input += got[0]
    tls.input_bytes -= got[0]
    return 1


cdef int bio_write(BIO *bio, const char *data, size_t n, size_t *written) noexcept nogil:
    cdef Tls *tls = <Tls *>BIO_get_data(bio)
    cdef size_t capacity = tls.out_capacity
    cdef char *bigger
    BIO_clear_retry_flags(bio)
    written[0] = 0
    while capacity - tls.out_end < n:
        capacity = max(2 * capacity, <size_t>RECORD_BYTES)
    if capacity != tls.out_capacity:
        bigger = <char *>realloc(tls.out, capacity)
        if bigger == NULL:
            return 0
        tls.out = bigger
        tls.out_capacity = capacity
    memcpy(tls.out + tls.out_end, data, n)
    tls.out_end += n
    written[0] = n
    return 1


cdef long bio_command(BIO *bio, int what, long number, void *data) noexcept nogil:
    return 1 if what == BIO_CTRL_FLUSH else 0


cdef SSL_SESSION *session_of(SSL *ssl, Key *key) noexcept nogil:
    """Wrap a key in an SSL_SESSION, as OpenSSL's PSK callbacks require. NULL if memory runs out."""
    cdef SSL_SESSION *session = SSL_SESSION_new()
    if session != NULL and not (
        SSL_SESSION_set1_master_key(session, key.secret, SECRET_BYTES)
        and SSL_SESSION_set_cipher(session, SSL_CIPHER_find(ssl, SUITE))
        and SSL_SESSION_set_protocol_version(session, TLS1_3_VERSION)
    ):
        SSL_SESSION_free(session)
        return NULL
    return session


cdef int offer_key(SSL *ssl, const EVP_MD *md, const unsigned char **identity, size_t *n,
                   SSL_SESSION **session) noexcept nogil:
    """Client callback: supply the PSK and its identity."""
    cdef Tls *tls = <Tls *>SSL_get_app_data(ssl)
    session[0] = session_of(ssl, &tls.keys[0])
    identity[0] = <const unsigned char *>tls.identity
    n[0] = strlen(tls.identity)
    return session[0] != NULL


cdef int find_key(SSL *ssl, const unsigned char *identity, size_t n, SSL_SESSION **session) noexcept nogil:
    """Server callback: look up the client's PSK. If there is none, OpenSSL refuses the client."""
    cdef Tls *tls = <Tls *>SSL_get_app_data(ssl)
    cdef char expected[IDENTITY_BYTES]
    cdef int i, length, is_replacement
    session[0] = NULL
    # This is also called for the second hello of a client that begins with another curve.
    tls.key_index = -1
    tls.fault = FAULT_KEY
    for i in range(tls.number_of_keys):
        for is_replacement in range(2):
            length = snprintf(expected, IDENTITY_BYTES, b"%s %u %u%s", tls.keys[i].id, tls.peer_pnn,
                              tls.own_pnn, b" next" if is_replacement else b"")
            if <size_t>length == n and memcmp(expected, identity, n) == 0:
                tls.key_index = i
                tls.is_replacement = is_replacement
                tls.fault = 0
                session[0] = session_of(ssl, &tls.keys[i])
                return session[0] != NULL
        if n > ID_LENGTH and memcmp(tls.keys[i].id, identity, ID_LENGTH) == 0:
            tls.fault = FAULT_NODES
    return 1


cdef SSL_CTX *new_context(const SSL_METHOD *method) except NULL:
    cdef SSL_CTX *ctx = SSL_CTX_new(method)
    if ctx == NULL or not (
        SSL_CTX_set_min_proto_version(ctx, TLS1_3_VERSION)
        and SSL_CTX_set_max_proto_version(ctx, TLS1_3_VERSION)
        and SSL_CTX_set_ciphersuites(ctx, b"TLS_AES_128_GCM_SHA256")
        # OpenSSL refuses a list with a group that it lacks, such as X25519 in FIPS mode.
        and (SSL_CTX_set1_groups_list(ctx, b"X25519:P-256") or SSL_CTX_set1_groups_list(ctx, b"P-256"))
        and SSL_CTX_set_num_tickets(ctx, 0)
    ):
        SSL_CTX_free(ctx)
        raise HostError("cannot make secure links: OpenSSL here has no TLS 1.3 with AES-128-GCM and P-256")
    ERR_clear_error()
    SSL_CTX_set_session_cache_mode(ctx, SSL_SESS_CACHE_OFF)
    SSL_CTX_set_psk_use_session_callback(ctx, offer_key)
    SSL_CTX_set_psk_find_session_callback(ctx, find_key)
    return ctx


cdef int init_contexts() except -1:
    global client_context, server_context, bio_method
    if bio_method != NULL:
        return 0
    if client_context == NULL:
        client_context = new_context(TLS_client_method())
        # No certificate is trusted. So a server without the key cannot use one instead.
        SSL_CTX_set_verify(client_context, SSL_VERIFY_PEER, NULL)
    if server_context == NULL:
        server_context = new_context(TLS_server_method())
    bio_method = BIO_meth_new(BIO_TYPE_SOURCE_SINK, b"node link")
    if bio_method == NULL:
        raise MemoryError
    BIO_meth_set_read_ex(bio_method, bio_read)
    BIO_meth_set_write_ex(bio_method, bio_write)
    BIO_meth_set_ctrl(bio_method, bio_command)
    return 0


# -- after the handshake, without Python ---------------------------------------------------------------


cdef void tls_feed(Tls *tls, const char *data, size_t n) noexcept nogil:
    tls.needs_input = False
    tls.input = data
    tls.input_bytes = n


cdef ssize_t tls_decrypt(Tls *tls, char *buffer, size_t n) noexcept nogil:
    cdef size_t got = 0
    # OpenSSL does not read ahead, so it has nothing buffered once the input is consumed.
    if tls.input_bytes == 0:
        return TLS_NEEDS_MORE
    if SSL_read_ex(tls.ssl, buffer, n, &got):
        return <ssize_t>got
    # SSL_get_error would also see errors that other OpenSSL users left in this thread's queue.
    if tls.needs_input:
        return TLS_NEEDS_MORE
    return TLS_CLOSED if SSL_get_shutdown(tls.ssl) & SSL_RECEIVED_SHUTDOWN else TLS_BROKEN


cdef cbool tls_encrypt(Tls *tls, const char *data, size_t n) noexcept nogil:
    cdef size_t written = 0
    if tls.records >= tls.records_per_key:
        SSL_key_update(tls.ssl, SSL_KEY_UPDATE_NOT_REQUESTED)
        tls.records = 0
    tls.records += (n + RECORD_BYTES - 1) // RECORD_BYTES
    return SSL_write_ex(tls.ssl, data, n, &written) and written == n


cdef size_t tls_unsent(Tls *tls, char **data) noexcept nogil:
    data[0] = tls.out + tls.out_start
    return tls.out_end - tls.out_start


cdef void tls_sent(Tls *tls, size_t n) noexcept nogil:
    tls.out_start += n
    if tls.out_start == tls.out_end:
        tls.out_start = tls.out_end = 0


cdef void tls_close(Tls *tls) noexcept nogil:
    if not tls.is_closed:
        tls.is_closed = True
        SSL_shutdown(tls.ssl)


cdef void tls_free(Tls *tls) noexcept nogil:
    if tls == NULL:
        return
    SSL_free(tls.ssl)
    # The error queue is per thread. Do not leave our errors to its next user.
    ERR_clear_error()
    free(tls.out)
    OPENSSL_cleanse(tls, sizeof(Tls))
    free(tls)


# -- the handshake ------------------------------------------------------------------------------------


cdef class TlsConnection:
    """One end of a connection between the nodes `own_pnn` and `peer_pnn`.

    keys: (id, derived secret) of each key. A client offers the first one, a server accepts all.
    is_replacement: the client wants to replace one direction of an established link with this connection.
    records_per_key: the sender does a key update after this many records.
    """

    def __init__(self, keys, unsigned int own_pnn, unsigned int peer_pnn, *, bint is_client,
                 bint is_replacement=False, uint64_t records_per_key=RECORDS_PER_KEY):
        cdef BIO *bio
        cdef bytes name, secret
        init_contexts()
        self.tls = <Tls *>calloc(1, sizeof(Tls))
        if self.tls == NULL:
            raise MemoryError
        self.tls.own_pnn = own_pnn
        self.tls.peer_pnn = peer_pnn
        self.tls.key_index = 0 if is_client else -1
        self.tls.records_per_key = records_per_key
        self.tls.fault = FAULT_NO_KEY
        for key_id, secret in keys[:KEYS_MAX]:
            name = key_id.encode("ascii")
            if len(name) != ID_LENGTH or len(secret) != SECRET_BYTES:
                raise ValueError("a key has the wrong size")
            memcpy(self.tls.keys[self.tls.number_of_keys].id, <char *>name, ID_LENGTH)
            memcpy(self.tls.keys[self.tls.number_of_keys].secret, <char *>secret, SECRET_BYTES)
            self.tls.number_of_keys += 1
        if is_client:
            self.tls.is_replacement = is_replacement
            snprintf(self.tls.identity, IDENTITY_BYTES, b"%s %u %u%s", self.tls.keys[0].id, own_pnn, peer_pnn,
                     b" next" if is_replacement else b"")
        self.tls.ssl = SSL_new(client_context if is_client else server_context)
        bio = BIO_new(bio_method)
        if self.tls.ssl == NULL or bio == NULL:
            raise MemoryError
        BIO_set_data(bio, self.tls)
        BIO_set_init(bio, 1)
        SSL_set_bio(self.tls.ssl, bio, bio)
        SSL_set_app_data(self.tls.ssl, self.tls)
        if is_client:
            SSL_set_connect_state(self.tls.ssl)
        else:
            SSL_set_accept_state(self.tls.ssl)

    def __dealloc__(self):
        tls_free(self.tls)

    cdef Tls *detach(self) except NULL:
        cdef Tls *tls = self.require_tls()
        if not self.is_established:
            raise ValueError("the handshake is not done")
        self.tls = NULL
        return tls

    cdef Tls *require_tls(self) except NULL:
        if self.tls == NULL:
            raise ValueError("this connection was handed over")
        return self.tls

    @property
    def key_id(self):
        """The id of the key that both ends use; "" if a server does not know it yet."""
        return self.tls.keys[self.tls.key_index].id.decode() if self.require_tls().key_index >= 0 else ""

    @property
    def is_replacement(self):
        """True if this connection replaces one direction of an established link."""
        return self.require_tls().is_replacement

    def do_handshake(self, bytes data not None):
        """Advance the handshake with bytes from the peer; pass b"" at first.

        Returns the number of bytes consumed; the rest is application data. `pop_output` then has the
        response, also after an error. Raises HandshakeError.
        """
        cdef Tls *tls = self.require_tls()
        cdef int done, error, reason
        # SSL_get_error would mistake a stale error in the queue for one of this connection.
        ERR_clear_error()
        tls_feed(tls, data, len(data))
        done = SSL_do_handshake(tls.ssl)
        error = SSL_get_error(tls.ssl, done)
        reason = ERR_GET_REASON(ERR_peek_error())
        cdef size_t left = tls.input_bytes
        tls_feed(tls, NULL, 0)
        if done == 1 and SSL_session_reused(tls.ssl):
            self.is_established = True
            for i in range(KEYS_MAX):
                OPENSSL_cleanse(tls.keys[i].secret, SECRET_BYTES)
        elif error != SSL_ERROR_WANT_READ:
            raise self.make_error(reason)
        return len(data) - left

    cdef make_error(self, int reason):
        """Why the handshake failed, as an error for administrators."""
        cdef Tls *tls = self.tls
        key = f"cluster key {self.key_id}"
        if tls.identity[0]:
            if reason in (SSL_R_SSLV3_ALERT_HANDSHAKE_FAILURE, SSL_R_TLSV1_ALERT_UNKNOWN_PSK_IDENTITY):
                return HandshakeError(f"it does not accept {key}", is_key_unknown=True)
            if reason in (SSL_R_SSLV3_ALERT_ILLEGAL_PARAMETER, SSL_R_TLSV1_ALERT_DECRYPT_ERROR):
                return HandshakeError(f"its {key} has another secret: copy the key file to all nodes again")
            return HandshakeError("it does not answer as a node with a cluster key")
        if reason == SSL_R_BINDER_DOES_NOT_VERIFY:
            return HandshakeError(f"its {key} has another secret: copy the key file to all nodes again")
        if reason == SSL_R_NO_SUITABLE_KEY_SHARE:
            return HandshakeError("it offers no key exchange that OpenSSL allows here (FIPS): upgrade it")
        if tls.fault == FAULT_KEY:
            return HandshakeError("it has a cluster key that this node does not have")
        if tls.fault == FAULT_NODES:
            return HandshakeError(
                "it has the cluster key, but different node numbers: "
                "do all nodes files number the nodes alike?"
            )
        return HandshakeError("it has no cluster key")

    def pop_output(self):
        """Remove and return the bytes to be sent."""
        cdef char *data
        cdef size_t n = tls_unsent(self.require_tls(), &data)
        cdef bytes output = data[:n] if n else b""
        tls_sent(self.tls, n)
        return output

    def encrypt(self, bytes data not None):
        """Encrypt these bytes; returns all that is to be sent."""
        if not tls_encrypt(self.require_tls(), data, len(data)):
            raise HostError("cannot encrypt data for a node: OpenSSL failed")
        return self.pop_output()

    def close(self):
        """Return the bytes of a close_notify alert."""
        tls_close(self.require_tls())
        return self.pop_output()

    def decrypt(self, bytes data not None):
        """Return the plaintext of all records that are now complete.

        Raises HostError if there is none, and the peer has closed or the data fails authentication.
        """
        cdef char buffer[RECORD_BYTES]
        cdef ssize_t got
        output = []
        tls_feed(self.require_tls(), data, len(data))
        while True:
            got = tls_decrypt(self.tls, buffer, RECORD_BYTES)
            if got <= 0:
                break
            output.append(<bytes>buffer[:got])
        tls_feed(self.tls, NULL, 0)
        if got != TLS_NEEDS_MORE and not output:
            raise HostError("closed by the other side"
                            if got == TLS_CLOSED else "TLS record failed authentication")
        return b"".join(output)

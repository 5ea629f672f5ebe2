# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# distutils: libraries = ssl crypto
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""TLS 1.3 between two nodes that have the same cluster key, without sockets: bytes in, bytes out.

The key is an external PSK, so there are no certificates to expire. X25519 provides forward secrecy. The PSK
identity is `ID FROM TO`: the key id and both pnns. A node accepts it only from FROM's address and only if it
is TO, which prevents reflection attacks.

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
    ctypedef int (*use_session)(SSL *, const EVP_MD *, const unsigned char **, size_t *, SSL_SESSION **) noexcept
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
    int SSL_ERROR_WANT_READ, SSL_RECEIVED_SHUTDOWN, SSL_R_BINDER_DOES_NOT_VERIFY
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
    int SSL_write_ex(SSL *ssl, const void *data, size_t n, size_t *put)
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
RECORDS_A_KEY = 1 << 24

# Wire value of TLS_AES_128_GCM_SHA256.
cdef const unsigned char *SUITE = b"\x13\x01"
cdef SSL_CTX *clients = NULL
cdef SSL_CTX *servers = NULL
cdef BIO_METHOD *pipe = NULL


class HandshakeError(HostError):
    """The peer did not authenticate as the expected node.

    is_key_unknown: the peer lacks this key, but may have another of this node's keys.
    """

    def __init__(self, text, *, is_key_unknown=False):
        super().__init__(text)
        self.is_key_unknown = is_key_unknown


# -- what OpenSSL calls ------------------------------------------------------------------------------


cdef int bio_read(BIO *bio, char *room, size_t n, size_t *got) noexcept nogil:
    cdef Tls *tls = <Tls *>BIO_get_data(bio)
    got[0] = min(n, tls.given_bytes)
    if got[0] == 0:
        tls.is_starved = True
        BIO_set_retry_read(bio)
        return 0
    BIO_clear_retry_flags(bio)
    memcpy(room, tls.given, got[0])
    tls.given += got[0]
    tls.given_bytes -= got[0]
    return 1


cdef int bio_write(BIO *bio, const char *data, size_t n, size_t *put) noexcept nogil:
    cdef Tls *tls = <Tls *>BIO_get_data(bio)
    cdef size_t room = tls.out_room
    cdef char *bigger
    BIO_clear_retry_flags(bio)
    put[0] = 0
    while room - tls.out_end < n:
        room = max(2 * room, <size_t>RECORD_BYTES)
    if room != tls.out_room:
        bigger = <char *>realloc(tls.out, room)
        if bigger == NULL:
            return 0
        tls.out = bigger
        tls.out_room = room
    memcpy(tls.out + tls.out_end, data, n)
    tls.out_end += n
    put[0] = n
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
    cdef char wanted[IDENTITY_BYTES]
    cdef int i, length, is_next
    session[0] = NULL
    # This is also called for the second hello of a client that begins with another curve.
    tls.used = -1
    tls.fault = FAULT_KEY
    for i in range(tls.number_of_keys):
        for is_next in range(2):
            length = snprintf(wanted, IDENTITY_BYTES, b"%s %u %u%s", tls.keys[i].id, tls.other, tls.own,
                              b" next" if is_next else b"")
            if <size_t>length == n and memcmp(wanted, identity, n) == 0:
                tls.used = i
                tls.is_next = is_next
                tls.fault = 0
                session[0] = session_of(ssl, &tls.keys[i])
                return session[0] != NULL
        if n > ID_LETTERS and memcmp(tls.keys[i].id, identity, ID_LETTERS) == 0:
            tls.fault = FAULT_NODES
    return 1


cdef SSL_CTX *context(const SSL_METHOD *method) except NULL:
    cdef SSL_CTX *ctx = SSL_CTX_new(method)
    if ctx == NULL or not (
        SSL_CTX_set_min_proto_version(ctx, TLS1_3_VERSION)
        and SSL_CTX_set_max_proto_version(ctx, TLS1_3_VERSION)
        and SSL_CTX_set_ciphersuites(ctx, b"TLS_AES_128_GCM_SHA256")
        and SSL_CTX_set1_groups_list(ctx, b"X25519")
        and SSL_CTX_set_num_tickets(ctx, 0)
    ):
        SSL_CTX_free(ctx)
        raise HostError("cannot make secure links: OpenSSL here has no TLS 1.3 with AES-128-GCM and X25519")
    SSL_CTX_set_session_cache_mode(ctx, SSL_SESS_CACHE_OFF)
    SSL_CTX_set_psk_use_session_callback(ctx, offer_key)
    SSL_CTX_set_psk_find_session_callback(ctx, find_key)
    return ctx


cdef int prepare() except -1:
    global clients, servers, pipe
    if pipe != NULL:
        return 0
    if clients == NULL:
        clients = context(TLS_client_method())
        # No certificate is trusted. So a server without the key cannot use one instead.
        SSL_CTX_set_verify(clients, SSL_VERIFY_PEER, NULL)
    if servers == NULL:
        servers = context(TLS_server_method())
    pipe = BIO_meth_new(BIO_TYPE_SOURCE_SINK, b"node link")
    if pipe == NULL:
        raise MemoryError
    BIO_meth_set_read_ex(pipe, bio_read)
    BIO_meth_set_write_ex(pipe, bio_write)
    BIO_meth_set_ctrl(pipe, bio_command)
    return 0


# -- after the handshake, without Python ---------------------------------------------------------------


cdef void tls_give(Tls *tls, const char *data, size_t n) noexcept nogil:
    tls.is_starved = False
    tls.given = data
    tls.given_bytes = n


cdef ssize_t tls_open(Tls *tls, char *room, size_t n) noexcept nogil:
    cdef size_t got = 0
    # OpenSSL does not read ahead, so it has nothing buffered once the input is consumed.
    if tls.given_bytes == 0:
        return TLS_NEEDS_MORE
    if SSL_read_ex(tls.ssl, room, n, &got):
        return <ssize_t>got
    # SSL_get_error would also see errors that other OpenSSL users left in this thread's queue.
    if tls.is_starved:
        return TLS_NEEDS_MORE
    return TLS_CLOSED if SSL_get_shutdown(tls.ssl) & SSL_RECEIVED_SHUTDOWN else TLS_BROKEN


cdef cbool tls_seal(Tls *tls, const char *data, size_t n) noexcept nogil:
    cdef size_t put = 0
    if tls.records >= tls.records_a_key:
        SSL_key_update(tls.ssl, SSL_KEY_UPDATE_NOT_REQUESTED)
        tls.records = 0
    tls.records += (n + RECORD_BYTES - 1) // RECORD_BYTES
    return SSL_write_ex(tls.ssl, data, n, &put) and put == n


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
    """One end of a connection between the nodes `own` and `other`.

    keys: (id, derived secret) of each key. A client offers the first one, a server accepts all.
    is_replacement: the client wants to replace one direction of an established link with this connection.
    records_per_key: the sender does a key update after this many records.
    """

    def __init__(self, keys, unsigned int own, unsigned int other, *, bint is_client, bint is_next=False,
                 uint64_t records_a_key=RECORDS_A_KEY):
        cdef BIO *bio
        cdef bytes name, secret
        prepare()
        self.tls = <Tls *>calloc(1, sizeof(Tls))
        if self.tls == NULL:
            raise MemoryError
        self.tls.own = own
        self.tls.other = other
        self.tls.used = 0 if is_client else -1
        self.tls.records_a_key = records_a_key
        self.tls.fault = FAULT_NO_KEY
        for key_id, secret in keys[:KEYS_MAX]:
            name = key_id.encode("ascii")
            if len(name) != ID_LETTERS or len(secret) != SECRET_BYTES:
                raise ValueError("a key has the wrong size")
            memcpy(self.tls.keys[self.tls.number_of_keys].id, <char *>name, ID_LETTERS)
            memcpy(self.tls.keys[self.tls.number_of_keys].secret, <char *>secret, SECRET_BYTES)
            self.tls.number_of_keys += 1
        if is_client:
            self.tls.is_next = is_next
            snprintf(self.tls.identity, IDENTITY_BYTES, b"%s %u %u%s", self.tls.keys[0].id, own, other,
                     b" next" if is_next else b"")
        self.tls.ssl = SSL_new(clients if is_client else servers)
        bio = BIO_new(pipe)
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

    cdef Tls *take(self) except NULL:
        cdef Tls *tls = self.need()
        if not self.is_done:
            raise ValueError("the handshake is not done")
        self.tls = NULL
        return tls

    cdef Tls *need(self) except NULL:
        if self.tls == NULL:
            raise ValueError("this connection was handed over")
        return self.tls

    @property
    def key_id(self):
        """The id of the key that both ends use; "" if a server does not know it yet."""
        return self.tls.keys[self.tls.used].id.decode() if self.need().used >= 0 else ""

    @property
    def is_next(self):
        """True if this connection replaces one direction of an established link."""
        return self.need().is_next

    def shake(self, bytes data not None):
        """Advance the handshake with bytes from the peer; pass b"" at first.

        Returns the number of bytes consumed; the rest is application data. `pop_output` then has the
        response, also after an error. Raises HandshakeError.
        """
        cdef Tls *tls = self.need()
        cdef int done, error, reason
        # SSL_get_error would mistake a stale error in the queue for one of this connection.
        ERR_clear_error()
        tls_give(tls, data, len(data))
        done = SSL_do_handshake(tls.ssl)
        error = SSL_get_error(tls.ssl, done)
        reason = ERR_GET_REASON(ERR_peek_error())
        cdef size_t left = tls.given_bytes
        tls_give(tls, NULL, 0)
        if done == 1 and SSL_session_reused(tls.ssl):
            self.is_done = True
            for i in range(KEYS_MAX):
                OPENSSL_cleanse(tls.keys[i].secret, SECRET_BYTES)
        elif error != SSL_ERROR_WANT_READ:
            raise self.failure(reason)
        return len(data) - left

    cdef failure(self, int reason):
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
        if tls.fault == FAULT_KEY:
            return HandshakeError("it has a cluster key that this node does not have")
        if tls.fault == FAULT_NODES:
            return HandshakeError(
                "it has the cluster key, but different node numbers: do all nodes files number the nodes alike?"
            )
        return HandshakeError("it has no cluster key")

    def unsent(self):
        """Remove and return the bytes to be sent."""
        cdef char *data
        cdef size_t n = tls_unsent(self.need(), &data)
        cdef bytes taken = data[:n] if n else b""
        tls_sent(self.tls, n)
        return taken

    def seal(self, bytes data not None):
        """Encrypt these bytes; returns all that is to be sent."""
        if not tls_seal(self.need(), data, len(data)):
            raise HostError("cannot encrypt data for a node: OpenSSL failed")
        return self.unsent()

    def close(self):
        """Return the bytes of a close_notify alert."""
        tls_close(self.need())
        return self.unsent()

    def open(self, bytes data not None):
        """Return the plaintext of all records that are now complete.

        Raises HostError if there is none, and the peer has closed or the data fails authentication.
        """
        cdef char room[RECORD_BYTES]
        cdef ssize_t got
        taken = []
        tls_give(self.need(), data, len(data))
        while True:
            got = tls_open(self.tls, room, RECORD_BYTES)
            if got <= 0:
                break
            taken.append(<bytes>room[:got])
        tls_give(self.tls, NULL, 0)
        if got != TLS_NEEDS_MORE and not taken:
            raise HostError("closed by the other side" if got == TLS_CLOSED else "TLS record failed authentication")
        return b"".join(taken)

# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""The epoll loop that moves bytes between sockets and the record engine, without Python.

asyncio's selector calls `Poller.wait`, which handles records and messages with the GIL released. It returns
when asyncio's own descriptors are ready (their epoll is nested in the poller's), when the engine has upcalls,
or on timeout. One read brings many packets, and each connection gets one write per turn (loop iteration).

TLS links are encrypted and decrypted here, between the kernel and the engine.
"""

from libc.errno cimport EAGAIN, EINTR, ENOSYS, errno
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport strerror
from libcpp cimport bool as cbool
from libcpp.string cimport string
from libcpp.vector cimport vector

from ctdbpy.daemon.loop.batching cimport Batching
from ctdbpy.errors import HostError
from ctdbpy.net.kernel cimport (
    CLOCK_BOOTTIME, EPOLL_CLOEXEC, EPOLL_CTL_ADD, EPOLL_CTL_DEL, EPOLL_CTL_MOD, EPOLLERR, EPOLLET, EPOLLHUP,
    EPOLLIN, EPOLLOUT, MSG_DONTWAIT, MSG_NOSIGNAL, MSG_PEEK, TFD_CLOEXEC, TFD_NONBLOCK, TFD_TIMER_ABSTIME,
    clock_gettime, close, epoll_create1, epoll_ctl, epoll_event, epoll_pwait2, epoll_wait, itimerspec, recv,
    sched_yield, send, timerfd_create, timerfd_settime, timespec,
)
from ctdbpy.net.lease_page cimport LeasePage, load_lease, store_progress
from ctdbpy.net.links.tls cimport (
    TLS_CLOSED, TLS_NEEDS_MORE, Tls, TlsConnection, tls_close, tls_free, tls_feed, tls_decrypt, tls_encrypt,
    tls_sent, tls_unsent,
)
from ctdbpy.engine.connections cimport UPCALL_LEASE_LOST
from ctdbpy.engine.engine cimport Engine
from ctdbpy.engine.engine_types cimport CONN_CLIENT, CONN_FREE, CONN_LINK_IN, CONN_LINK_OUT, Conn

cdef extern from "<netinet/tcp.h>" nogil:
    int SOL_TCP, TCP_QUICKACK
    int setsockopt(int fd, int level, int name, const void *value, uint32_t length)

# Upcalls of the poller itself, about a client or link that reads too slowly.
BEHIND = 100    # client_id: more than BEHIND_BYTES wait to be sent to it
DRAINED = 101   # client_id, 0 for a link: most of that has been sent, or the connection is gone

BEHIND_BYTES = 8 << 20

cdef enum:
    UPCALL_BEHIND = 100
    UPCALL_DRAINED = 101
    BEHIND_AT = 8 << 20
    # Producers resume at this level, before the buffer is empty.
    DRAINED_AT = 4 << 20
    EVENTS_PER_TURN = 128
    READ_BYTES = 65536
    READS_PER_TURN = 4
    # The largest record of TLS, and how many bytes are encrypted before they are sent.
    RECORD_BYTES = 16384
    ENCRYPT_BYTES = 131072
    # A peek that returns this much indicates bulk data, which is read normally.
    PEEK_BYTES = 4096
    # After this many consecutive turns with a single event, assume that traffic is not batched.
    SINGLE_EVENT_TURNS = 8
    # After this many, assume that the sender waits for each reply (see `read`, and docs/decisions/012).
    # Independent clients seldom produce such a run, and gain nothing from a peek.
    PEEK_TURNS = 64
    # A link carries data one way, so each small packet costs a separate ACK. Clearing TCP_QUICKACK halves
    # that. The kernel sets the option again after each pause, so it is cleared once in this many turns.
    SLOW_ACK_TURNS = 17
    # After this long without traffic, spinning would only waste CPU time.
    SPIN_IDLE_US = 20000
    # If sched_yield takes longer than this, another process needs the CPU.
    YIELD_US = 50
    # An idle loop still turns this often, to show the guard that the daemon is alive.
    PROGRESS_US = 200000
    # If spinning has not paid off, skip it for this many waits.
    SPIN_BACKOFF = 1000
    # Waits of at least this length use the timerfd, which can stay armed for thousands of waits. With an
    # epoll timeout, the kernel would reprogram its timer before and after each sleep.
    TIMER_FROM_US = 1000

cdef uint64_t INNER = 0xFFFFFFFFFFFFFFFF
cdef uint64_t TIMER = 0xFFFFFFFFFFFFFFFE


cdef inline uint64_t clock_us() noexcept nogil:
    cdef timespec ts
    clock_gettime(CLOCK_BOOTTIME, &ts)
    return <uint64_t>ts.tv_sec * 1000000 + <uint64_t>ts.tv_nsec // 1000


cdef class Poller:
    """Descriptors of clients and links, and the loop that serves them."""

    cdef Engine engine
    cdef Batching batching
    cdef int epfd
    cdef int inner_fd
    cdef int timer_fd
    # When the timer will fire; 0 after it has fired.
    cdef uint64_t timer_due_us
    cdef cbool inner_ready
    cdef cbool interrupted
    cdef uint64_t last_traffic_us
    cdef uint64_t progress
    # The page shared with the guard; NULL without one.
    cdef LeasePage *page
    cdef object page_owner
    # Until the guard has written the first lease, it is assumed to last until `grace_until_us`.
    cdef cbool needs_lease
    cdef int64_t grace_until_us
    cdef uint32_t spin_us
    cdef int spin_score
    cdef int spin_backoff
    cdef vector[int] behind
    # Consecutive turns with one readable connection and no bulk data; counts up to PEEK_TURNS.
    cdef int single_event_turns
    # A connection with data that was peeked at and handled in this turn, and how many bytes of it still have
    # to be removed from the kernel's buffer.
    cdef Conn *peeked
    cdef size_t peeked_bytes
    cdef char discard_buffer[PEEK_BYTES]
    # By slot: the link's TLS state, or NULL. May be shorter than the table of slots.
    cdef vector[Tls *] tls_by_slot
    cdef char ciphertext[READ_BYTES]
    # Slots of links to close as soon as their buffers are flushed.
    cdef vector[int] finishing
    cdef epoll_event events[EVENTS_PER_TURN]

    def __init__(self, Engine engine):
        self.engine = engine
        self.batching = Batching()
        self.inner_fd = -1
        self.timer_fd = -1
        self.peeked = NULL
        self.single_event_turns = 0
        self.timer_due_us = 0
        self.spin_us = 0
        self.epfd = epoll_create1(EPOLL_CLOEXEC)
        if self.epfd < 0:
            raise HostError(f"cannot create an epoll descriptor: {strerror(errno).decode()}")
        self.timer_fd = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK)
        if self.timer_fd < 0:
            raise HostError(f"cannot create a timer: {strerror(errno).decode()}")
        # Edge-triggered: epoll reports each expiry once, so the timer need not be read.
        self.watch(self.timer_fd, TIMER, EPOLLIN | EPOLLET)
        engine.now_us = clock_us()

    def close(self):
        """Close the descriptors of all connections and the poller's own."""
        cdef size_t i
        cdef Conn *conn
        for i in range(self.engine.slots.size()):
            conn = self.engine.slots[i]
            if conn.kind != CONN_FREE and conn.fd >= 0:
                self.close_socket(conn)
        if self.timer_fd >= 0:
            close(self.timer_fd)
            self.timer_fd = -1
        if self.epfd >= 0:
            close(self.epfd)
            self.epfd = -1

    def add_inner_epoll(self, int fd):
        """Also wait for `fd`, asyncio's own epoll descriptor."""
        self.inner_fd = fd
        self.watch(fd, INNER, EPOLLIN)

    def set_spin(self, uint32_t spin_us):
        """While traffic is recent, poll for up to `spin_us` before sleeping; 0 means never."""
        if spin_us == self.spin_us:
            return
        self.spin_us = spin_us
        self.spin_score = 0
        self.spin_backoff = 0

    @property
    def turns(self):
        """Turns of the loop so far. As long as the number grows, the daemon is alive."""
        return self.progress

    def set_page(self, page):
        """In each turn, read the lease from this shared page and write the number of turns to it."""
        cdef char[::1] view = page
        if <size_t>view.shape[0] < sizeof(LeasePage):
            raise ValueError("the page shared with the guard is too small")
        self.page_owner = page
        self.page = <LeasePage *>&view[0]

    def require_lease(self, bint wanted, int64_t grace_us):
        """Set whether a lease is needed to serve. The guard has `grace_us` from now to write the first."""
        if wanted and not self.needs_lease:
            self.grace_until_us = <int64_t>clock_us() + grace_us
        self.needs_lease = wanted

    @property
    def has_lease(self):
        """True if the lease has not run out yet, or if none is needed."""
        return self.page == NULL or not self.has_expired(<int64_t>clock_us())

    def add_client(self, int fd, uint32_t pid=0):
        """Take over the descriptor of an accepted client; returns its client_id."""
        client_id = self.engine.add_client(fd, pid)
        self.watch_conn(self.engine.client(client_id))
        return client_id

    def add_link(self, uint32_t link_id, uint32_t pnn, bint outgoing, int fd, TlsConnection tls=None):
        """Take over the descriptor of one direction of the link to a node, and its TLS state if any.

        From now on, packets to the node go there.
        """
        cdef Conn *conn
        self.engine.add_link(link_id, pnn, outgoing, fd)
        conn = self.engine.link(link_id)
        if tls is not None:
            while self.tls_by_slot.size() <= <size_t>conn.slot:
                self.tls_by_slot.push_back(NULL)
            self.tls_by_slot[conn.slot] = tls.detach()
        self.watch_conn(conn)

    def finish_link(self, uint32_t link_id):
        """Close one direction of a link after flushing its send buffer."""
        cdef Conn *conn = self.engine.link(link_id)
        if conn != NULL and not conn.closing:
            self.finishing.push_back(conn.slot)

    def link_fd(self, uint32_t link_id):
        """Return the descriptor of one direction of a link, only for inspection; -1 if the link is gone."""
        cdef Conn *conn = self.engine.link(link_id)
        return conn.fd if conn != NULL and not conn.closing else -1

    def backlog(self, uint32_t client_id, int pnn):
        """Bytes that wait for a client, or for node `pnn` unless that is negative; 0 if it is gone."""
        cdef Conn *conn = self.find_receiver(client_id, pnn)
        return conn.out.size() if conn != NULL and not conn.closing else 0

    def await_drained(self, uint32_t client_id, int pnn):
        """Request the upcall DRAINED for when this client's or node's backlog is small, or it is gone."""
        cdef Conn *conn = self.find_receiver(client_id, pnn)
        if conn == NULL:
            self.engine.upcall(UPCALL_DRAINED, client_id, 0, NULL, 0)
        elif not self.is_behind(conn):
            self.behind.push_back(conn.slot)

    cdef cbool is_behind(self, Conn *conn) noexcept nogil:
        cdef size_t i
        for i in range(self.behind.size()):
            if self.behind[i] == conn.slot:
                return True
        return False

    cdef Conn *find_receiver(self, uint32_t client_id, int pnn) noexcept:
        if pnn < 0:
            return self.engine.client(client_id)
        if <size_t>pnn >= self.engine.links_out.size() or self.engine.links_out[pnn] < 0:
            return NULL
        return self.engine.slots[self.engine.links_out[pnn]]

    cdef watch_conn(self, Conn *conn):
        try:
            self.watch(conn.fd, <uint64_t>conn.slot, EPOLLIN)
        except HostError:
            # Without epoll, nothing that it sends would be noticed. The next turn closes the descriptor.
            self.engine.close_conn(conn, b"it cannot be watched")
            raise

    cdef watch(self, int fd, uint64_t data, uint32_t mask):
        cdef epoll_event event
        event.events = mask
        event.data.u64 = data
        if epoll_ctl(self.epfd, EPOLL_CTL_ADD, fd, &event) != 0:
            raise HostError(f"cannot watch descriptor {fd}: {strerror(errno).decode()}")

    def wait(self, double timeout_s):
        """Serve until Python has work or the timeout expires; a negative timeout means none.

        Returns (inner descriptor ready, engine has upcalls).
        """
        cdef int64_t timeout_us = -1 if timeout_s < 0 else <int64_t>(timeout_s * 1e6)
        with nogil:
            self.serve(timeout_us)
            self.batching.apply(False)
        return self.inner_ready, not self.engine.upcalls.empty()

    # -- without the GIL -----------------------------------------------------------

    cdef void serve(self, int64_t timeout_us) noexcept nogil:
        cdef uint64_t deadline_us = 0, due_us
        cdef int64_t left_us
        cdef int n
        cdef cbool has_polled = False
        self.inner_ready = False
        self.begin_turn()
        if timeout_us >= 0:
            deadline_us = self.engine.now_us + <uint64_t>timeout_us
        while True:
            self.engine.advance()
            self.flush()
            if not self.engine.upcalls.empty() or self.inner_ready:
                # Also report the descriptors of asyncio that are ready now, together with the upcalls.
                if not has_polled:
                    n = epoll_wait(self.epfd, self.events, EVENTS_PER_TURN, 0)
                    self.handle_events(n)
                    self.engine.advance()
                    self.flush()
                return
            left_us = -1
            if timeout_us >= 0:
                left_us = <int64_t>(deadline_us - self.engine.now_us) \
                        if deadline_us > self.engine.now_us else 0
            due_us = self.engine.next_due_us()
            if not self.engine.loopback.empty():
                left_us = 0
            elif due_us != 0:
                if due_us <= self.engine.now_us:
                    left_us = 0
                elif left_us < 0 or <int64_t>(due_us - self.engine.now_us) < left_us:
                    left_us = <int64_t>(due_us - self.engine.now_us)
            if self.page != NULL:
                left_us = self.until_lease_ends(left_us)
            n = self.poll(left_us)
            has_polled = True
            self.begin_turn()
            if n < 0:
                return
            self.handle_events(n)
            # Return in time even while packets keep coming: asyncio's timers must not wait for a pause.
            if timeout_us >= 0 and self.engine.now_us >= deadline_us:
                self.engine.advance()
                self.flush()
                return

    cdef void begin_turn(self) noexcept nogil:
        """Read the clock, check the lease before anything is served, and then show progress.

        The order matters: a process that sees progress after a stall may assume that the loss of the lease
        was noticed.
        """
        self.engine.now_us = clock_us()
        self.progress += 1
        if self.page == NULL:
            return
        self.engine.lease_expired = self.has_expired(<int64_t>self.engine.now_us)
        if self.engine.lease_expired and not self.engine.suspended:
            self.engine.suspended = True
            self.engine.upcall(UPCALL_LEASE_LOST, 0, 0, NULL, 0)
        store_progress(self.page, self.progress)

    cdef cbool has_expired(self, int64_t now_us) noexcept nogil:
        cdef int64_t until_us = self.lease_end_us()
        return until_us != 0 and now_us >= until_us

    cdef int64_t lease_end_us(self) noexcept nogil:
        cdef int64_t until_us = load_lease(self.page)
        if until_us == 0 and self.needs_lease:
            until_us = self.grace_until_us
        return until_us

    cdef int64_t until_lease_ends(self, int64_t left_us) noexcept nogil:
        """Return how long to sleep at most. The guard wakes the loop when a lease ends, unless it hangs."""
        cdef int64_t until_us = self.lease_end_us() - <int64_t>self.engine.now_us
        if left_us < 0 or left_us > PROGRESS_US:
            left_us = PROGRESS_US
        # If the lease has already ended, the beginning of this turn has handled it.
        return until_us if 0 < until_us < left_us else left_us

    cdef int poll(self, int64_t timeout_us) noexcept nogil:
        """Wait for events; after recent traffic, poll before sleeping. Returns -1 if a signal came."""
        cdef timespec ts
        cdef uint64_t start_us = self.engine.now_us
        cdef int n
        # While events come in batches, a spin would only split them up.
        cdef cbool spins = self.spin_us \
                and (self.single_event_turns >= SINGLE_EVENT_TURNS or not self.batching.is_enabled)
        if spins and timeout_us != 0 and start_us < self.last_traffic_us + SPIN_IDLE_US:
            if self.spin_backoff > 0:
                self.spin_backoff -= 1
            else:
                n = self.spin(start_us, timeout_us)
                if n != 0:
                    return n
                if timeout_us > 0:
                    timeout_us += <int64_t>start_us
                    start_us = clock_us()
                    timeout_us = max(timeout_us - <int64_t>start_us, 0)
        if timeout_us != 0:
            self.batching.apply(self.batching.is_wanted)
        if timeout_us < 0 \
                or (timeout_us >= TIMER_FROM_US and self.arm_timer(start_us + <uint64_t>timeout_us)):
            n = epoll_wait(self.epfd, self.events, EVENTS_PER_TURN, -1)
        elif timeout_us == 0:
            n = epoll_wait(self.epfd, self.events, EVENTS_PER_TURN, 0)
        else:
            ts.tv_sec = timeout_us // 1000000
            ts.tv_nsec = (timeout_us % 1000000) * 1000
            n = epoll_pwait2(self.epfd, self.events, EVENTS_PER_TURN, &ts)
            if n < 0 and errno == ENOSYS:
                n = epoll_wait(self.epfd, self.events, EVENTS_PER_TURN, <int>((timeout_us + 999) // 1000))
        return n

    cdef cbool arm_timer(self, uint64_t due_us) noexcept nogil:
        """Arm the timer for `due_us`. If it is armed for an earlier time, call again after it fires."""
        cdef itimerspec when
        if self.timer_due_us != 0 and self.timer_due_us <= due_us:
            return True
        when.it_interval.tv_sec = when.it_interval.tv_nsec = 0
        when.it_value.tv_sec = due_us // 1000000
        when.it_value.tv_nsec = (due_us % 1000000) * 1000
        if timerfd_settime(self.timer_fd, TFD_TIMER_ABSTIME, &when, NULL) != 0:
            return False
        self.timer_due_us = due_us
        return True

    cdef int spin(self, uint64_t start_us, int64_t timeout_us) noexcept nogil:
        """Poll without sleeping. Returns 0 if no event came, or if another process needs the CPU."""
        cdef uint64_t at_us, checked_us = start_us, until_us = start_us + self.spin_us
        cdef int n
        if timeout_us > 0 and start_us + <uint64_t>timeout_us < until_us:
            until_us = start_us + <uint64_t>timeout_us
        while True:
            n = epoll_wait(self.epfd, self.events, EVENTS_PER_TURN, 0)
            if n != 0:
                self.spin_score = min(self.spin_score + 4, 16)
                return n
            sched_yield()
            at_us = clock_us()
            if at_us - checked_us > YIELD_US:
                self.spin_score -= 16
                break
            if at_us >= until_us:
                self.spin_score -= 1
                break
            checked_us = at_us
        if self.spin_score <= -64:
            self.spin_score = 0
            self.spin_backoff = SPIN_BACKOFF
        return 0

    cdef void handle_events(self, int n) noexcept nogil:
        cdef int i
        cdef Conn *conn
        cdef uint32_t mask
        self.batching.count(max(n, 0), self.engine.now_us)
        if n > 1:
            self.single_event_turns = 0
        elif n == 1 and self.single_event_turns < PEEK_TURNS:
            self.single_event_turns += 1
        for i in range(n):
            if self.events[i].data.u64 == INNER:
                self.inner_ready = True
                continue
            if self.events[i].data.u64 == TIMER:
                self.timer_due_us = 0
                continue
            conn = self.engine.slots[self.events[i].data.u64]
            mask = self.events[i].events
            if conn.closing or conn.kind == CONN_FREE:
                continue
            self.last_traffic_us = self.engine.now_us
            if mask & EPOLLOUT:
                self.write(conn)
            if mask & (EPOLLIN | EPOLLHUP | EPOLLERR) and not conn.closing:
                self.read(conn)

    cdef Tls *tls_of(self, Conn *conn) noexcept nogil:
        return self.tls_by_slot[conn.slot] if <size_t>conn.slot < self.tls_by_slot.size() else NULL

    cdef void read(self, Conn *conn) noexcept nogil:
        """Handle what a connection has sent.

        If packets of nodes come one at a time, each is only peeked at. It is removed from the kernel's buffer
        after the answers were sent, because removing data makes the kernel acknowledge every second packet,
        and the sender is waiting for the answer.
        """
        cdef int i
        cdef ssize_t got
        cdef cbool peeks = self.single_event_turns == PEEK_TURNS and conn.kind == CONN_LINK_IN
        cdef Tls *tls = self.tls_of(conn)
        cdef char *buffer
        cdef int off = 0
        if conn.kind == CONN_LINK_IN and self.progress % SLOW_ACK_TURNS == 0:
            setsockopt(conn.fd, SOL_TCP, TCP_QUICKACK, &off, sizeof(off))
        for i in range(READS_PER_TURN):
            buffer = conn.inbound.reserve(READ_BYTES) if tls == NULL else self.ciphertext
            if buffer == NULL:
                self.engine.close_conn(conn, b"out of memory for its receive buffer")
                return
            if peeks:
                got = recv(conn.fd, buffer, PEEK_BYTES, MSG_DONTWAIT | MSG_PEEK)
            else:
                got = recv(conn.fd, buffer, READ_BYTES, MSG_DONTWAIT)
            if got < 0:
                if errno != EAGAIN and errno != EINTR:
                    self.engine.close_conn(conn, strerror(errno))
                return
            if got == 0:
                # EOF without close_notify may have truncated the last packets, so the link must not switch to
                # a replacement connection.
                self.engine.close_conn(conn,
                                       b"closed by the other side"
                                       if tls == NULL else b"unexpected EOF (daemon killed?)")
                return
            if conn.kind == CONN_LINK_OUT and tls == NULL:
                self.engine.close_conn(conn, b"data on the outgoing side of a link")
                return
            if peeks:
                peeks = False
                if got == PEEK_BYTES:
                    self.single_event_turns = 0
                    continue
                self.peeked = conn
                self.peeked_bytes = <size_t>got
            if tls == NULL:
                self.engine.handle_received(conn, <size_t>got)
            else:
                self.decrypt(conn, tls, <size_t>got)
            # Controls are slow in Python, so stop after one read that contains any.
            if conn.closing or got < READ_BYTES or not self.engine.upcalls.empty():
                return

    cdef void decrypt(self, Conn *conn, Tls *tls, size_t n) noexcept nogil:
        """Decrypt n received bytes, and handle all complete packets in them."""
        cdef ssize_t got
        cdef char *buffer
        tls_feed(tls, self.ciphertext, n)
        while True:
            buffer = conn.inbound.reserve(RECORD_BYTES)
            if buffer == NULL:
                self.engine.close_conn(conn, b"out of memory for its receive buffer")
                return
            got = tls_decrypt(tls, buffer, RECORD_BYTES)
            if got <= 0:
                break
            conn.inbound.end += <size_t>got
        if conn.inbound.size() > 0 and conn.kind == CONN_LINK_OUT:
            self.engine.close_conn(conn, b"data on the outgoing side of a link")
            return
        self.engine.handle_received(conn, 0)
        if got != TLS_NEEDS_MORE:
            self.engine.close_conn(conn,
                                   b"closed by the other side"
                                   if got == TLS_CLOSED else b"TLS record failed authentication")
        elif tls_unsent(tls, &buffer) and not conn.dirty:
            # Send the response to the peer's key update.
            conn.dirty = True
            self.engine.dirty.push_back(conn.slot)

    cdef void consume_peeked(self) noexcept nogil:
        """Remove data from the kernel's buffer that was peeked at and has been handled."""
        if recv(self.peeked.fd, self.discard_buffer, self.peeked_bytes,
                MSG_DONTWAIT) != <ssize_t>self.peeked_bytes:
            # Otherwise the same data would be handled again.
            self.engine.close_conn(self.peeked, b"cannot consume peeked data")
        self.peeked = NULL

    cdef void write(self, Conn *conn) noexcept nogil:
        """Write the send buffer until it is empty or the socket would block."""
        cdef Tls *tls = self.tls_of(conn)
        cdef char *data
        cdef size_t n
        cdef ssize_t written = 0
        cdef epoll_event event
        while written >= 0:
            if tls == NULL:
                data = conn.out.data()
                n = conn.out.size()
            else:
                n = tls_unsent(tls, &data)
                if n == 0 and conn.out.size() > 0:
                    n = min(conn.out.size(), <size_t>ENCRYPT_BYTES)
                    if not tls_encrypt(tls, conn.out.data(), n):
                        self.engine.close_conn(conn, b"TLS encryption failed")
                        return
                    conn.out.consume(n)
                    n = tls_unsent(tls, &data)
            if n == 0:
                break
            written = self.try_send(conn, data, n)
            if conn.closing:
                return
            if written > 0 and tls == NULL:
                conn.out.consume(<size_t>written)
            elif written > 0:
                tls_sent(tls, <size_t>written)
        if (written < 0) != conn.blocked:
            conn.blocked = written < 0
            event.events = EPOLLIN | EPOLLOUT if conn.blocked else EPOLLIN
            event.data.u64 = <uint64_t>conn.slot
            epoll_ctl(self.epfd, EPOLL_CTL_MOD, conn.fd, &event)

    cdef ssize_t try_send(self, Conn *conn, const char *data, size_t n) noexcept nogil:
        """Send without blocking. Returns the number of bytes sent, or -1."""
        cdef ssize_t written
        while True:
            written = send(conn.fd, data, n, MSG_DONTWAIT | MSG_NOSIGNAL)
            if written >= 0 or errno != EINTR:
                break
        if written < 0 and errno != EAGAIN:
            self.engine.close_conn(conn, strerror(errno))
        return written

    cdef void close_socket(self, Conn *conn) noexcept nogil:
        """Close a connection's descriptor. With TLS, send close_notify first, unless data is unsent."""
        cdef Tls *tls = self.tls_of(conn)
        cdef char *data
        cdef size_t n
        if tls != NULL:
            if tls_unsent(tls, &data) == 0 and not tls.is_closed:
                tls_close(tls)
                n = tls_unsent(tls, &data)
                send(conn.fd, data, n, MSG_DONTWAIT | MSG_NOSIGNAL)
            tls_free(tls)
            self.tls_by_slot[conn.slot] = NULL
        close(conn.fd)
        conn.fd = -1

    cdef void flush(self) noexcept nogil:
        """Send what this turn has produced, remove peeked data, then close connections that have ended."""
        cdef size_t i
        cdef Conn *conn
        for i in range(self.engine.dirty.size()):
            conn = self.engine.slots[self.engine.dirty[i]]
            conn.dirty = False
            if conn.kind != CONN_FREE and conn.fd >= 0 and not conn.blocked:
                self.write(conn)
            if conn.kind == CONN_CLIENT and conn.out.size() > BEHIND_AT and not self.is_behind(conn):
                self.behind.push_back(conn.slot)
                self.engine.upcall(UPCALL_BEHIND, conn.id, 0, NULL, 0)
        self.engine.dirty.clear()
        if self.peeked != NULL:
            self.consume_peeked()
        if self.behind.size():
            self.check_drained()
        if self.finishing.size():
            self.close_finished()
        if self.engine.closed_slots.size() == 0:
            return
        for i in range(self.engine.closed_slots.size()):
            conn = self.engine.slots[self.engine.closed_slots[i]]
            if conn.fd >= 0:
                epoll_ctl(self.epfd, EPOLL_CTL_DEL, conn.fd, NULL)
                self.close_socket(conn)
        self.engine.free_closed()

    cdef void close_finished(self) noexcept nogil:
        """Close finishing links that are flushed. Must run before their slots can be freed and reused."""
        cdef size_t i = 0
        cdef Conn *conn
        cdef Tls *tls
        cdef char *data
        while i < self.finishing.size():
            conn = self.engine.slots[self.finishing[i]]
            tls = self.tls_of(conn)
            if conn.out.size() == 0 and tls != NULL and not conn.closing and not tls.is_closed:
                tls_close(tls)
                self.write(conn)
            if conn.out.size() == 0 and (tls == NULL or tls_unsent(tls, &data) == 0):
                self.engine.close_conn(conn, b"replaced by a new connection")
            if conn.closing or conn.kind == CONN_FREE:
                self.finishing[i] = self.finishing.back()
                self.finishing.pop_back()
            else:
                i += 1

    cdef void check_drained(self) noexcept nogil:
        """Make upcalls for connections that have caught up. Runs before slots are freed, to miss none."""
        cdef size_t i = 0
        cdef Conn *conn
        while i < self.behind.size():
            conn = self.engine.slots[self.behind[i]]
            if conn.closing or conn.kind == CONN_FREE or conn.out.size() <= DRAINED_AT:
                self.behind[i] = self.behind.back()
                self.behind.pop_back()
                self.engine.upcall(UPCALL_DRAINED, conn.id if conn.kind == CONN_CLIENT else 0, 0, NULL, 0)
            else:
                i += 1

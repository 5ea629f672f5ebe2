# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Main loop of the guard, which exchanges heartbeats for the daemon. It uses no Python and no allocation.

The order matters in three places:

- The clock is read after a datagram was received, because silence is counted from then.
- Received heartbeats are handled before the search for silent nodes.
- This node's lease is written to the shared page before any heartbeat is sent that allows other nodes to
  take over.
"""

from libc.errno cimport EAGAIN, EINTR, errno
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy, memmove, memset
from libcpp cimport bool as cbool

from ctdbpy.errors import HostError
from ctdbpy.net.heartbeats.protocol cimport (
    HEARTBEAT_BYTES, HEARTBEAT_BYTES_MAX, NOTICE_BYTES, NOTICES, PEERS, Heartbeats
)
from ctdbpy.net.kernel cimport (
    AF_INET, AF_INET6, CLOCK_BOOTTIME, MSG_DONTWAIT, MSG_NOSIGNAL, POLLIN, clock_gettime, htons, pollfd,
    ppoll, recv, recvfrom, send, sendto, sockaddr, sockaddr_in, sockaddr_in6, socklen_t, timespec,
)
from ctdbpy.net.lease_page cimport LeasePage, load_progress, store_hold, store_lease, store_guard_time
from ctdbpy.net.heartbeats.rejections cimport REJECTED_INVALID, UNKNOWN_SENDER
from ctdbpy.net.heartbeats.signing cimport KeyEntry

cdef extern from "<sys/eventfd.h>" nogil:
    int eventfd_write(int fd, uint64_t value)

cdef extern from "<unistd.h>" nogil:
    ssize_t write(int fd, const void *data, size_t n)

cdef extern from "<sys/prctl.h>" nogil:
    int prctl(int option, unsigned long argument, ...)
    int PR_SET_PDEATHSIG

cdef enum:
    # Kinds of commands, as ctdbpy.net.heartbeats.guard_ipc packs them.
    COMMAND_PEERS = 1
    COMMAND_GUARDED = 2
    COMMAND_LIMITS = 3
    COMMAND_UPDATE = 4
    COMMAND_TUNNELED = 5
    COMMAND_KEYS = 6
    COMMAND_REMOTE_PEERS = 7
    COMMAND_VOTE = 8
    TUNNEL_FRAME = 0xFE
    # Fits the longest command: 256 peers of 24 bytes.
    COMMAND_BYTES_MAX = 16384
    DATAGRAMS_PER_TURN = 512
    FRAME_BYTES = 68
    # Kind and node, before the heartbeat.
    TUNNEL_HEADER_BYTES = 12
    # The guard shows the daemon at least this often that it is alive.
    SLEEP_MAX_US = 100000
    # The watchdog is fed this often. Its timeout is at least ten times as long.
    FEED_US = 500000
    # With this many peers, waking for each heartbeat dominates the guard's CPU time. So after IDLE_AFTER_US
    # without an event, it reads them only IDLE_READS times per interval. That is safe: a heartbeat that is
    # read late only makes its sender count as alive for longer.
    MANY_PEERS = 8
    IDLE_AFTER_US = 1000000
    IDLE_READS = 4

cdef packed struct PeerEntry:
    uint32_t pnn
    uint16_t version
    uint16_t reserved
    char address[16]

cdef packed struct LimitsCommand:
    uint32_t kind
    uint32_t limit
    int64_t interval_us
    int64_t stall_us
    int64_t unguarded_us

cdef packed struct UpdateCommand:
    uint32_t kind
    uint32_t needed
    uint32_t leader
    uint32_t generation
    # Bit 0: `is_quiesced`, bit 1: `keeps_addresses`.
    uint32_t bits

# An IPv4 or IPv6 address. The kernel reads the family from the first field.
cdef struct Endpoint:
    sockaddr_in6 address
    socklen_t length


cdef inline int64_t clock_us() noexcept nogil:
    cdef timespec ts
    clock_gettime(CLOCK_BOOTTIME, &ts)
    return <int64_t>ts.tv_sec * 1000000 + <int64_t>ts.tv_nsec // 1000


def survive_parent():
    """Keep the kernel from killing this process when the daemon dies."""
    prctl(PR_SET_PDEATHSIG, 0)


cdef class GuardLoop:
    """The guard's loop."""

    cdef Heartbeats heartbeats
    cdef int control_fd
    cdef int datagrams_fd
    cdef uint16_t port
    cdef int wake_fd
    cdef int watchdog_fd
    cdef int64_t fed_us
    cdef int64_t published_us
    # The daemon can tunnel heartbeats through node links.
    cdef LeasePage *page
    cdef object page_owner
    # The daemon has sent COMMAND_UPDATE. Before that, nothing is known about the lease.
    cdef cbool has_update
    cdef cbool has_bad_command
    cdef uint32_t peer_slots
    cdef cbool has_many_peers
    # Heartbeats from another site are read at once, because their timing measures the WAN link's stability.
    cdef cbool has_remote_peers
    # Time of the last command or notice.
    cdef int64_t last_event_us
    cdef Endpoint endpoints[PEERS]
    cdef char commands[COMMAND_BYTES_MAX]
    cdef size_t command_bytes
    cdef char frames[NOTICES * FRAME_BYTES]
    cdef size_t frame_bytes

    def __init__(self, Heartbeats heartbeats, int control_fd, int datagrams_fd, page, uint16_t port,
                 int wake_fd=-1, int watchdog_fd=-1):
        """The file descriptors still belong to the caller.

        wake_fd: an eventfd that wakes the address helper when the lease on public addresses becomes shorter.
        Otherwise the helper sleeps until the end of the lease that it has read.
        watchdog_fd: an open watchdog device, -1 if there is none.
        """
        cdef char[::1] view = page
        if <size_t>view.shape[0] < sizeof(LeasePage):
            raise ValueError("the page shared with the daemon is too small")
        self.heartbeats = heartbeats
        self.control_fd = control_fd
        self.datagrams_fd = datagrams_fd
        self.port = port
        self.wake_fd = wake_fd
        self.watchdog_fd = watchdog_fd
        self.page_owner = page
        self.page = <LeasePage *>&view[0]
        memset(self.endpoints, 0, sizeof(self.endpoints))

    def run(self):
        """Run until the daemon has exited and the peers are notified. Raises HostError on a bad command."""
        with nogil:
            self.loop()
        if self.has_bad_command:
            raise HostError("cannot decode the daemon's commands")

    cdef void loop(self) noexcept nogil:
        cdef pollfd fds[2]
        cdef timespec ts
        cdef int64_t now_us, wait_us
        cdef uint64_t turns
        cdef cbool is_idle
        fds[0].events = POLLIN
        fds[1].fd = self.control_fd
        fds[1].events = POLLIN
        while True:
            now_us = clock_us()
            wait_us = self.heartbeats.due_us - now_us
            wait_us = 0 if wait_us < 0 else min(wait_us, <int64_t>SLEEP_MAX_US)
            is_idle = self.has_many_peers and not self.has_remote_peers \
                    and now_us - self.last_event_us > IDLE_AFTER_US
            if is_idle:
                wait_us = min(wait_us, self.heartbeats.interval_us // IDLE_READS)
            fds[0].fd = -1 if is_idle else self.datagrams_fd
            ts.tv_sec = 0
            ts.tv_nsec = wait_us * 1000
            fds[0].revents = 0
            fds[1].revents = 0
            if ppoll(fds, 2, &ts, NULL) < 0 and errno != EINTR:
                return
            if is_idle or fds[0].revents:
                self.receive_datagrams()
            if fds[1].revents and not self.heartbeats.is_gone:
                if not self.receive_commands():
                    self.heartbeats.c_daemon_gone()
                    fds[1].fd = -1
            now_us = clock_us()
            turns = load_progress(self.page)
            if turns != 0:
                self.heartbeats.c_progress(now_us, <uint32_t>turns)
            if now_us >= self.heartbeats.due_us:
                self.heartbeats.c_tick(now_us)
            if fds[1].revents or self.heartbeats.notice_count:
                self.last_event_us = now_us
            # Write this node's lease before other nodes are told anything.
            self.publish_lease(now_us)
            self.feed_watchdog(now_us)
            self.send_datagrams()
            self.tunnel_heartbeats()
            self.send_notices()
            if self.has_bad_command or (self.heartbeats.is_gone and self.heartbeats.goodbyes == 0):
                return

    cdef void publish_lease(self, int64_t now_us) noexcept nogil:
        if self.has_update:
            store_lease(self.page, self.heartbeats.serve_us)
            store_hold(self.page, self.heartbeats.hold_us)
            if self.heartbeats.hold_us != 0 and (self.published_us == 0
                                                 or self.heartbeats.hold_us < self.published_us):
                eventfd_write(self.wake_fd, 1)
            self.published_us = self.heartbeats.hold_us
        store_guard_time(self.page, now_us)

    cdef void feed_watchdog(self, int64_t now_us) noexcept nogil:
        """Feed the watchdog, as long as this node cannot cause a split brain."""
        if self.watchdog_fd >= 0 and now_us - self.fed_us >= FEED_US and self.heartbeats.c_may_feed(now_us):
            if write(self.watchdog_fd, b"\0", 1) == 1:
                self.fed_us = now_us

    # -- datagrams ---------------------------------------------------------------------------

    cdef void receive_datagrams(self) noexcept nogil:
        cdef char data[HEARTBEAT_BYTES_MAX]
        cdef sockaddr_in6 source
        cdef socklen_t length
        cdef ssize_t got
        cdef int i, pnn
        for i in range(DATAGRAMS_PER_TURN):
            length = sizeof(source)
            got = recvfrom(self.datagrams_fd, data, sizeof(data), MSG_DONTWAIT, <sockaddr *>&source, &length)
            if got < 0:
                if errno == EAGAIN or errno == EINTR:
                    return
                # The error belongs to a datagram that was sent earlier, so keep receiving.
                continue
            pnn = self.find_peer(&source)
            if pnn < 0:
                self.reject_unknown_sender(&source)
            else:
                self.heartbeats.c_receive(clock_us(), pnn, data, <size_t>got, False)

    cdef void reject_unknown_sender(self, const sockaddr_in6 *source) noexcept nogil:
        self.heartbeats.ignored += 1
        if source.sin6_family == AF_INET:
            self.heartbeats.unknown_ip_version = 4
            memcpy(self.heartbeats.unknown_address, &(<const sockaddr_in *>source).sin_addr, 4)
        else:
            self.heartbeats.unknown_ip_version = 6
            memcpy(self.heartbeats.unknown_address, &source.sin6_addr, 16)
        self.heartbeats.c_reject(UNKNOWN_SENDER, REJECTED_INVALID)

    cdef int find_peer(self, const sockaddr_in6 *source) noexcept nogil:
        """The node that has this address and port; -1 if there is none."""
        cdef const sockaddr_in *source_v4 = <const sockaddr_in *>source
        cdef const sockaddr_in *endpoint_v4
        cdef uint32_t i
        for i in range(self.peer_slots):
            if self.endpoints[i].length == 0 or self.endpoints[i].address.sin6_family != source.sin6_family:
                continue
            if source.sin6_port != self.endpoints[i].address.sin6_port:
                continue
            if source.sin6_family == AF_INET:
                endpoint_v4 = <const sockaddr_in *>&self.endpoints[i].address
                if endpoint_v4.sin_addr.s_addr == source_v4.sin_addr.s_addr:
                    return i
            elif memcmp(&source.sin6_addr, &self.endpoints[i].address.sin6_addr, 16) == 0:
                return i
        return -1

    cdef void send_datagrams(self) noexcept nogil:
        cdef uint32_t i
        cdef Endpoint *endpoint
        for i in range(self.heartbeats.out_count):
            endpoint = &self.endpoints[self.heartbeats.out_pnn[i]]
            if endpoint.length:
                # Ignore errors: a heartbeat that cannot be sent is like one that gets lost.
                sendto(self.datagrams_fd, &self.heartbeats.out[i * HEARTBEAT_BYTES],
                       self.heartbeats.out_bytes[i], MSG_DONTWAIT, <sockaddr *>&endpoint.address,
                       endpoint.length)
        self.heartbeats.out_count = 0

    # -- the daemon ----------------------------------------------------------------------------

    cdef void tunnel_heartbeats(self) noexcept nogil:
        """Pass heartbeats to the daemon for tunneling. They are dropped if its socket is backed up."""
        cdef uint32_t i, size
        cdef uint32_t head[3]
        if self.frame_bytes == 0:
            for i in range(self.heartbeats.tunneled_count):
                size = self.heartbeats.tunneled_bytes[i]
                head[0] = TUNNEL_HEADER_BYTES - 4 + size
                head[1] = TUNNEL_FRAME
                head[2] = self.heartbeats.tunneled_pnn[i]
                memcpy(&self.frames[self.frame_bytes], head, TUNNEL_HEADER_BYTES)
                memcpy(&self.frames[self.frame_bytes + TUNNEL_HEADER_BYTES],
                       &self.heartbeats.tunneled[i * HEARTBEAT_BYTES], size)
                self.frame_bytes += TUNNEL_HEADER_BYTES + size
        self.heartbeats.tunneled_count = 0

    cdef void send_notices(self) noexcept nogil:
        """Send notices to the daemon. What its socket cannot take now is sent later."""
        cdef uint32_t i = 0, length = NOTICE_BYTES
        cdef ssize_t written
        while i < self.heartbeats.notice_count and self.frame_bytes + FRAME_BYTES <= sizeof(self.frames):
            memcpy(&self.frames[self.frame_bytes], &length, 4)
            memcpy(&self.frames[self.frame_bytes + 4], &self.heartbeats.notices[i], NOTICE_BYTES)
            self.frame_bytes += FRAME_BYTES
            i += 1
        if i and i < self.heartbeats.notice_count:
            memmove(&self.heartbeats.notices[0], &self.heartbeats.notices[i],
                    (self.heartbeats.notice_count - i) * NOTICE_BYTES)
        self.heartbeats.notice_count -= i
        if self.frame_bytes == 0 or self.heartbeats.is_gone:
            return
        written = send(self.control_fd, self.frames, self.frame_bytes, MSG_DONTWAIT | MSG_NOSIGNAL)
        if written > 0:
            self.frame_bytes -= <size_t>written
            memmove(self.frames, &self.frames[written], self.frame_bytes)

    cdef cbool receive_commands(self) noexcept nogil:
        """Read and execute the daemon's commands. False if the daemon has exited."""
        cdef size_t at = 0, capacity = COMMAND_BYTES_MAX - self.command_bytes
        cdef ssize_t got = recv(self.control_fd, &self.commands[self.command_bytes], capacity, MSG_DONTWAIT)
        cdef uint32_t length
        if got < 0:
            return errno == EAGAIN or errno == EINTR
        if got == 0:
            return False
        self.command_bytes += <size_t>got
        while self.command_bytes - at >= 4:
            memcpy(&length, &self.commands[at], 4)
            if length > COMMAND_BYTES_MAX - 4:
                self.has_bad_command = True
                return True
            if self.command_bytes - at - 4 < length:
                break
            self.execute(&self.commands[at + 4], length)
            at += 4 + length
        self.command_bytes -= at
        memmove(self.commands, &self.commands[at], self.command_bytes)
        return True

    cdef void execute(self, const char *command, size_t n) noexcept nogil:
        cdef const LimitsCommand *limits = <const LimitsCommand *>command
        cdef const UpdateCommand *update = <const UpdateCommand *>command
        cdef const uint32_t *numbers = <const uint32_t *>command
        cdef size_t i
        if n >= 4 and numbers[0] == COMMAND_PEERS and (n - 4) % sizeof(PeerEntry) == 0:
            self.set_peers(<const PeerEntry *>(command + 4), (n - 4) // sizeof(PeerEntry))
        elif n >= 4 and numbers[0] == COMMAND_GUARDED and n % 4 == 0:
            for i in range(1, n // 4):
                self.heartbeats.c_set_guarded(numbers[i])
        elif n == sizeof(LimitsCommand) and limits.kind == COMMAND_LIMITS:
            self.heartbeats.c_set_limits(limits.interval_us, limits.limit, limits.stall_us,
                                         limits.unguarded_us)
        elif n >= sizeof(UpdateCommand) and update.kind == COMMAND_UPDATE and n % 4 == 0:
            self.heartbeats.c_update(update.needed, update.leader, &numbers[sizeof(UpdateCommand) // 4],
                                     <uint32_t>((n - sizeof(UpdateCommand)) // 4), (update.bits & 1) != 0,
                                     update.generation, (update.bits & 2) != 0)
            self.has_update = True
        elif n >= 8 and numbers[0] == COMMAND_KEYS and (n - 8) % sizeof(KeyEntry) == 0:
            # A failure was already logged at startup (`Heartbeats.can_sign`).
            self.heartbeats.c_set_keys(<const KeyEntry *>(command + 8),
                                       <uint32_t>((n - 8) // sizeof(KeyEntry)), numbers[1] != 0)
        elif n >= 4 and numbers[0] == COMMAND_REMOTE_PEERS:
            self.has_remote_peers = n > 4
            self.heartbeats.c_set_remote_peers(numbers + 1, <uint32_t>((n - 4) // 12))
        elif n == 16 and numbers[0] == COMMAND_VOTE:
            memcpy(&self.heartbeats.vote_us, command + 8, 8)
        elif n >= 8 and numbers[0] == COMMAND_TUNNELED:
            self.heartbeats.c_receive(clock_us(), numbers[1], command + 8, n - 8, True)
        else:
            self.has_bad_command = True

    cdef void set_peers(self, const PeerEntry *entry, size_t count) noexcept nogil:
        cdef cbool is_listed[PEERS]
        cdef size_t i
        cdef uint32_t pnn
        memset(is_listed, 0, sizeof(is_listed))
        self.has_many_peers = count >= MANY_PEERS
        for i in range(count):
            pnn = entry[i].pnn
            if pnn < PEERS:
                is_listed[pnn] = True
                self.set_endpoint(&self.endpoints[pnn], &entry[i])
                if pnn >= self.peer_slots:
                    self.peer_slots = pnn + 1
        for pnn in range(PEERS):
            if not is_listed[pnn]:
                self.endpoints[pnn].length = 0
            self.heartbeats.c_set_peer(pnn, is_listed[pnn])

    cdef void set_endpoint(self, Endpoint *endpoint, const PeerEntry *entry) noexcept nogil:
        cdef sockaddr_in *endpoint_v4 = <sockaddr_in *>&endpoint.address
        memset(endpoint, 0, sizeof(Endpoint))
        if entry.version == 4:
            endpoint_v4.sin_family = AF_INET
            endpoint_v4.sin_port = htons(self.port)
            memcpy(&endpoint_v4.sin_addr, entry.address, 4)
            endpoint.length = sizeof(sockaddr_in)
        else:
            endpoint.address.sin6_family = AF_INET6
            endpoint.address.sin6_port = htons(self.port)
            memcpy(&endpoint.address.sin6_addr, entry.address, 16)
            endpoint.length = sizeof(sockaddr_in6)

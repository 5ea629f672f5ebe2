# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Heartbeats: how long this node may serve, and which other nodes are alive.

A node may serve only while other nodes confirm its heartbeats. Each confirmation renews its lease:

    the lease ends      =  when this node sent the heartbeat that a peer confirms  +  interval * (limit - 1)
    a node is silent    =  when its last heartbeat was received                    +  interval * limit

The lease is measured by the holder's clock, silence by the grantor's. A heartbeat is received after it is
sent, so a node's lease expires at least one interval before it is declared silent.
docs/decisions/005-leases.md gives the reasons for all rules.

Time and datagrams go in; datagrams, notices and `serve_until_us` come out. The guard (the heartbeat process)
calls the C methods, the simulator the Python ones. `now_us` must be monotonic. For `receive`, read the clock
after reading the datagram. For `tick`, read it before sending the results.
"""

from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset
from libcpp cimport bool as cbool

from ctdbpy.net.heartbeats.notices import decode
from ctdbpy.net.heartbeats.rejections cimport (
    REJECTED_STALE, REJECTED_INVALID, UNKNOWN_SENDER, RejectionCounter, RejectionCounters,
)
from ctdbpy.net.heartbeats.signing cimport (
    AES_CMAC, BLAKE2S, KEYS, SECRET_BYTES, SIGNED, SIGNED_BYTES, KeyEntry, Keyring,
)

cdef extern from "<algorithm>" namespace "std" nogil:
    void nth_element(int64_t *first, int64_t *nth, int64_t *last)

cdef enum:
    NOBODY = 0xFFFFFFFF
    MAGIC = 0x42485443      # "CTHB" in memory
    # The oldest version that can read this heartbeat. New fields go after byte 64.
    VERSION = 1
    LINKED = 1
    QUIESCED = 2
    STALLED = 4
    GONE = 8
    # The sender has had no recent datagram from the target, which must also tunnel heartbeats over the link.
    NO_UDP = 16
    # The sender's lease from the target is about to end. The target must confirm at once.
    URGENT = 32
    # Fields of a notice, as ctdbpy.net.heartbeats.notices decodes them: kind, state of the node, reason.
    PEER_STATE = 1
    LEASE_LOST = 2
    LEASE_HELD = 3
    PAUSED = 4
    BLOCKED = 5
    SIGNATURES = 6
    REJECTED = 7
    PEER_UNKNOWN = 0
    PEER_LIVE = 1
    PEER_QUIESCED = 2
    PEER_STALLED = 3
    PEER_GONE = 4
    PEER_SILENT = 5
    WHY_HEARTBEAT = 0
    WHY_TIMEOUT = 1
    WHY_NEW_LINK = 2
    WHY_ONE_WAY = 3
    WHY_LATE = 4
    WHY_TOO_FEW = 0
    WHY_LEADER = 1
    WHY_STALLED = 2
    WHY_GONE = 3
    LISTED_PEERS_MAX = 5
    GOODBYES = 3
    GOODBYE_US = 20000
    PAUSE_INTERVALS = 3
    # A node is reported as late after this many intervals without a heartbeat, unless it is silent by then.
    LATE_INTERVALS = 5
    # Minimum time between two replies to a node, however many heartbeats it or an attacker sends.
    REPLY_GAP_US = 5000
    # A sequence number may rise by SEQUENCE_JUMP_MAX, plus one per SEND_GAP_MIN_US since the last heartbeat.
    # A higher one must be forged.
    SEQUENCE_JUMP_MAX = 64
    SEND_GAP_MIN_US = 2000
    PORT_OPEN = 1
    PORT_BLOCKED = 2
    REPORTED_SIGNED = 1
    REPORTED_UNSIGNED = 2
    # UDP is reported as blocked after this time without a datagram.
    BLOCKED_US = 2000000
    # If a node has not replied for UNANSWERED_US, only one in UNANSWERED_EACH heartbeats is tunneled.
    UNANSWERED_US = 5000000
    UNANSWERED_EACH = 10
    # The longest lease that is accepted from another node.
    LEASE_MS_MAX = 600000
    # A node at another site gets this many heartbeats in an interval. Its lease is then renewed sooner, and
    # outlasts many lost datagrams.
    REMOTE_BEATS = 5
    # A WAN link counts as stable this long after its first confirmation, and after a late one.
    NEW_WAN_LINK_US = 10000000
    UNSTABLE_US = 600000000

cdef int64_t NEVER_US = 0x7FFFFFFFFFFFFFFF
cdef int64_t AGE_NEVER = 0xFFFFFFFF
cdef int64_t AGE_MS_MAX = 0xFFFFFFFE
# A lease that ended long ago. 0 would mean that none is needed.
cdef int64_t EXPIRED_US = 1


cdef packed struct Datagram:
    uint32_t magic
    uint8_t version
    uint8_t flags
    uint16_t sender
    uint16_t target
    # The algorithm of this signature, and the one that the sender asks for. Older releases send 0, BLAKE2S.
    uint8_t algorithm
    uint8_t wanted_algorithm
    # Length of the lease that a confirmation by the sender gives.
    uint32_t lease_ms
    uint64_t boot
    uint32_t sequence
    # The sequence number of the target that is confirmed; 0 for none.
    uint32_t echo
    # The target's boot id, if the sender accepts the target's heartbeats; else 0.
    uint64_t echo_boot
    uint32_t generation
    uint32_t progress
    # The boot id in the target's last heartbeat, accepted or not. It proves that the sender receives the
    # target's heartbeats. Release 0.1 sends 0.
    uint64_t seen_boot
    # The key that the sender uses for signatures, 0 for none.
    uint32_t key
    # The sequence number of the heartbeat with `seen_boot`.
    uint32_t seen_sequence


cdef struct SignedDatagram:
    Datagram datagram
    # Sent only to nodes with a key, because release 0.1 rejects longer datagrams.
    char signature[16]


cdef class Heartbeats:
    """The heartbeats between one node and the others, and the lease that follows from them."""

    def __cinit__(self, *_arguments, bint fips_only=False, **_options):
        memset(self.peers, 0, sizeof(self.peers))
        self.reported_lease = -1
        self.leader = NOBODY
        self.peer_slots = 0
        self.keyring = Keyring(fips_only)
        self.rejections = RejectionCounters()

    def __init__(self, uint32_t pnn, uint64_t boot_id, *, bint fips_only=False):
        """boot_id: a number that no earlier guard of this node has used, and not 0.

        fips_only: do without BLAKE2s, even if OpenSSL has it.
        """
        if pnn >= PEERS or boot_id == 0:
            raise ValueError(f"no heartbeats for node {pnn} with boot id {boot_id}")
        self.pnn = pnn
        self.boot = boot_id
        self.c_set_limits(100000, 5, 2000000, 60000000)

    def set_peers(self, tuple pnns):
        """Exchange heartbeats with exactly these nodes. This node's own pnn is skipped."""
        cdef uint32_t pnn
        selected = set(pnns)
        if any(not 0 <= each < PEERS for each in selected):
            raise ValueError(f"cannot watch nodes {sorted(selected)}: their numbers end at {PEERS - 1}")
        for pnn in range(PEERS):
            self.c_set_peer(pnn, pnn in selected)

    def set_guarded(self, tuple pnns):
        """Mark nodes that sent heartbeats to a previous guard. Their link alone grants no lease."""
        for pnn in pnns:
            self.c_set_guarded(pnn)

    def set_remote_peers(self, tuple rows):
        """Set the nodes at other sites: (pnn, worst-case RTT in ms, whether the node gets leases)."""
        cdef uint32_t numbers[3 * PEERS]
        cdef uint32_t count = 0
        for row in rows[:PEERS]:
            numbers[3 * count], numbers[3 * count + 1], numbers[3 * count + 2] = row
            count += 1
        self.c_set_remote_peers(numbers, count)

    def set_limits(self, int64_t interval_us, uint32_t limit, int64_t stall_us,
                   int64_t unguarded_us=60000000):
        """Set the interval of heartbeats, and the limits for silence and for a stalled daemon.

        unguarded_us: after this long without a heartbeat, a linked node is assumed to have no guard. It must
        be more than twice the time that keepalives need to detect a broken link.
        """
        if interval_us < 1000 or limit < 2 or stall_us <= 0:
            raise ValueError(
                f"heartbeats each {interval_us} us, silence after {limit}: the limits are too small"
            )
        self.c_set_limits(interval_us, limit, stall_us, unguarded_us)

    def set_keys(self, tuple keys, bint only_signed=False):
        """Set the keys: pairs of an id and 32 secret bytes. The first signs, all are accepted.

        only_signed: ignore unsigned heartbeats.
        """
        cdef KeyEntry entries[KEYS]
        cdef bytes secret
        if len(keys) > KEYS or any(len(secret) != SECRET_BYTES for _id, secret in keys):
            raise ValueError(f"cannot sign with {len(keys)} keys: {KEYS} of {SECRET_BYTES} bytes is the most")
        for i, (number, secret) in enumerate(keys):
            entries[i].id = number
            memcpy(entries[i].secret, <const char *>secret, SECRET_BYTES)
        if not self.c_set_keys(entries, len(keys), only_signed):
            raise ValueError("cannot sign heartbeats: this host's OpenSSL has neither BLAKE2s nor AES-CMAC")

    def update(self, uint32_t needed, uint32_t leader, tuple linked, bint is_quiesced, uint32_t generation,
               bint keeps_addresses=False):
        """Apply `effects.UpdateGuard`. `tick` is due at once."""
        cdef uint32_t nodes[PEERS]
        cdef uint32_t count = 0
        for pnn in linked:
            if 0 <= pnn < PEERS and count < PEERS:
                nodes[count] = pnn
                count += 1
        self.c_update(needed, leader, nodes, count, is_quiesced, generation, keeps_addresses)

    def set_vote(self, int64_t until_us):
        """Until this time the arbiter's vote replaces the needed confirmations. `update` has to follow."""
        self.vote_us = until_us

    def progress(self, int64_t now_us, uint32_t count):
        """Report the iteration count of the daemon's loop. Any change counts as progress."""
        self.c_progress(now_us, count)

    def daemon_gone(self):
        """Announce to the other nodes that the daemon has exited. This takes three more ticks."""
        self.c_daemon_gone()

    def tick(self, int64_t now_us):
        """Send heartbeats, and detect silent nodes, a stalled daemon, a paused host and lease expiry."""
        self.c_tick(now_us)

    def receive(self, int64_t now_us, uint32_t pnn, bytes data, bint by_link=False):
        """Process a heartbeat from node pnn. by_link: it was tunneled over the TCP link."""
        self.c_receive(now_us, pnn, data, len(data), by_link)

    def pop_datagrams(self):
        """Remove and return the datagrams to send now: (pnn, datagram)."""
        cdef uint32_t i
        result = []
        for i in range(self.out_count):
            result.append((self.out_pnn[i], (&self.out[i * HEARTBEAT_BYTES])[:self.out_bytes[i]]))
        self.out_count = 0
        return result

    def pop_tunneled(self):
        """Remove and return (pnn, heartbeat) to send over TCP links, to nodes that UDP may not reach."""
        cdef uint32_t i
        result = []
        for i in range(self.tunneled_count):
            result.append((self.tunneled_pnn[i],
                           (&self.tunneled[i * HEARTBEAT_BYTES])[:self.tunneled_bytes[i]]))
        self.tunneled_count = 0
        return result

    def pop_notices(self):
        """Remove and return the notices, packed as the guard sends them to the daemon."""
        cdef uint32_t i
        result = []
        for i in range(self.notice_count):
            result.append((<char *>&self.notices[i])[:NOTICE_BYTES])
        self.notice_count = 0
        return result

    def pop_events(self):
        """Remove and return the notices, decoded by `ctdbpy.net.heartbeats.notices`."""
        return [decode(notice) for notice in self.pop_notices()]

    @property
    def can_sign(self):
        """False if this host's OpenSSL has neither BLAKE2s nor AES-CMAC."""
        return self.keyring.can_sign()

    @property
    def deadline_us(self):
        """Time at which `tick` is due next; 0 for at once."""
        return self.due_us

    @property
    def serve_until_us(self):
        """Time until which this node may serve; 0 for no limit."""
        return self.serve_us

    @property
    def hold_until_us(self):
        """Time until which this node may keep its public addresses; 0 for no limit."""
        return self.hold_us

    def may_feed(self, int64_t now_us):
        """True if the watchdog may be fed: this node may serve, or has released addresses and records."""
        return self.c_may_feed(now_us)

    def lease_until_us(self, uint32_t pnn):
        """Time at which this node's lease from a peer ends; 0 if it has none."""
        if pnn >= PEERS:
            return 0
        return self.peer_lease_us(&self.peers[pnn], self.now_us)

    # -- facts from the daemon -----------------------------------------------------------

    cdef void c_set_peer(self, uint32_t pnn, cbool used) noexcept nogil:
        cdef Peer *peer = &self.peers[pnn]
        if pnn == self.pnn or peer.used == used:
            return
        memset(peer, 0, sizeof(Peer))
        peer.used = used
        if used and pnn >= self.peer_slots:
            self.peer_slots = pnn + 1
        self.due_us = 0

    cdef void c_set_remote_peers(self, const uint32_t *rows, uint32_t count) noexcept nogil:
        cdef uint32_t i
        for i in range(self.peer_slots):
            self.peers[i].rtt_us = 0
            self.peers[i].gets_no_lease = False
        for i in range(count):
            if rows[3 * i] < PEERS:
                self.peers[rows[3 * i]].rtt_us = <int64_t>rows[3 * i + 1] * 1000
                self.peers[rows[3 * i]].gets_no_lease = not rows[3 * i + 2]
        self.due_us = 0

    cdef void c_set_guarded(self, uint32_t pnn) noexcept nogil:
        if pnn < PEERS and self.peers[pnn].used:
            self.peers[pnn].has_guard = True
            # The time is unknown. `check_peer` sets it on the next tick.
            self.peers[pnn].received_us = 0
            # The node has served before this guard began.
            self.holds_resources = True

    cdef cbool c_may_feed(self, int64_t now_us) noexcept nogil:
        if self.is_quiesced or self.serve_us == 0 or now_us < self.hold_us:
            self.holds_resources = not self.is_quiesced
            return True
        return not self.holds_resources

    cdef cbool c_set_keys(self, const KeyEntry *keys, uint32_t count, cbool only_signed) noexcept nogil:
        """Set the keys. Returns False, and uses none, if OpenSSL rejects them."""
        self.only_signed = only_signed
        return self.keyring.c_set(keys, count)

    cdef void c_set_limits(self, int64_t interval_us, uint32_t limit, int64_t stall_us,
                           int64_t unguarded_us) noexcept nogil:
        cdef int64_t timeout_us = interval_us * limit
        cdef int64_t current_us = self.silence_timeout_us(self.now_us)
        if timeout_us < current_us:
            # Other nodes may still hold leases of the old length.
            self.old_timeout_us = current_us
            self.old_until_us = self.now_us + current_us
        self.interval_us = interval_us
        self.limit = limit
        self.timeout_us = timeout_us
        # Normally, the last confirmation is up to two intervals old.
        self.urgent_after_us = max(timeout_us // 2, interval_us * 9 // 4)
        self.stall_us = stall_us
        self.unguarded_us = unguarded_us
        self.due_us = 0

    cdef void c_update(self, uint32_t needed, uint32_t leader, const uint32_t *linked, uint32_t count,
                       cbool is_quiesced, uint32_t generation, cbool keeps_addresses) noexcept nogil:
        cdef cbool is_linked[PEERS]
        cdef uint32_t i
        cdef Peer *peer
        memset(is_linked, 0, sizeof(is_linked))
        for i in range(count):
            if linked[i] < PEERS:
                is_linked[linked[i]] = True
        for i in range(self.peer_slots):
            peer = &self.peers[i]
            if not peer.used or peer.linked == is_linked[i]:
                continue
            peer.linked = is_linked[i]
            peer.seen_since_link_up = False
            peer.is_excluded = False
            peer.reported_unknown = False
            peer.linked_us = 0
            peer.lease_us = 0
            peer.is_urgent_sent = False
            self.send_now = True
            if peer.linked and (peer.state == PEER_SILENT or peer.state == PEER_GONE):
                self.set_peer_state(i, PEER_UNKNOWN, WHY_NEW_LINK, self.now_us)
        if is_quiesced != self.is_quiesced:
            self.send_now = True
        self.is_quiesced = is_quiesced
        self.keeps_addresses = keeps_addresses
        self.needed = needed
        self.leader = leader
        self.generation = generation
        self.update_lease(self.now_us)
        self.due_us = 0

    cdef void c_progress(self, int64_t now_us, uint32_t count) noexcept nogil:
        if self.watches_daemon and count == self.progress_count:
            return
        self.watches_daemon = True
        self.progress_count = count
        self.progress_us = now_us
        if self.stalled:
            self.stalled = False
            self.send_now = True
            self.due_us = 0

    cdef void c_daemon_gone(self) noexcept nogil:
        if not self.is_gone:
            self.is_gone = True
            self.goodbyes = GOODBYES
            self.send_us = 0
            self.due_us = 0

    # -- time passes -----------------------------------------------------------------------

    cdef void c_tick(self, int64_t now_us) noexcept nogil:
        cdef uint32_t i
        now_us = self.advance_clock(now_us)
        self.ticked_us = now_us
        if self.watches_daemon and not self.stalled and now_us - self.progress_us >= self.stall_us:
            self.stalled = True
            self.send_now = True
        for i in range(self.peer_slots):
            if self.peers[i].used:
                self.check_peer(i, now_us)
        # Expire the lease before announcing a stall, because the other nodes then take over.
        self.update_lease(now_us)
        if self.is_gone:
            if self.goodbyes > 0 and now_us >= self.send_us:
                self.goodbyes -= 1
                self.send_us = now_us + GOODBYE_US
                self.send_all(now_us)
        elif self.send_now or now_us >= self.send_us:
            if now_us >= self.send_us:
                self.send_us += self.interval_us
                if self.send_us <= now_us:
                    self.send_us = now_us + self.interval_us
            self.send_all(now_us)
        else:
            self.send_due_replies(now_us)
        self.report_rejections(now_us)
        self.update_deadline(now_us)

    cdef int64_t advance_clock(self, int64_t now_us) noexcept nogil:
        """Advance the clock. If this host was paused, report that first."""
        cdef Notice *notice
        self.now_us = max(self.now_us, now_us)
        if self.ticked_us != 0 and self.now_us - self.ticked_us > PAUSE_INTERVALS * self.interval_us:
            notice = self.add_notice(PAUSED)
            if notice != NULL:
                notice.first = self.now_us - self.ticked_us
            # Heartbeats may have been missed during the pause, so each peer gets two more intervals.
            self.resumed_us = self.now_us
            self.progress_us = self.now_us
            self.ticked_us = self.now_us
        return self.now_us

    cdef int64_t silence_timeout_us(self, int64_t now_us) noexcept nogil:
        """How long after its last heartbeat a node counts as silent. Covers all leases already granted."""
        if now_us < self.old_until_us and self.old_timeout_us > self.timeout_us:
            return self.old_timeout_us
        return self.timeout_us

    cdef int64_t silent_at_us(self, const Peer *peer, int64_t now_us) noexcept nogil:
        """When a node counts as silent, unless another heartbeat arrives."""
        return max(peer.received_us + self.silence_timeout_us(now_us) + self.wan_allowance_us(peer),
                   peer.granted_us, self.resumed_us + 2 * self.interval_us)

    cdef int64_t late_at_us(self, const Peer *peer) noexcept nogil:
        """When a node is to be reported as late, unless another heartbeat arrives."""
        if peer.is_late or peer.rtt_us != 0:
            return NEVER_US
        return max(peer.received_us + LATE_INTERVALS * self.interval_us,
                   self.resumed_us + 2 * self.interval_us)

    cdef int64_t wan_allowance_us(self, const Peer *peer) noexcept nogil:
        """Extra time for a node at another site, added to both its silence timeout and its leases.

        It is one RTT, less up to two intervals on a stable WAN link, so that a cut is detected sooner. The
        more frequent heartbeats between sites make up for that. With a limit below 5, less is subtracted,
        because the lease still has to survive packet loss.
        """
        cdef int64_t intervals = min(max(<int64_t>self.limit - 3, 0), 2) if peer.is_stable else 0
        return max(peer.rtt_us - intervals * max(self.interval_us - self.remote_interval_us(peer), 0), 0)

    cdef void check_peer(self, uint32_t pnn, int64_t now_us) noexcept nogil:
        """Check whether a node has become silent, or is linked but has never sent a heartbeat."""
        cdef Peer *peer = &self.peers[pnn]
        cdef int64_t timeout_us = self.silence_timeout_us(now_us) + peer.rtt_us
        if peer.has_guard and peer.received_us == 0:
            peer.received_us = now_us
        if peer.linked and peer.linked_us == 0:
            peer.linked_us = now_us
        if peer.linked and not peer.is_urgent_sent and self.is_unconfirmed(peer, now_us):
            # Ask early enough for an answer before the lease ends.
            peer.is_urgent_sent = True
            peer.is_reply_due = True
        if now_us >= self.next_remote_beat_us(peer):
            peer.is_reply_due = True
        self.check_udp(pnn, now_us)
        if PEER_LIVE <= peer.state <= PEER_STALLED:
            if now_us < self.silent_at_us(peer, now_us):
                if now_us >= self.late_at_us(peer):
                    self.set_peer_state(pnn, peer.state, WHY_LATE, now_us)
                return
            if peer.receives_ours and (peer.seen_since_link_up or not peer.linked):
                peer.is_excluded = peer.linked
                self.set_peer_state(pnn, PEER_SILENT, WHY_TIMEOUT, now_us)
            else:
                # The peer may derive its lease from the link alone. Only closing the link ends that lease.
                peer.reported_unknown = True
                self.set_peer_state(pnn, PEER_UNKNOWN, WHY_ONE_WAY, now_us)
        elif (peer.state == PEER_UNKNOWN and peer.linked and not peer.reported_unknown
              and now_us >= max(peer.linked_us + 2 * timeout_us, self.resumed_us + 2 * self.interval_us)):
            peer.reported_unknown = True
            self.set_peer_state(pnn, PEER_UNKNOWN, WHY_TIMEOUT, now_us)

    cdef void check_udp(self, uint32_t pnn, int64_t now_us) noexcept nogil:
        """Notify the daemon when UDP from a node becomes blocked or works again."""
        cdef Peer *peer = &self.peers[pnn]
        cdef Notice *notice
        # With a cut cable or a paused peer no datagrams arrive either. But then the link delivers nothing, or
        # delivers its backlog all at once.
        cdef cbool is_tunneled = (peer.tunneled_us > peer.datagram_us
                                 and peer.received_us - peer.tunneled_us >= BLOCKED_US // 2)
        cdef cbool is_blocked = (peer.linked and peer.seen_since_link_up
                                 and PEER_LIVE <= peer.state <= PEER_STALLED and is_tunneled
                                 and now_us - max(peer.datagram_us, peer.linked_us,
                                                  self.resumed_us) >= BLOCKED_US)
        cdef uint8_t udp_state = PORT_BLOCKED if is_blocked else PORT_OPEN
        # A broken link does not prove that datagrams arrive again; only a datagram does.
        if udp_state == peer.udp_state or not (is_blocked or peer.datagram_us > peer.udp_reported_us):
            return
        notice = self.add_notice(BLOCKED)
        if notice != NULL:
            peer.udp_state = udp_state
            peer.udp_reported_us = now_us
            notice.pnn = pnn
            notice.first = is_blocked

    cdef int64_t next_remote_beat_us(self, const Peer *peer) noexcept nogil:
        """When the next additional heartbeat to a node at another site is due."""
        if peer.rtt_us == 0 or not peer.linked or peer.is_reply_due:
            return NEVER_US
        # Slightly late, so that none is sent just before a regular one.
        return peer.sent_us[peer.sent % RING] + self.remote_interval_us(peer) + 1000

    cdef int64_t remote_interval_us(self, const Peer *peer) noexcept nogil:
        """Heartbeat interval between sites. Each must be confirmed before its `sent_us` slot is reused."""
        return max(self.interval_us // REMOTE_BEATS, 4 * peer.rtt_us // RING)

    cdef cbool is_unconfirmed(self, const Peer *peer, int64_t now_us) noexcept nogil:
        """True if a node's last confirmation is so old that the next one is presumed lost."""
        return now_us - max(peer.confirmed_us, peer.linked_us) >= self.urgent_after_us + peer.rtt_us

    cdef void update_deadline(self, int64_t now_us) noexcept nogil:
        """Compute the time at which `c_tick` has something to do next."""
        cdef uint32_t i
        cdef Peer *peer
        cdef int64_t due_us
        if self.is_gone:
            self.due_us = self.send_us if self.goodbyes > 0 else NEVER_US
            return
        due_us = self.send_us
        if self.watches_daemon and not self.stalled:
            due_us = min(due_us, self.progress_us + self.stall_us)
        if self.reported_lease == 1:
            due_us = min(due_us, self.serve_us)
        for i in range(self.peer_slots):
            peer = &self.peers[i]
            if not peer.used:
                continue
            if peer.is_reply_due:
                due_us = min(due_us, peer.sent_us[peer.sent % RING] + REPLY_GAP_US)
            if peer.linked and not peer.is_urgent_sent:
                due_us = min(due_us,
                             max(peer.confirmed_us, peer.linked_us) + self.urgent_after_us + peer.rtt_us)
            due_us = min(due_us, self.next_remote_beat_us(peer))
            if PEER_LIVE <= peer.state <= PEER_STALLED:
                due_us = min(due_us, self.silent_at_us(peer, now_us), self.late_at_us(peer))
        self.due_us = due_us

    # -- datagrams -------------------------------------------------------------------------

    cdef void send_all(self, int64_t now_us) noexcept nogil:
        """Queue a heartbeat for each node, replacing those that are still unsent."""
        cdef uint32_t i
        self.send_now = False
        self.out_count = 0
        self.tunneled_count = 0
        for i in range(self.peer_slots):
            if self.peers[i].used:
                self.send(i, now_us)

    cdef void send_due_replies(self, int64_t now_us) noexcept nogil:
        """Send a heartbeat to each node that waits for one."""
        cdef uint32_t i
        cdef Peer *peer
        self.out_count = 0
        self.tunneled_count = 0
        for i in range(self.peer_slots):
            peer = &self.peers[i]
            if peer.used and peer.is_reply_due and now_us >= peer.sent_us[peer.sent % RING] + REPLY_GAP_US:
                self.send(i, now_us)

    cdef void send(self, uint32_t pnn, int64_t now_us) noexcept nogil:
        cdef Peer *peer = &self.peers[pnn]
        cdef SignedDatagram packet
        cdef Datagram *datagram = &packet.datagram
        cdef uint32_t size = SIGNED_BYTES
        # Echo the peer's boot id for only half of unguarded_us. After the full time, this node derives its
        # lease from the link alone (`is_unguarded`). By then the peer must no longer assume that withholding
        # confirmations ends this node's lease.
        cdef cbool is_receiving = peer.has_guard and peer.boot != 0 \
                and now_us - peer.received_us < self.unguarded_us // 2
        cdef cbool is_unconfirmed = peer.linked and self.is_unconfirmed(peer, now_us)
        peer.sent += 1
        peer.sent_us[peer.sent % RING] = now_us
        memset(&packet, 0, sizeof(packet))
        datagram.magic = MAGIC
        datagram.version = VERSION
        datagram.sender = <uint16_t>self.pnn
        datagram.target = <uint16_t>pnn
        if not peer.gets_no_lease:
            datagram.lease_ms = <uint32_t>((self.interval_us * (self.limit - 1)
                                            + self.wan_allowance_us(peer)) // 1000)
            if peer.rtt_us != 0:
                # The allowance may shrink while this lease lasts.
                peer.granted_us = max(peer.granted_us,
                                      peer.received_us + self.timeout_us + self.wan_allowance_us(peer))
        datagram.boot = self.boot
        datagram.sequence = peer.sent
        datagram.generation = self.generation
        datagram.progress = self.progress_count
        datagram.seen_boot = peer.seen_boot
        datagram.seen_sequence = peer.seen_sequence
        datagram.key = self.keyring.signing_key_id()
        if is_receiving:
            datagram.echo_boot = peer.boot
        if peer.linked and not peer.is_excluded:
            datagram.flags |= LINKED
            if is_receiving and peer.seen_since_link_up:
                datagram.echo = peer.sequence
        if self.is_quiesced:
            datagram.flags |= QUIESCED
        if self.stalled:
            datagram.flags |= STALLED
        if self.is_gone:
            datagram.flags |= GONE
        if now_us - peer.datagram_us >= self.urgent_after_us:
            datagram.flags |= NO_UDP
        # Rate-limited, or two nodes that refuse to confirm each other would exchange replies for ever.
        if is_unconfirmed and now_us - peer.urgent_sent_us >= self.interval_us // 2:
            datagram.flags |= URGENT
            peer.urgent_sent_us = now_us
        if datagram.key and (peer.has_key or self.only_signed):
            if self.keyring.has(BLAKE2S):
                datagram.algorithm = peer.wanted_algorithm
            else:
                datagram.algorithm = datagram.wanted_algorithm = AES_CMAC
            self.keyring.sign(datagram.algorithm, <const char *>datagram, packet.signature)
            size = HEARTBEAT_BYTES
        memcpy(&self.out[self.out_count * HEARTBEAT_BYTES], &packet, size)
        self.out_bytes[self.out_count] = size
        self.out_pnn[self.out_count] = pnn
        self.out_count += 1
        if peer.linked and not self.stalled \
                and (is_unconfirmed or peer.is_reply_due_by_link or peer.flags & NO_UDP) \
                and (peer.boot != 0 or now_us - peer.linked_us < UNANSWERED_US
                     or peer.sent % UNANSWERED_EACH == 0):
            memcpy(&self.tunneled[self.tunneled_count * HEARTBEAT_BYTES], &packet, size)
            self.tunneled_bytes[self.tunneled_count] = size
            self.tunneled_pnn[self.tunneled_count] = pnn
            self.tunneled_count += 1
        peer.is_reply_due = False
        peer.is_reply_due_by_link = False

    cdef void c_receive(self, int64_t now_us, uint32_t pnn, const char *data, size_t n,
                        cbool by_link) noexcept nogil:
        cdef const Datagram *datagram = <const Datagram *>data
        cdef Peer *peer
        cdef uint8_t state, verification
        cdef cbool wants_algorithm
        now_us = self.advance_clock(now_us)
        if (n < SIGNED_BYTES or pnn >= PEERS or not self.peers[pnn].used or datagram.magic != MAGIC
                or datagram.version == 0 or datagram.version > VERSION or datagram.sender != pnn
                or datagram.target != self.pnn or datagram.boot == 0 or datagram.sequence == 0):
            self.ignored += 1
            self.c_reject(pnn, REJECTED_INVALID)
            return
        peer = &self.peers[pnn]
        if by_link and not peer.linked:
            # The link has closed since this heartbeat arrived.
            self.ignored += 1
            return
        verification = self.keyring.check(datagram.algorithm, datagram.key, data, n)
        if verification != SIGNED and self.only_signed:
            self.untrusted += 1
            if datagram.algorithm == BLAKE2S and not self.keyring.has(BLAKE2S) and not peer.linked:
                # No cause for a warning: the sender has yet to learn that this node is in FIPS mode.
                verification = REJECTED_STALE
            self.c_reject(pnn, verification)
            return
        peer.seen_boot = datagram.boot
        peer.seen_sequence = datagram.sequence
        peer.has_key = peer.has_key or datagram.key != 0
        # A node cannot prove that its heartbeats are fresh before it can verify ours. For a live node only
        # fresh ones count, or a replay could select an algorithm that the node no longer has.
        wants_algorithm = verification == SIGNED and self.keyring.has(datagram.wanted_algorithm)
        if wants_algorithm and not PEER_LIVE <= peer.state <= PEER_STALLED:
            peer.wanted_algorithm = datagram.wanted_algorithm
        if datagram.echo_boot != self.boot and datagram.seen_boot != self.boot:
            # The heartbeat is forged, or its sender has received none of ours yet. Reply, so that a genuine
            # sender can echo our boot id.
            self.unproven += 1
            self.reject_stale(pnn, by_link)
            self.schedule_reply(peer, by_link)
            return
        peer.has_key = datagram.key != 0
        if datagram.boot == peer.boot:
            if not by_link and datagram.sequence > peer.datagram_sequence:
                peer.datagram_sequence = datagram.sequence
                peer.datagram_us = now_us
            if datagram.sequence <= peer.sequence:
                # Usually a late packet. But if the peer has timed out, the higher sequence number that was
                # accepted earlier must have been forged, unless it was signed.
                if peer.is_signed or peer.flags & GONE \
                        or now_us - peer.received_us <= self.silence_timeout_us(now_us):
                    self.outdated += 1
                    self.reject_stale(pnn, by_link)
                    return
            elif datagram.sequence - peer.sequence \
                    > SEQUENCE_JUMP_MAX + (now_us - peer.received_us) // SEND_GAP_MIN_US:
                self.unproven += 1
                return
        elif datagram.boot == peer.previous_boot \
                and now_us - peer.received_us <= self.silence_timeout_us(now_us):
            # Late packets of the previous boot id. If the current boot id times out, it was really the older
            # one, and these are accepted.
            self.outdated += 1
            self.reject_stale(pnn, by_link)
            return
        elif verification == SIGNED and peer.sent - datagram.seen_sequence >= RING:
            # A replayed heartbeat of an earlier guard has our boot id and a valid signature. Only a new guard
            # echoes one of our recent sequence numbers.
            self.unproven += 1
            self.reject_stale(pnn, by_link)
            self.schedule_reply(peer, by_link)
            return
        else:
            peer.previous_boot = peer.boot
            peer.boot = datagram.boot
            peer.progress_us = now_us
            peer.datagram_sequence = 0 if by_link else datagram.sequence
            peer.datagram_us = peer.datagram_us if by_link else now_us
        if datagram.progress != peer.progress:
            peer.progress_us = now_us
        peer.progress = datagram.progress
        peer.sequence = datagram.sequence
        peer.flags = datagram.flags
        peer.received_us = now_us
        if by_link and peer.tunneled_us <= peer.datagram_us:
            peer.tunneled_us = now_us
        if wants_algorithm:
            peer.wanted_algorithm = datagram.wanted_algorithm
        peer.is_signed = verification == SIGNED
        self.report_signing(pnn)
        if peer.linked and not peer.seen_since_link_up:
            # The first heartbeat on this link. Confirm it at once, because the node may need that to serve.
            peer.seen_since_link_up = True
            self.send_now = True
            self.due_us = 0
        if datagram.flags & URGENT:
            self.schedule_reply(peer, by_link)
        peer.receives_ours = datagram.echo_boot == self.boot
        # After a goodbye, the node's next daemon may have no guard.
        peer.has_guard = not datagram.flags & GONE
        self.handle_echo(peer, data)
        if datagram.flags & GONE:
            state = PEER_GONE
        elif datagram.flags & STALLED:
            state = PEER_STALLED
        elif datagram.flags & QUIESCED:
            state = PEER_QUIESCED
        else:
            state = PEER_LIVE
        if state != peer.state or peer.is_late:
            self.set_peer_state(pnn, state, WHY_HEARTBEAT, now_us)
        self.update_lease(now_us)
        if self.due_us != 0:
            self.update_deadline(now_us)

    cdef void c_reject(self, uint32_t source, uint8_t reason) noexcept nogil:
        """Count a rejected heartbeat. source: a node, or UNKNOWN_SENDER for any other sender."""
        self.rejections.add(min(source, <uint32_t>UNKNOWN_SENDER), reason)

    cdef void reject_stale(self, uint32_t pnn, cbool by_link) noexcept nogil:
        """Count a late or replayed heartbeat.

        Tunneled ones do not count: they usually arrive after their UDP duplicate.
        """
        if not by_link:
            self.c_reject(pnn, REJECTED_STALE)

    cdef void schedule_reply(self, Peer *peer, cbool by_link) noexcept nogil:
        """Schedule a reply as soon as `REPLY_GAP_US` allows, over the transport that the peer used."""
        peer.is_reply_due = True
        peer.is_reply_due_by_link = peer.is_reply_due_by_link or by_link
        if self.due_us != 0:
            self.due_us = min(self.due_us, peer.sent_us[peer.sent % RING] + REPLY_GAP_US)

    cdef void handle_echo(self, Peer *peer, const char *data) noexcept nogil:
        """Renew the lease from a node, if it confirms a heartbeat."""
        cdef const Datagram *datagram = <const Datagram *>data
        cdef int64_t sent_us, granted_us
        if not datagram.flags & LINKED:
            # The peer may take over from this node from now on.
            peer.lease_us = 0
            return
        if not peer.linked or not peer.receives_ours or datagram.flags & (STALLED | GONE):
            return
        if datagram.echo == 0 or datagram.echo > peer.sent or peer.sent - datagram.echo >= RING:
            return
        sent_us = peer.sent_us[datagram.echo % RING]
        if sent_us >= peer.confirmed_us:
            if peer.rtt_us != 0:
                self.update_wan_stability(peer)
            peer.confirmed_us = sent_us
            peer.is_urgent_sent = False
            granted_us = <int64_t>min(datagram.lease_ms, <uint32_t>LEASE_MS_MAX) * 1000
            peer.lease_us = max(peer.lease_us, sent_us + granted_us)

    cdef void update_wan_stability(self, Peer *peer) noexcept nogil:
        """Update a WAN link's stability: a confirmation more than one interval late makes it unstable.

        This detects an outage in either direction, and a pause of either host. An outage that closed the link
        does not count, because no lease would have survived it.
        """
        cdef int64_t due_us = peer.confirmed_us + peer.rtt_us + 2 * self.remote_interval_us(peer)
        if peer.stable_from_us == 0:
            peer.stable_from_us = self.now_us + NEW_WAN_LINK_US
        elif 0 < peer.linked_us <= peer.confirmed_us and self.now_us > due_us + self.interval_us:
            peer.stable_from_us = self.now_us + UNSTABLE_US
        peer.is_stable = self.now_us >= peer.stable_from_us

    # -- the lease --------------------------------------------------------------------------

    cdef cbool is_unguarded(self, const Peer *peer, int64_t now_us) noexcept nogil:
        """True if only the link shows that a node is alive.

        It has no guard, as upstream's daemons, or its heartbeats do not arrive because a port is blocked.
        """
        if peer.seen_since_link_up:
            return False
        return not peer.has_guard \
                or (peer.received_us != 0 and now_us - peer.received_us >= self.unguarded_us)

    cdef int64_t peer_lease_us(self, const Peer *peer, int64_t now_us) noexcept nogil:
        """Time at which the lease from a node ends; 0 if there is none.

        A node without a guard gives a lease as long as it is linked. Nodes of other sites all have guards.
        """
        if not peer.used or not peer.linked:
            return 0
        if peer.rtt_us == 0 and self.is_unguarded(peer, now_us):
            return now_us + self.interval_us * (self.limit - 1)
        return peer.lease_us

    cdef cbool has_peers(self) noexcept nogil:
        cdef uint32_t i
        for i in range(self.peer_slots):
            if self.peers[i].used:
                return True
        return False

    cdef void update_lease(self, int64_t now_us) noexcept nogil:
        """Compute until when this node may serve, and notify the daemon if the lease is lost or regained.

        With `keeps_addresses`, public addresses need no lease from the leader. A new leader takes them over
        only after its followers have stopped confirming this node's heartbeats.
        """
        cdef uint32_t i, count = 0
        cdef int64_t until_us = NEVER_US
        cdef int64_t hold_us = 0
        cdef cbool holds
        if self.needed == 0 and (self.leader == NOBODY or self.leader == self.pnn):
            until_us = 0
            if self.stalled and self.has_peers():
                # The other nodes take over from a stalled daemon, even if it needs no lease from them.
                hold_us = EXPIRED_US
        elif self.stalled or self.is_gone:
            until_us = EXPIRED_US
        else:
            if self.needed > 0:
                for i in range(self.peer_slots):
                    if self.peers[i].used and self.peers[i].linked and self.peers[i].rtt_us == 0:
                        self.leases[count] = self.peer_lease_us(&self.peers[i], now_us)
                        count += 1
                if self.needed > count:
                    until_us = EXPIRED_US
                else:
                    nth_element(self.leases, self.leases + (count - self.needed), self.leases + count)
                    until_us = self.leases[count - self.needed]
                until_us = max(until_us, self.vote_us)
                if self.keeps_addresses:
                    hold_us = max(until_us, EXPIRED_US)
            if self.leader != NOBODY and self.leader != self.pnn:
                until_us = min(until_us,
                               self.peer_lease_us(&self.peers[self.leader], now_us)
                               if self.leader < PEERS else 0)
            until_us = max(until_us, EXPIRED_US)
        self.serve_us = until_us
        self.hold_us = hold_us if hold_us != 0 else until_us
        # Before the first tick the time is not known.
        if self.ticked_us == 0:
            return
        holds = until_us == 0 or until_us > now_us
        if not holds and self.reported_lease != 0:
            self.report_lease_lost(now_us)
        elif holds and (self.reported_lease == 0 or (self.reported_lease < 0 and until_us != 0)):
            self.add_notice(LEASE_HELD)
        # While no lease is needed, reset the reported state, so that the next lease is reported.
        self.reported_lease = -1 if until_us == 0 else holds

    # -- notices for the daemon ---------------------------------------------------------------

    cdef Notice *add_notice(self, uint8_t kind) noexcept nogil:
        cdef Notice *notice
        if self.notice_count == NOTICES:
            self.notices_lost += 1
            return NULL
        notice = &self.notices[self.notice_count]
        self.notice_count += 1
        memset(notice, 0, sizeof(Notice))
        notice.kind = kind
        return notice

    cdef void set_peer_state(self, uint32_t pnn, uint8_t state, uint8_t reason,
                             int64_t now_us) noexcept nogil:
        """Set a node's state and notify the daemon.

        Notice fields: `first` is the age of the last heartbeat in us, or -1. `second` is the time since the
        peer daemon's last progress. `extra` has the limit, the interval in us, the link's age in ms, and the
        two halves of the boot id of the peer's guard.
        """
        cdef Peer *peer = &self.peers[pnn]
        cdef Notice *notice = self.add_notice(PEER_STATE)
        peer.state = state
        peer.is_late = reason == WHY_LATE
        if notice == NULL:
            return
        notice.state = state
        notice.reason = reason
        notice.pnn = pnn
        notice.first = now_us - peer.received_us if peer.boot != 0 else -1
        notice.second = now_us - peer.progress_us if peer.boot != 0 else -1
        notice.extra[0] = self.limit
        notice.extra[1] = <uint32_t>self.interval_us
        notice.extra[2] = <uint32_t>((now_us - peer.linked_us) // 1000) if peer.linked_us != 0 else 0
        memcpy(&notice.extra[3], &peer.boot, sizeof(peer.boot))

    cdef void report_signing(self, uint32_t pnn) noexcept nogil:
        """Notify the daemon when a peer starts or stops signing its heartbeats, if this node has a key."""
        cdef Peer *peer = &self.peers[pnn]
        cdef uint8_t current = REPORTED_SIGNED if peer.is_signed else REPORTED_UNSIGNED
        cdef Notice *notice
        if current == peer.reported_signed or self.keyring.count == 0:
            return
        notice = self.add_notice(SIGNATURES)
        if notice != NULL:
            peer.reported_signed = current
            notice.pnn = pnn
            notice.first = peer.is_signed

    cdef void report_rejections(self, int64_t now_us) noexcept nogil:
        """Report the counts of rejected heartbeats to the daemon, in the notice field `first`.

        For senders that are not nodes, `second` is the IP version, and `extra` the last address.
        """
        cdef uint32_t source = 0
        cdef uint8_t reason = 0
        cdef RejectionCounter *counter
        cdef Notice *notice
        while self.notice_count < NOTICES // 2:
            counter = self.rejections.next(now_us, &source, &reason)
            if counter == NULL:
                return
            notice = self.add_notice(REJECTED)
            notice.pnn = source
            notice.reason = reason
            notice.first = counter.count
            if source == UNKNOWN_SENDER:
                notice.second = self.unknown_ip_version
                memcpy(notice.extra, self.unknown_address, 16)

    cdef void report_lease_lost(self, int64_t now_us) noexcept nogil:
        """Notify the daemon that the lease has ended, and why.

        Notice fields: `first` is the number of confirmations needed, or the length of a stall in us. `second`
        is the number of nodes that confirm. `extra` has up to 5 nodes that do not, each with the age of its
        last confirmation in ms.
        """
        cdef Notice *notice = self.add_notice(LEASE_LOST)
        cdef Peer *peer
        cdef uint32_t i
        cdef int64_t age_ms
        if notice == NULL:
            return
        notice.pnn = self.leader
        notice.first = self.needed
        for i in range(self.peer_slots):
            peer = &self.peers[i]
            if not peer.used:
                continue
            if self.peer_lease_us(peer, now_us) > now_us:
                notice.second += 1
            elif notice.count < LISTED_PEERS_MAX:
                age_ms = min((now_us - peer.confirmed_us) // 1000, AGE_MS_MAX) \
                        if peer.confirmed_us else AGE_NEVER
                notice.extra[2 * notice.count] = i
                notice.extra[2 * notice.count + 1] = <uint32_t>age_ms
                notice.count += 1
        if self.is_gone:
            notice.reason = WHY_GONE
        elif self.stalled:
            notice.reason = WHY_STALLED
            notice.first = now_us - self.progress_us
        elif notice.second < notice.first:
            notice.reason = WHY_TOO_FEW
        else:
            notice.reason = WHY_LEADER

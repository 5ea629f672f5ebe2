# SPDX-License-Identifier: GPL-3.0-or-later
# Heartbeats, as the guard's loop uses them: without Python and without allocating memory.

from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libcpp cimport bool as cbool

from ctdbpy.net.heartbeats.rejections cimport RejectionCounters
from ctdbpy.net.heartbeats.signing cimport Keyring, KeyEntry

cdef enum:
    PEERS = 256
    RING = 64
    # Includes the signature, which is omitted for nodes without keys.
    HEARTBEAT_BYTES = 80
    # Receive buffer size. Later releases may append fields.
    HEARTBEAT_BYTES_MAX = 512
    NOTICE_BYTES = 64
    NOTICES = 1024

cdef struct Peer:
    # -- set by this node's daemon
    cbool used
    cbool linked
    # This node has declared the peer silent, and confirms none of its heartbeats until the link is rebuilt.
    cbool is_excluded
    # Worst-case RTT if the peer is at another site, else 0. Remote peers do not count for the majority.
    int64_t rtt_us
    # This node grants the peer no lease.
    cbool gets_no_lease
    # -- from the peer's heartbeats
    # The peer has a guard: it has sent a heartbeat, and no goodbye since.
    cbool has_guard
    cbool seen_since_link_up
    # The peer receives our heartbeats. Its lease then depends on them, and not just on the link.
    cbool receives_ours
    cbool reported_unknown
    # The daemon knows that heartbeats are missing. It is told the state again when one arrives.
    cbool is_late
    # Send the peer a heartbeat as soon as possible; is_reply_due_by_link: over the TCP link, too.
    cbool is_reply_due
    cbool is_reply_due_by_link
    # An urgent confirmation has been requested, and has not arrived yet.
    cbool is_urgent_sent
    # UDP state last reported to the daemon: PORT_OPEN, PORT_BLOCKED, or 0 for none yet.
    uint8_t udp_state
    uint8_t state
    uint8_t flags
    uint32_t sequence
    uint32_t progress
    uint64_t boot
    uint64_t previous_boot
    # Boot id and sequence number of the peer's last heartbeat, accepted or not.
    uint64_t seen_boot
    uint32_t seen_sequence
    # The peer's heartbeats have a key id, so it can read signed ones.
    cbool has_key
    # The signature algorithm that the peer asks for.
    uint8_t wanted_algorithm
    # Whether the last accepted heartbeat was signed, and what was last reported to the daemon:
    # REPORTED_SIGNED, REPORTED_UNSIGNED, or 0 for nothing yet.
    cbool is_signed
    uint8_t reported_signed
    uint32_t datagram_sequence
    # Time of the peer's last datagram, and of the last report of `udp_state`.
    int64_t datagram_us
    int64_t udp_reported_us
    # Time of the first tunneled heartbeat after that datagram; before `datagram_us` if there is none.
    int64_t tunneled_us
    int64_t received_us
    int64_t progress_us
    int64_t linked_us
    # -- the peer's confirmations
    int64_t confirmed_us
    int64_t urgent_sent_us
    int64_t lease_us
    # A remote peer's recent confirmations were on time, and the earliest time at which this can become true.
    cbool is_stable
    int64_t stable_from_us
    # -- sent to the peer
    # A remote peer may use a lease from this node until one interval before this time.
    int64_t granted_us
    uint32_t sent
    int64_t sent_us[RING]

cdef struct Notice:
    uint8_t kind
    uint8_t state
    uint8_t reason
    uint8_t count
    uint32_t pnn
    int64_t first
    int64_t second
    uint32_t extra[10]

cdef class Heartbeats:
    cdef uint32_t pnn
    cdef readonly uint64_t boot
    cdef int64_t interval_us
    cdef int64_t timeout_us
    # If the last confirmation is this old, the next one is presumed lost.
    cdef int64_t urgent_after_us
    # After the timeout is reduced, the old one applies until old_until_us, to honor leases already granted.
    cdef int64_t old_timeout_us
    cdef int64_t old_until_us
    cdef int64_t stall_us
    cdef int64_t unguarded_us
    cdef uint32_t limit
    cdef uint32_t needed
    cdef uint32_t leader
    cdef uint32_t generation
    cdef cbool is_quiesced
    cdef cbool keeps_addresses
    cdef cbool stalled
    cdef cbool is_gone
    cdef cbool watches_daemon
    # Lease state last reported to the daemon: 1 held, 0 lost, -1 none.
    cdef int reported_lease
    cdef cbool send_now
    cdef int goodbyes
    cdef uint32_t progress_count
    cdef int64_t progress_us
    cdef int64_t now_us
    cdef int64_t ticked_us
    cdef int64_t resumed_us
    cdef int64_t send_us
    cdef int64_t due_us
    # When the arbiter's vote ends; 0 without it.
    cdef int64_t vote_us
    cdef int64_t serve_us
    cdef int64_t hold_us
    # Only signed heartbeats count.
    cdef cbool only_signed
    cdef Keyring keyring
    cdef RejectionCounters rejections
    # IP version (4, 6, or 0 for none) and address of the last sender that is not a node.
    cdef uint8_t unknown_ip_version
    cdef char unknown_address[16]
    # This node may still have public addresses or unfrozen databases.
    cdef cbool holds_resources
    cdef uint32_t peer_slots
    cdef Peer peers[PEERS]
    cdef int64_t leases[PEERS]
    # -- pending output
    cdef uint32_t out_count
    cdef uint32_t out_pnn[PEERS]
    cdef uint32_t out_bytes[PEERS]
    cdef char out[PEERS * HEARTBEAT_BYTES]
    cdef uint32_t tunneled_count
    cdef uint32_t tunneled_pnn[PEERS]
    cdef uint32_t tunneled_bytes[PEERS]
    cdef char tunneled[PEERS * HEARTBEAT_BYTES]
    cdef uint32_t notice_count
    cdef Notice notices[NOTICES]
    cdef readonly uint64_t ignored
    cdef readonly uint64_t outdated
    # Heartbeats ignored because they did not echo this node's boot id, or their sequence number jumped.
    cdef readonly uint64_t unproven
    # Heartbeats rejected because of their signature.
    cdef readonly uint64_t untrusted
    cdef readonly uint64_t notices_lost

    cdef void c_set_peer(self, uint32_t pnn, cbool used) noexcept nogil
    cdef void c_set_limits(self, int64_t interval_us, uint32_t limit, int64_t stall_us,
                           int64_t unguarded_us) noexcept nogil
    cdef void c_set_remote_peers(self, const uint32_t *rows, uint32_t count) noexcept nogil
    cdef int64_t remote_interval_us(self, const Peer *peer) noexcept nogil
    cdef int64_t wan_allowance_us(self, const Peer *peer) noexcept nogil
    cdef void update_wan_stability(self, Peer *peer) noexcept nogil
    cdef int64_t silent_at_us(self, const Peer *peer, int64_t now_us) noexcept nogil
    cdef int64_t late_at_us(self, const Peer *peer) noexcept nogil
    cdef int64_t next_remote_beat_us(self, const Peer *peer) noexcept nogil
    cdef void c_set_guarded(self, uint32_t pnn) noexcept nogil
    cdef void c_update(self, uint32_t needed, uint32_t leader, const uint32_t *linked, uint32_t count,
                       cbool is_quiesced, uint32_t generation, cbool keeps_addresses) noexcept nogil
    cdef cbool c_set_keys(self, const KeyEntry *keys, uint32_t count, cbool only_signed) noexcept nogil
    cdef void c_reject(self, uint32_t source, uint8_t reason) noexcept nogil
    cdef void reject_stale(self, uint32_t pnn, cbool by_link) noexcept nogil
    cdef void c_progress(self, int64_t now_us, uint32_t count) noexcept nogil
    cdef void c_daemon_gone(self) noexcept nogil
    cdef cbool c_may_feed(self, int64_t now_us) noexcept nogil
    cdef void c_tick(self, int64_t now_us) noexcept nogil
    cdef void c_receive(self, int64_t now_us, uint32_t pnn, const char *data, size_t n,
                        cbool by_link) noexcept nogil

    cdef int64_t advance_clock(self, int64_t now_us) noexcept nogil
    cdef int64_t silence_timeout_us(self, int64_t now_us) noexcept nogil
    cdef cbool is_unguarded(self, const Peer *peer, int64_t now_us) noexcept nogil
    cdef void check_peer(self, uint32_t pnn, int64_t now_us) noexcept nogil
    cdef void check_udp(self, uint32_t pnn, int64_t now_us) noexcept nogil
    cdef cbool is_unconfirmed(self, const Peer *peer, int64_t now_us) noexcept nogil
    cdef void schedule_reply(self, Peer *peer, cbool by_link) noexcept nogil
    cdef void set_peer_state(self, uint32_t pnn, uint8_t state, uint8_t reason, int64_t now_us) noexcept nogil
    cdef void handle_echo(self, Peer *peer, const char *data) noexcept nogil
    cdef cbool has_peers(self) noexcept nogil
    cdef void update_lease(self, int64_t now_us) noexcept nogil
    cdef int64_t peer_lease_us(self, const Peer *peer, int64_t now_us) noexcept nogil
    cdef void report_signing(self, uint32_t pnn) noexcept nogil
    cdef void report_rejections(self, int64_t now_us) noexcept nogil
    cdef void report_lease_lost(self, int64_t now_us) noexcept nogil
    cdef Notice *add_notice(self, uint8_t kind) noexcept nogil
    cdef void send_all(self, int64_t now_us) noexcept nogil
    cdef void send_due_replies(self, int64_t now_us) noexcept nogil
    cdef void send(self, uint32_t pnn, int64_t now_us) noexcept nogil
    cdef void update_deadline(self, int64_t now_us) noexcept nogil

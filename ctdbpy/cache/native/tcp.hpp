// SPDX-License-Identifier: GPL-3.0-or-later
// The options of a TCP connection to the main site, and what the kernel knows about it.
#pragma once

#include <netinet/in.h>
#include <linux/tcp.h>
#include <sys/socket.h>

namespace ctdbpy_cache {

// `is_quick`: the connection is for small calls.
inline void set_tcp_options(int fd, bool is_quick) {
    auto set = [fd](int level, int option, int value) {
        setsockopt(fd, level, option, &value, sizeof value);
    };
    set(IPPROTO_TCP, TCP_NODELAY, 1);
    // The kernel must not go on sending after a close: an old write could arrive after a newer one.
    linger at_once{1, 0};
    setsockopt(fd, SOL_SOCKET, SO_LINGER, &at_once, sizeof at_once);
    // An address that has moved to another node answers these with a reset.
    set(SOL_SOCKET, SO_KEEPALIVE, 1);
    set(IPPROTO_TCP, TCP_KEEPIDLE, 2);
    set(IPPROTO_TCP, TCP_KEEPINTVL, 1);
    set(IPPROTO_TCP, TCP_KEEPCNT, 8);
    // A lost packet shows after a round trip and this time, not after 200 ms more. Older kernels refuse.
    static constexpr int RTO_MIN_US = 45;
    set(IPPROTO_TCP, RTO_MIN_US, 60'000);
    // BBR does not take each lost packet for a full WAN link, but it spreads even a few packets over a third of a round
    // trip. Kernels without the one or the other keep their default.
    setsockopt(fd, IPPROTO_TCP, TCP_CONGESTION, is_quick ? "cubic" : "bbr", is_quick ? 5 : 3);
}

inline tcp_info info_of(int fd) {
    tcp_info info{};
    socklen_t length = sizeof info;
    getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &length);
    return info;
}

// Grows when the connection loses a packet, in either direction.
inline uint32_t losses_of(const tcp_info &info) { return info.tcpi_rcv_ooopack + info.tcpi_total_retrans; }

inline uint16_t local_port_of(int fd) {
    sockaddr_in6 own{};  // a sockaddr_in has its port in the same place
    socklen_t length = sizeof own;
    getsockname(fd, reinterpret_cast<sockaddr *>(&own), &length);
    return ntohs(own.sin6_port);
}

}  // namespace ctdbpy_cache

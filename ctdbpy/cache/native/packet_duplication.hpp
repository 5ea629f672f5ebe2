// SPDX-License-Identifier: GPL-3.0-or-later
// Sends TCP packets twice, so that losing one of them does not cost a round trip.
//
// A packet socket sees what the kernel has sent, and gives the same bytes to the same network device again.
// The server's TCP drops the second packet by its sequence number, so the server still gets each call once.
//
// Source: packet(7), docs/decisions/022-packets-are-sent-twice.md.
#pragma once

#include <linux/filter.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <netinet/in.h>
#include <sys/socket.h>

#include <set>

#include "source.hpp"

namespace ctdbpy_cache {

// While a tap exists, it collects the packets that this host sends to one TCP port. Without CAP_NET_RAW it stays
// empty. Its destructor waits some milliseconds for the kernel.
class Tap {
  public:
    explicit Tap(uint16_t port) : socket_(socket(AF_PACKET, SOCK_RAW | SOCK_CLOEXEC | SOCK_NONBLOCK, 0)) {
        static constexpr uint32_t ABOUT = uint32_t(SKF_AD_OFF), IP = uint32_t(SKF_NET_OFF);
        sock_filter steps[] = {
            BPF_STMT(BPF_LD | BPF_W | BPF_ABS, ABOUT + SKF_AD_PKTTYPE),
            BPF_JUMP(BPF_JMP | BPF_JEQ, PACKET_OUTGOING, 0, 12),
            BPF_STMT(BPF_LD | BPF_W | BPF_ABS, ABOUT + SKF_AD_PROTOCOL),
            BPF_JUMP(BPF_JMP | BPF_JEQ, ETH_P_IP, 0, 3),
            BPF_STMT(BPF_LDX | BPF_IMM, IPV4_BYTES),
            BPF_STMT(BPF_LD | BPF_B | BPF_ABS, IP + 9),  // the protocol
            BPF_STMT(BPF_JMP | BPF_JA, 3),
            BPF_JUMP(BPF_JMP | BPF_JEQ, ETH_P_IPV6, 0, 6),
            BPF_STMT(BPF_LDX | BPF_IMM, IPV6_BYTES),
            BPF_STMT(BPF_LD | BPF_B | BPF_ABS, IP + 6),  // the next header
            BPF_JUMP(BPF_JMP | BPF_JEQ, IPPROTO_TCP, 0, 3),
            BPF_STMT(BPF_LD | BPF_H | BPF_IND, IP + 2),  // the destination port
            BPF_JUMP(BPF_JMP | BPF_JEQ, port, 0, 1),
            BPF_STMT(BPF_RET, ~0u),
            BPF_STMT(BPF_RET, 0),
        };
        auto set = [this](int level, int option, const auto &value) {
            return setsockopt(socket_.fd, level, option, &value, sizeof value) == 0;
        };
        sockaddr_ll all{};
        all.sll_family = AF_PACKET;
        all.sll_protocol = htons(ETH_P_ALL);
        // The device may still have to split a packet and add checksums. PACKET_VNET_HDR passes that on to the copy.
        is_open_ = set(SOL_SOCKET, SO_ATTACH_FILTER, sock_fprog{std::size(steps), steps}) &&
                   set(SOL_PACKET, PACKET_VNET_HDR, 1) && set(SOL_PACKET, PACKET_AUXDATA, 1) &&
                   set(SOL_SOCKET, SO_RCVBUF, 1 << 20) && set(SOL_SOCKET, SO_SNDBUF, 1 << 20) &&
                   bind(socket_.fd, reinterpret_cast<sockaddr *>(&all), sizeof all) == 0;
    }

    // Empties the tap, and sends the packets with data from these ports again. Returns how many bytes it has sent.
    size_t repeat(const std::set<uint16_t> &ports, size_t bytes_max) {
        size_t sent = 0;
        int device = 0;
        for (int count = 0; is_open_ && count < PACKETS_MAX; count++) {
            sockaddr_ll from{};
            alignas(cmsghdr) char notes[CMSG_SPACE(sizeof(tpacket_auxdata))];
            iovec place{packet_, sizeof packet_};
            msghdr message{&from, sizeof from, &place, 1, notes, sizeof notes, 0};
            ssize_t length = recvmsg(socket_.fd, &message, 0);
            if (length < 0) break;
            if (message.msg_flags & MSG_TRUNC || !CMSG_FIRSTHDR(&message)) continue;
            tpacket_auxdata about;
            memcpy(&about, CMSG_DATA(CMSG_FIRSTHDR(&message)), sizeof about);
            size_t tcp = VNET_BYTES + about.tp_net + (from.sll_protocol == htons(ETH_P_IP) ? IPV4_BYTES : IPV6_BYTES);
            if (!has_data_from(ports, tcp, size_t(length)) || sent + size_t(length) > bytes_max) continue;
            // With a VLAN, a bond or a bridge, the tap sees each packet on several devices, on the uppermost first.
            if (!device) device = from.sll_ifindex;
            if (from.sll_ifindex != device) continue;
            if (sendto(socket_.fd, packet_, size_t(length), 0, reinterpret_cast<sockaddr *>(&from), sizeof from) > 0)
                sent += size_t(length);
        }
        return sent;
    }

  private:
    // Lengths of headers. Our connections use no options of IP.
    static constexpr uint32_t VNET_BYTES = 10, IPV4_BYTES = 20, IPV6_BYTES = 40, TCP_BYTES_MIN = 20;
    static constexpr int PACKETS_MAX = 4096;

    // `tcp`: where the TCP header begins in `packet_`.
    bool has_data_from(const std::set<uint16_t> &ports, size_t tcp, size_t length) const {
        if (tcp + TCP_BYTES_MIN > length) return false;
        size_t header_bytes = 4 * size_t(packet_[tcp + 12] >> 4);
        return tcp + header_bytes < length && ports.count(uint16_t(packet_[tcp] << 8 | packet_[tcp + 1]));
    }

    const Descriptor socket_;
    bool is_open_ = false;
    uint8_t packet_[64 << 10];
};

// Decides when copies are worth their bytes: the WAN link loses packets, and is idle while a program waits for the
// server. The transport's lock guards it.
class PacketDuplicator {
  public:
    explicit PacketDuplicator(uint16_t port) : port_(port) {}

    void note_loss() { lossy_until_s_ = now_s() + LOSSY_S; }

    // A small write took so many times the WAN link's shortest round trip.
    void note_write(double round_trips) { round_trips_ += 0.05 * (std::min(round_trips, 3.0) - round_trips_); }

    // Changes are about to be sent, and no other change or long call is in flight.
    void begin() {
        left_ = now_s() < lossy_until_s_ && round_trips_ < ROUND_TRIPS_MAX ? BYTES_MAX : 0;
        if (!left_) return;
        began_s_ = now_s();
        if (!tap_) tap_ = std::make_unique<Tap>(port_);
        tap_->repeat({}, 0);  // drops older packets
    }

    bool are_wanted() const { return tap_ && left_; }

    // Copies what the connections with these local ports have sent since the last time.
    void send(const std::set<uint16_t> &ports) {
        size_t sent = tap_->repeat(ports, left_);
        left_ -= sent;
        bytes_ += sent;
    }

    // A tap adds some work to each packet of this host. The caller destroys it, without holding the lock.
    std::unique_ptr<Tap> take_unused_tap() { return now_s() - began_s_ > UNUSED_S ? std::move(tap_) : nullptr; }

    uint64_t bytes() const { return bytes_; }

  private:
    static constexpr size_t BYTES_MAX = 160 << 10;  // for each `begin`
    static constexpr double LOSSY_S = 600, UNUSED_S = 10;
    // If the stripes of a write take longer on average, the WAN link is narrow or full. Copies would delay the next
    // call.
    static constexpr double ROUND_TRIPS_MAX = 1.5;

    const uint16_t port_;
    std::unique_ptr<Tap> tap_;
    size_t left_ = 0;
    double lossy_until_s_ = 0, began_s_ = 0, round_trips_ = 1;
    std::atomic<uint64_t> bytes_ = 0;
};

}  // namespace ctdbpy_cache

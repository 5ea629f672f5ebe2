// SPDX-License-Identifier: GPL-3.0-or-later
// Calls to an RPC server (RFC 5531): many in flight, over several TCP connections, which one thread manages.
//
// A connection that breaks or falls silent is opened again, and its calls are sent again in their order. A call knows
// that it was repeated, because its first sending may have been carried out. Queries change nothing, so they are also
// asked again on another connection when their answer takes longer than usual: a packet may be lost.
//
// Small calls have connections of their own, so that they never wait behind long ones.
#pragma once

#include <netdb.h>
#include <netinet/in.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <condition_variable>
#include <cstring>
#include <ctime>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <stdexcept>
#include <thread>
#include <vector>

#include "rpc_call.hpp"
#include "packet_duplication.hpp"
#include "tcp.hpp"

namespace ctdbpy_cache {

class Transport {
  public:
    // Without any answer for `cut_after_s`, the WAN link counts as down. `sends_copies`: see `PacketDuplicator`.
    Transport(const std::string &host, uint16_t port, size_t quick_links, size_t long_links, double cut_after_s,
              bool sends_copies = false)
        : cut_after_s_(cut_after_s), quick_links_(quick_links), sends_copies_(sends_copies),
          links_(quick_links + long_links), duplicator_(port) {
        addrinfo hints{}, *found = nullptr;
        hints.ai_socktype = SOCK_STREAM;
        int error = getaddrinfo(host.c_str(), std::to_string(port).c_str(), &hints, &found);
        if (error) throw std::runtime_error("cannot find the host '" + host + "': " + gai_strerror(error));
        for (addrinfo *each = found; each; each = each->ai_next) {
            sockaddr_storage address{};
            memcpy(&address, each->ai_addr, each->ai_addrlen);
            addresses_.push_back(address);
        }
        freeaddrinfo(found);
        epoll_ = epoll_create1(EPOLL_CLOEXEC);
        wake_ = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
        epoll_event event{};
        event.events = EPOLLIN;
        event.data.u32 = WAKE;
        epoll_ctl(epoll_, EPOLL_CTL_ADD, wake_, &event);
        next_xid_ = uint32_t(std::hash<double>()(now_s())) ^ uint32_t(getpid()) << 16;
        thread_ = std::thread([this] { run(); });
    }

    ~Transport() {
        stop();
        thread_.join();
        for (Link &link : links_)
            if (link.fd >= 0) close(link.fd);
        close(epoll_);
        close(wake_);
    }

    // Ends all calls, now and later, with ESHUTDOWN.
    void stop() {
        std::lock_guard lock(mutex_);
        is_stopping_ = true;
        for (const CallPtr &call : all_calls()) call->ended.notify_all();
        wake();
    }

    // `weight`: about how many bytes come back. It helps to spread calls over the connections.
    CallPtr start(Kind kind, uint32_t program, uint32_t version, uint32_t procedure, const User &who,
                  std::string_view arguments, size_t weight, bool gives_up_when_cut = false) {
        auto call = std::make_shared<Call>();
        std::lock_guard lock(mutex_);
        call->kind = kind;
        call->xid = next_xid_++;
        write_request(*call, program, version, procedure, who, arguments);
        call->weight = weight + arguments.size();
        call->began_s = now_s();
        if (is_cut_ && gives_up_when_cut) {  // the server must not carry out later what is reported as failed now
            call->is_done = true;
            call->error = EHOSTDOWN;
            return call;
        }
        if (kind == Kind::CHANGE && quick_links_ > 1 && usual_s_ > FAR_S)
            call->tail_probe_s = call->began_s + usual_s_ / 10;
        if (call->tail_probe_s && sends_copies_ && has_only_queries()) begin_copies();
        enqueue(call);
        calls_++;
        return call;
    }

    // Waits for the answer. Returns 0 or an errno: EHOSTDOWN if the WAN link is down and `gives_up_when_cut`, EINTR if
    // the program was killed.
    int finish(const CallPtr &call, bool gives_up_when_cut) {
        std::unique_lock lock(mutex_);
        if (call->tail_probe_s) send_copies();  // only now, so that copies do not delay the other stripes of a write
        while (!call->is_done) {
            if (call->second && call->second->is_done) {
                std::swap(call->reply, call->second->reply);
                call->results = call->second->results;
                call->error = call->second->error;
                break;
            }
            int error = is_stopping_ ? ESHUTDOWN : gives_up_when_cut && is_cut_ ? EHOSTDOWN : 0;
            if (!error) {
                double wait_s = 0.25;
                if (call->kind == Kind::QUERY && !call->second && !is_cut_) {
                    wait_s = std::min(wait_s, call->again_s - now_s());
                    if (wait_s <= 0) {
                        ask_again(call);
                        continue;
                    }
                }
                if (call->tail_probe_s && call->tail_probe_s <= now_s()) send_tail_probe(*call);
                if (call->tail_probe_s) wait_s = std::min(wait_s, call->tail_probe_s - now_s());
                call->ended.wait_for(lock, std::chrono::duration<double>(wait_s));
                if (call->is_done || !program_was_killed || wait_s < 0.25) continue;
                lock.unlock();
                bool was_killed = program_was_killed();
                lock.lock();
                if (call->is_done || !was_killed) continue;
                error = EINTR;
            }
            abandon(call);
            return error;
        }
        abandon(call);
        return call->error;
    }

    // The caller does not need the answer any more.
    void cancel(const CallPtr &call) {
        std::lock_guard lock(mutex_);
        abandon(call);
    }

    bool is_cut() {
        std::lock_guard lock(mutex_);
        return is_cut_;
    }

    // When the server last answered, if the WAN link is down. Otherwise 0.
    double cut_since_s() {
        std::lock_guard lock(mutex_);
        return is_cut_ ? received_s_ : 0;
    }

    uint64_t calls() const { return calls_; }
    uint64_t repeated() const { return repeated_; }
    uint64_t asked_again() const { return asked_again_; }
    uint64_t copied_bytes() const { return duplicator_.bytes(); }

  private:
    static constexpr uint32_t WAKE = ~0u;
    static constexpr size_t REPLY_MAX = (1 << 20) + (64 << 10);
    static constexpr int LOOK_MS = 100;
    static constexpr double CONNECT_LIMIT_S = 3, PAUSE_S_MAX = 2, AGAIN_S_MIN = 0.05, ROUND = 20e3;
    static constexpr double FAR_S = 0.02;  // on a shorter WAN link, one more round trip does not matter
    enum State { CLOSED, CONNECTING, OPEN };

    struct Link {
        int fd = -1;
        State state = CLOSED;
        bool is_wanted = true;
        size_t load = 0;     // bytes of the calls that it has
        size_t written = 0;  // of the first call in `outgoing`
        std::deque<CallPtr> outgoing;
        std::map<uint32_t, CallPtr> waiting;
        double received_s = 0, since_s = 0, retry_s = 0, pause_s = 0;
        uint64_t acknowledged = 0;
        uint32_t losses = 0;
        CallPtr probe;
        // Of the reply that arrives now.
        char mark[4];
        size_t have = 0, filled = 0;
        bool is_last = false;
        std::string body;

        // An abandoned call has no load, but its lost packet would delay the next call.
        size_t burden() const { return load + waiting.size(); }
    };

    // Notes that no thread waits for this call or its copy any more.
    void abandon(const CallPtr &call) {
        for (const CallPtr &each : {call, call->second}) {
            if (!each || each->is_done || each->is_abandoned) continue;
            each->is_abandoned = true;
            links_[each->link].load -= each->weight;
        }
        call->second = nullptr;
    }

    void ask_again(const CallPtr &call) {
        auto second = std::make_shared<Call>();
        second->kind = call->kind;
        second->request = call->request;
        second->weight = call->weight;
        second->began_s = now_s();
        second->first = call;
        second->xid = next_xid_++;
        uint32_t xid = htonl(second->xid);
        memcpy(second->request.data() + 4, &xid, sizeof xid);
        call->second = second;
        enqueue(second);
        asked_again_++;
    }

    // A change must not be sent twice: a late copy could undo a newer change. But TCP notices a lost packet sooner if
    // another one follows. So an empty call follows the changes that are in flight, and its reply follows theirs.
    void send_tail_probe(Call &due) {
        for (Link &link : links_) {
            bool is_needed = false;
            for (auto &[xid, call] : link.waiting) is_needed |= std::exchange(call->tail_probe_s, 0) != 0;
            if (is_needed) send_empty_call(link)->is_abandoned = true;
        }
        due.tail_probe_s = 0;
        send_copies();  // of these calls, and of packets that had to wait for the network device
    }

    static bool awaits_more_than_queries(const Link &link) {
        return std::ranges::any_of(link.waiting, [](const auto &each) {
            return each.second->kind != Kind::QUERY && !each.second->is_abandoned;
        });
    }

    bool has_only_queries() const { return std::ranges::none_of(links_, awaits_more_than_queries); }

    void note_losses(Link &link) {
        if (link.state != OPEN) return;
        uint32_t losses = losses_of(info_of(link.fd));
        if (std::exchange(link.losses, losses) != losses) duplicator_.note_loss();
    }

    void begin_copies() {
        for (Link &link : links_) note_losses(link);
        duplicator_.begin();
    }

    // Only for open connections: a packet of a closed one could complete an old write after a newer one.
    void send_copies() {
        if (!duplicator_.are_wanted()) return;
        std::set<uint16_t> ports;
        for (size_t i = 0; i < quick_links_; i++)
            if (links_[i].state == OPEN && awaits_more_than_queries(links_[i]))
                ports.insert(local_port_of(links_[i].fd));
        duplicator_.send(ports);
    }

    // Gives the call to the open connection with the least to do. The first ones are preferred: TCP sends faster on a
    // connection that was just used.
    void enqueue(const CallPtr &call) {
        bool is_long = call->kind == Kind::LONG && quick_links_ < links_.size();
        size_t begin = is_long ? quick_links_ : 0, end = is_long ? links_.size() : quick_links_;
        size_t best = end, any = begin;
        for (size_t i = begin; i < end; i++) {
            if (links_[i].load < links_[any].load) any = i;
            if (links_[i].state == OPEN && (best == end || links_[i].burden() < links_[best].burden())) best = i;
        }
        if (links_[any].state == CLOSED) links_[any].is_wanted = true;
        bool is_open = best != end;
        Link &link = links_[is_open ? best : any];
        call->link = is_open ? best : any;
        // Each ROUND of bytes takes about a round trip, as long as TCP does not know the WAN link.
        call->again_s = call->began_s + std::max(AGAIN_S_MIN, 1.6 * usual_s_) * (1 + double(link.load) / ROUND);
        link.load += call->weight;
        add(link, call);
        bool must_open = !is_open || links_[any].state == CLOSED;
        if (must_open) poll_s_ = 0;
        if (must_open || pending_++ == 0) wake();
    }

    // A lost packet shrinks TCP's window, and small calls never make it grow again. Then a stripe of a write would take
    // two round trips. So an idle connection with such a window is replaced, one at a time.
    void renew_narrow_link(double now) {
        static constexpr uint32_t PACKETS_MIN = 7;
        for (size_t i = 0; quick_links_ > 1 && i < quick_links_ && now > renew_s_; i++) {
            Link &link = links_[i];
            bool is_idle = link.state == OPEN && link.outgoing.empty() && link.waiting.empty();
            if (!is_idle || info_of(link.fd).tcpi_snd_cwnd >= PACKETS_MIN) continue;
            note_losses(link);
            fail(link);
            open(link);
            renew_s_ = now + usual_s_;
        }
    }

    void add(Link &link, const CallPtr &call) {
        if (link.outgoing.empty() && link.waiting.empty()) {
            link.since_s = now_s();
            link.acknowledged = info_of(link.fd).tcpi_bytes_acked;  // only later bytes are a sign of life
        }
        link.outgoing.push_back(call);
        if (link.state == OPEN) send_some(link);
    }

    void wake() {
        uint64_t one = 1;
        if (write(wake_, &one, sizeof one) < 0) return;  // it is full: the thread wakes anyhow
    }

    std::vector<CallPtr> all_calls() {
        std::vector<CallPtr> found;
        for (Link &link : links_) {
            for (auto &[xid, call] : link.waiting) found.push_back(call);
            found.insert(found.end(), link.outgoing.begin(), link.outgoing.end());
        }
        return found;
    }

    void run() {
        epoll_event events[32];
        while (true) {
            int wait_ms;
            std::unique_ptr<Tap> unused;
            {
                std::lock_guard lock(mutex_);
                if (is_stopping_) return;
                wait_ms = maintain_links();
                unused = duplicator_.take_unused_tap();
            }
            unused = nullptr;
            int count = epoll_wait(epoll_, events, 32, wait_ms);
            for (int i = 0; i < count; i++) {
                if (events[i].data.u32 == WAKE) {
                    uint64_t many;
                    if (read(wake_, &many, sizeof many) < 0) continue;
                } else {
                    serve(links_[events[i].data.u32], events[i].events);
                }
            }
        }
    }

    // Opens connections, and closes silent ones. Returns how long the thread may sleep.
    int maintain_links() {
        double now = now_s(), oldest_s = now;
        if (now < poll_s_) return LOOK_MS;
        poll_s_ = now + LOOK_MS * 1e-3 / 2;
        size_t pending = 0;
        for (Link &link : links_) {
            bool has_work = !link.outgoing.empty() || !link.waiting.empty();
            pending += link.outgoing.size() + link.waiting.size();
            if (has_work) oldest_s = std::min(oldest_s, link.since_s);
            if (link.state == CLOSED && (has_work || link.is_wanted || is_cut_) && now >= link.retry_s) open(link);
            if (link.state == CONNECTING && now - link.received_s > CONNECT_LIMIT_S) fail(link);
            if (link.state != OPEN || !has_work) continue;
            if (tcp_info info = info_of(link.fd); info.tcpi_bytes_acked != link.acknowledged) {
                link.acknowledged = info.tcpi_bytes_acked;
                link.received_s = now;
                // The kernel of a paused server acknowledges calls, too. So only a long request in flight counts.
                if (info.tcpi_unacked > 1) received_s_ = now;
            }
            double silent_s = now - std::max(link.received_s, link.since_s);
            // A server that takes long for one call still answers this one.
            if (silent_s > cut_after_s_ / 3 && !link.probe) link.probe = send_empty_call(link);
            if (silent_s > cut_after_s_) fail(link);
        }
        pending_ = pending;
        if (pending && usual_s_ > FAR_S) renew_narrow_link(now);
        if (pending && !is_cut_ && now - std::max(received_s_, oldest_s) > cut_after_s_) {
            is_cut_ = true;
            for (const CallPtr &call : all_calls()) call->ended.notify_all();
        }
        if (is_cut_ && !links_[0].probe) links_[0].probe = send_empty_call(links_[0]);
        return pending || is_cut_ ? LOOK_MS : 10'000;
    }

    CallPtr send_empty_call(Link &link) {
        static constexpr uint32_t NFS = 100003;
        auto call = std::make_shared<Call>();
        call->xid = next_xid_++;
        call->link = size_t(&link - links_.data());
        write_request(*call, NFS, 3, 0, User{}, {});
        add(link, call);
        return call;
    }

    void open(Link &link) {
        const sockaddr_storage &address = addresses_[address_ % addresses_.size()];
        link.is_wanted = false;
        link.fd = socket(address.ss_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
        if (link.fd < 0) return fail(link);
        set_tcp_options(link.fd, size_t(&link - links_.data()) < quick_links_);
        bind_reserved_port(link.fd, address.ss_family);
        socklen_t length = address.ss_family == AF_INET6 ? sizeof(sockaddr_in6) : sizeof(sockaddr_in);
        link.received_s = now_s();
        if (connect(link.fd, reinterpret_cast<const sockaddr *>(&address), length) && errno != EINPROGRESS)
            return fail(link);
        link.state = CONNECTING;
        epoll_event event{};
        event.events = EPOLLIN | EPOLLOUT;
        event.data.u32 = uint32_t(&link - links_.data());
        epoll_ctl(epoll_, EPOLL_CTL_ADD, link.fd, &event);
    }

    // Many servers answer only root's ports. Without the privilege any other port is taken.
    void bind_reserved_port(int fd, int family) {
        static constexpr int FIRST = 665, LAST = 1023;
        for (int tries = FIRST; tries <= LAST; tries++) {
            if (port_ < FIRST || port_ > LAST) port_ = FIRST + int(next_xid_ % (LAST - FIRST));
            sockaddr_in6 own{};  // a sockaddr_in has its port in the same place
            own.sin6_family = sa_family_t(family);
            own.sin6_port = htons(uint16_t(port_++));
            socklen_t length = family == AF_INET6 ? sizeof(sockaddr_in6) : sizeof(sockaddr_in);
            if (bind(fd, reinterpret_cast<sockaddr *>(&own), length) == 0 || errno != EADDRINUSE) return;
        }
    }

    // Closes the connection. Its calls wait for the next one, oldest first.
    void fail(Link &link) {
        if (link.fd >= 0) close(link.fd);
        link.fd = -1;
        if (link.state != OPEN) address_++;
        link.state = CLOSED;
        link.written = link.have = link.filled = 0;
        link.body.clear();
        std::map<uint32_t, CallPtr> again;
        auto keep = [&](const CallPtr &call) {
            if (call->is_abandoned || call == link.probe) return;
            if (call->is_once && call->kind == Kind::CHANGE) {
                link.load -= call->weight;
                call->is_done = true;
                call->error = EHOSTDOWN;
                return call->ended.notify_all();
            }
            call->was_repeated = call->was_sent;
            repeated_ += call->was_sent;
            again[call->xid] = call;
        };
        for (auto &[xid, call] : link.waiting) keep(call);
        for (const CallPtr &call : link.outgoing) keep(call);
        link.probe = nullptr;
        link.waiting.clear();
        link.outgoing.clear();
        for (auto &[xid, call] : again) link.outgoing.push_back(call);
        link.retry_s = now_s() + link.pause_s;
        link.is_wanted = true;
        link.pause_s = std::min(PAUSE_S_MAX, std::max(0.05, link.pause_s * 2));
    }

    void serve(Link &link, uint32_t events) {
        if (link.fd < 0) return;
        if (link.state == CONNECTING) {
            std::lock_guard lock(mutex_);
            int error = 0;
            socklen_t length = sizeof error;
            getsockopt(link.fd, SOL_SOCKET, SO_ERROR, &error, &length);
            if (error) return fail(link);
            if (!(events & EPOLLOUT)) return;
            link.state = OPEN;
            link.acknowledged = link.losses = 0;
            link.received_s = link.since_s = now_s();
            send_some(link);
            return;
        }
        bool is_ok = !(events & EPOLLERR);
        if (is_ok && events & (EPOLLIN | EPOLLHUP)) is_ok = receive(link);
        std::lock_guard lock(mutex_);
        if (!is_ok) return fail(link);
        if (events & EPOLLIN) {  // perhaps a part of a long reply
            link.received_s = received_s_ = now_s();
            if (std::exchange(is_cut_, false))
                for (Link &each : links_) each.retry_s = 0;
        }
        if (events & EPOLLOUT) send_some(link);
    }

    // Sends as much as the socket takes. The link's thread notices errors.
    void send_some(Link &link) {
        while (!link.outgoing.empty()) {
            CallPtr call = link.outgoing.front();
            if (call->is_abandoned && link.written == 0) {
                link.outgoing.pop_front();
                continue;
            }
            const std::string &bytes = call->request;
            ssize_t count =
                send(link.fd, bytes.data() + link.written, bytes.size() - link.written, MSG_DONTWAIT | MSG_NOSIGNAL);
            if (count < 0) break;
            call->was_sent = true;
            link.written += size_t(count);
            if (link.written < bytes.size()) continue;
            link.written = 0;
            link.waiting[call->xid] = call;
            link.outgoing.pop_front();
        }
        epoll_event event{};
        event.events = EPOLLIN | (link.outgoing.empty() ? 0u : uint32_t(EPOLLOUT));
        event.data.u32 = uint32_t(&link - links_.data());
        epoll_ctl(epoll_, EPOLL_CTL_MOD, link.fd, &event);
    }

    // Reads replies until nothing is left. Returns false if the connection is of no more use.
    bool receive(Link &link) {
        while (true) {
            bool is_mark = link.have < sizeof link.mark;
            char *place = is_mark ? link.mark + link.have : link.body.data() + link.filled;
            size_t wanted = is_mark ? sizeof link.mark - link.have : link.body.size() - link.filled;
            ssize_t count = recv(link.fd, place, wanted, MSG_DONTWAIT);
            if (count < 0) return errno == EAGAIN || errno == EINTR;
            if (count == 0) return false;
            if (is_mark) {
                link.have += size_t(count);
                if (link.have < sizeof link.mark) continue;
                uint32_t mark = Reader(std::string_view(link.mark, 4)).u32();
                size_t length = mark & 0x7fffffffu;
                link.is_last = mark >> 31;
                if (length == 0 || link.body.size() + length > REPLY_MAX) return false;
                link.filled = link.body.size();
                link.body.resize(link.filled + length);
                continue;
            }
            link.filled += size_t(count);
            if (link.filled < link.body.size()) continue;
            link.have = 0;
            if (!link.is_last) continue;
            link.filled = 0;
            complete(link, std::move(link.body));
            link.body = {};
        }
    }

    void complete(Link &link, std::string body) {
        Reader reader(body);
        uint32_t xid = reader.u32(), direction = reader.u32(), is_denied = reader.u32();
        std::lock_guard lock(mutex_);
        link.since_s = now_s();
        link.pause_s = 0;
        auto found = link.waiting.find(xid);
        if (found == link.waiting.end() || direction != 1) return;
        CallPtr call = found->second;
        link.waiting.erase(found);
        if (call == link.probe) {
            link.probe = nullptr;
            return;
        }
        if (call->is_abandoned) return;
        link.load -= call->weight;
        call->is_done = true;
        if (call->kind == Kind::QUERY && call->weight < 4096)
            usual_s_ += 0.1 * (std::min(now_s() - call->began_s, 2 * usual_s_ + 0.01) - usual_s_);
        if (call->kind == Kind::CHANGE && call->weight >= 4096 && usual_s_ > FAR_S)
            duplicator_.note_write((now_s() - call->began_s) / std::max(FAR_S, info_of(link.fd).tcpi_min_rtt * 1e-6));
        if (is_denied) {
            call->error = EACCES;
        } else {
            reader.u32();
            reader.opaque(400);
            uint32_t status = reader.u32();
            call->error = !reader.is_whole() ? EBADMSG : status ? EPROTONOSUPPORT : 0;
            call->results = body.size() - reader.left();
        }
        call->reply = std::move(body);
        call->ended.notify_all();
        if (CallPtr first = call->first.lock()) first->ended.notify_all();
    }

    const double cut_after_s_;
    const size_t quick_links_;
    const bool sends_copies_;
    std::vector<sockaddr_storage> addresses_;
    std::vector<Link> links_;
    PacketDuplicator duplicator_;
    std::mutex mutex_;
    size_t address_ = 0, pending_ = 0;
    int epoll_ = -1, wake_ = -1, port_ = 0;
    uint32_t next_xid_ = 0;
    bool is_stopping_ = false, is_cut_ = false;
    double received_s_ = now_s(), poll_s_ = 0, renew_s_ = 0, usual_s_ = 0.1;
    std::atomic<uint64_t> calls_ = 0, repeated_ = 0, asked_again_ = 0;
    std::thread thread_;
};

}  // namespace ctdbpy_cache

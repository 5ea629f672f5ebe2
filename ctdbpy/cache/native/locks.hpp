// SPDX-License-Identifier: GPL-3.0-or-later
// Locks, all given by the main site's lock manager.
//
// The server never has to call this host, which may be behind a firewall and has no rpc.statd. A program that waits
// for a lock polls. Held locks are asked for again every few seconds, which shows a restarted server's
// grace period in time to reclaim them. Owners are noted on disk, so that the next mount frees the locks of a killed
// one.
#pragma once

#include <random>

#include "file_ops.hpp"
#include "nlm.hpp"

namespace ctdbpy_cache {

class Locks {
  public:
    // `id` stands for a process, or for an open file with flock(2). `file` is the open file that is used.
    struct Owner {
        User who;
        uint64_t id, file;
    };

    Locks(Core &core, FileOps &files)
        : core_(core), files_(files), nlm_(core.settings.host, core.settings.cut_after_s) {
        std::string noted = core_.store.fact(fact_);
        for (Reader reader(noted); reader.left();) {
            auto holder = std::make_shared<Holder>();
            holder->handle = reader.opaque(Source::HANDLE_MAX);
            holder->number = reader.u32();
            holder->owner.who = {reader.u32(), reader.u32(), {}};
            if (reader.is_whole()) holders_.emplace(holder->handle, holder);
        }
    }

    // Locks or unlocks. `keep_waiting`: the program waits for the lock as long as this returns true.
    int set(const NodePtr &node, const Owner &owner, const struct flock &wanted,
            const std::function<bool()> &keep_waiting) {
        if (int error = files_.flush(node, true)) return error;  // the next holder must find what was written
        bool is_unlock = wanted.l_type == F_UNLCK;
        HolderPtr holder = holder_of(*node, owner, !is_unlock);
        if (!holder) return is_unlock ? 0 : refuse();
        Range range = range_of(wanted);
        int error = retry(keep_waiting, [&] {
            std::lock_guard lock(holder->mutex);
            if (is_unlock && holder->ranges.empty() && !holder->may_hold_more) return 0;
            int error = is_unlock ? nlm_.unlock(owner.who, node->handle, holder->number, range)
                                  : nlm_.lock(owner.who, node->handle, holder->number, range, false);
            if (!error) note(*holder, range, is_unlock);
            holder->may_hold_more |= error == EHOSTDOWN || error == EINTR;
            return error;
        });
        if (error || is_unlock) return error;
        // The last holder may have changed the file, even without changing its times.
        std::lock_guard lock(core_.mutex);
        node->asked_s = node->answered_s = now_s();
        core_.outdate(*node);
        core_.store.forget(node->handle);
        core_.invalidate(*node);
        return 0;
    }

    int test(const NodePtr &node, const Owner &owner, struct flock &wanted) {
        HolderPtr holder = holder_of(*node, owner, false);
        Range range = range_of(wanted);
        uint32_t number = holder ? holder->number : new_number();
        int error = retry(nullptr, [&] { return nlm_.test(owner.who, node->handle, number, range); });
        wanted.l_type = error != EAGAIN ? F_UNLCK : range.is_exclusive ? F_WRLCK : F_RDLCK;
        wanted.l_start = off_t(range.begin);
        wanted.l_len = range.end == Range::END ? 0 : off_t(range.end - range.begin);
        wanted.l_pid = 0;
        return error == EAGAIN ? 0 : error;
    }

    // Ends the locks of an owner, or those taken through an open file. What fails now is retried by `tick`.
    void release(const NodePtr &node, std::optional<uint64_t> id, uint64_t file) {
        for (const HolderPtr &holder : holders_of(node->handle)) {
            if (!holder->is_open || (id ? holder->owner.id != *id : holder->owner.file != file)) continue;
            if (files_.flush(node, true)) continue;  // killed: the release of the file comes here again
            holder->is_open = false;
            if (!core_.source->is_cut()) renew_or_release(holder);
        }
    }

    // Whether another host has got a lock that a program here believes to hold.
    bool is_lost(const NodePtr &node) {
        return std::ranges::any_of(holders_of(node->handle), [](auto &each) { return each->is_open && each->is_lost; });
    }

    void tick() {
        std::lock_guard lock(mutex_);
        for (const auto &[handle, holder] : holders_) {
            if (holder->due_s > now_s()) continue;
            holder->due_s = INFINITY;
            keepers_.add([this, holder = holder] {
                renew_or_release(holder);
                holder->due_s = now_s() + RENEW_S;
            });
        }
    }

    // Frees all locks, as far as the server answers.
    void stop() {
        std::unique_lock lock(mutex_);
        auto holders = holders_;
        lock.unlock();
        for (const auto &[handle, holder] : holders) {
            holder->is_open = false;
            if (core_.source->is_cut() || !renew_or_release(holder)) break;
        }
        nlm_.stop();
        keepers_.stop();
    }

    uint64_t lost() const { return lost_; }

  private:
    static constexpr double RENEW_S = 3;
    static constexpr size_t HOLDERS_MAX = 2000;
    static constexpr int WAITERS_MAX = 100;  // each has one of the mount's threads

    // The locks of one owner on one file.
    struct Holder {
        Handle handle;
        Owner owner{};
        uint32_t number = 0;  // its name at the server
        std::atomic<bool> is_open = false, is_lost = false;
        std::atomic<double> due_s = 0;
        std::mutex mutex;  // guards the rest, and lets one call at a time go to the server
        std::vector<Range> ranges;
        bool may_hold_more = true;  // an answer is missing
    };
    using HolderPtr = std::shared_ptr<Holder>;

    static uint32_t new_number() { return std::random_device()() >> 1; }

    static Range range_of(const struct flock &wanted) {
        uint64_t begin = uint64_t(wanted.l_start);
        return {begin, wanted.l_len ? begin + uint64_t(wanted.l_len) : Range::END, wanted.l_type == F_WRLCK};
    }

    int refuse() {
        core_.counters.refused_locks++;
        return ENOLCK;
    }

    // Repeats a call during a grace period, during a WAN outage if programs are to wait, and while the lock is taken.
    int retry(const std::function<bool()> &keep_waiting, const std::function<int()> &call) {
        for (double pause_s = 0.05;; pause_s = std::min(2 * pause_s, 0.5)) {
            int error = call();
            bool waits = error == EHOSTDOWN ? !core_.settings.fails_when_cut : error == EAGAIN && keep_waiting;
            if (!waits && error != EBUSY) return error == ENOLCK ? refuse() : error;
            if (waiters_ >= WAITERS_MAX) return refuse();
            waiters_++;
            std::this_thread::sleep_for(std::chrono::duration<double>(pause_s));
            waiters_--;
            if (!core_.is_serving || (keep_waiting ? !keep_waiting() : program_was_killed())) return EINTR;
        }
    }

    static void note(Holder &holder, const Range &range, bool is_unlock) {
        std::vector<Range> next;
        for (const Range &old : holder.ranges) {
            if (old.begin < range.begin) next.push_back({old.begin, std::min(old.end, range.begin), old.is_exclusive});
            if (old.end > range.end) next.push_back({std::max(old.begin, range.end), old.end, old.is_exclusive});
        }
        if (next.empty()) holder.is_lost = false;
        if (!is_unlock) next.push_back(range);
        holder.ranges = next;
    }

    std::vector<HolderPtr> holders_of(const Handle &handle) {
        std::lock_guard lock(mutex_);
        std::vector<HolderPtr> found;
        for (auto [at, end] = holders_.equal_range(handle); at != end; ++at) found.push_back(at->second);
        return found;
    }

    HolderPtr holder_of(const Node &node, const Owner &owner, bool creates) {
        std::lock_guard lock(mutex_);
        for (auto [at, end] = holders_.equal_range(node.handle); at != end; ++at)
            if (at->second->is_open && at->second->owner.id == owner.id) return at->second;
        if (!creates || holders_.size() >= HOLDERS_MAX) return nullptr;
        auto holder = std::make_shared<Holder>();
        holder->handle = node.handle;
        holder->owner = owner;
        holder->number = new_number();
        holder->is_open = true;
        holder->may_hold_more = false;
        holder->due_s = now_s() + RENEW_S;
        auto at = holders_.emplace(node.handle, holder);
        if (write_down(true)) return holder;
        holders_.erase(at);
        return nullptr;
    }

    bool write_down(bool is_durable) {
        Writer writer;
        for (const auto &[handle, each] : holders_)
            writer.opaque(handle).u32(each->number).u32(each->owner.who.uid).u32(each->owner.who.gid);
        return core_.store.set_fact(fact_, writer.bytes) && (!is_durable || core_.store.sync());
    }

    // Renews the locks of an owner, or frees them if it has closed the file. Returns whether the server has done it.
    bool renew_or_release(const HolderPtr &holder) {
        std::lock_guard lock(holder->mutex);
        const User &who = holder->owner.who;
        if (!holder->is_open) {
            bool may_hold = holder->may_hold_more || !holder->ranges.empty();
            int error = may_hold ? nlm_.unlock(who, holder->handle, holder->number, {}) : 0;
            if (error && error != ESTALE) return false;
            std::lock_guard all(mutex_);
            std::erase_if(holders_, [&](const auto &each) { return each.second == holder; });
            return write_down(false);
        }
        for (const Range &range : holder->ranges) {
            if (holder->is_lost) break;
            int error = nlm_.lock(who, holder->handle, holder->number, range, false);
            if (error == EBUSY) error = nlm_.lock(who, holder->handle, holder->number, range, true);
            holder->is_lost = error == EAGAIN;
            lost_ += error == EAGAIN;
            if (error) return false;
        }
        return true;
    }

    Core &core_;
    FileOps &files_;
    Nlm nlm_;
    const std::string fact_ = "locks " + core_.settings.path;
    std::mutex mutex_;
    std::multimap<Handle, HolderPtr> holders_;
    std::atomic<uint64_t> lost_ = 0;
    std::atomic<int> waiters_ = 0;
    ThreadPool keepers_{32};
};

}  // namespace ctdbpy_cache

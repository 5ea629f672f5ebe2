// SPDX-License-Identifier: GPL-3.0-or-later
// Invalidates cached state when the main site reports changes.
#pragma once

#include "listings.hpp"

namespace ctdbpy_cache {

class Invalidator {
  public:
    Invalidator(Core &core, Listings &listings) : core_(core), listings_(listings) {
        core_.recheck = [this](Node &node) { recheck(node); };
    }

    void changed(const std::vector<uint64_t> &fileids) {
        std::lock_guard lock(core_.mutex);
        if (core_.reported_s.size() > TOLD_MAX) invalidate_all();
        for (uint64_t fileid : fileids) {
            core_.reported_s[fileid] = now_s();
            for (auto [at, end] = core_.by_fileid.equal_range(fileid); at != end; ++at)
                if (NodePtr node = at->second.lock()) take(*node);
        }
    }

    // All changes up to `age_s` ago were reported. `has_gap`: but only those since this report.
    void confirm(double age_s, bool has_gap) {
        std::lock_guard lock(core_.mutex);
        if (has_gap) invalidate_all();
        core_.stream_as_of_s = now_s() - age_s;
    }

    void tick() {
        std::lock_guard lock(core_.mutex);
        double old_s = now_s() - Core::INVALIDATION_KEPT_S;
        std::erase_if(core_.reported_s, [old_s](const auto &each) { return each.second < old_s; });
    }

  private:
    static constexpr size_t TOLD_MAX = 200'000, WAITING_MAX = 32;

    void take(Node &node) {
        if (Core::expects_echo(node)) return recheck(node);
        // A file gets its new times before its new bytes, and two changes in one tick of the clock get the same times.
        // So the times cannot tell whether bytes fetched a moment ago are from before this change.
        if (now_s() - node.fetched_s < Core::STREAM_LAG_S_MAX) {
            node.fetched_s = 0;
            core_.outdate(node);
            core_.store.forget(node.handle);
        }
        core_.invalidate(node);
    }

    void invalidate_all() {
        core_.invalidated_s = now_s();
        core_.reported_s.clear();
        for (const auto &[id, node] : core_.by_id) core_.withdraw(*node);
    }

    void recheck(Node &node) {
        if (node.is_busy()) return;  // `finish_writes` checks the notifications after the last write
        bool is_large =
            node.attr.is_directory() && (!node.directory || node.directory->entries.size() > Core::FEW_NAMES);
        if (is_large || core_.checkers.waiting() > WAITING_MAX) core_.invalidate(node);
        node.must_recheck = !is_large;
        if (is_large || std::exchange(node.is_rechecking, true)) return;
        core_.checkers.add([this, node = node.shared_from_this()] {
            std::unique_lock lock(core_.mutex);
            while (std::exchange(node->must_recheck, false))
                if (!ask(lock, node)) core_.invalidate(*node);
            node->is_rechecking = false;
        });
    }

    // Returns whether the server has answered. Releases the lock meanwhile.
    bool ask(std::unique_lock<std::mutex> &lock, const NodePtr &node) {
        bool is_listed = node->directory != nullptr;
        User who = is_listed ? node->directory->reader : User{};
        double asked_s = now_s();
        Attr attr;
        lock.unlock();
        int error = is_listed ? listings_.list(node, who, WaitPolicy::UNLESS_CUT, true)
                              : core_.source->getattr(who, node->handle, attr, WaitPolicy::UNLESS_CUT);
        lock.lock();
        if (is_listed) return node->directory && node->directory->listed_s >= asked_s;
        if (!error) core_.note(*node, attr, asked_s);
        return !error;
    }

    Core &core_;
    Listings &listings_;
};

}  // namespace ctdbpy_cache

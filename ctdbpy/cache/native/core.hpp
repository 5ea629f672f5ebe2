// SPDX-License-Identifier: GPL-3.0-or-later
// What all parts of a mount share: the known files, and the rules for how long an answer is trusted.
//
// One lock guards all of it. It is held for moments only, never while a server is asked.
#pragma once

#include <unordered_set>

#include "local_source.hpp"
#include "nfs3.hpp"
#include "nodes.hpp"
#include "thread_pool.hpp"

namespace ctdbpy_cache {

struct Settings {
    std::string host, path, directory;  // without a host, `path` is a directory of this host
    uint16_t port = 2049, mount_port = 0;
    uint64_t limit = 10ull << 30;
    double keep_free_percent = 10;
    double max_age_s = 30;
    double cut_after_s = 5;
    bool fails_when_cut = false, writes_back = false, has_change_stream = false, sends_copies = true;
};

struct Counters {
    std::atomic<uint64_t> read_bytes = 0, fetched_bytes = 0, written_bytes = 0, journal_bytes = 0;
    std::atomic<uint64_t> stale_answers = 0, refused_locks = 0;
};

// Bytes by path, for `top`.
struct Traffic {
    uint64_t read = 0, fetched = 0, written = 0;
};

// Not an error for programs: the kernel's inode has moved to another node, so the request starts again.
constexpr int MOVED = ERESTART;

struct Core {
    static constexpr uint64_t ROOT = 1;
    static constexpr size_t UNSENT_MAX = 64 << 20;
    static constexpr size_t FEW_NAMES = 200;  // reading so many costs hardly more than asking for one
    static constexpr double LONG_AGO_S = 1e-9;
    static constexpr double STREAM_LAG_S_MAX = 3;   // a stream that is further behind counts as lost
    static constexpr double INVALIDATION_KEPT_S = 60;  // notifications can overtake answers, so they are remembered

    explicit Core(const Settings &given)
        : settings(given), store(given.directory, given.limit, given.keep_free_percent), source(connect(given)) {}

    const Settings settings;
    Store store;
    const std::unique_ptr<Source> source;
    Counters counters;
    std::atomic<bool> is_serving = false;
    std::mutex mutex;
    std::condition_variable changed;              // a listing, a chunk or a write has ended
    std::unordered_map<uint64_t, NodePtr> by_id;  // those that the kernel knows
    std::unordered_map<Handle, std::weak_ptr<Node>> by_handle;
    std::unordered_multimap<uint64_t, std::weak_ptr<Node>> by_fileid;
    std::unordered_set<NodePtr> writers;  // nodes with unsent writes
    std::unordered_set<NodePtr> unsaved;  // directories whose listing on disk is outdated
    std::string own_prefix;               // of the journal's temporary names at the main site
    uint64_t next_id = ROOT;
    size_t unsent = 0;

    std::unordered_map<uint64_t, double> reported_s;  // by fileid: when the main site reported a change
    double invalidated_s = 0;                         // answers to earlier queries are not trusted
    double stream_as_of_s = 0;                      // all changes between `invalidated_s` and then were reported

    std::map<std::string, Traffic> traffic;
    double traffic_wanted_until_s = 0;

    // Neither waits. The first drops the kernel's attributes, the second asks the server in the background.
    std::function<void(uint64_t)> notify_kernel = [](uint64_t) {};
    std::function<void(Node &)> recheck;

    ThreadPool readers{64}, senders{32}, checkers{32}, maintenance{2};

    // Waits for `changed`. Returns EINTR if the program was killed meanwhile, or if the mount ends.
    int wait(std::unique_lock<std::mutex> &lock) {
        changed.wait_for(lock, std::chrono::milliseconds(250));
        if (!is_serving) return EINTR;
        if (!program_was_killed) return 0;
        lock.unlock();
        bool was_killed = program_was_killed();
        lock.lock();
        return was_killed ? EINTR : 0;
    }

    // All below are called with the lock held.

    NodePtr new_node(const Handle &handle) {
        NodePtr node(new Node);  // not make_shared, whose memory would stay as long as a weak pointer
        node->id = next_id++;
        node->handle = handle;
        return node;
    }

    NodePtr node_of(const Handle &handle) {
        std::weak_ptr<Node> &known = by_handle[handle];
        NodePtr node = known.lock();
        if (!node) known = node = new_node(handle);
        return node;
    }

    NodePtr find(uint64_t id) {
        auto found = by_id.find(id);
        return found == by_id.end() ? nullptr : found->second;
    }

    // Makes the kernel ask for the attributes. Only if it has some, since it also ignores an answer in flight.
    void withdraw(Node &node) {
        if (std::exchange(node.is_attr_shown, false) && node.lookups) notify_kernel(node.id);
    }

    // Programs that have `from` open now use `to`, which the kernel must not know yet.
    void hand_over(Node &from, const NodePtr &to) {
        std::swap<Inode>(from, *to);
        if (!to->lookups) return;
        by_id[to->id] = to;
        withdraw(*to);
    }

    // Below the mount point, as far as it is known.
    static std::string path_of(const Node &node) {
        std::string path = node.name;
        for (NodePtr above = node.parent.lock(); above && !above->name.empty(); above = above->parent.lock()) {
            if (path.size() > Source::PATH_MAX_BYTES) break;  // outdated parents can form a circle
            path = above->name + "/" + path;
        }
        return path;
    }

    void count(const Node &node, uint64_t Traffic::*kind, uint64_t bytes) {
        if (traffic_wanted_until_s > now_s() && traffic.size() < 10'000) traffic[path_of(node)].*kind += bytes;
    }

    // -- trust -----------------------------------------------------------------------------------

    double until_s(const Freshness &check) const {
        static constexpr double STREAM_AGE_S_MAX = 3600;  // for changes that no head node sees
        if (check.asked_s <= invalidated_s) return check.brief_until_s;
        double stream_until_s = stream_as_of_s ? stream_as_of_s + std::max(settings.max_age_s, STREAM_LAG_S_MAX) : 0;
        return std::max({check.brief_until_s, check.asked_s + settings.max_age_s,
                         std::min(stream_until_s, check.asked_s + STREAM_AGE_S_MAX)});
    }

    bool trusts(const Freshness &check) const { return until_s(check) > now_s(); }

    // Our own changes come back as notifications. If programs had to wait for the server after each, they would write
    // half as fast. So notifications of something just changed here are verified in the background.
    static bool expects_echo(const Node &node) {
        if (now_s() - node.changed_here_s > 1) return node.is_busy();
        return !node.attr.is_directory() || (node.directory && node.directory->entries.size() <= FEW_NAMES);
    }

    // The check for an answer about this node that has just arrived.
    Freshness freshness_of(Node &node, double asked_s) {
        if (!settings.has_change_stream) return {asked_s};
        auto reported = reported_s.find(node.attr.fileid);
        if (now_s() - asked_s > INVALIDATION_KEPT_S) return {};
        if (reported == reported_s.end() || reported->second < asked_s) return {asked_s};
        if (!expects_echo(node)) return {};
        recheck(node);
        return {asked_s};
    }

    // The next program that needs the node, or a name in it, waits for the server's answer.
    void invalidate(Node &node) {
        node.check = {};
        node.misses = 0;
        for (auto &[name, asked] : node.asked) asked.check = {};
        if (node.directory) {
            node.directory->check = {};
            node.directory->version.reset();
        }
        withdraw(node);
    }

    // The server no longer knows the file, so its name is gone or belongs to another file.
    void invalidate_name(Node &node) {
        invalidate(node);
        if (NodePtr parent = node.parent.lock()) invalidate(*parent);
    }

    // -- answers ---------------------------------------------------------------------------------

    // The cached content of the version that is known, perhaps with nothing in it. Null if the disk refuses.
    DataPtr data_of(Node &node) {
        if (!node.data || (!node.is_busy() && node.data->version != node.attr.version()))
            node.data = store.open(node.handle, node.attr.version());
        return node.data;
    }

    // Another host has changed the file. Programs that are reading it keep the old version, as a snapshot.
    void outdate(Node &node) {
        if (node.attr.is_file() && node.opens && !node.is_live) {
            NodePtr snapshot = new_node(node.handle);
            snapshot->successor = node.shared_from_this();
            snapshot->attr = node.attr;
            snapshot->data = node.data;
            snapshot->spare = node.spare;
            hand_over(node, snapshot);
        }
        node.is_filled_here = false;
        node.data = nullptr;
        node.spare = nullptr;
        node.outdate_pages();
    }

    // Records an answer about a node, unless a newer one is known. `asked_s`: when the query was asked.
    void note(Node &node, const Attr &attr, double asked_s) {
        // Of two queries that were in flight together, the server may have answered the later one first.
        bool is_older = attr.ctime == node.attr.ctime ? asked_s < node.asked_s : attr.ctime < node.attr.ctime;
        if ((asked_s < node.answered_s && is_older) || node.is_busy()) return;
        Version now = attr.version();
        if (node.asked_s && now != node.attr.version()) {
            if (node.may_touch && now.has_content_of(node.attr.version()))
                keep_content(node, now);
            else
                outdate(node);
            withdraw(node);
        }
        if (node.writing && !node.writing->error) node.writing = nullptr;
        node.may_touch = false;
        set_attr(node, attr, asked_s);
    }

    // Records what a call of our own has changed. `asked_s`: when it was made.
    void note_own(Node &node, const Change &change, double asked_s) {
        node.changed_here_s = now_s();
        if (!change.after || node.is_busy()) {
            node.check = {};
            return;
        }
        if (change.before == node.attr.version())
            keep_content(node, change.after->version());
        else if (change.after->version() != node.attr.version())
            outdate(node);
        set_attr(node, *change.after, asked_s);
        node.asked_s = now_s();  // answers to earlier queries may be from before the change
    }

    // The same for a directory. Its names stay valid unless another host has changed it, too.
    void note_names(Node &node, const Change &change, double asked_s) {
        if (Directory *directory = node.directory.get()) {
            bool is_known = change.before && change.after && directory->version;
            bool is_only_ours = is_known && change.before == directory->version;
            if (is_known && !is_only_ours && now_s() > stream_as_of_s + STREAM_LAG_S_MAX) directory->check = {};
            directory->version = is_only_ours ? std::optional(change.after->version()) : std::nullopt;
        }
        note_own(node, change, asked_s);
    }

    void set_attr(Node &node, const Attr &attr, double asked_s) {
        static constexpr double BRIEF_S = 0.02;  // one system call asks several times
        if (node.attr.fileid != attr.fileid) by_fileid.emplace(attr.fileid, node.weak_from_this());
        if (NodePtr parent = node.parent.lock(); parent && attr.is_file() && attr.version() != node.attr.version())
            unsaved.insert(parent);
        node.attr = attr;
        node.asked_s = asked_s;
        node.check = {};
        if (asked_s == LONG_AGO_S) return;
        node.answered_s = now_s();
        node.check = freshness_of(node, asked_s);
        node.check.brief_until_s = now_s() + std::min(BRIEF_S, settings.max_age_s);
    }

    // Forgets nodes that are gone. If too many are left, it forgets the listings that no program is reading.
    void sweep() {
        static constexpr size_t NODES_MAX = 1'000'000;
        if (by_fileid.size() < sweep_at_) return;
        if (by_handle.size() > NODES_MAX)
            for (auto &[handle, known] : by_handle)
                if (NodePtr node = known.lock(); node && !node->opens && !node->is_listing) {
                    node->directory = nullptr;
                    node->asked.clear();
                }
        std::erase_if(by_fileid, [](const auto &each) { return each.second.expired(); });
        std::erase_if(by_handle, [this](const auto &each) {
            if (each.second.expired()) source->forget(each.first);
            return each.second.expired();
        });
        sweep_at_ = by_fileid.size() * 5 / 4 + 1000;
    }

  private:
    static std::unique_ptr<Source> connect(const Settings &given) {
        if (given.host.empty()) return std::make_unique<LocalSource>(given.path);
        return std::make_unique<Nfs>(given.host, given.port, given.mount_port, given.path, given.cut_after_s,
                                     given.fails_when_cut, given.sends_copies);
    }

    // What is cached of the file stays valid for a version that this host has made.
    void keep_content(Node &node, const Version &next) {
        if (!node.attr.is_file()) return;
        if (next.size != node.attr.size) {
            node.spare = nullptr;
            node.outdate_pages();
        }
        if (next.size == node.attr.size) store.relabel(node.handle, node.attr.version(), next);
        if (next.size > DataFile::BYTES_MAX) node.data = nullptr;
        if (node.data) node.data->become(next);
    }

    size_t sweep_at_ = 1000;
};

}  // namespace ctdbpy_cache

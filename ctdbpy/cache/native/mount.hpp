// SPDX-License-Identifier: GPL-3.0-or-later
// One mounted file system: its start and end, its threads, and what the administrator can ask of it.
#pragma once

#include "fuse_ops.hpp"

namespace ctdbpy_cache {

// A file or directory, for `warm`, `pin` and `drop`.
struct Item {
    std::string name;
    bool is_directory = false;
    uint64_t size = 0;
};

class Mount {
  public:
    explicit Mount(const Settings &settings) : all_(settings) {
        find_root();
        all_.backlog.open();
    }

    ~Mount() { stop(0); }

    // Mounts and begins to answer. `ended_fd` becomes readable when the file system is unmounted.
    void start(const std::string &place, const std::string &more_options) {
        std::string options = "default_permissions,allow_other,subtype=ctdbpy-cache," + more_options;
        const char *words[] = {"ctdbpy-cache", "-o", options.c_str()};
        fuse_args args = FUSE_ARGS_INIT(3, const_cast<char **>(words));
        static const fuse_lowlevel_ops fuse_ops = FuseOps::table();
        fuse_session *session = fuse_session_new(&args, &fuse_ops, sizeof fuse_ops, &all_);
        fuse_opt_free_args(&args);
        if (!session || fuse_session_mount(session, place.c_str())) {
            if (session) fuse_session_destroy(session);
            throw std::runtime_error("cannot mount at '" + place + "': is it an empty directory, and are you root?");
        }
        all_.session = session;
        ended_ = eventfd(0, EFD_CLOEXEC);
        core_.is_serving = true;
        {
            std::lock_guard lock(core_.mutex);
            core_.notify_kernel = [this](uint64_t id) {
                if (drop_attributes(all_.session, id) == -ENOENT) unnotified_.push_back(id);
            };
        }
        tick_thread_ = std::thread([this] { tick(); });
        session_thread_ = std::thread([this] {
            fuse_loop_config *config = fuse_loop_cfg_create();
            fuse_loop_cfg_set_max_threads(config, 200);
            fuse_loop_cfg_set_idle_threads(config, 16);
            fuse_session_loop_mt(all_.session, config);
            fuse_loop_cfg_destroy(config);
            has_ended_ = true;
            eventfd_write(ended_, 1);
        });
    }

    int ended_fd() const { return ended_; }

    // Unmounts, and sends what is unsent for at most `limit_s`. Returns whether nothing is left outside the journal.
    bool stop(double limit_s) {
        if (!all_.session) return true;
        double end_s = now_s() + limit_s;
        bool is_clean = all_.files.finish(limit_s);
        all_.drafts.tick(0);
        all_.backlog.finish(end_s - now_s());
        {
            std::lock_guard lock(core_.mutex);
            core_.notify_kernel = [](uint64_t) {};
        }
        fuse_session_exit(all_.session);
        fuse_session_unmount(all_.session);
        core_.is_serving = false;
        core_.source->stop();
        all_.locks.stop();
        // The thread waits for its helpers, which may wait for the kernel. A signal makes it look again.
        struct sigaction nothing{};
        nothing.sa_handler = [](int) {};
        sigaction(SIGURG, &nothing, nullptr);
        while (!has_ended_) {
            pthread_kill(session_thread_.native_handle(), SIGURG);
            std::this_thread::sleep_for(std::chrono::milliseconds(20));
        }
        session_thread_.join();
        tick_thread_.join();
        all_.backlog.stop();
        for (ThreadPool *pool : {&core_.readers, &core_.senders, &core_.checkers, &core_.maintenance}) pool->stop();
        all_.listings.save();
        fuse_session_destroy(std::exchange(all_.session, nullptr));
        close(ended_);
        return is_clean;
    }

    Statistics statistics() {
        double cut_since_s = core_.source->cut_since_s();
        Statistics found{
            {"is_cut", cut_since_s != 0},
            {"cut_s", cut_since_s ? now_s() - cut_since_s : 0},
            {"cached_bytes", double(core_.store.used())},
            {"cached_files", double(core_.store.files())},
            {"limit_bytes", double(core_.store.limit())},
            {"read_bytes", double(core_.counters.read_bytes)},
            {"fetched_bytes", double(core_.counters.fetched_bytes)},
            {"written_bytes", double(core_.counters.written_bytes)},
            {"stale_answers", double(core_.counters.stale_answers)},
            {"refused_locks", double(core_.counters.refused_locks)},
            {"lost_locks", double(all_.locks.lost())},
        };
        found.merge(core_.source->statistics());
        found.merge(all_.backlog.statistics());
        std::lock_guard lock(core_.mutex);
        found["unsent_bytes"] = double(core_.unsent);
        found["known_names"] = double(core_.by_handle.size());
        found["is_told"] = core_.stream_as_of_s && now_s() < core_.stream_as_of_s + Core::STREAM_LAG_S_MAX;
        return found;
    }

    // Bytes by path since the last call. They are counted for another `for_s`.
    std::map<std::string, Traffic> traffic(double for_s) {
        std::lock_guard lock(core_.mutex);
        core_.traffic_wanted_until_s = now_s() + for_s;
        return std::exchange(core_.traffic, {});
    }

    std::vector<Conflict> conflicts(bool clears) { return all_.backlog.conflicts(clears); }

    uint64_t root_fileid() const { return root_fileid_; }
    void changed(const std::vector<uint64_t> &fileids) { all_.invalidator.changed(fileids); }
    void confirm(double age_s, bool has_gap) { all_.invalidator.confirm(age_s, has_gap); }

    // The following take a path below the mount point, return an errno, and never wait for a WAN link that is down.

    // The files and directories in a directory. For a file, it is the one item, without a name.
    int list(const std::string &path, std::vector<Item> &items) {
        NodePtr node;
        User who;
        if (int error = resolve(path, node, who)) return error;
        std::unique_lock lock(core_.mutex);
        if (node->attr.is_file()) items.push_back({"", false, node->attr.size});
        if (!node->attr.is_directory()) return 0;
        lock.unlock();
        if (int error = all_.listings.list(node, who, WaitPolicy::UNLESS_CUT)) return error;
        lock.lock();
        if (!node->directory) return EAGAIN;
        for (const auto &[place, entry] : node->directory->entries) {
            const Attr &attr = entry.node ? entry.node->attr : Attr{};
            bool is_unknown = !attr.type;  // the caller finds out by listing it
            if (attr.is_file() || attr.is_directory() || is_unknown)
                items.push_back({entry.name, !attr.is_file(), attr.size});
        }
        return 0;
    }

    // Brings a part of a file to the disk. With a `pin_round`, the file stays there.
    int fetch(const std::string &path, uint64_t offset, uint64_t count, uint64_t pin_round) {
        NodePtr node;
        User who;
        if (int error = resolve(path, node, who); error || node->draft) return error;
        if (pin_round && !offset) core_.store.pin(node->handle, pin_round);
        return all_.chunks.fetch_part(node, who, offset, count);
    }

    void unpin_others(uint64_t pin_round) { core_.store.unpin_others(pin_round); }

    // Forgets the content of a file, or the names in a directory.
    int drop(const std::string &path) {
        NodePtr node;
        User who;
        if (int error = resolve(path, node, who); error || node->draft) return error;
        std::lock_guard lock(core_.mutex);
        if (node->is_busy()) return EBUSY;
        if (node->attr.is_directory())
            core_.invalidate(*node);
        else
            core_.outdate(*node);
        core_.store.forget(node->handle);
        return 0;
    }

  private:
    static constexpr double UNSAVED_S_MAX = 30;

    // Each directory and file is read as its owner, because most servers do not trust root.
    int resolve(const std::string &path, NodePtr &node, User &who) {
        sends_once = true;
        std::unique_lock lock(core_.mutex);
        node = core_.find(Core::ROOT);
        for (const std::filesystem::path &name : std::filesystem::path(path)) {
            who = {node->attr.uid, node->attr.gid, {}};
            if (!node->attr.is_directory()) return ENOTDIR;
            lock.unlock();
            LookupResult found;
            if (int error = all_.names.lookup(node, name, who, found)) return error;
            if (!found.node) return ENOENT;
            node = found.node;
            lock.lock();
        }
        who = {node->attr.uid, node->attr.gid, {}};
        return 0;
    }

    void find_root() {
        std::string handle, name = core_.settings.host + ":" + core_.settings.path;
        Attr attr;
        try {
            handle = core_.source->root();
        } catch (const std::runtime_error &) {
            // What is on disk can be read without the server.
            handle = core_.store.fact("handle " + name);
            std::string bytes = core_.store.fact("attributes " + name);
            if (handle.empty() || bytes.size() != sizeof attr) throw;
            bytes.copy(reinterpret_cast<char *>(&attr), sizeof attr);
        }
        double asked_s = now_s();
        int error = core_.source->getattr(User{}, handle, attr, WaitPolicy::UNLESS_CUT);
        if (error && !attr.type) throw std::runtime_error("cannot mount '" + name + "': " + strerror(error));
        core_.store.set_fact("handle " + name, handle);
        core_.store.set_fact("attributes " + name, std::string(reinterpret_cast<char *>(&attr), sizeof attr));
        std::lock_guard lock(core_.mutex);
        NodePtr root = core_.node_of(handle);
        core_.note(*root, attr, error ? Core::LONG_AGO_S : asked_s);
        root->lookups = 1;
        root_fileid_ = attr.fileid;
        core_.by_id[Core::ROOT] = root;
    }

    void tick() {
        for (unsigned turn = 0; core_.is_serving; turn++) {
            all_.drafts.tick(UNSAVED_S_MAX);
            all_.backlog.tick();
            if (turn % 5 == 0) {
                all_.files.tick();
                all_.locks.tick();
                all_.invalidator.tick();
                all_.listings.save();
                core_.store.tick();
                std::lock_guard lock(core_.mutex);
                core_.sweep();
            }
            std::unique_lock lock(core_.mutex);
            std::vector<uint64_t> unnotified = std::exchange(unnotified_, {});
            lock.unlock();
            std::this_thread::sleep_for(std::chrono::milliseconds(200));
            lock.lock();
            for (uint64_t id : unnotified)
                if (core_.find(id)) core_.notify_kernel(id);
        }
    }

    FuseOps all_;
    Core &core_ = all_.core;
    std::vector<uint64_t> unnotified_;  // the answers that introduce these inodes to the kernel were still in flight
    uint64_t root_fileid_ = 0;
    int ended_ = -1;
    std::atomic<bool> has_ended_ = false;
    std::thread session_thread_, tick_thread_;
};

}  // namespace ctdbpy_cache

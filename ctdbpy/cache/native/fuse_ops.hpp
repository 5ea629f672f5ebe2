// SPDX-License-Identifier: GPL-3.0-or-later
// The FUSE low-level operations. Each dispatches a kernel request to the component that handles it.
#pragma once

#include "writeback_ops.hpp"
#include "fuse_kernel.hpp"
#include "locks.hpp"
#include "invalidation.hpp"
#include "snapshots.hpp"

namespace ctdbpy_cache {

class FuseOps {
  public:
    explicit FuseOps(const Settings &settings) : core(settings) {}

    Core core;
    Listings listings{core};
    NamespaceOps names{core, listings};
    Invalidator invalidator{core, listings};
    Chunks chunks{core};
    FileOps files{core, names, chunks};
    Snapshots snapshots{core, names, files};
    Journal journal{core};
    WritebackQueue backlog{core, journal, listings, names, chunks};
    WritebackOps drafts{core, journal, backlog, names, files};
    Locks locks{core, files};
    fuse_session *session = nullptr;

    static fuse_lowlevel_ops table() {
        fuse_lowlevel_ops ops{};
        ops.init = init;
        ops.lookup = lookup;
        ops.forget = forget_one;
        ops.forget_multi = forget_many;
        ops.getattr = getattr;
        ops.setattr = setattr;
        ops.readlink = readlink;
        ops.mknod = mknod;
        ops.mkdir = mkdir;
        ops.unlink = unlink;
        ops.rmdir = rmdir;
        ops.symlink = symlink;
        ops.rename = rename;
        ops.link = link;
        ops.open = open;
        ops.create = create;
        ops.read = read;
        ops.write = write;
        ops.flush = flush;
        ops.release = release;
        ops.fsync = fsync;
        ops.opendir = opendir;
        ops.readdir = readdir;
        ops.readdirplus = readdirplus;
        ops.releasedir = release;
        ops.statfs = statfs;
        ops.getlk = getlk;
        ops.setlk = setlk;
        ops.flock = flock;
        return ops;
    }

  private:
    // With the change stream, a name can become wrong at any moment, and the kernel cannot be told: see
    // `drop_attributes`.
    static constexpr double STREAM_ENTRY_TTL_S = 0.025;

    // The user behind an open file. Its address is the file's `fh`.
    struct OpenFile : User {
        bool may_change;
        uint64_t reported_failures;
    };

    using Action = std::function<int(FuseOps &, const NodePtr &)>;
    using EntryAction = std::function<int(FuseOps &, const NodePtr &, LookupResult &)>;

    static FuseOps &self(fuse_req_t request) { return *static_cast<FuseOps *>(fuse_req_userdata(request)); }
    static OpenFile &opener(const fuse_file_info *info) { return *reinterpret_cast<OpenFile *>(info->fh); }
    static bool is_writer(const fuse_file_info *info) { return (info->flags & O_ACCMODE) != O_RDONLY; }
    static const NodePtr &current(const NodePtr &node) { return node->successor ? node->successor : node; }

    NodePtr find(fuse_ino_t id) {
        std::lock_guard lock(core.mutex);
        return core.find(id);
    }

    // Runs the action with the node behind an inode. If it fails, the request is answered and the result is false.
    static bool attempt(fuse_req_t request, fuse_ino_t id, const Action &action) {
        int error = MOVED;
        for (int tries = 0; error == MOVED; tries++) {
            RequestScope serving(request);
            NodePtr node = self(request).find(id);
            error = node && tries < 20 ? action(self(request), node) : ESTALE;
        }
        if (error) fuse_reply_err(request, error);
        return !error;
    }

    // For requests that have no answer but success or failure.
    static void answer(fuse_req_t request, fuse_ino_t id, const Action &action) {
        if (attempt(request, id, action)) fuse_reply_err(request, 0);
    }

    // -- names and attributes --------------------------------------------------------------------

    // This, `entry_of` and `introduce` are called with the lock held.
    double attr_timeout_s(const Node &node) {
        return node.is_busy() ? 0 : std::max(0.0, core.until_s(node.check) - now_s());
    }

    fuse_entry_param entry_of(const LookupResult &found) {
        fuse_entry_param entry{};
        entry.entry_timeout = std::max(0.0, found.name_until_s - now_s());
        if (core.settings.has_change_stream) entry.entry_timeout = std::min(entry.entry_timeout, STREAM_ENTRY_TTL_S);
        if (!found.node) return entry;
        entry.ino = found.node->id;
        Attr attr = found.node->attr;
        if (!found.node->pending.empty()) attr.mtime = std::max(attr.mtime, found.node->pending_time);
        entry.attr = stat_of(attr);
        found.node->is_attr_shown = true;
        entry.attr_timeout = attr_timeout_s(*found.node);
        // The next version of a file may be another inode.
        if (found.node->attr.is_file()) entry.entry_timeout = std::min(entry.entry_timeout, entry.attr_timeout);
        return entry;
    }

    // From now on the kernel knows the node, until it says `forget`.
    void introduce(const NodePtr &node) {
        if (node && node->lookups++ == 0) core.by_id[node->id] = node;
    }

    void forget(fuse_ino_t id, uint64_t count) {
        std::lock_guard lock(core.mutex);
        NodePtr node = core.find(id);
        if (!node || id == Core::ROOT) return;
        node->lookups -= std::min(count, node->lookups);
        if (!node->lookups) core.by_id.erase(id);
    }

    static void forget_one(fuse_req_t request, fuse_ino_t id, uint64_t count) {
        self(request).forget(id, count);
        fuse_reply_none(request);
    }

    static void forget_many(fuse_req_t request, size_t count, fuse_forget_data *forgets) {
        for (size_t i = 0; i < count; i++) self(request).forget(forgets[i].ino, forgets[i].nlookup);
        fuse_reply_none(request);
    }

    // Answers with the name that the action makes or finds. With `info`, the file is opened, too.
    static void answer_entry(fuse_req_t request, fuse_ino_t parent, const EntryAction &action,
                             fuse_file_info *info = nullptr) {
        fuse_entry_param entry;
        bool is_done = attempt(request, parent, [&](FuseOps &all, const NodePtr &directory) {
            LookupResult found;
            if (int error = action(all, directory, found)) return error;
            std::lock_guard lock(all.core.mutex);
            if (found.node && found.node->is_given_back) return MOVED;
            entry = all.entry_of(found);
            all.introduce(found.node);
            if (info) all.begin(*found.node, info);
            return 0;
        });
        if (!is_done) return;
        FuseOps &all = self(request);
        if (info) info->fh = all.new_opener(entry.ino, who(request), true);
        if ((info ? fuse_reply_create(request, &entry, info) : fuse_reply_entry(request, &entry)) != -ENOENT) return;
        if (info) all.end(entry.ino, info);
        all.forget(entry.ino, 1);
    }

    // The same for a name that is always made at the main site.
    static void answer_made(fuse_req_t request, fuse_ino_t parent, const char *name, const EntryAction &action) {
        answer_entry(request, parent, [&](FuseOps &all, const NodePtr &directory, LookupResult &found) {
            int error = all.backlog.drain(directory, name);
            return error ? error : action(all, directory, found);
        });
    }

    static void answer_attr(fuse_req_t request, fuse_ino_t id, const Action &action) {
        if (!attempt(request, id, action)) return;
        std::unique_lock lock(self(request).core.mutex);
        NodePtr node = self(request).core.find(id);
        fuse_entry_param entry = self(request).entry_of({node, 0});
        lock.unlock();
        fuse_reply_attr(request, &entry.attr, entry.attr_timeout);
    }

    static void lookup(fuse_req_t request, fuse_ino_t parent, const char *name) {
        if (strlen(name) > Source::NAME_MAX_BYTES) return void(fuse_reply_err(request, ENAMETOOLONG));
        answer_entry(request, parent, [&](FuseOps &all, const NodePtr &directory, LookupResult &found) {
            // Finding a user's groups takes longer than the answer.
            return all.names.recall(directory, name, found) ? 0
                                                            : all.names.lookup(directory, name, who(request), found);
        });
    }

    static void getattr(fuse_req_t request, fuse_ino_t id, fuse_file_info *) {
        answer_attr(request, id, [&](FuseOps &all, const NodePtr &node) {
            if (node->successor) {
                all.snapshots.follow(node, who(request));
                return 0;
            }
            std::unique_lock lock(all.core.mutex);
            if (!all.core.trusts(node->check)) node->is_attr_shown = false;
            lock.unlock();
            int error = all.files.flush(node, true);  // length and times are the main site's
            if (!error) error = all.names.getattr(node, who(request));
            lock.lock();
            if (error == ESTALE && node->id == id) all.core.outdate(*node);  // its readers go on with what is here
            return node->id == id ? error : MOVED;
        });
    }

    static void setattr(fuse_req_t request, fuse_ino_t id, struct stat *attr, int set, fuse_file_info *) {
        NewAttr wanted;
        if (set & FUSE_SET_ATTR_MODE) wanted.mode = attr->st_mode & 07777;
        if (set & FUSE_SET_ATTR_UID) wanted.uid = attr->st_uid;
        if (set & FUSE_SET_ATTR_GID) wanted.gid = attr->st_gid;
        if (set & FUSE_SET_ATTR_SIZE) wanted.size = uint64_t(attr->st_size);
        if (set & FUSE_SET_ATTR_ATIME) wanted.set_atime = set & FUSE_SET_ATTR_ATIME_NOW ? NewAttr::NOW : NewAttr::GIVEN;
        if (set & FUSE_SET_ATTR_MTIME) wanted.set_mtime = set & FUSE_SET_ATTR_MTIME_NOW ? NewAttr::NOW : NewAttr::GIVEN;
        wanted.atime = {uint32_t(attr->st_atim.tv_sec), uint32_t(attr->st_atim.tv_nsec)};
        wanted.mtime = {uint32_t(attr->st_mtim.tv_sec), uint32_t(attr->st_mtim.tv_nsec)};
        answer_attr(request, id, [&](FuseOps &all, const NodePtr &node) {
            int error = node->successor ? THROUGH : all.drafts.setattr(node, who(request), wanted);
            return error == THROUGH ? all.files.setattr(current(node), who(request), wanted) : error;
        });
    }

    static void readlink(fuse_req_t request, fuse_ino_t id) {
        std::string target;
        auto action = [&](FuseOps &all, const NodePtr &node) { return all.names.readlink(node, who(request), target); };
        if (attempt(request, id, action)) fuse_reply_readlink(request, target.c_str());
    }

    static void mknod(fuse_req_t request, fuse_ino_t parent, const char *name, mode_t mode, dev_t device) {
        answer_made(request, parent, name, [&](FuseOps &all, const NodePtr &directory, LookupResult &found) {
            return all.names.mknod(directory, name, who(request), mode, device, found);
        });
    }

    static void mkdir(fuse_req_t request, fuse_ino_t parent, const char *name, mode_t mode) {
        answer_made(request, parent, name, [&](FuseOps &all, const NodePtr &directory, LookupResult &found) {
            return all.names.mkdir(directory, name, who(request), mode, found);
        });
    }

    static void symlink(fuse_req_t request, const char *target, fuse_ino_t parent, const char *name) {
        answer_made(request, parent, name, [&](FuseOps &all, const NodePtr &directory, LookupResult &found) {
            return all.names.symlink(directory, name, who(request), target, found);
        });
    }

    static void link(fuse_req_t request, fuse_ino_t id, fuse_ino_t parent, const char *name) {
        answer_made(request, parent, name, [&](FuseOps &all, const NodePtr &directory, LookupResult &found) {
            NodePtr node = all.find(id);
            if (!node) return ESTALE;
            if (node->draft) return all.drafts.deliver(node);
            return all.names.link(current(node), directory, name, who(request), found);
        });
    }

    static void unlink(fuse_req_t request, fuse_ino_t parent, const char *name) {
        answer(request, parent, [&](FuseOps &all, const NodePtr &directory) {
            int error = all.drafts.remove(directory, name, who(request));
            return error == THROUGH ? all.names.remove(directory, name, who(request), false) : error;
        });
    }

    static void rmdir(fuse_req_t request, fuse_ino_t parent, const char *name) {
        answer(request, parent, [&](FuseOps &all, const NodePtr &directory) {
            int error = all.drafts.rmdir(directory, name);
            return error == THROUGH ? all.names.remove(directory, name, who(request), true) : error;
        });
    }

    static void rename(fuse_req_t request, fuse_ino_t parent, const char *name, fuse_ino_t new_parent,
                       const char *new_name, unsigned flags) {
        answer(request, parent, [&](FuseOps &all, const NodePtr &from) {
            if (flags) return EINVAL;  // NFSv3 has no exchange, and no renaming that leaves the target alone
            NodePtr to = all.find(new_parent);
            int error = to ? all.drafts.rename(from, name, to, new_name, who(request)) : ESTALE;
            return error == THROUGH ? all.names.rename(from, name, to, new_name, who(request)) : error;
        });
    }

    // -- files -----------------------------------------------------------------------------------

    // Notes a file or directory as open. Called with the lock held.
    static void begin(Node &node, fuse_file_info *info) {
        node.opens++;
        node.writers += is_writer(info);
        node.is_live |= is_writer(info);
        info->keep_cache = node.pages == Inode::CURRENT;
        if (!info->keep_cache) node.pages = Inode::DROPPED;
    }

    uint64_t new_opener(fuse_ino_t id, const User &user, bool may_change) {
        std::lock_guard lock(core.mutex);
        NodePtr node = core.find(id);
        return reinterpret_cast<uint64_t>(new OpenFile{user, may_change, node ? node->failed_writes : 0});
    }

    void end(fuse_ino_t id, fuse_file_info *info) {
        std::unique_ptr<OpenFile> who(&opener(info));
        // Mapped pages may have been written since the close.
        if (NodePtr node = find(id); node && node->draft && is_writer(info)) drafts.flush(node);
        std::lock_guard lock(core.mutex);
        NodePtr node = core.find(id);
        if (!node) return;
        node->writers -= is_writer(info);
        if (--node->opens) return;
        node->is_live = node->is_written_through = false;
        if (node->successor) node->data = nullptr;
        files.close(node, *who);
    }

    static void create(fuse_req_t request, fuse_ino_t parent, const char *name, mode_t mode, fuse_file_info *info) {
        auto action = [&](FuseOps &all, const NodePtr &directory, LookupResult &found) {
            int error = all.drafts.create(directory, name, who(request), mode, found);
            return error == THROUGH ? all.names.create(directory, name, who(request), mode, info->flags, found) : error;
        };
        answer_entry(request, parent, action, info);
    }

    static void answer_open(fuse_req_t request, fuse_ino_t id, fuse_file_info *info, const User &user) {
        FuseOps &all = self(request);
        info->fh = all.new_opener(id, user, is_writer(info));
        if (fuse_reply_open(request, info) == -ENOENT) all.end(id, info);
    }

    // After ESTALE the kernel looks the name up again, and opens what it finds.
    static void open(fuse_req_t request, fuse_ino_t id, fuse_file_info *info) {
        User user = who(request);
        bool is_open = attempt(request, id, [&](FuseOps &all, const NodePtr &node) {
            int error = node->successor ? ESTALE : all.names.getattr(node, user);
            std::unique_lock lock(all.core.mutex);
            if (!error && !node->draft && !is_writer(info)) error = all.files.prepare_reading(lock, node, user);
            if (error) return error;
            NodePtr now = all.core.find(id);
            // A snapshot made during this open is recent enough to read.
            if (now != node && !(now && now->successor && now->opens && !is_writer(info))) return MOVED;
            if (now->is_given_back) return ESTALE;
            begin(*now, info);
            return 0;
        });
        if (is_open) answer_open(request, id, info, user);
    }

    static void release(fuse_req_t request, fuse_ino_t id, fuse_file_info *info) {
        FuseOps &all = self(request);
        if (NodePtr node = all.find(id)) all.locks.release(current(node), std::nullopt, info->fh);
        all.end(id, info);
        fuse_reply_err(request, 0);
    }

    static void read(fuse_req_t request, fuse_ino_t id, size_t size, off_t offset, fuse_file_info *info) {
        thread_local std::string bytes;
        bool is_read = attempt(request, id, [&](FuseOps &all, const NodePtr &node) {
            if (node->draft) return all.drafts.read(node, uint64_t(offset), size, bytes);
            if (node->successor) return all.snapshots.read(node, opener(info), uint64_t(offset), size, bytes);
            return all.files.read(node, id, opener(info), uint64_t(offset), size, bytes);
        });
        if (!is_read) return;
        self(request).core.counters.read_bytes += bytes.size();
        fuse_reply_buf(request, bytes.data(), bytes.size());
    }

    static void write(fuse_req_t request, fuse_ino_t id, const char *bytes, size_t size, off_t offset,
                      fuse_file_info *info) {
        // The kernel appends at the length that it knows, which another host may have changed.
        std::optional<uint64_t> place;
        if (info->writepage || !(info->flags & O_APPEND)) place = uint64_t(offset);
        bool is_written = attempt(request, id, [&](FuseOps &all, const NodePtr &node) {
            if (node->draft) return all.drafts.write(node, place, {bytes, size});
            if (all.locks.is_lost(node)) return EIO;
            int error = place ? 0 : all.names.getattr(node, opener(info));
            if (!error) error = all.drafts.take(node, opener(info));
            return error == THROUGH ? all.files.write(node, opener(info), place, {bytes, size}) : error;
        });
        if (is_written) fuse_reply_write(request, size);
    }

    // Every open file reports a failed write, until its fsync has done so. A close does not count, because a child
    // process closes its inherited descriptors without looking at the result.
    int save(const NodePtr &node, OpenFile &file, bool is_fsync) {
        int error = node->draft ? drafts.flush(node) : files.flush(node);
        std::lock_guard lock(core.mutex);
        if (error == MOVED || error == EINTR || file.reported_failures == node->failed_writes) return error;
        if (is_fsync) file.reported_failures = node->failed_writes;
        return node->write_error;
    }

    // Each close of a descriptor. It also ends the locks that the process has on the file.
    static void flush(fuse_req_t request, fuse_ino_t id, fuse_file_info *info) {
        answer(request, id, [&](FuseOps &all, const NodePtr &node) {
            int error = opener(info).may_change ? all.save(node, opener(info), false) : 0;
            all.locks.release(current(node), info->lock_owner, 0);
            return error;
        });
    }

    static void fsync(fuse_req_t request, fuse_ino_t id, int, fuse_file_info *info) {
        answer(request, id, [&](FuseOps &all, const NodePtr &node) { return all.save(node, opener(info), true); });
    }

    // -- directories -----------------------------------------------------------------------------

    static void opendir(fuse_req_t request, fuse_ino_t id, fuse_file_info *info) {
        User user = who(request);
        bool is_open = attempt(request, id, [&](FuseOps &all, const NodePtr &node) {
            if (int error = all.listings.list(node, user)) return error;
            all.listings.prefetch(node, user);
            std::lock_guard lock(all.core.mutex);
            if (!node->directory) return MOVED;  // `sweep` has just dropped it
            begin(*node, info);
            // Names with a short life are renewed faster by one listing than one by one.
            info->cache_readdir = !all.core.settings.has_change_stream;
            return 0;
        });
        if (is_open) answer_open(request, id, info, user);
    }

    static void readdirplus(fuse_req_t request, fuse_ino_t id, size_t size, off_t offset, fuse_file_info *) {
        self(request).answer_names(request, id, size, uint64_t(offset), true);
    }

    static void readdir(fuse_req_t request, fuse_ino_t id, size_t size, off_t offset, fuse_file_info *) {
        self(request).answer_names(request, id, size, uint64_t(offset), false);
    }

    void answer_names(fuse_req_t request, fuse_ino_t id, size_t size, uint64_t offset, bool with_attributes) {
        NodePtr node = find(id);
        if (!node) return void(fuse_reply_err(request, ESTALE));
        std::string bytes(size, '\0');
        size_t used = 0;
        std::vector<uint64_t> reported;
        auto add = [&](const char *name, const fuse_entry_param &entry, uint64_t next) {
            char *at = bytes.data() + used;
            size_t needed = with_attributes
                                ? fuse_add_direntry_plus(request, at, size - used, name, &entry, off_t(next))
                                : fuse_add_direntry(request, at, size - used, name, &entry.attr, off_t(next));
            if (needed > size - used) return false;
            used += needed;
            return true;
        };
        std::unique_lock lock(core.mutex);
        if (node->pages == Inode::DROPPED) node->pages = Inode::CURRENT;
        fuse_entry_param dots{};
        dots.attr = stat_of(node->attr);
        bool has_room = (offset >= 1 || add(".", dots, 1)) && (offset >= 2 || add("..", dots, 2));
        if (Directory *directory = has_room ? node->directory.get() : nullptr) {
            double until_s = core.until_s(directory->check);
            auto at = directory->entries.lower_bound(std::max(offset + 1, Directory::FIRST_PLACE));
            for (; at != directory->entries.end(); ++at) {
                const Entry &found = at->second;
                fuse_entry_param entry{};
                entry.attr.st_ino = found.fileid;
                if (found.node && found.node->asked_s) entry = entry_of({found.node, until_s});
                if (!add(found.name.c_str(), entry, at->first)) break;
                if (!with_attributes || !entry.ino) continue;
                introduce(found.node);
                reported.push_back(entry.ino);
            }
        }
        lock.unlock();
        if (fuse_reply_buf(request, bytes.data(), used) == -ENOENT)
            for (uint64_t each : reported) forget(each, 1);
    }

    // -- locks -----------------------------------------------------------------------------------

    static void getlk(fuse_req_t request, fuse_ino_t id, fuse_file_info *info, struct flock *range) {
        bool is_known = attempt(request, id, [&](FuseOps &all, const NodePtr &node) {
            if (node->draft) return all.drafts.deliver(node) == MOVED ? MOVED : ENOLCK;
            return all.locks.test(current(node), {opener(info), info->lock_owner, info->fh}, *range);
        });
        if (is_known) fuse_reply_lock(request, range);
    }

    static void setlk(fuse_req_t request, fuse_ino_t id, fuse_file_info *info, struct flock *range, int waits) {
        answer(request, id, [&](FuseOps &all, const NodePtr &node) {
            bool is_unlock = range->l_type == F_UNLCK;
            if (node->draft) return is_unlock ? 0 : all.drafts.deliver(node) == MOVED ? MOVED : ENOLCK;
            if (int error = is_unlock ? 0 : all.make_live(node, id)) return error;
            auto keep_waiting = [&] { return !fuse_req_interrupted(request); };
            int error = all.locks.set(current(node), {opener(info), info->lock_owner, info->fh}, *range,
                                      waits ? std::function<bool()>(keep_waiting) : nullptr);
            if (!error && !is_unlock) fuse_lowlevel_notify_inval_inode(all.session, id, 0, 0);  // pages, too
            return error;
        });
    }

    // As on a kernel's NFS mount, this is a lock on all bytes.
    static void flock(fuse_req_t request, fuse_ino_t id, fuse_file_info *info, int action) {
        struct flock range{};
        range.l_type = action & LOCK_UN ? F_UNLCK : action & LOCK_EX ? F_WRLCK : F_RDLCK;
        setlk(request, id, info, &range, !(action & LOCK_NB));
    }

    // A program that locks expects the present content, and other hosts expect its writes in the same file.
    int make_live(const NodePtr &node, fuse_ino_t id) {
        std::lock_guard lock(core.mutex);
        if (node->id != id) return MOVED;
        node->is_live = node->is_written_through = true;
        return 0;
    }

    // -- the rest --------------------------------------------------------------------------------

    static void statfs(fuse_req_t request, fuse_ino_t) {
        struct statvfs found{};
        bool is_known = attempt(request, Core::ROOT, [&](FuseOps &all, const NodePtr &root) {
            int error = all.core.source->statfs(who(request), root->handle, found, WaitPolicy::UNLESS_CUT);
            std::lock_guard lock(all.core.mutex);
            if (!error) all.space_ = found;
            found = all.space_;
            return error == EHOSTDOWN ? 0 : error;  // `df` must not hang during a WAN outage
        });
        if (is_known) fuse_reply_statfs(request, &found);
    }

    static void init(void *, fuse_conn_info *connection) {
        // The kernel is to truncate by setattr, not as a part of open.
        connection->want &= ~unsigned(FUSE_CAP_ATOMIC_O_TRUNC | FUSE_CAP_READDIRPLUS_AUTO);
        connection->want |= connection->capable & (FUSE_CAP_READDIRPLUS | FUSE_CAP_AUTO_INVAL_DATA);
        connection->max_background = 128;
        connection->max_readahead = 1 << 20;
    }

    struct statvfs space_{};
};

}  // namespace ctdbpy_cache

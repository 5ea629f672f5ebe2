// SPDX-License-Identifier: GPL-3.0-or-later
// File operations with --write-back. Each changed file is a draft: a whole copy in the journal.
//
// Calls that the journal cannot take return THROUGH. The caller then sends them straight to the main site.
#pragma once

#include "writeback_queue.hpp"
#include "file_ops.hpp"

namespace ctdbpy_cache {

constexpr int THROUGH = -1;

class WritebackOps {
  public:
    WritebackOps(Core &core, Journal &journal, WritebackQueue &backlog, NamespaceOps &names, FileOps &files)
        : core_(core), journal_(journal), backlog_(backlog), names_(names), files_(files) {}

    int create(const NodePtr &parent, const std::string &name, const User &who, mode_t mode, LookupResult &found) {
        ContentPtr content = accepts() && core_.store.reserve_free_space(0) ? journal_.content() : nullptr;
        if (!content || content->open(O_WRONLY | O_CREAT).error) return through(parent, name);
        std::unique_lock lock(core_.mutex);
        Attr attr;
        attr.type = attr.nlink = 1;
        attr.mode = mode & 07777;
        attr.uid = who.uid;
        attr.gid = parent->attr.mode & S_ISGID ? parent->attr.gid : who.gid;
        attr.fileid = std::stoull(content->name, nullptr, 16) >> 2 | 1ull << 62;
        attr.atime = attr.mtime = attr.ctime = time_now();
        found = {backlog_.new_draft(content, attr, who, false), 0};
        found.node->draft->dirty_s = now_s();
        lock.unlock();
        return backlog_.add({parent, name, {}}, found.node, nullptr);
    }

    // Makes a draft of a file of the main site, with at most `size` of its bytes. Returns MOVED if that is done.
    int take(const NodePtr &node, const User &who, uint64_t size = UINT64_MAX) {
        if (!accepts()) return THROUGH;
        std::unique_lock lock(core_.mutex);
        WritebackQueue::Name name{node->parent.lock(), node->name, {node->handle, node->attr}};
        Attr attr = node->attr;
        attr.size = std::min(attr.size, size);
        uint64_t id = node->id;
        if (!node->lookups) return MOVED;  // another thread was faster
        LookupResult found;
        bool is_named = name.parent && names_.find(name.parent, name.name, found) && found.node == node;
        bool can = is_named && attr.size <= TAKEN_MAX && can_replace(*node, *name.parent, who);
        lock.unlock();
        ContentPtr content = can ? journal_.content() : nullptr;
        int error = !can || journal_.grow(*content, attr.size) ? THROUGH : fill(*content, node, id, who, attr.size);
        lock.lock();
        if (error == THROUGH && node->opens) node->is_written_through = true;
        if (error) return error;
        NodePtr draft = backlog_.new_draft(content, attr, who, true);
        draft->draft->dirty_s = now_s();
        lock.unlock();
        backlog_.add(name, draft, node);
        return MOVED;
    }

    int read(const NodePtr &node, uint64_t offset, size_t size, std::string &bytes) {
        std::lock_guard lock(node->draft->mutex);
        if (!node->draft->content) return MOVED;
        uint64_t length = attr_of(*node).size;
        return node->draft->content->open().read(offset, std::min<uint64_t>(size, length - std::min(offset, length)),
                                                 bytes);
    }

    // Without a place, it appends.
    int write(const NodePtr &node, std::optional<uint64_t> place, std::string_view bytes) {
        Draft &draft = *node->draft;
        std::lock_guard lock(draft.mutex);
        if (!draft.content) return MOVED;
        uint64_t old = attr_of(*node).size, offset = place.value_or(old), size = std::max(old, offset + bytes.size());
        int error = offset < draft.sealed ? unseal(draft, old) : 0;
        if (!error) error = offset > old ? resize(draft, old, size) : journal_.grow(*draft.content, size);
        if (!error) error = draft.content->open(O_WRONLY).write(offset, bytes);
        if (error) return error;
        if (!draft.dirty_s) draft.dirty_s = now_s();
        std::lock_guard core_lock(core_.mutex);
        node->attr.size = node->attr.used = size;
        node->attr.mtime = node->attr.ctime = time_now();
        core_.count(*node, &Traffic::written, bytes.size());
        return 0;
    }

    int setattr(const NodePtr &node, const User &who, const NewAttr &wanted) {
        if (!node->draft) {
            // A directory may lose the permission that deliveries need, and they would change its times again.
            if (attr_of(*node).is_directory()) return through(node, "");
            return wanted.size ? take(node, who, *wanted.size) : THROUGH;
        }
        Draft &draft = *node->draft;
        std::lock_guard lock(draft.mutex);
        if (!draft.content) return MOVED;
        if (int error = wanted.size ? resize(draft, attr_of(*node).size, *wanted.size) : 0) return error;
        if (!draft.dirty_s) draft.dirty_s = now_s();
        if (wanted.uid || wanted.gid) {
            draft.sets_owner = true;
            draft.who = who;
        }
        std::unique_lock core_lock(core_.mutex);
        Attr &attr = node->attr;
        attr.ctime = time_now();
        attr.mode = wanted.mode.value_or(attr.mode);
        attr.uid = wanted.uid.value_or(attr.uid);
        attr.gid = wanted.gid.value_or(attr.gid);
        attr.size = attr.used = wanted.size.value_or(attr.size);
        if (wanted.set_atime) attr.atime = wanted.set_atime == NewAttr::GIVEN ? wanted.atime : attr.ctime;
        if (wanted.set_mtime || wanted.size)
            attr.mtime = wanted.set_mtime == NewAttr::GIVEN ? wanted.mtime : attr.ctime;
        if (node->writers) return 0;  // saved when they close it
        core_lock.unlock();
        return seal(node, std::nullopt);
    }

    // When it returns 0, the draft survives a power loss as it is now.
    int flush(const NodePtr &node) {
        std::lock_guard lock(node->draft->mutex);
        if (!node->draft->content) return MOVED;
        return node->draft->dirty_s ? seal(node, std::nullopt) : 0;
    }

    int remove(const NodePtr &parent, const std::string &name, const User &who) {
        WritebackQueue::Name where{parent, name, {}};
        NodePtr node;
        if (int error = find(where, who, node)) return error;
        if (!node) return ENOENT;
        return node->draft || (accepts() && can_lose_name(*node)) ? backlog_.remove(where, who) : THROUGH;
    }

    int rename(const NodePtr &parent, const std::string &name, const NodePtr &new_parent, const std::string &new_name,
               const User &who) {
        WritebackQueue::Name from{parent, name, {}}, to{new_parent, new_name, {}};
        NodePtr node, replaced;
        if (int error = find(from, who, node)) return error == THROUGH ? through(new_parent, new_name) : error;
        int error = find(to, who, replaced);
        if (error > 0) return error;
        if (node && node->draft && !error && (!replaced || replaced->draft || can_lose_name(*replaced))) {
            std::lock_guard lock(node->draft->mutex);
            if (!node->draft->content) return MOVED;
            // It is delivered in its writer's name, who may have no right where another user moves it.
            if (node->draft->who.uid == who.uid) return seal(node, to);
        }
        // Renaming at the main site is cheaper than a copy, as long as the main site answers.
        if (node && !node->draft && core_.source->is_cut() && (error = take(node, who)) != THROUGH) return error;
        if (replaced && (error = backlog_.drain(replaced, ""))) return error;
        error = backlog_.drain(parent, name);
        return error ? error : through(new_parent, new_name);
    }

    int rmdir(const NodePtr &parent, const std::string &name) {
        std::unique_lock lock(core_.mutex);
        LookupResult found;
        if (!names_.find(parent, name, found) || !found.node) return THROUGH;
        for (const auto &[inner, node] : found.node->pending)
            if (node) return ENOTEMPTY;
        lock.unlock();
        return through(found.node, "");
    }

    // Waits until the main site has a draft, for a call that needs the real file. Returns MOVED then.
    int deliver(const NodePtr &node) {
        if (int error = flush(node)) return error;
        std::unique_lock lock(core_.mutex);
        NodePtr parent = node->parent.lock();
        std::string name = node->name;
        if (!parent || !node->attr.nlink) return ENOENT;
        lock.unlock();
        int error = backlog_.drain(parent, name);
        return error ? error : MOVED;
    }

    // Saves the drafts that programs have left open and unsaved for this long.
    void tick(double age_s) {
        for (const NodePtr &node : backlog_.unsaved(age_s)) flush(node);
    }

  private:
    static constexpr uint64_t TAKEN_MAX = 16 << 20;  // a larger file would cross the WAN twice for one changed byte
    static constexpr size_t BLOCK = 1 << 20;

    bool accepts() { return core_.settings.writes_back && !backlog_.is_full(); }

    int through(const NodePtr &parent, const std::string &name) {
        int error = backlog_.drain(parent, name);
        return error ? error : THROUGH;
    }

    Attr attr_of(const Node &node) {
        std::lock_guard lock(core_.mutex);
        return node.attr;
    }

    bool can_lose_name(const Node &node) {
        std::lock_guard lock(core_.mutex);
        return is_plain(node) && !node.writers && (!node.opens || is_cached(node));
    }

    static bool is_plain(const Node &node) { return node.attr.is_file() && node.attr.nlink == 1 && !node.is_busy(); }

    // Then its readers can go on when the main site no longer has it.
    static bool is_cached(const Node &node) {
        if (node.is_live) return false;
        return !node.attr.size || (node.data && !Chunks::lacks(*node.data, 0, node.data->states.size() - 1));
    }

    // Delivery makes a new file. That must not cut a hard link or change the owner, and the directory must allow it.
    static bool can_replace(const Node &node, const Node &parent, const User &who) {
        auto is_member = [&](uint32_t gid) { return gid == who.gid || std::ranges::count(who.groups, gid); };
        if (!is_plain(node) || node.is_written_through || node.hidden) return false;
        uint32_t bit = parent.attr.uid == who.uid ? S_IWUSR : is_member(parent.attr.gid) ? S_IWGRP : S_IWOTH;
        return node.attr.uid == who.uid && (!who.uid || (is_member(node.attr.gid) && parent.attr.mode & bit));
    }

    // Finds what a name stands for. The kernel has just looked it up, and the program acts on that answer.
    int find(WritebackQueue::Name &name, const User &who, NodePtr &node) {
        std::unique_lock lock(core_.mutex);
        if (!core_.settings.writes_back && !name.parent->pending.count(name.name)) return THROUGH;
        LookupResult found;
        if (!names_.find(name.parent, name.name, found)) {
            lock.unlock();
            if (int error = names_.lookup(name.parent, name.name, who, found)) return error;
            lock.lock();
        }
        node = found.node;
        if (node && !node->draft) name.base = {node->handle, node->attr};
        return 0;
    }

    int fill(const Content &content, const NodePtr &node, uint64_t id, const User &who, uint64_t size) {
        Descriptor file = content.open(O_WRONLY | O_CREAT);
        std::string bytes;
        for (uint64_t at = 0; at < size; at += BLOCK) {
            if (int error = files_.read(node, id, who, at, std::min<uint64_t>(BLOCK, size - at), bytes)) return error;
            if (file.write(at, bytes)) return THROUGH;
        }
        return file.error ? THROUGH : 0;
    }

    // The following are called with the draft's lock held.

    int seal(const NodePtr &node, const std::optional<WritebackQueue::Name> &to) {
        int error = node->draft->dirty_s ? journal_.sync(*node->draft->content) : 0;
        if (!error) error = backlog_.save(node, to);
        if (!error) node->draft->dirty_s = 0;
        return error;
    }

    // Gives the draft a copy of its first `size` bytes, because the saved version has to stay as it is.
    int unseal(Draft &draft, uint64_t size) {
        ContentPtr copy = journal_.content();
        Descriptor from = draft.content->open(), to = copy->open(O_WRONLY | O_CREAT);
        int error = to.error ? to.error : journal_.grow(*copy, size);
        std::string bytes;
        for (uint64_t at = 0; !error && at < size; at += BLOCK) {
            error = from.read(at, std::min<uint64_t>(BLOCK, size - at), bytes);
            if (!error) error = to.write(at, bytes);
        }
        if (error) return error;
        draft.content = copy;
        draft.sealed = 0;
        return 0;
    }

    int resize(Draft &draft, uint64_t old, uint64_t size) {
        if (size < draft.sealed) return unseal(draft, size);
        if (int error = journal_.grow(*draft.content, size)) return error;
        // A crash or a failed write may have left bytes behind the end.
        const char *path = draft.content->path.c_str();
        return truncate(path, off_t(old)) || truncate(path, off_t(size)) ? errno : 0;
    }

    Core &core_;
    Journal &journal_;
    WritebackQueue &backlog_;
    NamespaceOps &names_;
    FileOps &files_;
};

}  // namespace ctdbpy_cache

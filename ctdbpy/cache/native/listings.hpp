// SPDX-License-Identifier: GPL-3.0-or-later
// Whole directories: read ahead of the program that walks them, and kept on disk for offline use.
#pragma once

#include "core.hpp"

namespace ctdbpy_cache {

class Listings {
  public:
    explicit Listings(Core &core) : core_(core) {}

    // Makes sure that a directory is known as a whole. Returns 0 also for an old listing while the WAN link is down.
    // `is_forced`: asks although the listing is trusted. With UNLESS_CUT it does not wait for a WAN link that is down
    // even if nothing is known.
    int list(const NodePtr &node, const User &who, WaitPolicy policy = WaitPolicy::NEEDED, bool is_forced = false) {
        double began_s = now_s();
        std::unique_lock lock(core_.mutex);
        while (true) {
            if ((!is_forced && is_fresh(*node)) || (node->directory && node->directory->listed_s >= began_s)) return 0;
            if (!node->is_listing) {
                int error = read(lock, node, who, is_forced);
                if (error != EHOSTDOWN) return error;
                if (node->directory || recall(node)) {
                    core_.counters.stale_answers++;
                    return 0;
                }
                if (policy == WaitPolicy::UNLESS_CUT || core_.settings.fails_when_cut) return error;
            }
            do {
                if (core_.wait(lock)) return EINTR;
            } while (!node->directory && policy == WaitPolicy::NEEDED && !core_.settings.fails_when_cut &&
                     core_.source->is_cut() && !core_.store.listing(node->handle));
        }
    }

    // Asks for the directories that a program may open next: those below this one, and the ones beside it.
    void prefetch(const NodePtr &node, const User &who) {
        std::vector<NodePtr> next;
        {
            std::lock_guard lock(core_.mutex);
            collect(*node, Directory::FIRST_PLACE, AHEAD, 1, next);
            if (NodePtr parent = node->parent.lock()) collect(*parent, node->place + 1, AHEAD / 4, 1, next);
        }
        for (const NodePtr &each : next) ask_ahead(each, who, 1);
    }

    // Writes the listings that have changed to the disk.
    void save() {
        std::unique_lock lock(core_.mutex);
        for (const NodePtr &node : std::exchange(core_.unsaved, {})) {
            if (!node->directory || node->directory->entries.size() > KEPT_MAX) continue;
            std::string packed = pack(*node->directory);
            lock.unlock();
            core_.store.set_listing(node->handle, packed);
            lock.lock();
        }
    }

    // The following are called with the lock held.

    bool is_fresh(const Node &node) { return node.directory && core_.trusts(node.directory->check); }

    // Reads an unknown directory in the background, unless it is large. If only a few others lie beside it, they
    // follow: a program that uses one folder of a mailbox or a spool soon uses the next.
    void list_later(const NodePtr &node, const User &who) {
        if (node->directory || node->attr.size > AHEAD_BYTES_MAX || node->ahead_s) return;
        node->ahead_s = now_s();
        if (core_.readers.waiting() > AHEAD_WAITING_MAX) return;
        core_.readers.add([this, node, who] {
            if (list(node, who, WaitPolicy::UNLESS_CUT)) return;
            std::lock_guard lock(core_.mutex);
            NodePtr parent = node->parent.lock();
            if (!parent || !parent->directory || parent->directory->entries.size() > BESIDE_MAX) return;
            std::vector<NodePtr> next;
            collect(*parent, Directory::FIRST_PLACE, BESIDE_MAX, 0, next);
            for (const NodePtr &each : next) ask_ahead(each, who, 0);
        });
    }

    // Makes the listing, if there is one, show this node under the name. Without a node the name is removed.
    void show(const NodePtr &parent, const std::string &name, const NodePtr &node) {
        if (node) {
            node->parent = parent;
            node->name = name;
        }
        Directory *directory = parent->directory.get();
        if (!directory) return;
        Entry *entry = directory->find(name);
        if (node ? entry && entry->node == node : !entry) return;
        parent->outdate_pages();
        core_.unsaved.insert(parent);
        if (!node) return directory->erase(name);
        directory->put(name, node->attr.fileid, node);
        node->place = directory->places[name];
    }

  private:
    static constexpr size_t MANY = 2000, KEPT_MAX = 20'000, AHEAD = 256, AHEAD_WAITING_MAX = 2000, BESIDE_MAX = 16;
    static constexpr uint64_t AHEAD_BYTES_MAX = 256 << 10;  // some thousand names

    // Asks the server, and releases the lock meanwhile. A large directory is read again only if its times have changed.
    int read(std::unique_lock<std::mutex> &lock, const NodePtr &node, const User &who, bool is_forced) {
        if (core_.source->is_cut()) return EHOSTDOWN;
        node->is_listing = true;
        std::optional<Version> known;
        if (!is_forced && node->directory && node->directory->entries.size() > MANY) known = node->directory->version;
        lock.unlock();
        double asked_s = now_s();
        std::vector<ListedEntry> listed;
        std::optional<Attr> attr;
        int error = known ? core_.source->getattr(who, node->handle, attr.emplace(), WaitPolicy::UNLESS_CUT) : 0;
        bool is_same = known && attr->version() == known;
        if (!error && !is_same) error = core_.source->list(who, node->handle, listed, attr, WaitPolicy::UNLESS_CUT);
        lock.lock();
        node->is_listing = false;
        node->misses = 0;
        core_.changed.notify_all();
        if (error == ESTALE) core_.invalidate_name(*node);
        if (error) return error;
        if (!is_same) merge(node, listed, asked_s);
        if (attr) core_.note(*node, *attr, asked_s);
        Directory &directory = *node->directory;
        directory.reader = who;
        directory.version = attr && node->changed_here_s < asked_s ? std::optional(attr->version()) : std::nullopt;
        directory.listed_s = asked_s;
        directory.check = core_.freshness_of(*node, asked_s);
        return 0;
    }

    // Takes a listing. Names that were learned after it was asked for, and those of the journal, stay as they are.
    void merge(const NodePtr &node, const std::vector<ListedEntry> &listed, double asked_s) {
        if (!node->directory) {
            node->directory = std::make_unique<Directory>();
            node->outdate_pages();
            core_.unsaved.insert(node);
        }
        std::erase_if(node->asked, [&](const auto &each) { return each.second.learned_s < asked_s; });
        auto stays = [&](const std::string &name) { return node->asked.count(name) || node->pending.count(name); };
        Directory &directory = *node->directory;
        directory.round++;
        for (const ListedEntry &each : listed) {
            if (stays(each.name) || (!core_.own_prefix.empty() && each.name.starts_with(core_.own_prefix))) continue;
            NodePtr child = each.handle.empty() ? nullptr : core_.node_of(each.handle);
            if (child && each.attr) core_.note(*child, *each.attr, asked_s);
            if (child)
                show(node, each.name, child);
            else
                node->outdate_pages();
            directory.put(each.name, each.fileid, child).round = directory.round;
        }
        std::vector<std::string> gone;
        for (const auto &[place, entry] : directory.entries)
            if (entry.round != directory.round && !stays(entry.name)) gone.push_back(entry.name);
        for (const std::string &name : gone) show(node, name, nullptr);
        for (const auto &[name, asked] : node->asked)
            if (!node->pending.count(name)) show(node, name, asked.node);
        for (const auto &[name, child] : node->pending) show(node, name, child);
    }

    void collect(Node &node, uint64_t place, size_t count, int depth, std::vector<NodePtr> &next) {
        if (!node.directory) return;
        double now = now_s();
        for (auto at = node.directory->entries.lower_bound(place); at != node.directory->entries.end() && count; ++at) {
            const NodePtr &child = at->second.node;
            if (!child || !child->attr.is_directory() || child->attr.size > AHEAD_BYTES_MAX) continue;
            count--;
            bool was_asked = child->ahead_s && child->ahead_depth >= depth;
            if (was_asked && (child->is_listing || is_fresh(*child))) continue;
            child->ahead_s = now;
            child->ahead_depth = depth;
            next.push_back(child);
        }
    }

    void ask_ahead(const NodePtr &node, const User &who, int depth) {
        if (core_.readers.waiting() > AHEAD_WAITING_MAX) return;
        core_.readers.add([this, node, who, depth] {
            if (list(node, who, WaitPolicy::UNLESS_CUT) || !depth) return;
            std::vector<NodePtr> next;
            {
                std::lock_guard lock(core_.mutex);
                collect(*node, Directory::FIRST_PLACE, AHEAD, depth - 1, next);
            }
            for (const NodePtr &each : next) ask_ahead(each, who, depth - 1);
        });
    }

    // A listing as it is kept on disk.
    static std::string pack(const Directory &directory) {
        Writer writer;
        for (const auto &[place, entry] : directory.entries) {
            if (!entry.node || !entry.node->asked_s || entry.node->draft) continue;
            writer.opaque(entry.name).opaque(entry.node->handle);
            writer.fixed(std::string_view(reinterpret_cast<const char *>(&entry.node->attr), sizeof(Attr)));
        }
        return writer.bytes;
    }

    // Takes a directory from the disk while the server cannot be asked. Its age is unknown, so it is not trusted.
    bool recall(const NodePtr &node) {
        std::optional<std::string> packed = core_.store.listing(node->handle);
        if (!packed) return false;
        std::vector<ListedEntry> listed;
        for (Reader reader(*packed); reader.left();) {
            ListedEntry each;
            each.name = reader.opaque(Source::NAME_MAX_BYTES);
            each.handle = reader.opaque(Source::HANDLE_MAX);
            reader.fixed(sizeof(Attr)).copy(reinterpret_cast<char *>(&each.attr.emplace()), sizeof(Attr));
            each.fileid = each.attr->fileid;
            if (reader.is_whole()) listed.push_back(std::move(each));
        }
        merge(node, listed, Core::LONG_AGO_S);
        return true;
    }

    Core &core_;
};

}  // namespace ctdbpy_cache

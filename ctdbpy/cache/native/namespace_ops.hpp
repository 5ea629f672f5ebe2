// SPDX-License-Identifier: GPL-3.0-or-later
// Names and attributes: looked up in what is known, and changed at the main site.
#pragma once

#include "listings.hpp"

namespace ctdbpy_cache {

class NamespaceOps {
  public:
    NamespaceOps(Core &core, Listings &listings) : core_(core), listings_(listings) {}

    // Whether the answer is known and trusted. Then it is in `found`.
    bool recall(const NodePtr &parent, const std::string &name, LookupResult &found) {
        std::lock_guard lock(core_.mutex);
        return find(parent, name, found) && found.name_until_s > now_s() && (!found.node || is_fresh(*found.node));
    }

    // Returns 0 also if the name does not exist.
    int lookup(const NodePtr &parent, const std::string &name, const User &who, LookupResult &found) {
        if (recall(parent, name, found)) return 0;
        std::unique_lock lock(core_.mutex);
        // The whole directory is read as soon as single queries have cost as much.
        size_t names = parent->directory ? parent->directory->entries.size() : parent->attr.size / BYTES_A_NAME;
        bool is_outdated = parent->directory && !listings_.is_fresh(*parent);
        bool is_cheap = names <= Core::FEW_NAMES && (is_outdated || (!parent->directory && parent->is_listing));
        bool is_worthwhile = is_cheap || ++parent->misses > 2 + names / Core::FEW_NAMES;
        if (!is_worthwhile) listings_.list_later(parent, who);
        lock.unlock();
        if (is_worthwhile) {
            if (listings_.list(parent, who, WaitPolicy::UNLESS_CUT, !is_cheap) == EINTR) return EINTR;
            if (recall(parent, name, found)) return 0;
        }
        int error = ask(parent, name, who, found, WaitPolicy::UNLESS_CUT);
        if (error != EHOSTDOWN) return error;
        listings_.list(parent, who, WaitPolicy::UNLESS_CUT);  // from the disk
        lock.lock();
        if (find(parent, name, found)) {
            core_.counters.stale_answers++;
            return 0;
        }
        lock.unlock();
        return ask(parent, name, who, found, WaitPolicy::NEEDED);
    }

    // Makes sure that the node's attributes can be trusted, unless the WAN link is down.
    int getattr(const NodePtr &node, const User &who) {
        std::unique_lock lock(core_.mutex);
        if (is_fresh(*node)) return 0;
        bool is_known = node->asked_s != 0;
        lock.unlock();
        double asked_s = now_s();
        Attr attr;
        int error =
            core_.source->getattr(who, node->handle, attr, is_known ? WaitPolicy::UNLESS_CUT : WaitPolicy::NEEDED);
        lock.lock();
        if (!error) core_.note(*node, attr, asked_s);
        if (error == ESTALE) core_.invalidate_name(*node);
        if (error != EHOSTDOWN || !is_known) return error;
        core_.counters.stale_answers++;
        return 0;
    }

    // Whether anything is known of the name, however old. Called with the lock held.
    bool find(const NodePtr &parent, const std::string &name, LookupResult &found) {
        if (auto pending = parent->pending.find(name); pending != parent->pending.end()) {
            found = {pending->second, now_s() + 0.1};
        } else if (auto asked = parent->asked.find(name); asked != parent->asked.end()) {
            found = {asked->second.node, core_.until_s(asked->second.check)};
        } else {
            if (!parent->directory) return false;
            Entry *entry = parent->directory->find(name);
            if (entry && (!entry->node || !entry->node->asked_s)) return false;
            found = {entry ? entry->node : nullptr, core_.until_s(parent->directory->check)};
        }
        return true;
    }

    // Notes what a name stands for, by a query or a change begun at `asked_s`. Called with the lock held.
    void learn(const NodePtr &parent, const std::string &name, const NodePtr &node, double asked_s) {
        if (parent->pending.count(name)) return;
        if (parent->asked.size() >= ASKED_MAX && !parent->is_listing)
            std::erase_if(parent->asked,
                          [](const auto &each) { return !each.second.node || !each.second.node->opens; });
        Freshness check = core_.freshness_of(*parent, asked_s);
        if (!check.asked_s && parent->directory) parent->directory->check = {};
        parent->asked[name] = {node, check, now_s()};
        listings_.show(parent, name, node);
    }

    // `flags` as in open(2): O_EXCL and O_TRUNC count.
    int create(const NodePtr &parent, const std::string &name, const User &who, mode_t mode, int flags,
               LookupResult &found) {
        bool is_exclusive = flags & O_EXCL;
        std::optional<uint64_t> verifier;
        if (is_exclusive) verifier = std::hash<double>()(now_s()) ^ uint64_t(getpid()) << 32 ^ core_.next_id;
        if (verifier) *verifier &= 0x7fffffff7fffffff;  // the server stores it as two times, which may be signed
        NewAttr wanted{.mode = mode & 07777};
        if (flags & O_TRUNC) wanted.size = 0;
        int error = make(parent, name, who, found, wanted, [&](NewEntry &made, Change &change) {
            return core_.source->create(who, parent->handle, name, wanted, verifier, made, change);
        });
        if (error || !is_exclusive) return error;
        wanted.size.reset();
        wanted.set_atime = wanted.set_mtime = NewAttr::NOW;  // the server keeps the verifier there
        return setattr(found.node, who, wanted);
    }

    int mkdir(const NodePtr &parent, const std::string &name, const User &who, mode_t mode, LookupResult &found) {
        NewAttr wanted{.mode = mode & 07777};
        return make(parent, name, who, found, wanted, [&](NewEntry &made, Change &change) {
            return core_.source->mkdir(who, parent->handle, name, wanted, made, change);
        });
    }

    int mknod(const NodePtr &parent, const std::string &name, const User &who, mode_t mode, dev_t device,
              LookupResult &found) {
        if (S_ISREG(mode)) return create(parent, name, who, mode, O_EXCL, found);
        NewAttr wanted{.mode = mode & 07777};
        return make(parent, name, who, found, wanted, [&](NewEntry &made, Change &change) {
            return core_.source->mknod(who, parent->handle, name, mode, device, wanted, made, change);
        });
    }

    int symlink(const NodePtr &parent, const std::string &name, const User &who, const std::string &target,
                LookupResult &found) {
        return make(parent, name, who, found, NewAttr{}, [&](NewEntry &made, Change &change) {
            int error = core_.source->symlink(who, parent->handle, name, target, made, change);
            if (error != EALREADY) return error;
            std::string present;  // programs use links as locks, with the holder as the target
            error = core_.source->lookup(who, parent->handle, name, made);
            if (!error) error = core_.source->readlink(who, made.handle, present);
            return !error && present == target ? 0 : EEXIST;
        });
    }

    int readlink(const NodePtr &node, const User &who, std::string &target) {
        {
            std::lock_guard lock(core_.mutex);
            if (node->target) {  // the target of a link never changes
                target = *node->target;
                return 0;
            }
        }
        std::string fact = "link " + node->handle;
        target = core_.source->is_cut() ? core_.store.fact(fact) : "";
        if (!target.empty()) return 0;
        int error = core_.source->readlink(who, node->handle, target);
        if (!error) core_.store.set_fact(fact, target);
        std::lock_guard lock(core_.mutex);
        if (!error) node->target = std::make_unique<std::string>(target);
        return error;
    }

    int link(const NodePtr &node, const NodePtr &parent, const std::string &name, const User &who,
             LookupResult &found) {
        Change change;
        std::optional<Attr> attr;
        bool was_repeated = false;
        double asked_s = begin_change({parent, node});
        int error = core_.source->link(who, node->handle, parent->handle, name, attr, change, was_repeated);
        if (error == EEXIST && was_repeated && is_same(parent, name, who, *node)) error = 0;
        std::lock_guard lock(core_.mutex);
        core_.note_names(*parent, change, asked_s);
        if (error) return error;
        Change own{{}, attr};
        if (attr && attr->version().has_content_of(node->attr.version())) own.before = node->attr.version();
        core_.note_own(*node, own, asked_s);
        learn(parent, name, node, asked_s);
        found = {node, core_.until_s({asked_s})};
        return 0;
    }

    int remove(const NodePtr &parent, const std::string &name, const User &who, bool is_directory) {
        if (!is_directory) {
            int error = 0;
            if (hide_if_open(parent, name, who, false, error)) return error;
        }
        Change change;
        double asked_s = begin_change({parent});
        int error = core_.source->remove(who, parent->handle, name, is_directory, change);
        std::lock_guard lock(core_.mutex);
        core_.note_names(*parent, change, asked_s);
        if (!error || error == ENOENT) drop_name(parent, name, asked_s);
        return error;
    }

    int rename(const NodePtr &from, const std::string &name, const NodePtr &to, const std::string &new_name,
               const User &who) {
        int error = 0;
        NodePtr node = known(from, name);
        NodePtr replaced = known(to, new_name);
        if (node != replaced) hide_if_open(to, new_name, who, true, error);
        if (error) return error;
        Change from_change, to_change;
        bool was_repeated = false;
        double asked_s = begin_change({from, to, node});
        error = core_.source->rename(who, from->handle, name, to->handle, new_name, from_change, to_change,
                                     was_repeated);
        // The first sending has renamed it, and its answer was lost.
        if (error == ENOENT && was_repeated && node && is_same(to, new_name, who, *node)) error = 0;
        std::lock_guard lock(core_.mutex);
        core_.note_names(*from, from_change, asked_s);
        if (from != to) core_.note_names(*to, to_change, asked_s);
        if (error) return error;
        if (node && node == replaced) return 0;  // two names of one file: both stay
        if (replaced) lose_link(replaced);
        learn(from, name, nullptr, asked_s);
        learn(to, new_name, node, asked_s);
        if (!node) {
            core_.invalidate(*to);
            return 0;
        }
        node->may_touch = true;
        core_.recheck(*node);
        return 0;
    }

    int setattr(const NodePtr &node, const User &who, const NewAttr &wanted) {
        Change change;
        double asked_s = begin_change({node});
        int error = core_.source->setattr(who, node->handle, wanted, change);
        std::lock_guard lock(core_.mutex);
        core_.note_own(*node, change, asked_s);
        if (error == ESTALE) core_.invalidate_name(*node);
        return error;
    }

    // For a file that was removed while a program had it open: its last closer removes it at the server.
    void remove_hidden(const NodePtr &node, const User &who) {
        std::optional<std::pair<NodePtr, std::string>> hidden;
        {
            std::lock_guard lock(core_.mutex);
            hidden.swap(node->hidden);
        }
        if (hidden) remove(hidden->first, hidden->second, who, false);
    }

  private:
    static constexpr size_t BYTES_A_NAME = 24, ASKED_MAX = 10'000;

    bool is_fresh(const Node &node) { return node.draft || node.is_busy() || core_.trusts(node.check); }

    NodePtr known(const NodePtr &parent, const std::string &name) {
        std::lock_guard lock(core_.mutex);
        LookupResult found;
        find(parent, name, found);
        return found.node;
    }

    // Notifications of a change may come before the server's answer does. Returns the time.
    double begin_change(std::initializer_list<NodePtr> nodes) {
        std::lock_guard lock(core_.mutex);
        for (const NodePtr &node : nodes)
            if (node) node->changed_here_s = now_s();
        return now_s();
    }

    void drop_name(const NodePtr &parent, const std::string &name, double asked_s) {
        if (LookupResult found; find(parent, name, found) && found.node) lose_link(found.node);
        learn(parent, name, nullptr, asked_s);
    }

    void lose_link(const NodePtr &node) {
        node->may_touch = true;
        node->check = {};
        if ((node->attr.is_directory() || node->attr.nlink <= 1) && !node->opens)
            core_.maintenance.add([this, node] { core_.store.forget(node->handle); });
    }

    bool is_same(const NodePtr &parent, const std::string &name, const User &who, const Node &node) {
        NewEntry made;
        return core_.source->lookup(who, parent->handle, name, made) == 0 && made.handle == node.handle;
    }

    // Asks the server for one name.
    int ask(const NodePtr &parent, const std::string &name, const User &who, LookupResult &found, WaitPolicy policy) {
        double asked_s = now_s();
        NewEntry made;
        int error = core_.source->lookup(who, parent->handle, name, made, policy);
        if (!error && !made.attr) error = core_.source->getattr(who, made.handle, made.attr.emplace(), policy);
        std::lock_guard lock(core_.mutex);
        if (error == ESTALE) core_.invalidate_name(*parent);
        if (error && error != ENOENT) return error;
        NodePtr node = error ? nullptr : core_.node_of(made.handle);
        if (node) core_.note(*node, *made.attr, asked_s);
        // A program here may have changed the name meanwhile. This answer is good for its own caller, but not kept.
        auto other = parent->asked.find(name);
        bool is_overtaken = other != parent->asked.end() && other->second.learned_s > asked_s;
        is_overtaken |= parent->directory && parent->directory->listed_s > asked_s;
        found = {node, 0};
        if (!is_overtaken) learn(parent, name, node, asked_s);
        if (!is_overtaken || parent->pending.count(name)) find(parent, name, found);
        return 0;
    }

    template <class Action>
    int make(const NodePtr &parent, const std::string &name, const User &who, LookupResult &found,
             const NewAttr &wanted,
             const Action &action) {
        NewEntry made;
        Change change;
        double asked_s = begin_change({parent});
        int error = action(made, change);
        if (error == EALREADY) {
            // The call was repeated, and the name exists. NFS cannot tell who made it, so owner, mode and times decide.
            // The server may map root to another user, and add the parent's set-group-ID bit.
            error = core_.source->lookup(who, parent->handle, name, made);
            bool is_ours = !error && made.attr && (!who.uid || made.attr->uid == who.uid) && made.attr->nlink <= 2 &&
                           (!wanted.mode || (made.attr->mode & 0777) == (*wanted.mode & 0777)) &&
                           made.attr->ctime == made.attr->mtime;
            if (!is_ours) error = EEXIST;
        }
        if (!error && made.handle.empty()) error = core_.source->lookup(who, parent->handle, name, made);
        if (!error && !made.attr) error = core_.source->getattr(who, made.handle, made.attr.emplace());
        std::lock_guard lock(core_.mutex);
        core_.note_names(*parent, change, asked_s);
        if (error == EEXIST) core_.invalidate(*parent);
        if (error == ESTALE) core_.invalidate_name(*parent);
        if (error) return error;
        NodePtr node = core_.node_of(made.handle);
        node->changed_here_s = now_s();
        bool is_empty = made.attr->is_directory() && !node->directory;
        if (is_empty) node->directory = std::make_unique<Directory>();
        core_.note(*node, *made.attr, asked_s);
        learn(parent, name, node, asked_s);
        if (is_empty) {
            node->directory->reader = who;
            node->directory->check = core_.freshness_of(*node, asked_s);
            core_.unsaved.insert(node);
        }
        found = {node, core_.until_s({asked_s})};
        return 0;
    }

    // An open file keeps its content until it is closed: it gets another name now, and is removed later.
    // `keeps_name`: for the target of a rename, which may still fail, and which other hosts must find all the time.
    bool hide_if_open(const NodePtr &parent, const std::string &name, const User &who, bool keeps_name, int &error) {
        NodePtr node = known(parent, name);
        {
            std::lock_guard lock(core_.mutex);
            if (!node || !node->opens || node->hidden || !node->attr.is_file()) return false;
            node->is_live = true;  // its last closer has to find this node, not a snapshot
        }
        char hidden[40];
        snprintf(hidden, sizeof hidden, ".nfs%016llx%08llx", (unsigned long long)node->attr.fileid,
                 (unsigned long long)node->id);
        LookupResult found;
        error = keeps_name ? link(node, parent, hidden, who, found) : EOPNOTSUPP;
        if (error == ESTALE || error == ENOENT) {  // another host has removed it
            error = 0;
            return false;
        }
        if (error && error != EHOSTDOWN && error != EINTR) error = rename(parent, name, parent, hidden, who);
        if (error) return true;
        std::unique_lock lock(core_.mutex);
        node->hidden = {parent, hidden};
        listings_.show(parent, hidden, nullptr);
        bool is_closed = !node->opens;
        lock.unlock();
        if (is_closed) remove_hidden(node, who);
        return true;
    }

    Core &core_;
    Listings &listings_;
};

}  // namespace ctdbpy_cache

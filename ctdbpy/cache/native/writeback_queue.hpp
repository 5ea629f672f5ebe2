// SPDX-License-Identifier: GPL-3.0-or-later
// The write-back queue. A name in the journal is visible to programs at once, delivered in the background, and then
// given back to the cache.
//
// Locks are taken in this order: a draft's, the backlog's, the core's.
#pragma once

#include "chunks.hpp"
#include "writeback_delivery.hpp"
#include "namespace_ops.hpp"

namespace ctdbpy_cache {

// A file as programs here see it while the journal has it. Its attributes are in its node.
struct Draft {
    std::mutex mutex;
    ContentPtr content;   // null when the cache has the file again
    uint64_t sealed = 0;  // so many bytes belong to a row, and must not change
    std::atomic<double> dirty_s = 0;  // since when it differs from its row
    bool sets_owner = false;
    User who;
    std::optional<Key> key;  // none after its name was removed; guarded by the backlog's lock
};

class WritebackQueue {
  public:
    WritebackQueue(Core &core, Journal &journal, Listings &listings, NamespaceOps &names, Chunks &chunks)
        : core_(core), journal_(journal), listings_(listings), names_(names), chunks_(chunks) {}

    // Resumes what an earlier mount has left. Throws runtime_error.
    void open() {
        for (const Row &row : journal_.open()) {
            Pending &pending = pending_[row.key];
            pending.row = row;
            pending.was_tried = true;
            pending.since_s = now_s();
            serial_ = std::max(serial_, row.serial);
            std::lock_guard lock(core_.mutex);
            pending.parent = core_.node_of(row.key.first);
            NodePtr node = row.content ? new_draft(row.content, row.attr, row.who, row.sets_owner) : nullptr;
            if (node) node->draft->sealed = row.attr.size;
            show(pending, node);
        }
    }

    // Called with the core's lock held.
    NodePtr new_draft(const ContentPtr &content, const Attr &attr, const User &who, bool sets_owner) {
        NodePtr node = core_.new_node("");
        node->attr = attr;
        node->asked_s = now_s();
        node->draft = std::make_shared<Draft>();
        node->draft->content = content;
        node->draft->who = who;
        node->draft->sets_owner = sets_owner;
        return node;
    }

    // A name, and the file of the main site that it stands for if the journal does not have it yet.
    struct Name {
        NodePtr parent;
        std::string name;
        RemoteVersion base;
    };

    bool is_full() {
        std::lock_guard lock(mutex_);
        return pending_.size() >= PENDING_MAX;
    }

    // Shows a new draft under a name. `replaced`: the node that it is a copy of, whose open files move to it. Returns
    // MOVED if that node has changed meanwhile.
    int add(const Name &name, const NodePtr &node, const NodePtr &replaced) {
        std::lock_guard lock(mutex_);
        std::lock_guard core_lock(core_.mutex);
        if (replaced) {
            LookupResult found;
            bool is_there = names_.find(name.parent, name.name, found) && found.node == replaced;
            if (!is_there || !name.base.is({replaced->handle, replaced->attr})) return MOVED;
            core_.hand_over(*replaced, node);
            chunks_.save_and_close_later(replaced);
        }
        show(pending_of(name), node);
        return 0;
    }

    // Saves the state of a draft, whose lock is held and whose content is on the disk. `to`: also renames it.
    int save(const NodePtr &node, const std::optional<Name> &to) {
        std::lock_guard lock(mutex_);
        Draft &draft = *node->draft;
        if (!draft.key) return to ? ENOENT : 0;
        std::unique_lock core_lock(core_.mutex);
        Pending &from = pending_.at(*draft.key), &pending = to ? pending_of(*to) : from;
        Row row = pending.row;
        row.attr = node->attr;
        core_lock.unlock();
        row.content = draft.content;
        row.sets_owner = draft.sets_owner;
        row.who = draft.who;
        row.serial = ++serial_;
        Row left = removal(from, draft.who);
        if (int error = to ? journal_.save({row, left}) : journal_.save({row})) return error;
        draft.sealed = std::max(draft.sealed, row.attr.size);
        accept(pending, row);
        if (!to) return 0;
        accept(from, left);
        core_lock.lock();
        show(from, nullptr);
        show(pending, node);
        return 0;
    }

    int remove(const Name &name, const User &who) {
        std::lock_guard lock(mutex_);
        std::unique_lock core_lock(core_.mutex);
        Pending &pending = pending_of(name);
        core_lock.unlock();
        Row row = removal(pending, who);
        if (int error = journal_.save({row})) return error;
        accept(pending, row);
        core_lock.lock();
        show(pending, nullptr);
        return 0;
    }

    // Waits until the main site has this name, or with an empty one all names of the directory. For calls that go
    // straight to the main site, and must not overtake the journal.
    int drain(const NodePtr &parent, const std::string &name) {
        std::unique_lock core_lock(core_.mutex);
        while (name.empty() ? !parent->pending.empty() : parent->pending.count(name)) {
            core_lock.unlock();
            if (int error = expedite(parent->handle, name)) return error;
            tick();
            core_lock.lock();
            if (name.empty() ? parent->pending.empty() : !parent->pending.count(name)) break;
            if (core_.settings.fails_when_cut && core_.source->is_cut()) return EHOSTDOWN;
            if (core_.wait(core_lock)) return EINTR;
        }
        return 0;
    }

    // Drafts that programs have left unsaved for this long, or that a caller of `drain` waits for.
    std::vector<NodePtr> unsaved(double age_s) {
        std::lock_guard lock(mutex_);
        std::vector<NodePtr> found;
        for (const auto &[key, pending] : pending_) {
            double dirty_s = pending.node ? pending.node->draft->dirty_s.load() : 0;
            if (dirty_s && (pending.is_urgent || now_s() - dirty_s >= age_s)) found.push_back(pending.node);
        }
        return found;
    }

    // Starts the deliveries that are due, oldest first, and gives delivered names back.
    void tick() {
        std::lock_guard lock(mutex_);
        for (auto at = pending_.begin(); at != pending_.end();)
            at = give_back(at->second) ? pending_.erase(at) : std::next(at);
        if (core_.source->is_cut()) return;
        std::map<uint64_t, Pending *> waiting;
        for (auto &[key, pending] : pending_)
            if (pending.row.serial) waiting[pending.row.serial] = &pending;
        bool is_behind_content = false;  // a renamed file loses its old name only after it has the new one
        for (auto [serial, pending] : waiting) {
            bool must_wait = !pending->row.content && is_behind_content;
            is_behind_content |= pending->row.content && !pending->error;
            if (pending->is_in_flight) expect_echo(*pending);
            if (must_wait || pending->is_in_flight || pending->due_s > now_s() || uploaders_.waiting() > 64) continue;
            pending->is_in_flight = true;
            uploaders_.add([this, pending = pending] { deliver(*pending); });
        }
    }

    // Delivers for at most this long, and only as long as the main site takes something.
    void finish(double limit_s) {
        for (double end_s = now_s() + limit_s; now_s() < end_s && !core_.source->is_cut();) {
            tick();
            Statistics now = statistics();
            if (now["journal_names"] == now["journal_failing"]) return;
            std::unique_lock core_lock(core_.mutex);
            core_.wait(core_lock);
        }
    }

    void stop() { uploaders_.stop(); }

    Statistics statistics() {
        std::lock_guard lock(mutex_);
        double names = 0, failing = 0, error = 0, age_s = 0;
        for (const auto &[key, pending] : pending_) {
            if (!pending.row.serial) continue;
            names++;
            age_s = std::max(age_s, now_s() - pending.since_s);
            failing += pending.error != 0;
            if (pending.error) error = pending.error;
        }
        return {{"journal_names", names},   {"journal_failing", failing},
                {"journal_errno", error},   {"journal_bytes", double(journal_.bytes())},
                {"journal_age_s", age_s},   {"conflicts", double(journal_.count_conflicts())}};
    }

    std::vector<Conflict> conflicts(bool clears) {
        std::lock_guard lock(mutex_);
        return journal_.conflicts(clears);
    }

  private:
    static constexpr size_t PENDING_MAX = 50'000;
    static constexpr double DELAY_S = 0.5;  // a new file is often renamed or removed at once
    static constexpr double RETRY_S = 5;

    struct Pending {
        Row row;  // without a serial: nothing to deliver
        NodePtr parent, node;
        RemoteVersion delivered;
        bool was_tried = false, is_in_flight = false, is_urgent = false, is_conflict = false;
        double since_s = 0, due_s = 0;
        int error = 0;
    };

    // This and `show` are called with both locks held.
    Pending &pending_of(const Name &name) {
        auto [at, is_new] = pending_.try_emplace({name.parent->handle, name.name});
        Pending &pending = at->second;
        if (!is_new) return pending;
        std::string above = Core::path_of(*name.parent);
        pending.parent = name.parent;
        pending.row.key = at->first;
        pending.row.path = above.empty() ? name.name : above + "/" + name.name;
        pending.row.token = Journal::new_token();
        pending.row.base = name.base;
        // The name may have been given back since the caller looked.
        if (LookupResult found; name.base.handle.empty() && names_.find(name.parent, name.name, found) && found.node)
            if (found.node->changed_here_s) pending.row.base = {found.node->handle, found.node->attr};
        return pending;
    }

    void show(Pending &pending, const NodePtr &node) {
        if (pending.node) {
            pending.node->draft->key.reset();
            pending.node->attr.nlink = 0;
        }
        if (node) {
            node->draft->key = pending.row.key;
            node->attr.nlink = 1;
        }
        pending.parent->pending_time = time_now();
        pending.parent->pending[pending.row.key.second] = pending.node = node;
        listings_.show(pending.parent, pending.row.key.second, node);
    }

    Row removal(const Pending &pending, const User &who) {
        Row row = pending.row;
        row.content = nullptr;
        row.who = who;
        row.serial = row.base.handle.empty() && !pending.was_tried ? 0 : ++serial_;
        return row;
    }

    static void accept(Pending &pending, const Row &row) {
        if (!pending.row.serial) {
            pending.since_s = now_s();
            pending.due_s = pending.since_s + DELAY_S;
        }
        pending.row = row;
    }

    void expect_echo(const Pending &pending) {
        std::lock_guard core_lock(core_.mutex);
        pending.parent->changed_here_s = now_s();
    }

    // Returns the error of a delivery that has failed.
    int expedite(const Handle &directory, const std::string &name) {
        std::lock_guard lock(mutex_);
        for (auto at = pending_.lower_bound({directory, name}); at != pending_.end(); ++at) {
            if (at->first.first != directory || (!name.empty() && at->first.second != name)) break;
            if (at->second.error) return at->second.error;
            at->second.is_urgent = true;
            at->second.due_s = 0;
        }
        return 0;
    }

    void deliver(Pending &pending) {
        sends_once = true;
        std::unique_lock lock(mutex_);
        int error = pending.row.serial ? try_delivery(lock, pending) : 0;
        pending.is_in_flight = false;
        pending.error = error == EHOSTDOWN ? 0 : error;
        pending.due_s = now_s() + (pending.error ? RETRY_S : 0);
        if (give_back(pending)) pending_.erase(Key(pending.row.key));
    }

    // Programs may change `pending.row` whenever the lock is released.
    int try_delivery(std::unique_lock<std::mutex> &lock, Pending &pending) {
        Row row = pending.row;
        bool was_tried = std::exchange(pending.was_tried, true), was_sent = row.sent_serial, is_conflict = false;
        expect_echo(pending);
        lock.unlock();
        Delivery delivery(core_, row, [&](const std::string &reason, const std::string &copy) {
            std::lock_guard again(mutex_);
            is_conflict |= !row.sent_serial;
            return journal_.add_conflict(row, reason, copy);
        });
        int error = 0;
        if (!was_sent && row.content) {
            error = delivery.upload(was_tried, row.sent);
            if (!error) error = note_sent(pending, row.sent, row.sent_serial = row.serial);
            is_conflict = false;
        }
        if (!error)
            error = row.sent_serial ? delivery.publish(row.sent, was_sent, is_conflict) : delivery.remove(was_tried);
        if (error == ENODATA) error = note_sent(pending, {}, 0) ? EIO : EHOSTDOWN;
        if (!error && row.sent_serial == row.serial) cache(row);
        bool is_refused = is_final(error);
        if (is_refused) delivery.abort_delivery();
        lock.lock();
        if (is_refused) {
            std::string copy, reason = error == ESTALE || error == ENOENT ? "its directory is gone" : strerror(error);
            error = row.content ? journal_.keep_refused(row, copy) : 0;
            if (!error) error = journal_.add_conflict(row, "refused by the main site: " + reason, copy);
            row.sent = {};
            row.sent_serial = 0;
        }
        return error ? error : note_done(pending, row, is_conflict || is_refused);
    }

    // Whether trying again cannot help. A server whose export is not ready refuses everything, but only for a while.
    bool is_final(int error) {
        static const std::set<int> FINAL{EACCES, EPERM, ESTALE, ENOENT, ENOTDIR, EISDIR, EINVAL, EFBIG, ENAMETOOLONG};
        if (!FINAL.count(error)) return false;
        std::unique_lock core_lock(core_.mutex);
        NodePtr root = core_.find(Core::ROOT);
        core_lock.unlock();
        Attr attr;
        return core_.source->getattr(User{}, root->handle, attr) == 0;
    }

    int note_sent(Pending &pending, const RemoteVersion &sent, uint64_t serial) {
        std::lock_guard lock(mutex_);
        Row row = pending.row;
        row.sent = sent;
        row.sent_serial = serial;
        int error = journal_.save({row});
        if (!error) pending.row = row;
        return error;
    }

    // After a conflict the base stays, so that later changes do not replace the main site's version either.
    int note_done(Pending &pending, const Row &done, bool is_conflict) {
        Row row = pending.row;
        if (!is_conflict) row.base = done.sent;
        if (row.serial == (done.sent_serial ? done.sent_serial : done.serial)) {
            row.serial = 0;
            row.content = nullptr;
        }
        row.sent = {};
        row.sent_serial = 0;
        row.token = Journal::new_token();
        if (int error = journal_.save({row})) return error;
        if (!is_conflict && !done.base.handle.empty()) core_.store.forget(done.base.handle);
        pending.row = row;
        pending.delivered = done.sent;
        pending.is_conflict = is_conflict;
        pending.was_tried = false;
        pending.since_s = now_s();
        return 0;
    }

    // What was written here stays readable during a WAN outage. Naming the file has changed its `ctime`.
    void cache(Row &row) {
        Attr now;
        if (!core_.source->getattr(row.who, row.sent.handle, now) && row.sent.is({row.sent.handle, now}))
            row.sent.attr = now;
        chunks_.copy_in(row.sent.handle, row.sent.attr.version(), row.content->open());
    }

    // Lets the cache answer for a delivered name again. Returns false if the journal still needs it.
    bool give_back(Pending &pending) {
        if (pending.row.serial || pending.is_in_flight) return false;
        NodePtr node = pending.node, real;
        std::unique_lock<std::mutex> draft_lock;
        if (node) draft_lock = std::unique_lock(node->draft->mutex, std::try_to_lock);
        if (node && (!draft_lock || node->draft->dirty_s)) return false;
        std::lock_guard core_lock(core_.mutex);
        if (node && !pending.delivered.handle.empty()) {
            real = core_.node_of(pending.delivered.handle);
            if (!real->asked_s) core_.set_attr(*real, pending.delivered.attr, Core::LONG_AGO_S);
        }
        bool can_move = real && !real->lookups && pending.delivered.is({real->handle, real->attr});
        if (node && node->writers && !(pending.is_urgent && can_move)) {
            if (std::exchange(pending.is_urgent, false)) pending.error = EBUSY;
            return false;
        }
        if (node) {
            node->is_given_back = true;
            node->draft->key.reset();
            if (can_move || !node->opens) node->draft->content = nullptr;
        }
        if (can_move) {
            core_.hand_over(*node, real);
            real->outdate_pages();
            real->changed_here_s = now_s();
            real->check = {now_s()};
            if (real->opens) core_.data_of(*real);
            core_.recheck(*real);
        }
        if (!pending.parent->pending.erase(pending.row.key.second)) return true;
        names_.learn(pending.parent, pending.row.key.second, real, now_s());
        if (pending.is_conflict) core_.invalidate(*pending.parent);
        core_.recheck(*pending.parent);  // notifications about the name were of no use while the journal had it
        core_.changed.notify_all();
        return true;
    }

    Core &core_;
    Journal &journal_;
    Listings &listings_;
    NamespaceOps &names_;
    Chunks &chunks_;
    std::mutex mutex_;
    std::map<Key, Pending> pending_;
    uint64_t serial_ = 0;
    ThreadPool uploaders_{16};
};

}  // namespace ctdbpy_cache

// SPDX-License-Identifier: GPL-3.0-or-later
// Delivers one row of the journal to the main site.
//
// A file is written under a temporary name and then takes the real one, so the main site never shows half of it. What
// it replaces keeps a second name until it is certain that no other host has changed it. Any step may be the last
// before a WAN outage or a crash: the next try finds out from these two names how far the last one got.
#pragma once

#include "journal.hpp"

namespace ctdbpy_cache {

class Delivery {
  public:
    // Lists a conflict: its reason, and the path of the copy if there is one.
    using Report = std::function<int(const std::string &, const std::string &)>;

    Delivery(Core &core, const Row &row, Report report)
        : core_(core), source_(*core.source), row_(row), report_(std::move(report)) {}

    // Writes the content under the temporary name.
    int upload(bool was_tried, RemoteVersion &sent) {
        if (was_tried) {
            if (int error = discard(new_)) return error;
            if (int error = release_old()) return error;
        }
        NewEntry made;
        NewAttr wanted{.mode = row_.sets_owner ? 0600 : (row_.attr.mode & 0777) | 0600};
        int error = source_.create(who_, directory_, new_, wanted, std::nullopt, made, change_);
        if (!error && made.handle.empty()) error = source_.lookup(who_, directory_, new_, made);
        if (!error) error = write(made.handle);
        if (!error && row_.sets_owner) {
            error = source_.setattr(who_, made.handle, {.uid = row_.attr.uid, .gid = row_.attr.gid}, change_);
            if (error == EPERM) error = 0;  // the server maps root to another user
        }
        if (error) return error;
        wanted = {.mode = row_.attr.mode, .atime = row_.attr.atime, .mtime = row_.attr.mtime};
        wanted.set_atime = wanted.set_mtime = NewAttr::GIVEN;
        if ((error = source_.setattr(who_, made.handle, wanted, change_))) return error;
        sent = {made.handle, change_.after.value_or(Attr{})};
        return change_.after ? 0 : source_.getattr(who_, sent.handle, sent.attr);
    }

    // Gives the uploaded file its name, or a name beside it. Returns ENODATA if it has to be uploaded again.
    int publish(const RemoteVersion &sent, bool was_tried, bool &is_conflict) {
        RemoteVersion waiting = sent;
        int error = was_tried ? lookup_remote(new_, waiting) : 0;
        if (error) return error;
        if (waiting.handle.empty()) {
            RemoteVersion beside;
            Attr attr;
            error = source_.getattr(who_, sent.handle, attr);
            if (error == ESTALE) return ENODATA;
            if (!error) error = lookup_remote(conflict_name(host()), beside);
            is_conflict = beside.handle == sent.handle;
        } else {
            error = waiting.attr.nlink > 1 ? discard(new_) : take_name(sent, is_conflict);
        }
        return error ? error : release_old();
    }

    int remove(bool was_tried) {
        if (was_tried) {
            if (int error = discard(new_)) return error;
            if (int error = release_old()) return error;
        }
        RemoteVersion now;
        if (row_.base.handle.empty()) return 0;
        if (int error = lookup_remote(name_, now); error || now.handle.empty()) return error;
        if (!now.is(row_.base)) return report_("removed here and changed at the main site, where it stays", "");
        int error = rename(name_, old_);
        return error && error != ENOENT ? error : release_old();
    }

    // Takes the temporary names away, as far as the server allows.
    void abort_delivery() {
        discard(new_);
        release_old();
    }

  private:
    static constexpr size_t WRITERS_MAX = 16;

    int take_name(const RemoteVersion &sent, bool &is_conflict) {
        RemoteVersion now;
        if (!row_.base.handle.empty()) {
            // It fails if the file is gone, or if the server allows no link. The next query decides in both cases.
            if (link(row_.base.handle, old_) == EHOSTDOWN) return EHOSTDOWN;
            if (int error = lookup_remote(name_, now)) return error;
            if (now.is(row_.base)) return rename(new_, name_);
            if (now.handle == row_.base.handle)
                if (int error = discard(old_)) return error;
        }
        if (now.handle.empty()) {
            if (!row_.base.handle.empty())
                if (int error = report_("changed here and removed at the main site, where it is back", ""))
                    return error;
            int error = link(sent.handle, name_);  // unlike renaming, it never replaces a file
            if (!error) return discard(new_);
            if (error == EPERM || error == EOPNOTSUPP) {
                if ((error = lookup_remote(name_, now))) return error;
                if (now.handle.empty()) return rename(new_, name_);
            } else if (error != EEXIST) {
                return error;
            }
        }
        is_conflict = true;
        return keep_beside(new_, host(), "changed at both sites; the copy is this computer's version");
    }

    // Removes the second name of the replaced file, unless the file was changed at the last moment.
    int release_old() {
        RemoteVersion old;
        if (row_.base.handle.empty()) return 0;
        if (int error = lookup_remote(old_, old); error || old.handle.empty()) return error;
        if (old.is(row_.base) || (old.attr.is_file() && old.attr.nlink > 1)) return discard(old_);
        return keep_beside(old_, "main", "changed at both sites; the copy is the main site's version");
    }

    int keep_beside(const std::string &temporary, const std::string &site, const std::string &reason) {
        std::string name = conflict_name(site);
        int error = report_(reason, row_.path.substr(0, row_.path.rfind('/') + 1) + name);
        return error ? error : rename(temporary, name);
    }

    // "report.odt" becomes "report.conflict-SITE-1a2b3c4d.odt", so that programs still know its type.
    std::string conflict_name(const std::string &site) const {
        size_t dot = name_.rfind('.');
        if (dot == 0 || dot == std::string::npos || name_.size() - dot > 16) dot = name_.size();
        std::string end = ".conflict-" + site + "-" + row_.token.substr(8) + name_.substr(dot);
        size_t kept = std::min(dot, Source::NAME_MAX_BYTES - end.size());
        while (kept && (name_[kept] & 0xc0) == 0x80) kept--;  // not in the middle of a character
        return name_.substr(0, kept) + end;
    }

    static std::string host() {
        char name[65] = "";
        gethostname(name, sizeof name - 1);
        return std::string(name, strcspn(name, "./"));
    }

    int write(const Handle &handle) {
        Descriptor file = row_.content->open();
        const uint64_t size = row_.attr.size;
        std::atomic<uint64_t> next = 0;
        std::atomic<int> failure = 0;
        auto work = [&] {
            sends_once = true;
            std::string bytes;
            for (uint64_t at; !failure && (at = next.fetch_add(DataFile::CHUNK)) < size;) {
                size_t count = std::min<uint64_t>(DataFile::CHUNK, size - at);
                std::vector<Change> changes;
                int error = file.read(at, count, bytes) || bytes.size() != count ? EIO : 0;
                if (!error) error = source_.write(who_, handle, at, bytes, false, changes);
                if (error) failure = error;
                if (!error) core_.counters.written_bytes += count;
            }
        };
        std::vector<std::jthread> others;
        while (others.size() + 1 < std::min<uint64_t>(WRITERS_MAX, size / DataFile::CHUNK)) others.emplace_back(work);
        work();
        others.clear();
        return failure;
    }

    // A name that does not exist is no error: `found` has no handle then.
    int lookup_remote(const std::string &name, RemoteVersion &found) {
        NewEntry made;
        int error = source_.lookup(who_, directory_, name, made);
        if (!error && !made.attr) error = source_.getattr(who_, made.handle, made.attr.emplace());
        found = error ? RemoteVersion{} : RemoteVersion{made.handle, *made.attr};
        return error == ENOENT ? 0 : error;
    }

    int discard(const std::string &name) {
        int error = source_.remove(who_, directory_, name, false, change_);
        return error == ENOENT ? 0 : error;
    }

    int rename(const std::string &from, const std::string &to) {
        return source_.rename(who_, directory_, from, directory_, to, change_, change_, was_repeated_);
    }

    int link(const Handle &handle, const std::string &name) {
        std::optional<Attr> attr;
        return source_.link(who_, handle, directory_, name, attr, change_, was_repeated_);
    }

    Core &core_;
    Source &source_;
    const Row &row_;
    const Report report_;
    const User &who_ = row_.who;
    const Handle &directory_ = row_.key.first;
    const std::string &name_ = row_.key.second;
    const std::string new_ = core_.own_prefix + row_.token + ".new", old_ = core_.own_prefix + row_.token + ".old";
    Change change_;
    bool was_repeated_ = false;
};

}  // namespace ctdbpy_cache

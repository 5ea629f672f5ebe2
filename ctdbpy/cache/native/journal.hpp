// SPDX-License-Identifier: GPL-3.0-or-later
// The journal of --write-back on disk: for each name what the main site should have there, and what it had before.
//
// It holds states, not a sequence of calls. So names can be delivered side by side, and a file that is saved ten times
// during a WAN outage crosses the WAN link once. A row is on the disk before a program is told so, and its content
// before the row.
#pragma once

#include <random>

#include "core.hpp"

namespace ctdbpy_cache {

// A file of the journal. It is removed with its last user, but not when the mount ends or fails to start.
struct Content {
    const std::string name, path;
    const std::atomic<bool> &is_serving;
    std::atomic<uint64_t> &total_bytes;
    uint64_t bytes = 0;

    ~Content() {
        total_bytes -= bytes;
        if (is_serving) unlink(path.c_str());
    }
    Descriptor open(int flags = O_RDONLY) const { return Descriptor(::open(path.c_str(), flags | O_CLOEXEC, 0600)); }
};
using ContentPtr = std::shared_ptr<Content>;

// One version of one file at the main site. Without a handle: no file.
struct RemoteVersion {
    Handle handle;
    Attr attr;

    bool is(const RemoteVersion &other) const {
        return handle == other.handle && attr.version().has_content_of(other.attr.version());
    }
};

using Key = std::pair<Handle, std::string>;  // a directory, and a name in it

struct Row {
    Key key;
    std::string path;  // for messages
    User who;
    RemoteVersion base;       // what this host has last seen under the name
    ContentPtr content;  // null: the name is removed
    Attr attr;           // only the first `attr.size` bytes of the content count
    bool sets_owner = false;
    uint64_t serial = 0;  // grows with each change
    std::string token;    // makes the temporary names of one delivery
    RemoteVersion sent;        // complete at the main site under its temporary name, and perhaps under the real one
    uint64_t sent_serial = 0;
};

struct Conflict {
    std::string path, reason, copy;
    int64_t at_s = 0;
};

// Its user lets one thread at a time call `save` and the functions for conflicts.
class Journal {
  public:
    explicit Journal(Core &core) : core_(core), directory_(core.settings.directory + "/journal") {}

    // Returns the rows that an earlier mount has left. Throws runtime_error.
    std::vector<Row> open() {
        // The log is short and used again, so that rows can still be changed when the disk is full.
        static const char *SETUP =
            "PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;"
            "PRAGMA wal_autocheckpoint = 50;"
            "CREATE TABLE IF NOT EXISTS owner (source BLOB, mark BLOB);"
            "CREATE TABLE IF NOT EXISTS names (directory BLOB, name BLOB, row BLOB, PRIMARY KEY (directory, name));"
            "CREATE TABLE IF NOT EXISTS conflicts (token BLOB PRIMARY KEY, path BLOB, reason BLOB, copy BLOB, at_s);";
        if (!core_.settings.writes_back && access(directory_.c_str(), F_OK)) return {};
        for (const char *below : {"", "/files", "/refused"}) mkdir((directory_ + below).c_str(), 0700);
        if (!database_.open(directory_ + "/journal.db", SETUP)) refuse(database_.reason());
        for (const char *below : {"", "/..", "/../.."}) sync_directory(below);
        std::vector<Row> rows;
        std::set<std::string> used;
        Query query(database_, "SELECT directory, name, row FROM names");
        while (query.next()) {
            rows.push_back(unpack({query.blob(0), query.blob(1)}, query.blob(2)));
            if (rows.back().content) used.insert(rows.back().content->name);
        }
        if (!query.is_ok()) refuse(database_.reason());
        claim(!rows.empty());
        std::error_code error;
        for (const auto &entry : std::filesystem::directory_iterator(directory_ + "/files", error))
            if (!used.count(entry.path().filename())) std::filesystem::remove(entry.path(), error);
        return rows;
    }

    static std::string new_token() {
        thread_local std::random_device random;
        char token[17];
        snprintf(token, sizeof token, "%08x%08x", random(), random());
        return token;
    }

    ContentPtr content(const std::string &name = new_token()) {
        return ContentPtr(new Content{name, directory_ + "/files/" + name, core_.is_serving, bytes_});
    }

    // Counts the content as this long. Returns ENOSPC if the journal or the disk may not take that.
    int grow(Content &content, uint64_t size) {
        if (size <= content.bytes) return 0;
        uint64_t more = size - content.bytes;
        if (bytes_ + more > core_.settings.limit || !core_.store.reserve_free_space(more)) return ENOSPC;
        content.bytes = size;
        bytes_ += more;
        return 0;
    }

    int sync(const Content &content) {
        int error = content.open().sync();
        return error ? error : sync_directory("/files");
    }

    // Saves all rows or none. A row without a serial is deleted.
    int save(std::initializer_list<Row> rows) {
        bool is_ok = database_.run("BEGIN");
        for (const Row &row : rows) {
            Query query(database_, row.serial ? "INSERT OR REPLACE INTO names VALUES (?, ?, ?)"
                                              : "DELETE FROM names WHERE directory = ? AND name = ?");
            query.bind(row.key.first).bind(row.key.second);
            if (row.serial) query.bind(pack(row));
            if (is_ok) query.next();
            is_ok = query.is_ok();
        }
        if (is_ok && database_.run("COMMIT")) return 0;
        int error = sqlite3_errcode(database_.connection) == SQLITE_FULL ? ENOSPC : EIO;
        database_.run("ROLLBACK");
        return error;
    }

    // Keeps the content of a row that the main site does not take. `path` says where.
    int keep_refused(const Row &row, std::string &path) {
        path = directory_ + "/refused/" + row.content->name;
        if (link(row.content->path.c_str(), path.c_str()) && errno != EEXIST) return errno;
        return sync_directory("/refused");
    }

    int add_conflict(const Row &row, const std::string &reason, const std::string &copy) {
        Query query(database_, "INSERT OR REPLACE INTO conflicts VALUES (?, ?, ?, ?, ?)");
        query.bind(row.token + copy).bind(row.path).bind(reason).bind(copy).bind(uint64_t(time(nullptr))).next();
        return query.is_ok() ? 0 : ENOSPC;
    }

    size_t count_conflicts() {
        if (!database_.connection) return 0;
        Query query(database_, "SELECT count(*) FROM conflicts");
        return query.next() ? size_t(query.integer(0)) : 0;
    }

    // `clears`: takes them off the list. The copies stay.
    std::vector<Conflict> conflicts(bool clears) {
        std::vector<Conflict> found;
        if (!database_.connection) return found;
        for (Query query(database_, "SELECT path, reason, copy, at_s FROM conflicts ORDER BY rowid"); query.next();)
            found.push_back({query.blob(0), query.blob(1), query.blob(2), query.integer(3)});
        if (clears) database_.run("DELETE FROM conflicts");
        return found;
    }

    uint64_t bytes() const { return bytes_; }

  private:
    static constexpr uint32_t FORMAT = 1;

    [[noreturn]] void refuse(const std::string &reason) {
        throw std::runtime_error("cannot use the journal '" + directory_ + "': " + reason);
    }

    int sync_directory(const char *below) {
        return Descriptor(::open((directory_ + below).c_str(), O_RDONLY | O_CLOEXEC)).sync();
    }

    // Rows must go to the export for which they were written.
    void claim(bool has_rows) {
        std::string source = core_.settings.host + ":" + core_.settings.path, owner, mark = new_token().substr(8);
        if (Query query(database_, "SELECT source, mark FROM owner"); query.next()) {
            owner = query.blob(0);
            mark = query.blob(1);
        }
        core_.own_prefix = ".ctdbpy-" + mark + "-";
        if (owner == source) return;
        if (has_rows) refuse("it has changes for '" + owner + "'; mount that first, or use another --cache");
        Query query(database_, "INSERT OR REPLACE INTO owner (rowid, source, mark) VALUES (1, ?, ?)");
        query.bind(source).bind(mark).next();
        if (!query.is_ok()) refuse(database_.reason());
    }

    static void pack(Writer &writer, const Attr &attr) {
        writer.u32(attr.mode).u32(attr.uid).u32(attr.gid).u64(attr.size).u64(attr.fileid);
        for (const Time &time : {attr.atime, attr.mtime, attr.ctime}) writer.u32(time.s).u32(time.ns);
    }

    static Attr unpack(Reader &reader) {
        Attr attr;
        attr.type = attr.nlink = 1;
        for (uint32_t *field : {&attr.mode, &attr.uid, &attr.gid}) *field = reader.u32();
        attr.size = attr.used = reader.u64();
        attr.fileid = reader.u64();
        for (Time *time : {&attr.atime, &attr.mtime, &attr.ctime}) *time = {reader.u32(), reader.u32()};
        return attr;
    }

    static std::string pack(const Row &row) {
        Writer writer;
        writer.u32(FORMAT).opaque(row.path).opaque(row.token).opaque(row.base.handle).opaque(row.sent.handle);
        writer.opaque(row.content ? row.content->name : "");
        for (const Attr &attr : {row.attr, row.base.attr, row.sent.attr}) pack(writer, attr);
        writer.u64(row.serial).u64(row.sent_serial).u32(row.sets_owner).u32(row.who.uid).u32(row.who.gid);
        for (uint32_t group : row.who.groups) writer.u32(group);
        return writer.bytes;
    }

    Row unpack(const Key &key, const std::string &bytes) {
        Reader reader(bytes);
        if (reader.u32() != FORMAT) refuse("a newer release has written it");
        Row row;
        row.key = key;
        std::string name;
        for (std::string *field : {&row.path, &row.token, &row.base.handle, &row.sent.handle, &name})
            *field = reader.opaque(bytes.size());
        for (Attr *attr : {&row.attr, &row.base.attr, &row.sent.attr}) *attr = unpack(reader);
        row.serial = reader.u64();
        row.sent_serial = reader.u64();
        row.sets_owner = reader.u32();
        row.who = {reader.u32(), reader.u32(), {}};
        while (reader.left()) row.who.groups.push_back(reader.u32());
        if (!reader.is_whole()) refuse("the row of '" + key.second + "' is damaged");
        if (name.empty()) return row;
        row.content = content(name);
        bytes_ += row.content->bytes = row.attr.size;
        return row;
    }

    Core &core_;
    const std::string directory_;
    Database database_;
    std::atomic<uint64_t> &bytes_ = core_.counters.journal_bytes;
};

}  // namespace ctdbpy_cache

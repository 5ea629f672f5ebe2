// SPDX-License-Identifier: GPL-3.0-or-later
// What the cache keeps on disk: one sparse file for each cached file, and a database that says what is in them.
//
// Nothing waits for the disk here. After a power loss the database is whole but may be older than the files, and files
// may lack what was written last: each chunk has a checksum, and a chunk that does not match counts as absent.
#pragma once

#include <sys/file.h>

#include <array>
#include <filesystem>
#include <set>
#include <unordered_map>

#include "sqlite.hpp"
#include "source.hpp"

namespace ctdbpy_cache {

// CRC-32C, by the CPU's instruction if it has one.
inline uint32_t crc32c_plain(uint32_t sum, const unsigned char *at, size_t count) {
    static const auto table = [] {
        std::array<uint32_t, 256> made{};
        for (uint32_t i = 0; i < 256; i++) {
            uint32_t value = i;
            for (int bit = 0; bit < 8; bit++) value = value >> 1 ^ (value & 1 ? 0x82f63b78u : 0);
            made[i] = value;
        }
        return made;
    }();
    for (; count; count--) sum = table[(sum ^ *at++) & 255] ^ sum >> 8;
    return sum;
}

#ifdef __x86_64__
__attribute__((target("sse4.2"))) inline uint32_t crc32c_quick(uint32_t sum, const unsigned char *at, size_t count) {
    uint64_t wide = sum;
    for (; count >= 8; count -= 8, at += 8) {
        uint64_t eight;
        memcpy(&eight, at, 8);
        wide = __builtin_ia32_crc32di(wide, eight);
    }
    return crc32c_plain(uint32_t(wide), at, count);
}
#endif

// Never 0, which stands for an absent chunk.
inline uint32_t checksum(std::string_view bytes) {
    auto at = reinterpret_cast<const unsigned char *>(bytes.data());
#ifdef __x86_64__
    static const bool is_quick = __builtin_cpu_supports("sse4.2");
    uint32_t sum = is_quick ? crc32c_quick(~0u, at, bytes.size()) : crc32c_plain(~0u, at, bytes.size());
#else
    uint32_t sum = crc32c_plain(~0u, at, bytes.size());
#endif
    return sum ? sum : 1;
}

class Store;

// The content of one version of a file, as far as it is here. The core's lock guards all but `fd`.
struct DataFile {
    static constexpr size_t CHUNK = 256 << 10;
    static constexpr uint64_t BYTES_MAX = 1ull << 40;  // the tables below take 20 MB then; longer files are not cached
    enum State : uint8_t { ABSENT, FETCHING, PRESENT, UNCHECKED };

    Store &store;
    int64_t id;
    int fd;
    std::string handle;
    Version version;
    std::vector<uint8_t> states;
    std::vector<uint32_t> sums;  // 0: to be computed
    bool is_saved = true;

    ~DataFile();
    size_t length(size_t chunk) const { return size_t(std::min<uint64_t>(CHUNK, version.size - chunk * CHUNK)); }

    bool is_fetching() const { return std::ranges::count(states, FETCHING); }

    void resize(uint64_t size) {
        version.size = size;
        states.resize((size + CHUNK - 1) / CHUNK, ABSENT);
        sums.resize(states.size());
    }

    // Takes a version that has the same bytes, or only another length. The new part of a file that has grown is
    // unknown.
    void become(const Version &next) {
        if (next.size != version.size) {
            uint64_t common = std::min(next.size, version.size);
            size_t edge = common / CHUNK;
            bool is_cut = common % CHUNK && edge < states.size();
            if (is_cut && (next.size > version.size || states[edge] == UNCHECKED)) states[edge] = ABSENT;
            if (is_cut) sums[edge] = 0;
            resize(next.size);
            if (ftruncate(fd, off_t(next.size))) std::fill(states.begin(), states.end(), uint8_t(ABSENT));
        }
        version = next;
        is_saved = false;
    }

    // Reads a chunk of a file of this size. Returns false if not all of it is there.
    bool read(size_t chunk, uint64_t size, std::string &bytes) const {
        bytes.resize(std::min<uint64_t>(CHUNK, size - chunk * CHUNK));
        return pread(fd, bytes.data(), bytes.size(), off_t(chunk * CHUNK)) == ssize_t(bytes.size());
    }
};
using DataPtr = std::shared_ptr<DataFile>;

class Store {
  public:
    Store(const std::string &directory, uint64_t limit, double keep_free_percent)
        : directory_(directory), limit_(limit), keep_free_percent_(keep_free_percent) {
        std::error_code error;
        std::filesystem::create_directories(directory + "/data", error);
        lock_ = ::open((directory + "/lock").c_str(), O_RDWR | O_CREAT | O_CLOEXEC, 0600);
        if (lock_ < 0) throw std::runtime_error("cannot use the cache '" + directory + "': " + strerror(errno));
        // The process of a mount ends a moment after `umount` has returned.
        for (int tries = 0; flock(lock_, LOCK_EX | LOCK_NB); tries++) {
            usleep(50'000);
            if (tries < 100) continue;
            close(lock_);
            throw std::runtime_error("cannot use the cache '" + directory +
                                     "': another mount uses it; give each mount a directory of its own");
        }
        if (!open_database()) {  // only a copy is lost: start from scratch
            database_.close();
            std::filesystem::remove_all(directory + "/data", error);
            for (const char *end : {"", "-wal", "-shm"}) std::filesystem::remove(directory + "/index.db" + end, error);
            std::filesystem::create_directories(directory + "/data", error);
            if (!open_database()) {
                std::string reason = database_.reason();
                database_.close();
                close(lock_);
                throw std::runtime_error("cannot use the cache '" + directory + "': " + reason);
            }
        }
        for (int i = 0; i < 256; i++) std::filesystem::create_directory(folder(i), error);
        count_files();
    }

    ~Store() {
        tick();
        database_.close();
        close(lock_);
    }

    // Opens the cached content of this version of a file. Other versions are forgotten. Null if the disk refuses.
    DataPtr open(const std::string &handle, const Version &version) {
        if (version.size > DataFile::BYTES_MAX) return nullptr;
        std::lock_guard lock(mutex_);
        DataPtr data(new DataFile{*this, 0, -1, handle, version, {}, {}, true});
        data->resize(version.size);
        Query query(database_, "SELECT id, size, mtime, ctime, sums FROM files WHERE handle = ?");
        if (query.bind(handle).next()) {
            int64_t id = query.integer(0);
            std::string sums = query.blob(4);
            if (uint64_t(query.integer(1)) == version.size && uint64_t(query.integer(2)) == packed(version.mtime) &&
                uint64_t(query.integer(3)) == packed(version.ctime) && sums.size() == data->sums.size() * 4) {
                data->fd = ::open(path(id).c_str(), O_RDWR | O_CLOEXEC);
                sums.copy(reinterpret_cast<char *>(data->sums.data()), sums.size());
            }
            if (data->fd >= 0) {
                for (size_t i = 0; i < data->sums.size(); i++)
                    data->states[i] = data->sums[i] ? DataFile::UNCHECKED : DataFile::ABSENT;
                data->id = id;
                uses_[id]++;
                touched_.insert(id);
                return data;
            }
            drop(id);
        }
        if (!reserve_free_space(0)) return nullptr;
        Query insert(database_, "INSERT INTO files (handle, size, mtime, ctime, used) VALUES (?, ?, ?, ?, ?)");
        insert.bind(handle).bind(version.size).bind(packed(version.mtime)).bind(packed(version.ctime));
        insert.bind(uint64_t(time(nullptr))).next();
        if (!insert.is_ok()) return nullptr;
        data->id = sqlite3_last_insert_rowid(database_.connection);
        data->fd = ::open(path(data->id).c_str(), O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
        if (data->fd < 0) return nullptr;
        uses_[data->id]++;
        sizes_[data->id] = 0;
        return data;
    }

    // Notes which chunks are here. `sums` has 0 for the others.
    void save(int64_t id, const Version &version, const std::vector<uint32_t> &sums) {
        std::lock_guard lock(mutex_);
        if (!sizes_.count(id)) return;  // another version has taken its place
        Query query(database_, "UPDATE files SET size = ?, mtime = ?, ctime = ?, sums = ?, bytes = ? WHERE id = ?");
        query.bind(version.size).bind(packed(version.mtime)).bind(packed(version.ctime));
        query.bind(std::string_view(reinterpret_cast<const char *>(sums.data()), sums.size() * 4));
        query.bind(sizes_[id]).bind(uint64_t(id)).next();
    }

    // What is here of one version is also valid for the next one, which has the same length.
    void relabel(const std::string &handle, const Version &old, const Version &next) {
        std::lock_guard lock(mutex_);
        Query query(database_, "UPDATE files SET mtime = ?, ctime = ? WHERE handle = ? AND mtime = ? AND ctime = ?");
        query.bind(packed(next.mtime)).bind(packed(next.ctime)).bind(handle);
        query.bind(packed(old.mtime)).bind(packed(old.ctime)).next();
    }

    void forget(const std::string &handle) {
        std::lock_guard lock(mutex_);
        Query(database_, "DELETE FROM directories WHERE handle = ?").bind(handle).next();
        Query query(database_, "SELECT id FROM files WHERE handle = ?");
        if (query.bind(handle).next()) drop(query.integer(0));
    }

    // Reserves room for a file to grow, and evicts other files if needed. Returns false if there is none.
    bool reserve_space(int64_t id, uint64_t bytes) {
        std::lock_guard lock(mutex_);
        if (!has_room(bytes)) evict(bytes);
        if (!has_room(bytes) || !sizes_.count(id)) return false;
        sizes_[id] += bytes;
        used_ += bytes;
        free_ -= std::min(free_, bytes);
        return true;
    }

    void release_space(int64_t id, uint64_t bytes) {
        std::lock_guard lock(mutex_);
        auto found = sizes_.find(id);
        if (found == sizes_.end()) return;
        found->second -= bytes;
        used_ -= bytes;
    }

    // Whether the disk can take so many bytes of the journal, perhaps after cached files have gone.
    bool reserve_free_space(uint64_t bytes) {
        std::lock_guard lock(mutex_);
        if (!has_free(bytes)) evict(bytes);
        if (!has_free(bytes)) return false;
        free_ -= bytes;
        return true;
    }

    // Protects a file from eviction. Each walk over the pinned paths has a new `round`.
    void pin(const std::string &handle, uint64_t round) {
        std::lock_guard lock(mutex_);
        Query(database_, "INSERT OR REPLACE INTO pins VALUES (?, ?)").bind(handle).bind(round).next();
    }

    void unpin_others(uint64_t round) {
        std::lock_guard lock(mutex_);
        Query(database_, "DELETE FROM pins WHERE round != ?").bind(round).next();
    }

    std::string fact(const std::string &name) {
        std::lock_guard lock(mutex_);
        Query query(database_, "SELECT value FROM facts WHERE name = ?");
        return query.bind(name).next() ? query.blob(0) : std::string();
    }

    bool set_fact(const std::string &name, const std::string &value) {
        std::lock_guard lock(mutex_);
        Query query(database_, "INSERT OR REPLACE INTO facts VALUES (?, ?)");
        query.bind(name).bind(value).next();
        return query.is_ok();
    }

    // Waits until the database as it is now would survive a power loss.
    bool sync() { return !Descriptor(::open((directory_ + "/index.db-wal").c_str(), O_RDONLY | O_CLOEXEC)).sync(); }

    // What a directory held, for offline use.
    std::optional<std::string> listing(const std::string &handle) {
        std::lock_guard lock(mutex_);
        Query query(database_, "SELECT listing FROM directories WHERE handle = ?");
        return query.bind(handle).next() ? std::optional(query.blob(0)) : std::nullopt;
    }

    void set_listing(const std::string &handle, const std::string &listing) {
        std::lock_guard lock(mutex_);
        if (has_free(listing.size()))
            Query(database_, "INSERT OR REPLACE INTO directories VALUES (?, ?)").bind(handle).bind(listing).next();
        else
            Query(database_, "DELETE FROM directories WHERE handle = ?").bind(handle).next();
    }

    // Called each second by one thread. Only this writes the database's log back, which waits for the disk.
    void tick() {
        {
            std::lock_guard lock(mutex_);
            for (int64_t id : touched_) {
                Query query(database_, "UPDATE files SET used = ? WHERE id = ?");
                query.bind(uint64_t(time(nullptr))).bind(uint64_t(id)).next();
            }
            touched_.clear();
            checked_s_ = 0;
            for (int rounds = 0; rounds < 50 && !has_room(0); rounds++) evict(0);
        }
        struct stat log{};
        if (stat((directory_ + "/index.db-wal").c_str(), &log) == 0 && log.st_size > LOG_MAX)
            sqlite3_wal_checkpoint_v2(database_.connection, nullptr, SQLITE_CHECKPOINT_PASSIVE, nullptr, nullptr);
    }

    uint64_t used() const { return used_; }
    uint64_t limit() const { return limit_; }
    size_t files() {
        std::lock_guard lock(mutex_);
        return sizes_.size();
    }

  private:
    friend struct DataFile;
    static constexpr off_t LOG_MAX = 8 << 20;

    static uint64_t packed(const Time &time) { return uint64_t(time.s) << 32 | time.ns; }
    std::string folder(int64_t id) const {
        static const char *digits = "0123456789abcdef";
        return directory_ + "/data/" + digits[id >> 4 & 15] + digits[id & 15];
    }
    std::string path(int64_t id) const { return folder(id) + "/" + std::to_string(id); }

    bool open_database() {
        static const char *SETUP =
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA wal_autocheckpoint = 0;"
            "PRAGMA journal_size_limit = 1000000;"
            "CREATE TABLE IF NOT EXISTS facts (name TEXT PRIMARY KEY, value BLOB) WITHOUT ROWID;"
            "CREATE TABLE IF NOT EXISTS files (id INTEGER PRIMARY KEY AUTOINCREMENT, handle BLOB UNIQUE, size INTEGER,"
            " mtime INTEGER, ctime INTEGER, sums BLOB, bytes INTEGER DEFAULT 0, used INTEGER);"
            "CREATE INDEX IF NOT EXISTS files_used ON files (used);"
            "CREATE TABLE IF NOT EXISTS pins (handle BLOB PRIMARY KEY, round INTEGER) WITHOUT ROWID;"
            "CREATE TABLE IF NOT EXISTS directories (handle BLOB PRIMARY KEY, listing BLOB) WITHOUT ROWID;";
        // The names in private directories are in it. SQLite gives its other files the same mode.
        std::string path = directory_ + "/index.db";
        fchmod(Descriptor(::open(path.c_str(), O_RDWR | O_CREAT | O_CLOEXEC, 0600)).fd, 0600);
        return database_.open(path, SETUP);
    }

    // After a crash, files may be larger than their rows say, or have no row.
    void count_files() {
        for (Query query(database_, "SELECT id FROM files"); query.next();) sizes_[query.integer(0)] = 0;
        std::error_code error;
        for (int i = 0; i < 256; i++)
            for (const auto &entry : std::filesystem::directory_iterator(folder(i), error)) {
                auto row = sizes_.find(strtoll(entry.path().filename().c_str(), nullptr, 10));
                struct stat file{};
                if (row == sizes_.end())
                    std::filesystem::remove(entry.path(), error);
                else if (stat(entry.path().c_str(), &file) == 0)
                    used_ += row->second = uint64_t(std::min<off_t>(file.st_size, file.st_blocks * 512));
            }
    }

    bool has_room(uint64_t bytes) { return has_free(bytes) && used_ + bytes <= limit_; }

    bool has_free(uint64_t bytes) {
        double now = now_s();
        if (now - checked_s_ > 0.5) {
            struct statvfs disk{};
            if (statvfs(directory_.c_str(), &disk)) return false;
            free_ = uint64_t(disk.f_bavail) * disk.f_frsize;
            if (double(disk.f_favail) < double(disk.f_files) * keep_free_percent_ / 100) free_ = 0;  // few inodes left
            keep_free_ = uint64_t(double(disk.f_blocks) * double(disk.f_frsize) * keep_free_percent_ / 100);
            checked_s_ = now;
        }
        return free_ >= keep_free_ + bytes;
    }

    // Removes what was not used for longest, and a little more than needed. Pinned files and files in use stay.
    void evict(uint64_t bytes) {
        uint64_t wanted = bytes + limit_ / 50, freed = 0;
        std::vector<int64_t> old;
        const char *sql = "SELECT id FROM files WHERE handle NOT IN (SELECT handle FROM pins) ORDER BY used LIMIT 1000";
        for (Query query(database_, sql); query.next();) old.push_back(query.integer(0));
        for (int64_t id : old) {
            if (freed >= wanted) break;
            if (uses_.count(id)) continue;
            freed += sizes_[id];
            drop(id);
        }
        checked_s_ = 0;
    }

    void drop(int64_t id) {
        Query(database_, "DELETE FROM files WHERE id = ?").bind(uint64_t(id)).next();
        unlink(path(id).c_str());
        auto found = sizes_.find(id);
        if (found == sizes_.end()) return;
        used_ -= found->second;
        sizes_.erase(found);
    }

    const std::string directory_;
    const uint64_t limit_;
    const double keep_free_percent_;
    std::recursive_mutex mutex_;  // a DataFile may end while it is held
    int lock_ = -1;
    Database database_;
    std::unordered_map<int64_t, uint64_t> sizes_;
    std::unordered_map<int64_t, int> uses_;
    std::set<int64_t> touched_;
    std::atomic<uint64_t> used_ = 0;
    uint64_t free_ = 0, keep_free_ = 0;
    double checked_s_ = 0;
};

inline DataFile::~DataFile() {
    if (fd >= 0) close(fd);
    std::lock_guard lock(store.mutex_);
    auto found = store.uses_.find(id);
    if (found != store.uses_.end() && --found->second == 0) store.uses_.erase(found);
}

}  // namespace ctdbpy_cache

// SPDX-License-Identifier: GPL-3.0-or-later
// What the cache knows in memory of one file or directory. The core's lock guards it.
#pragma once

#include <deque>

#include "disk_store.hpp"

namespace ctdbpy_cache {

struct Draft;
struct Node;
using NodePtr = std::shared_ptr<Node>;

// How recent an answer is. `Core::until_s` says how long it is trusted.
struct Freshness {
    double asked_s = 0;  // 0: the server has to be asked again
    double brief_until_s = 0;
};

// One name that was looked up or changed since its directory was read.
struct CachedLookup {
    NodePtr node;  // null if the name does not exist
    Freshness check;
    double learned_s = 0;
};

struct Entry {
    std::string name;
    uint64_t fileid = 0;
    NodePtr node;  // null if the server has told only the name
    uint64_t round = 0;
};

// A whole directory. Its entries keep their places, so that a program can read on while others are added.
struct Directory {
    static constexpr uint64_t FIRST_PLACE = 3;  // after "." and ".."
    std::map<uint64_t, Entry> entries;
    std::unordered_map<std::string_view, uint64_t> places;
    std::optional<Version> version;  // of the directory that has exactly these entries
    Freshness check;
    double listed_s = 0;
    User reader;  // a user who may read it
    uint64_t round = 0, next_place = FIRST_PLACE;

    Entry *find(std::string_view name) {
        auto found = places.find(name);
        return found == places.end() ? nullptr : &entries[found->second];
    }

    Entry &put(const std::string &name, uint64_t fileid, const NodePtr &node) {
        Entry *entry = find(name);
        if (!entry) {
            entry = &entries[next_place];
            entry->name = name;
            places[entry->name] = next_place++;
        }
        entry->fileid = fileid;
        entry->node = node;
        return *entry;
    }

    void erase(std::string_view name) {
        auto found = places.find(name);
        if (found == places.end()) return;
        uint64_t place = found->second;
        places.erase(found);
        entries.erase(place);
    }
};

struct Piece {
    uint64_t offset;
    std::string bytes;
    uint64_t end() const { return offset + bytes.size(); }
};

// Written by programs here, and not yet at the main site.
struct PendingWrites {
    User who;
    std::deque<Piece> queue;
    std::vector<std::pair<uint64_t, uint64_t>> in_flight;
    std::vector<Change> changes;
    Version began;
    double began_s = 0;
    int error = 0;            // for the next write, close or fsync
    bool has_failed = false;  // since `began`
    double since_s = 0;
    unsigned storing = 0;  // writes that go into the cache's own file now
    bool is_busy() const { return !queue.empty() || !in_flight.empty() || storing; }
};

// The checksum of a few bytes that the kernel has got.
struct Sample {
    uint64_t offset = 0, length = 0;
    uint32_t sum = 0;
};

// What belongs to an inode of the kernel, not to the file. It can move to another node: see `Core::hand_over`.
struct Inode {
    enum Pages { CURRENT, OLD, DROPPED };

    uint64_t id = 0;
    uint64_t lookups = 0;
    unsigned opens = 0, writers = 0;
    bool is_live = false;  // written or locked here since it was opened: its readers see changes, as on a local disk
    bool is_attr_shown = false;  // the kernel may be using attributes that it has got
    bool is_written_through = false;
    uint64_t failed_writes = 0;  // each open file remembers how many of them it has reported
    int write_error = 0;         // of the last one
    Pages pages = CURRENT;
    Sample first, last;  // from the lowest and the highest offset
    double read_s = 0;

    // Notes that the kernel gets these bytes.
    void hand_out(uint64_t offset, std::string_view bytes) {
        size_t length = std::min<size_t>(bytes.size(), 4096), skipped = bytes.size() - length;
        if (!first.length || offset < first.offset) first = {offset, length, checksum(bytes.substr(0, length))};
        if (length && offset + bytes.size() > last.offset + last.length)
            last = {offset + skipped, length, checksum(bytes.substr(skipped))};
        if (pages == DROPPED) pages = CURRENT;
        read_s = now_s();
    }

    // The next open makes the kernel drop its pages.
    void outdate_pages() {
        pages = OLD;
        first = last = {};
    }
};

struct Node : Inode, std::enable_shared_from_this<Node> {
    Handle handle;
    Attr attr;
    double asked_s = 0;  // when the query was asked whose answer `attr` is
    double answered_s = 0;
    Freshness check;
    double changed_here_s = 0;
    bool may_touch = false;  // the next change of `ctime` alone is our own
    bool is_rechecking = false, must_recheck = false;
    std::weak_ptr<Node> parent;  // where it was seen last
    std::string name;
    uint64_t place = 0;
    double ahead_s = 0;      // when it was asked for ahead
    uint64_t next_read = 0;  // where a program reads on; in a directory the place of the file that was opened last

    // Of a directory.
    std::unique_ptr<Directory> directory;
    std::map<std::string, CachedLookup> asked;
    std::map<std::string, NodePtr> pending;  // names as the journal has them; null for a removed one
    Time pending_time;                       // when a program last changed one of those
    bool is_listing = false;
    size_t misses = 0;  // single queries since it was read or has changed
    int ahead_depth = 0;
    double file_opened_s = 0;

    // Of a file or symbolic link.
    DataPtr data;
    std::shared_ptr<const Piece> spare;  // bytes of this version that are only in memory
    unsigned openers = 0;                // threads that are fetching it for an open, or ahead of one
    double fetched_s = 0;
    uint64_t window = 0;  // how many chunks are read ahead
    std::unique_ptr<PendingWrites> writing;
    bool is_filled_here = false;  // it was empty when the programs that have it open began to write
    std::unique_ptr<std::string> target;
    std::optional<std::pair<NodePtr, std::string>> hidden;  // where its last closer finds it, to remove it

    // Set when the node is made, and never changed.
    std::shared_ptr<Draft> draft;  // the node is a file of the journal
    NodePtr successor;             // the node is a snapshot of that file

    bool is_given_back = false;  // of a draft: its name belongs to the main site's file again
    bool is_rewritten = false;   // of a snapshot: the file has not merely grown

    bool is_busy() const { return writing && writing->is_busy(); }

    // Closes the cached file if nothing uses it. A chunk that came later could overwrite what its next user writes.
    void close_data() {
        if (data && data->is_saved && !opens && !openers && !is_busy() && !data->is_fetching()) data = nullptr;
    }

    // Whether all these bytes are in `spare`.
    bool read_spare(uint64_t offset, uint64_t end, std::string &bytes) const {
        if (!spare || offset < spare->offset || end > spare->end()) return false;
        bytes.assign(spare->bytes, offset - spare->offset, end - offset);
        return true;
    }
};

// What the kernel may keep, and for how long. Without a node, the name does not exist.
struct LookupResult {
    NodePtr node;
    double name_until_s = 0;
};

}  // namespace ctdbpy_cache

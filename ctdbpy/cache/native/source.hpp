// SPDX-License-Identifier: GPL-3.0-or-later
// What the cache needs from the main site. `Nfs` and `LocalSource` provide it.
#pragma once

#include <fcntl.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <cstring>
#include <ctime>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <stdexcept>
#include <string>
#include <utility>
#include <vector>

namespace ctdbpy_cache {

// This clock also runs while the machine sleeps, because cached answers age then, too.
inline double now_s() {
    timespec now;
    clock_gettime(CLOCK_BOOTTIME, &now);
    return double(now.tv_sec) + double(now.tv_nsec) * 1e-9;
}

// For whom a call is made: AUTH_SYS credentials.
struct User {
    uint32_t uid = 0, gid = 0;
    std::vector<uint32_t> groups;
};

// Says whether the program for which this thread works was killed. A thread without a program leaves it empty.
inline thread_local std::function<bool()> program_was_killed;

// Set by a thread that checks before it changes. After a broken connection its check is too old, so its calls end with
// EHOSTDOWN and are not sent again.
inline thread_local bool sends_once = false;

// A file descriptor that is closed with its owner. If it could not be opened, `error` says why.
struct Descriptor {
    const int fd, error;
    explicit Descriptor(int opened) : fd(opened), error(opened < 0 ? errno : 0) {}
    Descriptor(const Descriptor &) = delete;
    ~Descriptor() {
        if (fd >= 0) close(fd);
    }

    // Reads fewer bytes only at the end of the file. Returns 0 or an errno, as `write` does.
    int read(uint64_t offset, size_t count, std::string &bytes) const {
        if (error) return error;
        bytes.resize(count);
        for (size_t have = 0; have < bytes.size();) {
            ssize_t more = pread(fd, bytes.data() + have, count - have, off_t(offset + have));
            if (more < 0) return errno;
            if (!more) bytes.resize(have);
            have += size_t(more);
        }
        return 0;
    }

    int write(uint64_t offset, std::string_view bytes) const {
        for (size_t done = 0; !error && done < bytes.size();) {
            ssize_t more = pwrite(fd, bytes.data() + done, bytes.size() - done, off_t(offset + done));
            if (more < 0) return errno;
            done += size_t(more);
        }
        return error;
    }

    int sync() const { return error ? error : fsync(fd) ? errno : 0; }
};

struct Time {
    uint32_t s = 0, ns = 0;
    auto operator<=>(const Time &) const = default;
};

inline Time time_now() {
    timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    return {uint32_t(now.tv_sec), uint32_t(now.tv_nsec)};
}

// The attributes that change when a file's content does.
struct Version {
    uint64_t size = 0;
    Time mtime, ctime;
    auto operator<=>(const Version &) const = default;
    // A new name, link or owner changes only `ctime`.
    bool has_content_of(const Version &other) const { return size == other.size && mtime == other.mtime; }
};

struct Attr {
    uint32_t type = 0, mode = 0, nlink = 0, uid = 0, gid = 0, major = 0, minor = 0;
    uint64_t size = 0, used = 0, fileid = 0;
    Time atime, mtime, ctime;

    Version version() const { return {size, mtime, ctime}; }
    bool is_directory() const { return type == 2; }
    bool is_file() const { return type == 1; }
    bool is_link() const { return type == 5; }
};

// How an object was before and after a call changed it.
struct Change {
    std::optional<Version> before;
    std::optional<Attr> after;
};

// Attributes to set.
struct NewAttr {
    enum When : uint32_t { KEEP, NOW, GIVEN };
    std::optional<uint32_t> mode = {}, uid = {}, gid = {};
    std::optional<uint64_t> size = {};
    When set_atime = KEEP, set_mtime = KEEP;
    Time atime = {}, mtime = {};
};

struct NewEntry {
    std::string handle;
    std::optional<Attr> attr;
};

struct ListedEntry {
    std::string name, handle;
    uint64_t fileid = 0;
    std::optional<Attr> attr;
};

enum class WaitPolicy {
    UNLESS_CUT,  // there is an old answer: do not wait while the WAN link is down
    NEEDED,    // the administrator has chosen whether to wait
};

using Handle = std::string;
using Statistics = std::map<std::string, double>;

// The calls have the meaning of NFSv3's procedures. Each returns 0 or an errno, and EHOSTDOWN for a WAN link that is
// down.
class Source {
  public:
    static constexpr size_t HANDLE_MAX = 64, NAME_MAX_BYTES = 255, PATH_MAX_BYTES = 4096;

    virtual ~Source() = default;

    // The handle of the exported directory. Throws runtime_error.
    virtual Handle root() = 0;
    // When the server last answered, if the WAN link is down. Otherwise 0.
    virtual double cut_since_s() { return 0; }
    bool is_cut() { return cut_since_s() != 0; }
    virtual Statistics statistics() = 0;
    // Ends all calls that wait.
    virtual void stop() {}
    // The cache no longer knows this handle.
    virtual void forget(const Handle &) {}

    virtual int getattr(const User &, const Handle &, Attr &, WaitPolicy = WaitPolicy::NEEDED) = 0;
    virtual int setattr(const User &, const Handle &, const NewAttr &, Change &) = 0;
    virtual int lookup(const User &, const Handle &, const std::string &name, NewEntry &,
                       WaitPolicy = WaitPolicy::NEEDED) = 0;
    virtual int readlink(const User &, const Handle &, std::string &target) = 0;
    // Reads fewer bytes only at the end of the file. The attributes are from after the reading. Returns EAGAIN if the
    // file changed between two parts. `in_stripes`: little else is in flight, so many connections may take part.
    virtual int read(const User &, const Handle &, uint64_t offset, size_t count, bool in_stripes, std::string &,
                     Attr &) = 0;
    // Writes to the server's disk, not only to its memory. Returns an error if not all could be written.
    virtual int write(const User &, const Handle &, uint64_t offset, std::string_view, bool in_stripes,
                      std::vector<Change> &) = 0;
    // `verifier` makes it an exclusive creation, after which the caller sets the attributes.
    virtual int create(const User &, const Handle &, const std::string &name, const NewAttr &,
                       const std::optional<uint64_t> &verifier, NewEntry &, Change &) = 0;
    virtual int mkdir(const User &, const Handle &, const std::string &name, const NewAttr &, NewEntry &, Change &) = 0;
    virtual int symlink(const User &, const Handle &, const std::string &name, const std::string &target, NewEntry &,
                        Change &) = 0;
    virtual int mknod(const User &, const Handle &, const std::string &name, mode_t, dev_t, const NewAttr &, NewEntry &,
                      Change &) = 0;
    virtual int remove(const User &, const Handle &, const std::string &name, bool is_directory, Change &) = 0;
    virtual int rename(const User &, const Handle &from, const std::string &name, const Handle &to,
                       const std::string &new_name, Change &from_change, Change &to_change, bool &was_repeated) = 0;
    virtual int link(const User &, const Handle &, const Handle &directory, const std::string &name,
                     std::optional<Attr> &, Change &, bool &was_repeated) = 0;
    // The whole directory without "." and "..", and its attributes from the beginning.
    virtual int list(const User &, const Handle &, std::vector<ListedEntry> &, std::optional<Attr> &, WaitPolicy) = 0;
    virtual int statfs(const User &, const Handle &, struct statvfs &, WaitPolicy) = 0;
};

}  // namespace ctdbpy_cache

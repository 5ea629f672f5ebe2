// SPDX-License-Identifier: GPL-3.0-or-later
// A directory of this host as the source: a file system that the kernel has mounted already.
//
// Each call runs with the ids of the program's user. A handle holds the inode number and the time of birth, and a table
// says under which names it was seen. No call follows a symbolic link or leaves the file system.
#pragma once

#include <dirent.h>
#include <sched.h>
#include <sys/fsuid.h>
#include <sys/syscall.h>

#include <unordered_map>

#include "source.hpp"
#include "xdr.hpp"

namespace ctdbpy_cache {

class LocalSource : public Source {
  public:
    explicit LocalSource(const std::string &path) : top_(open(path.c_str(), O_PATH | O_DIRECTORY | O_CLOEXEC)) {
        NewEntry made;
        if (int error = top_.error ? top_.error : examine(top_.fd, "", made))
            throw std::runtime_error("cannot mount '" + path + "': " + strerror(error));
        root_ = made.handle;
    }

    Handle root() override { return root_; }
    Statistics statistics() override {
        return {{"calls", double(calls_)}, {"asked_again", 0}, {"copied_bytes", 0}, {"repeated_calls", 0}};
    }

    void forget(const Handle &handle) override {
        std::lock_guard lock(mutex_);
        names_.erase(handle);
    }

    int getattr(const User &who, const Handle &handle, Attr &attr, WaitPolicy) override {
        return with(who, handle, [&](int, const Attr &now) {
            attr = now;
            return 0;
        });
    }

    int setattr(const User &who, const Handle &handle, const NewAttr &wanted, Change &change) override {
        return changing(who, handle, change, [&](int fd) {
            std::string path = path_to(fd);
            if ((wanted.uid || wanted.gid) &&
                fchownat(fd, "", wanted.uid.value_or(-1), wanted.gid.value_or(-1), AT_EMPTY_PATH))
                return errno;
            if (wanted.mode && chmod(path.c_str(), *wanted.mode)) return errno;
            if (wanted.size) {
                Descriptor file(reopen(who, fd, O_WRONLY));
                if (int error = file.error ? file.error : result(ftruncate(file.fd, off_t(*wanted.size)))) return error;
            }
            timespec times[] = {time_of(wanted.set_atime, wanted.atime), time_of(wanted.set_mtime, wanted.mtime)};
            // Truncating has set the time, which only the owner could do explicitly.
            if (wanted.size && wanted.set_mtime == NewAttr::NOW) times[1].tv_nsec = UTIME_OMIT;
            return result(utimensat(AT_FDCWD, path.c_str(), times, 0));
        });
    }

    int lookup(const User &who, const Handle &directory, const std::string &name, NewEntry &made, WaitPolicy) override {
        return with(who, directory, [&](int fd, const Attr &) { return enter(directory, fd, name, made); });
    }

    int readlink(const User &who, const Handle &handle, std::string &target) override {
        return with(who, handle, [&](int fd, const Attr &) {
            char bytes[PATH_MAX_BYTES];
            ssize_t count = readlinkat(fd, "", bytes, sizeof bytes);
            if (count >= 0) target.assign(bytes, size_t(count));
            return result(count);
        });
    }

    int read(const User &who, const Handle &handle, uint64_t offset, size_t count, bool, std::string &bytes,
             Attr &attr) override {
        Change change;
        int error = changing(who, handle, change,
                             [&](int fd) { return Descriptor(reopen(who, fd, O_RDONLY)).read(offset, count, bytes); });
        if (change.after) attr = *change.after;
        return error ? error : change.after ? 0 : ESTALE;
    }

    int write(const User &who, const Handle &handle, uint64_t offset, std::string_view bytes, bool,
              std::vector<Change> &changes) override {
        return changing(who, handle, changes.emplace_back(),
                        [&](int fd) { return Descriptor(reopen(who, fd, O_WRONLY | O_DSYNC)).write(offset, bytes); });
    }

    int create(const User &who, const Handle &directory, const std::string &name, const NewAttr &wanted,
               const std::optional<uint64_t> &verifier, NewEntry &made, Change &change) override {
        int flags = O_WRONLY | O_CREAT | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC;
        flags |= (verifier ? O_EXCL : 0) | (wanted.size ? O_TRUNC : 0);
        return make(who, directory, name, made, change,
                    [&](int fd) { return Descriptor(openat(fd, name.c_str(), flags, *wanted.mode)).error; });
    }

    int mkdir(const User &who, const Handle &directory, const std::string &name, const NewAttr &wanted, NewEntry &made,
              Change &change) override {
        return make(who, directory, name, made, change,
                    [&](int fd) { return result(mkdirat(fd, name.c_str(), *wanted.mode)); });
    }

    int symlink(const User &who, const Handle &directory, const std::string &name, const std::string &target,
                NewEntry &made, Change &change) override {
        return make(who, directory, name, made, change,
                    [&](int fd) { return result(symlinkat(target.c_str(), fd, name.c_str())); });
    }

    int mknod(const User &who, const Handle &directory, const std::string &name, mode_t mode, dev_t device,
              const NewAttr &, NewEntry &made, Change &change) override {
        return make(who, directory, name, made, change,
                    [&](int fd) { return result(mknodat(fd, name.c_str(), mode, device)); });
    }

    int remove(const User &who, const Handle &directory, const std::string &name, bool is_directory,
               Change &change) override {
        return changing(who, directory, change,
                        [&](int fd) { return result(unlinkat(fd, name.c_str(), is_directory ? AT_REMOVEDIR : 0)); });
    }

    int rename(const User &who, const Handle &from, const std::string &name, const Handle &to,
               const std::string &new_name, Change &from_change, Change &to_change, bool &) override {
        return changing(who, from, from_change, [&](int old) {
            // Other threads have to find the file right after the renaming.
            if (NewEntry made; !examine(old, name, made)) remember(made.handle, {to, new_name});
            return changing(who, to, to_change,
                            [&](int fd) { return result(renameat(old, name.c_str(), fd, new_name.c_str())); });
        });
    }

    int link(const User &who, const Handle &handle, const Handle &directory, const std::string &name,
             std::optional<Attr> &attr, Change &change, bool &) override {
        NewEntry made;
        int error = with(who, handle, [&](int file, const Attr &) {
            return make(who, directory, name, made, change, [&](int fd) {
                return result(linkat(AT_FDCWD, path_to(file).c_str(), fd, name.c_str(), AT_SYMLINK_FOLLOW));
            });
        });
        attr = made.attr;
        return error;
    }

    int list(const User &who, const Handle &directory, std::vector<ListedEntry> &listed, std::optional<Attr> &attr,
             WaitPolicy) override {
        return with(who, directory, [&](int fd, const Attr &now) {
            attr = now;
            std::unique_ptr<DIR, int (*)(DIR *)> stream(opendir(path_to(fd).c_str()), closedir);
            if (!stream) return errno;
            while (true) {
                errno = 0;
                dirent *entry = readdir(stream.get());
                if (!entry) return errno;
                std::string name = entry->d_name;
                NewEntry made;
                if (name == "." || name == ".." || enter(directory, fd, name, made) == ENOENT) continue;
                listed.push_back({name, made.handle, entry->d_ino, made.attr});
            }
        });
    }

    int statfs(const User &, const Handle &, struct statvfs &found, WaitPolicy) override {
        return result(fstatvfs(top_.fd, &found));
    }

  private:
    using Name = std::pair<Handle, std::string>;
    static constexpr size_t NAMES_MAX = 8;
    static constexpr int STEPS_MAX = 2048;

    static int result(ssize_t returned) { return returned < 0 ? errno : 0; }
    static std::string path_to(int fd) { return "/proc/self/fd/" + std::to_string(fd); }

    static timespec time_of(NewAttr::When when, const Time &time) {
        return {time_t(time.s), when == NewAttr::KEEP ? UTIME_OMIT : when == NewAttr::NOW ? UTIME_NOW : long(time.ns)};
    }

    // For this thread only. The C library's setgroups would change all threads.
    static bool become(const User &who) {
        thread_local bool has_own_umask = unshare(CLONE_FS) == 0;
        if (has_own_umask) umask(0);  // the kernel has applied the program's
        setfsgid(who.gid);
        setfsuid(who.uid);
        return syscall(SYS_setgroups, who.groups.size(), who.groups.data()) == 0 && uint32_t(setfsuid(-1)) == who.uid;
    }

    // As on an NFS server, the owner may use a file whatever its mode is: programs create read-only files and fill
    // them.
    static int reopen(const User &who, int fd, int flags) {
        int opened = open(path_to(fd).c_str(), flags | O_CLOEXEC);
        struct stat file{};
        if (opened >= 0 || errno != EACCES || fstat(fd, &file) || file.st_uid != who.uid) return opened;
        setfsuid(0);
        opened = open(path_to(fd).c_str(), flags | O_CLOEXEC);
        setfsuid(who.uid);
        return opened;
    }

    static int examine(int fd, const std::string &name, NewEntry &made) {
        static constexpr mode_t TYPES[] = {0, S_IFREG, S_IFDIR, S_IFBLK, S_IFCHR, S_IFLNK, S_IFSOCK, S_IFIFO};
        struct statx x{};
        if (statx(fd, name.c_str(), AT_EMPTY_PATH | AT_SYMLINK_NOFOLLOW, STATX_BASIC_STATS | STATX_BTIME, &x))
            return errno;
        if (!name.empty() && x.stx_attributes & STATX_ATTR_MOUNT_ROOT) return EXDEV;
        auto time = [](const statx_timestamp &stamp) { return Time{uint32_t(stamp.tv_sec), stamp.tv_nsec}; };
        auto type = uint32_t(std::find(TYPES, TYPES + 8, x.stx_mode & S_IFMT) - TYPES);
        made.attr = {type,
                     x.stx_mode & 07777u,
                     x.stx_nlink,
                     x.stx_uid,
                     x.stx_gid,
                     x.stx_rdev_major,
                     x.stx_rdev_minor,
                     x.stx_size,
                     x.stx_blocks * 512,
                     x.stx_ino,
                     time(x.stx_atime),
                     time(x.stx_mtime),
                     time(x.stx_ctime)};
        Time birth = x.stx_mask & STATX_BTIME ? time(x.stx_btime) : Time{};
        made.handle = Writer().u64(x.stx_ino).u32(type).u32(birth.s).u32(birth.ns).bytes;
        return 0;
    }

    int enter(const Handle &directory, int fd, const std::string &name, NewEntry &made) {
        int error = examine(fd, name, made);
        if (!error) remember(made.handle, {directory, name});
        return error;
    }

    void remember(const Handle &handle, const Name &name) {
        std::lock_guard lock(mutex_);
        std::vector<Name> &names = names_[handle];
        std::erase(names, name);
        names.insert(names.begin(), name);
        if (names.size() > NAMES_MAX) names.pop_back();
    }

    // Opens what the handle stands for with O_PATH. Returns -1 and sets errno if none of its names leads there.
    int find(const Handle &handle, NewEntry &made, int &steps_left) {
        if (handle == root_) return examine(top_.fd, "", made) ? -1 : fcntl(top_.fd, F_DUPFD_CLOEXEC, 0);
        std::vector<Name> names;
        {
            std::lock_guard lock(mutex_);
            if (auto found = names_.find(handle); found != names_.end()) names = found->second;
        }
        int error = ESTALE;
        for (const auto &[directory, name] : names) {
            if (--steps_left < 0) break;  // outdated names can form a circle
            Descriptor above(find(directory, made, steps_left));
            int fd = above.error ? -1 : openat(above.fd, name.c_str(), O_PATH | O_NOFOLLOW | O_CLOEXEC);
            if (fd < 0 && errno != ENOENT) error = errno;
            if (fd < 0) continue;
            if (!examine(fd, "", made) && made.handle == handle) return fd;
            close(fd);
        }
        errno = error;
        return -1;
    }

    int with(const User &who, const Handle &handle, const std::function<int(int, const Attr &)> &action) {
        calls_++;
        int error = EPERM, steps_left = STEPS_MAX;
        if (become(who)) {
            NewEntry made;
            Descriptor found(find(handle, made, steps_left));
            error = found.error ? found.error : action(found.fd, *made.attr);
        }
        become(User{});
        return error;
    }

    int changing(const User &who, const Handle &handle, Change &change, const std::function<int(int)> &action) {
        return with(who, handle, [&](int fd, const Attr &before) {
            int error = action(fd);
            NewEntry made;
            examine(fd, "", made);
            change = {before.version(), made.attr};
            return error;
        });
    }

    int make(const User &who, const Handle &directory, const std::string &name, NewEntry &made, Change &change,
             const std::function<int(int)> &action) {
        return changing(who, directory, change, [&](int fd) {
            int error = action(fd);
            return error ? error : enter(directory, fd, name, made);
        });
    }

    const Descriptor top_;
    Handle root_;
    std::mutex mutex_;
    std::unordered_map<Handle, std::vector<Name>> names_;
    std::atomic<uint64_t> calls_ = 0;
};

}  // namespace ctdbpy_cache

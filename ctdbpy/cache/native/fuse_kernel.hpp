// SPDX-License-Identifier: GPL-3.0-or-later
// The kernel's side of FUSE: its attributes, the program behind a request, and invalidation notifications.
#pragma once

#define FUSE_USE_VERSION 312
#include <fuse_lowlevel.h>

#include <csignal>
#include <fstream>

#include "core.hpp"

namespace ctdbpy_cache {

inline struct stat stat_of(const Attr &attr) {
    static constexpr mode_t types[] = {0, S_IFREG, S_IFDIR, S_IFBLK, S_IFCHR, S_IFLNK, S_IFSOCK, S_IFIFO};
    struct stat found{};
    found.st_ino = attr.fileid;
    found.st_mode = (attr.type < 8 ? types[attr.type] : 0) | (attr.mode & 07777);
    found.st_nlink = attr.nlink;
    found.st_uid = attr.uid;
    found.st_gid = attr.gid;
    found.st_rdev = makedev(attr.major, attr.minor);
    found.st_size = off_t(attr.size);
    found.st_blksize = 128 << 10;
    found.st_blocks = blkcnt_t((attr.used + 511) / 512);
    found.st_atim = {time_t(attr.atime.s), long(attr.atime.ns)};
    found.st_mtim = {time_t(attr.mtime.s), long(attr.mtime.ns)};
    found.st_ctim = {time_t(attr.ctime.s), long(attr.ctime.ns)};
    return found;
}

// While a program waits for this thread, the thread notices if the program is killed.
class RequestScope {
  public:
    explicit RequestScope(fuse_req_t request) {
        program_was_killed = [request] {
            if (!fuse_req_interrupted(request)) return false;
            std::ifstream status("/proc/" + std::to_string(fuse_req_ctx(request)->pid) + "/status");
            for (std::string line; std::getline(status, line);)
                if (line.rfind("SigPnd:", 0) == 0)
                    return (std::stoull(line.substr(7), nullptr, 16) >> (SIGKILL - 1) & 1) != 0;
            return true;  // it is gone
        };
    }
    ~RequestScope() { program_was_killed = nullptr; }
};

inline User who(fuse_req_t request) {
    const fuse_ctx *context = fuse_req_ctx(request);
    User found{uint32_t(context->uid), uint32_t(context->gid), {}};
    if (!found.uid) return found;
    gid_t groups[64];
    int count = fuse_req_getgroups(request, 64, groups);
    for (int i = 0; i < std::min(count, 64); i++)
        if (groups[i] != context->gid) found.groups.push_back(groups[i]);
    return found;
}

// Makes the kernel ask again for the attributes of an inode. It does not wait.
//
// Notifications never make the kernel drop names or pages. Those requests wait for locks that programs hold while they
// wait for the cache, so a cache that is killed at such a moment would never end. Names get a short life instead, and
// pages are dropped by the next open.
inline int drop_attributes(fuse_session *session, uint64_t id) {
    return fuse_lowlevel_notify_inval_inode(session, id, -1, 0);
}

}  // namespace ctdbpy_cache

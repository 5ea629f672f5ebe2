# SPDX-License-Identifier: GPL-3.0-or-later
"""For setup.py: builds `native`, the cffi binding to libnfs 4 or 5 and libfuse 3, from their own headers."""

from __future__ import annotations

import logging
import os
import re
import shlex
import subprocess
from typing import Final

from cffi import FFI

log = logging.getLogger("ctdbpy.cache")

_INCLUDED: Final = """sys/fsuid sys/stat sys/syscall sys/time sched unistd fuse3/fuse_lowlevel
    nfsc/libnfs nfsc/libnfs-raw nfsc/libnfs-raw-mount nfsc/libnfs-raw-nfs nfsc/libnfs-raw-nlm"""
_HEADERS: Final = "".join(f"#include <{name}.h>\n" for name in _INCLUDED.split())
_FLAGS: Final = ["-DFUSE_USE_VERSION=35", "-D_FILE_OFFSET_BITS=64", "-D_GNU_SOURCE"]
#: The preprocessor's output for the libraries' headers. From it, all types and these functions are copied.
_OWN: Final = r'(?m)^# \d+ "\S*/(?:fuse3/fuse_(?!log)|nfsc/libnfs-).*\n((?:(?!# ).*\n)*)'
_TYPES: Final = r"(?ms)^(?:struct|enum) \w+ \{.*?^\};|^typedef (?:struct \{.*?\})?[^;{]*;"
_FUNCTIONS: Final = r"""(?mx)^[\w ]+[ *](?: libnfs_authunix
    | rpc_(?:nfs3|nfsacl|nlm4|mount3|null|connect|service|get_fd|which_events|set_auth|init_context|destroy)
    | fuse_(?:reply|req_|add|lowlevel_notify_inval_inode|session_(?:mount|unmount|fd|process|receive))
    )\w*\([^;{]*\);"""
#: The compiler completes these. Lists initialise the fields in the order that they have here.
_SYSTEM: Final = """
typedef int... off_t; typedef int... dev_t; typedef int... time_t; typedef int... nlink_t;
typedef int... blksize_t; typedef int pid_t; typedef char *caddr_t;
typedef unsigned u_int, mode_t, uid_t, gid_t;
struct timespec { time_t tv_sec; long tv_nsec; ...; };
struct stat { mode_t st_mode; nlink_t st_nlink; uid_t st_uid; gid_t st_gid; dev_t st_rdev; off_t st_size;
    off_t st_blocks; uint64_t st_ino; struct timespec st_atim, st_mtim, st_ctim; blksize_t st_blksize; ...; };
struct statvfs { uint64_t f_blocks, f_bfree, f_bavail, f_files, f_ffree, f_favail;
    unsigned long f_bsize, f_frsize, f_namemax; ...; };
struct flock { short l_type, l_whence; off_t l_start, l_len; ...; };
struct statx_timestamp { int64_t tv_sec; uint32_t tv_nsec; ...; };
struct statx { struct statx_timestamp stx_btime; uint64_t stx_attributes; ...; };
int statx(int, const char *, int, unsigned, struct statx *);
int setfsuid(uid_t), setfsgid(gid_t), unshare(int); long syscall(long, size_t, gid_t *);
struct fuse_session *fuse_session_new(struct fuse_args *, const struct fuse_lowlevel_ops *, size_t, void *);
int utimensat(int, const char *, const struct timespec *, int);
static const int SYS_setgroups, CLONE_FS, AT_EMPTY_PATH, STATX_BTIME, STATX_ATTR_MOUNT_ROOT, UTIME_NOW,
    UTIME_OMIT, FUSE_CAP_POSIX_ACL, FUSE_CAP_READDIRPLUS_AUTO;
typedef void (*rpc_cb)(struct rpc_context *, int, void *, void *);
extern "Python" void on_reply(struct rpc_context *, int, void *, void *);
"""


def extensions() -> list[object]:
    flags = [os.environ.get(name, "") for name in ("CFLAGS", "CPPFLAGS")]
    command = [*shlex.split(" ".join([os.environ.get("CC", "cc"), *flags])), *_FLAGS, "-E", "-"]
    result = subprocess.run(command, input=_HEADERS, text=True, capture_output=True, check=False)
    if result.returncode or "rpc_nfs3_read_async" not in result.stdout:
        log.warning("building without the cache: it needs headers of libfuse 3 and libnfs 4 or 5")
        return []
    ffi, own = FFI(), "".join(re.findall(_OWN, result.stdout))
    declarations = [_SYSTEM, *re.findall(_TYPES, own), *re.findall(_FUNCTIONS, own)]
    ffi.cdef("\n".join(declarations), override=True)  # libnfs 4 declares u_int, too
    ffi.set_source(
        "ctdbpy.cache.shell.native", _HEADERS, libraries=["fuse3", "nfs"], extra_compile_args=_FLAGS
    )
    return [ffi.distutils_extension("build/cffi")]

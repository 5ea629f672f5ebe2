# SPDX-License-Identifier: GPL-3.0-or-later
"""A program for root: asks the kernel what users may do with files, whichever folders lie above those.

Stdin has {"users": [[uid, [gid, ...]], ...], "paths": [...]}. It prints by path the bits of each user.
"""

from __future__ import annotations

import ctypes
import json
import os
import sys

#: Source: linux/fcntl.h, and the number of faccessat2(2), which is the same on all common architectures.
_AT_EACCESS, _AT_EMPTY_PATH, _FACCESSAT2 = 0x200, 0x1000, 439
_NO_GROUP = 65000
_MODES = (os.R_OK, os.W_OK, os.X_OK)


def main():
    request = json.load(sys.stdin)
    syscall = ctypes.CDLL(None).syscall
    flags = _AT_EACCESS | _AT_EMPTY_PATH
    files = {path: os.open(path, os.O_PATH | os.O_NOFOLLOW) for path in request["paths"]}
    found = {path: [] for path in files}
    for uid, gids in request["users"]:
        os.setgroups(gids)
        os.setegid(_NO_GROUP)
        os.seteuid(uid)
        for path, file in files.items():
            allowed = [each for each in _MODES if not syscall(_FACCESSAT2, file, b"", each, flags)]
            found[path].append(sum(allowed))
        os.seteuid(0)
    json.dump(found, sys.stdout)


if __name__ == "__main__":
    main()

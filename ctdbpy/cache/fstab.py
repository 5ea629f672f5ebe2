# SPDX-License-Identifier: GPL-3.0-or-later
"""Turns what mount(8) passes for a line of /etc/fstab into the arguments of `ctdbpy-cache mount`."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from typing import Final

#: The kernel acts on these.
FLAGS: Final = frozenset(("ro", "rw", "exec", "noexec", "suid", "nosuid", "dev", "nodev", "noatime"))
#: mount(8) or systemd acts on these, or they are the default anyway.
_IGNORED: Final = frozenset(
    ("", "defaults", "auto", "noauto", "nofail", "_netdev", "nouser", "comment", "relatime", "allow_other")
)


def translate(argv: Sequence[str]) -> list[str]:
    """`SOURCE DIRECTORY -o size=20G,ro` becomes `mount SOURCE DIRECTORY --size=20G --flag=ro`."""
    parser = argparse.ArgumentParser(prog="mount.fuse.ctdbpy-cache", add_help=False)
    parser.add_argument("source")
    parser.add_argument("place")
    parser.add_argument("-o", action="append", default=[])
    parser.add_argument("-t")
    parser.add_argument("-n", "-s", "-v", action="store_true")
    parser.add_argument("-f", action="store_true")
    args = parser.parse_args(argv)
    if args.f:  # mount --fake
        parser.exit()
    words = ["mount", args.source, args.place]
    for option in ",".join(args.o).split(","):
        name, equals, value = option.partition("=")
        if name in FLAGS:
            words.append(f"--flag={name}")
        elif name not in _IGNORED and not name.lower().startswith("x-"):
            words.append(f"--{name.replace('_', '-')}{equals}{value}")
    return words

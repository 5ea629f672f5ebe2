# SPDX-License-Identifier: GPL-3.0-or-later
"""What a stack is made of, and the options with which the lab, the demo and benchmarks choose it."""

from __future__ import annotations

import argparse
from dataclasses import dataclass

from ctdbpy.lab.stack import images
from ctdbpy.lab.stack.storage import FILE_SYSTEMS


@dataclass(frozen=True, slots=True)
class StackSpec:
    """`samba` is a key of `images.RELEASES`, and `fs` one of `storage.FILE_SYSTEMS`."""

    nodes: int
    samba: str
    fs: str = "shared"
    domain: bool = False
    arbiter: bool = False

    @property
    def has_persistent_handles(self) -> bool:
        return tuple(map(int, self.samba.split("."))) >= (4, 25)

    def __str__(self) -> str:
        parts = [
            f"{self.nodes} nodes{' and an arbiter' * self.arbiter}",
            f"Samba {self.samba}",
            FILE_SYSTEMS[self.fs].title,
        ]
        return ", ".join([*parts, "domain"] if self.domain else parts)


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that `from_options` reads."""
    group = parser.add_argument_group(
        "the stack", "With any of these, the nodes run Debian's packages in a Debian of their own."
    )
    group.add_argument(
        "--samba", choices=images.RELEASES, help=f"its version (default: {images.default_samba()})"
    )
    group.add_argument(
        "--fs",
        choices=FILE_SYSTEMS,
        help="the cluster file system (default: shared); gluster has its bricks on the nodes, "
        "gluster-servers on three other hosts; with cephfs-kernel, gfs2 and ocfs2 each node boots a kernel",
    )
    group.add_argument("--domain", action="store_true", help="join an Active Directory domain")
    group.add_argument(
        "--arbiter", action="store_true", help="two nodes get an arbiter, on the host 'arbiter'"
    )


def from_options(args: argparse.Namespace, nodes: int) -> StackSpec | None:
    """Return the stack that the options ask for; None if none of them was given."""
    if not (args.samba or args.fs or args.domain or args.arbiter):
        return None
    return StackSpec(
        nodes, args.samba or images.default_samba(), args.fs or "shared", args.domain, args.arbiter
    )

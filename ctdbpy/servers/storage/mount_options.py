# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds cluster file systems that lack the mount and volume options which the manual demands."""

from __future__ import annotations

import mmap
import os
import re
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition, Risk
from ctdbpy.config.schema.fuse_clients import limits_threads
from ctdbpy.config.schema.mounts import Mount, read_mounts
from ctdbpy.errors import ProgramError, ServiceError
from ctdbpy.programs import run_forked
from ctdbpy.servers.storage import locations
from ctdbpy.wire.script_reports import format_advice

_TIMEOUT_S: Final = 10.0
_ON: Final = ("on", "yes", "true", "enable", "1")
_OLD_DATA: Final = "clients can read old data under a lock"
_LATE_WRITES: Final = "a node that was evicted can go on changing files"
#: The default is that of libfuse since 3.12.
_FUSE_THREADS_DEFAULT: Final = 10
_FUSE_THREADS_MIN: Final = 100
#: By kind of mount: an option that it must not have, and why.
_FORBIDDEN: Final = {
    "ceph": ("recover_session=clean", _LATE_WRITES),
    "gfs2": ("localflocks", "other nodes do not see this one's locks"),
    "ocfs2": ("localflocks", "other nodes do not see this one's locks"),
}
_GLUSTER_MOUNT: Final = {
    "direct-io-mode": "enable",
    "attribute-timeout": "0",
    "entry-timeout": "0",
    "auto-invalidation": "yes",
}
#: By translator of a GlusterFS client: its option, the safe value, and the volume's options for that.
_GLUSTER_OPTIONS: Final = (
    ("performance/md-cache", "md-cache-timeout", "0", "performance.md-cache-timeout 0"),
    ("cluster/replicate", "eager-lock", "off", "cluster.eager-lock off"),
    (
        "performance/md-cache",
        "cache-invalidation",
        "on",
        (
            "features.cache-invalidation on features.cache-invalidation-timeout 600 "
            "performance.cache-invalidation on"
        ),
    ),
)


def find_risks() -> Iterator[Condition]:
    """The risks of all mounts."""
    # A bind mount has the options of its source.
    for mount in {each.device: each for each in reversed(read_mounts().values())}.values():
        yield from _risks_of(mount)


@cache
def find_losses(mount: Mount) -> dict[str, str]:
    """By the name of its code, each risk of a mount that needs no fault to lose data, with its repair."""
    return {
        each.code.name: format_advice(each)
        for each in _risks_of(mount)
        if each.code.risk is Risk.PROVEN and _LATE_WRITES not in each.text
    }


def has_local_locks(mount: Mount) -> bool:
    """Whether it is OCFS2 with its own stack, o2cb, which passes no POSIX lock to other nodes.

    Source: ocfs2_stack_supports_plocks() and ocfs2_show_options() in fs/ocfs2 of Linux.
    """
    stacks = re.findall(r"\bcluster_stack=(\w+)", mount.options)
    return mount.kind == "ocfs2" and stacks in ([], ["o2cb"])


def _risks_of(mount: Mount) -> Iterator[Condition]:
    """Child processes ask the file system, because it may hang."""
    option, effect = _FORBIDDEN.get(mount.kind, (None, ""))
    try:
        if option in mount.options.split(","):
            yield _unsafe(mount, f"with {option}", effect)
        elif mount.kind == "fuse.ceph-fuse":
            yield from _check_ceph_fuse(mount)
        elif mount.kind == "fuse.glusterfs":
            yield from _check_gluster(mount)
    except ProgramError as error:
        yield codes.CHECK_FAILED(error=f"cannot check '{mount.mount_point}': {error.reason}")
    except ServiceError:
        pass  # A container does not see the mount's process.


def missing_volume_options(translators: list[tuple[str, Mapping[str, str]]]) -> list[str]:
    """The words for `gluster volume set` that a client with these translators and options needs."""
    kinds = {kind for kind, _ in translators}
    caches = ("write-behind", "quick-read", "open-behind")
    return [f"performance.{each} off" for each in caches if f"performance/{each}" in kinds] + [
        words
        for translator, name, safe, words in _GLUSTER_OPTIONS
        if any(kind == translator and not _is_same(options.get(name), safe) for kind, options in translators)
    ]


def _check_ceph_fuse(mount: Mount) -> Iterator[Condition]:
    """`fuse_disable_pagecache` can also come from Ceph's monitors, so this tests its effect.

    The kernel refuses a shared mapping of a FUSE file that bypasses the page cache.
    Source: Ceph's src/client/fuse_ll.cc, and Linux' fs/fuse/file.c.
    """

    def map_file() -> int:
        with tempfile.TemporaryFile(prefix=".ctdbpy-check-", dir=mount.mount_point) as file:
            file.truncate(1)
            mmap.mmap(file.fileno(), 1, prot=mmap.PROT_READ).close()
        return 0

    if run_forked(map_file, timeout_s=_TIMEOUT_S, title="mmap").status == 0:
        yield codes.CEPH_FUSE_PAGE_CACHE(mount_point=mount.mount_point)
    options = locations.fuse_options(mount)
    if options.get("client_reconnect_stale") in _ON:
        yield _unsafe(mount, "with client_reconnect_stale", _LATE_WRITES)
    given = re.search(r"\bmax_threads=(\d+)", options.get("o", ""))
    count = int(given[1]) if given else _FUSE_THREADS_DEFAULT
    if count < _FUSE_THREADS_MIN and limits_threads(Path(shutil.which("ceph-fuse") or "")):
        yield codes.CEPH_FUSE_FEW_THREADS(mount_point=mount.mount_point, count=count)


def _check_gluster(mount: Mount) -> Iterator[Condition]:
    """The client shows the translators that it runs below `.meta`, so this needs no glusterd."""

    def print_graph() -> int:
        os.write(1, Path(mount.mount_point, ".meta/graphs/active/volfile").read_bytes())
        return 0

    graph = run_forked(print_graph, timeout_s=_TIMEOUT_S, title="read").output
    translators: list[tuple[str, Mapping[str, str]]] = [
        (kind, dict(re.findall(r"option (\S+) (\S+)", options)))
        for kind, options in re.findall(r"(?ms)^\s*type (\S+)(.*?)^end-volume", graph)
    ]
    if missing := missing_volume_options(translators):
        volume = mount.source.rpartition(":")[2].strip("/").partition("/")[0]
        yield codes.VOLUME_OPTION_UNSAFE(volume=volume, options=" ".join(missing))
    given = locations.fuse_options(mount)
    if lacking := [
        f"{name}={safe}"
        for name, safe in _GLUSTER_MOUNT.items()
        if not _is_same(given.get(name.replace("-", "_")), safe)
    ]:
        yield _unsafe(mount, f"without {','.join(lacking)}", _OLD_DATA)


def _is_same(value: str | None, safe: str) -> bool:
    if value is None or safe.isdecimal():
        return value == safe
    return (value.lower() in _ON) == (safe in _ON)


def _unsafe(mount: Mount, how: str, effect: str) -> Condition:
    return codes.MOUNT_OPTION_UNSAFE(mount_point=mount.mount_point, how=how, effect=effect)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Where a result comes from: the machine, and the product's code."""

from __future__ import annotations

import hashlib
import os
import platform
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.performance_page.errors import PageError
from benchmarks.report import cpu_model

#: What runs on the nodes. A change of the lab, a benchmark or a document keeps the results.
_PRODUCT: Final = (
    *("ctdbpy", ":!ctdbpy/lab", ":!ctdbpy/sim"),
    *("eventscripts", "etc", "packaging/build", "packaging/debian", "setup.py"),
)


@dataclass(frozen=True, slots=True)
class Origin:
    """`machine` is the page's line, and `host` tells such machines apart. `product` is a digest."""

    machine: str
    host: str
    product: str
    commit: str

    def difference(self, other: Origin) -> str:
        """Say why results of the other origin cannot share a page with ours; "" if they can."""
        if (other.machine, other.host) != (self.machine, self.host):
            return f"another machine ({other.machine})"
        if other.product != self.product:
            return f"other code of the product (measured at commit {other.commit})"
        return ""


def current(tree: Path) -> Origin:
    """Describe this machine and this working tree. Raises `PageError` if it is no clone."""
    commit = _git(tree, "rev-parse", "--short=8", "HEAD").strip()
    return Origin(_describe_machine(), _host(), product_digest(tree), commit)


def product_digest(tree: Path) -> str:
    """Return a digest of the product's sources, with the changes that are not committed."""
    listed = _git(tree, "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *_PRODUCT)
    digest = hashlib.sha256()
    for name in sorted(listed.split("\0")):
        if (tree / name).is_file():
            digest.update(name.encode() + b"\0" + (tree / name).read_bytes())
    return digest.hexdigest()[:12]


def _describe_machine() -> str:
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / (1 << 30)
    kernel = ".".join(platform.release().split(".")[:2])
    system = platform.freedesktop_os_release()["PRETTY_NAME"]
    cores = len(os.sched_getaffinity(0))
    return f"{cores} cores of {cpu_model()}, {memory_gib:.0f} GiB of memory, Linux {kernel}, {system}"


def _host() -> str:
    path = Path("/etc/machine-id")
    machine_id = path.read_text(encoding="ascii") if path.exists() else ""
    return hashlib.sha256(f"{machine_id} {platform.node()}".encode()).hexdigest()[:12]


def _git(tree: Path, *arguments: str) -> str:
    done = subprocess.run(["git", *arguments], cwd=tree, capture_output=True, text=True, check=False)
    if done.returncode:
        raise PageError(f"cannot tell which code is measured: {done.stderr.strip()}")
    return done.stdout

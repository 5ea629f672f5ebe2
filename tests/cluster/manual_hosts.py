# SPDX-License-Identifier: GPL-3.0-or-later
"""New hosts, and the steps of the manual that apply to their file system."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import booted
from ctdbpy.lab.stack.storage import CephFs
from tests.cluster import manual

FILE_SYSTEMS = ("CephFS", "GlusterFS")
HOW_TOS = (
    "domain",
    "permissions",
    "purposes",
    "previous-versions",
    "nfs",
    "iscsi",
    "monitoring",
    "backup",
    "virtual-machines",
    "maintenance",
)
TWO_NODES = "Two nodes and an arbiter"
PAGES = ("start/first-cluster.md", *(f"how-to/{name}.md" for name in HOW_TOS))
SAN, CEPH_FUSE, FENCING = "how-to/san.md", "how-to/ceph-fuse.md", "how-to/fencing.md"
NODES = "how-to/nodes.md"
ONE_SERVER = "start/one-server.md"
CHANGE_OVER = "Change to the kernel's client"


def steps_for(
    file_system: str, pages: tuple[str, ...] = PAGES, *, fuse: bool = True, on_debian_12: bool = False
) -> list[manual.Step]:
    """packaging/first_start.py follows the first cluster's section about other file systems.

    fuse: CephFS is mounted as for hosts without the kernel's client.
    on_debian_12: without the option that the page tells its readers to leave out there.
    """
    skipped = {f"On {name}" for name in (*FILE_SYSTEMS, "another file system") if name != file_system}
    skipped |= {TWO_NODES}
    skipped |= set() if file_system == "CephFS" else {"Snapshots"}
    steps = [step for page in pages for step in manual.read_steps(page, skipped)]
    (by_fuse,) = manual.read_steps(CEPH_FUSE, {CHANGE_OVER})
    if on_debian_12:
        by_fuse = replace(by_fuse, script=by_fuse.script.replace(",max_threads=1000", ""))
    return [by_fuse if fuse and "/clusterfs ceph " in step.script else step for step in steps]


@contextmanager
def new_hosts(file_system: str, samba: str = "4.22", *, domain: bool = True) -> Iterator[booted.BootedLab]:
    """What the first page asks for. The nodes know nothing of each other's keys, of Ceph or of the domain."""
    packages = manual.packages([step for name in FILE_SYSTEMS for step in steps_for(name)])
    # apt installs the first three with ours, which recommends them.
    tools = ["apprise", "gpg", "python3-impacket", "curl", "rsync", "libiscsi-bin", "libnfs-utils"]
    image = booted.image(samba, packages=[*tools, "nfs-ganesha-vfs", *CephFs.packages, *packages])
    with booted.BootedLab(image, domain=domain, ssh=False, shared=False, ceph=file_system == "CephFS") as lab:
        for host in (*lab.nodes, lab.client):
            # Otherwise apt would try to fetch updates. Without its lists it knows no release, either.
            host.shell("rm -rf /var/lib/apt/lists/*; sed -i /Default-Release/d /etc/apt/apt.conf.d/lab")
        lab.on_nodes("echo nameserver 127.0.0.1 >/etc/resolv.conf; sed -i 's/ winbind//' /etc/nsswitch.conf")
        lab.on_nodes("mkdir /bricks; mount -t tmpfs tmpfs /bricks")
        if domain:
            lab.controller.shell(
                f"""
                samba-tool user add dan {PASSWORD}; samba-tool user add erik {PASSWORD}
                samba-tool group add sales; samba-tool group addmembers sales clara
                samba-tool group add audit; samba-tool group addmembers audit dan
                """
            )
        yield lab

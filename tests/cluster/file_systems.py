# SPDX-License-Identifier: GPL-3.0-or-later
"""File systems for the nodes of a lab: one that makes mistakes on purpose, and real ones from Debian.

All are mounted below /clusterfs, on each node. They end with their hosts.
"""

from __future__ import annotations

import shlex
import subprocess
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from ctdbpy.lab import Lab, wait_until
from tests.cluster.guest import Guest

PLACE: Final = "/clusterfs"
_LIMIT_S: Final = 120.0


def shell(lab: Lab, host: str, line: str) -> str:
    """Run a line of shell on a host, and return its output."""
    return lab.run(host, ["sh", "-ec", line], timeout_s=_LIMIT_S).stdout


def mount_broken(lab: Lab, mistakes: Iterable[str], scratch: Path) -> None:
    """Mount a file system for each mistake on all nodes, at /clusterfs/MISTAKE.

    With the mistake "places.same", each node has a directory of its own.
    """
    source = Path(__file__).with_name("broken_fs.c")
    program = lab.path(lab.nodes[0], "/cluster/broken_fs")
    flags = ["-I/usr/include/fuse3", "-lfuse3", "-lpthread"]
    argv = ["gcc", "-O1", "-Wall", "-Wextra", "-Werror", "-o", str(program), str(source), *flags]
    subprocess.run(argv, check=True, timeout=_LIMIT_S, cwd=scratch)
    for number, host in enumerate(lab.nodes):
        lines = []
        for mistake in mistakes:
            files = f"/cluster/{mistake}" if mistake != "places.same" else "/tmp/own"
            place = f"{PLACE}/{mistake}"
            lines += [f"mkdir -p {files} {place}", f"/cluster/broken_fs {files} {place} {mistake} {number}"]
        shell(lab, host, "\n".join(lines))


def start_gluster(lab: Lab, volume: str = "files") -> None:
    """Start GlusterFS on all nodes, with a replica on each, and mount it with its defaults."""
    for host in lab.nodes:
        shell(
            lab,
            host,
            "mkdir -p /var/log/glusterfs /run/gluster /tmp/brick " + PLACE + "\n"
            "mount -t tmpfs tmpfs /var/lib/glusterd\n"
            "glusterd",
        )
    first, *others = lab.nodes
    for other in others:
        shell(lab, first, f"gluster --mode=script peer probe {other}")
    wait_until(
        "all peers are connected",
        lambda: all(
            shell(lab, host, "gluster pool list").count("Connected") == len(lab.nodes) for host in lab.nodes
        ),
        timeout_s=_LIMIT_S,
    )
    bricks = " ".join(f"{host}:/tmp/brick/files" for host in lab.nodes)
    shell(
        lab,
        first,
        f"gluster --mode=script volume create {volume} replica {len(lab.nodes)} {bricks} force\n"
        f"gluster --mode=script volume start {volume}",
    )
    mount_gluster(lab, volume)


def mount_gluster(lab: Lab, volume: str = "files", options: str = "") -> None:
    """Mount the volume on all nodes, in place of an earlier mount."""
    chosen = f"-o {options}" if options else ""
    for host in lab.nodes:
        shell(
            lab,
            host,
            f"if mountpoint -q {PLACE}; then umount {PLACE}; fi\n"
            f"mount -t glusterfs {chosen} localhost:/{volume} {PLACE}",
        )


def set_gluster(lab: Lab, settings: dict[str, str], volume: str = "files") -> None:
    """Change settings of the volume."""
    words = " ".join(f"{name} {shlex.quote(value)}" for name, value in settings.items())
    shell(lab, lab.nodes[0], f"gluster --mode=script volume set {volume} {words}")


def start_moosefs(lab: Lab, *, place: str = PLACE, options: str = "rw") -> None:
    """Start MooseFS with its master on the first node, and mount it on all."""
    master = lab.address(lab.nodes[0], "private")
    for host in lab.nodes:
        is_master = host == lab.nodes[0]
        shell(
            lab,
            host,
            f"""
mkdir -p /etc/mfs /tmp/chunks {place}
cp /var/lib/mfs/metadata.mfs.empty /tmp/metadata
mount -t tmpfs tmpfs /var/lib/mfs
echo '* / rw,alldirs,admin,maproot=0:0' >/etc/mfs/mfsexports.cfg
echo 'WORKING_USER = root' >/etc/mfs/mfsmaster.cfg
printf 'WORKING_USER = root\\nMASTER_HOST = {master}\\n' >/etc/mfs/mfschunkserver.cfg
echo /tmp/chunks >/etc/mfs/mfshdd.cfg
""",
        )
        if is_master:
            shell(lab, host, "cp /tmp/metadata /var/lib/mfs/metadata.mfs; mfsmaster start")
    for host in lab.nodes:
        shell(lab, host, "mfschunkserver start")
    for host in lab.nodes:
        shell(lab, host, f"mfsmount -H {master} -o {options} {place}")


def mount_ocfs2(guests: Sequence[Guest]) -> None:
    """Make OCFS2 on the disk that these guests share, with its own cluster stack, and mount it on all."""
    lines = ["cluster:", f"\tnode_count = {len(guests)}", "\tname = lab", ""]
    for number, guest in enumerate(guests):
        name = f"guest{guest.address.rpartition('.')[2]}"
        lines += ["node:", "\tip_port = 7777", f"\tip_address = {guest.address}", f"\tnumber = {number}"]
        lines += [f"\tname = {name}", "\tcluster = lab", ""]
    configuration = shlex.quote("\n".join(lines) + "\n")
    for guest in guests:
        guest.run(
            f"mkdir -p /etc/ocfs2 {PLACE} /run/sshd && echo {configuration} >/etc/ocfs2/cluster.conf &&"
            " mount -t configfs none /sys/kernel/config && echo o2cb >/sys/fs/ocfs2/cluster_stack &&"
            " o2cb register-cluster lab && /usr/sbin/sshd",
            timeout_s=_LIMIT_S,
        )
    guests[0].run(
        "mkfs.ocfs2 -q -F -N 4 --cluster-stack=o2cb --cluster-name=lab /dev/vda", timeout_s=_LIMIT_S
    )
    for guest in guests:
        guest.run(f"mount -t ocfs2 /dev/vda {PLACE}", timeout_s=_LIMIT_S)

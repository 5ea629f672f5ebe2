# SPDX-License-Identifier: GPL-3.0-or-later
"""Everyday events of the cluster file system, and of a second share that no client uses."""

from __future__ import annotations

import time
from contextlib import closing
from typing import Final

from ctdbpy.lab.clients import smb
from ctdbpy.lab.everyday.network import stay_unreachable
from ctdbpy.lab.everyday.scene import SUSPECTED_S, TOLERATED_S, Scene, require
from ctdbpy.lab.stack.storage import CephFs
from ctdbpy.lab.waiting import wait_until

_CEPH: Final = "ceph"
_REOPEN_TIMEOUT_S: Final = 60.0

# --- Ceph -----------------------------------------------------------------------------------------


def osd_pause(scene: Scene) -> None:
    """All OSDs pause for 40 s, as during peering."""
    scene.undo_by("ceph osd unpause", [_CEPH])
    scene.run(
        "ceph osd pause; timeout 40 rados -p data put everyday /etc/hostname && exit 1; test $? = 124", _CEPH
    )


def mds_pause(scene: Scene) -> None:
    """The MDS does not answer for 30 s."""
    scene.callback(scene.bed.storage.resume)
    scene.bed.storage.stall()
    scene.wait(SUSPECTED_S)
    scene.run("pgrep --runstates T --exact ceph-mds", _CEPH)


def mds_restart(scene: Scene) -> None:
    """The MDS fails over, as in an upgrade of Ceph."""
    scene.run("ceph mds fail a 2>&1 | grep 'failed mds gid'", _CEPH)
    scene.bed.storage.wait_healthy()


def storage_blip(scene: Scene) -> None:
    """One node does not reach Ceph for some seconds."""
    with scene.unheard(scene.node, _CEPH, "private"):
        stay_unreachable(scene, scene.lab.address(_CEPH, "private"), TOLERATED_S)


def full_share(scene: Scene) -> None:
    """The clients' share reaches its quota."""
    share = scene.bed.share
    filler = f"{scene.bed.storage.share_path(share)}/{scene.name}"
    scene.undo_by(f"ctdbctl share set {share} --quota off; rm -f {filler}")
    scene.run(f"head -c 8M /dev/zero >{filler}; sync {filler}; ctdbctl share set {share} --quota 4M")
    scene.lab.wait_for(scene.node, f"head -c 4k /dev/zero 2>&1 >>{filler} | grep 'quota exceeded'")
    scene.last(5)


# --- a second share -------------------------------------------------------------------------------


def share_unmounted(scene: Scene) -> None:
    """Its file system is unmounted on all nodes. It refuses writers, and opens again by itself."""
    place = add_archive(scene)
    scene.run_everywhere(f"umount --lazy {place}")
    scene.last(SUSPECTED_S)
    if scene.bed.flavour == "ctdbpy":
        require(not _writable_addresses(scene), "no client can write to the bare mount point")
    scene.run_everywhere(_mount_command(scene))
    _wait_writable(scene)


def share_read_only(scene: Scene) -> None:
    """Its file system becomes read-only on all nodes. It still admits readers."""
    place = add_archive(scene)
    scene.run_everywhere(f"mount -i -o remount,bind,ro {place}; ! touch {place}/file")
    scene.last(5)
    for address in scene.bed.addresses:
        scene.connect(address, share=scene.name).close()


def restart_with_read_only_share(scene: Scene) -> None:
    """Then all daemons restart. The clients' share has to return while the other is still read-only."""
    share_read_only(scene)
    scene.bed.on_all_nodes(scene.bed.restart_daemon)
    wait_until("each node has one address", scene.bed.balance, timeout_s=120, pause_s=0.5)
    for address in scene.bed.addresses:
        scene.connect(address).close()


def share_hangs(scene: Scene) -> None:
    """Its FUSE process hangs on one node."""
    place = add_archive(scene)
    pid = int(scene.run(f"pgrep --newest --full '^(bindfs|ceph-fuse) .*{place}'"))
    scene.undo_by(f"kill -CONT {pid} || true")
    scene.run(f"kill -STOP {pid}; ! timeout -s KILL 1 ls {place}")
    scene.wait(SUSPECTED_S)


def remount_in_turn(scene: Scene) -> None:
    """Its file system is unmounted for 2 s on one node after the other, to change an option."""
    place = add_archive(scene)
    for host in scene.nodes:
        scene.run(f"umount --lazy {place}; sleep 2; {_mount_command(scene)}", host)
        scene.wait(1)
    _wait_writable(scene)


def share_renamed(scene: Scene) -> None:
    """A user renames its directory."""
    path = f"/cluster/{scene.name}"
    scene.add_share(path)
    scene.run(f"mv {path} {path}.old")
    scene.undo_by(f"mv -T {path}.old {path}")
    scene.last(5)


def add_archive(scene: Scene) -> str:
    """Add a share that is the root of a mount of its own, and return its path."""
    place = f"/{scene.name}"
    scene.run(f"mkdir -m 777 /cluster{place}")
    scene.undo_by(f"umount --lazy {place} || true", scene.nodes)
    scene.run_everywhere(f"mkdir -m 777 {place}; {_mount_command(scene)}")
    scene.add_share(place)
    _wait_writable(scene)
    return place


def _mount_command(scene: Scene) -> str:
    place, storage = f"/{scene.name}", scene.bed.storage
    if isinstance(storage, CephFs):
        command = storage.mount_command(place, place)
    else:
        command = f"bindfs -o attr_timeout=0,entry_timeout=0 /cluster{place} {place}"
    return f"{command}; mountpoint {place}"


def _wait_writable(scene: Scene) -> None:
    scene.check_health()
    wait_until(
        "clients can write to the second share at each address",
        lambda: _writable_addresses(scene) == scene.bed.addresses,
        timeout_s=_REOPEN_TIMEOUT_S,
        pause_s=1,
    )


def _writable_addresses(scene: Scene) -> list[str]:
    found = []
    for address in scene.bed.addresses:
        try:
            with closing(scene.connect(address, share=scene.name)) as client:
                client.call(smb.create(str(time.monotonic_ns()), smb.READ_AND_WRITE, smb.CREATE_NEW))
        except (OSError, smb.SmbError):
            continue
        found.append(address)
    return found


# --- /etc/fstab -----------------------------------------------------------------------------------


def fstab_stale(scene: Scene) -> None:
    """fstab has a line for a disk that is gone. No share lies there."""
    _add_to_fstab(scene, "LABEL=gone", "ext4 nofail")


def fstab_automount(scene: Scene) -> None:
    """fstab has a line for an NFS export that is mounted only on demand. No share lies there."""
    _add_to_fstab(scene, "c0:/home", "nfs noauto,x-systemd.automount")


def _add_to_fstab(scene: Scene, source: str, type_and_options: str) -> None:
    place = f"/{scene.name}"
    line = f"{source} {place} {type_and_options} 0 0"
    scene.edit_everywhere("/etc/fstab", f"mkdir {place}; echo {line} >>/etc/fstab; findmnt --fstab {place}")
    scene.last()

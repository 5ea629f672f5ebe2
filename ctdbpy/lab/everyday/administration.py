# SPDX-License-Identifier: GPL-3.0-or-later
"""Everyday commands, mistakes and scripts of administrators."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from contextlib import closing
from typing import Final

from ctdbpy.lab.bed import CLIENT_NETWORK
from ctdbpy.lab.clients import smb
from ctdbpy.lab.everyday.scene import SUSPECTED_S, Scene, require
from ctdbpy.lab.namespaces.state_dirs import DATABASE_DIR
from ctdbpy.lab.services import PASSWORD

_SMB_CONF: Final = "/etc/samba/smb.conf"
_FURTHER_ADDRESS: Final = "10.78.0.254"

# --- commands -------------------------------------------------------------------------------------


def share_add(scene: Scene) -> None:
    """A share is added, and removed again."""
    scene.add_share(f"/cluster/{scene.name}")
    scene.connect(scene.bed.addresses[0], share=scene.name).close()


def share_set(scene: Scene) -> None:
    """The clients' share gets another comment."""
    scene.run(f"ctdbctl share set {scene.bed.share} --comment {scene.name}")
    scene.run(f"net conf getparm {scene.bed.share} comment | grep {scene.name}", scene.peer)


def share_allow(scene: Scene) -> None:
    """The clients' share admits only their user, then one more, and then all again."""
    change = f"ctdbctl share set {scene.bed.share}"
    allow = f"{change} --allow {shlex.quote(scene.bed.user)}"
    scene.undo_by(f"{change} --allow-all")
    scene.run(f"{allow}; {allow} --allow backup")
    scene.run(f"net conf getparm {scene.bed.share} 'valid users' | grep backup", scene.peer)


def forced_share_allow(scene: Scene) -> None:
    """A share with `force user` admits one more user, and then no longer. Its client keeps an open file."""
    scene.add_share(f"/cluster/{scene.name}")
    allow = f"ctdbctl share set {scene.name} --allow {shlex.quote(scene.bed.user)}"
    scene.run(f"{allow} --option 'force user=root'")
    with closing(scene.connect(scene.bed.addresses[0], share=scene.name)) as client:
        handle = client.call(smb.create("file", smb.READ_AND_WRITE, smb.OPEN_IF)).handle
        scene.run(f"{allow} --allow backup; {allow}")
        client.call(smb.write(handle, 0, b"x"))


def export_added(scene: Scene) -> None:
    """An export is added, and removed again."""
    path = f"/cluster/{scene.name}"
    scene.undo_addition("export", path)
    scene.run(f"ctdbctl export add {path} {CLIENT_NETWORK}")
    scene.run(f"ctdbctl export list | grep {path}", scene.peer)


def apply_again(scene: Scene) -> None:
    """Configuration management applies the same file twice."""
    scene.run("file=$(mktemp); ctdbctl dump >$file; test -s $file; ctdbctl apply $file; ctdbctl apply $file")


def user_add(scene: Scene) -> None:
    """A user is added to the cluster, and removed again."""
    scene.undo_addition("user", scene.name)
    scene.run(f"echo {PASSWORD} | ctdbctl user add {scene.name} --password-file -")
    scene.run(f"id {scene.name}", scene.peer)


def useradd(scene: Scene) -> None:
    """An SMB user is made by hand, and has an account on only one node so far."""
    scene.run(f"useradd -M {scene.name}")
    scene.undo_by(f"smbpasswd -x {scene.name} || true; userdel {scene.name}")
    scene.run(f"printf '%s\\n' {PASSWORD} {PASSWORD} | smbpasswd -s -a {scene.name}")
    scene.last(5)


def servers_reload(scene: Scene) -> None:
    """The units of the daemon, smbd and NFS-Ganesha are reloaded on all nodes."""
    scene.run_everywhere("systemctl reload ctdbpyd smbd nfs-ganesha")
    scene.last(2)


def database_backup(scene: Scene) -> None:
    """A backup reads the files of the persistent databases, and sets their times and modes."""
    files = f"{DATABASE_DIR}/persistent/*.tdb.*"
    scene.run_everywhere(f"cksum {files}; touch {files}; chmod u+r {files}")
    scene.run(f"ctdb backupdb passdb.tdb /tmp/{scene.name}; test -s /tmp/{scene.name}")
    scene.last(2)


def forced_recovery(scene: Scene) -> None:
    """An administrator forces three recoveries in a row."""
    generations = {scene.run("ctdb recover; ctdb status | grep Generation") for _ in range(3)}
    require(len(generations) > 1, "the cluster has recovered")


# --- mistakes -------------------------------------------------------------------------------------


def unknown_parameter(scene: Scene) -> None:
    """smb.conf has a misspelt parameter on all nodes."""
    _add_to_smb_conf(scene, "log levle = 1")
    scene.run("testparm -s 2>&1 | grep 'Unknown parameter'")
    scene.last()


def broken_smb_conf(scene: Scene) -> None:
    """smb.conf does not load on any node."""
    _add_to_smb_conf(scene, "load printers = perhaps")
    scene.run("! testparm -s")
    scene.last(5)


def _add_to_smb_conf(scene: Scene, line: str) -> None:
    scene.undo_by(f"sed -i '/^{line}$/d' {_SMB_CONF}", scene.nodes)
    scene.run_everywhere(f"sed -i '/^.global.$/a {line}' {_SMB_CONF}")


# --- a site's own event scripts -------------------------------------------------------------------


def slow_monitor(scene: Scene) -> None:
    """A health check takes 20 s on one node."""
    mark = _add_script(scene, [scene.node], "monitor", "sleep 20")
    scene.check_health()
    scene.lab.wait_for(scene.node, f"test -e {mark}", timeout_s=2 * SUSPECTED_S)


def failing_monitor(scene: Scene) -> None:
    """A health check fails on all nodes, because something is away that all of them need."""
    switch = f"/cluster/{scene.name}"
    _add_script(scene, scene.nodes, "monitor", f"test ! -e {switch}")
    scene.undo_by(f"rm -f {switch}")
    scene.run(f"touch {switch}")
    scene.last(5)
    scene.lab.wait_for(scene.node, "ctdb nodestatus | grep UNHEALTHY", timeout_s=2 * SUSPECTED_S)


def slow_takeip(scene: Scene) -> None:
    """A further public address is added, and its `takeip` event hangs for 15 s."""
    mark = _add_script(scene, scene.nodes, "takeip", "sleep 15")
    scene.check_health()  # Only that starts a new script.
    scene.undo_addition("ip", _FURTHER_ADDRESS)
    scene.run(f"ctdbctl ip add {_FURTHER_ADDRESS}/24 --no-wait")
    scene.lab.wait_for(scene.node, f"test -e {mark}", timeout_s=2 * SUSPECTED_S)


def _add_script(scene: Scene, hosts: Sequence[str], event: str, command: str) -> str:
    """Enable a script. Returns a file that all nodes see once its command has succeeded."""
    script = f"/etc/ctdb/events/legacy/90.{scene.name}.script"
    mark = f"/cluster/{scene.name}.done"
    text = shlex.quote(f'#!/bin/sh -e\ntest "$1" = {event} || exit 0\n{command}\ntouch {mark}')
    scene.undo_by(f"rm -f {script}", hosts)
    for host in hosts:
        scene.run(f"echo {text} >{script}; chmod +x {script}", host)
    return mark

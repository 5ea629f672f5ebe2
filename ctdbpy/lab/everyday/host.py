# SPDX-License-Identifier: GPL-3.0-or-later
"""Everyday events of a node's host: pauses, load, clocks and local disks."""

from __future__ import annotations

import time
from contextlib import ExitStack
from typing import Final

from ctdbpy.lab import clock, partial_faults
from ctdbpy.lab.everyday.scene import SUSPECTED_S, TOLERATED_S, Scene, require
from ctdbpy.lab.lab import DAEMON_LOG
from ctdbpy.lab.namespaces.state_dirs import DATABASE_DIR
from ctdbpy.lab.slow_disk import SWITCH_FILE

_ROTATE: Final = "logrotate --force --state /tmp/logrotate.state /etc/logrotate.d/ctdb"

# --- pauses and load ------------------------------------------------------------------------------


def host_pause(scene: Scene) -> None:
    """The leader's virtual machine is migrated."""
    _pause(scene, [scene.bed.cluster.leader()], TOLERATED_S)


def repeated_pauses(scene: Scene) -> None:
    """A member is paused five times within 40 s, as while a snapshot of it is removed."""
    member = scene.peer if scene.bed.cluster.leader() == scene.node else scene.node
    for _ in range(5):
        _pause(scene, [member], 4)
        scene.wait(4)


def all_hosts_pause(scene: Scene) -> None:
    """The hypervisor of all nodes pauses."""
    _pause(scene, scene.nodes, TOLERATED_S)


def _pause(scene: Scene, hosts: list[str], duration_s: float) -> None:
    until_s = time.monotonic() + duration_s
    with ExitStack() as pauses:
        for host in hosts:
            pauses.enter_context(scene.paused(host))
        scene.run(f"! ping -c 1 -W 0.5 {scene.lab.address(hosts[0])}", "c0")
        scene.wait(until_s - time.monotonic())


def daemon_stall(scene: Scene) -> None:
    """The cluster daemon does not run for some seconds, as when it is swapped in."""
    _stall(scene, scene.bed.cluster.pid(scene.node))


def smbd_stall(scene: Scene) -> None:
    """An smbd does not run for some seconds, while another waits for its record."""
    _stall(scene, partial_faults.stop_smbd_in_record(scene.lab, scene.node, scene.connect, scene.name, 60))


def nfs_server_stall(scene: Scene) -> None:
    """NFS-Ganesha does not run for some seconds."""
    _stall(scene, int(scene.run("pgrep --oldest --exact ganesha.nfsd")))


def _stall(scene: Scene, pid: int) -> None:
    """The process has to be there afterwards: nothing may have killed it."""
    scene.undo_by(f"kill -CONT {pid} || true")
    scene.run(f"kill -STOP {pid}; sleep {TOLERATED_S}; grep '^State:.T' /proc/{pid}/status; kill -CONT {pid}")


def cpu_shortage(scene: Scene) -> None:
    """A node runs for a fifth of each 100 ms, and has eight busy processes."""
    loops = f"for _ in 1 2 3 4 5 6 7 8; do timeout {SUSPECTED_S} sh -c 'while :; do :; done' & done; wait"
    busy = scene.lab.spawn(scene.node, ["sh", "-c", loops], scene.lab.path(scene.node, "/tmp/busy"))
    freezer = scene.lab.cgroup(scene.node) / "cgroup.freeze"
    scene.callback(freezer.write_text, "0")
    periods = 0
    while busy.poll() is None:
        freezer.write_text("1")
        scene.wait(0.08)
        freezer.write_text("0")
        scene.wait(0.02)
        periods += 1
    require(periods > SUSPECTED_S, "the busy processes have run")


def clock_jump(scene: Scene) -> None:
    """A node's wall clock is set an hour ahead, an hour behind, and right again."""
    scene.callback(clock.jump, scene.lab, scene.node, 0)
    for ahead_s in (3600, -3600):
        clock.jump(scene.lab, scene.node, ahead_s)
        shown_s = int(scene.run(f"LD_PRELOAD={clock.LIBRARY} date +%s"))
        require(abs(shown_s - ahead_s - time.time()) < 60, "the clock has jumped")
        scene.last(3)


def systemd_reexec(scene: Scene) -> None:
    """An update of systemd executes it again, and restarts the journal."""
    scene.run_everywhere("systemctl daemon-reexec; systemctl restart systemd-journald")


# --- local disks ----------------------------------------------------------------------------------


def slow_disk(scene: Scene) -> None:
    """Each synced write to one node's /var/lib/ctdb takes 3 s."""
    scene.undo_by(f"rm -f {SWITCH_FILE}")
    scene.run(f"echo 3000 >{SWITCH_FILE}")
    until_s = time.monotonic() + SUSPECTED_S
    scene.run(f"dbwrap_tool --persistent secrets.tdb store {scene.name} string value")
    scene.last(until_s - time.monotonic())
    scene.run(f"grep -qF . {SWITCH_FILE}")


def log_rotation(scene: Scene) -> None:
    """logrotate runs on all nodes."""
    scene.run_everywhere(_rotation_script(scene))


def full_log_disk(scene: Scene) -> None:
    """A node's /var/log is full, and the daemon has something to log."""
    reopen = f"kill -HUP {scene.bed.cluster.pid(scene.node)} || true; smbcontrol smbd reload-config"
    scene.run("mount -t tmpfs -o size=256k,mode=755 logs /var/log; mkdir /var/log/ctdb /var/log/samba")
    scene.undo_by(f"umount --lazy /var/log; {reopen}")
    scene.run(reopen)
    _fill(scene, DAEMON_LOG)
    scene.run("ctdb recover")
    scene.last()


def log_rotation_on_full_disk(scene: Scene) -> None:
    """logrotate runs on a node whose /var/log is full."""
    full_log_disk(scene)
    scene.run(_rotation_script(scene))
    scene.last(2)


def full_database_disk(scene: Scene) -> None:
    """A node's /var/lib/ctdb is full."""
    scene.undo_by(f"rm -f {DATABASE_DIR}/{scene.name}")
    _fill(scene, f"{DATABASE_DIR}/{scene.name}")
    scene.last(SUSPECTED_S)


def full_run(scene: Scene) -> None:
    """A node's /run is full."""
    scene.undo_by(f"rm -f /run/{scene.name}")
    _fill(scene, f"/run/{scene.name}")
    scene.last(15)


def _rotation_script(scene: Scene) -> str:
    rotate = f"{_ROTATE}py" if scene.bed.flavour == "ctdbpy" else _ROTATE
    return f'old=$(ls -i {DAEMON_LOG}); {rotate}; test "$(ls -i {DAEMON_LOG})" != "$old"'


def _fill(scene: Scene, file: str) -> None:
    """Let a file grow until its file system is full, unless the node shares that with the machine."""
    scene.run(
        f"""
        touch {file}
        test $(stat -c %d {file}) != $(stat -c %d /etc)
        free=$(df --output=avail -k {file} | tail -n 1)
        test $free -lt 8192 || fallocate -l $((free - 4096))KiB {file}
        cat /dev/zero 2>&1 >>{file} | grep 'No space left'
        """
    )

# SPDX-License-Identifier: GPL-3.0-or-later
"""Start and end of the daemon as a process: the files that it finds and leaves, and its log."""

from __future__ import annotations

import os
import signal
import socket
import stat
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from ctdbpy.errors import ClientError
from ctdbpy.wire.controls import Control
from tests.unit.daemon.conftest import LIMIT_S, Cluster, Daemon, is_alive, wait_until


def test_the_daemon_serves_after_its_start(make: Cluster) -> None:
    daemon = make()[0].start()
    with daemon.connect() as connection:
        db_id, path, _flags = connection.attach("start.tdb")
        assert connection.pnn == 0
        assert Path(path).name == "start.tdb.0"
        assert connection.ask(Control.GET_DBNAME, db_id) == "start.tdb"


@pytest.mark.release
def test_a_file_with_an_invalid_name_is_logged_and_not_touched(make: Cluster) -> None:
    daemon = make()[0]
    odd = daemon.base / "var" / "persistent" / "\udcff\n.tdb.0"
    odd.parent.mkdir(parents=True)
    odd.write_bytes(b"whatever")
    daemon.start()
    assert odd.read_bytes() == b"whatever"
    (line,) = [line for line in daemon.log_path.read_text().splitlines() if "left alone" in line]
    assert r"\udcff\n.tdb.0" in line and "remove the file" in line


@pytest.mark.release
def test_only_the_owner_may_use_the_socket(daemon: Daemon) -> None:
    assert stat.S_IMODE(daemon.socket.stat().st_mode) == 0o600


@pytest.mark.release
def test_a_second_daemon_is_refused_while_the_pid_file_is_held(daemon: Daemon) -> None:
    second = daemon.twin()
    status, said = second.refusal()
    assert status == 11
    assert f"process {daemon.pid}" in said
    assert "a daemon is running already, stop it first" in said
    with daemon.connect() as connection:
        assert connection.control(Control.GET_PID).status == daemon.pid


@pytest.mark.release
def test_a_second_daemon_is_refused_while_the_socket_is_answered(make: Cluster) -> None:
    daemon = make()[0]
    daemon.socket.parent.mkdir()
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(str(daemon.socket))
        other.listen()
        status, said = daemon.refusal()
    assert status == 10
    assert f"process {os.getpid()}" in said
    assert "answers there; a daemon is running already, stop it first" in said
    assert not daemon.pidfile.exists()


@pytest.mark.release
def test_files_of_a_killed_daemon_are_taken_over_and_logged(daemon: Daemon) -> None:
    left = daemon.pid
    assert daemon.end(signal.SIGKILL) == -signal.SIGKILL
    assert daemon.socket.exists() and daemon.pidfile.exists()
    daemon.start()
    daemon.wait_log(f"NOTICE: the pid file .* was left by process {left}, which is gone; taken over")
    daemon.wait_log("NOTICE: the socket .* was left behind, nobody answers there; removed")
    assert int(daemon.pidfile.read_text()) == daemon.pid


@pytest.mark.release
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_ends_the_daemon_in_order(daemon: Daemon, number: signal.Signals) -> None:
    children = daemon.children() + daemon.forked()
    assert children
    assert daemon.end(number) == 0
    assert not daemon.socket.exists()
    assert not daemon.pidfile.exists()
    assert not [pid for pid in children if is_alive(pid)]
    assert f"ctdbpyd ends: signal {number.name}" in daemon.log()


@pytest.mark.release
def test_the_shutdown_control_ends_the_daemon_as_a_signal_does(daemon: Daemon) -> None:
    with daemon.connect() as connection:
        try:
            connection.control(Control.SHUTDOWN)
        except ClientError as reason:
            assert "it closed the connection" in str(reason)
    assert daemon.wait() == 0
    assert not daemon.socket.exists()


@pytest.mark.release
def test_a_killed_daemon_takes_its_helpers_along(daemon: Daemon) -> None:
    wait_until(lambda: daemon.forked("worker") and daemon.forked("waiter"), "its helpers run")
    children = daemon.children() + daemon.forked()
    assert len(children) >= 3
    daemon.end(signal.SIGKILL)
    wait_until(lambda: not [pid for pid in children if is_alive(pid)], "its helpers are gone")


@pytest.mark.release
def test_hangup_opens_the_log_file_again(daemon: Daemon) -> None:
    rotated = daemon.base / "log.1"
    daemon.log_path.rename(rotated)
    os.kill(daemon.pid, signal.SIGHUP)
    daemon.wait_log("log file '.*' opened again")
    with daemon.connect() as connection:
        connection.attach("after.tdb")
    daemon.wait_log("attached 'after.tdb'")
    assert "after.tdb" not in rotated.read_text()


@pytest.mark.release
def test_the_service_manager_gets_ready_watchdog_and_stopping_messages(make: Cluster, tmp_path: Path) -> None:
    address = tmp_path / "notify"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(address))
        manager.settimeout(LIMIT_S)
        daemon = make()[0]
        process = daemon.spawn(NOTIFY_SOCKET=str(address), WATCHDOG_USEC="200000")
        heard = ""
        while "READY=1" not in heard or heard.count("WATCHDOG=1") < 5:
            heard += manager.recv(4096).decode() + "\n"
        assert f"MAINPID={process.pid}" in heard
        assert daemon.end() == 0
        while "STOPPING=1" not in heard:
            heard += manager.recv(4096).decode() + "\n"
        # No helper may send messages in the daemon's name.
        assert heard.count("READY=1") == 1


@pytest.mark.release
def test_the_service_manager_is_asked_for_more_time_while_scripts_run(make: Cluster, tmp_path: Path) -> None:
    address = tmp_path / "notify"
    daemon = make()[0]
    scripts = daemon.base / "events" / "legacy"
    scripts.mkdir(parents=True)
    (scripts / "10.slow.script").write_text(f'#!/bin/sh\n[ "$1" != init ] || read _ <"{tmp_path}/go"\n')
    (scripts / "10.slow.script").chmod(0o755)
    os.mkfifo(tmp_path / "go")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(address))
        manager.settimeout(LIMIT_S)
        daemon.spawn(NOTIFY_SOCKET=str(address))
        assert manager.recv(4096).startswith(b"EXTEND_TIMEOUT_USEC=")
        (tmp_path / "go").write_text("\n")
        daemon.wait_serving()


@pytest.mark.release
def test_a_node_that_has_none_of_the_addresses_does_not_start(make: Cluster) -> None:
    daemon = make(2)[0]
    addresses = (daemon.base / "nodes").read_text().split()
    with ExitStack() as stack:
        # Addresses that are in use, not addresses of other hosts: no test may listen or connect outside of
        # the loopback.
        for address in addresses:
            taken = stack.enter_context(socket.socket())
            taken.bind((address, daemon.port))
            taken.listen()
        conf = (daemon.base / "ctdb.conf").read_text()
        (daemon.base / "ctdb.conf").write_text(conf.replace(f"node address = {addresses[0]}\n", ""))
        status, said = daemon.refusal()
    assert status == 1
    assert "cannot find this machine in the nodes file" in said
    assert all(f"'{address}': Address already in use" in said for address in addresses)
    assert not daemon.socket.exists()


@pytest.mark.release
def test_a_wrong_setting_stops_the_start_and_names_its_line(make: Cluster) -> None:
    daemon = make(conf="leader timeout = soon\n")[0]
    status, said = daemon.refusal()
    assert status == 1
    assert "ctdb.conf:" in said and "leader timeout" in said and "'soon'" in said


@pytest.mark.release
@pytest.mark.root("namespaces")
def test_locked_memory_and_priority_are_set_or_a_refusal_is_logged(tmp_path: Path) -> None:
    log = tmp_path / "log"
    # Outside of test mode the daemon's paths are fixed, so this runs in a mount namespace of its own.
    script = f"""
        mount -t tmpfs none /etc/ctdb && mount -t tmpfs none /run && mkdir /run/ctdb
        mount -t tmpfs none /var/lib/ctdb && ip link set lo up
        echo 127.0.0.1 > /etc/ctdb/nodes
        printf '[logging]\\nlocation = file:{log}\\nlog level = INFO\\n' > /etc/ctdb/ctdb.conf
        exec "$0" -m ctdbpy.daemon
    """
    for path in ("/etc/ctdb", "/var/lib/ctdb"):
        if not Path(path).is_dir():
            pytest.fail(f"{path} is missing: is Debian's package ctdb installed?")
    daemon = subprocess.Popen(["unshare", "-m", "-n", "sh", "-ec", script, sys.executable])
    try:
        wait_until(lambda: log.exists() and "starts, pid" in log.read_text(), "it starts", LIMIT_S)
        text = log.read_text()
        assert "memory locked" in text or "cannot lock memory: " in text
        assert "nice value -20 taken" in text or "cannot take nice value -20: " in text
    finally:
        daemon.terminate()
        assert daemon.wait(LIMIT_S) == 0


@pytest.mark.release
@pytest.mark.root("namespaces", "CAP_NET_ADMIN")
def test_a_node_recognises_itself_on_hosts_that_can_bind_every_address(tmp_path: Path) -> None:
    """keepalived and haproxy need `ip_nonlocal_bind`.

    With it, binding an address does not prove that the host has it.
    """
    log = tmp_path / "log"
    script = f"""
        mount -t tmpfs none /etc/ctdb && mount -t tmpfs none /run && mkdir /run/ctdb
        mount -t tmpfs none /var/lib/ctdb
        ip link set lo up && ip addr add 10.9.0.3/32 dev lo
        sysctl -qw net.ipv4.ip_nonlocal_bind=1
        printf '10.9.0.1\\n10.9.0.2\\n10.9.0.3\\n' > /etc/ctdb/nodes
        printf '[logging]\\nlocation = file:{log}\\nlog level = INFO\\n' > /etc/ctdb/ctdb.conf
        exec "$0" -m ctdbpy.daemon
    """
    daemon = subprocess.Popen(["unshare", "-m", "-n", "sh", "-ec", script, sys.executable])
    try:
        wait_until(lambda: log.exists() and "starts, pid" in log.read_text(), "it starts", LIMIT_S)
        assert "node 2 of 3 starts" in log.read_text()
    finally:
        daemon.terminate()
        assert daemon.wait(LIMIT_S) == 0

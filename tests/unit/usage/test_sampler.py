# SPDX-License-Identifier: GPL-3.0-or-later
"""Samples of real connections and file systems."""

from __future__ import annotations

import os
import select
import shutil
import signal
import socket
import threading
import time
from contextlib import closing, contextmanager
from dataclasses import replace

import pytest

from ctdbpy.config.schema.storage import CEPHFS
from ctdbpy.runtime.node import Node
from ctdbpy.servers.smb import direct_shares
from ctdbpy.servers.smb.clients.traffic import Meter
from ctdbpy.usage import file_systems, store
from ctdbpy.usage.sampler import Sampler, watch
from ctdbpy.usage.samples import Sample

#: The kernel counts the FIN of each side as a byte.
FIN = 1


@pytest.fixture
def node(tmp_path):
    (tmp_path / "events/legacy").mkdir(parents=True)
    (tmp_path / "events/legacy/50.samba.script").touch(0o755)
    return Node.from_environment({"CTDB_BASE": str(tmp_path), "CTDB_SCRIPT_VARDIR": str(tmp_path)})


@pytest.fixture(params=["127.0.0.3", "::ffff:127.0.0.3"])
def server(request):
    try:
        listener = socket.socket(socket.AF_INET6 if ":" in request.param else socket.AF_INET)
    except OSError:
        pytest.skip("this host has no IPv6")
    with listener:
        listener.bind((request.param, 0))
        listener.listen()
        yield listener


@pytest.fixture
def meter(server):
    with closing(Meter({server.getsockname()[1]: "SMB"})) as made:
        if made.endings is None:
            pytest.skip("this kernel does not report connections that end")
        yield made


@contextmanager
def connection(server, source="127.0.0.2"):
    """Yields a function that moves so many bytes to the client, and from it."""
    address, port, *_ = server.getsockname()
    client = socket.create_connection((address.removeprefix("::ffff:"), port), source_address=(source, 0))
    with server.accept()[0] as accepted, client:

        def move(read, written):
            # The second direction acknowledges the first.
            for sender, receiver, size in ((accepted, client, read), (client, accepted, written)):
                sender.sendall(bytes(size))
                assert len(receiver.recv(size, socket.MSG_WAITALL)) == size

        yield move


def wait_for_ending(meter):
    assert select.select([meter.endings], [], [], 30)[0]


def totals(meter):
    reading = meter.read()
    return reading.read_bytes["SMB"], reading.written_bytes["SMB"], reading.connections


def test_a_connection_that_begins_and_ends_between_two_readings_counts(server, meter):
    assert totals(meter) == (0, 0, 0)
    with connection(server) as move:
        move(5000, 700)
    wait_for_ending(meter)
    assert totals(meter) == (pytest.approx(5000, abs=FIN), pytest.approx(700, abs=FIN), 0)


def test_each_byte_after_the_first_reading_counts_once(server, meter):
    with connection(server) as move:
        move(9000, 9000)
        assert totals(meter) == (0, 0, 1)
        move(100, 10)
        assert totals(meter) == totals(meter) == totals(meter) == (100, 10, 1)
        move(200, 20)
    wait_for_ending(meter)
    for _ in range(3):
        assert totals(meter) == (pytest.approx(300, abs=FIN), pytest.approx(30, abs=FIN), 0)


@pytest.mark.parametrize("source", ["127.0.0.1", "127.0.0.3"])
def test_health_checks_and_other_ports_are_no_clients(server, meter, source):
    meter.read()
    with socket.create_server(("127.0.0.1", 0)) as other, connection(other) as move:
        move(50, 50)
    with connection(server, source) as move:
        move(50, 50)
        assert totals(meter) == (0, 0, 0)
    wait_for_ending(meter)
    assert totals(meter) == (0, 0, 0)


def share(node, *paths):
    sections = "".join(f"[s{number}]\npath = {path}\n" for number, path in enumerate(paths))
    (node.state_dir("samba") / "smb.conf").write_text(f"[global]\nsmb ports = 445\n{sections}")


def size_in(sample):
    return sample.shared_size_bytes + sample.local_size_bytes


def test_a_sample_has_the_traffic_since_the_last_and_each_file_system_once(node, server, meter, tmp_path):
    (tmp_path / "link").symlink_to(tmp_path / "events")
    share(node, tmp_path, tmp_path / "events", tmp_path / "link")
    sampler = Sampler(node, meter)
    with connection(server) as move:
        move(4000, 300)
        sampler.take(1)
        file_systems.measure(node)
        move(20, 10)
        sampler.take(2)
    first, second = store.read(store.path_of(node), 2, 2)
    assert first[2:] == (4000, 300, 1, None, None, None, None)
    assert second[2:5] == (20, 10, 1)
    assert size_in(second) == shutil.disk_usage(tmp_path).total


def test_a_store_that_cannot_be_written_is_logged_once(node, meter, caplog):
    store.path_of(node).mkdir(parents=True)
    sampler = Sampler(node, meter)
    sampler.take(1)
    sampler.take(2)
    assert caplog.text.count("cannot store samples") == 1


def test_a_file_system_that_hangs_has_no_figures_until_it_answers(node, tmp_path, monkeypatch):
    share(node, tmp_path)
    file_systems.measure(node)
    with monkeypatch.context() as patch:
        patch.setattr(file_systems, "_TIMEOUT_S", 0.2)
        patch.setattr(os, "statvfs", lambda _path: signal.pause())
        file_systems.measure(node)
    hung = file_systems.add_to(node, Sample(1, 1))
    assert {hung.shared_size_bytes, hung.local_size_bytes} == {None, 0}
    file_systems.measure(node)
    assert size_in(file_systems.add_to(node, Sample(1, 1))) == shutil.disk_usage(tmp_path).total


def test_old_figures_of_the_space_are_not_repeated(node):
    space = file_systems.Space(100, 10)
    file_systems.TOTALS.write(node, file_systems.Totals(time.monotonic() - 600, space, space))
    assert file_systems.add_to(node, Sample(1, 1)) == Sample(1, 1)


def test_the_watcher_stores_its_last_seconds_and_ends_with_the_daemon(node, tmp_path):
    node = replace(node, environ={**node.environ, "CTDB_SOCKET": str(tmp_path / "socket")})
    with socket.create_server(str(node.daemon_socket), family=socket.AF_UNIX) as daemon:
        threading.Thread(target=lambda: daemon.accept()[0].close(), daemon=True).start()
        watch(node)
    samples = store.read(store.path_of(node), int(time.time()) // 60 + 1, 3)
    assert samples and samples[-1].clients is not None


def test_shares_without_a_mount_count_once_for_each_file_system_that_is_not_mounted(node):
    shares = {"whole": ("nas", 900), "quota": ("nas", 100), "archive": ("old", 50)}
    (node.state_dir("samba") / "smb.conf").write_text(
        "".join(
            f"[{name}]\npath = /{name}\nvfs objects = ceph\nceph:filesystem = {file_system}\n"
            for name, (file_system, _size) in shares.items()
        )
    )
    findings = {name: {"size_bytes": size, "free_bytes": 40} for name, (_, size) in shares.items()}
    direct_shares._FINDINGS.write(node, findings)
    file_systems.measure(node)
    assert file_systems.TOTALS.read(node).shared == (950, 870)
    mounted = {(CEPHFS, "nas"): file_systems.Space(900, 860)}
    assert file_systems._without_mount(node, mounted) == {(CEPHFS, "old"): (50, 10)}

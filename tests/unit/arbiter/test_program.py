# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbpy-arbiter` as a process, on the loopback."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from ctdbpy import __version__
from ctdbpy.admin.configuration.arbiter import parse_host, probe
from ctdbpy.arbiter import disk_watch
from ctdbpy.arbiter.clusters import ClusterFiles
from ctdbpy.arbiter.disk_watch import DiskWatch
from ctdbpy.arbiter.server import ArbiterServer
from ctdbpy.core.arbitration.voter import VoterRecord
from ctdbpy.errors import InvalidArgument, ProtocolError
from ctdbpy.wire.arbiter import Kind, ReplyFlag, VoteReply, VoteRequest, seal, unseal
from ctdbpy.wire.cluster_keys import ClusterKey, keys_text

KEYS = (ClusterKey("0000000a", bytes(32)), ClusterKey("0000000b", b"b" * 32))
REQUEST = VoteRequest(1, 1, 0, 0, 0, 0, 1, 500, 0).pack()


def argv(directory, *words):
    places = ["--keys", directory / "keys", "--state", directory / "state"]
    return ["setpriv", "--pdeathsig", "KILL", sys.executable, "-m", "ctdbpy.arbiter", *places, *words]


def run(directory, *words, stdin=""):
    return subprocess.run(argv(directory, *words), input=stdin, capture_output=True, text=True, check=False)


@contextmanager
def serving(directory, address):
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.bind(("127.0.0.1", 0))
        port = udp.getsockname()[1]
    with subprocess.Popen(argv(directory, "serve", "--address", address, "--port", str(port))) as process:
        try:
            yield port
        finally:
            process.kill()


def test_one_arbiter_serves_clusters_that_are_added_while_it_runs(tmp_path):
    with serving(tmp_path, "127.0.0.1") as port:
        for key in KEYS:
            assert run(tmp_path, "add", stdin=f"\ufeff# key\r\n{keys_text((key,))}").returncode == 0
            assert probe(f"127.0.0.1:{port}", key).release_text == __version__
    assert run(tmp_path, "remove", "0000000A").returncode == 0
    assert run(tmp_path, "list").stdout.startswith("0000000b  not enrolled")


@pytest.mark.parametrize(
    ("words", "stdin"),
    [(["add"], "nonsense"), (["add"], f"0000000a {'cc' * 32}"), (["remove", "../keys/0000000a"], "")],
)
def test_bad_input_gets_one_line_and_changes_nothing(tmp_path, words, stdin):
    files = ClusterFiles(tmp_path / "keys", tmp_path / "state")
    files.add(KEYS[0])
    done = run(tmp_path, *words, stdin=stdin)
    assert (done.returncode, done.stderr.count("\n")) == (1, 1)
    assert files.read_key("0000000a") == KEYS[0]


def answer(server, datagram):
    replies = []
    server.answer(datagram, replies.append)
    return replies[0]


def test_only_a_whole_request_with_a_known_key_gets_a_reply(tmp_path):
    files = ClusterFiles(tmp_path / "keys", tmp_path / "state")
    files.add(KEYS[0])
    server, good = ArbiterServer(files), seal(KEYS[0], Kind.REQUEST, REQUEST)
    assert answer(server, seal(KEYS[0], Kind.REQUEST, REQUEST + b"a later field"))
    assert answer(server, seal(KEYS[0], Kind.REQUEST, REQUEST[:56])), "a request without a generation"
    flipped = [good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :] for at in range(len(good))]
    others = [seal(KEYS[1], Kind.REQUEST, REQUEST), answer(server, good)]
    for datagram in (*flipped, *(good[:length] for length in range(len(good))), *others):
        with pytest.raises(ProtocolError):
            answer(server, datagram)


@pytest.mark.parametrize(
    ("text", "setting"),
    [
        (" 192.0.2.9:4380 ", "192.0.2.9"),
        ("192.0.2.9:99", "192.0.2.9:99"),
        ("2001:DB8::9", "2001:db8::9"),
        ("[2001:db8::9]:99", "[2001:db8::9]:99"),
    ],
)
def test_an_arbiter_is_written_in_one_way(text, setting):
    assert parse_host(text) == setting


@pytest.mark.parametrize("text", ["", "10.1", "0.0.0.0", "192.0.2.9:0", "192.0.2.9:x", "192.0.2.9/24"])
def test_a_wrong_address_is_refused_at_once(text):
    with pytest.raises(InvalidArgument):
        parse_host(text)


def test_replies_say_that_the_disk_has_failed_before_a_failover_needs_it(tmp_path):
    files = ClusterFiles(tmp_path / "keys", tmp_path / "state")
    files.add(KEYS[0])
    server = ArbiterServer(files)

    def is_unwritable():
        server._disk.write(files.try_write)
        _key, body = unseal(answer(server, seal(KEYS[0], Kind.REQUEST, REQUEST)), Kind.REPLY, files.read_key)
        return bool(VoteReply.unpack(body).flags & ReplyFlag.UNWRITABLE)

    assert not is_unwritable()
    files.state.rename(tmp_path / "aside")
    files.state.touch()
    assert is_unwritable()
    files.state.unlink()
    assert not is_unwritable()


def test_a_write_is_slow_for_a_node_whose_vote_it_outlasts(tmp_path, monkeypatch):
    watch, clock = DiskWatch(ClusterFiles(tmp_path, tmp_path)), [100.0]
    monkeypatch.setattr(disk_watch, "time", SimpleNamespace(monotonic=lambda: clock[0]))

    def write():
        clock[0] += 4
        assert (watch.flags(lease_s=3), watch.flags(lease_s=10)) == (ReplyFlag.SLOW, 0)

    assert watch.write(write)
    assert (watch.flags(lease_s=3), watch.flags(lease_s=10)) == (ReplyFlag.SLOW, 0)
    assert watch.write(lambda: None)
    assert not watch.flags(lease_s=3)


@pytest.mark.parametrize("has_time", [True, False])
def test_a_record_from_a_backup_vouches_for_no_node(tmp_path, has_time):
    files, both = ClusterFiles(tmp_path / "keys", tmp_path), frozenset({0, 1})
    record, path = VoterRecord(7, both, 1, both, is_enrolled=True), tmp_path / "0000000a"
    files.write_record(path.name, record)
    if not has_time:
        path.write_text(record.text)
    assert files.read_record(path.name) == record
    if has_time:
        path.write_text(f"{record.text}written 1000\n")
    else:
        os.utime(path, (1000, 1000))
    restored = files.read_record(path.name)
    assert restored.is_enrolled and not restored.members and restored.term != record.term

# SPDX-License-Identifier: GPL-3.0-or-later
"""Connections of clients are ended with the kernel's own tables and rules, in a network of the test's own."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")

#: A client, and a slow server at the address that leaves.
SET_UP = """
import select, socket, subprocess, time
from ctdbpy.host.ip.connection_drain import BUSY, ConnectionDrainer

subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
address = socket.inet_aton("127.0.0.1")
listener = socket.create_server(("127.0.0.1", 0))
port = listener.getsockname()[1]
client = socket.create_connection(("127.0.0.1", port))
server = listener.accept()[0]
idle_since_s = time.monotonic()
idle = socket.create_connection(("127.0.0.1", port))
drainer = ConnectionDrainer("a")
QUESTION, ANSWER = b"question" * 20, b"answer" * 20

def wait(request_id):
    while request_id not in (done := drainer.poll()):
        pass
    return done[request_id]

def has_come(connection, limit_s=0.0):
    return bool(select.select([connection], [], [], limit_s)[0])
"""
HELD_ANSWERS = """
client.sendall(QUESTION)
drainer.hold_answers("1", address, [port])
subprocess.run(["nft", "flush", "ruleset"], check=True)
drainer.restore_rules()
assert not drainer.poll(), "the question has no answer yet"
assert server.recv(1000) == QUESTION
server.sendall(ANSWER)
wait("1")
assert not has_come(client), "it is held back"
assert time.monotonic() - idle_since_s > 0.9, "a client without an open request may only pause"
late = socket.socket()
late.setblocking(False)
late.connect_ex(("127.0.0.1", port))
assert drainer.release_answers("2", address)
server.close()
listener.accept()[0].close()
wait("2")
assert has_come(client, 5)
assert (client.recv(1000), client.recv(1000)) == (ANSWER, b""), "the end comes with it"
assert not has_come(listener), "nobody new has come in"
assert drainer.forget(address) is None
assert drainer.deadline_s is None
rules = subprocess.run(["nft", "list", "ruleset"], check=True, capture_output=True, text=True).stdout
assert rules == "", rules
"""
HELD_REQUESTS = """
client.sendall(QUESTION * 2)
assert server.recv(1000) == QUESTION * 2
drainer.hold_requests("1", address, [port])
subprocess.run(["nft", "flush", "ruleset"], check=True)
drainer.restore_rules()
client.sendall(QUESTION)
for _ in range(2):
    assert not drainer.poll(), "a question has no answer yet"
    server.sendall(ANSWER)
    assert client.recv(1000) == ANSWER
    time.sleep(0.01)
wait("1")
assert not has_come(server), "the third question is left to the next node"
drainer.hold_answers("2", address, [port + 1])
assert drainer.forget(address) == "2"
assert has_come(server, 20) and server.recv(1000) == QUESTION, "an address that stays serves again"
"""
IDLE_CLIENTS = """
client.sendall(QUESTION)
assert server.recv(1000) == QUESTION
drainer.wait_for_idle("1", address, [port])
assert not drainer.poll(), "the question has no answer yet"
server.sendall(ANSWER)
assert client.recv(1000) == ANSWER, "clients are served meanwhile"
assert wait("1") == ""
server.sendall(ANSWER)
client.sendall(QUESTION)
assert (client.recv(1000), server.recv(1000)) == (ANSWER, QUESTION)
drainer.wait_for_idle("2", address, [port])
time.sleep(0.2)
assert not drainer.poll(), "the question has come right behind an answer, and has none yet"
client.sendall(QUESTION)
assert wait("2") == BUSY
drainer.wait_for_idle("3", address, [port])
assert drainer.forget(address) == "3"
assert drainer.deadline_s is None
"""
SILENT_SERVER = """
client.sendall(QUESTION)
drainer.hold_requests("1", address, [port])
wait("1")
"""


def run(script):
    root = str(Path(__file__).resolve().parents[2])
    done = subprocess.run(
        ["unshare", "--net", sys.executable, "-P", "-c", SET_UP + script],
        env={**os.environ, "PYTHONPATH": root},
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert done.returncode == 0, done.stderr


def test_a_move_waits_for_idle_clients_and_tells_if_one_is_never_idle():
    run(IDLE_CLIENTS)


def test_a_client_gets_its_answer_with_the_end_of_its_connection():
    run(HELD_ANSWERS)


def test_an_nfs_server_answers_its_open_requests_and_gets_no_new_one():
    run(HELD_REQUESTS)


def test_an_nfs_server_that_does_not_answer_delays_a_move_only_until_a_timeout():
    run(SILENT_SERVER)

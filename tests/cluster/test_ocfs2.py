# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl o2cb` beside ocfs2-tools: the same questions, the same files, the same heartbeats.

In the long test, a real kernel mounts OCFS2 with the files that the command has written.
"""

from __future__ import annotations

import json
import os
import pty
import re
import select
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from ctdbpy.lab import Lab
from ctdbpy.servers.storage.ocfs2.heartbeats import find_region, read_heartbeats
from tests.cluster.file_systems import PLACE
from tests.cluster.guest import Guest

pytestmark = [
    pytest.mark.skipif(shutil.which("o2cb") is None, reason="ocfs2-tools is not installed"),
]

LIMIT_S = 30.0
DEBIAN = "/etc/default/o2cb"
OTHERS = "/etc/sysconfig/o2cb"
#: Without these rights, the original cannot load modules into the kernel of this machine.
HARMLESS = ("setpriv", "--bounding-set=-sys_module,-sys_admin", "--inh-caps=-sys_module,-sys_admin")
ORIGINAL = (*HARMLESS, "/etc/init.d/o2cb", "configure")
OURS = ("ctdbctl", "o2cb", "configure")
_WRITTEN = "Writing O2CB configuration: OK"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab(nodes=1, clients=0) as lab:
        yield lab


def talk(lab: Lab, argv: Sequence[str], answers: Sequence[str]) -> list[str]:
    """Run a program on a terminal, and type an answer whenever it waits for one.

    Returns its questions and its complaints.
    """
    ours, theirs = pty.openpty()
    said = ""
    with open(theirs, "r+b", buffering=0) as terminal:
        process = lab.connect("n0", argv, (terminal, terminal, terminal), env={"TERM": "dumb"})
    waiting = iter(answers)
    until_s = time.monotonic() + LIMIT_S
    seen = 0
    try:
        while _WRITTEN not in said:
            assert select.select([ours], [], [], max(0, until_s - time.monotonic()))[0], said
            said += os.read(ours, 4096).decode().replace("\r", "")
            if said[seen:].endswith("]: "):
                seen = len(said)
                for letter in f"{next(waiting)}\n":
                    os.write(ours, letter.encode())
        process.wait(timeout_s=LIMIT_S)
    finally:
        process.close()
        os.close(ours)
    assert next(waiting, None) is None, "a question is missing"
    return [line for line in said.splitlines() if re.search(r"\]: |^Invalid|cannot be less", line)]


def settings(lab: Lab, path: str) -> str:
    """What a shell finds in the file."""
    line = f"unset $(env | sed -n 's/^\\(O2CB[^=]*\\)=.*/\\1/p'); . {path}; set | grep ^O2CB_"
    return lab.run("n0", ["sh", "-c", line], timeout_s=LIMIT_S).stdout


def test_the_dialogue_is_that_of_the_original(lab: Lab) -> None:
    first = ["maybe", "y", "abc", "", "my-store", "store", "many", "6", "61", "9000", "", "2500"]
    again = ["n", "pcmk", "none", "", "", "1500", ""]
    shell = ["sh", "-c", f"rm -f {DEBIAN} {OTHERS}; mkdir -p /etc/sysconfig"]
    found = []
    for argv in (ORIGINAL, OURS):
        lab.run("n0", shell, timeout_s=LIMIT_S)
        told = talk(lab, argv, first), settings(lab, OTHERS), talk(lab, argv, again), settings(lab, OTHERS)
        found.append(told)
    original, ours = found
    assert original == ours
    assert "O2CB_HEARTBEAT_THRESHOLD='61'" in original[1] or "O2CB_HEARTBEAT_THRESHOLD=61" in original[1]
    assert len(original[0]) == len(first) + 5 and len(original[2]) == len(again)


def test_answers_may_come_by_a_pipe(lab: Lab) -> None:
    lab.run("n0", ["sh", "-c", f"rm -rf {DEBIAN} /etc/sysconfig"], timeout_s=LIMIT_S)
    for argv in (ORIGINAL, OURS):
        lab.run("n0", argv, timeout_s=LIMIT_S, input="n\n\nstore\n45\n", check=False)
        shown = settings(lab, DEBIAN)
        assert "THRESHOLD='45'" in shown or "THRESHOLD=45" in shown
        lab.run("n0", ["rm", DEBIAN], timeout_s=LIMIT_S)


def test_cluster_files_are_those_of_ocfs2_tools(lab: Lab) -> None:
    place = "/etc/ocfs2/cluster.conf"
    tool = f"o2cb --config-file={place}"
    script = f"""
mkdir -p /etc/ocfs2
rm -f {place}
{tool} add-cluster store
{tool} add-node --ip 10.77.0.1 --port 7777 --number 0 store n0
{tool} add-node --ip 10.77.0.2 --port 7778 --number 1 store beta
cat {place}
rm {place}
"""
    theirs = lab.run("n0", ["sh", "-ec", script], timeout_s=LIMIT_S).stdout
    nodes = ["--node", "n0=10.77.0.1", "--node", "beta=10.77.0.2:7778"]
    lab.run("n0", [*OURS, "--cluster", "store", *nodes], timeout_s=LIMIT_S)
    assert lab.path("n0", place).read_text() == theirs
    said = lab.run("n0", ["o2cb", "list-nodes", "--oneline", "store"], timeout_s=LIMIT_S).stdout
    assert "beta" in said


@pytest.mark.parametrize(
    "options", [["-b", "4096"], ["-b", "1024", "-C", "4096"], ["-b", "512", "-C", "4096"]]
)
def test_heartbeats_are_found_on_every_kind_of_file_system(options: list[str], tmp_path: Path) -> None:
    disk = tmp_path / "disk"
    with disk.open("wb") as file:
        file.truncate(256 << 20)
    make = ["mkfs.ocfs2", "-q", "-F", "-N", "4", *options, "--cluster-stack=o2cb", "--cluster-name=store"]
    subprocess.run([*make, str(disk)], check=True, capture_output=True, timeout=LIMIT_S)
    region = find_region(str(disk))
    assert read_heartbeats(region) == {}
    argv = ["debugfs.ocfs2", "-R", "stat //heartbeat", str(disk)]
    told = subprocess.run(argv, check=True, capture_output=True, text=True, timeout=LIMIT_S).stdout
    found = re.search(r"^\s*0\s+0\s+\d+\s+(\d+)", told, re.MULTILINE)
    assert found is not None and int(found[1]) * int(options[1]) == region.start * region.block_bytes


@pytest.mark.long
@pytest.mark.timeout(900)
def test_a_kernel_mounts_ocfs2_with_these_files() -> None:
    addresses = ["10.78.0.11", "10.78.0.12"]
    names = [f"guest{address.rpartition('.')[2]}" for address in addresses]
    with Lab(nodes=2, clients=0) as lab:
        with lab.path("n0", "/cluster/disk").open("wb") as disk:
            disk.truncate(1 << 30)
        with ThreadPoolExecutor() as pool:
            booting = [
                pool.submit(Guest, lab, host, address, disk="/cluster/disk")
                for host, address in zip(lab.nodes, addresses, strict=True)
            ]
        guests = [guest.result() for guest in booting]
        try:
            nodes = " ".join(
                f"--node {name}={address}" for name, address in zip(names, addresses, strict=True)
            )
            limits = "--threshold 7 --idle-timeout 5000 --keepalive-delay 1000"
            # The first node is online and has mounted before it learns of the second one.
            first = f"--node {names[0]}={addresses[0]}"
            ctdbctl(guests[0], f"o2cb configure --boot y --cluster store {limits} {first}")
            ctdbctl(guests[0], "o2cb online")
            make = "mkfs.ocfs2 -q -F -N 4 --cluster-stack=o2cb --cluster-name=store /dev/vda"
            mount = f"mkdir -p {PLACE} && mount -t ocfs2 /dev/vda {PLACE}"
            guests[0].run(f"{make} && {mount}", timeout_s=600)
            for guest in guests:
                ctdbctl(guest, f"o2cb configure --boot y --cluster store {limits} {nodes}")
            assert list(lives(status(guests[0]))) == names[:1]
            for guest in guests:
                ctdbctl(guest, "o2cb online")
            guests[1].run(mount, timeout_s=300)
            guests[0].run(f"echo shared >{PLACE}/file && sync", timeout_s=60)
            assert guests[1].run(f"cat {PLACE}/file", timeout_s=60) == "shared"
            shown = status(guests[0])
            assert (shown["online"], shown["heartbeat_dead_threshold"], shown["network_idle_timeout"]) == (
                *(True, 7, 5000),
            )
            assert lives(shown) == dict.fromkeys(names, "alive")
            assert "unmount /clusterfs first" in ctdbctl(guests[0], "o2cb offline", check=False)

            guests[1].run(f"umount {PLACE}", timeout_s=120)
            assert lives(status(guests[0])) == {names[0]: "alive", names[1]: "left"}
            ctdbctl(guests[1], "o2cb offline")
            # A host that does not take part sees the others, too.
            assert lives(status(guests[1], "--device /dev/vda")) == {names[0]: "alive", names[1]: "left"}
            guests[0].close()
            assert lives(status(guests[1], "--device /dev/vda")) == {names[0]: "silent", names[1]: "left"}
        finally:
            for guest in guests:
                guest.close()


def ctdbctl(guest: Guest, words: str, *, check: bool = True) -> str:
    return guest.run(f"PATH=$PATH:/etc/lab/bin ctdbctl {words}", timeout_s=300, check=check)


def status(guest: Guest, words: str = "") -> dict[str, Any]:
    said = ctdbctl(guest, f"o2cb status --json {words}", check=False)
    found: dict[str, Any] = json.loads(said[said.index("{") :])
    return found


def lives(shown: dict[str, Any]) -> dict[str, str]:
    """The state of each node by its name."""
    return {node["name"]: node["state"] for node in shown["nodes"]}

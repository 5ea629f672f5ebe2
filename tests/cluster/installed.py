# SPDX-License-Identifier: GPL-3.0-or-later
"""What administrators and clients do on booted hosts that have the package installed."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from base64 import b64decode
from pathlib import Path

from benchmarks.outages.writer import Record, damaged
from ctdbpy.lab import wait_until
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import booted
from ctdbpy.lab.stack.booted import ADDRESSES, BootedLab
from ctdbpy.lab.stack.domain import ADMIN_PASSWORD

JOIN = "domain join lab.test --name nas --dns-server 192.0.2.50 --password-file - --yes"
ROOT = Path(__file__).resolve().parents[2]


def init_cluster(lab: BootedLab, count: int | None = None) -> None:
    # The nodes know nothing of the domain.
    lab.on_nodes("echo nameserver 127.0.0.1 >/etc/resolv.conf; sed -i 's/ winbind//' /etc/nsswitch.conf")
    words = [f"--node {node.name}={node.private}" for node in lab.nodes[:count]]
    words += [f"--address {address}/24" for address in ADDRESSES]
    ctdbctl(lab, f"cluster init {' '.join(words)} --lock /clusterfs/.ctdb/lock --pause-tolerance 10s --yes")
    lab.nodes[0].wait_for("ctdb nodestatus all")


def ctdbctl(lab: BootedLab, arguments: str) -> str:
    return lab.nodes[0].shell(f"ctdbctl {arguments}", stdin=f"{ADMIN_PASSWORD}\n", timeout_s=600)


def refusal(lab: BootedLab, arguments: str, password: str = ADMIN_PASSWORD) -> str:
    result = lab.nodes[0].run(f"ctdbctl {arguments}", stdin=password, timeout_s=600)
    assert (result.returncode, result.stderr.count("\n")) == (1, 1), result
    return result.stderr


def has_account(lab: BootedLab) -> bool:
    return "NAS$" in lab.controller.shell("samba-tool computer list")


def write_with_kerberos(lab: BootedLab, address: str = "") -> None:
    login = f"--use-kerberos=required -U {USER}@LAB.TEST%{PASSWORD}"
    target = f"//nas.lab.test/team {address and f'-I {address}'}"
    lab.client.shell(f"smbclient {target} {login} -c 'put /etc/hostname file{address}'")


def build(tree, directory):
    # An earlier release's files must not get the date of this clone's commit: Python would take their
    # bytecode for that of new files of the same size.
    environ = {**os.environ, "GIT_CEILING_DIRECTORIES": str(tree.parent)}
    argv = [tree / "packaging/build", sys.executable, directory]
    return subprocess.check_output(argv, text=True, env=environ).strip()


def start_writers(lab, stack, directory, user):
    """A client writes at each public address until `stack` closes. Returns the files with their notes."""
    blocks = [directory / address for address in booted.ADDRESSES]
    for path in blocks:
        words = ["-m", "benchmarks.outages.writer", "docs", user, PASSWORD, f"{path.name}@{path.name}"]
        with path.open("w") as notes:
            argv = lab.client.network_argv(sys.executable, *words)
            writer = subprocess.Popen(argv, cwd=ROOT, stdin=subprocess.PIPE, stdout=notes)
        stack.callback(stack.enter_context(writer).kill)
    return blocks


def check_blocks(node, blocks):
    for path in blocks:
        records = [Record(**json.loads(line)) for line in path.read_text().split("\n")[:-1]]
        print(f"{path.name}: {len(records)} acknowledged writes")
        assert records and not damaged(records, b64decode(node.shell(f"base64 /clusterfs/docs/{path.name}")))


def wait_for_writes(notes):
    sizes = {path: path.stat().st_size for path in notes}
    wait_until(
        "all clients write",
        lambda: all(path.stat().st_size > size for path, size in sizes.items()),
        timeout_s=180,
    )

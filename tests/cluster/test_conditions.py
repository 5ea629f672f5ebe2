# SPDX-License-Identifier: GPL-3.0-or-later
"""No decision depends on a sentence of the catalogue, or on the name of a node or a share.

The same faults run with the real catalogue, and with one whose sentences are all nonsense in every process:
daemons, event scripts, `ctdbctl` and the API. Nodes and shares have names that are words of other problems.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

import ctdbpy
from ctdbpy.client.connection import DEFAULT_SOCKET
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import PATIENT, Cluster, Samba

NAMES = ("blocked", "flap", "timeout")
ADDRESSES = ("10.78.0.201", "10.78.0.202", "10.78.0.203")
NONSENSE = "xyzzy"
SITECUSTOMIZE = f"""
from ctdbpy.conditions.codes import CATALOGUE
for code in CATALOGUE.values():
    for field in ("words", "meaning", "repair"):
        object.__setattr__(code, field, getattr(code, field) and "{NONSENSE}")
"""
#: The state of each node, and of each of our shares, on the page.
PAGE_STATES = """JSON.stringify([
  [...document.querySelectorAll(".nodes tbody tr")].map((row) => row.querySelector(".state").className),
  ["blocked", "flap", "timeout"].map((name) =>
    document.querySelector(`[data-key="share ${name}"] .state`)?.className),
].map((states) => states.map((each) => each?.split(" ").at(-1))))"""
LIMIT_S = 90


class Nas:
    """Three nodes with three shares, each on a small file system of its own."""

    def __init__(self, lab: Lab, *, is_nonsense: bool) -> None:
        self.lab, self.is_nonsense, self.browser = lab, is_nonsense, None
        path = f"/cluster/python:{Path(ctdbpy.__file__).parents[1]}"
        self.python = ["env", f"PYTHONPATH={path}", sys.executable, "-P", "-m"]
        lab.shell("n0", "mkdir /cluster/python")
        script = SITECUSTOMIZE if is_nonsense else ""
        lab.run("n0", ["tee", "/cluster/python/sitecustomize.py"], input=script, timeout_s=LIMIT_S)
        environ = {"PYTHONPATH": path}
        self.cluster = Cluster(
            lab, "ctdbpy", scripts=["50.samba"], environ=environ, options=environ, secure=True
        )
        self.cluster.configure()
        Samba(lab).configure()
        document = {
            "nodes": [
                {"name": name, "address": lab.address(host, "private")}
                for name, host in zip(NAMES, lab.nodes, strict=True)
            ],
            "addresses": [{"address": f"{each}/24", "interfaces": ["pub0"]} for each in ADDRESSES],
            "settings": {
                "logging": {"location": "file:/var/log/ctdb/log.ctdb"},
                "legacy": {"realtime scheduling": "no"},
            },
            "tunables": dict(PATIENT, MonitorInterval=2),
        }
        for number, node in enumerate(document["nodes"]):
            node["number"] = number
        for host in lab.nodes:
            for name in NAMES:
                lab.shell(host, f"mkdir /run/{name}; mount -t tmpfs -o size=4m none /run/{name}")
                lab.shell(host, f"mkdir /run/{name}/{name}")
                with lab.path(host, "/etc/samba/smb.conf").open("a") as file:
                    file.write(f"[{name}]\npath = /run/{name}/{name}\nread only = no\n")
            file = lab.path(host, "/etc/ctdbpy/cluster.yaml")
            file.parent.mkdir(exist_ok=True)
            file.write_text(json.dumps(document))
            self.cluster.start(host)

    def ctl(self, *arguments: str):
        return self.lab.run("n0", [*self.python, "ctdbpy.cli", *arguments], timeout_s=LIMIT_S, check=False)

    def expect(self, exit_code: int, findings: list[tuple], nodes: str, shares: str) -> None:
        """Wait for these findings, each (level, cause, codes, repair's code, subject), then for the page."""

        def is_reported() -> bool:
            done = self.ctl("status", "--check", "--json")
            verdict = json.loads(done.stdout)["verdict"]
            print(done.returncode, verdict)
            found = [
                (
                    each["level"],
                    each["cause"],
                    [each["code"], *each["because"]],
                    each["repair_code"],
                    each["subject"],
                )
                for each in verdict["findings"]
            ]
            assert all((NONSENSE in each["text"]) is self.is_nonsense for each in verdict["findings"])
            return (done.returncode, found) == (exit_code, findings)

        wait_until(f"the verdict is {findings}", is_reported, timeout_s=LIMIT_S, pause_s=0.3)
        self.expect_page(nodes, shares)

    def expect_page(self, nodes: str, shares: str) -> None:
        def is_shown() -> bool:
            print(shown := json.loads(self.browser.value(PAGE_STATES)))
            return shown == [nodes.split(), shares.split()]

        if self.browser is not None:
            wait_until(f"the page shows {nodes}; {shares}", is_shown, timeout_s=LIMIT_S, pause_s=0.5)


@pytest.fixture(
    params=[
        pytest.param((True, False), id="nonsense"),
        pytest.param((True, True), id="nonsense-in-the-browser", marks=pytest.mark.long),
        pytest.param((False, True), id="words-in-the-browser", marks=pytest.mark.long),
    ]
)
def nas(request: pytest.FixtureRequest) -> Iterator[Nas]:
    is_nonsense, has_browser = request.param
    with Lab(nodes=3, clients=0) as lab, ExitStack() as stack:
        nas = Nas(lab, is_nonsense=is_nonsense)
        nas.cluster.wait_healthy()
        if has_browser:
            from tests.cluster.api_server import login_link, open_page

            api = [*nas.python, "ctdbpy.api.server", "--listen", lab.address("n0")]
            lab.spawn("n0", api, lab.path("n0", "/var/log/ctdb/api.log"))
            wait_until(
                "the page is served", lab.path("n0", "/run/ctdb/page.socket").exists, timeout_s=LIMIT_S
            )
            link = stack.enter_context(login_link(lab.path("n0", DEFAULT_SOCKET)))
            nas.browser = stack.enter_context(open_page(link))
        yield nas


@pytest.mark.release
def test_levels_exit_codes_repairs_and_states_do_not_depend_on_words(nas: Nas) -> None:
    lab = nas.lab
    nas.expect(0, [], "OK OK OK", "OK OK OK")

    lab.shell("n1", "rmdir /run/blocked/blocked; touch /run/blocked/other")
    missing = ("WARNING", "trouble", ["directory_unreachable"], None, "/run/blocked/blocked")
    nas.expect(1, [missing], "OK WARNING OK", "WARNING OK OK")

    lab.shell("n2", "! cat /dev/zero >/run/flap/big")
    full = ("ERROR", "storage", ["file_system_full"], "file_system_full", "/run/flap/flap")
    nas.expect(2, [full, missing], "OK WARNING ERROR", "WARNING ERROR OK")

    lab.shell("n1", "mkdir /run/blocked/blocked")
    lab.shell("n2", "rm /run/flap/big; mount -o remount,ro /run/timeout")
    codes_of_fault = ["node_unhealthy", "script_failed", "directory_read_only"]
    read_only = ("WARNING", "node_unhealthy", codes_of_fault, "directory_read_only", "/run/timeout/timeout")
    nas.expect(1, [read_only], "OK OK ERROR", "OK OK WARNING")
    lab.shell("n2", "mount -o remount,rw /run/timeout")

    assert nas.ctl("node", "drain", "flap", "--reason", "timeout", "--yes").returncode == 0
    drained = ("OK", "maintenance", ["node_in_maintenance", "drained"], None, None)
    nas.expect(1, [drained], "OK MAINTENANCE OK", "OK OK OK")
    assert nas.ctl("status", "--allow-maintenance").returncode == 0

    nas.cluster.kill("n1")
    nas.cluster.kill("n2")

    def cut_off() -> bool:
        done = nas.ctl("status", "--check", "--json")
        verdict = json.loads(done.stdout)["verdict"]
        print(verdict)
        first = verdict["findings"][0]
        found = (done.returncode, verdict["is_cut_off"], first["code"], first["repair_code"])
        return found == (2, True, "node_cut_off", "no_quorum")

    wait_until("the last node knows that it is cut off", cut_off, timeout_s=LIMIT_S)
    nas.expect_page("ERROR MAINTENANCE UNKNOWN", "ERROR ERROR ERROR")


@pytest.mark.release
def test_an_ordinary_join_is_never_an_error() -> None:
    """A member and the joining node ask for the verdict without a pause."""
    watch = """
import sys
from ctdbpy.admin.health import snapshot, verdict
from ctdbpy.client.connection import Connection
from ctdbpy.errors import ClientError
while True:
    try:
        with Connection() as connection:
            while True:
                found = verdict.evaluate(snapshot.collect(connection, settle_s=0))
                print(found.level.name, [each.condition.code.name for each in found.findings], flush=True)
    except ClientError:
        pass
"""
    with Lab(nodes=3, clients=0) as lab:
        cluster = Cluster(lab, "ctdbpy", public_addresses=[f"{each}/24" for each in ADDRESSES], patient=True)
        cluster.configure()
        for host in ("n0", "n1"):
            cluster.start(host)
        lab.wait_for("n0", "ctdbctl status --check | head -1 | grep '^WARNING: node 2 '")
        logs = {host: lab.path(host, "/var/log/verdicts") for host in ("n0", "n2")}
        for host, log in logs.items():
            lab.spawn(host, [sys.executable, "-c", watch], log)
        wait_until("node 0 watches", logs["n0"].read_text, timeout_s=LIMIT_S)
        cluster.start("n2")
        wait_until(
            "all is well",
            lambda: all(log.read_text().endswith("OK []\n") for log in logs.values()),
            timeout_s=LIMIT_S,
        )
        seen = {line for log in logs.values() for line in log.read_text().splitlines()}
        assert [line for line in seen if line.startswith("ERROR")] == []
        assert any("recovery_running" in line for line in seen), seen

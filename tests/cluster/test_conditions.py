# SPDX-License-Identifier: GPL-3.0-or-later
"""No decision depends on a sentence of the catalogue, or on the name of a node or a share.

The same faults run with the real catalogue, and with one whose sentences are all nonsense in every process:
daemons, event scripts, `ctdbctl` and the API. Nodes and shares have names that are words of other problems.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from tests.cluster.api_server import spawn_api
from tests.cluster.page import page_of

pytestmark = pytest.mark.timeout(600)

NAMES = ("blocked", "flap", "timeout")
NONSENSE = "xyzzy"
SITECUSTOMIZE = f"""
from ctdbpy.conditions.codes import CATALOGUE
for code in CATALOGUE.values():
    for field in ("words", "meaning", "repair"):
        object.__setattr__(code, field, getattr(code, field) and "{NONSENSE}")
"""
#: The state of each row of a list.
ROW_STATES = """Object.fromEntries([...document.querySelectorAll("#list tbody tr")].map((row) =>
  [row.dataset.key, row.querySelector(".state").classList[1]]))"""
LIMIT_S = 90


def add_shares(bed: Bed) -> None:
    """Each share gets a small file system on each node. `share add` would refuse those."""
    for host in bed.lab.nodes:
        for name in NAMES:
            bed.lab.shell(host, f"mkdir /run/{name}; mount -t tmpfs -o size=4m none /run/{name}")
            bed.lab.shell(host, f"mkdir /run/{name}/{name}")
            with bed.lab.path(host, "/etc/samba/smb.conf").open("a") as file:
                file.write(f"[{name}]\npath = /run/{name}/{name}\nread only = no\n")
    bed.ctl("share setup")


def make_sentences_nonsense(bed: Bed) -> None:
    for host in bed.lab.nodes:
        file = bed.lab.path(host, f"/etc/python3.{sys.version_info.minor}/sitecustomize.py")
        file.unlink()
        file.write_text(SITECUSTOMIZE)
    bed.on_all_nodes(bed.restart_daemon)
    bed.wait_balanced()


class Observer:
    """Asks the first node's `ctdbctl`, and reads its page."""

    def __init__(self, bed: Bed, page, *, is_nonsense: bool) -> None:
        self.bed, self.page, self.is_nonsense = bed, page, is_nonsense

    def ctl(self, *arguments: str):
        return self.bed.lab.ctdbctl("n0", *arguments, timeout_s=LIMIT_S)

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
            shown = []
            for view in ("nodes", "shares"):
                self.page.visit(view)
                shown.append(list(map(self.page.browser.value(ROW_STATES).get, NAMES)))
            print(shown)
            return shown == [nodes.split(), shares.split()]

        wait_until(f"the page shows {nodes}; {shares}", is_shown, timeout_s=LIMIT_S, pause_s=0.5)


@pytest.fixture(params=["nonsense", "words"])
def observer(request: pytest.FixtureRequest) -> Iterator[Observer]:
    is_nonsense = request.param == "nonsense"
    # Each step waits for a health check.
    with Bed(3, [], node_names=NAMES, tunables={"MonitorInterval": 2}) as bed:
        if is_nonsense:
            make_sentences_nonsense(bed)
        add_shares(bed)
        spawn_api(bed.lab, "n0")
        bed.lab.wait_for("n0", "test -S /run/ctdb/page.socket")
        with page_of(bed.lab) as page:
            yield Observer(bed, page, is_nonsense=is_nonsense)


@pytest.mark.long
def test_levels_exit_codes_repairs_and_states_do_not_depend_on_words(observer: Observer) -> None:
    lab = observer.bed.lab
    observer.expect(0, [], "OK OK OK", "OK OK OK")

    lab.shell("n1", "rmdir /run/blocked/blocked; touch /run/blocked/other")
    missing = ("WARNING", "trouble", ["directory_unreachable"], None, "/run/blocked/blocked")
    observer.expect(1, [missing], "OK WARNING OK", "WARNING OK OK")

    lab.shell("n2", "! cat /dev/zero >/run/flap/big")
    full = ("ERROR", "storage", ["file_system_full"], "file_system_full", "/run/flap/flap")
    observer.expect(2, [full, missing], "OK WARNING ERROR", "WARNING ERROR OK")

    lab.shell("n1", "mkdir /run/blocked/blocked")
    lab.shell("n2", "rm /run/flap/big; mount -o remount,ro /run/timeout")
    codes_of_fault = ["node_unhealthy", "script_failed", "directory_read_only"]
    read_only = ("WARNING", "node_unhealthy", codes_of_fault, "directory_read_only", "/run/timeout/timeout")
    observer.expect(1, [read_only], "OK OK ERROR", "OK OK WARNING")
    lab.shell("n2", "mount -o remount,rw /run/timeout")

    assert observer.ctl("node", "drain", "flap", "--reason", "timeout", "--yes").returncode == 0
    drained = ("OK", "maintenance", ["node_in_maintenance", "drained"], None, None)
    observer.expect(1, [drained], "OK MAINTENANCE OK", "OK OK OK")
    assert observer.ctl("status", "--allow-maintenance").returncode == 0

    lab.power_off("n1")
    lab.power_off("n2")

    def cut_off() -> bool:
        done = observer.ctl("status", "--check", "--json")
        verdict = json.loads(done.stdout)["verdict"]
        print(verdict)
        first = verdict["findings"][0]
        found = (done.returncode, verdict["is_cut_off"], first["code"], first["repair_code"])
        return found == (2, True, "node_cut_off", "no_quorum")

    wait_until("the last node knows that it is cut off", cut_off, timeout_s=LIMIT_S)
    observer.expect_page("ERROR MAINTENANCE UNKNOWN", "ERROR ERROR ERROR")


@pytest.mark.long
def test_an_ordinary_join_is_never_an_error() -> None:
    """A member and the joining node ask for the verdict without a pause."""
    watch = """
import sys
from ctdbpy.diagnosis.health import snapshot, verdict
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
    with Bed(3, []) as bed:
        lab = bed.lab
        bed.stop_daemon("n2")
        lab.wait_for("n0", "ctdbctl status --check | head -1 | grep '^WARNING: node 2 '")
        logs = {host: lab.path(host, "/var/log/verdicts") for host in ("n0", "n2")}
        for host, log in logs.items():
            lab.spawn(host, [sys.executable, "-c", watch], log)
        wait_until("node 0 watches", logs["n0"].read_text, timeout_s=LIMIT_S)
        bed.start_daemon("n2")
        wait_until(
            "all is well",
            lambda: all(log.read_text().endswith("OK []\n") for log in logs.values()),
            timeout_s=LIMIT_S,
        )
        seen = {line for log in logs.values() for line in log.read_text().splitlines()}
        assert [line for line in seen if line.startswith("ERROR")] == []
        assert any("recovery_running" in line for line in seen), seen

# SPDX-License-Identifier: GPL-3.0-or-later
"""Packages are replaced while daemons run, and nodes of two releases work together."""

from __future__ import annotations

import json
import re
import shlex
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster
from tests.cluster.committer import Committers
from tests.cluster.history import problems
from tests.cluster.run import Run
from tests.releases import (
    ALL,
    FIRST_RELEASE,
    PROMISED,
    RELEASE_0_3,
    RELEASE_0_4,
    ROOT,
    build_release,
    copy_package,
)

_ADDRESSES = [f"10.78.0.{number}" for number in range(200, 203)]
_SCRIPT = '#!/bin/sh\necho "$1" >>/tmp/events\n'
#: Helpers that always run. The daemon starts others when there is work for them.
_HELPERS = frozenset({"ctdbpy.daemon.helpers.guard", "ctdbpy.daemon.helpers.address_helper"})


class Site:
    """Nodes with public addresses, event scripts, and clients at work."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.cluster = Cluster(
            lab,
            "ctdbpy",
            public_addresses=[f"{each}/24" for each in _ADDRESSES],
            patient=True,
            tolerates_pauses=True,
        )
        self.cluster.configure()
        for host in lab.nodes:
            script = lab.path(host, "/etc/ctdb/events/legacy/20.noted.script")
            script.parent.mkdir(parents=True, exist_ok=True)
            script.write_text(_SCRIPT)
            script.chmod(0o755)

    def events(self, host: str) -> int:
        """How many events a host's script has logged."""
        return len(self.lab.path(host, "/tmp/events").read_text().splitlines())

    def helpers(self, host: str) -> dict[int, str]:
        """The helpers of a host's daemon: their modules by process id."""
        parent = self.cluster.pid(host)
        # The daemon itself is listed, too: ps fails if it finds no process.
        said = self.lab.shell(host, f"ps -ww -o pid=,args= --pid {parent} --ppid {parent}")
        commands = [line.split() for line in said.splitlines() if " -m ctdbpy." in line]
        modules = {int(words[0]): words[words.index("-m") + 1] for words in commands}
        # Directly after the fork, a child still looks like the daemon.
        return {pid: module for pid, module in modules.items() if module != "ctdbpy.daemon"}

    def package_of(self, host: str, pid: int) -> str:
        """The directory from which a helper imports its package."""
        environ = self.lab.run(host, ["cat", f"/proc/{pid}/environ"], timeout_s=30).stdout.split("\0")
        return next(each.removeprefix("PYTHONPATH=") for each in environ if each.startswith("PYTHONPATH="))


@pytest.mark.release
def test_daemons_keep_running_when_their_package_is_replaced() -> None:
    with Lab(nodes=3, clients=0) as lab:
        site = Site(lab)
        cluster = site.cluster
        installed = lab.path("n0", "/cluster/installed")
        copy_package(ROOT, installed)
        # As on Debian, /run is mounted noexec: compiled modules cannot be loaded from there.
        lab.run("n1", ["mount", "-o", "remount,bind,noexec", "/run"], timeout_s=30)
        for host in lab.nodes:
            cluster.install(host, "/cluster/installed")
            cluster.start(host)
        cluster.wait_healthy()
        (installed / "ctdbpy").rename(installed / "before")
        (installed / "ctdbpy").mkdir()
        (installed / "ctdbpy" / "__init__.py").write_text("raise SystemExit('this is another release')\n")
        places = {"n0": "/run/ctdb/build-", "n1": "/var/lib/ctdb/state/build-", "n2": "/run/ctdb/build-"}
        for host, place in places.items():
            before = site.helpers(host)
            assert all(site.package_of(host, pid).startswith(place) for pid in before)
            lab.run(host, ["kill", "-KILL", *map(str, before)], timeout_s=30)

            def is_whole(host: str = host, before: dict[int, str] = before) -> bool:
                now = site.helpers(host)
                return set(now.values()) >= _HELPERS and not now.keys() & before.keys()

            wait_until(f"'{host}' has new helpers", is_whole, timeout_s=60)
            cluster.wait_healthy()

        run = Run(cluster, "replaced.tdb", keys=20)
        run.start_everywhere(1, 1_000_000)
        run.wait_for_changes(2000)
        events = site.events("n0")
        cluster.tool("n0", "disable")
        wait_until("n0 has given its addresses away", lambda: not site.cluster.hosted("n0"), timeout_s=60)
        wait_until(
            "others have them",
            lambda: site.cluster.hosted("n1") | site.cluster.hosted("n2") == set(_ADDRESSES),
            timeout_s=60,
        )
        cluster.tool("n0", "enable")
        wait_until("n0 has an address again", lambda: site.cluster.hosted("n0"), timeout_s=60)
        assert site.events("n0") > events
        cluster.tool("n1", "recover")
        run.wait_for_changes(2000)
        run.kill()
        assert list(problems(run.changes(), run.finals())) == []
        for host in lab.nodes:
            cluster.stop(host)
            assert "another release" not in cluster.log_end(host, lines=10_000)
            for place in ("/run/ctdb", "/var/lib/ctdb/state"):
                assert not list(lab.path(host, place).glob("build-*"))


class Rolling:
    """Nodes change to another release one by one, as in docs/how-to/upgrade.md, while clients write."""

    def __init__(self, lab: Lab, release: str) -> None:
        self.lab = lab
        self.cluster = Site(lab).cluster
        self.releases = dict.fromkeys(lab.nodes, release)
        for host in lab.nodes:
            self.cluster.install(host, release)
            self.cluster.start(host)
        self.cluster.wait_healthy()
        self.run = Run(self.cluster, "rolled.tdb", keys=20)
        self._clients = {host: self.run.start(host, 100_000_000) for host in lab.nodes}
        self.cluster.tool("n0", "attach", "kept.tdb", "persistent")
        self._commits = 0

    def change_to(self, release: str, prepare: Callable[[str], None] = lambda _host: None) -> None:
        """Restart each node with this release. `prepare` changes its files before that."""
        for number, host in enumerate(self.lab.nodes):
            other = self.lab.nodes[number - 1]
            # Clients of the node move to other nodes, and continue there.
            self.stop_client(host)
            self.run.wait_for_changes(2000, other)
            self.control(host, "node", "drain", "--wait", "--yes")
            self.commit(other)
            self.cluster.stop(host)
            self.run.wait_for_changes(500, other)
            self.releases[host] = release
            self.cluster.install(host, release)
            prepare(host)
            self.cluster.start(host)
            wait_until(f"'{host}' is back", partial(self.is_back, host), timeout_s=60)
            self.control(host, "node", "resume", "--wait")
            self.cluster.wait_healthy()
            self.check_commits()
            self._clients[host] = self.run.start(host, 100_000_000)
            self.run.wait_for_changes(500, host)
            self.commit(host)
            self.check_commits()

    def stop_client(self, host: str) -> None:
        self._clients[host].kill()

    def control(self, host: str, *words: str) -> str:
        """Run the `ctdbctl` of the host's release."""
        program = [sys.executable, "-P", "-m", "ctdbpy.cli", *words]
        return self.lab.run(host, program, timeout_s=120, env={"PYTHONPATH": self.releases[host]}).stdout

    def is_back(self, host: str) -> bool:
        """Whether the daemon has finished its first recovery, or knows that it was drained."""
        is_running = self.cluster.tool(host, "runstate", "RUNNING", check=False).returncode == 0
        return is_running or "STOPPED" in self.cluster.tool(host, "nodestatus", check=False).stdout

    def commit(self, host: str) -> None:
        """Commit one more transaction."""
        self._commits += 1
        self.cluster.tool(host, "pstore", "kept.tdb", "commits", str(self._commits))

    def check_commits(self) -> None:
        """Check that the last transaction is on every node."""
        for host in self.lab.nodes:
            said = self.cluster.tool(host, "pfetch", "kept.tdb", "commits").stdout
            assert said.strip() == str(self._commits), host


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("release", PROMISED)
def test_an_upgrade_node_by_node_and_back_loses_nothing(release: str) -> None:
    old = build_release(release)
    with Lab(nodes=3, clients=0) as lab:
        copy_package(old, lab.path("n0", "/cluster/old"))
        copy_package(ROOT, lab.path("n0", "/cluster/new"))
        rolling = Rolling(lab, "/cluster/old")
        rolling.change_to("/cluster/new")
        rolling.change_to("/cluster/old")
        rolling.run.kill()
        assert list(problems(rolling.run.changes(), rolling.run.finals())) == []
        for host in lab.nodes:
            log = rolling.cluster.log_end(host, lines=100_000)
            assert "link is refused" not in log
            assert "defect" not in log
            assert "internal error" not in log


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_a_cluster_without_a_key_is_upgraded_to_secure_links_while_clients_write() -> None:
    old = build_release(RELEASE_0_4)
    key_file = "/etc/ctdbpy/cluster.key"
    with Lab(nodes=3, clients=0) as lab:
        copy_package(old, lab.path("n0", "/cluster/old"))
        copy_package(ROOT, lab.path("n0", "/cluster/new"))
        rolling = Rolling(lab, "/cluster/old")

        def give_key(host: str) -> None:
            """The first node makes the key, and an administrator copies it."""
            path = lab.path(host, key_file)
            path.parent.mkdir(exist_ok=True)
            if host == "n0":
                rolling.releases[host] = "/cluster/new"
                rolling.control(host, "cluster", "key", "make")
            else:
                path.write_bytes(lab.path("n0", key_file).read_bytes())
                path.chmod(0o400)

        def require(host: str) -> None:
            conf = lab.path(host, "/etc/ctdb/ctdb.conf")
            conf.write_text(conf.read_text().replace("[cluster]\n", "[cluster]\nlink security = require\n"))

        def are_protected() -> bool:
            nodes = json.loads(rolling.control("n0", "cluster", "key", "status", "--json"))["nodes"]
            return [(node["links"], node["heartbeats"]) for node in nodes] == [("secure", "signed")] * 3

        rolling.change_to("/cluster/new", give_key)
        wait_until("everything is protected", are_protected, timeout_s=60)
        rolling.change_to("/cluster/new", require)
        assert are_protected()
        told = json.loads(rolling.control("n0", "--json", "status"))
        assert told["link_security"] == {"setting": "require", "has_key": True}
        rolling.run.kill()
        assert list(problems(rolling.run.changes(), rolling.run.finals())) == []

        # From now on, a node without the key is left out, and the log says why once.
        rolling.cluster.stop("n2")
        lab.path("n2", key_file).unlink()
        conf = lab.path("n2", "/etc/ctdb/ctdb.conf")
        conf.write_text(conf.read_text().replace("link security = require\n", ""))
        rolling.cluster.start("n2")
        log = rolling.cluster.log("n0")
        wait_until(
            "node 2 is refused", lambda: "refused the link with node 2" in log.read_text(), timeout_s=60
        )
        assert log.read_text().count("refused the link with node 2") == 1
        rolling.cluster.wait_healthy(["n0", "n1"])


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    "release",
    [
        pytest.param(each, marks=pytest.mark.release if each == RELEASE_0_3 else pytest.mark.long)
        for each in ALL
        if each not in PROMISED
    ],
)
def test_an_old_release_is_refused_a_rolling_upgrade_and_upgrades_with_all_nodes_stopped(
    release: str,
) -> None:
    old = build_release(release)
    version = re.findall(r'__version__ = "(.+)"', (old / "ctdbpy/__init__.py").read_text())[0]
    with Lab(nodes=3, clients=0) as lab:
        rolling = Rolling(lab, str(old))
        cluster = rolling.cluster
        rolling.commit("n0")

        def start(host: str, tree: Path) -> None:
            cluster.install(host, str(tree))
            cluster.start(host)

        def generation() -> str:
            return re.findall(r"Generation:\S+", cluster.tool("n0", "status").stdout)[0]

        def wait_refused(host: str, pnn: int) -> None:
            lab.wait_for(
                host, f"ctdbctl status | tr -s ' \\n' ' ' | grep 'node {pnn} runs release {version}'"
            )

        # `cluster upgrade` has the new package run this before the first drain. The first release lacks it.
        if release != FIRST_RELEASE:
            checked = lab.ctdbctl("n2", "--json", "config", "check", "--local", check=False, timeout_s=120)
            errors = [each for each in json.loads(checked.stdout)["findings"] if each["level"] == "error"]
            assert any(f"this host runs ctdbpyd {version}" in each["text"] for each in errors)

        # An administrator upgrades one node all the same. The others serve on.
        rolling.stop_client("n2")
        cluster.stop("n2")
        rolling.run.wait_for_changes(500, "n0")
        rolling.commit("n0")
        cluster.wait_healthy(["n0", "n1"])
        before = generation()
        start("n2", ROOT)
        wait_refused("n2", 0)
        rolling.run.wait_for_changes(2000, "n0")
        rolling.commit("n0")
        # The first release recovers whenever a link comes up.
        assert generation() == before or release == FIRST_RELEASE
        assert cluster.hosted("n0") | cluster.hosted("n1") == set(_ADDRESSES) and not cluster.hosted("n2")
        cluster.stop("n2")
        start("n2", old)
        cluster.wait_healthy()
        rolling.check_commits()
        rolling.run.kill()
        assert list(problems(rolling.run.changes(), rolling.run.finals())) == []

        for host in lab.nodes:
            cluster.stop(host)
        for host in lab.nodes:
            start(host, ROOT)
        cluster.wait_healthy()
        rolling.check_commits()
        lab.wait_for("n0", "ctdbctl status --check")

        # A node that returns with the old release is left out until it is upgraded.
        cluster.stop("n2")
        rolling.commit("n0")
        cluster.wait_healthy(["n0", "n1"])
        before = generation()
        start("n2", old)
        wait_refused("n0", 2)
        rolling.commit("n0")
        assert generation() == before
        cluster.stop("n2")
        start("n2", ROOT)
        cluster.wait_healthy()
        rolling.check_commits()
        lab.wait_for("n0", "ctdbctl status --check")
        for host in lab.nodes:
            assert "Traceback" not in cluster.log_end(host, lines=100_000)


class Mixed:
    """Nodes of two releases, each with a client that commits all the time, also while its daemon restarts."""

    def __init__(self, lab: Lab, release: Path) -> None:
        self.lab = lab
        self.cluster = Site(lab).cluster
        self.commits = Committers(self.cluster)
        self.releases: dict[str, Path] = {}
        self._start_all(release)

    def change(self, host: str, release: Path) -> None:
        """Restart one node with this release, as in docs/how-to/upgrade.md."""
        self._control(host, "node", "drain", "--wait", "--yes")
        self.cluster.stop(host)
        self.commits.wait_for_commits(*self._others(host))
        self._start(host, release)
        # A drain of 0.4 ends with the restart. After a later one, the node waits for its first recovery.
        self.lab.wait_for(host, "ctdb runstate FIRST_RECOVERY STARTUP RUNNING")
        self._control(host, "node", "resume", "--wait")
        self.wait_all_well()

    def change_all_at_once(self, release: Path) -> None:
        """Stop all nodes and start this release, so that it has only the files that the other one wrote."""
        self.commits.kill()
        for host in self.lab.nodes:
            self.cluster.stop(host)
        self._start_all(release)

    def kill_a_leader_of_each_release(self) -> None:
        """The node that has run for longest leads next, so each node has its turn."""
        spared = set(self.releases.values())
        for _ in range(2 * len(self.lab.nodes)):
            leader = self.cluster.leader("n0")
            self.cluster.kill(leader)
            self.commits.wait_for_commits(*self._others(leader))
            self.commits.assert_none_lost(*self._others(leader))
            self.cluster.start(leader)
            self.wait_all_well()
            spared.discard(self.releases[leader])
            if not spared:
                return
        pytest.fail(f"no node of {spared} has led")

    def wait_all_well(self) -> None:
        """Wait until all nodes commit, and none has a warning. Then no commit may be missing."""
        self.cluster.wait_healthy()
        self.commits.wait_for_commits(*self.lab.nodes)
        for host in self.lab.nodes:
            self.lab.wait_for(host, self._command(host, "status", "--check"), timeout_s=60)
        self.commits.assert_none_lost(*self.lab.nodes)

    def _start(self, host: str, release: Path) -> None:
        self.releases[host] = release
        self.cluster.install(host, str(release))
        self.cluster.start(host)

    def _start_all(self, release: Path) -> None:
        for host in self.lab.nodes:
            self._start(host, release)
        self.cluster.wait_healthy()
        self.commits.start(*self.lab.nodes)
        self.wait_all_well()

    def _others(self, host: str) -> list[str]:
        return [each for each in self.lab.nodes if each != host]

    def _command(self, host: str, *words: str) -> str:
        """The shell command that runs the `ctdbctl` of the host's release."""
        program = [sys.executable, "-P", "-m", "ctdbpy.cli", *words]
        return shlex.join(["env", f"PYTHONPATH={self.releases[host]}", *program])

    def _control(self, host: str, *words: str) -> None:
        self.lab.shell(host, self._command(host, *words))


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("nodes", [2, 3], ids=["lock", "majority"])
def test_no_commit_is_lost_in_an_upgrade_and_back_while_leaders_of_both_releases_die(nodes: int) -> None:
    old = build_release(RELEASE_0_4)
    with Lab(nodes=nodes, clients=0, cluster="fuse") as lab:
        mixed = Mixed(lab, old)
        for release in (ROOT, old):
            first, *rest = lab.nodes
            mixed.change(first, release)
            mixed.kill_a_leader_of_each_release()
            for host in rest:
                mixed.change(host, release)
        for release in (ROOT, old, ROOT):
            mixed.change_all_at_once(release)
        for host in lab.nodes:
            log = mixed.cluster.log_end(host, lines=100_000)
            assert "link is refused" not in log
            assert "defect" not in log
            assert "internal error" not in log
            assert "Traceback" not in log

# SPDX-License-Identifier: GPL-3.0-or-later
"""What the last release has stored opens whole, and its commands and clients get the same answers."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import sys

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.logins import allow_logins
from ctdbpy.lab.services import Cluster
from tests.cluster.cache_stage import OFFICE, PLACE, Stage
from tests.cluster.json_fields import lost_fields
from tests.releases import ALL, FIRST_RELEASE, PROMISED, ROOT, build_release

pytestmark = [pytest.mark.release, pytest.mark.timeout(1500)]

#: These leave the cluster as they found it. Those that fail are here for their exit codes.
QUESTIONS = """status; status --check; why; why beta; why 10.78.0.201; why recovery; why record kept.tdb a
why nobody; why 10.78.0.99; why 9; events; top --count 1; node list; node status; node status 1; node uptime
node statistics; node history; node pid; node ping; node ping 9; node role; node runstate
node runstate --is running; node runstate --is init; node process 999999; ip list; ip info 10.78.0.201
ip info 10.78.0.99; ip interfaces; ip connections 10.78.0.201; ip move 10.78.0.99 1; db list
db status kept.tdb; db status no.tdb; db get kept.tdb a; db get kept.tdb absent; db cat kept.tdb
db keys kept.tdb; db seqnum kept.tdb; db hot open.tdb; db statistics open.tdb; db put other.tdb b 2
db delete other.tdb c --yes; db wipe kept.tdb; script status; tunable list; tunable list --changed
tunable get MonitorInterval; tunable get Nothing; tunable set VacuumInterval 10; cluster leader
cluster lmasters; cluster lock-status; cluster mode; cluster sites; fence status; fence history; fence test 1
fence test 0; node confirm-off 0 --yes; ip move 10.78.0.202 0; config show; config show --running
log level"""
LOCAL_QUESTIONS = """node pnn; node file; node memory; node port-free 4379; script list; cluster key status
api list; config set log-level INFO --dry-run; log show; qualify --last; backup show /cluster/backup.tar.gz
backup verify /cluster/backup.tar.gz --secrets /etc/backup.key; db show-backup /cluster/kept.backup
backup verify /etc/hosts; node exec 2 false"""
CHANGES = "ip distribute; node drain gamma --yes; status --check; status; node status 2; node resume gamma"
STORES = """cluster key make; cluster key push --yes; db attach kept.tdb persistent; db attach open.tdb
db attach other.tdb persistent; db put kept.tdb a first
api grant admin --role administer -o /cluster/admin.pem
api grant viewer --token -o /cluster/viewer.pem; api grant revoked -o /cluster/revoked.pem
api revoke revoked --yes; db backup kept.tdb /cluster/kept.backup
backup create /cluster/backup.tar.gz --secrets /etc/backup.key"""
CLUSTER_FILE = """# Our cluster
nodes:
  - {{number: 0, name: alpha, address: {0}}}
  - {{number: 1, name: beta, address: {1}}}
  - {{number: 2, name: gamma, address: {2}}}
cluster lock: /cluster/.ctdb/lock
addresses:
  - {{address: 10.78.0.201/24, interfaces: [pub0]}}
  - {{address: 10.78.0.202/24, interfaces: [pub0], nodes: [alpha, 1], home: alpha}}
settings:
  logging: {{location: 'file:/var/log/ctdb/log.ctdb'}}
  legacy: {{realtime scheduling: no}}
tunables: {{HeartbeatLimit: 100, StallLimit: 60000, MonitorInterval: 120}}
"""
#: The example of the old manual, and what its tables promise.
PROGRAM = """
from ctdbpy.client.connection import Connection
from ctdbpy.client.databases import attach, list_databases
from ctdbpy.client.drain import drain, resume
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.sight import look
from ctdbpy.client.transactions import Transaction
from ctdbpy.client.verdict import judge
from ctdbpy.wire.constants import DbFlag
with Connection() as connection:
    assert len(Cluster(connection).nodes()) == 3 and list_databases(connection, 0)
    with Transaction(connection, attach(connection, "example.tdb", DbFlag.PERSISTENT)) as transaction:
        transaction.store(b"greeting", b"hello")
    assert judge(look(connection)).text
"""
#: One process runs many commands, because starting takes longer than most of them.
BATCH = """
import contextlib, importlib, io, json, shlex, sys, tomllib
tree, *lines = sys.argv[1:]
with open(tree + "/pyproject.toml", "rb") as file:
    module, _, name = tomllib.load(file)["project"]["scripts"]["ctdbctl"].partition(":")
main, found = getattr(importlib.import_module(module), name), []
for line in lines:
    out = io.TextIOWrapper(io.BytesIO(), write_through=True)
    sys.argv = shlex.split(f"ctdbctl --json --timeout 60 {line}")
    with contextlib.redirect_stdout(out):
        code = main()
    found.append((code, out.buffer.getvalue().decode(errors="replace")))
print("\\n" + json.dumps(found))
"""


class Site:
    """Three nodes with the API and the exporter, all of one release."""

    def __init__(self, lab, scratch):
        self.lab = lab
        self.cluster = Cluster(lab, "ctdbpy")
        self.cluster.configure()
        self.cluster_file = CLUSTER_FILE.format(*(lab.address(host, "private") for host in lab.nodes))
        self.tree = None
        self._servers = []
        allow_logins(lab, scratch)
        for host in lab.nodes:
            lab.path(host, "/etc/ctdbpy").mkdir(exist_ok=True)
            lab.path(host, "/etc/ctdbpy/cluster.yaml").write_text(self.cluster_file)
            lab.path(host, "/etc/backup.key").write_text("a long pass phrase for the backup\n")
            lab.path(host, "/etc/backup.key").chmod(0o600)

    def start(self, tree):
        self.tree, lab = tree, self.lab
        for host in lab.nodes:
            self.cluster.install(host, str(tree))
            tool = f'#!/bin/sh\nexec env PYTHONPATH={tree} {sys.executable} -Pm ctdbpy.cli "$@"\n'
            lab.path(host, "/etc/lab/bin/ctdbctl").write_text(tool)
            shutil.copy(tree / "eventscripts/functions", lab.path(host, "/etc/ctdb"))
            shutil.copy(tree / "eventscripts/00.ctdb.script", lab.path(host, "/etc/ctdb/events/legacy"))
            self.cluster.start(host)
        self.cluster.wait_healthy()
        log = lab.path("n0", f"/var/log/api-{len(self._servers)}.log")
        for host, words in (("n0", f"server --listen {lab.address('n0')}"), ("n2", "exporter --port 9999")):
            argv = [sys.executable, "-Pm", *f"ctdbpy.api.{words}".split()]
            self._servers.append(lab.spawn(host, argv, log, env={"PYTHONPATH": str(tree)}))
        wait_until("the API listens", lambda: "listening on" in log.read_text(), timeout_s=120)

    def stop(self):
        for server in self._servers[-2:]:
            server.kill()
        for host in self.lab.nodes:
            self.cluster.stop(host)

    def answers(self, lines, host="n1", *, tree=None, credentials=None):
        """The exit code and output of each command. With credentials, they go through the API."""
        tree, lines = tree or self.tree, [each.strip() for each in re.split("[;\n]", lines)]
        api = f"--api {self.lab.address('n0')} --credentials /etc/{credentials}.pem " if credentials else ""
        argv = [sys.executable, "-Pc", BATCH, str(tree), *(api + line for line in lines)]
        done = self.lab.run(host, argv, timeout_s=900, env={"PYTHONPATH": str(tree)})
        return dict(zip(lines, json.loads(done.stdout.splitlines()[-1]), strict=True))

    def ctl(self, lines, host="n1", **options):
        """The output of commands that have to succeed."""
        answers = self.answers(lines, host, **options)
        assert not {line: answer for line, answer in answers.items() if answer[0]}
        return "".join(text for _, text in answers.values())

    def survey(self, old):
        """The answers of this release's tool, and those of its API to the old tool."""
        self.lab.shell("n0", f"PYTHONPATH={self.tree} {sys.executable} -Pc {shlex.quote(PROGRAM)}")
        return [
            self.answers(QUESTIONS),
            self.answers(LOCAL_QUESTIONS, "n2"),
            self.answers(QUESTIONS, "c0", tree=old, credentials="admin"),
            self.answers(CHANGES),
        ]

    def metrics(self):
        """The type of each metric, and its sets of labels."""
        fetch = (
            "import urllib.request as u; print(u.urlopen('http://127.0.0.1:9999/metrics').read().decode())"
        )
        text = self.lab.run("n2", [sys.executable, "-Sc", fetch], timeout_s=120).stdout
        found = {name: set() for name in re.findall(r"(?m)^# TYPE (ctdbpy_.*)", text)}
        for name, labels in re.findall(r"(?m)^(ctdbpy_\w+)(\{.*\})? ", text):
            found.setdefault(name, set()).add(frozenset(re.findall(r"[{,](\w+)=", labels)))
        return found

    def store(self):
        """Returns the id of the cluster key."""
        lab = self.lab
        self.ctl(STORES)
        for each in lab.path("n0", "/cluster").glob("*.pem"):
            shutil.copy(each, lab.path("c0", "/etc"))
        return re.findall(r"(?m)^[^#\s]\S*", lab.path("n1", "/etc/ctdbpy/cluster.key").read_text())[0]

    def check_backups(self, key):
        lab = self.lab
        for restore in (
            "db restore /cluster/kept.backup",
            "backup restore-db /cluster/backup.tar.gz kept.tdb",
        ):
            self.ctl(f"db wipe kept.tdb --yes; {restore} --yes")
            assert "first" in self.ctl("db get kept.tdb a")
        self.stop()

        for host in lab.nodes:
            lab.shell(host, "rm -r /etc/ctdbpy /var/lib/ctdb/*/*")
        self.ctl("backup restore /cluster/backup.tar.gz --secrets /etc/backup.key --yes", "n0")
        self.start(ROOT)
        self.check_records_key_and_grants(key)
        assert lab.path("n1", "/etc/ctdbpy/cluster.yaml").read_text() == self.cluster_file

    def check_records_key_and_grants(self, key):
        assert "first" in self.ctl("db get kept.tdb a; db attach open.tdb")
        assert key in self.ctl("cluster key status")
        assert "first" in self.ctl("db get kept.tdb a", "c0", credentials="admin")
        assert "gamma" in self.ctl("node list", "c0", credentials="viewer")
        for credentials, line in (("viewer", "cluster recover"), ("revoked", "node list")):
            assert self.answers(line, "c0", credentials=credentials)[line][0] == 1


@pytest.mark.parametrize("release", PROMISED)
def test_a_cluster_keeps_what_it_has_stored_and_answers_as_before(release, tmp_path):
    old = build_release(release)
    with Lab(nodes=3, clients=1) as lab:
        site = Site(lab, tmp_path)
        site.start(old)
        key = site.store()
        site.answers("qualify /cluster --tests names --yes", "n2")
        old_metrics, old_answers = site.metrics(), site.survey(old)
        site.stop()

        site.start(ROOT)
        site.check_records_key_and_grants(key)
        assert "quorum.0" not in site.cluster.log("n0").read_text()
        metrics = site.metrics()
        for name, label_sets in old_metrics.items():
            # Some have samples only at times: gauges such as that of hot records, and one counter.
            kind = "counter" if name == "ctdbpy_heartbeats_refused_total" else "gauge"
            assert label_sets <= metrics[name] if name in metrics else f"{name} {kind}" in metrics, name
        for before, now in zip(old_answers, site.survey(old), strict=True):
            assert {line: code for line, (code, _) in now.items()} == {
                line: code for line, (code, _) in before.items()
            }
            assert not {line: lost for line in before if (lost := lost_fields(before[line][1], now[line][1]))}
        site.check_backups(key)


@pytest.mark.long
@pytest.mark.parametrize("release", [each for each in ALL if each not in (FIRST_RELEASE, *PROMISED)])
def test_the_keys_grants_and_backups_of_an_older_release_open(release, tmp_path):
    """The first release has stored only databases, which `test_upgrade.py` opens."""
    with Lab(nodes=3, clients=1) as lab:
        site = Site(lab, tmp_path)
        site.start(build_release(release))
        key = site.store()
        site.stop()
        site.start(ROOT)
        site.check_records_key_and_grants(key)
        site.check_backups(key)


@pytest.mark.parametrize("release", PROMISED)
def test_the_cache_delivers_the_changes_that_a_killed_one_has_left(release):
    options = "--write-back", "--when-cut", "fail"
    listing = "find . -type f -printf '%p %m %U %G %s ' -exec cksum {} ';' | LC_ALL=C sort"
    changes = """cd work; echo new >>edited; echo new >'ü #1; a b.txt'; : >empty; rm removed; mv moved there
        head -c 3M /dev/urandom >large; echo x >private; chmod 600 private
        echo x >given; chown 4000:4001 given
        echo 1 >saved.tmp; mv saved.tmp saved; mv a t; mv b a; mv t b
        truncate -s 2 cut; truncate -s 2M sparse
        echo x >dated; touch -d 2001-02-03 dated; for each in $(seq 200); do echo $each >many$each; done
        setpriv --reuid 4000 --regid 4000 --groups 7,8 sh -c 'echo user >by-user'"""
    old = build_release(release)
    with Lab(nodes=1, clients=1) as lab:
        stage = Stage(lab)
        stage.start_server()
        stage.main("mkdir -m 777 pinned work; head -c 2M /dev/urandom >pinned/data")
        stage.main("cd work; for each in edited removed moved saved a b cut; do echo old $each >$each; done")
        stage.tree = old
        stage.mount(*options)
        stage.tool("pin", f"{PLACE}/pinned")
        stage.tool("warm", PLACE)
        stage.sh("setpriv --reuid 4000 --regid 4000 --groups 7,8 ls work")
        lab.cut(OFFICE, "public", manner="silent")
        stage.sh("mkdir refused || true")
        stage.wait_for("is_cut", 1)
        stage.sh(changes)
        expected, old_status = stage.sh(listing), stage.status()
        stage.kill()
        lab.run(OFFICE, ["umount", "--lazy", PLACE], timeout_s=60)

        stage.tree = ROOT
        with stage.mounted(*options):
            assert stage.sh(listing) == expected
            lab.mend(OFFICE)
            stage.wait_for("journal_names", 0)
            status = stage.status()
        assert stage.main(listing) == expected.rstrip("\n")
        assert stage.main("date -r work/dated +%F") == "2001-02-03"
        assert (status["pinned"], status["conflicts"]) == (old_status["pinned"], 0)
        assert old_status.keys() <= status.keys()

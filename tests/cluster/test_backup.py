# SPDX-License-Identifier: GPL-3.0-or-later
"""A lost cluster is restored on other hosts from its backup, as in docs/how-to/backup.md."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest

from ctdbpy.lab import Lab
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.services import PASSWORD

LIMIT_S = 60.0
MANUAL = Path(__file__).resolve().parents[2] / "docs/how-to/backup.md"
BACKUPS, KEY, COPY = "/cluster/backups", "/etc/backup.key", "/etc/cluster.tar.gz"
OLD, NEW = ["n0", "n1", "n2"], ["n3", "n4"]
BACKENDS = ("tdb", "tdb2", "autorid")


@pytest.fixture
def bed() -> Iterator[Bed]:
    """Three nodes of a cluster, and two hosts with nothing but the installed packages."""
    with Bed(len(OLD), [], spares=len(NEW)) as bed:
        yield bed


def steps(lab: Lab) -> list[list[str]]:
    """The commands of the manual's page about backups, with the paths and addresses of this lab."""
    # `test_nightly_backup` follows that section.
    page = re.sub(r"(?s)## Every night.*?(?=## )", "", MANUAL.read_text(encoding="utf-8"))
    words = {
        "/clusterfs/backups": BACKUPS,
        "/root/backup.key": KEY,
        "/root/cluster.tar.gz": COPY,
        "10.1.0.1,10.1.0.2": ",".join(lab.address(host, "private") for host in NEW),
        "eth0=ens3": "10.78.0.201=10.78.0.211",
    }
    found = re.findall(r"^ *(\(umask .*|ctdbctl .*)$", page, re.MULTILINE)
    pattern = re.compile("|".join(map(re.escape, words)))
    return [["sh", "-c", pattern.sub(lambda each: words[each.group()], line)] for line in found]


def run(lab: Lab, host: str, *argv: str) -> str:
    return lab.run(host, argv, timeout_s=LIMIT_S).stdout


def content(lab: Lab, host: str) -> list[str]:
    """Shares, users with their passwords, and the identity of the domain."""
    questions = ("net conf list", "pdbedit -L -w", "net getlocalsid")
    return [run(lab, host, *shlex.split(question)) for question in questions]


@pytest.mark.release
def test_a_lost_cluster_is_restored_on_other_hosts(bed: Bed) -> None:
    lab = bed.lab
    bed.add_users("clerk")
    bed.ctl("share add docs /cluster/docs --write clerk")
    before = content(lab, "n0")
    lab.path("n0", BACKUPS).mkdir()
    make_key, create, verify, restore = steps(lab)
    run(lab, "n0", *make_key)
    # A running node sends its files without ssh, and a host without a daemon with it.
    assert "of 3 nodes, with secrets" in run(lab, "n0", "env", "ONNODE_SSH=false", *create)
    bed.stop_daemon("n2")
    assert "of 3 nodes" in bed.ctl("backup create /etc/other.tar.gz")
    [whole] = lab.path("n0", BACKUPS).iterdir()
    lab.path("n3", COPY).write_bytes(whole.read_bytes())
    lab.path("n3", KEY).write_bytes(lab.path("n0", KEY).read_bytes())

    # A running cluster is not overwritten.
    argv = [
        "ctdbctl",
        "backup",
        "restore",
        f"{BACKUPS}/{whole.name}",
        "--this-node",
        "0",
        "--overwrite",
        "--yes",
    ]
    refused = lab.run("n0", argv, timeout_s=LIMIT_S, check=False)
    assert refused.returncode == 1 and "its daemon runs as node 0 of a cluster" in refused.stderr

    # A node dies: the next backup is made without it, and reports that.
    lab.power_off("n2")
    partial = lab.run("n0", create, timeout_s=LIMIT_S, check=False)
    assert partial.returncode == 3 and "the backup lacks files of node 2" in partial.stderr
    assert sorted(path.name.endswith(".partial.tar.gz") for path in lab.path("n0", BACKUPS).iterdir()) == [
        False,
        True,
    ]

    for host in ("n0", "n1"):
        lab.power_off(host)
    assert "is sound" in run(lab, "n3", *verify)
    print(run(lab, "n3", "sh", "-c", f"{restore[-1]} --yes"))
    for host in NEW:
        bed.start_daemon(host)
    lab.wait_for("n3", "ctdb nodestatus 0,1")
    assert [content(lab, host) for host in NEW] == [before, before]
    # The user logs in with the old password, at the replaced address.
    put = f"smbclient -s /dev/null //10.78.0.211/docs -U clerk%{PASSWORD} -c 'put /etc/passwd file'"
    lab.wait_for("c0", put)
    lab.wait_for("n3", "ctdbctl status --check")


#: winbindd gives out a uid and a gid.
ALLOCATE = """
    winbindd --foreground --no-process-group --option='idmap config * : backend = {backend}' \\
        --option='idmap config * : range = 1000000-1999999999' >/dev/null 2>&1 &
    until wbinfo --ping >/dev/null 2>&1; do kill -0 $!; sleep 0.2; done
    wbinfo --allocate-uid; wbinfo --allocate-gid
    kill $!; wait
"""
#: Only a domain gets a range by itself. But `net` accepts no limit below the next range, which shows it.
TAKE_RANGE = """
    idmap() {{ net --option='idmap config * : backend = autorid' idmap "$@" >/dev/null 2>&1; }}
    limit() {{ idmap set config "minvalue:1000000 rangesize:100000 maxranges:$1"; }}
    for next in $(seq 99); do ! limit $next || break; done
    limit 99; idmap set range $next S-1-5-21-1-2-{number}; echo $next
"""


def assign_ids(bed: Bed, number: int) -> dict[str, list[int]]:
    """Have the product and Samba give out the next id of each counter."""
    lab, name = bed.lab, f"user{number}"
    bed.add_users(name)
    bed.ctl(f"export add /cluster/{name} 10.78.0.0/24")
    exports = json.loads(bed.ctl("--json export list"))["exports"]
    ids = {"export": [each["export_id"] for each in exports if each["path"] == f"/cluster/{name}"]}
    scripts = {backend: ALLOCATE.format(backend=backend) for backend in BACKENDS}
    scripts["range"] = TAKE_RANGE.format(number=number)
    scripts["uid"] = f"id -u {name}"
    scripts["rid"] = f"pdbedit -v {name} | sed -n 's/^User SID.*-//p'"
    for counter, script in scripts.items():
        ids[counter] = [int(each) for each in re.findall(r"\d+", lab.shell("n0", script))]
    return ids


@pytest.mark.long
@pytest.mark.timeout(900)
def test_no_restore_gives_out_an_id_twice() -> None:
    def restore() -> None:
        bed.on_all_nodes(bed.stop_daemon)
        assert "is back" in bed.ctl(f"backup restore {COPY} --secrets {KEY} --overwrite --yes")
        bed.on_all_nodes(bed.start_daemon)
        bed.lab.wait_for("n0", "ctdb nodestatus all && test ! -e /var/lib/ctdb/scripts/lasting/restored")

    def restore_databases() -> None:
        names = "ctdbpy_shares.tdb passdb.tdb winbindd_idmap.tdb idmap2.tdb autorid.tdb"
        assert "is back" in bed.ctl(f"backup restore-db {COPY} {names} --secrets {KEY} --yes", check=False)

    with Bed(1, ["smb"]) as bed:
        history = [assign_ids(bed, 1)]
        bed.lab.shell("n0", f"echo a long pass phrase >{KEY}")
        bed.ctl(f"backup create {COPY} --secrets {KEY}")
        history.append(assign_ids(bed, 2))
        for step in (restore, restore, restore_databases, restore):
            step()
            history.append(assign_ids(bed, len(history) + 1))
        print(*history, sep="\n")
        for before, after in pairwise(history):
            for counter, ids in before.items():
                assert ids and all(old < new for old, new in zip(ids, after[counter], strict=True)), counter
        bed.lab.wait_for("n0", "ctdbctl status --check")

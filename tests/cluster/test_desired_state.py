# SPDX-License-Identifier: GPL-3.0-or-later
"""The desired state on real servers: `apply` and `dump`, LUNs, changes by hand, and commands that die."""

from __future__ import annotations

import json
import random
import re
import shlex
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
import yaml

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import CLIENT_NETWORK, Bed
from ctdbpy.lab.services import PASSWORD
from ctdbpy.servers.smb.smb_conf import SambaConfiguration
from tests.cluster.initiators import INITIATOR, Initiator, target_of
from tests.cluster.old_bed import OldBed
from tests.cluster.people import wait_for_status
from tests.cluster.smb_sessions import listed_shares, put, run
from tests.releases import RELEASE_WITHOUT_DESIRED_STATE, ROOT

pytestmark = pytest.mark.timeout(900)

LIMIT_S = 180
SMB_CONF = "/etc/samba/smb.conf"
PORTAL = "10.78.0.201"
TARGET = target_of(PORTAL)
SHARES = """\
shares:
  - name: docs
    path: /cluster/docs
    comment: "Büro: 1"
  - {name: archive, path: /cluster/archive, read only: yes}
"""
EVERYTHING = f"""{SHARES}\
  - {{name: db, path: /cluster/db, continuous: yes, allow: ["@users"], modules: [catia]}}
users:
  - {{name: anna}}
exports:
  - {{path: /cluster/data, clients: [10.78.0.0/24], root squash: no}}
targets:
  - name: {TARGET}
    address: {PORTAL}
    initiators: [{INITIATOR}]
    luns: [{{number: 1, file: /cluster/disks/one, size: 4MiB}}]
"""
#: Waits for a node action, but not for long: a command that is refused at once sends none.
WAIT_FOR_ACTION = "until pgrep -f 'services[.]run_action'; do sleep 0.05; done"


@pytest.fixture(scope="class")
def bed():
    """A new cluster. Only the tests of a class share one."""
    with Bed(2, []) as bed:
        yield bed


def write(bed, text):
    bed.lab.path("n0", "/tmp/nas.yaml").write_text(text)
    return "/tmp/nas.yaml"


def smb_shares(bed, host):
    """The shares that a client finds on a node, with their comments."""
    listed = run(bed, "c0", "smbclient", "-s", "/dev/null", "-gNL", bed.lab.address(host)).stdout
    rows = (line.split("|") for line in listed.splitlines() if line.startswith("Disk|"))
    return {name: comment for _kind, name, comment in rows if name not in ("print$", "nobody")}


def nfs_exports(bed, host):
    listed = run(bed, "c0", "showmount", "--no-headers", "-e", bed.lab.address(host)).stdout
    return {line.split()[0] for line in listed.splitlines()}


@pytest.mark.release
class TestOnOneCluster:
    def test_apply_makes_the_cluster_as_the_file_says_and_only_once(self, bed):
        lab = bed.lab
        wrong = write(bed, SHARES.replace("/cluster/archive", "/home/archive"))
        assert "nas.yaml:5', nothing was changed" in bed.refusal(f"apply {wrong}")
        assert not lab.path("n0", "/cluster/docs").exists()
        file = write(bed, SHARES)
        assert "add the share 'docs'" in bed.ctl(f"apply {file}")
        assert smb_shares(bed, "n1") == {"docs": "Büro: 1", "archive": ""}
        assert not json.loads(bed.ctl(f"--json apply {write(bed, bed.ctl('dump', 'n1'))}"))["changed"]

    def test_luns_are_added_to_a_target_in_use_and_follow_its_address(self, bed):
        lab = bed.lab
        add = f"lun add {TARGET} /cluster/disks/one --size 4MiB --initiator {INITIATOR} --address"
        assert "not a public address" in bed.refusal(f"{add} 10.78.0.1")
        bed.ctl(f"{add} {PORTAL}")
        assert "it is no file" in bed.refusal(f"lun add {TARGET} /cluster/disks/two")
        with closing(Initiator(lab, PORTAL)) as initiator:
            assert initiator.ask("login").startswith("in") and initiator.ask("write 0 8 one") == "done"
            assert "LUN 2" in bed.ctl(f"lun add {TARGET} /cluster/disks/two --size 1MiB", "n1")
            assert [initiator.ask(each) for each in ("lun 2", "write 0 8 two", "lun 1")] == ["done"] * 3
            assert not initiator.again
            holder = bed.host_of(PORTAL)[1:]
            bed.ctl(f"node drain {holder} --yes")
            bed.ctl(f"lun remove {TARGET} 2 --yes", f"n{1 - int(holder)}")
            bed.ctl(f"node resume {holder} --wait")
            bed.ctl(f"ip move {PORTAL} {holder}")
        with closing(Initiator(lab, PORTAL)) as initiator:
            assert initiator.ask("login").startswith("in") and initiator.ask("read 0 8 one") == "done"
            assert initiator.ask("lun 2").startswith("failed")
        assert lab.path("n0", "/cluster/disks/two").read_bytes().startswith(b"two")


@pytest.mark.long
def test_a_drained_node_catches_up_with_the_first_export_and_the_first_lun():
    with Bed(2, []) as bed:
        bed.ctl("node drain 1 --yes")
        bed.ctl(f"export add /cluster/first {CLIENT_NETWORK}")
        bed.ctl(f"lun add {TARGET} /cluster/disks/one --size 4MiB --initiator {INITIATOR} --address {PORTAL}")
        bed.ctl("node resume 1 --wait")
        assert "serves all the same" not in bed.cluster.log("n1").read_text()
        assert nfs_exports(bed, "n1") == {"/cluster/first"}
        bed.ctl(f"ip move {PORTAL} 1")
        with closing(Initiator(bed.lab, PORTAL)) as initiator:
            assert initiator.ask("login").startswith("in") and initiator.ask("write 0 8 one") == "done"


@pytest.mark.long
def test_the_dump_of_one_cluster_makes_the_same_nas_of_a_new_one():
    def describe(bed):
        bed.lab.shell("n0", f"echo {PASSWORD} | ctdbctl user password anna --password-file -")
        assert put(bed, "n1", "db", "anna") == "written"
        with closing(Initiator(bed.lab, PORTAL)) as initiator:
            assert initiator.ask("login").startswith("in") and initiator.ask("write 0 8 word") == "done"
            identity = initiator.ask("identity")
        shown = [
            SambaConfiguration.parse(run(bed, "n1", "testparm", "-s").stdout).sections,
            bed.ctl("lun list", "n1"),
            identity,
        ]
        return [bed.ctl("dump"), *shown, smb_shares(bed, "n1"), nfs_exports(bed, "n1")]

    with Bed(2, []) as bed:
        lab = bed.lab
        file = write(bed, EVERYTHING)
        assert "+ path: /cluster/docs" in bed.ctl(f"apply {file} --dry-run --diff")
        assert "docs" not in bed.ctl("dump") and not lab.path("n0", "/cluster/disks").exists()
        bed.ctl(f"apply {file}")
        assert "nothing to change" in bed.ctl(f"apply {file} --prune")
        first = describe(bed)
        assert first[-1] == {"/cluster/data"}

        file = write(bed, SHARES)
        assert "nothing to change" in bed.ctl(f"apply {file}")
        assert "all would be removed" in bed.refusal(f"apply {file} --prune")
        bed.ctl(f"apply {file} --prune --force")
        assert (set(smb_shares(bed, "n1")), nfs_exports(bed, "n1")) == ({"docs", "archive"}, set())
        assert "no LUNs" in bed.ctl("lun list") and lab.path("n0", "/cluster/disks/one").exists()
    with Bed(2, []) as bed:
        bed.ctl(f"apply {write(bed, first[0])}")
        for found, expected in zip(describe(bed), first, strict=True):
            assert found == expected


@pytest.mark.long
def test_two_thousand_shares_are_applied_and_more_than_the_limit_are_refused(bed):
    def shares(count):
        return "shares:\n" + "".join(f"- {{name: s{n}, path: /cluster/s/{n}}}\n" for n in range(count))

    assert "the most is 3000" in bed.refusal(f"apply {write(bed, shares(3001))}")
    bed.ctl(f"apply {write(bed, shares(2000))}")
    bed.add_users("anna")
    assert put(bed, "n0", "s0", "anna") == put(bed, "n1", "s1999", "anna") == "written"
    assert "nothing to change" in bed.ctl("apply /tmp/nas.yaml")
    bed.ctl("share add one /cluster/one")
    assert len(listed_shares(bed)) > 2000
    bed.cluster.wait_healthy()


@pytest.mark.long
def test_what_is_changed_by_hand_stays_but_is_checked(bed):
    lab = bed.lab
    bed.ctl(f"apply {write(bed, SHARES)}")

    def modules():
        return listed_shares(bed)["docs"]["modules"]

    own = modules()
    for host in lab.nodes:
        lab.shell(host, f"sed -i '0,/^.global./s//&\\nvfs objects = catia/' {SMB_CONF}")
        bed.ctl("script run monitor", host)
    wait_until("the share has [global]'s module", lambda: modules() == ["catia", *own], timeout_s=90)

    lab.shell("n0", "net conf setparm docs 'read only' yes; net conf setparm docs 'hide files' /x/")
    wait_for_status(bed, "by hand, the share 'docs' was changed in 'hide files', 'read only'", "WARNING")
    assert "restore the share 'docs'" in bed.ctl("apply /tmp/nas.yaml")
    assert not listed_shares(bed)["docs"]["is_read_only"]
    assert lab.shell("n1", "net conf getparm docs 'hide files'") == "/x/\n"

    lab.shell("n1", "net conf setparm docs 'vfs objects' recycle")
    wait_until("fileid is back", lambda: modules() == ["recycle", "fileid"], timeout_s=90, pause_s=2)

    bed.ctl("script disable 50.samba", "n1")
    wait_for_status(bed, "disabled by hand", "ERROR")


@pytest.mark.long
def test_the_status_names_a_share_without_shared_locks_and_a_silent_name_server(bed):
    lab = bed.lab
    for host in lab.nodes:
        lab.shell(host, "mkdir -p /run/gluster/shared")
        lab.shell(host, "bindfs /cluster /run/gluster/shared; touch /etc/samba/a /etc/samba/b")
    bed.ctl("share add docs /run/gluster/shared/docs")
    lab.shell("n0", "net conf setincludes docs /etc/samba/a /etc/samba/b")
    bed.ctl("share set docs --comment new")
    assert lab.shell("n1", "net conf getincludes docs").count("include =") == 2

    lab.shell("n0", "mkdir /cluster/own; net conf addshare own /run/gluster/shared/own")
    wait_for_status(bed, "do not see each other's locks on the share 'own'", "ERROR")
    lab.shell("n0", "net conf delshare own")

    lab.shell("n1", "echo 127.0.0.1 localhost >/etc/hosts; rm -f /etc/resolv.conf")
    lab.shell("n1", "echo nameserver 10.78.0.250 >/etc/resolv.conf")
    lab.shell("n1", "sed -i 's/^hosts:.*/hosts: files dns/' /etc/nsswitch.conf")
    lab.shell("n1", "ip neighbour add 10.78.0.250 lladdr 02:00:00:00:00:01 dev pub0")
    # Not `wait_for_status`: the events that it runs would keep cancelling the slow health check.
    lab.wait_for("n0", "ctdbctl status --check | grep 'DNS does not answer'")


class Administrators:
    """Two at a time run random commands, and some of these are interrupted or killed."""

    def __init__(self, bed, seed):
        self.bed, self.random = bed, random.Random(seed)
        #: By the unique word of a command: its answer.
        self.answers = {}

    def round(self, number, hosts, fault):
        lines = [self._command(f"w{number}{each}") for each in "ab"]
        with ThreadPoolExecutor() as pool:
            results = [
                pool.submit(run, self.bed, self.random.choice(hosts), *self._cut_short(), "ctdbctl", *words)
                for _word, words in lines
            ]
            fault()
        for (word, words), result in zip(lines, results, strict=True):
            done = self.answers[word] = result.result()
            print(shlex.join(words), done.returncode, done.stdout, done.stderr)

    def _command(self, word):
        name = self.random.choice("xyz")
        lines = (
            f"share add {name} /cluster/{name} --comment {word}",
            f"share add {name} /cluster/{name} --comment {word}",
            f"share set {name} --comment {word}",
            f"share remove {name} --yes",
            f"export add /cluster/e/{word} *",
            # NFS-Ganesha refuses this name of a client.
            f"export add /cluster/e/{word} yes",
        )
        return word, self.random.choice(lines).split()

    def _cut_short(self):
        name = self.random.choice(["INT", "KILL", None])
        return (
            ["timeout", "--preserve-status", "-s", name, f"{self.random.uniform(0.5, 7):.2f}"] if name else []
        )

    def refused(self):
        """The words of the commands that have said that they changed nothing."""
        return {
            word
            for word, done in self.answers.items()
            if done.returncode == 1 and "is committed" not in done.stderr
        }


@pytest.mark.long
def test_all_nodes_agree_with_the_dump_after_commands_that_overlap_and_die():
    with Bed(3, []) as bed:
        lab = bed.lab
        administrators, off = Administrators(bed, seed=1), []

        def power_off():
            # In the middle of the commands' work.
            run(bed, off[0], "timeout", "8", "sh", "-c", WAIT_FOR_ACTION)
            lab.power_off(off[0])

        def power_on():
            bed.boot(off.pop())

        for number in range(12):
            if number % 4 == 1:
                off.append(administrators.random.choice(lab.nodes))
            hosts = [each for each in lab.nodes if each not in off]
            administrators.round(number, hosts, {1: power_off, 3: power_on}.get(number % 4, lambda: None))
            if number % 4 == 3:
                bed.wait_balanced()

        def agree():
            dumps = [bed.ctl("dump", host) for host in lab.nodes]
            wanted = yaml.safe_load(dumps[0])
            shares = {each["name"]: each["comment"] for each in wanted.get("shares", ())}
            exports = {each["path"] for each in wanted.get("exports", ())}
            served = [(smb_shares(bed, host), nfs_exports(bed, host)) for host in lab.nodes]
            print(served)
            return len(set(dumps)) == 1 and served == [(shares, exports)] * 3 and (shares, exports)

        shares, exports = wait_until("all nodes agree", agree, timeout_s=LIMIT_S, pause_s=3)
        words = {*shares.values(), *(each.rpartition("/")[2] for each in exports)}
        assert words and not words & administrators.refused()
        for word, done in administrators.answers.items():
            # Python prints one for a signal that arrives before it has loaded the program.
            assert "Traceback" not in done.stderr or done.returncode == 130
            assert "cannot be reached" not in done.stderr
            assert word in words or "is exported" not in done.stdout or done.stderr


@pytest.mark.long
def test_shares_and_exports_of_release_0_2_are_taken_over():
    with OldBed(RELEASE_WITHOUT_DESIRED_STATE, 2, []) as bed:
        lab = bed.lab

        def served():
            (shares, exports), other = [(smb_shares(bed, host), nfs_exports(bed, host)) for host in lab.nodes]
            assert (shares, exports) == other
            return shares, exports

        bed.ctl("share add docs /cluster/docs --comment old --allow @users --no-browseable")
        bed.ctl("share add team /cluster/team --comment old")
        # That release would choose the kernel's server.
        bed.ctl("config set CTDB_NFS_SERVER ganesha --script 60.nfs --yes")
        bed.ctl("export add /cluster/a 10.78.0.0/24 --read-only")
        before = lab.shell("n0", "testparm -s")

        bed.change_all_stopped(ROOT)
        lab.wait_for("n0", "net conf getparm team 'sync always'")
        dump = yaml.safe_load(bed.ctl("dump"))
        assert set(dump["shares"][0].pop("options", ())) <= {"smbd search ask sharemode"}
        assert dump["shares"][0] == {
            "name": "docs",
            "path": "/cluster/docs",
            "comment": "old",
            "browseable": False,
            "allow": ["@users"],
            "acls": False,
            "write through": True,
        }
        assert dump["exports"] == [
            {"path": "/cluster/a", "clients": ["10.78.0.0/24"], "read only": True, "id": 1000}
        ]
        new = re.compile("ctdbpy:vfs|sync always|strict sync")
        after = [line for line in lab.shell("n0", "testparm -s").splitlines() if not new.search(line)]
        # The upgrade turns this off, so that users can change their passwords.
        assert after == [line for line in before.splitlines() if "unix password sync" not in line]
        bed.ctl("share add new /cluster/new")
        bed.ctl("export add /cluster/b '*'")
        assert served() == ({"team": "old", "new": ""}, {"/cluster/a", "/cluster/b"})

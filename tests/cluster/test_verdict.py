# SPDX-License-Identifier: GPL-3.0-or-later
"""For the faults of `./dev bench clients` and three more, the verdict agrees with what SMB clients feel.

The benchmark's clients write in open sessions, and smbclient logs in with Kerberos at every address. A node
that the fault does not hit is asked for its verdict twice a second. `-s` prints both sides.
Faults that need local users, storage servers or an arbiter do not fit this cluster.
"""

from __future__ import annotations

import json
import re
import time
from contextlib import closing

import pytest

from benchmarks.outages import faults, trial
from benchmarks.outages.faults import Fault
from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import StackSpec
from ctdbpy.lab.stack.domain import ADMIN_PASSWORD, CONTROLLER
from tests.cluster.sambas import NEWEST

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

SPEC = StackSpec(3, NEWEST, domain=True)
LIMIT_S = 150
#: A client that gets no answer for this long cannot work.
PATIENCE_S = 10
#: How long a brief fault is watched that the cluster has to end by itself.
SELF_REPAIR_S = 40
WATCH = """
import json, time
from ctdbpy.admin.commands import answers, cluster
from ctdbpy.client.connection import Connection
while True:
    with Connection() as connection:
        print(json.dumps(answers.to_json_data(cluster.judge(cluster.Cluster(connection)))), flush=True)
    time.sleep(0.5)
"""


def everywhere(script):
    return lambda bed, _node: [bed.lab.shell(host, script) for host in bed.lab.nodes]


mount_small = everywhere("mountpoint -q /run/small || mount --mkdir -t tmpfs -o size=32M small /run/small")


def break_trust(bed, _node):
    # The domain controller also accepts the previous password.
    for password in ("Other-Pass-1", "Other-Pass-2"):
        bed.lab.shell(CONTROLLER, f"samba-tool user setpassword 'NAS$' --newpassword={password}")


def join_again(bed, node):
    join = "ctdbctl domain join lab.test --name nas --password-file - --yes"
    bed.lab.shell(node, f"echo {ADMIN_PASSWORD} | {join}")


def resume(bed, node):
    bed.ctl("node resume", node)


def reboot(bed, node):
    bed.lab.power_off(node)
    bed.boot(node)


def mend(bed, _node):
    for host in bed.lab.nodes:
        bed.lab.mend(host)


FAULTS = (
    *(fault for fault in faults.STANDARD if fault.fits(SPEC)),
    Fault(
        "full",
        "a full share",
        "all",
        everywhere("! cat /dev/zero >/run/small/big"),
        everywhere("rm /run/small/big"),
    ),
    Fault(
        "read-only",
        "a read-only share",
        "all",
        everywhere("mount -o remount,ro /run/small"),
        everywhere("mount -o remount,rw /run/small"),
    ),
    Fault("trust", "a broken trust", "all", break_trust, join_again),
)
#: These faults last until the comparison is done: the verdict's level, and its words for the cause.
LASTING = {
    "power": ("WARNING", "node {pnn} cannot be reached"),
    "power-leader": ("WARNING", "node {pnn} cannot be reached"),
    "smbd": ("WARNING", "node {pnn}: .*smbd has crashed"),
    "drain": ("OK", "node {pnn} is in planned maintenance"),
    "stall": ("ERROR", "waiting for the share directory '/cluster/share'"),
    "dc": ("ERROR", "no domain controller"),
    "disk": ("WARNING", "node {pnn}.*'/var/lib/ctdb.*Input/output error"),
    "lossy": ("WARNING", "the second path is in use"),
    "switch": ("WARNING", "the second path is in use"),
    "public-port": ("WARNING", "node {pnn}.*'pub0' has a link"),
    "full": ("ERROR", "'/run/small': its file system is full"),
    "read-only": ("ERROR", "'/run/small': its file system is read-only"),
    "trust": ("ERROR", "the trust is broken"),
}
#: These may be over before a verdict is given. Then `ctdbctl events` has to name the cause.
BRIEF = {
    "silent": "private network|lost contact",
    "stuck": r"process \d+ \(smbd",
    "pause": "paused",
    "pause-all": "paused",
}
REPAIRS = {
    "power": Bed.boot,
    "power-leader": Bed.boot,
    "drain": resume,
    "disk": reboot,
    "switch": mend,
    "public-port": mend,
}


@pytest.fixture(scope="module")
def bed():
    with Bed(SPEC, ["smb"], can_stall=True) as bed:
        # A second share, small enough to fill. Each node has its own, so `share add` would refuse it.
        mount_small(bed, "")
        section = r"[small]\npath = /run/small\nread only = no\n"
        everywhere(f"printf '{section}' >>/etc/samba/smb.conf")(bed, "")
        # By default, each fault of the domain would take a minute to show.
        bed.ctl("config set CTDB_DOMAIN_CHECK_INTERVAL 15 --script 49.winbind --yes")
        yield bed


class Observer:
    """The verdicts of one node."""

    def __init__(self, bed, host, log):
        self._log = log
        self._process = bed.lab.spawn(host, ["python3", "-c", WATCH], log)

    def close(self):
        self._process.kill()

    def verdicts(self):
        assert self._process.poll() is None, self._log.read_text()[-2000:]
        return [json.loads(line) for line in self._log.read_text().split("\n")[:-1]]

    def says(self, level, cause=""):
        return any(
            each["level"] == level and re.search(cause, headline(each)) for each in self.verdicts()[-1:]
        )

    def wait(self, what, condition):
        try:
            wait_until(what, condition, timeout_s=LIMIT_S, pause_s=1)
        except Exception as error:
            error.add_note(f"the verdict: {self.verdicts()[-1:]}")
            raise


def headline(verdict):
    """The first finding. A failback leaves clients that never rest forwarded, which is no news."""
    findings = [each for each in verdict["findings"] if each["code"] != "clients_forwarded"]
    return (findings or [verdict])[0]["text"]


def complaint(bed, clients):
    """Why some client cannot work now, "" if all can."""
    for address in bed.addresses:
        login = ["-I", address, "-U", f"{USER}@LAB.TEST%{PASSWORD}", "--use-kerberos=required"]
        argv = ["smbclient", "//nas.lab.test/small", *login, "-c", f"put /etc/hostname {time.time_ns()}"]
        done = bed.lab.run("c0", ["timeout", str(PATIENCE_S), *argv], timeout_s=LIMIT_S, check=False)
        if done.returncode:
            return " ".join(re.findall(r"NT_STATUS_\w+", done.stdout + done.stderr)[-1:]) or "a login hangs"
    return "a write hangs" if clients.waiting_s > PATIENCE_S else ""


def events(bed, host):
    answer = json.loads(bed.ctl("--json events", host))
    return {(each["at"], each["text"]) for each in answer["events"]}


# The crash comes last, because its warning stays for ten minutes.
@pytest.mark.parametrize(
    "fault",
    sorted(FAULTS, key=lambda fault: fault.name == "smbd"),
    ids=lambda fault: fault.key.removesuffix(":0"),
)
def test_the_verdict_agrees_with_the_clients_and_names_the_cause(bed, fault, tmp_path):
    bed.wait_balanced()
    leader = bed.cluster.leader("n0")
    asked, member = (host for host in bed.lab.nodes if host != leader)
    node = leader if fault.hits == "leader" else member
    files = {f"{fault.name}-{address}": address for address in bed.addresses}
    with (
        closing(Observer(bed, asked, tmp_path / "verdicts")) as observer,
        closing(trial.Clients(bed, files)) as clients,
    ):

        def all_is_well():
            if fault.name in LASTING:
                bed.end_failback_wait()  # The clients never rest.
            return (
                observer.says("OK", "3 nodes serve") and not complaint(bed, clients) and clients.wait_calm(1)
            )

        observer.wait("the verdict is OK, and clients work", all_is_well)
        earlier, first, began_s = events(bed, asked), len(observer.verdicts()), time.monotonic()
        fault.begin(bed, node)
        try:
            if fault.name in LASTING:
                level, cause = LASTING[fault.name]
                compare_lasting(bed, clients, observer, level, cause.format(pnn=node[1:]))
            else:
                clients.work_for(fault.seconds if fault.end else SELF_REPAIR_S)
        finally:
            if repair := fault.end or fault.repair or REPAIRS.get(fault.name):
                repair(bed, node)
            mount_small(bed, "")
        if fault.name != "smbd":
            observer.wait("the verdict is OK again, and clients work", all_is_well)
        verdicts = observer.verdicts()[first:]
        records = [each for each in clients.finish() if each.ended_s > began_s]
    if fault.name not in LASTING:
        compare_brief(records, verdicts, sorted(events(bed, asked) - earlier), BRIEF[fault.name])
    for host in bed.lab.nodes:
        assert not [text for _at, text in events(bed, host) if "disagree on the dmaster" in text]


def compare_lasting(bed, clients, observer, level, cause):
    began_s = time.monotonic()
    observer.wait(f"the verdict is {level}: {cause}", lambda: observer.says(level, cause))
    print(f"\nafter {time.monotonic() - began_s:.0f} s: {level}: {headline(observer.verdicts()[-1])}")
    if level == "ERROR":
        felt = complaint(bed, clients)
        print(f"clients: {felt}")
        assert felt, "the verdict is ERROR, but all clients work"
    else:
        assert clients.wait_calm(1)
        observer.wait("clients work", lambda: not complaint(bed, clients))
    assert observer.says(level, cause), observer.verdicts()[-1]


def compare_brief(records, verdicts, new_events, cause):
    wait_s, lost = max(each.wait_s for each in records), sum(each.sessions_lost for each in records)
    levels = {each["level"] for each in verdicts}
    texts = [*map(headline, verdicts), *(text for _at, text in new_events)]
    named = next((text for text in texts if re.search(cause, text)), None)
    print(f"\nclients waited {wait_s:.1f} s, and lost {lost} sessions; {sorted(levels)}: {named}")
    assert named, list(dict.fromkeys(texts))
    if "ERROR" in levels:
        assert lost or wait_s > 0.5, "the verdict was ERROR, but no client noticed anything"
    if wait_s > PATIENCE_S:
        assert levels != {"OK"}, "the verdict stayed OK, but a client could not work"

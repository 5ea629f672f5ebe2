# SPDX-License-Identifier: GPL-3.0-or-later
"""The questions of `benchmarks/sites`: two nodes at the main site, one 200 ms away with jitter and 1 % loss.

speed      records and SMB opens at the main site, beside the same two nodes without a remote one
listing    opens at the main site, while a remote client lists their directory
opens      opens at the remote site, of files that only this site uses
locks      a lock through one site keeps the other out; how long the other then needs to get it
commits    transactions of the remote node; passwords from one site to the other
cuts       the line is cut and mended during transactions; then a node of the main site dies
office     SMB and NFS clients of the shipped NAS at the main site, beside the same without a remote node;
           again after a promotion and the way back; then a cut beside a failover (ctdbpy only, no loss)
endure     light load for --minutes; no node may be taken for dead (only if it is named)
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Mapping
from contextlib import ExitStack
from statistics import mean, median, quantiles

from benchmarks.questions import RECORD_BYTES, Figures, percentile, waits_of
from benchmarks.report import Bound, Table, Target, machine
from benchmarks.side import Node
from benchmarks.site_clients import ask_office
from benchmarks.site_stage import (
    JITTER_MS,
    LOGIN,
    MAIN,
    REMOTE,
    ROUND_TRIP_MS,
    SiteStage,
    finish,
    site_stage,
)
from ctdbpy.errors import LabError
from ctdbpy.lab.clients import smb

ALONE = "one site"
#: The mean round trip: each way adds half of the jitter.
ROUND_TRIP_S = (ROUND_TRIP_MS + JITTER_MS) / 1000
#: How long a client keeps a lock for which another one waits.
HOLD_S = 0.6
FILES = 20
#: Vacuuming returns an empty record to its lmaster within two runs.
VACUUMED_S = 22.0
PASSWORDS = 7
#: A password that has not arrived after this time will not arrive.
PASSWORD_LIMIT_S = 5.0
#: How long the line works between two cuts.
WHOLE_S = 4.0
#: Deaths within the main site, for comparison. After more of them, the node has to wait long for its return.
DEATHS = 3
CUT_FIGURES = (
    *("held s", "held max s", "others s", "others max s", "back s"),
    *("commits kept", "bans", "death s", "held / death"),
)
_BANS = ("banned for", "Banning this node")


class Speed:
    """Load on the main site. Clients of the remote node work on other files and records meanwhile."""

    def __init__(self, stage: SiteStage) -> None:
        self._records = [stage.start(host, "worker") for host in stage.lab.nodes]
        for number, worker in enumerate(self._records):
            worker.ask("attach", name="near.tdb" if worker.host in MAIN else "far.tdb")
            keys = 10_000 if worker.host in MAIN else 10_000_000
            worker.ask("connect", clients=20, keys=keys, size=RECORD_BYTES, seed=number + 1)
        self._near = stage.start(MAIN[0], "smb_load")
        self._near.ask("prepare", address=stage.lab.address(MAIN[0]), login=LOGIN)
        self._near.ask(
            "connect", addresses=[stage.lab.address(host) for host in MAIN], clients=4, login=LOGIN
        )
        self._far = [stage.start(host, "smb_load") for host in stage.lab.nodes if host not in MAIN]
        for load in self._far:
            load.ask("connect", addresses=[stage.lab.address(REMOTE)], clients=2, login=LOGIN)

    def measure(self, seconds: float) -> Figures:
        for worker in self._records:
            worker.tell("run", duration_s=seconds)
        answers = [worker.answer() for worker in self._records][: len(MAIN)]
        for load in self._far:
            load.tell("run", kind="create_and_delete", duration_s=seconds)
        opens = self._near.ask("run", kind="open_many", duration_s=seconds)
        for load in self._far:
            load.answer()
        return {
            "migrations/s": sum(answer["migrations"] for answer in answers) / seconds,
            "p99 us": percentile(waits_of(answers), 0.99),
            "opens/s": len(opens["took_ms"]) / opens["elapsed_s"],
            "open p99 ms": quantiles(opens["took_ms"], n=100)[-1],
        }


def ask_speed(stages: Mapping[str, SiteStage], options: argparse.Namespace) -> Table:
    targets = [Target("ctdbpy", each, 0.95, reference=ALONE) for each in ("migrations/s", "opens/s")]
    targets += [Target("ctdbpy", each, 1.05, False, ALONE) for each in ("p99 us", "open p99 ms")]
    table = Table("speed: at the main site, while remote clients work on other files", targets)
    loads = [(name, Speed(stage)) for name, stage in stages.items()]
    for number in range(options.rounds):
        turn = number % len(loads)
        table.add({name: load.measure(options.seconds) for name, load in (*loads[turn:], *loads[:turn])})
    return table


def ask_listing(stage: SiteStage, options: argparse.Namespace) -> Figures:
    """Each round gives the mean time of an open and close. A median would hide a few waits for the WAN."""
    near, far = stage.smb_worker(MAIN[0]), stage.smb_worker(REMOTE)
    names = [f"listed-{number}" for number in range(FILES)]
    alone, listed, listings = [], [], []
    for _ in range(options.rounds):
        near.ask("open_files", names=names)
        alone.append(near.ask("open_files", names=names, seconds=options.seconds)["took_ms"])
        far.tell("list_share", repeats=True)
        listed.append(near.ask("open_files", names=names, seconds=options.seconds)["took_ms"])
        listings += finish(far)["took_ms"]
    alone_ms, listed_ms = median(map(mean, alone)), median(map(mean, listed))
    return {
        "alone ms": alone_ms,
        "listed ms": listed_ms,
        "listed / alone": listed_ms / alone_ms,
        "listed max ms": max(map(max, listed)),
        "listing ms": median(listings),
    }


def ask_opens(stage: SiteStage, _options: argparse.Namespace) -> Figures:
    """Round trips for an open and close. Vacuuming runs before the second and the third use of each file."""
    far, names = stage.smb_worker(REMOTE), [f"remote-{number}" for number in range(FILES)]
    figures = {}
    for use, pause_s in (("first", 0.0), ("second", VACUUMED_S), ("third", VACUUMED_S), ("leased", 0.0)):
        time.sleep(pause_s)
        took_ms = far.ask("open_files", names=names, leased=use == "leased")["took_ms"]
        figures[use] = median(took_ms) / 1000 / ROUND_TRIP_S
    return figures


def ask_locks(stage: SiteStage, options: argparse.Namespace) -> Figures:
    """Round trips from the end of an unlock until the other site has the lock.

    to: The other client asks afterwards. queued: It has asked before, and smbd lets it wait.
    unlock: The time for the unlock itself, which fetches the records back from the other site.
    whole: From the start of the unlock until the queued client has the lock.
    """
    near, far = stage.smb_worker(MAIN[0]), stage.smb_worker(REMOTE)
    near.ask("lock", flags=smb.LOCK_NOW)
    took_s: dict[str, list[float]] = {}
    for kind in ("to", "queued") * options.rounds:
        for site, holder, other in (("remote", near, far), ("main", far, near)):
            unlock_s, lock_s = _hand_over_s(holder, other, waits=kind == "queued")
            took_s.setdefault(f"{kind} {site}", []).append(lock_s)
            took_s.setdefault("queued unlock" if kind == "queued" else "unlock", []).append(unlock_s)
            if kind == "queued":
                took_s.setdefault(f"whole {site}", []).append(unlock_s + lock_s)
    return {name: median(each) / ROUND_TRIP_S for name, each in took_s.items()}


def _hand_over_s(holder: Node, other: Node, *, waits: bool) -> tuple[float, float]:
    if other.ask("lock", flags=smb.LOCK_NOW)["status"] == smb.OK:
        raise LabError(f"a lock through '{holder.host}' did not keep '{other.host}' out")
    if waits:
        other.tell("lock", flags=smb.LOCK_OR_WAIT)
        time.sleep(HOLD_S)
    freed = holder.ask("lock", flags=smb.UNLOCK)
    taken = other.answer() if waits else other.ask("lock", flags=smb.LOCK_NOW)
    if freed["status"] != smb.OK or taken["status"] != smb.OK:
        raise LabError(f"cannot hand a lock from '{holder.host}' to '{other.host}': {freed}, {taken}")
    return freed["took_s"], taken["ended_s"] - freed["ended_s"]


def ask_commits(stage: SiteStage, _options: argparse.Namespace) -> Figures:
    there = _password_s(stage, MAIN[0], REMOTE)
    # A node that has missed these changes would make the next ones from old records.
    back = _password_s(stage, REMOTE, MAIN[1]) if there < PASSWORD_LIMIT_S else float("nan")
    stage.set_password(MAIN[0], LOGIN[1])
    answer = stage.workers[REMOTE].ask("append", name="commits.tdb", tag="r", count=100, limit_s=40.0)
    return {
        "committed": len(answer["took_s"]),
        "failed": answer["failed"],
        "median s": median(answer["took_s"].values() or [float("inf")]),
        "password out s": there,
        "password in s": back,
    }


def _password_s(stage: SiteStage, source: str, target: str) -> float:
    """Median of the seconds from the end of `smbpasswd` until a login with the new password is complete."""
    took_s = []
    for number in range(PASSWORDS):
        password = f"from-{source}-{number}"
        stage.set_password(source, password)
        began_s = time.monotonic()
        while not stage.logs_in(target, password):
            if time.monotonic() - began_s > PASSWORD_LIMIT_S:
                return float("inf")
        took_s.append(time.monotonic() - began_s)
    return median(took_s)


def ask_cuts(stage: SiteStage, options: argparse.Namespace) -> Figures:
    is_ours = stage.cluster.flavour == "ctdbpy"
    writers = [stage.start(host, "site_worker") for host in (MAIN[1], REMOTE) if is_ours]
    for writer in writers:
        writer.tell("append", name="cuts.tdb", tag=f"{writer.host}-", count=10**6, limit_s=10**6, pause_s=0.1)
    others = [stage.start(host, "site_worker") for host in MAIN]
    held_s, others_s, back_s = [], [], []
    # Debian's daemons need a minute for each cut.
    for _ in range(options.cuts if is_ours else 1):
        for worker in others:
            worker.tell("change", key="of the main site", repeats=True)
        time.sleep(WHOLE_S)
        stage.workers[REMOTE].ask("change", key="held")
        stage.cut()
        held_s.append(stage.workers[MAIN[0]].ask("wait_for", key="held")["longest_s"])
        stage.mend()
        if held_s[-1] == float("inf") and not is_ours:
            # Debian's daemons make no recovery for a lost node that is not in the map.
            waited_s = max(finish(worker)["longest_s"] for worker in others)
            return dict.fromkeys(CUT_FIGURES, float("nan")) | {"held s": held_s[-1], "others s": waited_s}
        mended_s = time.monotonic()
        stage.wait_whole()
        back_s.append(time.monotonic() - mended_s)
        others_s.append(max(finish(worker)["longest_s"] for worker in others))
    checked = stage.check_history("cuts.tdb", [finish(writer) for writer in writers]) if writers else 0
    bans, death_s = stage.count_in_logs(*_BANS), median(_death_s(stage) for _ in range(DEATHS))
    waits = (median(held_s), max(held_s), median(others_s), max(others_s), median(back_s))
    return dict(zip(CUT_FIGURES, (*waits, checked, bans, death_s, median(held_s) / death_s), strict=True))


def _death_s(stage: SiteStage) -> float:
    """How long a client waits for a record of a main node that falls silent. That node does not lead."""
    stage.wait_whole()
    leader = f"n{stage.cluster.tool(MAIN[0], 'leader').stdout.strip()}"
    victim = next(host for host in MAIN if host != leader)
    stage.workers[victim].ask("change", key="held")
    stage.lab.freeze(victim)
    waited_s: float = stage.workers[leader].ask("change", key="held")["longest_s"]
    stage.lab.thaw(victim)
    return waited_s


def ask_endure(stage: SiteStage, options: argparse.Namespace) -> Figures:
    signs = {
        "false deaths": ("is silent", "suspended until"),
        "recoveries": ("recovery begins",),
        "bans": _BANS,
    }
    before = {name: stage.count_in_logs(*texts) for name, texts in signs.items()}
    writer = stage.start(REMOTE, "site_worker")
    writer.tell("append", name="endure.tdb", tag="r", count=10**6, limit_s=10**6, pause_s=3.0)
    for worker in stage.workers.values():
        worker.tell("change", key="of all", repeats=True, pause_s=1.0)
    time.sleep(options.minutes * 60)
    figures = {"longest s": max(finish(worker)["longest_s"] for worker in stage.workers.values())}
    figures["commits kept"] = stage.check_history("endure.tdb", [finish(writer)])
    figures |= {name: stage.count_in_logs(*texts) - before[name] for name, texts in signs.items()}
    for host in stage.lab.nodes if figures["recoveries"] else ():
        print(f"--- {host}:\n{stage.cluster.log_end(host, 200)}")
    return figures


#: Each question but `speed` and `office`, with the most that its figures may be.
QUESTIONS = {
    "listing": (ask_listing, {"listed / alone": 1.5}),
    "opens": (ask_opens, {}),
    "locks": (ask_locks, {}),
    "commits": (ask_commits, {"median s": 0.5, "password out s": 1.0, "password in s": 1.0}),
    "endure": (ask_endure, {"false deaths": 0.0}),
    "cuts": (ask_cuts, {"bans": 0.0, "held / death": 1.0}),
}


def main() -> int:
    """Ask the questions on the command line."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "questions", nargs="*", default=["speed", "listing", "opens", "locks", "commits", "cuts", "office"]
    )
    parser.add_argument("--only", choices=("debian", "ctdbpy"), help="ask one daemon alone")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--seconds", type=float, default=2.0, help="length of a run of 'speed' and 'listing'")
    parser.add_argument("--cuts", type=int, default=20)
    parser.add_argument("--minutes", type=float, default=60.0)
    parser.add_argument("--no-priority", action="store_true", help="daemons get no real-time priority")
    options = parser.parse_args()
    if unknown := set(options.questions) - {"speed", "office", *QUESTIONS}:
        parser.error(f"there is no question {', '.join(sorted(unknown))}")
    print(machine(), flush=True)
    if set(options.questions) - {"office"}:
        _ask_stages(options)
    if "office" in options.questions and options.only != "debian":
        for table in ask_office(options):
            print(table.render(), flush=True)
    return 0


def _ask_stages(options: argparse.Namespace) -> None:
    with ExitStack() as stack:

        def start(flavour: str, *, has_remote: bool = True) -> SiteStage:
            stage = stack.enter_context(
                site_stage(flavour, has_remote=has_remote, priority=not options.no_priority)
            )
            stage.start_samba()
            return stage

        stages = {each: start(each) for each in ([options.only] if options.only else ["debian", "ctdbpy"])}
        if "speed" in options.questions:
            print(
                ask_speed({**stages, ALONE: start("ctdbpy", has_remote=False)}, options).render(), flush=True
            )
        for name, (ask, bounds) in QUESTIONS.items():
            if name in options.questions:
                table = Table(name, [Bound("ctdbpy", *each) for each in bounds.items()])
                table.add({flavour: ask(stage, options) for flavour, stage in stages.items()})
                print(table.render(), flush=True)

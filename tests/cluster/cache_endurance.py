# SPDX-License-Identifier: GPL-3.0-or-later
"""The main site and two distant offices change one tree, while lines, caches, disks and head nodes fail.

As root: python -m tests.cluster.cache_endurance --minutes 60 --seed 1
"""

from __future__ import annotations

import argparse
import json
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Final

from ctdbpy.lab.bed import Bed
from tests.cluster.cache_checker import MAX_AGE_S, ROUND_TRIP_S, Checker, Note
from tests.cluster.cache_stage import LIMIT_S, PLACE, ClusterStage
from tests.cluster.cache_worker import NAMES, SITES, content
from tests.cluster.nfs_stage import ROOT

_OFFICES: Final = {"through": "c0", "back": "c1"}
_WORKER: Final = (sys.executable, "-m", "tests.cluster.cache_worker")


class Run:
    def __init__(self, bed: Bed, seed: int, pause_s: float) -> None:
        lab = bed.lab
        self.lab, self.random, self.pause_s = lab, Random(seed), pause_s
        self.faults: list[Note] = []
        for host in lab.clients:
            lab.power_off(host)
            lab.limit_disk(host, 100)
            lab.power_on(host)
        self.stage = ClusterStage(bed)
        for name in ("both", "logs"):
            (self.stage.share / name).mkdir()
        for site in SITES:
            (self.stage.share / site / "messages").mkdir(parents=True)
            for name in NAMES:
                (self.stage.share / site / name).write_bytes(content(0, 1))
        lab.delay(lab.clients, 1000 * ROUND_TRIP_S, loss_percent=1, side="public")
        for site in _OFFICES:
            self.mount(site)

    def endure(self, seconds: float) -> Checker:
        logs = {site: self.lab.path("c0", f"/var/log/{site}.notes") for site in SITES}
        workers = [
            self.lab.spawn(host, [*_WORKER, site, PLACE], logs[site], env={"PYTHONPATH": str(ROOT)})
            for site, host in _OFFICES.items()
        ]
        # It runs outside of the lab's hosts, because each node loses its power at some time.
        argv = ["setpriv", "--pdeathsig", "KILL", *_WORKER, "main", str(self.stage.share)]
        with logs["main"].open("ab") as log, subprocess.Popen(argv, stdout=log, cwd=ROOT) as main:
            try:
                self.cause_faults(time.monotonic() + seconds)
            finally:
                main.terminate()
        for worker in workers:
            worker.signal(signal.SIGTERM)
        assert [main.returncode, *(each.wait(timeout_s=LIMIT_S) for each in workers)] == [0, 0, 0]
        self.stage.wait_for("journal_names", 0, _OFFICES["back"])
        notes = [json.loads(line) for log in logs.values() for line in log.read_text().splitlines()]
        return Checker(notes, self.faults, self.stage.share)

    def cause_faults(self, end_s: float) -> None:
        kinds = (self.cut, self.kill, self.kill_while_cut, self.fill)
        deck = [
            (self.move, "main"),
            (self.fail_head, "main"),
            *((f, site) for f in kinds for site in _OFFICES),
        ]
        while True:
            for cause, site in self.random.sample(deck, len(deck)):
                time.sleep(self.pause_s * self.random.uniform(0.5, 1.5))
                if time.monotonic() > end_s:
                    return
                cause(site)

    @contextmanager
    def fault(self, kind: str, site: str) -> Iterator[None]:
        began_s = time.monotonic()
        print(f"{began_s:.1f} {kind} at {site}", flush=True)
        yield
        self.faults.append({"kind": kind, "site": site, "began_s": began_s, "ended_s": time.monotonic()})

    def mount(self, site: str) -> None:
        options = [*self.stage.TOLD, "--max-age", str(MAX_AGE_S), "--size", "30M"]
        self.stage.mount(*options, *["--write-back"] * (site == "back"), host=_OFFICES[site])

    def cut(self, site: str, *, kills: bool = False) -> None:
        with self.fault("cut", site):
            self.lab.cut(_OFFICES[site], "public", manner="silent")
            time.sleep(self.random.uniform(1, 20))
            if kills:
                self.kill(site)
                time.sleep(3)
            self.lab.mend(_OFFICES[site])

    def kill_while_cut(self, site: str) -> None:
        self.cut(site, kills=True)

    def kill(self, site: str) -> None:
        with self.fault("kill", site):
            self.stage.kill(host=_OFFICES[site])
            self.mount(site)

    def fill(self, site: str) -> None:
        """Fill the office's disk, again and again as the cache makes room."""
        script = (
            "cd /var/lib/ctdb; for _ in $(seq 10); do head -c 100M /dev/zero >>full; sleep 1; done; rm full"
        )
        with self.fault("fill", site):
            self.lab.run(_OFFICES[site], ["sh", "-c", script], timeout_s=LIMIT_S)

    def move(self, site: str) -> None:
        with self.fault("move", site):
            self.stage.move_address()

    def fail_head(self, site: str) -> None:
        with self.fault("power", site):
            head = self.stage.head()
            self.lab.power_off(head)
            assert self.stage.head() != head
            self.stage.boot(head)


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=5)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--pause-s", type=float, default=14, help="between two faults, on average")
    parser.add_argument("--notes", type=Path, help="keep all actions and faults in this file")
    given = parser.parse_args(argv)
    with Bed(3, [], clients=2) as bed:
        checker = Run(bed, given.seed, given.pause_s).endure(60 * given.minutes)
        if given.notes:
            notes = sorted([*checker.notes, *checker.faults], key=lambda each: each["began_s"])
            given.notes.write_text("\n".join(map(json.dumps, notes)))
        complaints = checker.complaints()
        print(checker.summary(), *complaints[:50], f"{len(complaints)} complaints", sep="\n")
    return bool(complaints)


if __name__ == "__main__":
    sys.exit(main())

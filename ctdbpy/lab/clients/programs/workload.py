# SPDX-License-Identifier: GPL-3.0-or-later
"""One run of the programs on Linux clients: in new folders, through an event, and to a report."""

from __future__ import annotations

import itertools
import json
import random
import shutil
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final, NamedTuple, Self

from ctdbpy.errors import LabError
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients.programs import checks, worker
from ctdbpy.lab.clients.programs.linux_client import LinuxClient
from ctdbpy.lab.clients.programs.worker import Step
from ctdbpy.lab.stack.stack import copy_out
from ctdbpy.waiting import attempts

WITHOUT_LOCKS: Final = ("git", "tar", "rsync", "fio", "dd")
ALL: Final = (*WITHOUT_LOCKS, "sqlite3", "counter", "holder")
#: These measure what a bystander waits for.
PROBES: Final = ("open", "lock")

_POLL_S: Final = 0.25
#: Programs at the affected client need this long to notice the event's flag, and to start.
_RUN_UP_S: Final = 1.0
#: A program that fails this often after the event is not waited for.
_FAILURES_MAX: Final = 3
_serial = itertools.count()


class Job(NamedTuple):
    """One program on one mount of one client."""

    protocol: str
    side: str
    program: str


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a job has noticed. `wait_s`: its longest step after the first ones."""

    job: Job
    steps: int
    wait_s: float
    errors: Sequence[str]
    wrong_data: Sequence[str]
    #: It had not ended when the patience was over.
    still_waits: bool = False
    #: Its first step has shown that it cannot work on this mount. `errors` says why.
    cannot_run: bool = False


@dataclass(frozen=True, slots=True)
class Report:
    """The outcomes of all jobs."""

    outcomes: Sequence[Outcome]

    @property
    def problems(self) -> list[str]:
        """A line for each error, each piece of wrong data, and each program that still waits."""
        lines = []
        for each in self.outcomes:
            texts = [f"WRONG DATA: {text}" for text in each.wrong_data]
            texts += [f"{'cannot run' if each.cannot_run else 'error'}: {text}" for text in each.errors]
            if each.still_waits:
                texts.append("still waits")
            lines += [f"{' '.join(each.job)}: {text}" for text in texts]
        return lines

    def longest_wait_s(self, protocol: str = "", side: str = "", program: str = "") -> float:
        """Return the longest wait of the jobs that fit all given words."""
        wanted = {protocol, side, program} - {""}
        return max((each.wait_s for each in self.outcomes if wanted <= set(each.job)), default=0.0)


class Workload:
    """Programs on all mounts of some clients. As a context manager, they work inside the block.

    - clients: by side, which is "affected", "other" or "third". All need the same mounts.
    - programs: keys of `worker.PROGRAMS`. Each runs on those of its sides that are given.
    - skipped: pairs of a protocol and a program that does not run on it.
    - pause_s: between two runs of git, tar or rsync.
    - patience_s: how long the programs may take to begin, to go on after an event, and to end.
    """

    def __init__(
        self,
        bed: Bed,
        clients: Mapping[str, LinuxClient],
        programs: Collection[str] = ALL,
        *,
        skipped: Collection[tuple[str, str]] = (),
        pause_s: float = 5.0,
        patience_s: float = 150.0,
    ) -> None:
        self._bed = bed
        self._pause_s = pause_s
        self._patience_s = patience_s
        self._name = f"programs{next(_serial)}"
        self._mounts = next(iter(clients.values())).mounts
        self._steps: dict[Job, list[Step]] = {
            Job(protocol, side, program): []
            for protocol, side, program in itertools.product(self._mounts, clients, programs)
            if side in worker.PROGRAMS[program].sides and (protocol, program) not in skipped
        }
        self._clients = {side: clients[side] for side in sorted({job.side for job in self._steps})}
        self._lines_read = dict.fromkeys(self._clients, 0)
        self._process_groups: dict[str, int] = {}
        self._before_event = dict.fromkeys(self._steps, 0)

    def __enter__(self) -> Self:
        """Returns when each program has made a step."""
        folders = [
            f"{self._folder_on_nodes(job.protocol)}/{job.program}/{name}"
            for job in self._steps
            for name in (job.side, worker.COMMON)
        ]
        self._bed.lab.shell(self._live_node(), f"umask 0; mkdir -p {' '.join(folders)}")
        for side, client in self._clients.items():
            (client.guest.logs / self._name).mkdir()
            jobs = [
                f"{job.program}:{job.protocol}:{self._mounts[job.protocol].on_client}/{self._name}/{job.protocol}"
                for job in self._steps
                if job.side == side
            ]
            words = f"/var/log/{self._name} {side} {self._pause_s} {' '.join(jobs)}"
            client.start(f"cd; exec /usr/bin/python3 -IS {worker.__file__} {words}", f"{self._name}/steps")
        self._wait_for(bool)
        self._set_flag(worker.BEGUN)
        self._before_event = {job: len(steps) for job, steps in self._steps.items()}
        return self

    def __exit__(self, *_error: object) -> None:
        for side, group in self._process_groups.items():
            if not all(_has_ended(steps) for job, steps in self._steps.items() if job.side == side):
                self._clients[side].run_as_root(f"kill -KILL -- -{group}", check=False)

    @contextmanager
    def event(self) -> Iterator[None]:
        """Cause the event in this block. Meanwhile the affected client works without pauses, and dd rests."""
        self._set_flag(worker.EVENT)
        # Without the random part, each round's event would meet the programs at the same point of their work.
        time.sleep(_RUN_UP_S + random.random())
        try:
            yield
        finally:
            for client in self._clients.values():
                (client.guest.logs / self._name / worker.EVENT).unlink()

    def finish(self) -> Report:
        """Wait until each program has made a further step, end them, and check their files at a node."""
        self._set_flag(worker.OVER)
        self._wait_for(_has_gone_on)
        self._set_flag(worker.STOP)
        self._wait_for(_has_ended)
        self.__exit__()
        protocols = dict.fromkeys(job.protocol for job in self._steps)
        return Report([outcome for protocol in protocols for outcome in self._check(protocol)])

    def _check(self, protocol: str) -> Iterator[Outcome]:
        lab, node, folder = self._bed.lab, self._live_node(), self._folder_on_nodes(protocol)
        copy = copy_out(lab, node, folder)
        for job, steps in self._steps.items():
            if job.protocol != protocol:
                continue
            by_side = {side: self._steps.get(job._replace(side=side), []) for side in self._clients}
            yield Outcome(
                job,
                len(steps),
                max((step.wait_s for step in steps[self._before_event[job] :]), default=0.0),
                [step.error for step in steps if step.error],
                checks.wrong_data(job.program, checks.Evidence(copy / job.program, job.side, by_side)),
                still_waits=not _has_ended(steps),
                cannot_run=len(steps) == 1 and _has_ended(steps),
            )
        shutil.rmtree(copy)

    def _wait_for(self, is_ready: Callable[[Sequence[Step]], bool]) -> None:
        for _ in attempts(_POLL_S, self._patience_s):
            self._read()
            if all(map(is_ready, self._steps.values())):
                return

    def _read(self) -> None:
        for side, client in self._clients.items():
            text = (client.guest.logs / self._name / "steps").read_text("utf-8", "replace")
            lines = text.split("\n")[self._lines_read[side] : -1]
            self._lines_read[side] += len(lines)
            for line in lines:
                if line.isdecimal():
                    self._process_groups[side] = int(line)
                elif line.startswith("["):
                    step = Step(*json.loads(line))
                    self._steps[Job(step.protocol, side, step.program)].append(step)
                else:
                    raise LabError(f"cannot run the programs on '{client.guest.name}':\n{text[-2000:]}")

    def _set_flag(self, flag: str) -> None:
        # The affected client comes last, so that a rival knows of the end before the holder unlocks.
        for side in sorted(self._clients, key=lambda side: side == worker.AFFECTED):
            (self._clients[side].guest.logs / self._name / flag).touch()

    def _folder_on_nodes(self, protocol: str) -> str:
        return f"{self._mounts[protocol].on_nodes}/{self._name}/{protocol}"

    def _live_node(self) -> str:
        """A node that has an address has mounted, too."""
        return next(host for host, addresses in self._bed.holders().items() if addresses)


def _has_gone_on(steps: Sequence[Step]) -> bool:
    new = [step for step in steps if step.began_after_event]
    return len(new) >= _FAILURES_MAX or any(not step.error for step in new) or _has_ended(steps)


def _has_ended(steps: Sequence[Step]) -> bool:
    return bool(steps) and steps[-1].is_last

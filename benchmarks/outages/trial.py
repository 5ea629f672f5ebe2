# SPDX-License-Identifier: GPL-3.0-or-later
"""One measurement: clients write at every public address, a fault strikes, and the results are summed up."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import closing
from dataclasses import asdict, dataclass
from typing import Final

from benchmarks.outages.faults import Fault
from benchmarks.outages.writer import Record, damaged
from benchmarks.views import Pipe
from ctdbpy.errors import LabError
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import Stack

CLIENTS_PER_ADDRESS: Final = 2
#: A measurement is over when no client has been disturbed for this time. Both daemons check their services
#: every 15 s, so a late reaction falls into it.
CALM_S: Final = 20.0
#: A measurement ends after this time, even if clients still wait.
GIVE_UP_S: Final = 300.0
#: The same for a part that has failed. That is well past the clients' timeout.
PARTIAL_GIVE_UP_S: Final = 80.0
_WARM_UP_S: Final = 3.0
#: A shorter wait does not count as a disturbance.
_SLOW_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a group of clients felt. `errors` has one text for each record whose writing failed at first."""

    wait_s: float
    sessions_lost: int
    errors: Sequence[str]
    writes_lost: int
    #: A client was still waiting when the measurement was given up.
    still_waits: bool = False

    def figures(self) -> dict[str, float]:
        """Return the fields as numbers."""
        return {**asdict(self), "errors": len(self.errors)}


@dataclass(frozen=True, slots=True)
class Result:
    """`hit`: the clients of the node that was hit. A fault that hits all nodes has no bystanders."""

    hit: Outcome
    bystanders: Outcome | None


def measure(stack: Stack, fault: Fault) -> Result:
    """Run one fault on a stack that serves. Raises `LabError` if the clients cannot work before it."""
    leader = stack.cluster.leader(stack.lab.nodes[0])
    node = leader if fault.hits == "leader" else [each for each in stack.lab.nodes if each != leader][-1]
    files = {
        f"{address}-{number}": address for address in stack.addresses for number in range(CLIENTS_PER_ADDRESS)
    }
    new = {f"{address}-new": address for address in stack.addresses if fault.is_partial}
    files |= new
    with closing(Clients(stack, files, new)) as clients:
        if not clients.wait_calm(_WARM_UP_S, stack.is_balanced):
            raise LabError(
                f"cannot begin with '{fault.key}': the clients cannot write: {clients.finish()[-1]}"
            )
        hit_addresses = stack.addresses if fault.hits == "all" else stack.holders()[node]
        began_s = time.monotonic()
        fault.begin(stack, node)
        if fault.end is None:
            if fault.is_partial:
                clients.work_for(CALM_S)  # A daemon may act on a part that its clients do not feel yet.
            clients.wait_calm(CALM_S, limit_s=PARTIAL_GIVE_UP_S - CALM_S if fault.is_partial else GIVE_UP_S)
        else:
            clients.work_for(fault.seconds)
            fault.end(stack, node)
            # Clients may lose their sessions once more when the addresses return to their nodes.
            clients.wait_calm(CALM_S, stack.is_balanced)
        records = clients.finish()
    if fault.repair:
        fault.repair(stack, node)
    reader = next(each for each in stack.lab.nodes if each != node)
    stored = {path.name: path.read_bytes() for path in stack.copy_out(reader).iterdir()}
    hit = [record for record in records if files[record.file] in hit_addresses]
    others = [record for record in records if files[record.file] not in hit_addresses]
    return Result(sum_up(hit, stored, began_s), sum_up(others, stored, began_s) if others else None)


def sum_up(records: Sequence[Record], stored: Mapping[str, bytes], began_s: float) -> Outcome:
    """Sum up the records of some clients. `stored` has their files; the fault began at `began_s`."""
    felt = [record for record in records if record.ended_s > began_s]
    lost = 0
    for file in {record.file for record in records}:
        lost += len(damaged((each for each in records if each.file == file), stored.get(file, b"")))
    return Outcome(
        wait_s=max(record.wait_s for record in felt),
        sessions_lost=sum(record.sessions_lost for record in felt),
        errors=["; ".join(record.errors) for record in felt if record.errors],
        writes_lost=lost,
        still_waits=any(not record.is_acknowledged and record.wait_s > _SLOW_S for record in felt),
    )


class Clients:
    """The program `writer` on the client host. A thread reads its reports, so that it never waits for us."""

    def __init__(self, stack: Stack, files: Mapping[str, str], new: Collection[str] = ()) -> None:
        wanted = [f"{file}@{address}{'@new' * (file in new)}" for file, address in files.items()]
        argv = ["-m", "benchmarks.outages.writer", stack.share, stack.user, PASSWORD, *wanted]
        self._pipe = Pipe(stack.lab, "c0", argv, "writer.log")
        self._records: list[Record] = []
        self._written_s = dict.fromkeys(files, 0.0)
        self._disturbed_s = 0.0
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    @property
    def waiting_s(self) -> float:
        """The longest time that any client has now gone without an acknowledged write."""
        return time.monotonic() - min(self._written_s.values())

    def work_for(self, seconds: float) -> None:
        """Let the clients work. Raises `LabError` if their program ends."""
        self._reader.join(seconds)
        if self._pipe.has_ended:
            raise LabError(f"cannot go on without the clients: {self._pipe.log.read_text()[-800:]}")

    def wait_calm(
        self, calm_s: float, is_whole: Callable[[], bool] = lambda: True, limit_s: float = GIVE_UP_S
    ) -> bool:
        """Wait until all clients have written undisturbed for `calm_s`, while `is_whole`. False: given up."""
        began_s = broken_s = time.monotonic()
        while min(self._written_s.values()) < max(self._disturbed_s, broken_s) + calm_s:
            if time.monotonic() > began_s + limit_s:
                return False
            self.work_for(1.0)
            if not is_whole():
                broken_s = time.monotonic()
        return True

    def finish(self) -> list[Record]:
        """End the clients, and return all their records, with the unfinished ones last."""
        self._pipe.finish()
        self._reader.join(GIVE_UP_S)
        return self._records

    def close(self) -> None:
        self.finish()
        self._pipe.close()

    def _read(self) -> None:
        while not self._pipe.has_ended:
            for line in self._pipe.read():
                record = Record(**json.loads(line))
                self._records.append(record)
                if record.wait_s > _SLOW_S or record.attempt:
                    self._disturbed_s = record.ended_s
                self._written_s[record.file] = record.ended_s

# SPDX-License-Identifier: GPL-3.0-or-later
"""No everyday event costs a session, a lock or an acknowledged write.

`-k general` chooses a part, `-k general-carrier-blip` a row. With CTDBPY_FLAVOUR=debian, Samba's ctdbd runs.
"""

from __future__ import annotations

import os
import time
from contextlib import ExitStack, suppress
from typing import NamedTuple

import pytest

from ctdbpy.errors import LabError
from ctdbpy.lab.everyday.table import EVENTS, Event, Need, possible_events
from ctdbpy.lab.everyday.trial import Trials, new_bed
from ctdbpy.lab.stack import StackSpec

pytestmark = [pytest.mark.long, pytest.mark.timeout(3000)]


class Part(NamedTuple):
    spec: StackSpec | int
    events: list[str]
    further_writers: int = 0


def needing(needs):
    return [name for name, event in EVENTS.items() if event.needs & needs]


STORAGE = [*needing(Need.CEPH), "share-unmounted", "remount-in-turn"]
BETWEEN_TWO = [
    *("carrier-blip", "public-switch-restart", "private-switch-restart", "link-blip", "port-isolation"),
    *("networkd-restart", "firewall-reload", "host-pause", "failing-monitor"),
]
PARTS = {
    "general": Part(3, [name for name in EVENTS if name not in needing(Need.CEPH | Need.DOMAIN)]),
    "two_nodes": Part(2, BETWEEN_TWO),
    "domain": Part(StackSpec(3, "4.25", domain=True), [*needing(Need.DOMAIN), "clock-jump"]),
    # More writers than ceph-fuse has threads.
    "ceph_fuse": Part(StackSpec(3, "4.25", "cephfs"), STORAGE, 12),
    "ceph_kernel": Part(StackSpec(3, "4.25", "cephfs-kernel"), STORAGE, 12),
}


class Beds(ExitStack):
    """Keeps one bed up. It is replaced for the next part, or if a row has left it broken."""

    part = None
    unstartable = None

    def trials_for(self, part):
        if part == self.part:
            with suppress(LabError):
                self.trials.prepare()
                return self.trials
        assert part != self.unstartable, "its bed has not started for an earlier row"
        self.close()
        self.part, self.unstartable = None, part
        bed = new_bed(PARTS[part].spec, os.environ.get("CTDBPY_FLAVOUR", "ctdbpy"))
        self.trials = self.enter_context(Trials(bed, PARTS[part].further_writers))
        self.trials.prepare()
        self.part, self.unstartable = part, None
        return self.trials


@pytest.fixture(scope="module")
def beds():
    with Beds() as kept:
        yield kept


@pytest.mark.parametrize(("part", "name"), [(part, name) for part in PARTS for name in PARTS[part].events])
def test_an_everyday_event_costs_nothing(beds, part, name, tmp_path):
    trials = beds.trials_for(part)
    if trials.bed.flavour == "debian" and EVENTS[name] not in possible_events(trials.bed):
        pytest.skip("it needs ctdbpy's commands or NFS")
    print(f"begins at {time.strftime('%X')}")
    outcome = trials.run(EVENTS[name])
    print(outcome)
    if outcome.problems:
        trials.bed.lab.save_logs(tmp_path)
        print(f"the logs are in {tmp_path}")
    assert not outcome.problems


def close_share(scene):
    scene.run("smbcontrol smbd close-share share")


def overwrite_files(scene):
    scene.run("for file in /cluster/*/client-*; do echo damaged 1<>$file; done")


@pytest.mark.parametrize(
    ("damage", "protocol", "words"),
    [
        (close_share, "SMB", "NAME_DELETED"),
        (overwrite_files, "SMB", "stored"),
        (overwrite_files, "NFS", "stored"),
    ],
)
def test_the_clients_of_two_nodes_notice_a_loss(beds, damage, protocol, words):
    problems = beds.trials_for("two_nodes").run(Event("damage", damage)).problems
    assert any(protocol in each and words in each for each in problems), problems

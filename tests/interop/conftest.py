# SPDX-License-Identifier: GPL-3.0-or-later
"""The two sides that are compared: `ours`, and `debian`, which the gate replays from recordings."""

from __future__ import annotations

import contextlib
import os
from dataclasses import dataclass

import pytest

from tests.interop.recordings import Recording, is_live
from tests.interop.stand import Stand

# With "debian", Debian's daemon is compared with itself: that shows that the masks hide all random
# differences.
OUR_FLAVOUR = os.environ.get("CTDBPY_INTEROP_FLAVOUR", "ctdbpy")


@dataclass(frozen=True, slots=True)
class Pair:
    """The same lab twice; only the cluster daemon differs. `debian` is None if it is replayed."""

    ours: Stand
    debian: Stand | None = None

    @property
    def running(self):
        """The sides that run, ours first."""
        return [self.ours] if self.debian is None else [self.ours, self.debian]


@contextlib.contextmanager
def started(flavours, nodes=1, **settings):
    """Start a `Stand` of each flavour, side by side, and wait until all are healthy."""
    with contextlib.ExitStack() as stack:
        stands = [Stand(flavour, nodes, **settings) for flavour in flavours]
        for stand in stands:
            stand.begin()
            stack.callback(stand.end)
        for stand in stands:
            stand.cluster.wait_healthy()
        yield stands


@contextlib.contextmanager
def pair_of(config, nodes=1, **settings):
    """Start our side, and Debian's unless it is replayed. `settings` are those of `Stand`."""
    flavours = [OUR_FLAVOUR, "debian"] if is_live(config) else [OUR_FLAVOUR]
    with started(flavours, nodes, **settings) as stands:
        yield Pair(*stands)


def tiers(cases, *, long):
    """The cases as parameters of a test. Those in `long` run only with --long."""
    assert set(long) <= set(cases)
    return [pytest.param(case, marks=pytest.mark.long) if case in long else case for case in cases]


@pytest.fixture
def transcripts(request):
    """`transcripts(pair, scenario)` returns our transcript and Debian's. A test calls it once.

    `scenario(stand)` returns a masked transcript, in which commands begin with "$ ". It must not depend on
    what other tests have done with the pair.
    """
    recording = Recording(request.node)

    def run(pair, scenario):
        ours = scenario(pair.ours)
        if pair.debian is None:
            return recording.replay(ours)
        debians = scenario(pair.debian)
        recording.update(debians)
        return ours, debians

    return run


@pytest.fixture(scope="module")
def pair(pytestconfig):
    """One node on each side. Tests leave it healthy and use databases of their own."""
    with pair_of(pytestconfig) as both:
        yield both


@pytest.fixture
def fresh_pair(pytestconfig):
    """One node on each side, which a test may break."""
    with pair_of(pytestconfig) as both:
        yield both


@pytest.fixture
def fresh():
    """A node of ours that a test may break."""
    with started([OUR_FLAVOUR]) as (stand,):
        yield stand

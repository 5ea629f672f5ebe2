# SPDX-License-Identifier: GPL-3.0-or-later
"""Programs at three sites share files, in each mode of the cache."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from ctdbpy.lab import Lab
from ctdbpy.lab.bed import Bed
from tests.cluster import cache_writers
from tests.cluster.cache_stage import ClusterStage, Stage

MODES = {"default": (), "write-back": ("--write-back",), "stream": ClusterStage.TOLD}


@pytest.mark.long
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("program", [cache_writers.git, cache_writers.append, cache_writers.sqlite])
def test_three_sites_lose_nothing_in_100_rounds(program, mode: str) -> None:
    with ExitStack() as labs:
        if mode == "stream":
            stage = ClusterStage(labs.enter_context(Bed(1, [], clients=2)))
        else:
            stage = Stage(labs.enter_context(Lab(nodes=1, clients=2)))
            stage.start_server()
        for office in stage.lab.clients:
            stage.mount(*MODES[mode], host=office)
            stage.wait_for("is_told", mode == "stream", office)
        program(stage, 100)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Which labs are leftovers that may be removed."""

from __future__ import annotations

from pathlib import Path

from ctdbpy.lab.namespaces.state_dirs import Ownership, ProcessIdentity, StateDir

GONE = ProcessIdentity(pid=1 << 22, start_ticks=1)


def test_a_lab_without_its_keeper_is_a_leftover(tmp_path: Path) -> None:
    place = StateDir("lab", tmp_path)
    place.write_ownership(Ownership(GONE, None))
    keeping = place.ownership()
    assert keeping is not None
    assert keeping.is_leftover()


def test_a_lab_of_another_container_is_no_leftover(tmp_path: Path) -> None:
    """If containers share /dev/shm, the lab is visible here, but its keeper is not, dead or alive."""
    place = StateDir("lab", tmp_path)
    place.write_ownership(Ownership(GONE, None, processes=1))
    keeping = place.ownership()
    assert keeping is not None
    assert not keeping.is_leftover()

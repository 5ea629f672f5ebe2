# SPDX-License-Identifier: GPL-3.0-or-later
"""Deliberate mistakes in the choice between the two paths."""

from __future__ import annotations

import pytest

from ctdbpy.net.links import path_choice


def the_first_path_is_left_too_late(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(path_choice, "FAILURES", 30)


def any_lost_probe_moves_the_traffic(patch: pytest.MonkeyPatch) -> None:
    add = path_choice.PathChoice.add
    patch.setattr(
        path_choice.PathChoice, "add", lambda self, first, second: add(self, first and second, True)
    )

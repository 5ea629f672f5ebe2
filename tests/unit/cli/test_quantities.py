# SPDX-License-Identifier: GPL-3.0-or-later
"""The deadline of a drain on the command line."""

from __future__ import annotations

import click
import pytest

from ctdbpy.cli.ctdbctl.framework.quantities import TIMEOUT


@pytest.mark.parametrize(("text", "seconds"), [("0", 0), ("0.5", 0.5), ("10min", 600), ("8h", 28800)])
def test_a_timeout_is_seconds_or_has_a_unit(text, seconds):
    assert TIMEOUT.convert(text, None, None) == seconds


@pytest.mark.parametrize("text", ["-1", "nan", "soon", ""])
def test_other_timeouts_are_refused(text):
    with pytest.raises(click.BadParameter):
        TIMEOUT.convert(text, None, None)

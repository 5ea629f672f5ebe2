# SPDX-License-Identifier: GPL-3.0-or-later
"""Gives this node the receivers of alerts."""

from __future__ import annotations

from ctdbpy.services.alerts import receivers
from ctdbpy.services.nas.entries import Receiver
from ctdbpy.services.nas.run import Run


def follow(run: Run) -> None:
    """A node's start does not wait for this: it has its earlier copy until its first health check."""
    if not run.is_starting:
        receivers.follow(run.event, [each.identity for each in run.document.values(Receiver)])
        for value in (*run.due(Receiver), *run.gone(Receiver)):
            run.record(value)
        run.save()

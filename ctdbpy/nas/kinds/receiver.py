# SPDX-License-Identifier: GPL-3.0-or-later
"""Receivers of alerts. The document has only their names, because their URLs are secret."""

from __future__ import annotations

import re
from dataclasses import dataclass

from ctdbpy.errors import InvalidArgument
from ctdbpy.nas.core.kind import Kind
from ctdbpy.nas.core.run import Run
from ctdbpy.nas.core.value import NODE, Value


@dataclass(frozen=True, slots=True)
class Receiver(Value):
    """Gets the alerts. `alerts.receivers` has its URL."""

    KIND = "receiver"
    LIMIT = 10
    IS_LISTED = True
    NEEDS_SURVEY = False
    script = NODE

    name: str

    @classmethod
    def key_for(cls, name: str) -> str:
        return f"{cls.KIND}/{name.lower()}"

    @property
    def identity(self) -> str:
        return self.name.lower()

    def __str__(self) -> str:
        return f"the receiver {self.name!r}"

    def check(self, old: Receiver | None = None) -> None:
        """Raise InvalidArgument for a wrong name, without repeating it: it may be a URL by mistake."""
        if not re.fullmatch(r"\w[\w.-]{0,39}", self.name):
            raise InvalidArgument(
                "cannot use this name for a receiver: give up to 40 letters, digits and . - _"
            )


class ReceiverKind(Kind):
    """Gives each node a copy of the URLs, so that it can send alerts while the cluster is down."""

    CLASSES = (Receiver,)
    #: This is no script's name, so that no account waits for the alerts.
    SCOPE = "alerts"

    def apply(self, run: Run) -> None:
        if run.is_starting:
            return  # The node has its earlier copy until its first health check.
        run.host.disk.write_receivers([each.identity for each in run.document.values(Receiver)])
        for receiver in (*run.due(Receiver), *run.gone(Receiver)):
            run.record(receiver)

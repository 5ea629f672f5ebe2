# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbpy.client.configurations` as it was released: its findings have a string as their level."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from typing import ParamSpec

from ctdbpy.client.connection import Connection
from ctdbpy.diagnosis.checks import findings, peers
from ctdbpy.diagnosis.configuration import comparison
from ctdbpy.wire.extensions import ConfigurationReport, ConfigurationRequest

_P = ParamSpec("_P")


@dataclass(frozen=True, slots=True)
class Finding:
    """An error that has to be corrected (`error`), or a hint (`warning`)."""

    level: str
    text: str

    @property
    def is_error(self) -> bool:
        return self.level == "error"

    def as_data(self) -> dict[str, str]:
        """The finding as JSON data."""
        return {"level": self.level, "text": self.text}


def error(text: str) -> Finding:
    return Finding("error", text)


def warning(text: str) -> Finding:
    return Finding("warning", text)


def ask_nodes(
    connection: Connection, request: ConfigurationRequest, nodes: Collection[int]
) -> tuple[dict[int, ConfigurationReport], list[Finding]]:
    reports, failures = comparison.request_reports(connection, request, nodes)
    return reports, [_convert(each) for each in failures]


def _convert(found: findings.Finding) -> Finding:
    return Finding(found.level.name.lower(), str(found))


def _adapt(check: Callable[_P, Iterable[findings.Finding]]) -> Callable[_P, Iterator[Finding]]:
    return lambda *args, **kwargs: map(_convert, check(*args, **kwargs))


compare = _adapt(comparison.compare)
mistakes = _adapt(comparison.reported_errors)
skewed_clocks = _adapt(comparison.skewed_clocks)
troubles = _adapt(comparison.reported_warnings)
with_name = comparison.with_file_name
clock_ahead_s = peers.clock_ahead_s
CHANGES_TOLD = comparison.CHANGES_LISTED_MAX
SKEW_S = peers.CLOCK_SKEW_MAX_S

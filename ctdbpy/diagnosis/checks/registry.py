# SPDX-License-Identifier: GPL-3.0-or-later
"""The registry of checks for `config check`, `cluster init`, `qualify` and `status`.

A check is a function that gets facts and yields findings. To add one, write it with `@check` in the module
that defines its facts. A command imports that module to build the facts, so it cannot miss a check.

    checks.host.Host, ConfigFiles             this host and its configuration
    checks.peers.Clocks, Versions             what must agree between hosts
    configuration.comparison.NodeReports      the configurations of all running nodes
    health.verdict.Snapshot                   the state of the cluster
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import Flag, auto
from typing import Any, Final, TypeVar

from ctdbpy.conditions import codes
from ctdbpy.diagnosis.checks.findings import Finding, finding
from ctdbpy.errors import HostError

_Facts = TypeVar("_Facts")
Check = Callable[[_Facts], Iterable[Finding]]


class Scope(Flag):
    """The commands that run a check."""

    CONFIG_IN_USE = auto()  # `config check`
    CONFIG_FILE = auto()  # `config check FILE`
    CONFIG_API = auto()  # Either of them through the API.
    INIT = auto()
    QUALIFY = auto()
    STATUS = auto()
    CONFIG = CONFIG_IN_USE | CONFIG_FILE


_CHECKS: Final[list[tuple[type, Scope, Check[Any]]]] = []


def check(facts_type: type[_Facts], scope: Scope) -> Callable[[Check[_Facts]], Check[_Facts]]:
    """Register a check. Checks run in the order of their definitions."""

    def register(function: Check[_Facts]) -> Check[_Facts]:
        _CHECKS.append((facts_type, scope, function))
        return function

    return register


def checks_of(facts_type: type[_Facts], scope: Scope) -> tuple[Check[_Facts], ...]:
    return tuple(function for kind, scopes, function in _CHECKS if kind is facts_type and scope in scopes)


def run_checks(facts: object, scope: Scope) -> list[Finding]:
    """Run a command's checks for these facts. A check that cannot inspect the host causes a warning."""
    findings: list[Finding] = []
    for function in checks_of(type(facts), scope):
        try:
            findings += function(facts)
        except HostError as failure:
            if scope is not Scope.INIT:  # There, every finding stops the command.
                findings.append(finding(codes.CHECK_FAILED(error=failure)))
    return findings

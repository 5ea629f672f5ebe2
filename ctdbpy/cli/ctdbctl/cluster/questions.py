# SPDX-License-Identifier: GPL-3.0-or-later
"""The questions of `ctdbctl cluster init`. Each is asked only if no option answers it.

On a terminal each question has a default. Without a terminal, or with --yes, the default is used.
"""

from __future__ import annotations

import shlex
import socket
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import click

from ctdbpy.admin.bootstrap import plan
from ctdbpy.admin.bootstrap.plan import HostReport, InitAnswers, NewNode
from ctdbpy.admin.configuration.arbiter import parse_host
from ctdbpy.admin.configuration.interfaces import matching_interfaces
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.config.legacy.tunables_file import normalize_tunable, parse_tunable
from ctdbpy.config.parsing.values import InvalidValue
from ctdbpy.errors import ClientError

NONE: Final = "none"
_HOSTS: Final = Path("/etc/hosts")


@dataclass(frozen=True, slots=True)
class InitOptions:
    """The options of the command line, None or empty if they are not given."""

    nodes: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    interfaces: tuple[str, ...] = ()
    lock: str | None = None
    quorum: str | None = None
    key: str | None = None
    pause_tolerance: str | None = None
    storage_driver: str | None = None
    arbiter: str | None = None
    no_second_path: bool = False


class Questions:
    """Asks on the terminal, and remembers the answers as options."""

    def __init__(self, session: Session, local: HostReport, preset: InitOptions) -> None:
        self._session = session
        self._local_report = local
        self._preset = preset
        self._can_ask = not session.assume_yes and sys.stdin.isatty() and sys.stderr.isatty()
        #: True if the user has answered a question.
        self.has_asked = False
        self._options: list[str] = []

    def command(self) -> str:
        """The command line that repeats these answers without prompts."""
        return shlex.join(["ctdbctl", "cluster", "init", *self._options])

    def nodes(self) -> list[NewNode]:
        """The nodes, by their numbers. Raises ClientError, ConfigError."""
        words = list(self._preset.nodes)
        if not words:
            if not self._can_ask:
                raise ClientError(
                    "cannot make a cluster without nodes: give --node NAME=ADDRESS for each of them, also "
                    "for this host"
                )
            proposals = plan.private_addresses(self._local_report)
            local = self._ask("Private address of this host, for the links between nodes", *proposals[:1])
            hosts = _HOSTS.read_text(errors="replace") if _HOSTS.exists() else ""
            others = self._ask(
                "The other nodes: private addresses or names, separated by spaces",
                " ".join(plan.neighbours(hosts, self._local_report, local)) or NONE,
            )
            words = [local, *(word for word in others.replace(",", " ").split() if word != NONE)]
        nodes = [plan.parse_node(word, resolve_name(word)) for word in words]
        for node in nodes:
            self._options += ["--node", f"{node.name}={node.address}" if node.name else node.address]
        return nodes

    def answers(self, nodes: Sequence[NewNode], reports: Sequence[HostReport]) -> InitAnswers:
        """Prompt for the other settings of the cluster file."""
        addresses = self._ask_list(
            self._preset.addresses, "Public addresses for clients, such as 192.0.2.11/24", "--address"
        )
        interfaces = self._preset.interfaces
        if (
            addresses
            and not interfaces
            and not all(matching_interfaces(each.interfaces, addresses[0]) for each in reports)
        ):
            proposed = plan.propose_interface(reports, {node.address for node in nodes})
            interfaces = tuple(self._ask("Interface for the public addresses", proposed).split())
        for interface in interfaces:
            self._options += ["--interface", interface]
        lock = self._preset.lock
        if lock is None and len(nodes) > 1:
            names = [node.name or report.name for node, report in zip(nodes, reports, strict=True)]
            for text in plan.missing_mounts(dict(zip(names, reports, strict=True))):
                print_note(f"note: {text}")
            lock = self._ask(
                "Cluster lock: a file on the cluster file system", plan.propose_lock(reports) or NONE
            )
        if lock is not None:
            self._options += ["--lock", lock]
        if self._preset.quorum:
            self._options += ["--quorum", self._preset.quorum]
        lock = "" if lock in (None, NONE) else str(lock)
        tolerance_s, driver = self._pause_tolerance_s(), self._preset.storage_driver or ""
        if driver:
            self._options += ["--storage-driver", driver]
        arbiter = "" if self._preset.arbiter in (None, NONE) else parse_host(str(self._preset.arbiter))
        if arbiter:
            self._options += ["--arbiter", arbiter]
        if self._preset.no_second_path:
            self._options.append("--no-second-path")
        return InitAnswers(
            addresses, interfaces, lock, self._preset.quorum or "", tolerance_s, driver, arbiter
        )

    def _pause_tolerance_s(self) -> int | None:
        """The tunable PauseTolerance, None for its default. Raises ClientError."""
        if (text := self._preset.pause_tolerance) is None:
            return None
        try:
            found = parse_tunable("PauseTolerance", normalize_tunable("PauseTolerance", text))
        except InvalidValue as error:
            found = str(error)
        if isinstance(found, str):
            raise ClientError(f"cannot use pause tolerance '{text}': {found}")
        seconds = found[1]
        self._options += ["--pause-tolerance", str(seconds)]
        return seconds

    def key(self) -> str:
        """The path of the key file; "" to use this host's key, or a new one."""
        key = self._preset.key
        if key:
            self._options += ["--key", key]
        return key or ""

    def _ask_list(self, preset: tuple[str, ...], question: str, option: str) -> tuple[str, ...]:
        words = preset or self._ask(question, NONE).replace(",", " ").split()
        for word in words:
            self._options += [option, word]
        return tuple(word for word in words if word != NONE)

    def _ask(self, question: str, default: str | None = None) -> str:
        """Prompt for a value. Raises ClientError if prompting is impossible and there is no default."""
        if not self._can_ask:
            if default is None:
                raise ClientError(f"cannot go on without an answer: {question}")
            return default
        self._session.clear_progress()
        self.has_asked = True
        answer: str = click.prompt(question, default=default, err=True)
        return answer.strip()


def resolve_name(word: str) -> str:
    """The address of a name, "" if it has none that other hosts can use."""
    if "=" in word:
        return ""
    try:
        found = socket.getaddrinfo(word, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return ""
    addresses = (str(each[4][0]) for each in found)
    return next((each for each in addresses if not ip_address(each).is_loopback), "")

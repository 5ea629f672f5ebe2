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

from ctdbpy.admin.bootstrap.plan import (
    Answers,
    HostReport,
    NewNode,
    fitting,
    missing_mounts,
    neighbours,
    parse_node,
    private_addresses,
    shared_lock,
)
from ctdbpy.admin.checks.network import interface_of
from ctdbpy.admin.checks.pause_tolerance import PROPOSED_S, pause_causes
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.config.legacy.tunables_file import plain_number, read_tunable
from ctdbpy.config.parsing.values import Invalid
from ctdbpy.config.schema.storage import failover_cost, fitting_driver
from ctdbpy.errors import ClientError

NONE: Final = "none"
_HOSTS: Final = Path("/etc/hosts")


@dataclass(frozen=True, slots=True)
class Given:
    """The options of the command line, None or empty if they are not given."""

    nodes: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    interfaces: tuple[str, ...] = ()
    lock: str | None = None
    quorum: str | None = None
    key: str | None = None
    pause_tolerance: str | None = None
    storage_driver: str | None = None


class Questions:
    """Asks on the terminal, and remembers the answers as options."""

    def __init__(self, session: Session, own: HostReport, given: Given) -> None:
        self._session = session
        self._own = own
        self._given = given
        self._can_ask = not session.is_sure and sys.stdin.isatty() and sys.stderr.isatty()
        #: True if the user has answered a question.
        self.has_asked = False
        self._options: list[str] = []

    def command(self) -> str:
        """The command line that repeats these answers without prompts."""
        return shlex.join(["ctdbctl", "cluster", "init", *self._options])

    def nodes(self) -> list[NewNode]:
        """The nodes, by their numbers. Raises ClientError, ConfigError."""
        words = list(self._given.nodes)
        if not words:
            if not self._can_ask:
                raise ClientError(
                    "cannot make a cluster without nodes: give --node NAME=ADDRESS for each of them, also "
                    "for this host"
                )
            proposals = private_addresses(self._own)
            own = self._ask("Private address of this host, for the links between nodes", *proposals[:1])
            hosts = _HOSTS.read_text(errors="replace") if _HOSTS.exists() else ""
            others = self._ask(
                "The other nodes: private addresses or names, with blanks between them",
                " ".join(neighbours(hosts, self._own, own)) or NONE,
            )
            words = [own, *(word for word in others.replace(",", " ").split() if word != NONE)]
        nodes = [parse_node(word, _resolved(word)) for word in words]
        for node in nodes:
            self._options += ["--node", f"{node.name}={node.address}" if node.name else node.address]
        return nodes

    def answers(self, nodes: Sequence[NewNode], reports: Sequence[HostReport]) -> Answers:
        """Prompt for the other settings of the cluster file."""
        addresses = self._several(
            self._given.addresses, "Public addresses for clients, such as 192.0.2.11/24", "--address"
        )
        interfaces = self._given.interfaces
        if addresses and not interfaces and not all(fitting(each, addresses[0]) for each in reports):
            proposed = self._public_interface(reports, {node.address for node in nodes})
            interfaces = tuple(self._ask("Interface for the public addresses", proposed).split())
        for interface in interfaces:
            self._options += ["--interface", interface]
        lock = self._given.lock
        if lock is None and len(nodes) > 1:
            names = [node.name or report.name for node, report in zip(nodes, reports, strict=True)]
            for text in missing_mounts(dict(zip(names, reports, strict=True))):
                click.echo(f"note: {text}", err=True)
            lock = self._ask("Cluster lock: a file on the cluster file system", shared_lock(reports) or NONE)
        if lock is not None:
            self._options += ["--lock", lock]
        if self._given.quorum:
            self._options += ["--quorum", self._given.quorum]
        lock = "" if lock in (None, NONE) else str(lock)
        tolerance_s, driver = self._pause_tolerance_s(nodes), self._storage_driver(nodes)
        return Answers(addresses, interfaces, lock, self._given.quorum or "", tolerance_s, driver)

    def _storage_driver(self, nodes: Sequence[NewNode]) -> str:
        """The setting `storage driver`. It evicts nodes and needs a key, so it is never a default."""
        driver = self._given.storage_driver
        if driver is None and len(nodes) > 1 and (proposal := fitting_driver()):
            click.echo(f"note: {failover_cost(None, '')}", err=True)
            driver = self._ask("Storage driver", proposal) if self._can_ask else None
        if driver:
            self._options += ["--storage-driver", driver]
        return driver or ""

    def _pause_tolerance_s(self, nodes: Sequence[NewNode]) -> int | None:
        """The tunable PauseTolerance, None if there was no reason to set it. Raises ClientError."""
        text = self._given.pause_tolerance
        is_decided = text is not None
        if text is None:
            if len(nodes) < 2:
                return None
            causes = pause_causes(next(filter(None, (interface_of(node.address) for node in nodes)), ""))
            for cause in causes:
                click.echo(f"note: {cause}", err=True)
            is_decided = bool(causes)
            text = self._ask(
                "Seconds that a host may be paused or cut off without a failover; a dead host's clients wait "
                f"as much longer (with virtual machines, bonds or power fencing: {PROPOSED_S})",
                str(PROPOSED_S if causes else 0),
            )
        try:
            found = read_tunable("PauseTolerance", plain_number("PauseTolerance", text))
        except Invalid as error:
            found = str(error)
        if isinstance(found, str):
            raise ClientError(f"cannot use pause tolerance '{text}': {found}")
        seconds = found[1]
        self._options += ["--pause-tolerance", str(seconds)]
        return seconds if seconds or is_decided else None

    def key(self) -> str:
        """The path of the key file; "" to use this host's key, or a new one."""
        key = self._given.key
        if key:
            self._options += ["--key", key]
        return key or ""

    def _several(self, given: tuple[str, ...], question: str, option: str) -> tuple[str, ...]:
        words = given or self._ask(question, NONE).replace(",", " ").split()
        for word in words:
            self._options += [option, word]
        return tuple(word for word in words if word != NONE)

    def _ask(self, question: str, proposal: str | None = None) -> str:
        """Prompt for a value. Raises ClientError if prompting is impossible and there is no default."""
        if not self._can_ask:
            if proposal is None:
                raise ClientError(f"cannot go on without an answer: {question}")
            return proposal
        self._session.clear_progress()
        self.has_asked = True
        answer: str = click.prompt(question, default=proposal, err=True)
        return answer.strip()

    @staticmethod
    def _public_interface(reports: Sequence[HostReport], private: set[str]) -> str | None:
        """An interface that all hosts have, if possible one without a private address."""
        names = [
            (any(str(one.ip) in private for one in each.networks()), each.name)
            for each in reports[0].interfaces
            if each.name != "lo"
            and all(each.name in [one.name for one in other.interfaces] for other in reports)
        ]
        return min(names, key=lambda pair: pair[0])[1] if names else None


def _resolved(word: str) -> str:
    """The address of a name, "" if it has none that other hosts can use."""
    if "=" in word:
        return ""
    try:
        found = socket.getaddrinfo(word, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return ""
    addresses = (str(each[4][0]) for each in found)
    return next((each for each in addresses if not ip_address(each).is_loopback), "")

# SPDX-License-Identifier: GPL-3.0-or-later
"""Gives a single server what `cluster init` gives the nodes of a cluster, when its second node is added.

A storage driver and a second path can be tried only with two hosts. A daemon reads both when it starts, as it
does its address, so the server restarts once for all three.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass, field

from ctdbpy.admin.bootstrap import second_addresses, setup
from ctdbpy.admin.bootstrap.plan import HostReport, InitAnswers, NewNode, driver_settings
from ctdbpy.config.parsing.values import QuorumSetting
from ctdbpy.config.schema.cluster_file import ClusterFile
from ctdbpy.config.schema.settings import Settings
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.config.yaml.text_edits import with_value
from ctdbpy.errors import ClientError
from ctdbpy.nas import move_journal
from ctdbpy.runtime.node import Node


@dataclass(slots=True)
class Growth:
    """A single server that gets its second node. Its methods raise ClientError, and write nothing.

    file: the server's, with the settings that it needs before that node joins. settings: as they are now.
    """

    file: ClusterFile
    settings: Settings
    new: NewNode
    notes: list[str] = field(default_factory=list)

    def require_ready(self, *, has_arbiter: bool) -> None:
        """Refuse before the restart, not after it."""
        prefix = f"cannot add {self.new.address}, nothing was changed"
        if move := move_journal.unfinished(Node.from_environment(os.environ)):
            raise ClientError(f"{prefix}: first finish 'ctdbctl move-files {move.arguments}'")
        if self._has_no_quorum and not has_arbiter:
            raise ClientError(
                f"{prefix}: nothing would prevent a split brain; name an arbiter with --arbiter, set a "
                "'cluster lock', or if a third node follows, run 'ctdbctl config set quorum majority'"
            )

    def add_storage_driver(self, chosen: str) -> None:
        """Set this driver. Without one, set that which works on both hosts, unless the file has one."""
        if self.settings.storage_driver and not chosen:
            return
        quorum = "none" if self.settings.quorum is QuorumSetting.NONE else ""
        answers = InitAnswers(quorum=quorum, storage_driver=chosen)
        answers, note = setup.add_storage_driver(self._hosts, answers, lambda _what: None)
        self._note(note)
        if answers.storage_driver and self._has_no_quorum:
            # A driver needs a quorum. The arbiter, which comes with the second node, gives the same one.
            self._set(("quorum",), QuorumSetting.MAJORITY.value)
        for option, text in driver_settings(answers.storage_driver):
            self._set(("settings", "cluster", option), text)

    def add_second_path(self, reports: Sequence[HostReport]) -> None:
        """Give the server its address in a further subnet, if that works between both hosts."""
        if self.file.nodes[0].second_address:
            return
        public = InitAnswers(tuple(each.address for each in self.file.addresses))
        answers, note = second_addresses.add_to_cluster(self._hosts, reports, public)
        self._note(note)
        if answers.second_addresses:
            self._set(("nodes", 0, "settings", "cluster", "second address"), answers.second_addresses[0])

    @property
    def _has_no_quorum(self) -> bool:
        """Whether two nodes would have none, although the administrator has not chosen that."""
        return (
            self.settings.quorum is QuorumSetting.AUTO and self.settings.quorum_for(2) is QuorumSetting.NONE
        )

    @property
    def _hosts(self) -> list[NewNode]:
        own = self.file.nodes[0]
        return [NewNode(own.address, own.name), self.new]

    def _note(self, text: str) -> None:
        if text:
            self.notes.append(text)

    def _set(self, keys: tuple[str | int, ...], value: str) -> None:
        self.file = read_cluster(with_value(self.file.text, keys, value, self.file.source), self.file.source)

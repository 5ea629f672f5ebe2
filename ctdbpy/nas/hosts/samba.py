# SPDX-License-Identifier: GPL-3.0-or-later
"""This node's Samba: the registry, smbd, the settings for handles, and the lines that make it clustered.

Each of Samba's tools takes about a tenth of a second to start, and seconds with thousands of shares. So the
results of `testparm` and `net conf list` are shared between the processes of a node while they are valid.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from typing import Final

from ctdbpy.errors import CheckError
from ctdbpy.nas import store
from ctdbpy.nas.access import connections, share_permissions
from ctdbpy.nas.access.model.smb import SmbShare
from ctdbpy.nas.core.ports import Sections, Unloadable, Unstorable
from ctdbpy.nas.core.value import SAMBA, WINBIND
from ctdbpy.nas.hosts import continuous, samba_daemons
from ctdbpy.nas.hosts.scripts import ScriptOptions
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.domain import winbind
from ctdbpy.servers.smb import (
    conf_files,
    configuration_cache,
    dcerpcd,
    open_ids,
    registry,
    setup,
    smbd,
    standalone,
    testparm,
)
from ctdbpy.servers.smb.installation import main_file
from ctdbpy.servers.smb.section_files import SectionFiles
from ctdbpy.servers.smb.share_lookup import ShareLookup
from ctdbpy.servers.smb.smb_conf import SambaConfiguration
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of


@dataclass(frozen=True, slots=True)
class _Listing:
    """The registry's sections, with the numbers that the cluster had before they were read.

    Each commit raises the sequence number. Only a recovery can bring another copy with the same one.
    """

    generation: int
    seqnum: int
    sections: dict[str, dict[str, str]]


_LISTING: Final = StateFile("nas/registry", _Listing)
_RELOADED: Final = StateFile("nas/reloaded", str)
_MIRRORED: Final = StateFile("nas/mirrored-passwords", int)


@dataclass(frozen=True, slots=True)
class ClusterRegistry:
    """The `ports.Registry` of the cluster. `net` lists it only after it has changed."""

    node: Node

    def read(self) -> Sections:
        """List the registry, unless an earlier process has listed this very state.

        A change by hand is a commit, too, so the stored listing hides no drift.
        """
        with store.connect(self.node) as connection:
            generation = connection.ask(Control.GETVNNMAP).generation
            seqnum = connection.try_ask(Control.GET_DB_SEQNUM, db_id_of("registry.tdb"))
        known = _LISTING.read(self.node)
        if known is not None and (known.generation, known.seqnum) == (generation, seqnum):
            return known.sections
        sections = {name: dict(section) for name, section in registry.read().items()}
        if seqnum:
            _LISTING.try_write(self.node, _Listing(generation, seqnum, sections))
        return sections

    def update(self, changes: Mapping[str, Mapping[str, str | None]]) -> None:
        """Write with `net`.

        Only a text that the registry cannot have refuses a share; other errors are retried.
        """
        try:
            registry.update_sections(changes)
        except registry.Rejected as error:
            raise Unstorable(str(error)) from None

    def delete(self, name: str) -> None:
        registry.delete_section(name)


@dataclass(frozen=True, slots=True)
class Smbd:
    """The `ports.Samba` of this node."""

    node: Node
    options: ScriptOptions

    def load(self) -> SambaConfiguration:
        """Run testparm, unless it has just run with the same files and registry."""
        try:
            return configuration_cache.current(self.node)
        except CheckError:
            # A timeout, or a failure that does not repeat, says nothing about the configuration.
            reason = testparm.why_unloadable()
            if reason:
                raise Unloadable(reason) from None
            raise

    def last_loaded(self) -> SambaConfiguration | None:
        return configuration_cache.load(self.node)

    def reload(
        self, stamp: str, *, closed: Sequence[str], restricted: Sequence[tuple[SmbShare, SmbShare]]
    ) -> None:
        """Tell smbd with smbcontrol. The stamp is stored last, so that a run that dies repeats the reload."""
        with self.options.loaded() as node:
            smbd.reload_shares(node, removed=list(closed))
            if restricted and smbd.is_running(node):
                with store.connect(node) as connection:
                    connections.disconnect_losers(connection, restricted)
        _RELOADED.write(self.node, stamp)

    def has_strict_readers(self, readers: Mapping[str, Sequence[str]]) -> bool:
        with store.connect(self.node) as connection:
            return not share_permissions.plan_denies(connection, readers)

    def set_strict_readers(self, readers: Mapping[str, Sequence[str]]) -> None:
        with store.connect(self.node) as connection:
            share_permissions.store_denies(share_permissions.plan_denies(connection, readers))

    def reloaded_stamp(self) -> str:
        return _RELOADED.read(self.node) or ""

    def disconnect_all(self) -> None:
        with self.options.loaded() as node:
            if smbd.is_running(node):
                setup.restart(node, start=True)

    def retire_sections(self, identities: Collection[str]) -> None:
        SectionFiles(main_file()).comment_out(identities)

    def update_placeholders(self) -> list[str]:
        """Most runs find that nothing differs, and need no lock."""
        files = SectionFiles(main_file())
        if not files.former_sections:
            return []
        lookup = ShareLookup(self.load(), files)
        names = lookup.placeholders()
        text = files.main.read_bytes()
        if conf_files.with_placeholders(text, names) == text:
            return []
        with store.locked(self.node):
            conf_files.set_placeholders(files.main, names)
        return list(lookup.repairs(names))


@dataclass(frozen=True, slots=True)
class SambaHandles:
    """The `ports.Handles` of this node."""

    options: ScriptOptions

    def check_continuous(self, share: str, *, is_on: bool, durable: bool) -> str:
        with self.options.loaded() as node:
            return continuous.check(node, share, is_on=is_on, durable=durable)

    def set_continuous(self, share: str, *, is_on: bool, durable: bool) -> tuple[str, bool]:
        with self.options.loaded() as node:
            return continuous.change(node, share, is_on=is_on, durable=durable)

    def missing_settings(self, configuration: SambaConfiguration, share: str, *, durable: bool) -> list[str]:
        return continuous.missing_settings(configuration, share, durable=durable)

    def check_local_open_ids(self) -> None:
        open_ids.require_possible(setup.read_configuration())

    def set_local_open_ids(self, *, is_on: bool) -> None:
        with self.options.loaded() as node:
            continuous.set_local_open_ids(node, is_on=is_on)


@dataclass(frozen=True, slots=True)
class SambaClustering:
    """The `ports.Clustering` of this node."""

    options: ScriptOptions

    def is_clustered(self) -> bool:
        return setup.read_configuration().value("global", "clustering") == "yes"

    def is_ours(self) -> bool:
        return setup.has_clustering_block()

    def add_lines(self, netbios_name: str, *, registry_globals: bool) -> bool:
        """Edit smb.conf.

        That is refused for a Samba whose domain or registry the cluster has not imported.
        """
        is_imported = standalone.was_imported(self.options.node)
        return setup.configure_node(
            netbios_name=netbios_name, registry_globals=registry_globals, is_imported=is_imported
        )

    def remove_lines(self) -> bool:
        return setup.revert_node()

    def runs_standalone(self) -> bool:
        with self.options.loaded() as node:
            return smbd.is_standalone(node)

    def runs_winbind(self) -> bool:
        with self.options.loaded() as node:
            return winbind.is_running(node)

    def end_standalone(self) -> None:
        with self.options.loaded() as node:
            _stop_rpc_helpers(node)
            setup.restart(node, start=node.is_enabled(SAMBA))

    def start_standalone(self, *, with_winbind: bool) -> None:
        with self.options.loaded() as node:
            samba_daemons.start(node, [WINBIND] if with_winbind else [])

    def take_over(self, netbios_name: str, *, with_winbind: bool) -> None:
        """Stop Samba, copy its databases into the cluster's, and edit smb.conf.

        The daemons have to be stopped first, or a password that changes meanwhile would be lost.
        """
        with self.options.loaded() as node:
            with ExitStack() as undo, store.connect(node) as connection:
                setup.restart(node, start=False)
                if not node.is_starting:
                    undo.callback(self.start_standalone, with_winbind=with_winbind)
                if with_winbind:
                    winbind.stop(node)
                _stop_rpc_helpers(node)
                standalone.import_databases(node, connection, setup.read_configuration())
                setup.configure_node(netbios_name=netbios_name, is_imported=True)
                undo.pop_all()
            # A script that this change enables starts its daemon then.
            if node.is_enabled(WINBIND):
                winbind.restart(node)
            if node.is_enabled(SAMBA):
                setup.restart(node, start=True)

    def mirror_passwords(self) -> None:
        node = self.options.node
        if not standalone.was_imported(node):
            return
        with store.connect(node) as connection:
            seqnum = connection.try_ask(Control.GET_DB_SEQNUM, db_id_of(standalone.PASSWORDS))
            if seqnum and seqnum != _MIRRORED.read(node):
                standalone.mirror_passwords(connection, configuration_cache.current(node))
                _MIRRORED.write(node, seqnum)

    def export_databases(self) -> None:
        with self.options.loaded() as node, store.connect(node) as connection:
            read = partial(standalone.fetch_database, connection)
            standalone.export_databases(node, read, setup.read_configuration())

    def make_standalone(self) -> None:
        setup.make_standalone()


def _stop_rpc_helpers(node: Node) -> None:
    """Stop the RPC servers that a stand-alone smbd has started. Without systemd they would outlive it.

    They keep the host's own databases open, and would list no shares for the clustered smbd.
    """
    if setup.read_configuration().value("global", "rpc start on demand helpers") == "yes":
        dcerpcd.stop(node)

# SPDX-License-Identifier: GPL-3.0-or-later
"""This node's Samba: the registry, smbd, the settings for handles, and the lines that make it clustered.

Each of Samba's tools takes about a tenth of a second to start, and seconds with thousands of shares. So the
results of `testparm` and `net conf list` are shared between the processes of a node while they are valid.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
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
from ctdbpy.runtime.event import ScriptEvent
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

    event: ScriptEvent

    def read(self) -> Sections:
        """List the registry, unless an earlier process has listed this very state.

        A change by hand is a commit, too, so the stored listing hides no drift.
        """
        with store.connect(self.event) as connection:
            generation = connection.ask(Control.GETVNNMAP).generation
            seqnum = connection.try_ask(Control.GET_DB_SEQNUM, db_id_of("registry.tdb"))
        known = _LISTING.read(self.event)
        if known is not None and (known.generation, known.seqnum) == (generation, seqnum):
            return known.sections
        sections = {name: dict(section) for name, section in registry.read().items()}
        if seqnum:
            _LISTING.try_write(self.event, _Listing(generation, seqnum, sections))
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

    event: ScriptEvent
    options: ScriptOptions

    def load(self) -> SambaConfiguration:
        """Run testparm, unless it has just run with the same files and registry."""
        try:
            return configuration_cache.current(self.event)
        except CheckError:
            # A timeout, or a failure that does not repeat, says nothing about the configuration.
            reason = testparm.why_unloadable()
            if reason:
                raise Unloadable(reason) from None
            raise

    def last_loaded(self) -> SambaConfiguration | None:
        return configuration_cache.load(self.event)

    def reload(
        self, stamp: str, *, closed: Sequence[str], restricted: Sequence[tuple[SmbShare, SmbShare]]
    ) -> None:
        """Tell smbd with smbcontrol. The stamp is stored last, so that a run that dies repeats the reload."""
        with self.options.loaded() as event:
            smbd.reload_shares(event, removed=list(closed))
            if restricted and smbd.is_running(event):
                with store.connect(event) as connection:
                    connections.disconnect_losers(connection, restricted)
        _RELOADED.write(self.event, stamp)

    def has_strict_readers(self, readers: Mapping[str, Sequence[str]]) -> bool:
        with store.connect(self.event) as connection:
            return not share_permissions.plan_denies(connection, readers)

    def set_strict_readers(self, readers: Mapping[str, Sequence[str]]) -> None:
        with store.connect(self.event) as connection:
            share_permissions.store_denies(share_permissions.plan_denies(connection, readers))

    def reloaded_stamp(self) -> str:
        return _RELOADED.read(self.event) or ""

    def disconnect_all(self) -> None:
        with self.options.loaded() as event:
            if smbd.is_running(event):
                setup.restart.function(event, start=True)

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
        with store.locked(self.event):
            conf_files.set_placeholders(files.main, names)
        return list(lookup.repairs(names))


@dataclass(frozen=True, slots=True)
class SambaHandles:
    """The `ports.Handles` of this node."""

    options: ScriptOptions

    def check_continuous(self, share: str, *, is_on: bool, durable: bool) -> str:
        with self.options.loaded() as event:
            return continuous.check(event, share, is_on=is_on, durable=durable)

    def set_continuous(self, share: str, *, is_on: bool, durable: bool) -> tuple[str, bool]:
        with self.options.loaded() as event:
            return continuous.change(event, share, is_on=is_on, durable=durable)

    def missing_settings(self, configuration: SambaConfiguration, share: str, *, durable: bool) -> list[str]:
        return continuous.missing_settings(configuration, share, durable=durable)

    def check_local_open_ids(self) -> None:
        open_ids.require_possible(setup.read_configuration())

    def set_local_open_ids(self, *, is_on: bool) -> None:
        with self.options.loaded() as event:
            continuous.set_local_open_ids(event, is_on=is_on)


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
        is_imported = standalone.was_imported(self.options.event)
        return setup.configure_node(
            netbios_name=netbios_name, registry_globals=registry_globals, is_imported=is_imported
        )

    def remove_lines(self) -> bool:
        return setup.revert_node()

    def runs_standalone(self) -> bool:
        with self.options.loaded() as event:
            return smbd.is_standalone(event)

    def runs_winbind(self) -> bool:
        with self.options.loaded() as event:
            return winbind.is_running(event)

    def end_standalone(self) -> None:
        with self.options.loaded() as event:
            _stop_rpc_helpers(event)
            setup.restart.function(event, start=event.is_enabled(SAMBA))

    def start_standalone(self, *, with_winbind: bool) -> None:
        with self.options.loaded() as event:
            samba_daemons.start(event, [WINBIND] if with_winbind else [])

    def take_over(self, netbios_name: str, *, with_winbind: bool) -> None:
        """Stop Samba, copy its databases into the cluster's, and edit smb.conf.

        The daemons have to be stopped first, or a password that changes meanwhile would be lost.
        """
        with self.options.loaded() as event:
            with ExitStack() as undo, store.connect(event) as connection:
                setup.restart.function(event, start=False)
                if event.name != "startup":
                    undo.callback(self.start_standalone, with_winbind=with_winbind)
                if with_winbind:
                    winbind.run(replace(event, name="shutdown"))
                _stop_rpc_helpers(event)
                standalone.import_databases(event, connection, setup.read_configuration())
                setup.configure_node(netbios_name=netbios_name, is_imported=True)
                undo.pop_all()
            # A script that this change enables starts its daemon then.
            if event.is_enabled(WINBIND):
                winbind.run(replace(event, name="startup"))
            if event.is_enabled(SAMBA):
                setup.restart.function(event, start=True)

    def mirror_passwords(self) -> None:
        event = self.options.event
        if not standalone.was_imported(event):
            return
        with store.connect(event) as connection:
            seqnum = connection.try_ask(Control.GET_DB_SEQNUM, db_id_of(standalone.PASSWORDS))
            if seqnum and seqnum != _MIRRORED.read(event):
                standalone.mirror_passwords(connection, configuration_cache.current(event))
                _MIRRORED.write(event, seqnum)

    def export_databases(self) -> None:
        with self.options.loaded() as event, store.connect(event) as connection:
            read = partial(standalone.fetch_database, connection)
            standalone.export_databases(event, read, setup.read_configuration())

    def make_standalone(self) -> None:
        setup.make_standalone()


def _stop_rpc_helpers(event: ScriptEvent) -> None:
    """Stop the RPC servers that a stand-alone smbd has started. Without systemd they would outlive it.

    They keep the host's own databases open, and would list no shares for the clustered smbd.
    """
    if setup.read_configuration().value("global", "rpc start on demand helpers") == "yes":
        dcerpcd.run(replace(event, name="shutdown"))

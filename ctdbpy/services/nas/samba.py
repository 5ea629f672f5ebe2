# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes this node's Samba follow the document: smb.conf and smbd, and the order of all its changes."""

from __future__ import annotations

import shutil
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

from ctdbpy.services.domain import winbind
from ctdbpy.services.nas import adoption, continuous, entries, samba_daemons, services, shares, store
from ctdbpy.services.nas.document import Phase
from ctdbpy.services.nas.entries import SAMBA, WINBIND, Continuous, LocalOpenIds, SambaSetup
from ctdbpy.services.nas.run import Run
from ctdbpy.services.runtime import script_setup
from ctdbpy.services.smb import configuration_cache, dcerpcd, password_sync, registry, setup, smbd, standalone

#: What `_set_up` has changed.
_FILE, _FILE_AND_SERVER = "smb.conf", "smb.conf and smbd"
_WITH_WINBIND = "smb.conf, smbd and winbindd"


def configure(run: Run) -> None:
    """What has to be in place before the servers start."""
    if not shutil.which("smbd"):
        return
    for value in run.due(SambaSetup):
        if value.is_on:
            run.apply(value, partial(_set_up, run))
    # Durable handles need shared open ids, so these come back before the shares, and go after them.
    _follow_open_ids(run, is_on=False)
    if not run.is_starting:
        shares.write_registry(run)
        _allow_password_changes(run)
    adoption.retire_sections(run)
    if run.due(Continuous) or run.gone(Continuous):
        _follow_continuous(run)
    _follow_open_ids(run, is_on=True)


def finish(run: Run) -> None:
    """What has to follow the start or the end of the servers."""
    if not shutil.which("smbd"):
        return
    for value in run.due(SambaSetup):
        if not value.is_on:
            run.apply(value, partial(_undo_setup, run))
    for value in run.gone(SambaSetup):
        if changed := run.to_revert(value):
            with shares.locked(run.event):
                setup.revert_node()
            _start_again(run, changed)
        run.record(value)
    if not run.is_starting:
        shares.reload(run)


def _set_up(run: Run, value: SambaSetup) -> str:
    event = run.event
    if services.was_set_up_earlier(run, value) or services.is_skipped(event, SAMBA):
        return ""
    entry = run.document.entries[entries.key_of(value)]
    was_on = entry.phase != Phase.PROPOSED or (entry.good is not None and entry.good.get("is_on", True))
    if value.imports and not was_on and not _is_clustered():
        return _take_over(run, value)
    with shares.locked(event):
        if run.to_revert(value):
            setup.revert_node()
        is_changed = setup.configure_node(
            netbios_name=value.netbios_name,
            registry_globals=value.registry_globals,
            is_imported=standalone.was_imported(event),
        )
    if not run.is_starting and smbd.is_standalone(event):
        run.record(value, _FILE_AND_SERVER)
        setup.restart.function(event, start=event.is_enabled(SAMBA))
        return _FILE_AND_SERVER
    return _FILE if is_changed else ""


def _take_over(run: Run, value: SambaSetup) -> str:
    """Make a stand-alone Samba clustered, with its databases. Its event scripts start it again."""
    event = run.event
    changed = _WITH_WINBIND if winbind.is_running(event) else _FILE_AND_SERVER
    with ExitStack() as undo, store.connect(event) as connection:
        setup.restart.function(event, start=False)
        undo.callback(_start_again, run, changed)
        if changed == _WITH_WINBIND:
            winbind.run(replace(event, name="shutdown"))
        standalone.import_databases(event, connection, setup.read_configuration())
        setup.configure_node(netbios_name=value.netbios_name, is_imported=True)
        undo.pop_all()
    if event.is_enabled(WINBIND):
        winbind.run(replace(event, name="startup"))
    if event.is_enabled(SAMBA):
        setup.restart.function(event, start=True)
    return changed


def _is_clustered() -> bool:
    return setup.read_configuration().value("global", "clustering") == "yes"


def _undo_setup(run: Run, value: SambaSetup) -> str:
    event, rolled_back = run.event, run.to_revert(value)
    if gives_back := value.imports and _is_clustered():
        with ExitStack() as undo, store.connect(event) as connection:
            for script in filter(event.is_enabled, (SAMBA, WINBIND)):
                script_setup.disable.function(event, script=script)
                undo.callback(services.enable, run, script)
            read = partial(standalone.fetch_database, connection)
            standalone.export_databases(event, read, setup.read_configuration())
            undo.pop_all()
    with shares.locked(event):
        if gives_back:
            setup.make_standalone()
        while setup.revert_node():
            pass
    if not _is_clustered():
        script_setup.disable.function(event, script=SAMBA)
    _start_again(run, rolled_back)
    return ""


def _start_again(run: Run, changed: str) -> None:
    """Start the daemons that a set-up has stopped before it was rolled back."""
    if changed in (_WITH_WINBIND, _FILE_AND_SERVER) and not run.is_starting:
        # Not by 50.samba, whose conditions may be the reason for the rollback.
        samba_daemons.start(run.event, [WINBIND] if changed == _WITH_WINBIND else [])


def _allow_password_changes(run: Run) -> None:
    """See `password_sync`. A value that the administrator has put into the registry stays."""
    if run.due(SambaSetup) or not run.document.is_on(SambaSetup()) or not setup.has_clustering_block():
        return
    cached = configuration_cache.load(run.event)
    if not password_sync.blocks_changes(cached or shares.last_configuration(run.event)):
        return
    with shares.locked(run.event):
        if password_sync.PARAMETER not in registry.read()["global"]:
            registry.set_parameter("global", password_sync.PARAMETER, "no")


def _follow_continuous(run: Run) -> None:
    def change(value: Continuous) -> str:
        with shares.locked(run.event):
            kind, is_changed = continuous.change(run.event, value.share, is_on=value.is_on)
        if value.is_on and kind == continuous.PERSISTENT_KIND:
            services.enable(run, dcerpcd.SCRIPT)
        return kind if is_changed else ""

    for value in run.due(Continuous):
        run.apply(value, change)
    for value in run.gone(Continuous):
        if value.is_on and run.to_revert(value):
            with run.refusing(value):  # Its share may have failed, too.
                change(Continuous(value.share, is_on=False))
        run.record(value)


def _follow_open_ids(run: Run, *, is_on: bool) -> None:
    def change(value: LocalOpenIds) -> str:
        with shares.locked(run.event):
            continuous.set_local_open_ids(run.event, is_on=value.is_on)
        return _FILE_AND_SERVER

    for value in run.due(LocalOpenIds):
        if value.is_on == is_on:
            run.apply(value, change)
    for value in () if is_on else run.gone(LocalOpenIds):
        if value.is_on:
            with run.refusing(value):
                change(LocalOpenIds(is_on=False))
        run.record(value)

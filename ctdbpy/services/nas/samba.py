# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes this node's Samba follow the document: smb.conf, the registry, and smbd."""

from __future__ import annotations

import shutil
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.quorum import profiles_of
from ctdbpy.client.transactions import ClusterMutex
from ctdbpy.conditions import codes
from ctdbpy.errors import CheckError
from ctdbpy.services.nas import entries, services, store
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import SAMBA, Continuous, LocalOpenIds, SambaSetup, Share
from ctdbpy.services.nas.registry_shares import RegistryShares, describe_drift
from ctdbpy.services.nas.run import Run
from ctdbpy.services.runtime import script_setup, state
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import continuous, dcerpcd, registry, setup, smbd
from ctdbpy.services.smb.smb_conf import MANAGED, MODULES, ConfigurationCache, SambaConfiguration
from ctdbpy.services.storage import quotas
from ctdbpy.wire.controls import Control
from ctdbpy.wire.profiles import DESIRED_STATE

#: Another node may be storing thousands of shares.
_LOCK_TIMEOUT_S: Final = 600.0
#: So many shares that were changed by hand get a condition of their own.
_REPORTED_MAX: Final = 5
#: What `_set_up` has changed.
_FILE, _FILE_AND_SERVER = "smb.conf", "smb.conf and smbd"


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
        _write_registry(run)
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
            with _locked(run.event):
                setup.revert_node()
            if changed == _FILE_AND_SERVER and not run.is_starting:
                setup.restart.function(run.event, start=True)
        run.record(value)
    if not run.is_starting:
        _reload(run)


def last_configuration(event: ScriptEvent) -> SambaConfiguration:
    """Samba's configuration, or its last one that loaded: a share that breaks it has to be removable."""
    cache = ConfigurationCache(event.state_dir("samba"))
    try:
        return cache.run_testparm()
    except CheckError:
        return cache.load() or setup.read_configuration()


def read_registry(document: Document, configuration: SambaConfiguration) -> RegistryShares:
    """The registry as it is now. Raises ServiceError."""
    return RegistryShares(document, registry.read(), configuration.sections["global"])


def take_over(
    event: ScriptEvent,
    configuration: SambaConfiguration,
    whole: Collection[str] = (),
    further: Collection[str] = (),
) -> None:
    """Add the shares and options of older releases to the document. Nothing changes for clients.

    whole: the keys of shares whose drift is kept. further: of those whose added parameters are.
    That waits until all nodes are upgraded, because an older release changes only the registry.
    """
    with store.connect(event) as connection:
        profiles = profiles_of(connection)
        for pnn in connected(Cluster(connection).nodes()):
            if pnn not in profiles or DESIRED_STATE not in profiles[pnn].features:
                return
    with _locked(event):
        sections = registry.read()
        with store.transaction(event) as document:
            shares = RegistryShares(document, sections, configuration.sections["global"])
            document.adopt(shares.unknown())
            document.amend(shares.with_options(further))
            drifted = {
                key: document.value(key) for key, names in shares.drift().items() if names and key in whole
            }
            document.amend({key: shares.as_served(e) for key, e in drifted.items() if isinstance(e, Share)})


def has_older_shares(configuration: SambaConfiguration, document: Document) -> bool:
    """Whether there may be something to take over."""
    return any(each.options is None for each in document.values(Share)) or any(
        section.get(MANAGED) == "yes" and entries.key_of(Share(name, "")) not in document.entries
        for name, section in configuration.sections.items()
    )


@contextmanager
def _locked(event: ScriptEvent) -> Iterator[None]:
    """One node at a time changes Samba's configuration: they share the registry, and perhaps smb.conf."""
    with (
        store.connect(event) as connection,
        ClusterMutex(connection, "ctdbpy_samba", limit_s=_LOCK_TIMEOUT_S),
    ):
        yield


def _configuration(run: Run) -> SambaConfiguration:
    return ConfigurationCache(run.event.state_dir("samba")).run_testparm()


# -- smb.conf ------------------------------------------------------------------------------------


def _set_up(run: Run, value: SambaSetup) -> str:
    event = run.event
    if services.was_set_up_earlier(run, value) or services.is_skipped(event, SAMBA):
        return ""
    with _locked(event):
        if run.to_revert(value):
            setup.revert_node()
        is_changed = setup.configure_node(
            netbios_name=value.netbios_name, registry_globals=value.registry_globals
        )
    if not run.is_starting and smbd.is_standalone(event):
        run.record(value, _FILE_AND_SERVER)
        setup.restart.function(event, start=event.is_enabled(SAMBA))
        return _FILE_AND_SERVER
    return _FILE if is_changed else ""


def _undo_setup(run: Run, _value: SambaSetup) -> str:
    with _locked(run.event):
        while setup.revert_node():
            pass
    if setup.read_configuration().value("global", "clustering") != "yes":
        script_setup.disable.function(run.event, script=SAMBA)
    return ""


def _follow_continuous(run: Run) -> None:
    def change(value: Continuous) -> str:
        with _locked(run.event):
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
        with _locked(run.event):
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


# -- the registry --------------------------------------------------------------------------------


def _write_registry(run: Run) -> None:
    if not (run.document.keys(Share) or run.document.is_on(SambaSetup()) or run.event.is_enabled(SAMBA)):
        return
    configuration = last_configuration(run.event)
    if has_older_shares(configuration, run.document):
        take_over(run.event, configuration)
    if not run.document.keys(Share):
        return
    with store.connect(run.event) as connection:
        is_leader = connection.try_ask(Control.GET_LEADER) == connection.pnn
    with _locked(run.event):
        # Another node may have written a newer revision than this run began with.
        document = store.read(run.event).prepared()
        shares = read_registry(document, configuration)
        plan = shares.plan(is_leader=is_leader)
        for name in plan.deletions:
            registry.delete_section(name)
        registry.update_sections(plan.updates)
        if plan.updates:
            shares = read_registry(document, configuration)
            for name, left in shares.plan(is_leader=is_leader).updates.items():
                plan.refused[entries.key_of(Share(name, ""))] = (
                    f"Samba has not stored {min(left)!r} as it was given"
                )
    run.refused |= plan.refused
    for key, names in sorted(shares.drift().items())[:_REPORTED_MAX]:
        if isinstance(share := document.value(key), Share):
            run.conditions.append(
                codes.SHARE_CHANGED_BY_HAND(share=share.name, how=describe_drift(share, names))
            )


def _reload(run: Run) -> None:
    """Have smbd use the shares, and disconnect the clients of removed ones."""
    due, gone = run.due(Share), run.gone(Share)
    if not (run.document.keys(Share) or gone or run.document.is_on(SambaSetup())):
        return
    configuration = _configuration(run)
    if (
        run.document.is_on(SambaSetup())
        and not run.due(SambaSetup)
        and not services.is_skipped(run.event, SAMBA)
    ):
        for name in ("clustering", "registry shares"):
            if configuration.value("global", name) != "yes":
                run.conditions.append(codes.SAMBA_NOT_SET_UP(parameter=name))
                break
    # These parameters can change without their share's entry.
    derived_file = run.event.state_dir("nas") / "derived"
    derived = [
        sorted({each.get(MODULES, "") for each in configuration.sections.values()}),
        sorted(name for name, each in configuration.sections.items() if "oplocks" in each),
    ]
    if due or gone or derived != state.read(derived_file):
        served = set(map(entries.canonical, configuration.sections))
        smbd.reload_shares(run.event, removed=[each.name for each in gone if each.identity not in served])
        state.write(derived_file, derived)
    for value in gone:
        run.record(value)
    for value in due:
        with run.refusing(value):
            _store_quota(run, value)
            run.record(value)


def _store_quota(run: Run, share: Share) -> None:
    """A quota that was set by hand stays, unless the share has or had one."""
    old = run.last_applied(share) or Share("", "")
    if (share.quota or old.quota) and (share.quota, share.path) != (old.quota, old.path):
        with _locked(run.event):  # glusterd takes one command at a time.
            quotas.store(share.path, share.quota)

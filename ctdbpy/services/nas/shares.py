# SPDX-License-Identifier: GPL-3.0-or-later
"""Shares: what they need, and how this node's Samba gets them. `registry_shares` renders them."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Final

from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.quorum import profiles_of
from ctdbpy.client.transactions import ClusterMutex
from ctdbpy.conditions import codes
from ctdbpy.errors import CheckError, ServiceError
from ctdbpy.services.nas import continuous, entries, services, share_lists, store
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import SAMBA, Continuous, Export, SambaSetup, Share
from ctdbpy.services.nas.needs import Needs
from ctdbpy.services.nas.registry_shares import DERIVED, RegistryShares, describe_drift
from ctdbpy.services.nas.run import Run
from ctdbpy.services.runtime import state
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import configuration_cache, registry, setup, smbd
from ctdbpy.services.smb.smb_conf import MANAGED, MODULES, SambaConfiguration, programs_of, split_list
from ctdbpy.services.storage import direct_directory, quotas
from ctdbpy.services.storage.cephfs_sessions import Sessions
from ctdbpy.wire.controls import Control
from ctdbpy.wire.profiles import DESIRED_STATE

#: Another node may be storing thousands of shares.
_LOCK_TIMEOUT_S: Final = 600.0
#: So many shares that were changed by hand get a condition of their own.
_REPORTED_MAX: Final = 5


def needs(share: Share) -> Needs:
    return Needs(directories=entries.paths_of(share), files=programs_of((share.options or {}).items()))


def write_registry(run: Run) -> None:
    """Store the shares, read them back, and report their drift."""
    if run.is_fallback:
        return  # The registry is the cluster's, and may be newer.
    if not (run.document.keys(Share) or run.document.is_on(SambaSetup()) or run.event.is_enabled(SAMBA)):
        return
    configuration = last_configuration(run.event)
    if has_older_shares(configuration, run.document):
        take_over(run.event, configuration)
    if not run.document.keys(Share):
        return
    with store.connect(run.event) as connection:
        is_leader = connection.try_ask(Control.GET_LEADER) == connection.pnn
    with locked(run.event):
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


def reload(run: Run) -> None:
    """Have smbd use the shares, and disconnect the clients of removed ones."""
    due, gone = run.due(Share), run.gone(Share)
    if not (run.document.keys(Share) or gone or run.document.is_on(SambaSetup())):
        return
    configuration = configuration_cache.read_now(run.event)
    if (
        run.document.is_on(SambaSetup())
        and not run.due(SambaSetup)
        and not services.is_skipped(run.event, SAMBA)
    ):
        for name in ("clustering", "registry shares"):
            if configuration.value("global", name) != "yes":
                run.conditions.append(codes.SAMBA_NOT_SET_UP(parameter=name))
                break
    for each in set(run.document.values(Continuous)).difference(run.due(Continuous)):
        is_served = each.is_on and each.share in configuration.sections
        if is_served and (missing := continuous.missing_settings(configuration, each.share)):
            run.conditions.append(codes.SHARE_NOT_CONTINUOUS(share=each.share, settings=", ".join(missing)))
    if any(map(run.document.is_changing_file_ids, due)) and smbd.is_running(run.event):
        # A connection keeps its file ids, and only a restart proves that all have ended.
        setup.restart.function(run.event, start=True)
    # These parameters can change without their share's entry.
    derived_file = run.event.state_dir("nas") / "derived"
    derived = [
        sorted({each.get(MODULES, "") for each in configuration.sections.values()}),
        *(sorted(name for name, each in configuration.sections.items() if key in each) for key in DERIVED),
    ]
    served = set(map(entries.canonical, configuration.sections))
    if due or gone or derived != state.read(derived_file):
        pairs = [(old, each) for each in due if (old := run.last_applied(each))]
        closed = [each for each in gone if each.identity not in served]
        closed += [new for old, new in pairs if _needs_new_connections(old, new)]
        smbd.reload_shares(
            run.event,
            removed=[each.name for each in closed],
            restricted=[new.name for old, new in pairs if share_lists.may_take_access(old, new)],
        )
        state.write(derived_file, derived)
    for value in gone:
        with run.refusing(value):
            _store_quota(run, value, configuration)
            run.record(value)
    for value in due:
        with run.refusing(value):
            if value.identity not in served and configuration.value("global", "registry shares") == "yes":
                raise ServiceError("Samba does not load it; see 'testparm'")
            _store_quota(run, value, configuration)
            run.record(value)


def last_configuration(event: ScriptEvent) -> SambaConfiguration:
    """Samba's configuration, or its last one that loaded: a share that breaks it has to be removable."""
    try:
        return configuration_cache.read_now(event)
    except CheckError:
        return configuration_cache.load(event) or setup.read_configuration()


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
    with locked(event):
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
def locked(event: ScriptEvent) -> Iterator[None]:
    """One node at a time changes Samba's configuration: they share the registry, and perhaps smb.conf."""
    with (
        store.connect(event) as connection,
        ClusterMutex(connection, "ctdbpy_samba", limit_s=_LOCK_TIMEOUT_S),
    ):
        yield


def changed_quota(run: Run, value: Share | Export) -> int | None:
    """The quota to give an entry's directory: the least of all that serve it.

    None if the entry does not change it, so that one that was set by hand stays.
    """
    old, directory = run.last_applied(value) or Share("", ""), entries.directory_key(value)
    if run.document.find(value) is None:
        # A directory that nothing serves any more stays as it is.
        is_served = old.quota and directory in map(entries.directory_key, run.document.with_directories())
        return run.quotas.get(directory, 0) if is_served else None
    if not (value.quota or old.quota) or (value.quota, directory) == (old.quota, entries.directory_key(old)):
        return None
    return run.quotas.get(directory, 0)


def store_mounted_quota(run: Run, path: str, quota: int) -> None:
    with locked(run.event):  # glusterd takes one command at a time.
        quotas.store(path, quota)


def _store_quota(run: Run, share: Share, configuration: SambaConfiguration) -> None:
    if (quota := changed_quota(run, share)) is None:
        return
    if location := share.location(configuration.sections["global"]):
        with Sessions() as sessions:
            direct_directory.store_quota(sessions, location, quota)
    else:
        store_mounted_quota(run, share.path, quota)


def _needs_new_connections(old: Share, new: Share) -> bool:
    """A connection keeps its directory and its root rights, and stays if the share is closed to it."""
    before, after = ({(name, text.lower()) for name, text in (e.options or {}).items()} for e in (old, new))
    had_admins, has_admins = ({*split_list(dict(each).get("admin users", ""))} for each in (before, after))
    is_closed = ("guest ok", "yes") in before - after or ("available", "no") in after - before
    return old.path != new.path or is_closed or bool(had_admins - has_admins)

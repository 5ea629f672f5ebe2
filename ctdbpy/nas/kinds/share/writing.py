# SPDX-License-Identifier: GPL-3.0-or-later
"""Writes the shares to Samba's registry, and keeps Samba's configuration loadable.

All nodes share the registry, and one section that Samba rejects stops all shares on all nodes. So a node
that writes a share has Samba load the configuration before it lets go of the cluster's lock. If Samba rejects
it, the node first refuses the share in the document, and then writes the rollback.

That way back needs only the document and the registry: neither a configuration that loads, nor the memory of
the node that has written. So any node can take it after a crash.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.nas.core.ports import Host, Registry, Unloadable, Unstorable
from ctdbpy.nas.core.run import Run
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.core.value import SAMBA
from ctdbpy.nas.kinds.samba_setup import SambaSetup
from ctdbpy.nas.kinds.share.model import Share
from ctdbpy.nas.kinds.share.registry import RegistryPlan, RegistryShares, describe_drift
from ctdbpy.servers.smb.smb_conf import MANAGED, SambaConfiguration
from ctdbpy.wire.profiles import DESIRED_STATE, WRITE_THROUGH_DEFAULT

#: Samba takes seconds to load thousands of shares. So a larger change is tried in this many parts, and
#: a bad share takes the others of its part with it.
_TRIALS_MAX: Final = 8
#: So many shares get a condition of their own.
_REPORTED_MAX: Final = 5


def ensure_loadable(run: Run) -> None:
    """If Samba rejects its configuration while shares are changing, take those changes back.

    Raises Unloadable if that does not help.
    """
    host = run.host
    if not run.document.under_way(Share) or not _why_unloadable(host):
        return
    with host.cluster.locked():
        # A rollback or a removal that was cut short may be all that is missing.
        _write_final(host)
        reason = _why_unloadable(host)
        if reason:
            document = host.cluster.read().prepared()
            _roll_back(run, document, document.under_way(Share), reason)


def write_registry(run: Run) -> None:
    """Store the shares, read them back, and report their drift."""
    host = run.host
    if not (run.document.keys(Share) or run.document.is_on(SambaSetup()) or host.scripts.is_enabled(SAMBA)):
        return
    configuration = host.samba.load()
    if has_older_shares(configuration, run.document):
        take_over(host, configuration)
    if not run.document.keys(Share):
        return
    _apply_cluster_defaults(run)

    # Most runs find that nothing differs, or that another node has written it. They need no lock.
    is_leader = host.cluster.is_leader()
    shares = observe(host, configuration)
    if not shares.plan(is_leader=is_leader).is_empty:
        with host.cluster.locked():
            shares = _write(run, configuration, is_leader=is_leader)
    for key, names in sorted(shares.drift().items())[:_REPORTED_MAX]:
        share = shares.document.at(Share, key)
        assert share is not None
        run.conditions.append(codes.SHARE_CHANGED_BY_HAND(share=share.name, how=describe_drift(share, names)))


def observe(host: Host, configuration: SambaConfiguration) -> RegistryShares:
    """The registry beside the document as it is now, which may be newer than that of the run."""
    # In this order, the registry has no change that the document lacks, and that would look like drift.
    sections = host.registry.read()
    return RegistryShares(host.cluster.read().prepared(), sections, configuration.sections["global"])


def carry_out(registry: Registry, plan: RegistryPlan) -> None:
    """Make all changes of a plan."""
    for name in plan.deletions:
        registry.delete(name)
    if plan.updates:
        registry.update(plan.updates)


def has_older_shares(configuration: SambaConfiguration, document: DesiredState) -> bool:
    """Whether there may be something to take over."""
    for name, section in configuration.sections.items():
        if section.get(MANAGED) == "yes" and Share.key_for(name) not in document.entries:
            return True
    return any(share.options is None for share in document.values(Share))


def take_over(
    host: Host, configuration: SambaConfiguration, whole: Collection[str] = (), further: Collection[str] = ()
) -> None:
    """Add the shares and options of older releases to the document. Nothing changes for clients.

    That waits until all nodes are upgraded, because an older release changes only the registry.

    Args:
        whole: The keys of shares whose drift is kept.
        further: The keys of shares whose added parameters are kept.
    """
    if host.cluster.has_nodes_without(DESIRED_STATE):
        return
    with host.cluster.locked():
        sections = host.registry.read()
        with host.cluster.transaction() as document:
            shares = RegistryShares(document, sections, configuration.sections["global"])
            document.adopt(shares.unknown())
            document.amend(shares.with_options(further))
            document.amend(shares.with_drift(whole))


def _apply_cluster_defaults(run: Run) -> None:
    """Have the shares write through that were added on a single server, or by release 0.5.

    That waits until all nodes are upgraded, because 0.5 cannot store the choice not to.
    """
    host = run.host
    if all(each.with_cluster_defaults() == each for each in run.document.values(Share)):
        return
    if not host.cluster.has_other_nodes() or host.cluster.has_nodes_without(WRITE_THROUGH_DEFAULT):
        return
    update_settled(host, Share.with_cluster_defaults)


def update_settled(host: Host, update: Callable[[Share], Share]) -> None:
    """Change shares without a command. See `RegistryShares.updated`."""
    configuration = host.samba.load()
    if not observe(host, configuration).updated(update):
        return
    with host.cluster.locked():
        sections = host.registry.read()
        with host.cluster.transaction() as document:
            shares = RegistryShares(document, sections, configuration.sections["global"])
            document.adopt(shares.updated(update))


def _write(run: Run, configuration: SambaConfiguration, *, is_leader: bool) -> RegistryShares:
    """Under the cluster's lock, write what still differs. Returns the registry as it is afterwards."""
    host = run.host
    shares = observe(host, configuration)
    document = shares.document
    plan = shares.plan(is_leader=is_leader)
    trials = plan.take_updates(document.proposed())
    carry_out(host.registry, plan)

    names = list(trials)
    part_size = max(1, math.ceil(len(names) / _TRIALS_MAX))
    for start in range(0, len(names), part_size):
        _try_shares(run, document, {name: trials[name] for name in names[start : start + part_size]})

    written = {*plan.updates, *trials}
    shares = observe(host, configuration)
    for name, left in shares.plan(is_leader=is_leader).updates.items():
        # After another commit, a difference may be that commit's. Its own run then compares again.
        if name in written and shares.document.revision == document.revision:
            plan.refused[Share.key_for(name)] = f"Samba has not stored {min(left)!r} as it was given"
    _refuse_in_run(run, document, plan.refused)
    return shares


def _try_shares(run: Run, document: DesiredState, updates: Mapping[str, Mapping[str, str | None]]) -> None:
    """Write proposed shares. Roll them back if the registry or Samba rejects them."""
    try:
        run.host.registry.update(updates)
        run.host.samba.load()
    except (Unstorable, Unloadable) as error:
        _roll_back(run, document, list(map(Share.key_for, updates)), str(error))


def _roll_back(run: Run, document: DesiredState, keys: Collection[str], reason: str) -> None:
    """Refuse those of these shares that are proposed, and write their last good values.

    The refusal is committed first. Otherwise the next node would write them again.
    Raises Unloadable if Samba still rejects its configuration.
    """
    host = run.host
    tried = {key: entry.revision for key, entry in document.proposed().items() if key in keys}
    if tried:
        refused = dict.fromkeys(tried, reason)
        with host.cluster.transaction() as latest:
            latest.report(host.cluster.pnn, tried, refused)
        _refuse_in_run(run, document, refused)
        _write_final(host)
    for key in tried:
        host.log.warning(f"refused {document.value(key)}, and rolled it back: {reason}")

    reason = _why_unloadable(host)
    if reason:
        suspects = list(filter(None, map(document.value, keys)))
        for share in suspects[:_REPORTED_MAX]:
            run.conditions.append(codes.NOT_APPLIED(what=share, error=reason, script=share.script))
        raise Unloadable(reason)


def _write_final(host: Host) -> None:
    """Write the removals and rollbacks, without asking Samba for its configuration."""
    last = host.samba.last_loaded()
    shares = observe(host, last or SambaConfiguration.parse(""))
    carry_out(host.registry, shares.plan_final(knows_defaults=last is not None))


def _refuse_in_run(run: Run, document: DesiredState, refused: Mapping[str, str]) -> None:
    """Note refusals for the run's report, unless they are about newer revisions than the run has."""
    for key, reason in refused.items():
        if run.document.revision_of(key) == document.revision_of(key):
            run.refused[key] = reason


def _why_unloadable(host: Host) -> str:
    """Why Samba rejects its configuration, or "". Raises CheckError if testparm gives no verdict."""
    try:
        host.samba.load()
    except Unloadable as error:
        return str(error)
    return ""

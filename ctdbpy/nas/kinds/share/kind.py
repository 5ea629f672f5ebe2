# SPDX-License-Identifier: GPL-3.0-or-later
"""The stages of a share. One node writes it to Samba's registry, and each has its smbd read that.

observing  the questions and facts for a change
planning   decides, with `file_ids`, `direct_shares` and `served`
registry   turns a share into parameters, and finds drift
writing    stores those, and rolls back what Samba rejects
lists      stores who may connect and write
identities ties the names of a domain's accounts to their SIDs
effective  gives the model of access a share with all its parameters
handles    continuous shares, and local open ids
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from dataclasses import replace

from ctdbpy.conditions import codes
from ctdbpy.errors import ServiceError
from ctdbpy.nas.core.facts import NodeCheck, Questions
from ctdbpy.nas.core.kind import Conflict, Kind
from ctdbpy.nas.core.observation import Observation
from ctdbpy.nas.core.plan import Plan
from ctdbpy.nas.core.ports import Host
from ctdbpy.nas.core.run import Run
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.core.value import SAMBA, Changes, select
from ctdbpy.nas.kinds import samba_setup
from ctdbpy.nas.kinds.account.model import Account
from ctdbpy.nas.kinds.share import effective, handles, lists, observing, planning, writing
from ctdbpy.nas.kinds.share.handles import Continuous, LocalOpenIds
from ctdbpy.nas.kinds.share.model import Share, canonical
from ctdbpy.nas.kinds.share.registry import DERIVED
from ctdbpy.servers.smb.smb_conf import MODULES, SambaConfiguration


class ShareKind(Kind):
    """SMB shares, and the switches for their handles."""

    CLASSES = (Share, Continuous, LocalOpenIds)
    SCOPE = SAMBA

    def ask(self, questions: Questions, document: DesiredState, changes: Changes) -> None:
        for share in select(Share, changes).values():
            observing.ask(questions, document, share)
        handles.ask(questions, document, changes)

    def answer(self, host: Host, changes: Changes, check: NodeCheck) -> None:
        if check["samba"]:
            handles.answer(host, changes, check)

    def observe(self, observation: Observation) -> None:
        observing.observe(observation)

    def plan(self, plan: Plan) -> None:
        planning.plan_shares(plan)
        handles.plan_handles(plan)

    def conflicts(self, document: DesiredState, removed: Changes) -> Iterator[Conflict]:
        """Find two shares with one name, and shares that name an account that is removed."""
        accounts = {each.list_entry.lower(): each for each in select(Account, removed).values()}
        by_name: dict[tuple[str, ...], Share] = {}
        for share in document.values(Share):
            # Samba compares names in upper case, where some letters that differ in lower case are the same.
            same = by_name.setdefault(tuple(map(str.upper, share.identity)), share)
            if same is not share:
                text = f"cannot have {share} beside {same}: they have one name"
                yield share.key, text
                yield same.key, text
            # A later account with the same name would inherit the access.
            for name in map(str.lower, share.valid_users):
                if name in accounts:
                    yield accounts[name].key, f"cannot remove {accounts[name]}: {share} names it"

    def render(self, run: Run) -> None:
        """Write the registry and the settings for handles.

        A starting node leaves new shares to its first run. But it repairs a configuration that does not
        load, because its smbd could not start otherwise.
        """
        if not samba_setup.has_samba(run):
            return
        # The registry is the cluster's, and may be newer than what this node has applied last.
        may_write = not run.is_fallback
        starts_without_smbd = run.is_starting and run.host.scripts.is_skipped(SAMBA)
        if may_write and not starts_without_smbd:
            writing.ensure_loadable(run)
        handles.before_shares(run)
        if may_write and not run.is_starting:
            writing.write_registry(run)
        _retire_sections(run)
        _update_placeholders(run)
        handles.after_shares(run)

    def apply(self, run: Run) -> None:
        """Reload smbd, and record each share that Samba's configuration has now."""
        if run.is_starting or not samba_setup.has_samba(run):
            return
        due = run.accepted(run.due(Share))
        gone = run.gone(Share)
        if not (run.document.keys(Share) or gone or samba_setup.is_set_up(run)):
            return
        configuration = run.host.samba.load()
        handles.report_drift(run, configuration)
        _limit_readers(run, configuration, gone)
        _reload(run, configuration, due, gone)

        served = set(map(canonical, configuration.sections))
        uses_registry = configuration.value("global", "registry shares") == "yes"
        for share in gone:
            with run.refusing(share):
                _finish(run, share, configuration)
        for share in due:
            with run.refusing(share):
                if uses_registry and share.identity not in served:
                    raise ServiceError("Samba does not load it; see 'testparm'")
                _finish(run, share, configuration)


def _retire_sections(run: Run) -> None:
    """Take adopted shares out of smb.conf, because smbd prefers its files to the registry."""
    adopted = {share.identity for share in run.accepted(run.due(Share)) if share.replaces_section}
    if adopted and samba_setup.is_set_up(run):
        with run.host.cluster.locked():
            stored = map(canonical, run.host.registry.read())
            run.host.samba.retire_sections(adopted.intersection(stored))


def _update_placeholders(run: Run) -> None:
    """Keep a later user's home, for example, from taking the name of an adopted share."""
    if run.is_starting or not samba_setup.is_set_up(run):
        return
    try:
        for warning in run.host.samba.update_placeholders():
            run.host.log.warning(warning)
    except OSError as error:
        # An smb.conf that cannot be written must not hold up the changes of shares.
        what = "the placeholders in smb.conf"
        run.conditions.append(codes.NOT_APPLIED(what=what, error=error, script=Share.script))


def _limit_readers(run: Run, configuration: SambaConfiguration, gone: list[Share]) -> None:
    """Give each of `lists.strict_readers` a Deny. All nodes share those, so the latest document decides."""
    defaults = configuration.sections["global"]

    def readers_in(document: DesiredState) -> dict[str, tuple[str, ...]]:
        found: dict[str, tuple[str, ...]] = {share.name.lower(): () for share in gone}
        for share in document.values(Share):
            readers = lists.strict_readers(share, defaults)
            found[share.name.lower()] = tuple(share.sid_of(each) or each for each in readers)
        return found

    samba, cluster = run.host.samba, run.host.cluster
    if not samba.has_strict_readers(readers_in(run.document)):
        with cluster.locked():
            samba.set_strict_readers(readers_in(cluster.read().prepared()))


def _reload(run: Run, configuration: SambaConfiguration, due: list[Share], gone: list[Share]) -> None:
    """Have smbd use the shares, and disconnect the clients that would keep what they have lost."""
    samba = run.host.samba
    if any(map(run.document.is_closing, due)):
        # A connection keeps its file ids, and only a restart proves that all have ended.
        samba.disconnect_all()
    stamp = _stamp_of_derived(configuration)
    if not (due or gone) and stamp == samba.reloaded_stamp():
        return

    # smb.conf may have a section with the name of a removed share.
    served = effective.served_shares(configuration)
    closed = [share.name for share in gone if share.identity not in served]
    restricted = []
    for share in due:
        old, now = run.last_applied(share), served.get(share.identity)
        if old is None or now is None:
            continue
        now = replace(now, strict_readers=lists.strict_readers(share, now.defaults))
        before = effective.changed(now, run.document, share, old)
        if old.path != share.path:
            closed.append(share.name)  # A connection keeps its directory.
        elif now.may_narrow(before):
            restricted.append((before, now))
    samba.reload(stamp, closed=closed, restricted=restricted)


def _stamp_of_derived(configuration: SambaConfiguration) -> str:
    """A checksum of the parameters that can change without their share's entry."""
    digest = hashlib.sha256()
    for name, section in sorted(configuration.sections.items()):
        values = list(map(section.get, (MODULES, *DERIVED)))
        digest.update(ascii((name, values)).encode())
    return digest.hexdigest()


def _finish(run: Run, share: Share, configuration: SambaConfiguration) -> None:
    """Set the quota of a share that smbd has loaded or dropped, and record it."""
    quota = run.changed_quota(share)
    if quota is not None:
        place = share.location(configuration.sections["global"]) or share.path
        run.host.storage.store_quota(place, quota)
    run.record(share)

# SPDX-License-Identifier: GPL-3.0-or-later
"""The desired state as one file: show it, and make the cluster so."""

from __future__ import annotations

import difflib
from collections.abc import Iterator
from dataclasses import dataclass, replace

from ctdbpy.admin.commands import domain as domain_commands
from ctdbpy.admin.commands.access import list_changes
from ctdbpy.admin.commands.alerts import require_usable
from ctdbpy.admin.commands.answers import AccessChange, Answer
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.nas import change
from ctdbpy.admin.nas.change import Current, EntryRefused, Outcome
from ctdbpy.admin.nas.file import Domain, NasFile, format_file, format_value, parse
from ctdbpy.admin.nas.preview import preview
from ctdbpy.alerts.subject import STORE_URLS
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.errors import ClientError, InvalidArgument
from ctdbpy.nas import entries, store
from ctdbpy.nas.core.refusal import EntryError
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import (
    Continuous,
    LocalOpenIds,
    Receiver,
    Service,
    Share,
    Target,
    Value,
)
from ctdbpy.nas.kinds.account.model import NextId
from ctdbpy.nas.subject import LIST_LUNS
from ctdbpy.servers.domain.subject import READ_MEMBERSHIP
from ctdbpy.servers.nfs.subject import INSPECT_NFS


@dataclass(frozen=True, slots=True)
class NasText(Answer):
    """The desired state in the format of nas.yaml. It has no passwords.

    Attributes:
        warnings: What the cluster serves, but the text lacks.
    """

    text: str
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class NasApplied(Answer):
    """The result of applying nas.yaml, or of a dry run.

    Attributes:
        changes: One line for each entry that changes. It is empty if the cluster is as the file says.
        diff: The same, field by field.
        failed: The entries that a server has refused. They have their earlier values again.
        warning: What the change puts at risk, or that not all nodes have applied it yet.
        access: For a dry run: who would gain and lose at the top of the shares and exports that exist.
    """

    done: str
    changed: bool
    changes: tuple[str, ...] = ()
    diff: str = ""
    failed: tuple[str, ...] = ()
    warning: str | None = None
    access: tuple[AccessChange, ...] = ()


@command("Nas", Role.ADMINISTER, read_only=True)
def dump(cluster: Cluster) -> NasText:
    """Print the shares, exports, LUNs, services and the domain, as `apply` takes them."""
    current = change.read(cluster, with_shares=True)
    document = current.document
    by_hand = {
        "shares": [
            name
            for name in current.sections
            if name.lower() not in ("global", "homes", "printers", "print$") and not document.get(Share, name)
        ],
        "exports": [each["path"] for each in change.run_here(cluster, INSPECT_NFS)["by_hand"]],
        "targets": [each["target"] for each in change.run_here(cluster, LIST_LUNS) if not each["is_managed"]],
    }
    warnings = [
        f"the {kind} that were made by hand are left out: {_enumerate(names)}"
        for kind, names in by_hand.items()
        if names
    ]
    if changed := [each.name for each in document.values(Share) if each.key in current.changed_by_hand]:
        warnings.append(f"what was changed by hand in these shares is left out: {_enumerate(changed)}")
    if names := [each.name for each in document.values(Receiver)]:
        warnings.append(f"the URLs of these receivers are secret, and left out: {_enumerate(names)}")
    needs = document.needs()
    if files := [*needs.files, *needs.secrets]:
        warnings.append(f"each node also needs these files: {_enumerate(files)}")
    return NasText(format_file(document, _domain_of(cluster)), tuple(warnings))


@command("Nas", Role.ADMINISTER, secrets=("text", "password"))
def apply(
    cluster: Cluster,
    *,
    text: str,
    source: str = "nas.yaml",
    prune: bool = False,
    dry_run: bool = False,
    user: str = "Administrator",
    password: str = "",
    force: bool = False,
) -> NasApplied:
    """Make the cluster as nas.yaml says, in one transaction. If the file has an error, nothing is changed.

    Args:
        text: The content of the file.
        source: Its name for messages.
        prune: Remove the shares, exports, LUNs and services that the file lacks. No file is deleted.
        dry_run: Only check the file, and report what would change.
        user: An account that may add computers to the domain.
        password: That user's password. It is needed only to join the file's domain, and is not stored.
        force: Also open a share to all users, remove all entries of a kind, or replace an unreadable state.
    """
    file = parse(text, source)
    change.require_ready(cluster)
    if force and not dry_run:
        change.replace_if_unreadable(cluster)
    for name, url in file.urls.items():
        Receiver(name).check()
        require_usable(cluster, Receiver(name), url)
    is_member = (domain := _domain_of(cluster)) is not None or file.domain is not None
    joined = _join(cluster, file, domain, user, password, is_dry_run=dry_run)

    def edit(current: Current) -> change.Changes:
        changes = _differences(file, current, prune=prune)
        changes.update(_ended_continuous(file, current.document, prune=prune))
        if prune:
            changes.update(_pruned(file, current.document, is_member=is_member))
        if not force:
            _refuse_if_incomplete(file, current.document, changes)
        return changes

    try:
        if joined and dry_run:
            # The hosts do not know the domain's users yet.
            current = change.read(cluster, with_shares=True)
            outcome = Outcome(current.document, dict(edit(current)))
        else:
            scripts = {each.script for each in file.values.values()} - {entries.NODE}
            outcome = change.change(
                cluster,
                edit,
                scripts=scripts,
                with_shares=True,
                keep_further=file.values,
                is_strict=False,
                is_dry_run=dry_run,
            )
    except (EntryError, EntryRefused) as error:
        kind = InvalidArgument if isinstance(error, EntryError) else ClientError
        done = "only the domain was joined" if joined else "nothing was changed"
        raise kind(f"cannot apply '{file.place(error.key)}', {done}: {error}") from None
    further = joined + _store_urls(cluster, file, outcome, is_dry_run=dry_run)
    access = _preview_access(cluster, outcome) if dry_run and not joined else ()
    return replace(_report(file, outcome, further, is_dry_run=dry_run), access=access)


def _preview_access(cluster: Cluster, planned: Outcome) -> tuple[AccessChange, ...]:
    """A file can change thousands of shares, so only their top folders are compared."""
    kinds = (entries.Share, entries.Export, entries.Account)
    if all(planned.changes.keys().isdisjoint(planned.before.keys(kind)) for kind in kinds):
        return ()
    try:
        return list_changes(preview(cluster, planned, is_deep=False))
    except ClientError as error:
        planned.warnings.append(f"its effect on access was not checked: {error}")
        return ()


def _store_urls(cluster: Cluster, file: NasFile, outcome: Outcome, *, is_dry_run: bool) -> list[str]:
    """Store the file's URLs, and delete those of removed receivers. Returns lines of the changes."""
    before = outcome.before.values(Receiver)
    removed = [each.identity for each in before if outcome.changes.get(each.key, each) is None]
    if not (urls := dict.fromkeys(removed, "") | file.urls):
        return []
    changed = change.run_here(cluster, STORE_URLS, urls=urls, is_dry_run=is_dry_run)
    store.notify(cluster.connection, active(cluster.nodes()))
    return [f"change the URL of {e}" for e in before if e.identity in changed and e.identity in file.urls]


def _domain_of(cluster: Cluster) -> Domain | None:
    record = change.run_here(cluster, READ_MEMBERSHIP)
    if record is None or not record["is_complete"]:
        return None
    return Domain(record["realm"], record["name"], record["dns_servers"], record["registers_dns"])


def _join(
    cluster: Cluster, file: NasFile, now: Domain | None, user: str, password: str, *, is_dry_run: bool
) -> list[str]:
    """Join the file's domain if needed. Returns that as a line of the changes."""
    if (wanted := file.domain) is None:
        return []
    realm, name, place = wanted.realm.removesuffix(".").upper(), wanted.name.upper(), file.place("domain")
    if now and (now.realm, now.name) != (realm, name):
        raise ClientError(
            f"cannot apply '{place}': the cluster is {now.name} in {now.realm}; leave that first"
        )
    if now and now == Domain(realm, name, wanted.dns_servers or now.dns_servers, wanted.register_dns):
        return []
    if not is_dry_run:
        if not password:
            raise InvalidArgument(
                f"cannot apply '{place}': joining {realm} needs a password; add --password-file"
            )
        # The join cannot be part of the transaction, so the file's own errors have to show before it.
        try:
            Document().propose({key: each.completed(None) for key, each in file.values.items()})
        except EntryError as error:
            raise InvalidArgument(
                f"cannot apply '{file.place(error.key)}', nothing was changed: {error}"
            ) from None
        domain_commands.join(
            cluster,
            realm=realm,
            name=name,
            user=user,
            password=password,
            dns_server=tuple(wanted.dns_servers),
            ou=wanted.ou,
            register_dns=wanted.register_dns,
        )
    return [f"join the domain {realm}"]


def _differences(file: NasFile, current: Current, *, prune: bool) -> dict[str, Value | None]:
    """The file's values that the cluster does not have, or whose share was changed by hand."""
    document = current.document
    values = {key: value.completed(document.find(value)) for key, value in file.values.items()}
    paths = {path for value in values.values() for path in value.paths}
    for key, target in entries.select(Target, values).items():
        old = document.find(target)
        if old is not None and not prune:
            values[key] = target.with_luns_of(old, paths)
    drifted = set(current.changed_by_hand)
    for key, continuous in entries.select(Continuous, values).items():
        if Share.key_for(continuous.share) in drifted:
            drifted.add(key)
    return {key: value for key, value in values.items() if value != document.value(key) or key in drifted}


def _ended_continuous(
    file: NasFile, document: Document, *, prune: bool
) -> Iterator[tuple[str, Value | None]]:
    """The changes for shares that the file does not call continuous."""
    for continuous in document.values(Continuous):
        if continuous.key in file.values:
            continue
        share_key = Share.key_for(continuous.share)
        if prune and share_key in document.entries and share_key not in file.values:
            yield continuous.key, None
        elif continuous.is_on and (prune or share_key in file.values):
            yield continuous.key, Continuous(continuous.share, is_on=False)


def _pruned(file: NasFile, document: Document, *, is_member: bool) -> Iterator[tuple[str, Value | None]]:
    """The changes that remove or turn off what the file neither has nor needs."""
    lacking = {each.key: each for each in document.values(Value) if each.key not in file.values}
    for key, value in lacking.items():
        if value.IS_LISTED:
            yield key, None
    if LocalOpenIds() in lacking.values():
        yield LocalOpenIds().key, LocalOpenIds(is_on=False)

    needed = {each.script for each in file.values.values()}
    if is_member:
        needed |= {entries.SAMBA, entries.WINBIND}
    if entries.NFS in needed:
        needed.add(entries.LOCK_FORWARDING)
    for key, service in entries.select(Service, lacking).items():
        if service.is_on and service.script not in needed:
            yield key, replace(service, is_on=False)


def _refuse_if_incomplete(file: NasFile, document: Document, changes: change.Changes) -> None:
    """Raise EntryError for what a file would do that a template or a full disk has left incomplete."""
    advice = "if that is intended, add --force"
    kinds = {each.KIND for each in file.values.values()}
    for key, new in sorted(changes.items()):
        old = document.value(key)
        if old is None:
            continue
        loss = new and new.lost_protection(old)
        if loss:
            raise EntryError(key, f"{old} {loss}; {advice}")
        if old.IS_LISTED and old.KIND not in kinds:
            raise EntryError(key, f"it has no {old.KIND}s, so all would be removed; {advice}")
    if changes and not kinds and not file.domain:
        raise EntryError("", f"it has no entries, so all services would stop; {advice}")


def _report(file: NasFile, outcome: Outcome, further: list[str], *, is_dry_run: bool) -> NasApplied:
    changes, diff = list(further), []
    switches = entries.select(entries.Switch, outcome.changes)
    for key, new in sorted(outcome.changes.items()):
        old = outcome.before.value(key)
        if key == NextId().key and len(outcome.changes) > 1:
            continue
        if key in switches:
            verb = "enable" if switches[key].is_on else "disable"
        else:
            verb = (
                "add" if old is None else "remove" if new is None else "restore" if new == old else "change"
            )
        changes.append(f"{verb} {new or old}")
        before, after = (format_value(each) if each else [] for each in (old, new))
        diff += [changes[-1], *(f"  {line}" for line in difflib.ndiff(before, after) if line[0] in "+-")]
    failed = [
        f"'{file.place(key)}': {outcome.changes.get(key)} is refused: {error}"
        for key, error in outcome.failures.items()
    ]
    count = len(changes) - len(failed)
    if not changes:
        done = "nothing to change: the cluster is as the file says"
    elif is_dry_run:
        done = f"{count} change{'s' * (count != 1)} would be made"
    else:
        done = "; ".join([f"{count} change{' is' if count == 1 else 's are'} made", *outcome.notes])
    text = "".join(f"{line}\n" for line in diff)
    return NasApplied(done, count > 0, tuple(changes), text, tuple(failed), outcome.warning)


def _enumerate(names: list[str]) -> str:
    names = list(dict.fromkeys(names))
    return ", ".join(map(repr, names[:5])) + (f" and {len(names) - 5} more" if len(names) > 5 else "")

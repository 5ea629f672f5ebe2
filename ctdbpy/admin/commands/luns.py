# SPDX-License-Identifier: GPL-3.0-or-later
"""iSCSI LUNs: list, add, change, grow and remove them on all nodes."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from ctdbpy.admin.commands.answers import Answer, Done
from ctdbpy.admin.commands.definition import Labels, Role, command
from ctdbpy.admin.nas.change import Changes, Current, Outcome, change, drop, put, run_here
from ctdbpy.client.addresses import addresses_of, parse_address
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.targets import nodes_of
from ctdbpy.conditions import codes
from ctdbpy.config.parsing.quantities import parse_quantity
from ctdbpy.config.parsing.values import InvalidValue
from ctdbpy.config.services.iscsi_targets import admits_several
from ctdbpy.diagnosis.health.luns import server_of, why_not_served
from ctdbpy.diagnosis.health.snapshot import collect
from ctdbpy.diagnosis.health.verdict import evaluate
from ctdbpy.errors import InvalidArgument, NotFound
from ctdbpy.nas.entries import ISCSI, Lun, Target, select
from ctdbpy.nas.kinds.target.model import BLOCK_BYTES
from ctdbpy.nas.subject import LIST_LUNS
from ctdbpy.runtime.node_actions import run_on_nodes
from ctdbpy.servers.facts.directories import normalize
from ctdbpy.servers.facts.portals import ANY_IPV4
from ctdbpy.wire.extensions import TROUBLE

#: A smaller size without a unit was hardly meant as bytes.
_BARE_BYTES_MIN: Final = 1 << 20

_RESERVATIONS: Final = (
    "the target admits several initiators, and a failover loses their persistent reservations"
)


class _FileExists(Exception):
    """The size of `lun add` does not count, and must not be stored."""


_LABELS: Final[Labels] = {
    "target": "Target",
    "file": "File",
    "size": "Size",
    "address": "Public address",
    "initiator": "Initiators",
    "reservations_lost": "Accept lost reservations",
    "all_luns": "Share all LUNs of the target",
    "More settings": {
        "number": "LUN number",
        "read_only": "Read-only",
        "sparse": "Sparse file",
        "write_cache": "Write cache",
        "user": "CHAP user",
        "password_file": "File with the CHAP password",
    },
}


@dataclass(frozen=True, slots=True)
class IscsiLun(Answer):
    """A LUN of an iSCSI target.

    Attributes:
        address: The address at which initiators log in. 0.0.0.0 stands for all of a single server.
        is_managed: False if it is declared in iscsi.yaml. Such a LUN is never changed or removed.
        size_bytes: The size that a managed LUN was given.
        revision: It changes with each change of a managed target; see `--if-revision`.
        problem: Why initiators cannot use it. Not set if it is served.
    """

    target: str
    number: int
    file: str
    address: str
    initiators: tuple[str, ...]
    is_read_only: bool
    is_managed: bool
    size_bytes: int | None = None
    revision: int | None = None
    problem: str | None = None


@dataclass(frozen=True, slots=True)
class IscsiLuns(Answer):
    """The LUNs, sorted by target and number."""

    luns: tuple[IscsiLun, ...]


@command("Luns", Role.VIEW)
def list_(cluster: Cluster) -> IscsiLuns:
    """Show the iSCSI LUNs, as this node has them, and whether they are served."""
    rows = [
        IscsiLun(
            e["target"],
            e["number"],
            e["file"],
            e["address"],
            tuple(e["initiators"]),
            e["is_read_only"],
            e["is_managed"],
            e.get("size_bytes"),
            e.get("revision"),
        )
        for e in run_here(cluster, LIST_LUNS)
    ]
    rows.sort(key=lambda each: (each.target, each.number))
    return IscsiLuns(tuple(_with_problems(cluster, rows)) if rows else ())


def _with_problems(cluster: Cluster, rows: list[IscsiLun]) -> Iterator[IscsiLun]:
    view = collect(cluster.connection, settle_s=0)
    verdict = evaluate(view)
    # A node reports only its first few LUNs, so one that reports any is asked for all.
    troubled = [pnn for pnn in view.active if view.reported(pnn, TROUBLE, codes.LUN_NOT_SERVED)]
    lists, _errors = run_on_nodes(cluster.connection, troubled, LIST_LUNS)
    listed: dict[tuple[int | None, str], str | None] = {
        (pnn, each["file"]): each.get("problem") for pnn, found in lists.items() for each in found
    }
    for row in rows:
        problem = why_not_served(view, verdict, row.target, row.file, row.address)
        yield replace(row, problem=problem or listed.get((server_of(view, row.address), row.file)) or None)


@command("Luns", Role.ADMINISTER, labels=_LABELS)
def add(
    cluster: Cluster,
    *,
    target: str,
    file: str,
    size: str = "",
    address: str = "",
    initiator: tuple[str, ...] = (),
    number: int | None = None,
    read_only: bool = False,
    sparse: bool = False,
    write_cache: bool = False,
    user: str = "",
    password_file: str = "",
    reservations_lost: bool = False,
    all_luns: bool = False,
) -> Done:
    """Serve a file as a disk by iSCSI. The first LUN enables 70.iscsi.

    Args:
        target: The target's name, as iqn.2026-11.com.example:mail. It is created if needed.
        file: A file on the cluster file system, or on a disk of a single server.
        size: Required for a new file: its size with a unit, as 100G. A file that exists keeps its size.
        address: Required for a new target in a cluster: its public address. A single server can use its
            own, and by default listens at all of these.
        initiator: Required for a new target: who may log in, as a name, an address, a network, or 'any'.
        number: The LUN's number. Default: the one after the target's highest.
        read_only: Initiators cannot write.
        sparse: Do not reserve the file's space.
        write_cache: Writes that the initiator has not flushed are lost with a node.
        user: The CHAP user of a new target.
        password_file: The file with that user's password, at the same path on all nodes.
        reservations_lost: Confirm for several initiators that a failover loses persistent reservations.
        all_luns: Confirm that the initiators also get the other LUNs of the target, and its other initiators
            this LUN. To keep disks apart, give each host a target of its own.
    """
    lun = Lun(0, normalize(file), _parse_size(size or "0"), read_only, write_cache, sparse)
    is_shared = False
    asked = Target(target, address and parse_address(address).host, [], [], user, password_file)

    def edit(current: Current) -> Changes:
        nonlocal lun, is_shared
        old = current.document.find(asked) or asked
        if not (old.initiators or initiator):
            raise InvalidArgument(f"cannot add {asked}: a new one needs --initiator")
        if not old.address:
            old = replace(old, address=_default_address(cluster, old))
        for name in ("address", "user", "password_file"):
            if getattr(asked, name) not in ("", getattr(old, name)):
                what = name.replace("_", " ")
                raise InvalidArgument(
                    f"cannot add a LUN: {old} has another {what}; 'ctdbctl apply' changes that"
                )
        lun = replace(
            lun, number=max((each.number for each in old.luns), default=0) + 1 if number is None else number
        )
        if same := [each for each in old.luns if lun.number == each.number or lun.file == each.file]:
            raise InvalidArgument(f"cannot add this LUN: {old} has {same[0].file!r} as LUN {same[0].number}")
        if old.luns and initiator and set(initiator) != set(old.initiators) and not all_luns:
            raise InvalidArgument(
                f"cannot add this LUN only for {', '.join(initiator)}: each initiator gets all LUNs of "
                f"{old}, which has {len(old.luns)} for {', '.join(old.initiators)}; use another target, or "
                "give --all-luns"
            )
        initiators = list(dict.fromkeys([*old.initiators, *initiator]))
        is_shared = admits_several(initiators)
        if is_shared and not (reservations_lost or old.reservations):
            raise InvalidArgument(
                f"cannot add this LUN: {_RESERVATIONS}; give --reservations-lost if none relies on them"
            )
        return put(
            replace(
                old,
                initiators=initiators,
                luns=sorted([*old.luns, lun], key=lambda each: each.number),
                reservations="lost" if reservations_lost else old.reservations,
            )
        )

    def review(planned: Outcome) -> None:
        if lun.size and not any(step["path"] == lun.file for step in planned.steps.get(asked.key, ())):
            raise _FileExists

    try:
        outcome = change(cluster, edit, scripts=[ISCSI], review=review)
    except _FileExists:
        lun = replace(lun, size=0)
        outcome = change(cluster, edit, scripts=[ISCSI])
        outcome.notes.append("the file exists, and keeps its size")
    outcome.require_success(f"cannot serve {lun.file!r}")
    outcome.warnings += [_RESERVATIONS] * is_shared
    return Done(outcome.describe(f"{lun.file!r} is LUN {lun.number} of {target!r}"), warning=outcome.warning)


@command(
    "Luns",
    Role.ADMINISTER,
    confirm="the initiators of '{target}' lose their sessions, and have to log in at {address}",
)
def set_(cluster: Cluster, *, target: str, address: str, if_revision: int | None = None) -> Done:
    """Serve a target at another address. Its LUNs keep their identities.

    Args:
        address: A public address, or one of a single server.
        if_revision: Refuse if the target no longer has this revision, which its list shows with --json.
    """
    address = parse_address(address).host

    def edit(current: Current) -> Changes:
        old = current.document.get(Target, target)
        if old is None:
            raise NotFound(
                f"cannot find the target {target!r} among those of ctdbctl; see 'ctdbctl lun list'"
            )
        current.require_revision(old, if_revision)
        return put(replace(old, address=address))

    outcome = change(cluster, edit)
    outcome.require_success(f"cannot change {target!r}")
    return Done(outcome.describe(f"initiators log in to {target!r} at {address}"), warning=outcome.warning)


@command(
    "Luns",
    Role.ADMINISTER,
    confirm="LUN {number} of '{target}' grows, and can never shrink again; all sessions at its "
    "address log in again, and lose their reservations",
    labels={"size": "New size"},
)
def grow(cluster: Cluster, *, target: str, number: int, size: str, if_revision: int | None = None) -> Done:
    """Make a LUN larger. Its data stays.

    Args:
        size: The new size of the whole LUN, as 200G.
        if_revision: Refuse if the target no longer has this revision, which its list shows with --json.
    """
    if size.lstrip().startswith("+") or not (size_bytes := _parse_size(size)):
        raise InvalidArgument(f"cannot use the size {size!r}: give that of the whole LUN")

    def edit(current: Current) -> Changes:
        return put(_find_managed(current, target, number, if_revision).with_size(number, size_bytes))

    outcome = change(cluster, edit)
    outcome.require_success(f"cannot grow LUN {number} of {target!r}")
    text = f"LUN {number} of {target!r} has {size}; have its initiators rescan it"
    return Done(outcome.describe(text), warning=outcome.warning)


@command(
    "Luns",
    Role.ADMINISTER,
    confirm="LUN {number} of '{target}' is taken from its initiators, and all sessions at its address log in "
    "again; its file stays",
)
def remove(cluster: Cluster, *, target: str, number: int, if_revision: int | None = None) -> Done:
    """Remove a LUN from all nodes, and its target with the last one. No file is deleted.

    Args:
        if_revision: Refuse if the target no longer has this revision, which its list shows with --json.
    """

    def edit(current: Current) -> Changes:
        old = _find_managed(current, target, number, if_revision)
        luns = [each for each in old.luns if each.number != number]
        return put(replace(old, luns=luns)) if luns else drop(old)

    outcome = change(cluster, edit)
    outcome.require_success(f"cannot remove LUN {number} of {target!r}")
    left = select(Target, outcome.changes).get(Target.key_for(target))
    if left and len(left.initiators) > 1:
        names = ", ".join(left.initiators)
        outcome.warnings.append(f"{names} keep its other LUNs; 'ctdbctl lun revoke' takes an initiator out")
    return Done(f"LUN {number} of {target!r} is removed; its file stays", warning=outcome.warning)


@command(
    "Luns",
    Role.ADMINISTER,
    confirm="'{initiator}' loses all LUNs of '{target}', and all sessions at its address log in again",
)
def revoke(cluster: Cluster, *, target: str, initiator: str, if_revision: int | None = None) -> Done:
    """Take an initiator out of a target.

    Args:
        initiator: As the list of LUNs shows it.
        if_revision: Refuse if the target no longer has this revision, which its list shows with --json.
    """

    def edit(current: Current) -> Changes:
        old = current.document.get(Target, target)
        if old is None or initiator not in old.initiators:
            raise NotFound(
                f"cannot find {initiator!r} in a managed target {target!r}; see 'ctdbctl lun list'"
            )
        current.require_revision(old, if_revision)
        if old.initiators == [initiator]:
            raise InvalidArgument(f"cannot take the last initiator out of {old}; remove its LUNs instead")
        return put(replace(old, initiators=[each for each in old.initiators if each != initiator]))

    outcome = change(cluster, edit)
    outcome.require_success(f"cannot change {target!r}")
    return Done(f"{initiator!r} is taken out of {target!r}", warning=outcome.warning)


def _default_address(cluster: Cluster, target: Target) -> str:
    """Only a single server without public addresses has a default. Raises InvalidArgument."""
    connection = cluster.connection
    if len(nodes_of(connection)) > 1 or addresses_of(connection, connection.pnn):
        raise InvalidArgument(
            f"cannot add {target}: a new one needs --address with a public address; "
            "'ctdbctl ip list' shows these, and 'ctdbctl ip add' adds one"
        )
    return ANY_IPV4


def _find_managed(current: Current, target: str, number: int, if_revision: int | None) -> Target:
    found = current.document.get(Target, target)
    if found is None or all(each.number != number for each in found.luns):
        raise NotFound(
            f"cannot find LUN {number} of {target!r} among those of ctdbctl; see 'ctdbctl lun list'"
        )
    current.require_revision(found, if_revision)
    return found


def _parse_size(text: str) -> int:
    try:
        size_bytes = parse_quantity(text, "bytes", multiple_of=BLOCK_BYTES)
    except InvalidValue as error:
        raise InvalidArgument(f"cannot use the size {text!r}: {error}") from None
    if 0 < size_bytes < _BARE_BYTES_MIN and text.strip()[-1].isdigit():
        raise InvalidArgument(f"cannot use the size {text!r}: give a unit, as in {text.strip()}G")
    return size_bytes

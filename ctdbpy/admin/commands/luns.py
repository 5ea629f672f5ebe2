# SPDX-License-Identifier: GPL-3.0-or-later
"""iSCSI LUNs: list, add and remove them on all nodes."""

from __future__ import annotations

from dataclasses import dataclass, replace

from ctdbpy.admin.commands.answers import Answer, Done
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.nas.change import Changes, Current, change, drop, put, run_here
from ctdbpy.client.addresses import parse_address
from ctdbpy.client.nodes import Cluster
from ctdbpy.config.parsing.quantities import parse_quantity
from ctdbpy.config.parsing.values import InvalidValue
from ctdbpy.errors import InvalidArgument, NotFound
from ctdbpy.services.nas import inspection
from ctdbpy.services.nas.entries import BLOCK_BYTES, ISCSI, Lun, Target
from ctdbpy.services.storage.shared_directory import normalize


@dataclass(frozen=True, slots=True)
class IscsiLun(Answer):
    """A LUN of an iSCSI target.

    Attributes:
        address: The public address at which initiators log in.
        is_managed: False if it is declared in iscsi.yaml. Such a LUN is never changed or removed.
    """

    target: str
    number: int
    file: str
    address: str
    initiators: tuple[str, ...]
    is_read_only: bool
    is_managed: bool


@dataclass(frozen=True, slots=True)
class IscsiLuns(Answer):
    """The LUNs, sorted by target and number."""

    luns: tuple[IscsiLun, ...]


@command("Luns", Role.VIEW)
def list_(cluster: Cluster) -> IscsiLuns:
    """Show the iSCSI LUNs, as this node has them."""
    rows = [
        IscsiLun(
            e["target"],
            e["number"],
            e["file"],
            e["address"],
            tuple(e["initiators"]),
            e["is_read_only"],
            e["is_managed"],
        )
        for e in run_here(cluster, inspection.list_luns)
    ]
    return IscsiLuns(tuple(sorted(rows, key=lambda each: (each.target, each.number))))


@command("Luns", Role.ADMINISTER)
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
) -> Done:
    """Serve a file as a disk by iSCSI. The first LUN enables 70.iscsi.

    Args:
        target: The target's name, as iqn.2026-11.com.example:mail. It is created if needed.
        file: A file on the cluster file system.
        size: Create the file with this size, as 100G. A file that exists keeps its size.
        address: The public address of a new target.
        initiator: Who may log in: a name, an address, a network, or 'any'. A new target needs one.
        number: The LUN's number. Default: the one after the target's highest.
        read_only: Initiators cannot write.
        sparse: Do not reserve the file's space.
        write_cache: Writes that the initiator has not flushed are lost with a node.
        user: The CHAP user of a new target.
        password_file: The file with that user's password, at the same path on all nodes.
        reservations_lost: Confirm for several initiators that a failover loses persistent reservations.
    """
    try:
        lun = Lun(
            0,
            normalize(file),
            parse_quantity(size or "0", "bytes", multiple_of=BLOCK_BYTES),
            read_only,
            write_cache,
            sparse,
        )
    except InvalidValue as error:
        raise InvalidArgument(f"cannot use the size {size!r}: {error}") from None
    asked = Target(target, address and parse_address(address).host, [], [], user, password_file)

    def edit(current: Current) -> Changes:
        nonlocal lun
        old = current.document.find(asked) or asked
        if not old.address or not (old.initiators or initiator):
            raise InvalidArgument(f"cannot add {asked}: a new one needs --address and --initiator")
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
        return put(
            replace(
                old,
                initiators=list(dict.fromkeys([*old.initiators, *initiator])),
                luns=sorted([*old.luns, lun], key=lambda each: each.number),
                reservations="lost" if reservations_lost else old.reservations,
            )
        )

    outcome = change(cluster, edit, scripts=[ISCSI])
    outcome.require_success(f"cannot serve {lun.file!r}")
    return Done(outcome.describe(f"{lun.file!r} is LUN {lun.number} of {target!r}"), warning=outcome.warning)


@command(
    "Luns",
    Role.ADMINISTER,
    confirm="LUN {number} of '{target}' is taken from its initiators, and all sessions at its address log in "
    "again; its file stays",
)
def remove(cluster: Cluster, *, target: str, number: int) -> Done:
    """Remove a LUN from all nodes, and its target with the last one. No file is deleted."""

    def edit(current: Current) -> Changes:
        old = current.document.find(Target(target, "", [], []))
        if old is None or all(each.number != number for each in old.luns):
            raise NotFound(
                f"cannot find LUN {number} of {target!r} among those of ctdbctl; see 'ctdbctl lun list'"
            )
        luns = [each for each in old.luns if each.number != number]
        return put(replace(old, luns=luns)) if luns else drop(old)

    outcome = change(cluster, edit)
    outcome.require_success(f"cannot remove LUN {number} of {target!r}")
    return Done(f"LUN {number} of {target!r} is removed; its file stays", warning=outcome.warning)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Effective access: who can do what in a share, and the answer of a dry run."""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import ip_address

from ctdbpy.admin.commands.answers import AccessChange, Answer, Done
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.nas.change import Outcome, run_here
from ctdbpy.admin.nas.preview import Preview, preview
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import InvalidArgument
from ctdbpy.nas.grants.messages import Rows
from ctdbpy.nas.subject import QUERY_ACCESS
from ctdbpy.runtime import typed_json
from ctdbpy.wire.text import valid_utf8


@dataclass(frozen=True, slots=True)
class AccessRow(Answer):
    """What a user can do with a file or a folder, by one protocol.

    Attributes:
        user: A name; `@GROUP` for a member of only that group; `(others)` for all other users; or `(guests)`.
        path: Relative to the share. Its top is `.`.
        protocol: `SMB` or `NFS`.
        client: The address that was asked for, or else the hosts of an export's rule. For an export inside
            another one, `via PATH` follows.
        read: `yes`, `no` or `unknown`: whether the user can list the folder, or read the file.
        write: Whether the user can create a file in the folder, or change the file.
        read_cause: The setting that decides.
        delete: Whether the user can delete the file, or a file that another user makes in the folder.
    """

    user: str
    path: str
    protocol: str
    client: str
    read: str
    write: str
    read_cause: str
    write_cause: str
    delete: str = ""
    delete_cause: str = ""


@dataclass(frozen=True, slots=True)
class EffectiveAccess(Answer):
    """Who can do what in a share."""

    share: str
    rows: tuple[AccessRow, ...]
    warnings: tuple[str, ...] = ()


@command("Shares", Role.ADMINISTER, read_only=True)
def access(
    cluster: Cluster, *, share: str, user: str = "", path: str = "", client: str = "", recursive: bool = False
) -> EffectiveAccess:
    """Show who can read, write and delete in a share, by SMB and NFS, and which setting decides.

    Args:
        user: A user, a group as @GROUP, or '(guests)'. Default, or '': everybody.
        path: A folder or a file in the share. Default: its top.
        client: The address of a client. Default: any that is admitted.
        recursive: Also show all that is below the path.
    """
    if not share:
        raise InvalidArgument("cannot show the access: give a share")
    try:
        client = client and str(ip_address(client.strip()))
    except ValueError:
        raise InvalidArgument(f"cannot use the client {client!r}: give its IP address") from None
    data = run_here(
        cluster,
        QUERY_ACCESS,
        share=share,
        user=user.strip(),
        path=path,
        client=client,
        is_recursive=recursive,
    )
    found = typed_json.decoder(Rows)(data)
    rows = [
        AccessRow(
            user=row.user,
            path=valid_utf8(row.path),
            protocol=row.protocol,
            client=row.client,
            read=row.read.verdict.value,
            write=row.write.verdict.value,
            read_cause=valid_utf8(row.read.cause),
            write_cause=valid_utf8(row.write.cause),
            delete=row.delete.verdict.value,
            delete_cause=valid_utf8(row.delete.cause),
        )
        for row in found.rows
    ]
    return EffectiveAccess(found.share, tuple(rows), tuple(found.warnings))


def dry_run_of(cluster: Cluster, planned: Outcome) -> Done:
    """The answer for a change that was only planned."""
    found = preview(cluster, planned)
    planned.warnings += found.warnings
    return describe_dry_run(planned, found)


def describe_dry_run(planned: Outcome, found: Preview) -> Done:
    changes = list_changes(found)
    result = "access would change as listed" if changes else "nobody would gain or lose a right"
    if found.unknown:
        result += f", as far as is known: {valid_utf8(found.unknown)}"
    return Done(f"nothing was changed; {result}", warning=planned.warning, changes=changes)


def list_changes(found: Preview) -> tuple[AccessChange, ...]:
    changes = [
        AccessChange(
            share=effect.share,
            user=effect.user,
            protocol=effect.protocol,
            client=effect.client,
            right=effect.right.value,
            before=effect.before.value,
            after=effect.after.value,
            count=paths.count,
            paths=tuple(map(valid_utf8, paths.first)),
            creator=effect.creator,
        )
        for effect, paths in found.report.effects.items()
    ]
    return tuple(sorted(changes, key=lambda each: (each.share, each.user, each.creator, each.protocol)))

# SPDX-License-Identifier: GPL-3.0-or-later
"""Node actions that tell a command what a node has, and whether it could serve a change.

They change nothing.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from itertools import islice
from pathlib import Path
from typing import Any, Final, NotRequired, TypedDict

from ctdbpy.config.schema import mounts
from ctdbpy.errors import CtdbpyError, InvalidArgument, ServiceError
from ctdbpy.services.facts.file_ids import ALGORITHMS
from ctdbpy.services.facts.locations import DirectLocation
from ctdbpy.services.iscsi import events as iscsi
from ctdbpy.services.iscsi import portal_addresses
from ctdbpy.services.nas import continuous, services, shares, store, targets
from ctdbpy.services.nas.commit import Refusal, decode_changes
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import (
    DEFAULT,
    ISCSI,
    NFS,
    SAMBA,
    Continuous,
    Fields,
    LocalOpenIds,
    Share,
    Target,
    decode,
)
from ctdbpy.services.nfs import kerberos, managed_exports
from ctdbpy.services.nfs.managed_exports import NfsState
from ctdbpy.services.nfs.servers.selection import configured_server
from ctdbpy.services.runtime import addresses
from ctdbpy.services.runtime.actions import action, script_options
from ctdbpy.services.runtime.directories import probe_in_child
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import accounts, file_ids, open_ids, setup, share_options
from ctdbpy.services.smb.setup import SambaState
from ctdbpy.services.storage import direct_directory, shared_directory
from ctdbpy.services.storage.cephfs_sessions import Sessions
from ctdbpy.services.storage.shared_directory import DirectoryView

_CHOICES_MAX: Final = 200
_SCAN_TIMEOUT_S: Final = 5.0


class Directory(TypedDict):
    """A directory that an entry needs.

    is_strict: one that has files must have its owner and group already.
    share: the entry, if smbd reaches its directory without a mount. `path` is then `Share.directory`.
    """

    key: str
    path: str
    owner: str
    group: str
    is_strict: bool
    share: NotRequired[Fields]


class NodeCheck(TypedDict):
    """samba, nfs: None if not asked for, or if the node need not run that server.

    enabled: by script that it has to run, whether it does. handles: the kind that its Samba can grant.
    ids: by name, the uids and gids of those who get permissions. file_ids: by path and algorithm.
    addresses: the public ones. host_addresses: see `portal_addresses.of_host`.
    """

    samba: SambaState | None
    nfs: NfsState | None
    enabled: dict[str, bool]
    views: list[DirectoryView]
    default_groups: dict[str, str]
    addresses: list[str]
    host_addresses: NotRequired[list[str]]
    handles: str
    ids: dict[str, int]
    file_ids: dict[str, dict[str, str]]
    refusal: Refusal | None


class SambaShares(TypedDict):
    """The document, all sections of this node's Samba, and the managed shares that were changed by hand."""

    document: dict[str, Any]
    sections: list[str]
    changed_by_hand: list[str]


class ListedLun(TypedDict):
    """A LUN that this node's 70.iscsi has declared."""

    target: str
    address: str
    initiators: list[str]
    number: int
    file: str
    is_read_only: bool
    is_managed: bool
    size_bytes: int | None


@action("inspection.shares", script=SAMBA)
def read_shares(
    event: ScriptEvent, *, keep: list[str], keep_further: Sequence[str] = (), is_dry_run: bool = False
) -> SambaShares:
    """This first takes over the shares of older releases, and what `shares.take_over` says of these keys.

    is_dry_run: `keep_further` shows in the result, but is not stored.
    """
    document = store.read(event)
    if not shutil.which("smbd"):
        return SambaShares(document=document.to_data(), sections=[], changed_by_hand=[])
    configuration, further = shares.last_configuration(event), () if is_dry_run else keep_further
    changed = shares.read_registry(document, configuration).drift() if document.keys(Share) else {}
    if changed.keys() & {*keep, *further} or shares.has_older_shares(configuration, document):
        shares.take_over(event, configuration, set(keep), set(further))
        document = store.read(event)
    if is_dry_run and changed.keys() & set(keep_further):
        document.amend(shares.read_registry(document, configuration).with_options(set(keep_further)))
    return SambaShares(
        document=document.to_data(), sections=list(configuration.sections), changed_by_hand=sorted(changed)
    )


@action("inspection.document", script="00.ctdb", needs_trust=False)
def read_document(event: ScriptEvent) -> dict[str, Any]:
    """The document with only its shares, which any role may see."""
    document = store.read(event)
    return Document(entries={key: document.entries[key] for key in document.keys(Share)}).to_data()


@action("inspection.luns", script=ISCSI, needs_trust=False)
def list_luns(event: ScriptEvent) -> list[ListedLun]:
    """This works in an outage, too."""
    sizes = {lun.file: lun.size for each in store.last_applied(event).values(Target) for lun in each.luns}
    return [
        ListedLun(
            target=target.name,
            address=target.address,
            initiators=list(target.initiators),
            number=lun.number,
            file=lun.file,
            is_read_only=lun.read_only,
            is_managed=is_managed,
            size_bytes=sizes.get(lun.file) or None,
        )
        for is_managed, declared in ((True, iscsi.load_managed(event)), (False, iscsi.load_by_hand(event)))
        for target in (declared.targets if declared else ())
        for lun in target.luns
    ]


@action("inspection.check", script=SAMBA, needs_trust=False)
def check(
    event: ScriptEvent,
    *,
    servers: list[str],
    directories: list[Directory],
    token: int,
    names: dict[str, list[str]],
    others: dict[str, Fields | None],
    grantees: dict[str, list[str]] | None = None,
    options: dict[str, dict[str, str]] | None = None,
    identified: Sequence[str] = (),
) -> NodeCheck:
    """servers: the scripts to describe. names: users and groups by key. others: targets and the like.

    grantees: by key, the users and groups that get permissions in the file system. options: those of shares.
    identified: the directories whose file ids are to change.
    """
    result = NodeCheck(
        samba=None,
        nfs=None,
        enabled={},
        views=[],
        default_groups={},
        addresses=[],
        handles="",
        ids={},
        file_ids={},
        refusal=None,
    )

    @contextmanager
    def blaming(key: str) -> Iterator[None]:
        try:
            yield
        except (CtdbpyError, OSError) as error:
            is_invalid = isinstance(error, InvalidArgument)
            result["refusal"] = result["refusal"] or Refusal(key=key, text=str(error), is_invalid=is_invalid)

    with blaming(""):
        _describe_servers(event, servers, result)
    groups = result["default_groups"] = {
        "share": result["samba"]["default_group"] if result["samba"] else "users",
        "export": "users",
    }
    with Sessions() as sessions:
        defaults = global_parameters(directories)
        for each in directories:
            with blaming(each["key"]):
                owners = each["owner"], each["group"], groups.get(each["key"].partition("/")[0], "")
                if location := location_of(each, defaults):
                    view = direct_directory.view(
                        sessions, location, token, *owners, is_strict=each["is_strict"]
                    )
                else:
                    view = shared_directory.view(each["path"], token, *owners, is_strict=each["is_strict"])
                result["views"].append(view)
    for key, allowed in names.items() if result["samba"] else ():
        with blaming(key):
            if unknown := [each for each in allowed if not accounts.is_known(each)]:
                raise ServiceError(f"cannot allow {unknown[0]!r}: there is no such user or @group")
    for key, granted in (grantees or {}).items() if result["samba"] else ():
        with blaming(key):
            result["ids"] |= {name: accounts.find(name).id for name in granted}
    for key, parameters in (options or {}).items() if result["samba"] else ():
        with blaming(key):
            for name, text in parameters.items():
                share_options.require_valid(name, None if text == DEFAULT else text)
    for path in identified:
        with blaming(""):
            mount = shared_directory.mount_of(path)
            result["file_ids"][path] = {each: file_ids.compute(mount, each) for each in ALGORITHMS}
    for key, value in decode_changes(others).items():
        with blaming(key):
            if isinstance(value, Target) and ISCSI in result["enabled"]:
                with script_options(ISCSI, event.name) as iscsi_event:
                    targets.check(iscsi_event, [value])
            elif isinstance(value, Continuous) and result["samba"]:
                result["handles"] = continuous.check(event, value.share, is_on=value.is_on)
            elif value == LocalOpenIds() and result["samba"]:
                open_ids.require_possible(setup.read_configuration())
    return result


def global_parameters(directories: Sequence[Directory]) -> Mapping[str, str]:
    """This node's [global], if `location_of` needs it. Raises ServiceError."""
    is_needed = any("share" in each for each in directories) and shutil.which("smbd")
    return setup.read_configuration().sections["global"] if is_needed else {}


def location_of(directory: Directory, defaults: Mapping[str, str]) -> DirectLocation | None:
    """None for a directory of the host. Raises ServiceError."""
    share = decode(directory["key"], directory.get("share"))
    location = share.location(defaults) if isinstance(share, Share) else None
    if location and location.config_file:
        direct_directory.require_protected(location.config_file)
    return location


def _describe_servers(event: ScriptEvent, servers: list[str], result: NodeCheck) -> None:
    for script in servers:
        if services.require_server(event, script):
            result["enabled"][script] = event.is_enabled(script)
    if ISCSI in result["enabled"]:
        result["addresses"] = addresses.public(event)
        result["host_addresses"] = portal_addresses.of_host(event)
    if SAMBA in result["enabled"]:
        result["samba"] = setup.inspect.function(event)
    if NFS in result["enabled"]:
        with script_options(NFS, event.name) as nfs_event:
            result["nfs"] = nfs = managed_exports.inspect.function(nfs_event)
            nfs["has_kerberos"] = kerberos.is_available(configured_server(nfs_event))


@action("inspection.directories", script="00.ctdb")
def list_directories(event: ScriptEvent, *, prefix: str) -> list[str]:
    """The directories on shared file systems whose paths begin like this, for a user to choose from."""
    table = mounts.read_mounts()
    roots = [path for path, each in table.items() if not each.is_local and _is_servable(path)]
    parent = os.path.dirname(prefix)
    if not any(Path(parent).is_relative_to(each) for each in roots):
        return sorted(each for each in roots if each.startswith(prefix))

    def scan(path: str) -> list[str]:
        with os.scandir(path) if _is_servable(path) else nullcontext(()) as found:
            paths = (
                each.path
                for each in found
                if each.path.startswith(prefix) and each.name[0] != "." and each.is_dir(follow_symlinks=False)
            )
            return sorted(filter(str.isprintable, islice(paths, _CHOICES_MAX)))

    try:
        (found,) = probe_in_child([parent], scan, state=event.state_dir("choices"), timeout_s=_SCAN_TIMEOUT_S)
    except TimeoutError as error:
        raise ServiceError(f"cannot list '{parent}': {error}") from None
    return [] if isinstance(found, OSError) else list(found)


@action("inspection.groups", script=SAMBA)
def list_groups(_event: ScriptEvent, *, part: str) -> list[str]:
    """The groups whose names contain this text, for a user to choose from."""
    return [each for each in accounts.groups() if part.casefold() in each.casefold()][:_CHOICES_MAX]


def _is_servable(path: str) -> bool:
    try:
        shared_directory.require_servable(path)
    except CtdbpyError:
        return False
    return True

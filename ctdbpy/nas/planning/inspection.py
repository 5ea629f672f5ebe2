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
from ctdbpy.nas import compat, store
from ctdbpy.nas.access.model import user_lists
from ctdbpy.nas.core.facts import Directory, NodeCheck
from ctdbpy.nas.core.ports import Host
from ctdbpy.nas.core.refusal import Refusal
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import (
    ISCSI,
    NFS,
    SAMBA,
    Fields,
    Share,
    Target,
    decode_changes,
)
from ctdbpy.nas.hosts.local import local_host
from ctdbpy.nas.kinds.service import require_server
from ctdbpy.nas.kinds.share import writing
from ctdbpy.nas.kinds.share.model import DEFAULT
from ctdbpy.nas.kinds.share.registry import RegistryShares
from ctdbpy.nas.planning import planner
from ctdbpy.runtime import addresses
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.options import script_options
from ctdbpy.servers.domain import directory as domain_directory
from ctdbpy.servers.facts.directories import DirectoryView
from ctdbpy.servers.facts.file_ids import ALGORITHMS
from ctdbpy.servers.facts.locations import DirectLocation
from ctdbpy.servers.iscsi import events as iscsi
from ctdbpy.servers.iscsi import portal_addresses
from ctdbpy.servers.nfs import kerberos, managed_exports
from ctdbpy.servers.nfs.servers.selection import configured_server
from ctdbpy.servers.smb import accounts, file_ids, setup, share_options
from ctdbpy.servers.smb.smb_conf import SambaConfiguration
from ctdbpy.servers.storage import direct_directory, mount_options, shared_directory
from ctdbpy.servers.storage.cephfs_sessions import Sessions
from ctdbpy.servers.storage.directories import probe_in_child

_CHOICES_MAX: Final = 200
_SCAN_TIMEOUT_S: Final = 5.0


class SambaShares(TypedDict):
    """The document, all sections of this node's Samba, and the managed shares that were changed by hand."""

    document: dict[str, Any]
    sections: list[str]
    changed_by_hand: list[str]
    #: The lists of users that [global] has.
    defaults: NotRequired[dict[str, str]]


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
    revision: NotRequired[int | None]
    problem: NotRequired[str]


def read_shares(
    node: Node, *, keep: list[str], keep_further: Sequence[str] = (), is_dry_run: bool = False
) -> SambaShares:
    """Read the document and Samba's shares, after taking over those of older releases.

    Args:
        keep, keep_further: The keys of shares whose drift is taken over, too. See `writing.take_over`.
        is_dry_run: That drift shows in the result, but is not stored.
    """
    document = store.read(node)
    with local_host(node) as host:
        configuration = _last_configuration(host)
        if configuration is None:
            return SambaShares(document=document.to_data(), sections=[], changed_by_hand=[])
        changed = {}
        if document.keys(Share):
            changed = _registry_beside(document, host, configuration).drift()
        whole, further = (set(), set()) if is_dry_run else (set(keep), set(keep_further))
        if changed.keys() & (whole | further) or writing.has_older_shares(configuration, document):
            writing.take_over(host, configuration, whole, further)
            document = store.read(node)
        if is_dry_run and changed.keys() & set(keep_further):
            document.amend(_registry_beside(document, host, configuration).with_options(set(keep_further)))
        if is_dry_run and changed.keys() & set(keep):
            document.amend(_registry_beside(document, host, configuration).with_drift(set(keep)))
    return SambaShares(
        document=document.to_data(),
        sections=list(configuration.sections),
        changed_by_hand=sorted(changed),
        defaults={name: configuration.text("global", name) for name in user_lists.PARAMETERS},
    )


def _last_configuration(host: Host) -> SambaConfiguration | None:
    """Samba's last configuration that loaded, if any. A share that breaks it has to be removable."""
    if host.scripts.missing_package(SAMBA):
        return None
    try:
        return host.samba.load()
    except ServiceError:
        return host.samba.last_loaded()


def _registry_beside(document: Document, host: Host, configuration: SambaConfiguration) -> RegistryShares:
    return RegistryShares(document, host.registry.read(), configuration.sections["global"])


def read_document(node: Node) -> dict[str, Any]:
    """The document with only its shares, which any role may see."""
    return store.read(node).only(Share).to_data()


def list_revisions(node: Node, *, kind: str) -> dict[str, int]:
    """By key, the revisions that this node has applied of the entries of one kind."""
    entries = store.last_applied(node).entries
    return {key: entry.revision for key, entry in entries.items() if key.startswith(f"{kind}/")}


def list_luns(node: Node) -> list[ListedLun]:
    """List the LUNs from this node's own files, so that it works in an outage, too."""
    applied = store.last_applied(node)
    sizes = {lun.file: lun.size for each in applied.values(Target) for lun in each.luns}
    problems = iscsi.NOT_SERVED.read(node) or {}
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
            revision=applied.revision_of(Target.key_for(target.name)) if is_managed else None,
            problem=problems.get(lun.file, ""),
        )
        for is_managed, declared in ((True, iscsi.load_managed(node)), (False, iscsi.load_by_hand(node)))
        for target in (declared.targets if declared else ())
        for lun in target.luns
    ]


def check(
    node: Node,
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
    """Answer the `Questions` of a survey, whose fields are the arguments. token: names its marker files."""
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

    with local_host(node) as host:
        with _blaming(result, ""):
            _describe_servers(node, host, servers, result)
        _view_directories(directories, token, result)
        if result["samba"]:
            _check_accounts(node, names, grantees or {}, result)
            _check_options(options or {}, result)
        for path in identified:
            with _blaming(result, ""):
                mount = shared_directory.mount_of(path)
                result["file_ids"][path] = {each: file_ids.compute(mount, each) for each in ALGORITHMS}
        for key, value in decode_changes(others).items():
            with _blaming(result, key):
                planner.answer(host, {key: value}, result)
    return result


@contextmanager
def _blaming(result: NodeCheck, key: str) -> Iterator[None]:
    """The first error of such a block becomes the node's refusal, because of this entry."""
    try:
        yield
    except (CtdbpyError, OSError) as error:
        if result["refusal"] is None:
            result["refusal"] = Refusal(
                key=key, text=str(error), is_invalid=isinstance(error, InvalidArgument)
            )


def _view_directories(directories: list[Directory], token: int, result: NodeCheck) -> None:
    """Look for the survey's markers, and resolve the owners."""
    groups = result["default_groups"] = {"share": "users", "export": "users"}
    if result["samba"]:
        groups["share"] = result["samba"]["default_group"]
    defaults = global_parameters(directories)
    with Sessions() as sessions:
        for each in directories:
            owners = each["owner"], each["group"], groups.get(each["key"].partition("/")[0], "")
            is_strict = each["is_strict"]
            with _blaming(result, each["key"]):
                location = location_of(each, defaults)
                if location is None:
                    view = shared_directory.view(each["path"], token, *owners, is_strict=is_strict)
                    # Only `apply` is not strict. With a directory that exists, it may be a restore.
                    if is_strict or not view["exists"]:
                        _add_mount_faults(view, each["path"])
                else:
                    view = direct_directory.view(sessions, location, token, *owners, is_strict=is_strict)
                result["views"].append(view)


def _add_mount_faults(view: DirectoryView, path: str) -> None:
    mount = shared_directory.mount_of(path)
    view["losses"] = mount_options.find_losses(mount)
    view["has_local_locks"] = mount_options.has_local_locks(mount)


def _check_accounts(
    node: Node, names: dict[str, list[str]], grantees: dict[str, list[str]], result: NodeCheck
) -> None:
    """Check that Samba knows these names. Those that get permissions also need an id."""
    with _blaming(result, ""):
        asked = [name for each in (*names.values(), *grantees.values()) for name in each]
        if not domain_directory.are_local(asked):
            domain_directory.require_controller(setup.current_configuration(node))
    if result["refusal"]:
        return
    for key, allowed in names.items():
        with _blaming(result, key):
            for name in allowed:
                if not accounts.is_known(name):
                    raise ServiceError(f"cannot allow {name!r}: there is no such user or @group")
    for key, granted in grantees.items():
        with _blaming(result, key):
            for name in granted:
                result["ids"][name] = accounts.find(name).id


def _check_options(options: dict[str, dict[str, str]], result: NodeCheck) -> None:
    """Ask this node's Samba about each new option. The nodes may have different releases."""
    for key, parameters in options.items():
        with _blaming(result, key):
            for name, text in parameters.items():
                share_options.require_valid(name, None if text == DEFAULT else text)


def global_parameters(directories: Sequence[Directory]) -> Mapping[str, str]:
    """This node's [global], if `location_of` needs it. Raises ServiceError."""
    is_needed = any("share" in each for each in directories) and shutil.which("smbd")
    return setup.read_configuration().sections["global"] if is_needed else {}


def location_of(directory: Directory, defaults: Mapping[str, str]) -> DirectLocation | None:
    """Where smbd reaches a directory. None for one of the host. Raises ServiceError."""
    if "share" not in directory:
        return None
    location = Share.from_fields(compat.present_fields(directory["share"])).location(defaults)
    if location and location.config_file:
        direct_directory.require_protected(location.config_file)
    return location


def _describe_servers(node: Node, host: Host, servers: list[str], result: NodeCheck) -> None:
    """Describe those of these servers that this node has to run. Raises ServiceError if it lacks one."""
    for script in servers:
        if require_server(host.scripts, script):
            result["enabled"][script] = node.is_enabled(script)
    if ISCSI in result["enabled"]:
        result["addresses"] = addresses.public(node)
        result["host_addresses"] = portal_addresses.of_host(node)
    if SAMBA in result["enabled"]:
        result["samba"] = setup.inspect(node)
    if NFS in result["enabled"]:
        with script_options(node, NFS) as nfs_node:
            result["nfs"] = nfs = managed_exports.inspect(nfs_node)
            nfs["has_kerberos"] = kerberos.is_available(configured_server(nfs_node))


def list_directories(node: Node, *, prefix: str) -> list[str]:
    """The directories on shared file systems whose paths begin like this, for a user to choose from."""
    table = mounts.read_mounts()
    roots = [path for path, each in table.items() if not each.is_local and _is_servable(path)]
    parent = os.path.dirname(prefix)
    if not any(Path(parent).is_relative_to(each) for each in roots):
        return sorted(each for each in roots if each.startswith(prefix))

    def scan(path: str) -> list[str]:
        """List one directory. This runs in a child, because the file system may hang."""
        with os.scandir(path) if _is_servable(path) else nullcontext(()) as found:
            paths = (
                each.path
                for each in found
                if each.path.startswith(prefix) and each.name[0] != "." and each.is_dir(follow_symlinks=False)
            )
            return sorted(filter(str.isprintable, islice(paths, _CHOICES_MAX)))

    try:
        (found,) = probe_in_child([parent], scan, state=node.state_dir("choices"), timeout_s=_SCAN_TIMEOUT_S)
    except TimeoutError as error:
        raise ServiceError(f"cannot list '{parent}': {error}") from None
    return [] if isinstance(found, OSError) else list(found)


def list_groups(_node: Node, *, part: str) -> list[str]:
    """The groups whose names contain this text, for a user to choose from."""
    return [each for each in accounts.groups() if part.casefold() in each.casefold()][:_CHOICES_MAX]


def _is_servable(path: str) -> bool:
    try:
        shared_directory.require_servable(path)
    except CtdbpyError:
        return False
    return True

# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes this host a NAS of one node, with the Samba that it has. `serve_undo` takes that back.

It is a sequence of the other commands, and each of them is idempotent. So a second run finishes a first one.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

from ctdbpy.admin.bootstrap import account_adoption, host_facts, host_steps, stored_node
from ctdbpy.admin.bootstrap import setup as bootstrap
from ctdbpy.admin.bootstrap.plan import InitAnswers, parse_node
from ctdbpy.admin.commands import shares
from ctdbpy.admin.commands.answers import Done
from ctdbpy.admin.nas import grants
from ctdbpy.admin.nas.change import describe_left_out
from ctdbpy.client.connection import Connection, NoDaemon
from ctdbpy.client.nodes import Cluster
from ctdbpy.conditions import codes
from ctdbpy.config.configuration import load
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.paths import Paths
from ctdbpy.daemon.files.own_address import LOOPBACK, with_address
from ctdbpy.errors import CheckError, ClientError, CtdbpyError, ServiceError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.nas.adoption import give_back, share_adoption
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import SAMBA, Share, User, select
from ctdbpy.nas.grants import reach
from ctdbpy.nas.hosts import samba_daemons
from ctdbpy.nas.kinds.share.model import HOMES
from ctdbpy.nas.planning import survey
from ctdbpy.runtime import checks, options
from ctdbpy.runtime.node import Node
from ctdbpy.servers.facts.directories import overlaps
from ctdbpy.servers.smb import direct_shares, password_sync, smbd
from ctdbpy.servers.smb import setup as samba
from ctdbpy.servers.smb.installation import main_file
from ctdbpy.servers.smb.section_files import SectionFiles
from ctdbpy.servers.smb.smb_conf import SambaConfiguration
from ctdbpy.servers.storage import expected_mounts, shared_directory


@dataclass(frozen=True, slots=True)
class Folder:
    """What to share. name: "" for the folder's own. acls: see `Share`."""

    path: str
    name: str = ""
    is_private: bool = False
    acls: bool | None = None


@dataclass(slots=True)
class SingleNode:
    """What has passed the checks.

    cluster: None if the host is a node already. new_address: what that node's address becomes, or "".
    share: None unless it is new. share_name: that of the folder, also if it is shared already.
    notes: what will happen. side_effects: what else changes for the host's users.
    left_out: the shares and accounts that will not be adopted.
    """

    cluster: bootstrap.ClusterSetup | None = None
    new_address: str = ""
    share: Share | None = None
    share_name: str = ""
    disconnects: bool = False
    disables_homes: bool = False
    notes: list[str] = field(default_factory=list)
    side_effects: list[str] = field(default_factory=list)
    left_out: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def check(paths: Paths, folder: Folder | None, address: str) -> SingleNode:
    """Plan, and change nothing. Raises CtdbpyError, with all obstacles."""
    found, node = SingleNode(), samba_node()
    obstacles: list[CtdbpyError] = []
    if host_facts.collect_report(paths).taken and paths.cluster.exists():
        _check_node(found, paths, address)
    else:
        with _collecting(obstacles):
            _plan_node(found, paths, address)
    with _collecting(obstacles):
        _check_samba(found, node, folder, obstacles)
    if len(obstacles) == 1:
        raise obstacles[0]
    if obstacles:
        raise ClientError("\n".join(dict.fromkeys(map(str, obstacles))))
    return found


def start(paths: Paths, checked: SingleNode, progress: Callable[[str], None]) -> None:
    """Start the daemon. A Samba that is not clustered goes on as it is. Raises CtdbpyError."""
    try:
        _store_folders(paths)
        if checked.disables_homes:
            SectionFiles(main_file()).comment_out([HOMES], "disabled")
    except OSError as error:
        raise ClientError(f"cannot write '{error.filename2 or error.filename}': {error.strerror}") from None
    if checked.cluster:
        bootstrap.install(checked.cluster, paths, progress)
        return
    if checked.new_address and (file := load(paths).cluster):
        host_steps.restart_alone(paths, with_address(file, checked.new_address))
    host_steps.start(samba_node())


def take_over(cluster: Cluster, checked: SingleNode) -> Iterator[Done]:
    """Make Samba clustered, adopt what it has, and add the share. Raises CtdbpyError."""
    cluster.wait_healthy()
    node = samba_node()
    host_steps.finish(node)
    give_back.update_document(node)
    yield shares.adopt(cluster, all=True)
    if any(accounts := account_adoption.samba_accounts()):
        yield account_adoption.adopt(cluster, *accounts, needs_all=False)
    if new := checked.share:
        yield shares.add(
            cluster,
            share=new.name,
            path=new.path,
            owner=new.owner,
            group=new.group,
            allow=tuple(new.allow),
            acls=new.acls,
        )
    if checked.share_name:
        yield from map(Done, grants.describe_reach(cluster, checked.share_name))


@contextmanager
def locked(paths: Paths) -> Iterator[None]:
    """Allow one `serve` or `serve --undo` at a time. Raises ClientError."""
    with ExitStack() as stack:
        try:
            stack.enter_context(checks.locked(paths.run.with_name("ctdbctl-serve.lock"), blocking=False))
        except BlockingIOError:
            raise ClientError("cannot go on: another 'ctdbctl serve' runs; wait for it, or end it") from None
        yield


def samba_node() -> Node:
    """This node with the options of 50.samba, or without them if they do not load."""
    plain = Node.from_environment(os.environ)
    try:
        return options.load(plain, SAMBA)
    except CheckError:
        return plain


@contextmanager
def _collecting(obstacles: list[CtdbpyError]) -> Iterator[None]:
    """Note the block's error, so that the other checks still run."""
    try:
        yield
    except CtdbpyError as error:
        obstacles.append(error)


def _check_samba(found: SingleNode, node: Node, folder: Folder | None, obstacles: list[CtdbpyError]) -> None:
    """Check Samba, its shares and accounts, and the new folder."""
    configuration = samba.read_configuration()
    bare: set[str] = set()
    if configuration.value("global", "clustering") != "yes":
        with _collecting(obstacles):
            bare = _rehearse_samba(found, node, configuration)
    directories = filter(None, map(configuration.directory_of, share_adoption.file_shares(configuration)))
    shared_directory.allowed_folders().update(each.directory for each in directories if not each.is_parent)
    if folder is not None:
        with _collecting(obstacles):
            folder = replace(folder, path=os.path.realpath(folder.path))
            _require_mounted(node, folder.path, bare)
            _plan_share(found, configuration, folder)
    with _collecting(obstacles):
        _rehearse_adoption(found, configuration)
    plan = survey.rehearse(node, [found.share] if found.share else [])
    if found.share:
        text = f"{found.share.path!r} is shared as {found.share.name!r}"
        found.notes.append("; ".join([text, *plan.directory_notes]))


def _rehearse_adoption(found: SingleNode, configuration: SambaConfiguration) -> None:
    refused = share_adoption.rehearse(configuration)
    if refused:
        text = describe_left_out({repr(name): reason for name, reason in refused.items()})
        found.left_out.append(f"{text}; such shares go on as they are")
    accounts = account_adoption.plan(Document(), *account_adoption.samba_accounts())
    Document().propose(accounts.changes)
    if accounts.warning:
        found.left_out.append(accounts.warning)
    share_count = len(share_adoption.file_shares(configuration)) - len(refused)
    user_count = len(select(User, accounts.changes))
    if share_count or user_count:
        found.notes.append(f"ctdbctl takes over the shares ({share_count}) and local users ({user_count})")


def _plan_node(found: SingleNode, paths: Paths, address: str) -> None:
    node = parse_node(address or LOOPBACK, "")
    reports = bootstrap.collect_reports([node], lambda _what: None)
    found.cluster = bootstrap.plan_setup(paths, [node], reports, InitAnswers(), "")
    bootstrap.check_all(found.cluster, lambda _what: None)
    place = f" at {node.address}" if address else ""
    found.notes.append(f"ctdbpyd starts{place}, now and at each boot")


def _check_node(found: SingleNode, paths: Paths, address: str) -> None:
    stored_node.require_single(paths)
    try:
        Connection(paths.socket).close()
    except NoDaemon:
        if samba.has_clustering_block():
            raise ClientError(
                "cannot serve: Samba needs ctdbpyd, which does not run; start it with 'systemctl start "
                "ctdbpyd', or go back with 'ctdbctl serve --undo'"
            ) from None
    wanted = parse_node(address, "").address if address else ""
    if wanted and wanted != load(paths).settings.node_address:
        if not is_local_address(wanted):
            raise ClientError(f"cannot use the address {wanted}: this host does not have it")
        found.new_address, found.disconnects = wanted, True
        found.notes.append(f"ctdbpyd and its servers restart, and the node gets the address {wanted}")


def _rehearse_samba(found: SingleNode, node: Node, configuration: SambaConfiguration) -> set[str]:
    """A node's smbd starts only on conditions that a stand-alone one does not have.

    Returns the empty directories on which a share's file system seems to be missing.
    """
    try:
        rehearsal = smbd.rehearse_start(node, configuration)
    except ServiceError as error:
        raise ClientError(
            f"cannot serve, nothing was changed: {error}; repair that, or give the share 'available = no'"
        ) from None
    found.disconnects = True
    for condition in rehearsal.conditions:
        if condition.code == codes.SHARE_CLOSED:
            found.warnings.append(f"{condition.fact('names')} will be closed for now: {condition.root}")
        else:
            found.warnings.append(str(condition))
    if state := samba.own_state(configuration):
        found.notes.append(f"Samba restarts, and keeps its SIDs, {', '.join(state)}")
    elif _has_unused_homes(configuration):
        found.disables_homes = True
        found.side_effects.append("[homes] in smb.conf becomes a comment: ctdbctl's users have no home there")
    found.side_effects.append(
        "Samba's tools on this host need root from now on, also smbpasswd, testparm and 'net usershare'; "
        "users change their passwords from a client"
    )
    if password_sync.blocks_changes(configuration):
        found.side_effects.append(
            f"'{password_sync.PARAMETER}' is turned off, because with Debian's 'passwd chat' it lets no "
            "user change a password"
        )
    if samba_daemons.would_lose_netbios(node):
        found.side_effects.append("nmbd stops; 'ctdbctl script enable 48.netbios' starts it again")
    for each in rehearsal.mount_points:
        found.side_effects.append(f"if '{each}' is unmounted, its share is closed until it is mounted again")
    return rehearsal.bare


def _has_unused_homes(configuration: SambaConfiguration) -> bool:
    """For a Samba without passwords. Its distribution's [homes] would list a dead share for each new user."""
    if samba.is_in_domain(configuration) or configuration.value("global", "passdb backend") != "tdbsam":
        return False
    homes = configuration.sections.get(HOMES, {})
    is_stock = homes.get("valid users", "").startswith("%S") and not configuration.text(HOMES, "path")
    return is_stock and not SectionFiles(main_file()).obstacle(HOMES, [HOMES])


def _require_mounted(node: Node, path: str, bare: set[str]) -> None:
    """The folder would be made below an empty mount point, and its share be closed at once."""
    if node.option_bool(direct_shares.SKIP_OPTION, default=False):
        return
    memory = expected_mounts.REMEMBERED.of("samba")
    if reason := expected_mounts.find_unmounted_paths(node, memory, "the folder", lambda: [path]).get(path):
        raise ClientError(f"cannot share {path!r}, nothing was changed: {reason}")
    if directory := next(filter(Path(path).is_relative_to, bare), None):
        raise ClientError(
            f"cannot share {path!r}, nothing was changed: {directory!r} is empty, and lacks the folder of "
            "another share; is its file system mounted?"
        )


def _plan_share(found: SingleNode, configuration: SambaConfiguration, folder: Folder) -> None:
    path = folder.path
    found.share_name = _find_share(configuration, folder)
    if found.share_name:
        if folder.is_private and not configuration.text(found.share_name, "valid users"):
            raise ClientError(
                f"cannot make {path!r} private: all users have it as {found.share_name!r} already; "
                "name those who keep it with 'ctdbctl share set --allow'"
            )
        return
    share = Share(folder.name or Path(path).name, path, acls=folder.acls)
    if folder.is_private:
        has_files = os.path.isdir(path) and shared_directory.has_files(path)
        owner = "" if has_files else reach.ROOT
        share = replace(share, allow=[reach.ROOT], owner=owner, group=owner)
    share.check()
    found.share, found.share_name = share, share.name
    shared_directory.allowed_folders().add(path)
    for parent in Path(path).parents:
        if parent.exists() and not parent.stat().st_mode & stat.S_IXOTH:
            found.warnings.append(f"other users cannot pass through '{parent}'; 'chmod o+x' on it lets them")


def _find_share(configuration: SambaConfiguration, folder: Folder) -> str:
    """The name under which the folder is shared already, or "". Raises ClientError if it overlaps a share."""
    served = {each: found for each in configuration.sections if (found := configuration.directory_of(each))}
    places = {each: os.path.realpath(found.directory) for each, found in served.items()}
    for name, place in places.items():
        if place == folder.path and folder.name.lower() in ("", name.lower()):
            return name
    for name, place in places.items():
        if overlaps(folder.path, place):
            raise ClientError(
                f"cannot share {folder.path!r}: it has files of the share {name!r}, whose restrictions would "
                "not hold there; leave the folder out, and use 'ctdbctl share add' afterwards"
            )
    return ""


def _store_folders(paths: Paths) -> None:
    lines = ["# Folders of this host that may be shared. Written by 'ctdbctl serve'."]
    lines += sorted(shared_directory.allowed_folders())
    paths.local_folders.parent.mkdir(mode=0o755, exist_ok=True)
    replace_file(paths.local_folders, os.fsencode("".join(f"{each}\n" for each in lines)), 0o644)

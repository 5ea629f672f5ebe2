# SPDX-License-Identifier: GPL-3.0-or-later
"""The shares, exports and accounts of this node as the model needs them: now, or after a change."""

from __future__ import annotations

import shutil
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from typing import Final, Self

from ctdbpy.config.schema.storage import CEPHFS, GLUSTERFS
from ctdbpy.errors import NotFound
from ctdbpy.nas import store
from ctdbpy.nas.access.model import share_acl
from ctdbpy.nas.access.model.nfs import NfsExport
from ctdbpy.nas.access.model.people import Login
from ctdbpy.nas.access.model.permissions import NfsChecks, Permissions
from ctdbpy.nas.access.model.sessions import Location, Parts, is_within, split_path
from ctdbpy.nas.access.model.smb import SmbShare
from ctdbpy.nas.access.node_accounts import NodeAccounts, PendingChanges
from ctdbpy.nas.access.samba_databases import SambaAccounts, read_share_permissions
from ctdbpy.nas.access.tree_permissions import read_permissions
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Account, Changes, Share, User, select
from ctdbpy.nas.grants import directories
from ctdbpy.nas.kinds.share import effective
from ctdbpy.nas.kinds.share.model import canonical
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.options import script_options
from ctdbpy.servers.domain.directory import require_controller
from ctdbpy.servers.facts.nfs_servers import AclFault
from ctdbpy.servers.nfs.served_rules import served_rules
from ctdbpy.servers.nfs.servers import ganesha_acls
from ctdbpy.servers.nfs.servers.base import NfsServer
from ctdbpy.servers.nfs.servers.ganesha import Ganesha
from ctdbpy.servers.nfs.servers.selection import configured_server
from ctdbpy.servers.smb import setup
from ctdbpy.servers.smb.installation import main_file
from ctdbpy.servers.smb.section_files import SectionFiles
from ctdbpy.servers.smb.smb_conf import SambaConfiguration
from ctdbpy.servers.storage import locations
from ctdbpy.servers.storage.acls import Trustee
from ctdbpy.servers.storage.shared_directory import OpenDirectory

_FSALS: Final = {CEPHFS: "CEPH", GLUSTERFS: "GLUSTER"}


@dataclass(frozen=True, slots=True)
class Snapshot:
    """All that decides about access, apart from the files. shares: by their canonical names."""

    node: Node
    document: Document
    configuration: SambaConfiguration
    shares: dict[str, SmbShare]
    exports: dict[Parts, NfsExport]
    accounts: NodeAccounts

    @classmethod
    def read(cls, node: Node) -> Self:
        """Raises CtdbpyError."""
        document = store.read(node)
        configuration = SambaConfiguration.parse("")
        if shutil.which("smbd"):
            configuration = setup.current_configuration(node)
        defaults = configuration.sections["global"]
        with store.connect(node) as connection:
            accounts = NodeAccounts(SambaAccounts.read(connection, defaults), defaults)
            descriptors = read_share_permissions(connection)

        shares = effective.served_shares(configuration)
        doubts = _find_doubts(configuration) if shares else {}
        for identity, share in shares.items():
            doubt = doubts.get(identity) or doubts.get("global", "")
            descriptor = descriptors.get(share.name.lower(), b"")
            readers = tuple(f"S-1-22-1-{uid}" for uid in share_acl.strict_readers(descriptor))
            shares[identity] = replace(share, descriptor=descriptor, doubt=doubt, strict_readers=readers)
        return cls(node, document, configuration, shares, _read_exports(node, document), accounts)

    @classmethod
    def read_for_command(cls, node: Node) -> Self:
        """Like `read`, but raises NoController at once if the lookups of accounts would wait for one."""
        if shutil.which("smbd"):
            require_controller(setup.current_configuration(node))
        return cls.read(node)

    def share(self, name: str) -> SmbShare:
        """Raises NotFound."""
        if canonical(name) not in self.shares:
            raise NotFound(f"cannot find the share {name!r}; see 'ctdbctl share list'")
        return self.shares[canonical(name)]

    def read_top(self, name: str) -> Location:
        """The directory of a share, with its permissions. Raises CtdbpyError."""
        with self.opened(name) as directory:
            return Location(self.share(name).top, (*self.read_parents(name), read_permissions(directory)))

    def opened(self, name: str) -> AbstractContextManager[OpenDirectory]:
        """Open the directory of a share. Raises CtdbpyError."""
        share = self.share(name)
        return directories.opened(self.node, share.top, self.configuration.location_of(share.name))

    def read_parents(self, name: str) -> tuple[Permissions, ...]:
        """The permissions of the folders above a share. Raises OSError."""
        share = self.share(name)
        return directories.read_parents(share.top, self.configuration.location_of(share.name))

    def after(self, changes: Changes) -> Snapshot:
        """The snapshot once a change is applied. It has no new shares, and removed ones are unavailable."""
        document = Document.from_data(self.document.to_data())
        document.propose(changes)
        shares = dict(self.shares)
        for key in changes:
            old = self.document.at(Share, key)
            if old is not None and old.identity in shares:
                new = document.at(Share, key) or replace(old, options={"available": "no"})
                shares[old.identity] = effective.changed(shares[old.identity], document, old, new)
        accounts = self.accounts.with_changes(self._pending(changes))
        exports = _read_exports(self.node, document)
        return Snapshot(self.node, document, self.configuration, shares, exports, accounts)

    def exports_near(self, top: Parts) -> list[Parts]:
        """The exports that have files of a directory."""
        return [each for each in self.exports if overlap(each, top)]

    def _pending(self, changes: Changes) -> PendingChanges:
        pending = PendingChanges()
        users = select(User, changes)
        for key, value in changes.items():
            account = self.document.at(Account, key)
            if account is not None and value is None and not account.adopted:
                pending.removed.add(Trustee(is_group=bool(account.SIGN), id=account.id))
            old, new = self.document.at(User, key), users.get(key)
            if old is None:
                continue
            if new is None:
                pending.logins[old.id] = Login.NO_PASSWORD
                pending.left[old.id] = self._gids(set(old.groups))
                continue
            pending.joined[old.id] = self._gids(new.all_groups - old.all_groups)
            pending.left[old.id] = self._gids(old.all_groups - new.all_groups)
            if new.disabled is not None and (new.disabled != old.disabled or new == old):
                pending.logins[old.id] = Login.DISABLED if new.disabled else Login.ENABLED
        return pending

    def _gids(self, names: set[str]) -> set[int]:
        return {group.id for group in filter(None, map(self.accounts.group, names))}


def overlap(one: Parts, other: Parts) -> bool:
    return is_within(one, other) or is_within(other, one)


def _read_exports(node: Node, document: Document) -> dict[Parts, NfsExport]:
    served = served_rules(node, document)
    if not served:
        return {}
    checks = _find_nfs_checks(node)
    tops = Counter(split_path(each.path) for each in served)
    found = {}
    for each in served:
        top = split_path(each.path)
        doubt = "several exports have this path" if tops[top] > 1 else each.doubt
        is_nested = any(top[:depth] in tops for depth in range(len(top)))
        found[top] = NfsExport(top, each.rules, each.manages_gids, doubt, checks(each.path), is_nested)
    return found


def read_acl_faults(node: Node) -> dict[str, str]:
    """See `ganesha_acls.faults`. The kernel's server has none."""
    server = _nfs_server(node)
    return ganesha_acls.faults(server) if isinstance(server, Ganesha) else {}


def _nfs_server(node: Node) -> NfsServer:
    with script_options(node, "60.nfs") as nfs_node:
        return configured_server(nfs_node)


def _find_nfs_checks(node: Node) -> Callable[[str], NfsChecks]:
    """How this node's NFS server checks permissions, by an export's path."""
    server = _nfs_server(node)
    if not isinstance(server, Ganesha):
        return lambda _path: NfsChecks.KERNEL
    faults = ganesha_acls.faults(server)

    def of_ganesha(path: str) -> NfsChecks:
        fsal = _FSALS.get(locations.kind_of(path), "VFS")
        return NfsChecks.MODE if faults.get(fsal) == AclFault.IGNORES_ACLS else NfsChecks.CONVERTED_ACL

    return of_ganesha


def _find_doubts(configuration: SambaConfiguration) -> dict[str, str]:
    """By section, why testparm may not show what a client gets. That of [global] counts for all."""
    if configuration.value("global", "clustering") != "yes":
        return {"global": "this Samba is not clustered; see 'ctdbctl share setup'"}
    files = SectionFiles(main_file())
    doubts = {}
    for section, source in files.early_copies.items():
        doubts[section] = f"it copies [{source}], which goes on further down, so smbd and testparm differ"
    for section, file in files.client_includes().items():
        doubts[section] = f"smb.conf reads {file!r}, which depends on the client"
    return doubts

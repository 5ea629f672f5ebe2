# SPDX-License-Identifier: GPL-3.0-or-later
"""What the top of a share tells about a grant or a revoke, before anything is changed."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from ctdbpy.nas.access.model.comparison import Comparison, Pair
from ctdbpy.nas.access.model.decisions import Right, Verdict
from ctdbpy.nas.access.model.people import OTHERS
from ctdbpy.nas.access.model.sessions import Location
from ctdbpy.nas.access.model.smb import SmbShare
from ctdbpy.nas.access.model.user_lists import ListCheck, has_name, is_group
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Export, Group, Share, User
from ctdbpy.nas.grants.messages import Grant
from ctdbpy.nas.grants.snapshot import Snapshot, read_acl_faults
from ctdbpy.nas.kinds import acl_leaks
from ctdbpy.runtime.node import Node
from ctdbpy.servers.facts.nfs_servers import AclFault
from ctdbpy.servers.nfs.servers import ganesha_acls
from ctdbpy.servers.smb.smb_conf import join_list
from ctdbpy.servers.storage.acls import WRITE, Access, Trustee, effective_rights


def is_lowering(grant: Grant, comparison: Comparison, top: Location) -> bool:
    """Whether a grant makes a reader of an account that can write. top: before the change."""
    if grant.access != Access.READ or grant.includes_closed:
        return False
    name = comparison.population.find(grant.name).before.name
    return bool(_own_bits(grant.account.trustee, top) & WRITE) or comparison.could_write(name, top)


def find_acl_leaks(node: Node, document: Document, name: str) -> Iterator[str]:
    """Why the NFS server must not get the ACLs of a grant on this share."""
    share = document.get(Share, name)
    if share is None or share.client:
        return
    exports = acl_leaks.guarded_exports(share.path, document.values(Export))
    faults = read_acl_faults(node) if exports else {}
    if faults and ganesha_acls.find_misread(share.path, AclFault.IGNORES_MODE, 0):
        # The directory has a default ACL already, so the grant makes that fault no worse.
        faults = {fsal: each for fsal, each in faults.items() if each != AclFault.IGNORES_MODE}
    yield from acl_leaks.find_leaks(exports, faults)


class GroupRights:
    """What the groups of a user still give after the revoke of that user."""

    def __init__(self, name: str, snapshot: Snapshot, comparison: Comparison, top: Pair[Location]) -> None:
        self._name = name
        self._document = snapshot.document
        self._share = snapshot.share(comparison.share)
        self._comparison = comparison
        self._top = top
        user = None if is_group(name) else snapshot.accounts.user(name)
        self._user = "" if user is None or has_name(self._share.lists.invalid, name) else user.name
        self._trustee = Trustee(is_group=False, id=user.credentials.uid if user else -1)

    def why_raised(self) -> str:
        """The refusal of a revoke that would end the limit of a reader, or ""."""
        if not (self._user and self._is_reader()):
            return ""
        # A group of `write list` may write further down, if not at the top.
        listed = filter(is_group, self._share.lists.writers)
        groups = self._groups_with(Right.WRITE) or [each for each in listed if self._is_member(each)]
        if not groups:
            return ""
        grant = shlex.join(["ctdbctl", "share", "grant", self._share.name, self._name])
        return (
            f"the reader '{self._name}' would then write, {_as(groups)}; to shut the user out, first "
            f"{self._advice(groups)}, and then repeat this; to let the user write, run: {grant}"
        )

    def describe_remainder(self) -> str:
        """A warning that names the command which ends those rights, or ""."""
        if (
            not self._user
            or self._comparison.foresee(self._user, self._top.after, Right.READ).verdict is Verdict.NO
        ):
            return ""
        groups = self._groups_with(Right.READ)
        if not groups:
            return ""
        return f"'{self._name}' keeps access, {_as(groups)}; to end that, {self._advice(groups)}"

    def is_shut_out(self) -> bool:
        """Whether the new lists admit the user neither by name nor through a group."""
        share = self._comparison.routes[0].servers.after
        if not self._user or not isinstance(share, SmbShare):
            return False
        person, accounts = (
            self._comparison.population.find(self._user).after,
            self._comparison.population.accounts,
        )
        return ListCheck(share.lists, share.name, person, accounts.after).may_connect().verdict is Verdict.NO

    def _is_reader(self) -> bool:
        """Whether a list or an ACL entry that names the user keeps the user from writing."""
        lists, name = self._share.lists, self._name
        if has_name(lists.readers, name) and not has_name(lists.writers, name):
            return True
        bits = _own_bits(self._trustee, self._top.before)
        return (
            bool(bits) and not bits & WRITE and not self._comparison.could_write(self._user, self._top.before)
        )

    def _groups_with(self, right: Right) -> list[str]:
        """The user's groups that have a right. Only OTHERS, if all users have it."""
        comparison, top = self._comparison, self._top.after
        # Without the directory, the lists alone decide.
        enough = (Verdict.YES,) if top.chain else (Verdict.YES, Verdict.UNKNOWN)
        if comparison.foresee(OTHERS, top, right).verdict in enough:
            return [OTHERS]
        groups = [each for each in comparison.population.names(top.chain) if is_group(each)]
        own = [each for each in groups if self._is_member(each)]
        return [each for each in own if comparison.foresee(each, top, right).verdict in enough]

    def _is_member(self, group: str) -> bool:
        return self._comparison.population.is_meant(self._user, group)

    def _advice(self, groups: list[str]) -> str:
        user = self._document.get(User, self._user)
        names = [each.removeprefix("@") for each in groups]
        if user and all(name in user.groups and self._document.get(Group, name) for name in names):
            options = [word for name in names for word in ("--remove-group", name)]
            return "run: " + shlex.join(["ctdbctl", "user", "set", user.name, *options])
        refused = join_list([*self._share.lists.invalid, self._name])
        command = shlex.join(
            ["ctdbctl", "share", "set", self._share.name, "--option", f"invalid users={refused}"]
        )
        if groups == [OTHERS]:
            return f"run: {command}"
        return f"take the user out of {' and '.join(groups)}, or run: {command}"


def _own_bits(trustee: Trustee, top: Location) -> int:
    """Those of the account's entry in the POSIX ACL."""
    if not top.chain:
        return 0
    return effective_rights(top.chain[-1].access).named.get(trustee, 0)


def _as(groups: list[str]) -> str:
    return "as all users may" if groups == [OTHERS] else f"as a member of {' and '.join(groups)}"

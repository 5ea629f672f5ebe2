# SPDX-License-Identifier: GPL-3.0-or-later
"""What the permissions of one file or folder let a user do, by SMB and by NFS.

smbd checks a Windows ACL, and then acts as the user, so the kernel checks the POSIX ACL, too. A Windows ACL
that smbd derives from the POSIX ACL adds up all entries of a user, and so refuses no more than the kernel,
unless the user's token lacks a SID.

For NFS, the answer is what the server permits. A client's kernel may refuse more by itself.

Source: Linux's fs/namei.c, fs/posix_acl.c and fs/nfsd/vfs.c; Samba's source3/smbd/open.c; NFS-Ganesha's
src/FSAL/access_check.c and posix_acls.c.
"""

from __future__ import annotations

import stat
from collections.abc import Mapping
from typing import Final, NamedTuple

from ctdbpy.nas.access.model import file_settings, windows_acl
from ctdbpy.nas.access.model.decisions import Decision, Right, Verdict, all_of, allowed, refused, unknown
from ctdbpy.nas.access.model.file_settings import FileSettings
from ctdbpy.nas.access.model.permissions import Credentials, Namer, NfsChecks, Permissions
from ctdbpy.nas.access.model.posix_acl import ALL, PosixAcl, spell
from ctdbpy.servers.storage.acls import EXECUTE, READ, WRITE, Trustee

_ROOT: Final = allowed("root may do everything")
_WITHOUT_EVERYONE: Final = unknown(
    "with a forced group, Samba may deny anonymous guests what all others have"
)
_WITHOUT_OWN_SID: Final = unknown(
    "only the guest account's own entry allows it, which Samba may reserve for the logins of 'map to guest'"
)
_NO_OBJECTION: Final = allowed("")
_NFS4_ACL: Final = unknown("it has an NFSv4 ACL")


def check(
    file: Permissions, who: Credentials, right: Right, smb: Mapping[str, str] | None, name_of: Namer
) -> Decision:
    """Whether a user who has reached a file can read or write it. smb: the share's; None for NFS."""
    assert right is not Right.DELETE, "that also depends on the folder"
    if right is Right.WRITE and file.is_immutable:
        return refused("it is immutable or append-only (chattr)")
    if smb is None:
        return _check_nfs(file, who, right, name_of)
    return _check_smb(file, who, right, file_settings.parse(smb), name_of)


def check_traverse(
    folder: Permissions, who: Credentials, smb: Mapping[str, str] | None, name_of: Namer
) -> Decision:
    """Whether a user can pass through a folder. As on Windows, its Windows ACL has no say in that."""
    if smb is None:
        return _ask_nfs_server(folder, who, EXECUTE, name_of)
    return _ask_kernel(folder, who, EXECUTE, name_of)


def check_delete(
    folder: Permissions,
    file: Permissions,
    who: Credentials,
    smb: Mapping[str, str] | None,
    name_of: Namer,
    *,
    delete_child: Decision,
) -> Decision:
    """Whether a user who has passed a folder can delete a plain file in it. delete_child: see `Session`.

    With acl_xattr, smbd deletes as root what its own check allows, so the kernel has no say.
    Source: Samba's source3/smbd/file_access.c, and source3/modules/vfs_acl_common.c.
    """
    if file.is_immutable or folder.is_immutable:
        return refused("it is immutable or append-only (chattr)")
    sticky = _NO_OBJECTION
    if folder.mode & stat.S_ISVTX and who.uid not in (0, folder.uid, file.uid):
        sticky = refused("its folder is sticky, so only the owner may delete it")
    if smb is None:
        return all_of(sticky, _in_folder(_check_nfs(folder, who, Right.WRITE, name_of)))

    settings = file_settings.parse(smb)
    if file.is_read_only and settings.stores_dos_attributes and not settings.deletes_read_only:
        return refused("it has the DOS attribute 'read-only'")
    if who.uid == 0:
        return _ROOT
    if settings.doubt:
        return unknown(settings.doubt)
    by_smbd = allowed("'acl check permissions' is off")
    if settings.checks_deleting:
        by_folder = all_of(sticky, _in_folder(_ask_smbd_to_delete(folder, who, settings, name_of)))
        by_smbd = _any_of(all_of(delete_child, by_folder), _ask_smbd_to_delete(file, who, settings, name_of))
    if settings.has_acl_xattr:
        return by_smbd
    return all_of(by_smbd, sticky, _in_folder(_ask_kernel(folder, who, WRITE | EXECUTE, name_of)))


def _ask_smbd_to_delete(
    file: Permissions, who: Credentials, settings: FileSettings, name_of: Namer
) -> Decision:
    """Whether the Windows ACL, stored or derived, has DELETE_CHILD for a folder or DELETE for a file."""
    try:
        acl = file_settings.enforced_acl(file, settings)
    except ValueError as error:
        return unknown(f"its Windows ACL is not understood: {error}")
    if acl is not None and acl.has_dacl:
        right = windows_acl.DELETE_CHILD if file.is_directory else windows_acl.DELETE
        return _ask_windows_acl(acl, who, right, "delete", name_of)
    if file.has_nfs4_acl:
        return _NFS4_ACL
    if not (file.is_directory or settings.has_dos_filemode):
        return refused("only its folder can allow that")
    return check_derived_write(file, who, name_of)


def check_derived_write(file: Permissions, who: Credentials, name_of: Namer) -> Decision:
    """Whether the ACL that smbd derives lets a user write. Unlike the kernel, it adds up all entries."""
    entries = [each.decide(WRITE, name_of) for each in _matching_entries(PosixAcl.of(file.access), file, who)]
    return all_of(_check_token(file, who, WRITE), _any_of(*entries))


def _in_folder(decision: Decision) -> Decision:
    return Decision(decision.verdict, f"in its folder {decision.cause}")


def _any_of(*checks: Decision) -> Decision:
    """The result of checks of which one has to pass: the first that does, else a doubt, else the first."""
    order = (Verdict.YES, Verdict.UNKNOWN, Verdict.NO)
    return min(checks, key=lambda each: order.index(each.verdict))


def _check_smb(
    file: Permissions, who: Credentials, right: Right, settings: FileSettings, name_of: Namer
) -> Decision:
    if right is Right.WRITE and file.is_read_only and settings.stores_dos_attributes:
        return refused("it has the DOS attribute 'read-only'")
    if who.uid == 0:
        return _ROOT
    if settings.doubt:
        return unknown(settings.doubt)

    wanted = READ if right is Right.READ else WRITE
    if file.is_directory and right is Right.WRITE:
        wanted |= EXECUTE
    kernel = _ask_kernel(file, who, wanted, name_of)
    if file.is_directory and right is Right.READ:
        # To list is to read and to search. These are two checks, so two groups may each allow one.
        kernel = all_of(_ask_kernel(file, who, EXECUTE, name_of), kernel)
    try:
        acl = file_settings.enforced_acl(file, settings)
    except ValueError as error:
        return all_of(kernel, unknown(f"its Windows ACL is not understood: {error}"))
    if acl is None or not acl.has_dacl:
        return all_of(_check_token(file, who, wanted & ~EXECUTE), kernel)

    data_right = windows_acl.READ_DATA if right is Right.READ else windows_acl.WRITE_DATA
    by_windows = _ask_windows_acl(acl, who, data_right, right, name_of)
    return by_windows if by_windows.verdict is Verdict.NO else all_of(kernel, by_windows)


def _ask_windows_acl(
    acl: windows_acl.WindowsAcl, who: Credentials, right: int, verb: str, name_of: Namer
) -> Decision:
    entry = acl.deciding_entry(who.sids, right)
    if entry is None:
        return refused(f"no entry of its Windows ACL lets this user {verb}")
    if who.may_lack_everyone and entry.sid == windows_acl.EVERYONE:
        return _WITHOUT_EVERYONE
    if entry.kind == windows_acl.DENY:
        return refused(f"its Windows ACL has a Deny for '{name_of(entry.sid)}'")
    return allowed(f"its Windows ACL lets '{name_of(entry.sid)}' {verb}")


def _check_token(file: Permissions, who: Credentials, bit: int) -> Decision:
    """Whether a guest's token certainly matches an entry that gives a bit, in the ACL that smbd derives."""
    if not (who.may_lack_everyone or who.may_lack_own_sid):
        return _NO_OBJECTION
    doubts = []
    for entry in _matching_entries(PosixAcl.of(file.access), file, who):
        if not entry.bits & entry.mask & bit:
            continue
        if entry.trustee is None and who.may_lack_everyone:
            doubts.append(_WITHOUT_EVERYONE)
        elif entry.trustee is not None and not entry.is_for_group and who.may_lack_own_sid:
            doubts.append(_WITHOUT_OWN_SID)
        else:
            return _NO_OBJECTION
    return all_of(*doubts, _NO_OBJECTION)


def _check_nfs(file: Permissions, who: Credentials, right: Right, name_of: Namer) -> Decision:
    if file.is_directory and right is Right.WRITE:
        # Each server creates files as the user, so the file system has the last word.
        return all_of(
            _ask_nfs_server(file, who, EXECUTE, name_of), _ask_kernel(file, who, WRITE | EXECUTE, name_of)
        )

    decision = _ask_nfs_server(file, who, READ if right is Right.READ else WRITE, name_of)
    if file.is_directory or decision.verdict is not Verdict.NO:
        return decision
    if who.uid == file.uid:
        return allowed(f"NFS servers let its owner '{name_of(file.owner)}' read and write")
    if right is Right.READ:
        execution = _ask_nfs_server(file, who, EXECUTE, name_of)
        if execution.verdict is Verdict.YES:
            return allowed(f"{execution.cause}, and NFS servers let a user read a program")
    return decision


def _ask_nfs_server(file: Permissions, who: Credentials, bit: int, name_of: Namer) -> Decision:
    kernel = _ask_kernel(file, who, bit, name_of)
    if who.nfs_checks is NfsChecks.KERNEL or kernel in (_ROOT, _NFS4_ACL):
        return kernel
    if who.nfs_checks is NfsChecks.MODE:
        entry = _matching_entries(PosixAcl.of_mode(file.mode), file, who)[0]
        remark = "in the mode, and this NFS-Ganesha ignores ACLs"
    else:
        entry = _first_converted_entry(file, who, bit)
        remark = "in the entry that NFS-Ganesha goes by"
    own = entry.decide(bit, name_of)
    if own.verdict is kernel.verdict:
        return kernel
    return Decision(own.verdict, f"{own.cause} {remark}")


def _ask_kernel(file: Permissions, who: Credentials, wanted: int, name_of: Namer) -> Decision:
    if who.uid == 0:
        return _ROOT
    if file.has_nfs4_acl:
        return _NFS4_ACL
    acl = PosixAcl.of(file.access)
    if acl.mask == 0 and acl.others:
        acl.named.clear()  # Linux skips an ACL whose mask is empty.
    entries = _matching_entries(acl, file, who)
    deciding = entries[0]
    if deciding.is_for_group:
        # One of the user's groups has to have all the bits.
        sufficient = (each for each in entries if each.is_for_group and each.bits & wanted == wanted)
        deciding = next(sufficient, deciding)
    return deciding.decide(wanted, name_of)


class _Entry(NamedTuple):
    """An entry of a POSIX ACL. trustee: None for the others."""

    role: str
    trustee: Trustee | None
    bits: int
    mask: int = ALL

    @property
    def is_for_group(self) -> bool:
        return self.trustee is not None and self.trustee.is_group

    def decide(self, wanted: int, name_of: Namer) -> Decision:
        holder = f"{self.role} '{name_of(self.trustee)}' has" if self.trustee else f"{self.role} have"
        effective = self.bits & self.mask
        if effective & wanted == wanted:
            return allowed(f"{holder} {spell(effective)}")
        if self.bits & wanted == wanted:
            return refused(f"{holder} {spell(self.bits)}, but the ACL's mask is {spell(self.mask)}")
        return refused(f"{holder} {spell(effective)}")


def _matching_entries(acl: PosixAcl, file: Permissions, who: Credentials) -> list[_Entry]:
    """The entries that apply to a user, in the ACL's order."""
    user = Trustee(is_group=False, id=who.uid)
    found = []
    if user == file.owner:
        found.append(_Entry("its owner", user, acl.owner))
    if user in acl.named:
        found.append(_Entry("the ACL entry of", user, acl.named[user], acl.limit))
    if file.gid in who.gids:
        found.append(_Entry("its group", file.group, acl.group, acl.limit))
    for trustee, bits in acl.named.items():
        if trustee.is_group and trustee.id in who.gids:
            found.append(_Entry("the ACL entry of", trustee, bits, acl.limit))
    return [*found, _Entry("others", None, acl.others)]


def _first_converted_entry(file: Permissions, who: Credentials, bit: int) -> _Entry:
    """The entry that decides after NFS-Ganesha has converted the ACL to a list of Allows and Denies."""
    *entries, others = _matching_entries(PosixAcl.of(file.access), file, who)
    for each in entries:
        allows = each.bits & each.mask & bit
        # A bit that only the mask takes gets no Deny.
        denies = not each.bits & bit and (others.bits & bit or not each.is_for_group)
        if allows or denies:
            return each
    return others

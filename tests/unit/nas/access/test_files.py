# SPDX-License-Identifier: GPL-3.0-or-later
"""Examples for the model of single files. tests/interop/test_file_access.py compares it with the servers."""

from __future__ import annotations

import stat
from dataclasses import replace

import pytest

from ctdbpy.nas.access.model import files, new_files, windows_acl
from ctdbpy.nas.access.model.decisions import Right, allowed, refused
from ctdbpy.nas.access.model.permissions import NfsChecks, Permissions
from ctdbpy.nas.access.model.posix_acl import PosixAcl
from ctdbpy.nas.access.model.windows_acl import DENY, EVERYONE, Ace, WindowsAcl
from ctdbpy.servers.storage import acls
from ctdbpy.servers.storage.acls import Access, Account, Trustee
from tests.drawn_permissions import credentials

BEN, HR = credentials(2002), Account(True, 3002, "S-1-22-2-3002")
XATTR = {"vfs objects": "acl_xattr"}


def file(acl, kind=stat.S_IFREG, uid=0):
    return Permissions(uid, HR.id, kind | acl.mode, acl.entries)


def name_of(who):
    return "@hr" if who in (HR.sid, HR.trustee) else "ben"


OPEN = file(PosixAcl(6, 6, 6))
DENY_HR = [Ace(DENY, 0, Access.FULL, HR.sid), Ace.of_bits(EVERYONE, 7)]
DENIED = replace(OPEN, windows=WindowsAcl.of_entries(HR.sid, HR.sid, DENY_HR, OPEN.digest).pack())


@pytest.mark.parametrize(
    ("permissions", "smb", "answer"),
    [
        (OPEN, {}, "yes: its group '@hr' has rw-"),
        (file(PosixAcl(6, 4, 6)), {}, "no: its group '@hr' has r--"),
        (file(PosixAcl(6, 6, 0, mask=4)), {}, "no: its group '@hr' has rw-, but the ACL's mask is r--"),
        (file(PosixAcl(6, 6, 0, {Trustee(False, BEN.uid): 4}, 6)), {}, "no: the ACL entry of 'ben' has r--"),
        (file(PosixAcl(4, 6, 6), uid=BEN.uid), {}, "no: its owner 'ben' has r--"),
        (file(PosixAcl(4, 6, 6), uid=BEN.uid), None, "yes: NFS servers let its owner"),
        (DENIED, XATTR, "no: its Windows ACL has a Deny for '@hr'"),
        (DENIED, {}, "yes"),
        (DENIED, None, "yes"),
        (replace(DENIED, uid=1), XATTR, "yes"),
        (replace(DENIED, uid=1), XATTR | {"acl_xattr:ignore system acls": "yes"}, "no"),
        (replace(OPEN, is_read_only=True), {}, "no: it has the DOS attribute"),
        (replace(OPEN, is_read_only=True), {"store dos attributes": "No"}, "yes"),
        (replace(OPEN, is_immutable=True), None, "no: it is immutable"),
        (replace(OPEN, has_nfs4_acl=True), None, "unknown"),
        (replace(OPEN, windows=b"damaged"), XATTR, "unknown"),
        (OPEN, {"vfs objects": "gpfs"}, "unknown: the module 'gpfs'"),
    ],
)
def test_a_decision_names_what_decides(permissions, smb, answer):
    decision = files.check(permissions, BEN, Right.WRITE, smb, name_of)
    assert f"{decision.verdict}: {decision.cause}".startswith(answer)


def test_two_entries_add_up_to_list_a_folder_but_not_to_write_there():
    folder = file(PosixAcl(7, 6, 0, {HR.trustee: 1}, 7), stat.S_IFDIR)
    assert files.check(folder, BEN, Right.READ, {}, name_of).verdict == "yes"
    assert files.check(folder, BEN, Right.WRITE, {}, name_of).verdict == "no"


IGNORING = XATTR | {"acl_xattr:ignore system acls": "yes"}


@pytest.mark.parametrize(
    ("smb", "folder_uid", "file_uid", "is_full_control", "verdict"),
    [
        ({}, 0, 0, True, "yes"),
        ({}, BEN.uid, BEN.uid, False, "no"),
        (XATTR, 0, 0, False, "yes"),
        (IGNORING, 0, 0, True, "no"),
        (IGNORING, BEN.uid, 0, True, "yes"),
        (IGNORING, BEN.uid, 0, False, "no"),
        (IGNORING, 0, BEN.uid, False, "yes"),
        (IGNORING | {"acl_xattr:default acl style": "everyone"}, 0, 0, False, "yes"),
    ],
)
def test_a_folder_allows_deleting_only_with_full_control(smb, folder_uid, file_uid, is_full_control, verdict):
    folder = file(PosixAcl(7, 7, 7), stat.S_IFDIR, folder_uid)
    limit = allowed("") if is_full_control else refused("")
    decision = files.check_delete(folder, replace(OPEN, uid=file_uid), BEN, smb, name_of, delete_child=limit)
    assert decision.verdict == verdict


@pytest.mark.parametrize("checks", NfsChecks)
def test_a_server_that_ignores_acls_gives_the_group_the_mask(checks):
    folder = file(PosixAcl(7, 0, 0, mask=7), stat.S_IFDIR)
    decision = files.check_traverse(folder, replace(BEN, nfs_checks=checks), None, name_of)
    assert (decision.verdict == "yes") == (checks is NfsChecks.MODE)


@pytest.mark.parametrize(
    ("smb", "gid", "modes"),
    [
        (None, HR.id, (0o644, 0o2755)),
        ({}, HR.id, (0o744, 0o2755)),
        ({"create mask": "0600", "force create mode": "0060"}, HR.id, (0o660, 0o2755)),
        ({"inherit permissions": "Yes", "map archive": "No"}, HR.id, (0o660, 0o2770)),
        (XATTR, BEN.gid, (0o775, 0o2775)),
    ],
)
def test_a_new_file_in_a_teams_folder(smb, gid, modes):
    folder = file(PosixAcl(7, 7, 0), stat.S_IFDIR | stat.S_ISGID)
    for is_directory, mode in zip((False, True), modes, strict=True):
        new = new_files.create(folder, BEN, smb, is_directory=is_directory)
        assert (new.uid, new.gid, stat.S_IMODE(new.mode)) == (BEN.uid, gid, mode)


def test_a_new_file_inherits_the_windows_acl_of_a_new_share():
    grants = [(HR, Access.READ)]
    folder = file(PosixAcl.of(acls.posix_entries(0o700, grants)), stat.S_IFDIR)
    folder = replace(folder, windows=acls.pack_windows(HR.sid, HR.sid, grants, folder.digest))
    new = new_files.create(folder, credentials(2004), XATTR, is_directory=False)
    for uid, expected in {2001: ["no", "no"], 2002: ["yes", "no"], 2004: ["yes", "yes"]}.items():
        for smb in (XATTR, None):
            assert [
                files.check(new, credentials(uid), right, smb, str).verdict
                for right in (Right.READ, Right.WRITE)
            ] == expected


def test_windows_acls_that_differ_only_in_their_time_are_equal():
    stamped = DENIED.windows.replace(b"posix_acl\0" + bytes(8), b"posix_acl\0" + b"12345678")
    assert windows_acl.without_time(stamped) == DENIED.windows != stamped

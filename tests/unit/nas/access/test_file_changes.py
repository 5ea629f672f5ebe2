# SPDX-License-Identifier: GPL-3.0-or-later
"""A grant or a revoke changes only its subject, as judged by the model of single files."""

from __future__ import annotations

import random
import stat
from dataclasses import replace
from itertools import product

import pytest

from ctdbpy.nas.access.model import file_changes, files, new_files
from ctdbpy.nas.access.model.decisions import Right, Verdict
from ctdbpy.nas.access.model.file_changes import Context, TreeChange
from ctdbpy.nas.access.model.permissions import NfsChecks, Permissions
from ctdbpy.nas.access.model.posix_acl import PosixAcl
from ctdbpy.nas.access.model.windows_acl import ALLOW, PASSED_ON, Ace, WindowsAcl, unix_sid
from ctdbpy.servers.storage.acls import Access, Account, Trustee
from tests.drawn_permissions import MEMBERS, TRUSTEES, credentials, draw_file, draw_parameters

SHIPPED = {"inherit permissions": "Yes"}
WITH_ACLS = SHIPPED | {"vfs objects": "acl_xattr streams_xattr"}
RIGHTS = (Right.READ, Right.WRITE)
NINA, GUEST, SALES = Trustee(False, 2004), Trustee(False, 65534), Trustee(True, 3002)


def folder(mode, default=None):
    return Permissions(
        0, SALES.id, stat.S_IFDIR | mode, PosixAcl.of_mode(mode).entries, default.entries if default else ()
    )


def changed(file, subject, access, smb):
    change = TreeChange(Account(*subject, unix_sid(subject)), access, smb=smb)
    return file_changes.apply(change, file, Context()).after


def bystanders(subject):
    return [each for each in map(credentials, MEMBERS) if unix_sid(subject) not in each.sids]


def rights(file, users, smb):
    return {
        (who.uid, right, "NFS" if protocol is None else "SMB")
        for who, right, protocol in product(users, RIGHTS, (smb, None))
        if files.check(file, who, right, protocol, str).verdict is Verdict.YES
    }


def later_rights(parent, users, smb):
    """By the way in which one of these users makes a file, the rights on it."""
    found = {}
    for creator, protocol, is_directory in product(users, (smb, None), (False, True)):
        if file := new_files.create(parent, creator, protocol, is_directory=is_directory):
            found[creator.uid, "NFS" if protocol is None else "SMB", is_directory] = rights(file, users, smb)
    return found


def check_drawn_change(seed):
    chance = random.Random(seed)
    smb, subject = draw_parameters(chance), chance.choice(TRUSTEES)
    before = draw_file(chance, is_directory=chance.random() < 0.7)
    access = chance.choice([Access.READ, Access.MODIFY, None])
    try:
        after = changed(before, subject, access, smb)
    except ValueError:
        return
    users = bystanders(subject)
    assert changed(after, subject, access, smb) == after, seed
    assert rights(after, users, smb) <= rights(before, users, smb), seed
    # Linux skips the entries under an empty mask, but NFS-Ganesha does not. So they have to stay.
    if PosixAcl.of(before.access).mask != 0:
        assert rights(after, users, smb) == rights(before, users, smb), seed
    # With a default ACL, smbd insists on the owner's bits.
    if before.is_directory and before.mode & stat.S_IRWXU == stat.S_IRWXU:
        old, new = later_rights(before, users, smb), later_rights(after, users, smb)
        for way in old.keys() & new.keys():
            assert new[way] <= old[way], (seed, way, new[way] - old[way])


@pytest.mark.parametrize("count", [150, pytest.param(5000, marks=pytest.mark.long)])
def test_others_keep_their_rights_and_gain_none_on_later_files(count):
    for seed in range(count):
        check_drawn_change(seed)


def test_an_entry_that_only_passes_a_folder_reads_no_later_file():
    smb = SHIPPED | {"inherit acls": "yes"}
    before = folder(0o777).with_access(PosixAcl(7, 7, 7, {NINA: 1}, 7).entries)
    after = changed(before, GUEST, Access.MODIFY, smb)
    file = new_files.create(after, credentials(2001), smb, is_directory=False)
    assert not rights(file, [credentials(NINA.id)], smb)


def test_a_grant_is_refused_where_it_would_end_the_inheritance_of_a_windows_acl():
    before, writer = folder(0o777), unix_sid(Trustee(False, 2001))
    aces = [Ace(ALLOW, PASSED_ON, Access.MODIFY, writer)]
    windows = WindowsAcl.of_entries(writer, unix_sid(SALES), aces, before.digest).pack()
    with pytest.raises(ValueError, match="new files would not get it"):
        changed(
            replace(before, windows=windows), NINA, Access.READ, WITH_ACLS | {"inherit owner": "unix only"}
        )


@pytest.mark.parametrize("smb", [{}, SHIPPED, WITH_ACLS, {"create mask": "0660", "directory mask": "0770"}])
@pytest.mark.parametrize("mode", [0o777, 0o2775, 0o2770, 0o755])
def test_colleagues_keep_their_rights_on_new_files(mode, smb):
    before, users = folder(mode), bystanders(NINA)
    after = changed(before, NINA, Access.MODIFY, smb)
    assert later_rights(after, users, smb) == later_rights(before, users, smb)
    assert len(rights(after, [credentials(NINA.id)], smb)) == 4


@pytest.mark.parametrize("smb", [{}, SHIPPED, WITH_ACLS, {"inherit acls": "yes"}])
@pytest.mark.parametrize(
    "before",
    [
        *map(folder, (0o777, 0o2770, 0o755, 0o700)),
        folder(0o2770, PosixAcl(7, 7, 0)),
        folder(0o2770, PosixAcl(7, 7, 0, mask=7)).with_access(PosixAcl(7, 7, 0, mask=7).entries),
        folder(0o750).with_access(PosixAcl(7, 5, 0, {Trustee(False, 2001): 5}, 5).entries),
    ],
)
def test_the_last_revoke_leaves_no_trace_of_the_grants(before, smb):
    file = before
    for subject, access in (
        (NINA, Access.READ),
        (GUEST, Access.MODIFY),
        (NINA, Access.MODIFY),
        (NINA, None),
        (GUEST, None),
    ):
        file = changed(file, subject, access, smb)
    assert file == before


@pytest.mark.parametrize("checks", NfsChecks)
def test_the_owning_group_is_revoked_and_granted_like_any_other(checks):
    member, file = replace(credentials(2002), nfs_checks=checks), folder(0o2770)
    for access, expected in ((None, []), (Access.MODIFY, RIGHTS), (Access.READ, [Right.READ]), (None, [])):
        file = changed(file, SALES, access, SHIPPED)
        assert rights(file, [member], SHIPPED) == set(product([member.uid], expected, ("SMB", "NFS")))


def test_a_revoked_reader_does_not_fall_to_the_rights_of_the_others():
    file = changed(changed(folder(0o777), NINA, Access.READ, SHIPPED), NINA, None, SHIPPED)
    assert {right for _, right, _ in rights(file, [credentials(NINA.id)], SHIPPED)} == {Right.READ}


def test_the_second_entry_that_smbd_writes_for_an_id_of_both_kinds_closes_nothing():
    """With autorid, it repeats each group as a user, also the file's own group, which has no rights."""
    users, windows = Trustee(True, 513), WindowsAcl.of_entries(unix_sid(NINA), unix_sid(SALES), []).pack()
    above = PosixAcl(7, 0, 0, {SALES: 7}, 7)
    own = PosixAcl(7, 0, 0, {SALES: 7, Trustee(False, SALES.id): 7, users: 0, Trustee(False, users.id): 0}, 7)
    parent, made = (Permissions(0, users.id, stat.S_IFDIR | e.mode, e.entries) for e in (above, own))
    rule = TreeChange(Account(*NINA, unix_sid(NINA)), Access.READ, smb=WITH_ACLS).rule
    assert not rule.why_closed(replace(made, windows=windows), parent)
    assert rule.why_closed(made, parent)

# SPDX-License-Identifier: GPL-3.0-or-later
"""A grant in a real directory tree. tests/cluster/test_users.py asks smbd about the Windows ACLs."""

from __future__ import annotations

import errno
import os
import subprocess
import tracemalloc
from dataclasses import replace
from itertools import islice

import pytest

from ctdbpy.nas.access import file_attributes, tree_passes
from ctdbpy.nas.access.model.file_changes import TreeChange
from ctdbpy.nas.access.model.people import credentials_of
from ctdbpy.nas.access.model.posix_acl import PosixAcl
from ctdbpy.nas.access.model.windows_acl import WRITE_DATA, WindowsAcl
from ctdbpy.nas.access.tree_permissions import (
    NO_ROOM,
    Borders,
    Mode,
    Result,
    fits,
    read_permissions,
    walk,
)
from ctdbpy.servers.storage import acls
from ctdbpy.servers.storage.acls import Access, Account
from ctdbpy.servers.storage.shared_directory import MountedDirectory, attribute
from tests.privileges import obstacle

CLARA, SALES = Account(False, 70001, "S-1-22-1-70001"), Account(True, 70000, "S-1-22-2-70000")
SMB = {"inherit permissions": "Yes"}
NO_BORDERS = Borders()
GRANT, REVOKE = TreeChange(CLARA, Access.MODIFY, smb=SMB), TreeChange(CLARA, None, smb=SMB)
NINA = Account(False, 70002, "S-1-22-1-70002")
STAFF, HR = 70010, 70011
needs_notes = pytest.mark.skipif(
    bool(obstacle("CAP_SYS_ADMIN")), reason="needs CAP_SYS_ADMIN, to write security.* attributes"
)
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to give files to other users")


@pytest.fixture
def top(tmp_path):
    for name in ("outside", "linked", "top/a/b/file", "top/a/c", "top/a b", "top/z\udcff"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch(0o644)
    file = os.open(tmp_path / "top", os.O_DIRECTORY)
    yield MountedDirectory(file)
    os.close(file)


def run(change, top, after=None):
    for visit in walk(top, change, Mode.WRITE, after=after):
        yield visit.place, visit.result, visit.reason


def carry_out(change, top, borders=NO_BORDERS):
    """Both stages, as the job runs them."""
    census = tree_passes.check(top, change, borders, lambda _visit: None)
    return tree_passes.change_files(top, change, borders, census)


def with_acl(directory):
    return {each.name for each in directory.rglob("*") if attribute(str(each), acls.ACCESS_XATTR)}


def test_a_grant_follows_no_link_and_a_revoke_restores_the_modes(top, tmp_path):
    (tmp_path / "top/up").symlink_to(tmp_path)
    (tmp_path / "top/soft").symlink_to(tmp_path / "outside")
    (tmp_path / "top/hard").hardlink_to(tmp_path / "linked")
    os.mkfifo(tmp_path / "top/fifo")
    modes = {each: each.lstat().st_mode for each in tmp_path.rglob("*")}
    assert [place for place, result, _ in run(GRANT, top) if result != Result.CHANGED] == [("hard",)]
    assert with_acl(tmp_path) == {"top", "a", "b", "file", "c", "a b", "z\udcff"}
    assert Result.CHANGED not in [result for _, result, _ in run(GRANT, top)]
    carry_out(REVOKE, top)
    assert not with_acl(tmp_path) and {each: each.lstat().st_mode for each in modes} == modes


def test_a_directory_that_becomes_a_link_meanwhile_is_not_followed(top, tmp_path):
    for place, _, _ in run(GRANT, top):
        if place == ("a",):
            (tmp_path / "top/a b").unlink()
            (tmp_path / "top/a b").symlink_to(tmp_path)
    assert "outside" not in with_acl(tmp_path)


def test_a_walk_goes_on_after_any_file(top):
    places = [place for place, _, _ in run(GRANT, top)]
    assert len(places) == 7
    for index, after in enumerate(places):
        assert [place for place, _, _ in run(GRANT, top, after)] == places[index + 1 :]


def test_a_windows_acl_keeps_its_other_bytes_and_a_cut_one_is_refused():
    value = acls.pack_windows(CLARA.sid, SALES.sid, [(SALES, Access.READ)], b"d" * 32)
    acl = WindowsAcl(value)
    acl.grant(CLARA.sid, Access.MODIFY, passed_on=acl.passed_on, is_top=True)
    assert WindowsAcl(acl.pack()).deciding_entry({CLARA.sid}, WRITE_DATA) and acl.digest == b"d" * 32
    acl.revoke(CLARA.sid)
    assert acl.pack() == value
    for length in range(len(value) - 12):
        with pytest.raises(ValueError, match=r"damaged|not found"):
            WindowsAcl(value[:length])


def test_a_private_folder_and_a_deny_stay(top, tmp_path):
    (tmp_path / "top/a").chmod(0o700)
    deny = acls.pack_posix(PosixAcl(6, 6, 4, {CLARA.trustee: 0}, 6).entries)
    os.setxattr(tmp_path / "top/a b", acls.ACCESS_XATTR, deny)
    for _ in range(2):
        assert [place for place, result, _ in run(GRANT, top) if result == Result.KEPT] == [("a",), ("a b",)]
    carry_out(REVOKE, top)
    assert attribute(str(tmp_path / "top/a b"), acls.ACCESS_XATTR) == deny


def kept(change, top):
    return sorted(path[1:] for paths in carry_out(change, top).kept.values() for path in paths.first)


def rights_of(account, path):
    """The effective bits of its entry; None if it has none."""
    entries = acls.unpack_posix(attribute(str(path), acls.ACCESS_XATTR)) or acls.posix_entries(0, ())
    return acls.effective_rights(entries).named.get((account.is_group, account.id))


@needs_root
@pytest.mark.parametrize("has_earlier_grant", [False, True])
@pytest.mark.parametrize(
    ("top_mode", "name", "mode", "gid", "is_closed"),
    [
        (0o2775, "a", 0o700, STAFF, True),
        (0o2775, "a", 0o711, STAFF, True),
        (0o2775, "a", 0o2770, HR, True),
        (0o2770, "a", 0o2770, HR, True),
        (0o770, "a", 0o2770, HR, True),
        (0o700, "a", 0o2770, HR, True),
        (0o700, "a", 0o700, STAFF, True),
        (0o711, "a", 0o700, STAFF, True),
        (0o2775, "a b", 0o600, STAFF, True),
        (0o2775, "a b", 0o640, STAFF, True),
        (0o2770, "a b", 0o660, HR, True),
        (0o2775, "a", 0o755, HR, False),
        (0o2770, "a", 0o2750, STAFF, False),
        (0o2770, "a b", 0o640, STAFF, False),
        (0o777, "a b", 0o644, HR, False),
    ],
)
def test_a_grant_spares_what_is_narrower_than_its_parent(
    top, tmp_path, has_earlier_grant, top_mode, name, mode, gid, is_closed
):
    top.chown(0, STAFF)
    top.chmod(top_mode)
    if has_earlier_grant:
        assert not kept(TreeChange(NINA, Access.MODIFY), top)
    path = tmp_path / "top" / name
    os.chown(path, NINA.id, gid)
    path.chmod(mode)
    for _ in range(2):
        assert kept(GRANT, top) == ([name] if is_closed else [])
    assert all(bool(rights_of(CLARA, each)) != is_closed for each in (path, *path.rglob("*")))
    assert not kept(TreeChange(NINA, None), top)
    assert all(rights_of(NINA, each) is None for each in tmp_path.rglob("*"))


@needs_root
@pytest.mark.parametrize("is_revoked", [False, True])
def test_a_grant_reaches_what_an_earlier_grantee_has_made_in_a_closed_share(top, tmp_path, is_revoked):
    top.chmod(0o770)
    carry_out(TreeChange(NINA, Access.MODIFY), top)
    (tmp_path / "top/new").mkdir()
    for name in ("new", "new/file", "file"):
        (tmp_path / "top" / name).touch()
        os.chown(tmp_path / "top" / name, NINA.id, STAFF)
    if is_revoked:
        carry_out(TreeChange(NINA, None), top)
    assert not kept(GRANT, top)


def test_a_tree_that_one_user_has_alone_is_granted_whole(top, tmp_path):
    for each in tmp_path.rglob("*"):
        each.chmod(0o700)
    assert not kept(GRANT, top)
    (tmp_path / "top/a").chmod(0o700)
    assert kept(GRANT, top) == ["a"]


def test_in_a_closed_folder_a_grant_takes_rights_but_adds_none(top, tmp_path):
    carry_out(GRANT, top)
    (tmp_path / "top/a").chmod(0o770)
    assert not kept(TreeChange(CLARA, Access.READ), top)
    assert kept(GRANT, top) == ["a"]
    assert rights_of(CLARA, tmp_path / "top/a/c") == acls.READ


def snapshot(top):
    return {each.place: replace(each.before[-1], verdict=None) for each in walk(top)}


def test_a_closed_folder_is_opened_on_request(top, tmp_path):
    (tmp_path / "top/a").chmod(0o700)
    assert not kept(replace(GRANT, includes_closed=True), top)
    assert rights_of(CLARA, tmp_path / "top/a/c") == acls.READ | acls.WRITE


@needs_notes
def test_a_dry_run_changes_nothing_and_foretells_each_file(top, tmp_path):
    (tmp_path / "top/a/b").chmod(0o700)
    at_first = snapshot(top)
    for change in (GRANT, replace(GRANT, access=Access.READ, includes_closed=True), REVOKE):
        before = snapshot(top)
        foretold = {each.place: replace(each.after[-1], verdict=None) for each in walk(top, change)}
        assert snapshot(top) == before != foretold
        carry_out(change, top)
        assert snapshot(top) == foretold
    assert snapshot(top) == at_first


@needs_notes
def test_a_grant_gives_the_owning_group_back_what_a_revoke_took_and_no_more(top, tmp_path):
    for each in (tmp_path / "top", *(tmp_path / "top").rglob("*")):
        os.chown(each, 0 if each.is_dir() else NINA.id, SALES.id)
        each.chmod(0o2770 if each.is_dir() else 0o660)
    (tmp_path / "top/a/b").chmod(0o700)
    (tmp_path / "top/a b").chmod(0o600)
    for _ in range(2):
        carry_out(TreeChange(SALES, None, smb=SMB), top)
        assert not any(each.mode & 0o077 for each in snapshot(top).values())
        assert kept(GRANT, top) == ["a b", "a/b"]
        carry_out(REVOKE, top)
        carry_out(TreeChange(SALES, Access.MODIFY, smb=SMB), top)
        assert [place for place, each in snapshot(top).items() if not each.mode & 0o020] == [
            ("a", "b"),
            ("a b",),
        ]


def test_a_resumed_walk_opens_no_file_that_is_done(top, monkeypatch):
    opened, child = [], MountedDirectory.child
    monkeypatch.setattr(
        MountedDirectory, "child", lambda self, name: opened.append(name) or child(self, name)
    )
    list(run(GRANT, top, ("a", "c")))
    assert opened == ["a", "c", "a b", "z\udcff"]


@needs_notes
def test_an_acl_that_is_too_long_is_foreseen_and_leaves_the_folder_as_it_was(top, tmp_path):
    def fill(count):
        acl = PosixAcl(7, 5, 5, {acls.Trustee(False, 80000 + each): 5 for each in range(count)}, 5)
        try:
            for name in (acls.ACCESS_XATTR, acls.DEFAULT_XATTR):
                top.set_attribute(name, acls.pack_posix(acl.entries))
        except OSError:
            return False
        return True

    count = 0
    for step in reversed(range(14)):
        if fill(count + 2**step):
            count += 2**step
        assert fill(count)
    before, names = read_permissions(top), top.names()
    assert not fits(top, next(walk(top, GRANT)).after[-1])
    assert list(run(GRANT, top)) == [((), Result.FAILED, NO_ROOM)]
    assert (read_permissions(top), top.names()) == (before, names)
    assert fill(10) and fits(top, read_permissions(top))


@needs_notes
@pytest.mark.parametrize("refused", [acls.WINDOWS_XATTR, acls.DEFAULT_XATTR, acls.ACCESS_XATTR])
def test_a_refused_attribute_takes_the_others_back(top, monkeypatch, refused):
    windows = acls.pack_windows(NINA.sid, SALES.sid, [(SALES, Access.READ)], read_permissions(top).digest)
    top.set_attribute(acls.WINDOWS_XATTR, windows)
    before, store = read_permissions(top), top.set_attribute

    def set_attribute(name, value):
        if name == refused:
            raise OSError(errno.ENOSPC, "")
        store(name, value)

    monkeypatch.setattr(top, "set_attribute", set_attribute)
    assert list(run(GRANT, top)) == [((), Result.FAILED, NO_ROOM)]
    assert read_permissions(top) == before


@needs_notes
@pytest.mark.parametrize("has_windows_acl", [False, True])
@pytest.mark.parametrize("stored", [1, 2, 3])
def test_a_repeat_finishes_a_folder_after_a_crash_between_its_attributes(
    top, monkeypatch, has_windows_acl, stored
):
    if has_windows_acl:
        windows = acls.pack_windows(NINA.sid, SALES.sid, [(SALES, Access.READ)], read_permissions(top).digest)
        top.set_attribute(acls.WINDOWS_XATTR, windows)
    for change in (GRANT, REVOKE):
        writes = []
        with monkeypatch.context() as patch:
            patch.setattr(file_attributes, "_store", lambda *each, writes=writes: writes.append(each))
            wanted = next(walk(top, change, Mode.WRITE)).after[-1]
        for each in writes[:stored]:
            file_attributes._store(*each)
        carry_out(change, top)
        assert replace(read_permissions(top), notes=wanted.notes) == wanted


def lay_out(tmp_path, script):
    subprocess.run(["sh", "-ec", script], cwd=tmp_path / "top", check=True)


#: In each, `a` is closed.
LAYOUTS = {
    "a department": f"chmod 750 . a; setfacl -m g:{STAFF}:rx . a\\ b z*; setfacl -m g:{HR}:rwx a",
    "a default ACL": f"setfacl -m d:o::--- .; setfacl -m o::---,g:{HR}:rwx a",
    "a group is refused": f"setfacl -m g:{HR}:--- a",
    "its own group is refused": f"chgrp {HR} a; chmod 705 a",
    "only root enters the top": f"chmod 700 .; setfacl -m g:{HR}:rwx a",
    "the grantee is taken out": f"chmod -R o= .; setfacl -Rm u:{CLARA.id}:rX .; setfacl -b a",
}


@needs_notes
@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("done", range(4))
def test_a_closed_folder_stays_closed_when_a_walk_is_resumed(top, tmp_path, layout, done):
    lay_out(tmp_path, LAYOUTS[layout])
    census = tree_passes.check(top, GRANT, NO_BORDERS, lambda _visit: None)
    list(islice(walk(top, replace(GRANT, has_verdict_notes=True), Mode.WRITE), done))
    tally = tree_passes.change_files(top, GRANT, NO_BORDERS, census, is_resumed=True)
    assert [each.first for each in tally.kept.values()] == [["/a"]]
    assert (
        rights_of(CLARA, tmp_path / "top/a") is None and rights_of(CLARA, tmp_path / "top/a b") & acls.WRITE
    )


@needs_notes
def test_the_last_revoke_changes_no_verdict(top, tmp_path):
    lay_out(tmp_path, "chmod -R go= .")
    carry_out(GRANT, top)
    lay_out(tmp_path, f"chmod 700 a; mkdir made; chown {CLARA.id} made")
    carry_out(REVOKE, top)
    assert kept(TreeChange(NINA, Access.MODIFY), top) == ["a"]
    lay_out(tmp_path, "chmod 700 made")
    assert kept(GRANT, top) == ["a", "made"]


@needs_notes
def test_a_folder_that_is_closed_between_the_stages_stays_closed(top, tmp_path):
    lay_out(tmp_path, f"chgrp {SALES.id} .; chmod 770 .")
    grant = TreeChange(SALES, Access.MODIFY, is_primary_group=lambda _uid, _gid: True)
    census = tree_passes.check(top, grant, NO_BORDERS, lambda _visit: None)
    lay_out(tmp_path, "chmod 750 a; touch new")
    tree_passes.change_files(top, grant, NO_BORDERS, census)
    assert rights_of(SALES, tmp_path / "top/a") is None and rights_of(SALES, tmp_path / "top/new")


@pytest.mark.parametrize("target", ["0", "a/b/moved"])
def test_a_revoke_finds_a_folder_that_is_renamed_meanwhile(top, tmp_path, target):
    lay_out(tmp_path, "mkdir late; touch late/file")
    carry_out(GRANT, top)

    def rename(visit):
        if visit.place == ("a b",) and (tmp_path / "top/late").exists():
            (tmp_path / "top/late").rename(tmp_path / "top" / target)

    census = tree_passes.check(top, REVOKE, NO_BORDERS, lambda _visit: None)
    assert tree_passes.change_files(top, REVOKE, NO_BORDERS, census, rename).is_complete
    assert not with_acl(tmp_path)


@needs_notes
@pytest.mark.parametrize(("is_exported", "in_closed"), [(False, None), (True, 5)])
def test_lowering_a_user_outranks_the_groups_and_gives_nothing(top, tmp_path, is_exported, in_closed):
    lay_out(
        tmp_path, f"chgrp {STAFF} .; chmod 775 .; chgrp {HR} a; chmod 2770 a; chmod 744 a\\ b; chmod 600 z*"
    )
    lay_out(tmp_path, "mkdir drop; setfacl -m d:g::---,d:o::--- drop")
    user = credentials_of(CLARA.id, STAFF, [HR], ())
    change = TreeChange(CLARA, Access.READ, smb=SMB, is_lowering=True, is_exported=is_exported, user=user)
    carry_out(change, top)
    (tmp_path / "top/drop/new").touch()
    found = [rights_of(CLARA, tmp_path / "top" / each) for each in (".", "a", "a b", "z\udcff", "drop/new")]
    assert found == [5, in_closed, acls.READ, None, None]


@needs_notes
def test_a_group_that_is_lowered_and_raised_writes_in_its_own_folder_again(top, tmp_path):
    lay_out(tmp_path, f"chgrp {SALES.id} a; chmod 2770 a")
    for access in (Access.READ, None, Access.READ, Access.MODIFY):
        carry_out(TreeChange(SALES, access, smb=SMB), top)
    assert rights_of(SALES, tmp_path / "top/a") == 7


def test_a_revoke_can_spare_only_the_hard_links_that_leave_the_tree(top, tmp_path):
    carry_out(GRANT, top)
    lay_out(tmp_path, "ln a/c inside; ln a/b/file ../elsewhere")
    census = tree_passes.check(top, REVOKE, NO_BORDERS, lambda _visit: None)
    tally = tree_passes.change_files(top, REVOKE, NO_BORDERS, census, spares_outside_links=True)
    assert with_acl(tmp_path) == {"file", "elsewhere"} and tally.linked.first == ["/a/c"]


@needs_notes
def test_memory_does_not_grow_with_the_folders(top, tmp_path):
    def peak_bytes(folders):
        for number in folders:
            (tmp_path / f"top/a/{number // 40}/{number}").mkdir(parents=True)
        # At any time, Python may resize its table of interned strings.
        return min(map(measure, (GRANT, REVOKE)))

    def measure(change):
        tracemalloc.start()
        try:
            carry_out(change, top)
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    assert peak_bytes(range(200)) + 50_000 > peak_bytes(range(200, 2000))


def test_new_files_in_a_private_top_give_their_group_no_less_than_others(top, tmp_path):
    """NFS-Ganesha would refuse a grantee who is in that group."""
    (tmp_path / "top").chmod(0o700)
    carry_out(GRANT, top)
    default = PosixAcl.of(read_permissions(top).default)
    assert (default.group, default.others) == (0, 0)

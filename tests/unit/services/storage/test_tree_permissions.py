# SPDX-License-Identifier: GPL-3.0-or-later
"""A grant in a real directory tree. tests/cluster/test_users.py asks smbd about the Windows ACLs."""

from __future__ import annotations

import os
import random

import pytest

from ctdbpy.services.storage import acls
from ctdbpy.services.storage.acls import Access, Account
from ctdbpy.services.storage.shared_directory import MountedDirectory, attribute
from ctdbpy.services.storage.tree_permissions import Result, TreeChange
from ctdbpy.services.storage.windows_acl import WindowsAcl

CLARA, SALES = Account(False, 70001, "S-1-22-1-70001"), Account(True, 70000, "S-1-22-2-70000")
GRANT, REVOKE = TreeChange(CLARA, Access.MODIFY), TreeChange(CLARA, None)


@pytest.fixture
def top(tmp_path):
    for name in ("outside", "linked", "top/a/b/file", "top/a/c", "top/a b", "top/z\udcff"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch(0o640)
    file = os.open(tmp_path / "top", os.O_DIRECTORY)
    yield MountedDirectory(file)
    os.close(file)


def with_acl(directory):
    return {each.name for each in directory.rglob("*") if attribute(str(each), acls.ACCESS_XATTR)}


def test_a_grant_follows_no_link_and_a_revoke_restores_the_modes(top, tmp_path):
    (tmp_path / "top/up").symlink_to(tmp_path)
    (tmp_path / "top/soft").symlink_to(tmp_path / "outside")
    (tmp_path / "top/hard").hardlink_to(tmp_path / "linked")
    os.mkfifo(tmp_path / "top/fifo")
    modes = {each: each.lstat().st_mode for each in tmp_path.rglob("*")}
    assert [place for place, result, _ in GRANT.walk(top) if result != Result.CHANGED] == [("hard",)]
    assert with_acl(tmp_path) == {"top", "a", "b", "file", "c", "a b", "z\udcff"}
    assert Result.CHANGED not in [result for _, result, _ in GRANT.walk(top)]
    list(REVOKE.walk(top))
    assert not with_acl(tmp_path) and {each: each.lstat().st_mode for each in modes} == modes


def test_a_directory_that_becomes_a_link_meanwhile_is_not_followed(top, tmp_path):
    for place, _, _ in GRANT.walk(top):
        if place == ("a",):
            (tmp_path / "top/a b").unlink()
            (tmp_path / "top/a b").symlink_to(tmp_path)
    assert "outside" not in with_acl(tmp_path)


def test_a_walk_goes_on_after_any_file(top):
    places = [place for place, _, _ in GRANT.walk(top)]
    assert len(places) == 7
    for index, after in enumerate(places):
        assert [place for place, _, _ in GRANT.walk(top, after)] == places[index + 1 :]


def test_no_other_entry_gains_or_loses_a_right():
    def effective(entries):
        mask = next((bits for tag, bits, _ in entries if tag == 0x10), 7)
        return {
            (tag, n): bits if tag in (1, 0x20) else bits & mask for tag, bits, n in entries if tag != 0x10
        }

    chance = random.Random(1)
    for _ in range(500):
        shape = acls.posix_entries(0, [(SALES, Access.READ)] * chance.randrange(2))
        old, bits = [(tag, chance.randrange(8), n) for tag, _, n in shape], chance.randrange(4, 8)
        new = acls.with_entry(old, CLARA, bits)
        assert effective(new) == effective(old) | {(2, CLARA.id): bits}
        assert effective(acls.with_entry(new, CLARA, None)) == effective(old)


def test_a_windows_acl_keeps_its_other_bytes_and_a_cut_one_is_refused():
    value = acls.pack_windows(CLARA.sid, SALES.sid, [(SALES, Access.READ)], b"d" * 32)
    acl = WindowsAcl(value)
    acl.grant(CLARA.sid, Access.MODIFY, is_directory=True, is_top=True)
    assert WindowsAcl(acl.pack()).lets_write(CLARA.sid) and acl.digest == b"d" * 32
    acl.revoke(CLARA.sid)
    assert acl.pack() == value
    for length in range(len(value) - 12):
        with pytest.raises(ValueError, match=r"damaged|not found"):
            WindowsAcl(value[:length])


def test_a_private_folder_and_a_deny_stay(top, tmp_path):
    (tmp_path / "top/a").chmod(0o700)
    deny = acls.pack_posix(acls.with_entry(acls.posix_entries(0o664, ()), CLARA, 0))
    os.setxattr(tmp_path / "top/a b", acls.ACCESS_XATTR, deny)
    for _ in range(2):
        assert [place for place, result, _ in GRANT.walk(top) if result == Result.KEPT] == [("a",), ("a b",)]
    list(REVOKE.walk(top))
    assert attribute(str(tmp_path / "top/a b"), acls.ACCESS_XATTR) == deny

# SPDX-License-Identifier: GPL-3.0-or-later
"""The records of passdb.tdb say the same as the real pdbedit, which has written them."""

from __future__ import annotations

import os
import pwd

import pytest

from ctdbpy.servers.smb import password_records, passwords
from ctdbpy.store.tdb import Tdb

pytestmark = pytest.mark.programs("pdbedit")
FLAGS = ("U", "DU", "UX", "UL", "W", "DW")


@pytest.fixture
def records(tmp_path, monkeypatch):
    """Those of the first users of this host, who get `FLAGS`."""
    directories = ("private dir", "state directory", "cache directory", "lock directory", "ncalrpc dir")
    (tmp_path / "smb.conf").write_text("[global]\n" + "".join(f"{e} = {tmp_path}\n" for e in directories))
    pdbedit = ["pdbedit", "--configfile", str(tmp_path / "smb.conf")]
    monkeypatch.setattr(passwords, "_pdbedit", lambda _is_clustered: pdbedit)
    (tmp_path / "smbpasswd").write_text(
        "".join(
            f"{user.pw_name}:{user.pw_uid}:{'X' * 32}:{'AB' * 16}:[{flags:11}]:LCT-60000000:\n"
            for user, flags in zip(pwd.getpwall(), FLAGS, strict=False)
        )
    )
    passwords.commands.run([*pdbedit, "--import", f"smbpasswd:{tmp_path}/smbpasswd"], timeout_s=60)
    with Tdb.open(tmp_path / "passdb.tdb", open_flags=os.O_RDWR) as tdb:
        return dict(tdb.traverse())


def test_users_and_their_flags_are_those_of_pdbedit(records):
    found = password_records.users(records)
    assert found == passwords.users()
    assert sorted(found.values()) == [False, True, True, True]


def test_another_format_is_left_to_pdbedit(records):
    assert password_records.users(records | {b"INFO/version\0": (5).to_bytes(4, "little")}) is None
    assert password_records.users(records | {b"USER_cut\0": bytes(50)}) is None
    assert password_records.users({}) is None

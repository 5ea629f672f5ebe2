# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster's keys come and go, and those of others stay."""

from __future__ import annotations

import pytest

from ctdbpy.errors import ServiceError
from ctdbpy.servers.domain import keytab_file

#: host/a@R with the key version 256, whose low byte is 0.
OTHER = bytes.fromhex("00000021 0002 000152 0004686f7374 000161 00000001 6b000000 00 0012 0002abcd 00000100")
DELETED = bytes.fromhex("fffffffc 00000000")


def test_only_the_clusters_entries_are_replaced(tmp_path):
    (file := tmp_path / "keytab").write_bytes(b"\5\2" + DELETED + OTHER)
    for key in (b"first", b"new"):
        keytab_file.replace_own(file, [own := keytab_file.own_entry("nfs/nas@R", 18, key)])
        assert keytab_file.read(file) == [keytab_file.Entry(b"host", False, OTHER), own]
    keytab_file.replace_own(file, [])
    assert file.read_bytes() == b"\5\2" + OTHER


@pytest.mark.parametrize("data", [b"text", b"\5\2" + OTHER[:-1], b"\5\2\0\0\0\1\0"])
def test_a_damaged_file_stays_as_it_is(tmp_path, data):
    (file := tmp_path / "keytab").write_bytes(data)
    with pytest.raises(ServiceError):
        keytab_file.replace_own(file, [])
    assert file.read_bytes() == data

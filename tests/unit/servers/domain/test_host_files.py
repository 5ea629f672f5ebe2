# SPDX-License-Identifier: GPL-3.0-or-later
"""The lines that a join adds to a host's files, and that a leave removes."""

from __future__ import annotations

import os

import pytest

from ctdbpy.errors import ServiceError
from ctdbpy.servers.domain import host_files


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (b"passwd: files\ngroup:\tfiles sss", b"passwd: files winbind\ngroup:\tfiles sss winbind"),
        (
            b"passwd: files # winbind \xff\ngroup: winbind\n",
            b"passwd: files winbind # winbind \xff\ngroup: winbind\n",
        ),
        (b"passwd: files\r\ngroup: files winbind\r\n", b"passwd: files winbind\r\ngroup: files winbind\r\n"),
    ],
)
def test_winbind_is_added_once_and_removed_only_where_it_was_added(tmp_path, before, after):
    path = tmp_path / "nsswitch.conf"
    path.write_bytes(before)
    for _ in range(2):
        host_files.add_winbind(tmp_path)
    assert b"".join(line for line in path.read_bytes().splitlines(True) if not line.startswith(b"#")) == after
    host_files.remove_winbind(tmp_path)
    assert path.read_bytes() == before


def test_dns_servers_come_first_and_a_link_and_later_edits_stay(tmp_path):
    target = tmp_path / "from-dhcp"
    target.write_text("nameserver 192.0.2.1\n")
    (tmp_path / "resolv.conf").symlink_to(target)
    for server in ("192.0.2.2", "192.0.2.3"):
        host_files.set_dns_servers("LAB.TEST", [server], tmp_path)
    assert [word for word in target.read_text().split() if "192" in word] == ["192.0.2.3", "192.0.2.1"]
    target.write_text(target.read_text() + "search lab.test\n")
    host_files.set_dns_servers("", [], tmp_path)
    assert target.read_text() == "nameserver 192.0.2.1\nsearch lab.test\n"


def test_a_default_realm_is_set_only_if_there_is_none(tmp_path):
    path = tmp_path / "krb5.conf"
    host_files.set_default_realm("LAB.TEST", tmp_path)
    assert "default_realm = LAB.TEST" in path.read_text()
    host_files.set_default_realm("", tmp_path)
    assert not path.exists()
    path.write_text("[libdefaults]\n default_realm = OWN.TEST\n")
    host_files.set_default_realm("LAB.TEST", tmp_path)
    assert "LAB" not in path.read_text()


def test_the_defaults_in_usr_etc_are_not_hidden(tmp_path):
    (tmp_path / "usr/etc").mkdir(parents=True)
    (tmp_path / "usr/etc/nsswitch.conf").write_text("passwd: compat\ngroup: compat\nhosts: files dns\n")
    host_files.add_winbind(tmp_path / "etc")
    lines = (tmp_path / "etc/nsswitch.conf").read_text().splitlines()
    assert {"passwd: compat winbind", "hosts: files dns"} <= set(lines)


def test_a_file_of_authselect_is_left_alone(tmp_path):
    (target := tmp_path / "authselect/nsswitch.conf").parent.mkdir()
    (tmp_path / "nsswitch.conf").symlink_to(target)
    target.write_text("passwd: files sss\ngroup: files sss\n")
    with pytest.raises(ServiceError, match="authselect select winbind"):
        host_files.add_winbind(tmp_path)
    assert "winbind" not in target.read_text()
    target.write_text("passwd: files winbind\ngroup: files winbind\n")
    host_files.add_winbind(tmp_path)


def test_a_changed_file_keeps_its_extended_attributes(tmp_path):
    (path := tmp_path / "nsswitch.conf").write_text("passwd: files\n")
    os.setxattr(path, "user.label", b"etc_t")
    host_files.add_winbind(tmp_path)
    assert os.getxattr(path, "user.label") == b"etc_t"

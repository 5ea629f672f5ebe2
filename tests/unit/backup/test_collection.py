# SPDX-License-Identifier: GPL-3.0-or-later
"""The files of a node: its configuration with all files that it names, and secrets only on request."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

import pytest

from ctdbpy.backup.collection import HostFile, collect_files
from ctdbpy.config.paths import Paths
from ctdbpy.nas.entries import Target
from ctdbpy.nas.kinds.target.model import declare
from ctdbpy.store.tdb import Tdb

PATHS = Paths.from_environment({})


def host(root: Path, files: Mapping[str, str]) -> Path:
    for path, text in files.items():
        place = root / path.lstrip("/")
        place.parent.mkdir(parents=True, exist_ok=True)
        place.write_text(text)
    return root


def found(root: Path, *, secrets: bool = False) -> dict[str, HostFile]:
    files, missing = collect_files(PATHS, secrets=secrets, root=root)
    assert missing == ()
    return {each.path: each for each in files}


def test_all_files_that_the_configuration_names_are_included(tmp_path: Path) -> None:
    host(
        tmp_path,
        {
            "/etc/ctdb/nodes": "10.0.0.1\n",
            "/etc/ctdb/script.options": "CTDB_NATGW_NODES=/srv/natgw\nCTDB_NFS_CHECKS_DIR='/srv/checks'\n"
            "CTDB_GANESHA_CONF=/srv/ganesha.conf\nCTDB_X=/usr/bin/program\nCTDB_PERSISTENT_DB_BACKUP_DIR=/srv\n",
            "/srv/natgw": "10.0.0.1\n",
            "/srv/checks/nfs.check": "x",
            "/srv/ganesha.conf": '%include "exports.d/a.conf"\n',
            "/srv/exports.d/a.conf": "EXPORT { }",
            "/srv/other": "nobody's",
            "/usr/bin/program": "a package's",
            "/etc/samba/smb.conf": "[global]\n Config  File = /etc/samba/%m.smb\ninclude = /etc/samba/more\n",
            "/etc/samba/alpha.smb": "",
            "/etc/samba/more": "include = registry\nusername map = /etc/samba/users\n",
            "/etc/samba/users": "",
            "/etc/samba/not-included": "",
            "/etc/exports.d/a.exports": "",
            "/etc/exports.d/a.old": "",
        },
    )
    assert sorted(found(tmp_path)) == [
        "/etc/ctdb/nodes",
        "/etc/ctdb/script.options",
        "/etc/exports.d/a.exports",
        "/etc/samba/alpha.smb",
        "/etc/samba/more",
        "/etc/samba/smb.conf",
        "/etc/samba/users",
        "/srv/checks/nfs.check",
        "/srv/exports.d/a.conf",
        "/srv/ganesha.conf",
        "/srv/natgw",
    ]


def test_the_directories_and_options_of_ganesha_are_included(tmp_path: Path) -> None:
    files = {
        "/etc/ganesha/ganesha.conf": '%dir "exports"\n%dir /srv/more/*.conf\n',
        "/etc/ganesha/exports/a": "EXPORT { }",
        "/etc/ganesha/nfs-ganesha": "EPOCH_EXEC=/bin/true",
        "/srv/more/b.conf": "EXPORT { }",
    }
    assert found(host(tmp_path, files | {"/srv/more/b.old": ""})).keys() == files.keys()


def test_what_switches_hosts_off_is_secret(tmp_path: Path) -> None:
    cluster = """
nodes:
- number: 0
  address: 10.0.0.1
  fence:
  - {ipmi: 10.0.9.1, username: fencer, password file: /etc/ctdbpy/link}
  - {agent: fence_virsh, options: {identity_file: /etc/ctdbpy/fence.key}, secrets: {password: /srv/virsh}}
  - {command: /srv/switch-off}
"""
    plain = {"/etc/ctdbpy/cluster.yaml": cluster, "/srv/switch-off": ""}
    secret = {"/etc/ctdbpy/ipmi", "/etc/ctdbpy/fence.key", "/srv/virsh", "/etc/ctdbpy/secrets/spare"}
    host(tmp_path, plain | dict.fromkeys(secret, "hush"))
    (tmp_path / "etc/ctdbpy/link").symlink_to("ipmi")
    assert found(tmp_path).keys() == plain.keys()
    assert {path for path, each in found(tmp_path, secrets=True).items() if each.is_secret} == secret


def test_the_passwords_of_managed_targets_are_secret(tmp_path: Path) -> None:
    secret = {"/etc/ctdb/chap", "/root/mail chap"}
    targets = declare([Target("iqn", "10.0.0.1", [], [], "user", each) for each in secret])
    host(tmp_path, {"/var/lib/ctdb/scripts/lasting/iscsi-targets.yaml": targets} | dict.fromkeys(secret, "p"))
    assert not found(tmp_path)
    assert {path for path, each in found(tmp_path, secrets=True).items() if each.is_secret} == secret


def test_event_scripts_are_enabled_as_they_were(tmp_path: Path) -> None:
    legacy = (
        host(tmp_path, {"/etc/ctdb/events/legacy/77.ours.script": "#!/bin/sh\n"}) / "etc/ctdb/events/legacy"
    )
    (legacy / "77.ours.script").chmod(0o755)
    (legacy / "50.samba.script").symlink_to("/usr/share/ctdb/events/legacy/50.samba.script")
    files = found(tmp_path)
    assert files["/etc/ctdb/events/legacy/77.ours.script"].mode == 0o755
    assert (
        files["/etc/ctdb/events/legacy/50.samba.script"].target
        == "/usr/share/ctdb/events/legacy/50.samba.script"
    )


def test_the_target_of_a_link_is_included(tmp_path: Path) -> None:
    host(tmp_path, {"/srv/nodes": "10.0.0.1\n", "/etc/ctdb/x": ""})
    (tmp_path / "etc/ctdb/nodes").symlink_to("/srv/nodes")
    (tmp_path / "etc/ctdb/ring").symlink_to("ring")
    files = found(tmp_path)
    assert (files["/etc/ctdb/nodes"].target, files["/srv/nodes"].content) == ("/srv/nodes", b"10.0.0.1\n")
    assert files["/etc/ctdb/ring"].target == "ring"


def test_secrets_are_included_only_on_request(tmp_path: Path) -> None:
    host(
        tmp_path,
        {
            "/etc/samba/smb.conf": "private dir=/srv/private\ndedicated keytab file=FILE:/etc/samba/keytab\n",
            "/etc/samba/keytab": "k",
            "/etc/krb5.keytab": "k",
            "/srv/private/tls/key.pem": "k",
            "/etc/ctdb/iscsi.yaml": "targets:\n- {name: x, 'password file': /etc/ctdb/chap}\n",
            "/etc/ctdb/chap": "p",
        },
    )
    with Tdb.open(tmp_path / "srv/private/secrets.tdb") as tdb:
        tdb.store(b"key", b"value")
    secret = {
        "/etc/samba/keytab",
        "/etc/krb5.keytab",
        "/srv/private/tls/key.pem",
        "/srv/private/secrets.tdb",
        "/etc/ctdb/chap",
    }
    plain = found(tmp_path)
    assert set(plain) == {"/etc/samba/smb.conf", "/etc/ctdb/iscsi.yaml"}
    both = found(tmp_path, secrets=True)
    assert {path for path, each in both.items() if each.is_secret} == secret
    (tmp_path / "copy").write_bytes(both["/srv/private/secrets.tdb"].content)
    with Tdb.open(tmp_path / "copy", open_flags=os.O_RDONLY) as tdb:
        assert tdb.fetch(b"key") == b"value"


def test_a_file_that_changes_while_it_is_read_is_read_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    place = host(tmp_path, {"/etc/ctdb/nodes": "10.0.0.1\n"}) / "etc/ctdb/nodes"
    lines = ["10.0.0.2\n", "10.0.0.3\n"]
    fstat = os.fstat

    def looked_at(descriptor: int) -> os.stat_result:
        about = fstat(descriptor)
        if lines and about.st_ino == place.stat().st_ino:
            with place.open("a") as file:
                file.write(lines.pop(0))
        return about

    monkeypatch.setattr(os, "fstat", looked_at)
    assert found(tmp_path)["/etc/ctdb/nodes"].content == b"10.0.0.1\n10.0.0.2\n10.0.0.3\n"
    lines += ["more\n"] * 100
    files, missing = collect_files(PATHS, secrets=False, root=tmp_path)
    assert (files, missing) == ((), ("'/etc/ctdb/nodes': it changes while it is read",))


def test_pipes_and_large_files_do_not_delay_a_backup(tmp_path: Path) -> None:
    host(tmp_path, {"/etc/ctdb/nodes": "10.0.0.1\n"})
    os.mkfifo(tmp_path / "etc/ctdb/pipe")
    with (tmp_path / "etc/ctdb/image").open("wb") as file:
        file.truncate(1 << 40)
    files, missing = collect_files(PATHS, secrets=False, root=tmp_path)
    assert [each.path for each in files] == ["/etc/ctdb/nodes"]
    assert missing == ("'/etc/ctdb/image': it is larger than 64 MiB",)


def test_the_files_of_a_domain_member_are_included(tmp_path: Path) -> None:
    files = dict.fromkeys(["/etc/krb5.conf", "/etc/krb5.conf.d/site", "/etc/nsswitch.conf"], "")
    assert found(host(tmp_path, files)).keys() == files.keys()

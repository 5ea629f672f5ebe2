# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS-Ganesha's configuration, and its records of clients in its own format."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.errors import ServiceError
from ctdbpy.servers.facts.locations import Share
from ctdbpy.servers.nfs.client_names import host_of, owner_of
from ctdbpy.servers.nfs.servers.ganesha_clients import ClientList
from ctdbpy.servers.nfs.servers.ganesha_configuration import GaneshaConfiguration
from ctdbpy.servers.nfs.servers.ganesha_risks import of_settings

NEW = "::ffff:192.0.2.9-(20:Linux NFSv4.2 clerk)"
#: A name with a slash, which cannot be the name of a directory.
OLD = "192.0.2.8-(58:0x" + b"Linux NFSv4.0 a/192.0.2.1".hex() + ")"


def configuration(directory: Path, text: str) -> GaneshaConfiguration:
    file = directory / "ganesha.conf"
    file.write_text(f'NFSv4 {{ RecoveryRoot = "{directory}"; }}\n{text}')
    return GaneshaConfiguration(file)


def test_included_files_count(tmp_path: Path) -> None:
    (tmp_path / "one.conf").write_text("EXPORT { Path = /one; }\n%include one.conf\n")
    found = configuration(tmp_path, '%include "one.conf"\n# %include two.conf\nEXPORT { Path = "/two"; }')
    assert set(found.exports()) == {Share("/one"), Share("/two")}
    (tmp_path / "more").mkdir()
    (tmp_path / "more" / "three.conf").write_text("EXPORT { Path = /three; }")
    assert configuration(tmp_path, "%dir more\n").exports() == [Share("/three")]
    (tmp_path / "more" / "three.old").write_text("EXPORT { Path = /old; }")
    (tmp_path / "more" / "link.conf").symlink_to("three.old")
    assert configuration(tmp_path, '%dir "more/*.conf"\n').exports() == [Share("/three")]


@pytest.mark.parametrize(
    "setting",
    [
        "RecoveryBackend = rados_ng",
        "RecoveryBackend = rados_kv",
        "RecoveryBackendIPBased = true",
        "Graceless = Yes",
    ],
)
def test_a_setting_that_costs_clients_their_locks_is_named(tmp_path: Path, setting: str) -> None:
    (complaint,) = of_settings(
        configuration(tmp_path, f"NFSv4 {{ Server_Scope = a; Grace_Period = 5; {setting}; }}"),
        is_forwarding=True,
    )
    assert f"set '{setting.split()[0]} = " in complaint.repair


def test_paths_inside_the_storage_are_not_directories_of_this_host(tmp_path: Path) -> None:
    local = """EXPORT_DEFAULTS { Access_Type = RW; }
        EXPORT { FSAL { Name = VFS; } Path = "/a{"; }
        Export { Path = /b; Access_Type = RO; FSAL { Name = NULL; FSAL { Name = gpfs; } } }
        EXPORT { Path = /c; Access_Type = None; CLIENT { Access_Type = rw; } FSAL { Name = XFS; } }
        EXPORT { Path = /memory; FSAL { Name = MEM; } }"""
    assert not configuration(tmp_path, local).remote_pseudo_paths()
    for name in ("CEPH", '"Gluster"'):
        found = configuration(
            tmp_path, f"EXPORT {{ Path = /in; Pseudo = /out; FSAL {{ Name = {name}; }} }}\n{local}"
        )
        assert found.exports() == [Share("/a{", True), Share("/b"), Share("/c", True)]
        assert found.remote_pseudo_paths() == ["/out"]


@pytest.mark.parametrize(
    ("text", "speaks_4"),
    [
        ("", True),
        ("NFS_CORE_PARAM { Protocols = 3; }", False),
        ("NFS_Core_Param { NFS_Protocols = 3, 4; }", True),
        ("NFS_CORE_PARAM { NFS_Port = 2049; } EXPORT { Protocols = 3; }", True),
    ],
)
def test_clients_may_use_version_4_unless_the_configuration_forbids_it(
    tmp_path: Path, text: str, speaks_4: bool
) -> None:
    assert configuration(tmp_path, text).serves_v4 is speaks_4


def test_clients_are_read_and_written_in_ganeshas_format(tmp_path: Path) -> None:
    found = ClientList(tmp_path, "v4recov")
    assert found.clients() == set(), "it has not been started yet"
    long = "x" * 255 + "/" + "y" * 9
    for client in (NEW, long):
        (tmp_path / "v4recov" / "node0" / client).mkdir(parents=True)
    (tmp_path / "v4recov" / "node0" / NEW / "\x01revoked").touch()
    assert found.clients() == {NEW, long}
    found.remove([long, ".."])
    assert found.clients() == {NEW}
    found.offer({NEW, long, "../../out", "/etc/out"}, with_marker=False)
    offered, absent = tmp_path / "192.0.0.8" / "v4recov", "192.0.0.8-(6:absent)"
    assert {str(path.relative_to(offered)) for path in offered.rglob("*")} == {NEW, long, "x" * 255, absent}
    found.offer({NEW}, with_marker=True)
    assert (offered / NEW / "reclaim_complete").is_file()
    found.offer([], with_marker=False)
    assert list(offered.iterdir()) == [offered / absent]


def test_a_clients_entry_has_its_address_and_the_name_that_it_gave() -> None:
    assert (host_of(NEW), owner_of(NEW)) == ("192.0.2.9", "Linux NFSv4.2 clerk")
    assert (host_of(OLD), owner_of(OLD)) == ("192.0.2.8", "Linux NFSv4.0 a/192.0.2.1")


def test_only_writable_remote_exports_of_nfsv3_are_locked_through_the_server(tmp_path: Path) -> None:
    text = """EXPORT_DEFAULTS { Access_Type = RW; }
        EXPORT { Path = /a; Pseudo = /p; FSAL { Name = CEPH; } }
        EXPORT { Path = /b; Protocols = 4; FSAL { Name = CEPH; } }
        EXPORT { Path = /c; Access_Type = RO; FSAL { Name = GLUSTER; } }
        EXPORT { Path = /d; FSAL { Name = VFS; } }"""
    assert configuration(tmp_path, text).remote_v3_exports() == ["/a"]
    text += "NFS_CORE_PARAM { Mount_Path_Pseudo = true; }"
    assert configuration(tmp_path, text).remote_v3_exports() == ["/p"]


def test_a_missing_file_is_named(tmp_path: Path) -> None:
    with pytest.raises(ServiceError, match=r"cannot read '.*none': No such file"):
        GaneshaConfiguration(tmp_path / "none")


@pytest.mark.parametrize("path", ['"/my files/#1"', "'/my files/#1'", r'"/my\ files/#1"'])
def test_a_path_in_quotes_is_read_whole(tmp_path: Path, path: str) -> None:
    text = f"# Bob's: Path = /old;\nEXPORT {{ Path = {path}; }} # it's new\nEXPORT {{ Path = /b ; }}"
    assert configuration(tmp_path, text).exports() == [Share("/my files/#1"), Share("/b")]


def test_a_directory_with_many_exports_hides_no_later_file(tmp_path: Path) -> None:
    (tmp_path / "exports").mkdir()
    for number in range(150):
        (tmp_path / "exports" / f"{number}.conf").write_text(f"EXPORT {{ Path = /{number}; }}")
    (tmp_path / "core.conf").write_text("NFS_CORE_PARAM { Protocols = 4; }")
    found = configuration(tmp_path, "%dir exports\n%include core.conf\n")
    assert (len(found.exports()), found.versions) == (150, (4,))


@pytest.mark.parametrize(
    ("own", "is_off"),
    [
        ("# MDCACHE { }", True),
        ("# it's MDCACHE {\nmdcache # {\n{ Entries_HWMark = 5; }", True),
        ("CacheInode {}", True),
        ("MDCACHE { Dir_Chunk = 64; }", False),
        ("EXPORT { FSAL { Name = RGW; } }", False),
    ],
)
def test_the_directory_cache_is_turned_off_without_a_second_block(tmp_path, own, is_off):
    (tmp_path / "own.conf").write_text(own)
    (main := tmp_path / "ganesha.conf").write_text("%include own.conf\n")
    block = GaneshaConfiguration(main).turn_directory_cache_off()
    assert bool(block) == (own == "# MDCACHE { }")
    main.write_text(main.read_text() + block)
    assert GaneshaConfiguration(main).caches_directories != is_off

# SPDX-License-Identifier: GPL-3.0-or-later
"""What administrators type for shares and exports, and what they have in their own files."""

from __future__ import annotations

import pytest

from ctdbpy.errors import CheckError, InvalidArgument
from ctdbpy.nas.entries import Share
from ctdbpy.nas.kinds.export.planning import why_not_export
from ctdbpy.nas.kinds.share.model import check_share_name
from ctdbpy.runtime.node import Node
from ctdbpy.servers.facts.directories import normalize
from ctdbpy.servers.nfs import export_table
from ctdbpy.servers.nfs.servers.ganesha import Ganesha
from ctdbpy.servers.nfs.servers.kernel import KernelServer
from ctdbpy.servers.smb import conf_files
from ctdbpy.servers.smb.conf_files import _BEGIN, _END
from ctdbpy.servers.smb.smb_conf import SambaConfiguration

EXPORT = {"path": "/fs/ü #", "export_id": 1000, "clients": ["*"], "read_only": False, "root_squash": True}


def settings(given):
    Share("docs", "/fs/docs", **given).check()


@pytest.mark.parametrize(
    ("check", "values"),
    [
        (normalize, ["", "docs", "/", "//etc/", "/fs/../etc", "/fs/a\nb", "/fs/%U", "/fs/a /", "/fs/\udce9"]),
        (check_share_name, ["", "Global", "glo bal", "IPC$", "a]", "a\nb", "-a", " a", "*", "a" * 81]),
        (
            settings,
            [
                {"comment": "a\nb"},
                {"comment": "a\\ "},
                {"allow": [""]},
                {"allow": ["a,b"]},
                {"modules": ["/tmp/x.so"]},
            ],
        ),
        (export_table.normalize_clients, [[], [""], ["a(rw;)"], ["a;"], ["192.0.2.1/24"], ["0.0.0.0"]]),
    ],
)
def test_text_that_a_server_would_misread_is_refused_in_one_line(check, values) -> None:
    for value in values:
        with pytest.raises(InvalidArgument) as refusal:
            check(value)
        assert str(refusal.value).isprintable()


@pytest.mark.parametrize("record", [b"{", b"[]", b'{"exports": [{"path": "/fs"}]}'])
def test_a_damaged_table_is_not_taken_for_an_empty_one(record: bytes) -> None:
    with pytest.raises(CheckError):
        export_table.decode(record)


@pytest.mark.parametrize(
    ("kind", "text"),
    [
        (KernelServer, '# ours\n"/fs/old" -sync a(rw,fsid=7) \\\n b(ro,fsid=7)'),
        (
            Ganesha,
            "export { path = /fs/old; export_id = 7;\r\n client { clients = a, b; access_type = rw; } }",
        ),
    ],
)
def test_exports_made_by_hand_stay_apart_from_the_clusters(tmp_path, kind, text: str) -> None:
    own = tmp_path / "exports"
    own.write_text(text)
    options = {"CTDB_SYS_ETCDIR": str(tmp_path), "CTDB_GANESHA_CONF": str(own)}
    server = kind(Node(tmp_path, tmp_path, options, is_health_check=True))
    for _ in range(2):
        server.write_exports([EXPORT])
    assert own.read_bytes().startswith(text.encode())
    assert [each.directory for each in server.exports()] == ["/fs/old", EXPORT["path"]]
    assert server.exports_by_hand() == [
        {"path": "/fs/old", "export_id": 7, "clients": ["a", "b"], "read_only": False, "is_mounted": True}
    ]


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize(
    ("inside", "below", "is_global"),
    [
        ("guest ok = yes\n", "", True),
        ("", "; [x]\nguest ok = yes\n", True),
        ("", "[b]\nguest ok = yes\n", False),
    ],
)
def test_undoing_the_setup_keeps_later_edits_in_their_section(newline, inside, below, is_global) -> None:
    text = f"[a]\npath = /a\n\n{_BEGIN}\n[global]\n\tclustering = yes\n{inside}{_END}\n{below}"
    reverted = conf_files.without_last_block(text.replace("\n", newline).encode()).decode()
    expected = {"global": {}, "a": {"path": "/a"}, "global" if is_global else "b": {"guest ok": "yes"}}
    assert SambaConfiguration.parse(reverted).sections == expected
    assert ("[global]" in reverted) == is_global


@pytest.mark.parametrize("text", ["営業\u3000部", "Service\u00a0ventes"])
def test_spaces_of_other_scripts_are_ordinary_text(text) -> None:
    Share(text, f"/fs/{text}", text).check()


def test_an_export_below_anothers_pseudo_path_is_refused_and_a_quoted_path_stays_text(tmp_path) -> None:
    (own := tmp_path / "ganesha.conf").write_text(
        'EXPORT { Path = "/lake/path=2026"; Pseudo = /; Export_Id = 1; }'
    )
    server = Ganesha(Node(tmp_path, tmp_path, {"CTDB_GANESHA_CONF": str(own)}, is_health_check=True))
    state = {"is_installed": True, "is_running": False, "by_hand": server.exports_by_hand()}
    assert [each["path"] for each in state["by_hand"]] == ["/lake/path=2026"]
    assert "give that one another Pseudo" in why_not_export("/fs/new", 0, state)

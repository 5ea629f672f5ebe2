# SPDX-License-Identifier: GPL-3.0-or-later
"""An adopted share has the settings that it had, according to Samba's testparm."""

from __future__ import annotations

import subprocess

import pytest

from ctdbpy.admin.nas.file import format_file, parse
from ctdbpy.nas import entries
from ctdbpy.nas.document import Document
from ctdbpy.nas.kinds.share import lists as share_lists
from ctdbpy.nas.kinds.share.registry import RegistryShares
from ctdbpy.servers.smb.section_files import SectionFiles
from ctdbpy.servers.smb.smb_conf import SambaConfiguration

GLOBALS = ("", "vfs objects = fileid acl_xattr\nguest ok = yes\nvalid users = @staff\ncomment = ours\n")
SECTIONS = (
    "",
    'writeable = yes\nvalid users = anna, \\\n  @"LAB\\domain users"\n; old \\\nread list = +audit\n',
    "Public = No\nvalid users =\nwrite list = anna\ncreate mode = 660\ninherit permissions = yes\n",
    "vfs objects = acl_xattr streams_xattr fileid\nfileid:algorithm = fsname\n",
    "vfs objects = fileid recycle\nrecycle:repository = .bin/%U\nveto files = /a b/\n",
    'comment = The "best" of %h\nvalid users = %S\n',
    "vfs objects =\nfileid:algorithm = fsid\n",
    "vfs objects = acl_xattr ceph\nceph:user_id = samba\n",
    "copy = above\ninclude = MORE\nbrowsable = no\n",
)


def settings(file):
    printed = subprocess.run(["testparm", "-sv", file], capture_output=True, text=True, check=True).stdout
    return {
        name: {p: text for p, text in each.items() if not p.startswith(("ctdbpy:", "include", "copy"))}
        for name, each in SambaConfiguration.parse(printed).sections.items()
    }


@pytest.mark.parametrize(("defaults", "newline"), [(GLOBALS[0], "\n"), (GLOBALS[1], "\r\n")])
@pytest.mark.programs("testparm")
def test_no_share_changes(tmp_path, defaults, newline):
    main, more = tmp_path / "smb.conf", tmp_path / "more.conf"
    more.write_text("hosts allow = 192.0.2.1\n[below]\npath = /srv/below", newline=newline)
    own = {f"My Docs{number}": each.replace("MORE", str(more)) for number, each in enumerate(SECTIONS)}
    text = "".join(f"  [{name}] ; note\npath = /srv/docs\n{each}" for name, each in own.items())
    main.write_text(f"[global]\n{defaults}[above]\npath = /srv\nforce group = x\n{text}", newline=newline)
    before, document = settings(main), Document()
    registry = RegistryShares(document, {}, before["global"])
    shares = [registry.from_section(name, before[name]) for name in own]
    SectionFiles(main).comment_out({each.identity for each in shares})
    assert settings(main) == {name: each for name, each in before.items() if name not in own}
    with main.open("a") as file:
        for each in shares:
            file.writelines([f"[{each.name}]\n", *(f"{p} = {v}\n" for p, v in registry.render(each).items())])
    assert settings(main) == before
    document.adopt({each.key: each for each in shares})
    Document().propose(parse(format_file(document, None), "dump").values)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("[a]\n[b]\ncopy = A\n", "[b] copies it"),
        ("[b]\n[a]\ncopy = b\n[B]\nread list = anna\n", "[b], which goes on further down"),
        ("[c]\n[b]\ncopy = c\n[a]\ncopy = b\n[c]\nread list = anna\n", "[c], which goes on"),
        ("[a]\ninclude = /etc/samba/%U.conf\n", "depends on the client"),
        ("[a]\ninclude = MORE\n[b]\ninclude = MORE\n", "[b] includes"),
    ],
)
def test_a_section_that_others_depend_on_stays(tmp_path, text, reason):
    (tmp_path / "more").write_text("read only = no\n")
    (tmp_path / "main").write_text(text.replace("MORE", str(tmp_path / "more")))
    assert reason in SectionFiles(tmp_path / "main").obstacle("a", {"a"})


@pytest.mark.parametrize(
    ("section", "may_write", "lists"),
    [
        ({"read only": "No"}, True, {}),
        ({"read only": "No"}, False, {"read list": "eve"}),
        ({"write list": "anna"}, True, {"write list": "anna eve"}),
        (
            {"valid users": "anna Eve", "write list": "EVE"},
            False,
            {"valid users": "anna Eve", "read list": "eve"},
        ),
        (
            {"read only": "No", "valid users": "@all", "read list": "@audit"},
            True,
            {"valid users": "@all eve", "read list": "@audit", "write list": "eve"},
        ),
    ],
)
def test_a_grant_keeps_the_lists_of_an_adopted_share(section, may_write, lists):
    registry = RegistryShares(Document(), {}, {})
    share = registry.from_section("docs", {"path": "/srv", **section})
    found = registry.render(share_lists.with_grant(share, "eve", {}, may_write=may_write))
    assert {p: v.replace('"', "") for p, v in found.items() if v and p.endswith((" users", " list"))} == lists


def test_a_revoke_makes_no_reader_a_writer():
    share = entries.Share("docs", "/srv", allow=["@staff", "eve"], options={"read list": "eve"})
    assert share_lists.without(share, "eve", {}).options == share.options

# SPDX-License-Identifier: GPL-3.0-or-later
"""/etc/exports means what it means to exportfs, or is refused by its line."""

from __future__ import annotations

import pytest

from ctdbpy.admin.nas import export_import
from ctdbpy.config.parsing.files import decode_text
from ctdbpy.errors import InvalidArgument
from ctdbpy.services.nfs import export_table
from ctdbpy.services.nfs.servers import exports_file

FILE = (
    '# a \\\n"/srv/a b"  -async one(rw) \\\n  192.0.2.9/255.255.255.0 # x(rw)\n\n/srv/é\n/srv/a\\040b two\n'
)


@pytest.mark.parametrize(
    ("text", "managed"),
    [
        ('"/srv/a b"', "*(ro,sync,no_subtree_check,root_squash)"),
        ("/srv/a\\040b/\t(rw,async,insecure) # x", "*(rw,no_subtree_check,root_squash,async,insecure)"),
        (
            '"/srv/a b" -rw,fsid=root * \\\n two(ro,sec=krb5,no_root_squash,async)',
            (
                "two(ro,no_subtree_check,no_root_squash,sec=krb5,async,fsid=0) "
                "*(rw,sync,no_subtree_check,root_squash,fsid=0)"
            ),
        ),
    ],
)
def test_a_line_keeps_its_meaning_and_only_it_becomes_a_comment(text, managed):
    text = f"/srv/a x(rw)\n{text}\n/srv/c y\n"
    _, line, _ = exports_file.lines(text)
    found = export_table.from_rules(line.path, line.rules())
    assert export_table.format_for_kernel([found]).splitlines()[1] == f"/srv/a\\040b {managed}"
    left = exports_file.retire(text, ["/srv/a b"]).splitlines()
    assert [each for each in left if each[0] != "#"] == ["/srv/a x(rw)", "/srv/c y"]


@pytest.mark.parametrize(
    "text", [FILE, FILE.rstrip(), "\ufeff" + FILE, FILE.replace("\n", "\r\n"), FILE.replace("  ", "\t")]
)
def test_a_file_means_the_same_however_it_was_saved(text):
    file, left_out = export_import.parse(decode_text(text.encode(), "f"), "f")
    assert {each.path: each.clients for each in file.values.values()} == {
        "/srv/a b": ["one(rw)", "192.0.2.0/24(ro)", "two(ro)"],
        "/srv/é": ["*(ro)"],
    }
    assert left_out == ["async"] and list(file.lines.values()) == [2, 5]


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("/srv/b one (rw)", "the blank before"),
        ("/srv/b one(rw, sync)", "without blanks"),
        ("/srv/b one(RW)", "'RW'"),
        ("/srv/b one(xprtsec=tls)", "xprtsec"),
        ("/srv/b one(sec=krb5,rw,sec=sys,ro)", "'sec=' twice"),
        ("/srv/b -sec=krb5 one(rw)", "default 'sec=krb5'"),
        ("/srv/b gss/krb5(rw)", "gss/krb5"),
        ("/srv/b *(fsid=0)", "fsid=0"),
        ("/srv/b *(crossmnt)", "crossmnt"),
        ("/srv/b one(rw) one(ro)", "twice"),
        ("/srv/b 10.0.0.0/8(rw) 10.0.0.1/32(ro)", "smaller one first"),
        ("/srv/b one(anonuid=-1)", "'-1'"),
        ('"/srv/b one', "/srv/b"),
        ("  one(rw)", "one"),
    ],
)
def test_what_cannot_be_expressed_is_refused_by_line_and_name(line, cause):
    with pytest.raises(InvalidArgument, match=f"'f:7'.*{cause}"):
        export_import.parse(FILE + line, "f")


def test_kerberos_for_all_clients_also_holds_for_one_that_is_added_later():
    text = "/srv/a one(rw,sec=krb5p) two(sec=krb5p)"
    (new,) = export_import.parse(text, "f")[0].values.values()
    (line,) = exports_file.lines(text)
    adopted = export_table.from_rules(line.path, line.rules())
    assert (new.sec, new.clients) == (adopted["sec"], adopted["clients"]) == ("krb5p", ["one(rw)", "two(ro)"])

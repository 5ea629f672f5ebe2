# SPDX-License-Identifier: GPL-3.0-or-later
"""/etc/exports means what it means to exportfs, or is refused by its line."""

from __future__ import annotations

import re

import pytest

from ctdbpy.admin.nas import export_import
from ctdbpy.config.parsing.files import decode_text
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Export
from ctdbpy.servers.nfs import export_table
from ctdbpy.servers.nfs.servers import exports_file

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
    file = export_import.parse(decode_text(text.encode(), "f"), "f")
    assert {each.path: each.clients for each in file.exports.values()} == {
        "/srv/a b": ["one(rw)", "192.0.2.0/24(ro)", "two(ro)"],
        "/srv/é": ["*(ro)"],
    }
    assert file.left_out == {"async"} and list(file.lines.values()) == [2, 5]


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("/srv/b one (rw)", "the blank before"),
        ("/srv/b one(rw, sync)", "without blanks"),
        ("/srv/b one(RW)", "'RW'"),
        ("/srv/b one(xprtsec=tls)", "xprtsec"),
        ("/srv/b one(sec=krb5,rw,sec=sys,ro)", "'sec=' twice"),
        ("/srv/b -sec=krb5 one(rw)", "default 'sec=krb5'"),
        ("/srv/b one(ro) gss/krb5(rw)", "gss/krb5"),
        ("/srv/b 192.0.2.*(rw)", "write 192.0.2.0/24"),
        ("/srv/b 192.0.2.0/0.0.0.255(rw)", "write 192.0.2.0/24"),
        ("/srv/b one(anonuid=-1)", "'-1'"),
        ('"/srv/b one', "/srv/b"),
        ("  one(rw)", "one"),
    ],
)
def test_what_cannot_be_expressed_is_refused_by_line_and_name(line, cause):
    assert re.search(f"'f:7'.*{cause}", export_import.parse(FILE + line, "f").refusal())


def test_kerberos_for_all_clients_also_holds_for_one_that_is_added_later():
    text = "/srv/a one(rw,sec=krb5p) two(sec=krb5p)"
    (new,) = export_import.parse(text, "f").exports.values()
    (line,) = exports_file.lines(text)
    adopted = export_table.from_rules(line.path, line.rules())
    assert (new.sec, new.clients) == (adopted["sec"], adopted["clients"]) == ("krb5p", ["one(rw)", "two(ro)"])


def imported(text, *, is_ganesha=True, mount_points=(), direct=()):
    found = export_import.parse(text, "f")
    addresses = {name: [] if name == "gone" else ["192.0.2.7"] for name in found.host_names}
    node = {"is_ganesha": is_ganesha, "addresses": addresses, "mount_points": [*mount_points, *direct]}
    export_import.fit(found, node | {"direct": direct})
    return found


@pytest.mark.parametrize(
    ("words", "rules", "warning"),
    [
        ("one(rw)\\\n two(ro)", "one(rw) two(ro)", ""),
        ("one(nohide,crossmnt,no_acl,insecure_locks,nordirplus,pnfs)", "one(ro)", ""),
        ("one -rw two -insecure three", "one(ro) two(rw) three(rw,insecure)", ""),
        ("one(rw) one(rw) ONE(ro)", "one(rw)", "'ONE(ro)'"),
        ("10.0.0.0/8(rw) 10.0.0.1/32(ro)", "10.0.0.0/8(rw)", "overrules"),
        ("10.0.0.1/32(rw) 10.0.0.1(ro)", "10.0.0.1(ro)", "overrules"),
        ("one [fd00::1](rw)", "one(ro)", "brackets"),
        ("gss/krb5(rw) gss/krb5p(rw)", "*(rw,sec=krb5:krb5p)", ""),
        ("one(sec=krb5,rw,sec=sys,rw)", "one(rw,sec=krb5:sys)", ""),
        ("*.LAB.test 0.0.0.0/0(rw)", "0.0.0.0/0(rw) *.lab.test(ro)", "all IPv4 hosts"),
    ],
)
def test_what_has_no_effect_is_left_out(words, rules, warning):
    found = imported(f"/srv/a {words}")
    (export,) = found.exports.values()
    export.check()
    assert " ".join(map(str, export.rules)) == rules and not found.obstacles
    assert warning in "".join(found.warnings) and bool(found.warnings) == bool(warning)


def test_the_kernels_server_keeps_the_root_and_its_way_into_other_file_systems():
    (export,) = imported("/srv/a 0.0.0.0/0(fsid=root,crossmnt)", is_ganesha=False).exports.values()
    export.check()
    text = export_table.format_for_kernel([export.to_row() | {"export_id": 1000}])
    assert text.endswith("/srv/a 0.0.0.0/0.0.0.0(ro,sync,no_subtree_check,root_squash,crossmnt,fsid=0)\n")


def test_all_obstacles_come_in_one_answer():
    found = imported("/a one(fsid=0) two(bad) 10.*\n/b one(fsid=0)\n/c gone\n/etc one\n/d/e one\n")
    document = Document()
    document.propose({"export//d": Export("/d", ["*"])})
    export_import.additions(found, document)
    assert re.findall(r"(?m)^  line (\d)", found.refusal()) == list("112345")


@pytest.mark.parametrize(
    ("text", "node", "cause"),
    [
        ("/a 192.0.2.0/24\n/a/b one(rw)", {}, ""),
        ("/a 10.0.0.0/8\n/a/b one(rw)", {}, "does not name one"),
        ("/a 10.0.0.0/8\n/a/b one(rw)", {"is_ganesha": False}, ""),
        ("/a 10.0.0.0/8(fsid=0)\n/a/b one(rw)", {}, ""),
        ("/a one", {"mount_points": ["/a/b"]}, "cannot hide"),
        ("/a one(crossmnt)", {"mount_points": ["/a/b"]}, ""),
        ("/a one\n/a/b one(nohide)", {"mount_points": ["/a/b"]}, ""),
        ("/a *\n/a/b one", {"mount_points": ["/a/b"]}, "cannot hide"),
        ("/a one(crossmnt)", {"mount_points": ["/a/b"], "direct": ["/a"]}, "cannot follow"),
        ("/a *.*.*.*", {}, "addresses, too"),
    ],
)
def test_only_what_the_server_would_treat_differently_is_an_obstacle(text, node, cause):
    found = imported(text, **node)
    assert bool(found.obstacles) == bool(cause) and cause in found.refusal()


def test_a_rule_for_the_loopback_address_is_not_hidden_by_the_nodes_own():
    (export,) = imported("/srv/a 127.0.0.1(rw,insecure)").exports.values()
    assert not export_table.admits_own_node(export.to_row())

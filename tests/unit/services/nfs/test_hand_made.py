# SPDX-License-Identifier: GPL-3.0-or-later
"""An export that was made by hand means the same as a managed one, or is refused by what it has."""

from __future__ import annotations

import pytest

from ctdbpy.errors import InvalidArgument
from ctdbpy.services.nfs import export_table
from ctdbpy.services.nfs.servers import hand_made

OTHER = "EXPORT { Export_Id = 70; Path = /srv/b; }"


def block(text, fsal="Name = vfs"):
    return f'# {{\nexport\n{{\n Export_ID = 7; Path = "/srv/a"; # }}\n {text}\n FSAL {{ {fsal}; }} }} {OTHER}'


@pytest.mark.parametrize(
    ("text", "managed"),
    [
        ('"/srv/a b"', "*(ro,sync,no_subtree_check,root_squash)"),
        ("/srv/a\\040b/\t(rw,async,insecure) # x", "*(rw,no_subtree_check,root_squash,async,insecure)"),
        (
            '"/srv/a b" -rw,fsid=root one(ro) \\\n two(ro,sec=sys)',
            " ".join(f"{each}(ro,sync,no_subtree_check,root_squash,fsid=0)" for each in ("one", "two")),
        ),
    ],
)
def test_a_line_of_the_kernel_keeps_its_meaning(text, managed):
    text = f"/srv/a x(rw)\n{text}\n/srv/c y\n"
    found = hand_made.read_kernel(text, "/srv/a b")
    assert export_table.format_for_kernel([found]).splitlines()[1] == f"/srv/a\\040b {managed}"
    left = hand_made.retire_kernel(text, ["/srv/a b"]).splitlines()
    assert [each for each in left if each[0] != "#"] == ["/srv/a x(rw)", "/srv/c y"]


@pytest.mark.parametrize(
    ("options", "named"),
    [(" (rw)", r"'\*' differ in 'rw'"), ("(all_squash)", "all_squash"), ("(sec=krb5)", "krb5")],
)
def test_a_line_that_says_more_is_refused(options, named):
    with pytest.raises(InvalidArgument, match=named):
        export_table.check_options(hand_made.read_kernel(f"/srv/a one{options}", "/srv/a")["options"])


def test_a_block_inherits_its_defaults_and_only_it_becomes_a_comment():
    text = block("Pseudo = /a; CLIENT { Clients = one, 192.0.2.0/24; Access_Type = ro; Protocols = 3, 4; }")
    found = hand_made.read_ganesha(f"EXPORT_DEFAULTS {{ Squash = None; }}\n{text}", 7, "/srv/a")
    assert (found["clients"], found["read_only"], found["root_squash"]) == (
        ["one", "192.0.2.0/24"],
        True,
        False,
    )
    assert found["options"] == {"pseudo": "/a", "protocols": "3,4"}
    assert hand_made.read_ganesha(export_table.format_for_ganesha([found]), 7, "/srv/a") == found
    assert [e.strip() for e in hand_made.retire_ganesha(text, [7]).splitlines() if e[0] != "#"] == [OTHER]


@pytest.mark.parametrize(
    ("text", "named"),
    [
        (block(""), "no client"),
        (block("Access_Type = RW; CLIENT { Clients = one; Access_Type = None; }"), "differ in 'access_type'"),
        (block("Access_Type = RW; Squash = All;"), "Squash = All"),
        (block("Access_Type = RW; SecType = krb5p;"), "krb5p"),
        (block("Access_Type = RW;", "Name = CEPH; Secret_Access_Key = 'k'"), "has 'secret_access_key'$"),
    ],
)
def test_a_block_that_says_more_is_refused(text, named):
    with pytest.raises(InvalidArgument, match=named):
        export_table.check_options(hand_made.read_ganesha(text, 7, "/srv/a")["options"])

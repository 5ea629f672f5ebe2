# SPDX-License-Identifier: GPL-3.0-or-later
"""An export that was made by hand means the same as a managed one, or is refused by what it has."""

from __future__ import annotations

import pytest

from ctdbpy.errors import InvalidArgument
from ctdbpy.servers.nfs import export_table
from ctdbpy.servers.nfs.servers import hand_made
from ctdbpy.servers.nfs.servers.ganesha_exports import format_blocks, needs_restart

OTHER = "EXPORT { Export_Id = 70; Path = /srv/b; }"


def block(text, fsal="Name = vfs"):
    return f'# {{\nexport\n{{\n Export_ID = 7; Path = "/srv/a"; # }}\n {text}\n FSAL {{ {fsal}; }} }} {OTHER}'


def test_clients_keep_their_own_rights():
    text = block(
        "Access_Type = RO; Protocols = 4; Manage_Gids = yes; "
        "CLIENT { Clients = one; Access_Type = RW; Squash = All; Anonymous_Uid = -2; SecType = krb5i,krb5p; }"
    )
    found = hand_made.read_ganesha(f"EXPORT_DEFAULTS {{ PrivilegedPort = true; }}\n{text}", 7, "/srv/a")
    assert found["clients"] == ["one(rw,all_squash,anonuid=4294967294,sec=krb5i:krb5p)", "*(ro)"]
    assert (found["versions"], found["manage_gids"], found["options"]) == ([4], True, {})


def test_a_block_inherits_its_defaults_and_only_it_becomes_a_comment():
    text = block("Pseudo = /a; CLIENT { Clients = one, 192.0.2.0/24; Access_Type = ro; Protocols = 3, 4; }")
    found = hand_made.read_ganesha(f"EXPORT_DEFAULTS {{ Squash = None; }}\n{text}", 7, "/srv/a")
    assert (found["clients"], found["read_only"], found["root_squash"]) == (
        ["one", "192.0.2.0/24"],
        True,
        False,
    )
    assert found["options"] == {"pseudo": "/a", "protocols": "3,4"}
    assert hand_made.read_ganesha(format_blocks([found], {}), 7, "/srv/a") == found
    assert [e.strip() for e in hand_made.retire_ganesha(text, [7]).splitlines() if e[0] != "#"] == [OTHER]


@pytest.mark.parametrize(
    ("text", "named"),
    [
        (block(""), "no client"),
        (block("Access_Type = RW; CLIENT { Clients = one; Access_Type = None; }"), "Access_Type = None"),
        (block("Access_Type = RW; Squash = RootId;"), "Squash = RootId"),
        (block("Access_Type = RW; SecType = none;"), "'none'"),
        (
            block("Access_Type = RO; CLIENT { Clients = @a; } CLIENT { Clients = b; Squash = None; }"),
            "hides 'b'",
        ),
        (block("Access_Type = RW;", "Name = CEPH; Secret_Access_Key = 'k'"), "has 'secret_access_key'$"),
    ],
)
def test_a_block_that_says_more_is_refused(text, named):
    with pytest.raises(InvalidArgument, match=named):
        export_table.check_options(hand_made.read_ganesha(text, 7, "/srv/a")["options"])


@pytest.mark.parametrize(
    ("number", "settings"),
    [
        (0, "Pseudo = /; Protocols = 4;"),
        (7, "Pseudo = /a; Protocols = 3;"),
        (7, "Pseudo = /a; MaxOffsetRead = 18446744073709551615; Security_Label = true; NFS_Commit = false;"),
    ],
)
def test_a_block_keeps_its_id_its_place_and_its_options(number, settings):
    text = block(f"Access_Type = RO; {settings}").replace("ID = 7", f"ID = {number}")
    found = hand_made.read_ganesha(text, number, "/srv/a")
    export_table.check_options(found["options"])
    written = format_blocks([found | {"export_id": number or 1000}], {})
    assert hand_made.read_ganesha(written, number, "/srv/a") == found
    assert not needs_restart(text, text + written)

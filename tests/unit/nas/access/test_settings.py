# SPDX-License-Identifier: GPL-3.0-or-later
"""Whom the settings of shares and exports admit, and that a change of the lists concerns only its subject."""

from __future__ import annotations

import random
import stat
import struct
from contextlib import suppress
from dataclasses import replace
from types import SimpleNamespace

import pytest

from ctdbpy.errors import InvalidArgument
from ctdbpy.nas.access.model import new_files, share_acl
from ctdbpy.nas.access.model.clients import Client, check_hosts, samples
from ctdbpy.nas.access.model.comparison import Comparison, Pair, smb_routes
from ctdbpy.nas.access.model.decisions import Right, all_of
from ctdbpy.nas.access.model.effects import Report
from ctdbpy.nas.access.model.nfs import NfsExport
from ctdbpy.nas.access.model.people import GUESTS, Login, Person, credentials_of
from ctdbpy.nas.access.model.permissions import Permissions
from ctdbpy.nas.access.model.posix_acl import PosixAcl
from ctdbpy.nas.access.model.sessions import Location
from ctdbpy.nas.access.model.smb import SmbShare
from ctdbpy.nas.access.model.user_lists import PARAMETERS
from ctdbpy.nas.access.model.username_map import UsernameMap
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Share
from ctdbpy.nas.kinds.share import lists
from ctdbpy.nas.kinds.share.registry import RegistryShares
from ctdbpy.servers.nfs.client_rules import Rule, resolve
from ctdbpy.servers.storage.acls import Access, Account, pack_ace

GROUPS = {"sales": Account(True, 11, "S-1-22-2-11"), "audit": Account(True, 12, "S-1-22-2-12")}
MEMBERSHIPS = {"anna": [11], "ben": [12], "clara": [11, 12], "dan": []}
PEOPLE = {
    name: Person(name, credentials_of(uid, 100, gids, ()))
    for uid, (name, gids) in enumerate(MEMBERSHIPS.items(), 1)
}
GUEST = Person(GUESTS, credentials_of(65534, 65534, (), (), is_guest=True), Login.GUEST)
CLIENT = Client("192.0.2.7", "192.0.2.7")


class Accounts:
    def user(self, name):
        return PEOPLE.get(name.lower())

    def group(self, name):
        return GROUPS.get(name)

    def guest(self):
        return GUEST

    def name_of(self, trustee):
        return str(trustee)

    def is_opaque(self, entry):
        return entry == "&hosts"


def share_of(text="", **fields):
    parameters = dict(each.split("=") for each in f"available=yes;read only=no;{text}".split(";") if each)
    return SmbShare("ben", ("srv",), parameters, {}, **fields)


def rights_of(server, person):
    session = server.connect(person, CLIENT, Accounts())
    verdicts = [
        all_of(session.setting(right), session.identity).verdict for right in (Right.READ, Right.WRITE)
    ]
    return "".join(
        {"yes": sign, "no": "-", "unknown": "?"}[each] for sign, each in zip("rw", verdicts, strict=True)
    )


def everybody(server):
    return " ".join(rights_of(server, each) for each in (*PEOPLE.values(), GUEST))


@pytest.mark.parametrize(
    ("text", "rights"),
    [
        ("", "rw rw rw rw --"),
        ("valid users=@sales, DAN", "rw -- rw rw --"),
        ("valid users=sales %S;guest ok=yes", "-- rw -- -- --"),
        ("valid users=+sales;invalid users=@audit", "rw -- -- -- --"),
        ("read only=yes;write list=@audit;guest ok=yes", "r- rw rw r- r-"),
        ("read list=@sales;write list=@audit", "r- rw rw rw --"),
        ("valid users=&hosts anna;read only=yes", "r- ?- ?- ?- --"),
        ("force user=%U;guest ok=yes", "rw rw rw rw ??"),
        ("force user=gone", "-- -- -- -- --"),
        ("force user=dan;force group=+sales", "-- -- -- -- --"),
        ("guest ok=yes;server smb encrypt=required", "rw rw rw rw --"),
        ("hosts deny=192.0.2.", "-- -- -- -- --"),
        ("vfs objects=readonly;invalid users=dan", "?? ?? ?? -- --"),
        ("preexec=check;preexec close=yes", "?? ?? ?? ?? --"),
    ],
)
def test_a_share_admits_by_all_its_settings(text, rights):
    assert everybody(share_of(text)) == rights


def test_share_permissions_limit_what_the_lists_give():
    aces = pack_ace("S-1-22-2-11", Access.MODIFY, 0) + pack_ace("S-1-22-2-12", Access.READ, 0)
    descriptor = struct.pack("<HH12xIHHI", 1, 0x8004, 20, 2, 8 + len(aces), 2) + aces
    assert everybody(share_of(descriptor=descriptor)) == "rw r- rw -- --"
    assert share_acl.has_limits(descriptor) and share_acl.has_writers(descriptor)
    assert share_acl.check_delete_child(descriptor, ["S-1-22-2-11"]).verdict == "no"
    assert everybody(share_of(descriptor=descriptor[:30])) == "?? ?? ?? ?? --"


@pytest.mark.parametrize(
    ("allow", "deny", "verdict"),
    [
        ("192.0.2.0/255.255.255.0", "", "yes"),
        ("192.0.2. EXCEPT 192.0.2.7", "", "no"),
        ("198.51.100.", "203.0.113.", "yes"),
        ("192.0.2.7", "ALL", "yes"),
        ("", "0.0.0.0/0", "no"),
        ("@office", "", "unknown"),
    ],
)
def test_the_lists_of_hosts_combine_as_in_samba(allow, deny, verdict):
    assert check_hosts(CLIENT, allow.split(), deny.split()).verdict == verdict


def test_the_sample_of_a_network_lies_in_none_of_its_parts():
    assert samples(["192.0.2.", "192.0.2.0/25", "192.0.2.128", "2001:db8::/64"])[0].address == "192.0.2.129"


def test_an_export_uses_the_first_rule_that_has_the_client():
    def export(*clients):
        return NfsExport(("srv",), tuple(resolve(clients, Rule(read_only=False))))

    anna = PEOPLE["anna"]
    assert rights_of(export("*(rw)", "192.0.2.0/24(ro)"), anna) == "r-"
    assert rights_of(export("198.51.100.0/24(rw)"), anna) == "--"
    assert rights_of(export("@office(ro)", "*(rw)"), anna) == "??"
    assert export("*(all_squash,anonuid=7)").connect(anna, CLIENT, Accounts()).credentials.uid == 7


def test_the_username_map_ends_at_a_final_line():
    names = UsernameMap.parse('# dan = *\r\n!anna = "Anna B"\r\nben = *\r\n', lambda _user, _group: False)
    assert [names.account_of(each) for each in ("anna b", "anna")] == ["anna", "ben"]
    assert names.reaches("anna") and not names.reaches("dan")


@pytest.mark.parametrize(
    ("old", "new", "losers"),
    [
        ("valid users=anna;force user=dan", "valid users=anna ben;force user=dan", []),
        ("valid users=@sales ben;force user=dan", "valid users=@audit;force user=dan", ["anna"]),
        ("read list=@sales;guest ok=yes", "read only=yes;guest ok=yes", ["ben", "dan", GUESTS]),
        ("admin users=@sales", "admin users=anna", ["clara"]),
        ("guest ok=yes", "", [GUESTS]),
        ("valid users=&hosts", "valid users=&hosts ben;read list=ben", ["ben"]),
        ("force user=dan", "", ["anna", "ben", "clara"]),
        ("", "hosts allow=192.0.2.", []),
    ],
)
def test_only_a_client_that_loses_a_right_is_disconnected(old, new, losers):
    old, new = share_of(old), share_of(new)
    connected = [each for each in (*PEOPLE.values(), GUEST) if rights_of(old, each) != "--"]
    assert [e.name for e in connected if new.takes_from(e, CLIENT, Accounts(), old)] == losers
    assert new.may_narrow(old) or not losers


def test_a_session_that_a_former_group_has_admitted_ends_with_that_groups_grant():
    old, new = share_of("valid users=@sales ben"), share_of("valid users=ben")
    assert new.takes_from(PEOPLE["dan"], CLIENT, Accounts(), old)


def test_a_connection_is_outdated_when_its_user_joins_a_group_that_the_share_limits():
    dan = PEOPLE["dan"]
    joined = replace(dan, credentials=credentials_of(dan.credentials.uid, 100, [11], ()))
    for parameter, is_outdated in (("invalid users", True), ("read list", True), ("write list", False)):
        before, after = (share_of(f"{parameter}=@sales").connect(e, None, Accounts()) for e in (dan, joined))
        assert before.has_more_than(after) == is_outdated


def test_a_share_refuses_all_once_its_forced_user_is_removed(monkeypatch):
    monkeypatch.setitem(PEOPLE, "dan", replace(PEOPLE["dan"], is_removed=True))
    assert everybody(share_of("force user=dan")) == "-- -- -- -- --"


@pytest.mark.parametrize(("mapping", "rights"), [("Bad User", "--"), ("Bad Password", "rw")])
def test_a_renamed_user_is_one_with_a_wrong_password(mapping, rights):
    renamed = replace(PEOPLE["dan"], login=Login.RENAMED)
    assert rights_of(share_of(f"guest ok=yes;map to guest={mapping}"), renamed) == rights


@pytest.mark.parametrize(
    ("text", "gid", "verdict"),
    [("", 0, "unknown"), ("", 11, "yes"), ("map to guest=Bad User", 0, "yes"), ("force user=dan", 0, "yes")],
)
def test_a_forced_group_may_cost_an_anonymous_guest_the_rights_of_the_others(text, gid, verdict):
    folder = Permissions(0, gid, stat.S_IFDIR | 0o755, PosixAcl.of_mode(0o755).entries)
    session = share_of(f"guest ok=yes;force group=sales;{text}").connect(GUEST, None, Accounts())
    assert session.decide(Location(("srv",), (folder, folder)), Right.READ, str).verdict == verdict


@pytest.mark.parametrize(
    ("text", "mode", "verdict"),
    [("", 0o700, "unknown"), ("", 0o705, "yes"), ("map to guest=Bad User", 0o700, "yes")],
)
def test_only_a_mapped_guest_is_sure_of_the_guest_accounts_own_rights(text, mode, verdict):
    folder = Permissions(GUEST.credentials.uid, 0, stat.S_IFDIR | mode, PosixAcl.of_mode(mode).entries)
    session = share_of(f"guest ok=yes;{text}").connect(GUEST, None, Accounts())
    assert session.decide(Location(("srv",), (folder, folder)), Right.READ, str).verdict == verdict


@pytest.mark.parametrize(("text", "gid"), [("", 11), ("guest only=yes", 11), ("force user=dan", 100)])
def test_with_inherited_acls_only_a_forced_users_file_leaves_the_folders_group(monkeypatch, text, gid):
    dan = Person("dan", replace(PEOPLE["dan"].credentials, group_sid="S-1-5-21-1-2-3-513"))
    monkeypatch.setitem(PEOPLE, "dan", dan)
    entries = PosixAcl.of_mode(0o777).entries
    folder = Permissions(0, 11, stat.S_IFDIR | 0o2777, entries, entries)
    session = share_of(f"inherit acls=yes;{text}").connect(dan, None, Accounts())
    assert new_files.create(folder, session.credentials, session.smb, is_directory=False).gid == gid


def test_a_share_does_not_open_to_hosts_that_the_server_refuses():
    defaults = {"hosts deny": "192.0.2.7"}
    old, new = (replace(share_of(f"hosts allow={e}"), defaults=defaults) for e in ("192.0.2.1", "192.0.2."))
    sessions = {
        e.client_label: new.connect(PEOPLE["dan"], e.client, Accounts()) for e in smb_routes(old, new)
    }
    assert sessions["192.0.2."].admission.verdict == "yes" and sessions["192.0.2.7"].admission.verdict == "no"


def test_later_files_are_compared_for_each_share_that_can_make_them():
    def folder(default):
        entries = PosixAcl.of_mode(0o777).entries
        return Location(("srv",), (Permissions(0, 0, stat.S_IFDIR | 0o777, entries, default),) * 2)

    population = SimpleNamespace(
        accounts=Pair(Accounts(), Accounts()),
        names=lambda _files: ["anna", "dan"],
        find=lambda name: Pair(PEOPLE[name], PEOPLE[name]),
        known_accounts=frozenset,
    )
    own, other = share_of("create mask=0644"), replace(share_of("create mask=0666"), name="other")
    comparison = Comparison(Report(), smb_routes(own, own) + smb_routes(other, other), population, own.name)
    comparison.add(Pair(folder(()), folder(PosixAcl.of_mode(0o755).entries)))
    losses = {(each.share, each.creator) for each in comparison.report.effects if each.user == "dan"}
    assert losses == {("other", "anna"), (own.name, "anna via other")}


NAMES = [*PEOPLE, "@sales", "@audit"]


def draw_share(chance):
    def names():
        return chance.sample(NAMES, chance.choice([0, 0, 1, 2]))

    def parameters(rate):
        return {name: " ".join(names()) for name in PARAMETERS if chance.random() < rate}

    options = parameters(0.4)
    options.pop("valid users", None)
    share = Share("docs", "/srv", read_only=chance.random() < 0.3, allow=names(), options=options)
    if chance.random() < 0.5:
        share = replace(share, read=names(), write=names())
    return share, parameters(0.2)


def served(share, defaults):
    rendered = RegistryShares(Document(), {}, defaults).render(share)
    return SmbShare("docs", ("srv",), {"available": "yes", **defaults, **rendered}, defaults)


def test_a_change_of_the_lists_changes_only_its_subject():
    chance = random.Random(1)
    checked = 0
    for _ in range(1500):
        old, defaults = draw_share(chance)
        name, level = chance.choice(NAMES), chance.choice(["rw", "r-", "--"])
        with suppress(InvalidArgument):
            if level == "--":
                new = lists.without(old, name, defaults)
            else:
                new = lists.with_grant(old, name, defaults, may_write=level == "rw")
            checked += 1
            servers = served(old, defaults), served(new, defaults)
            for person in PEOPLE.values():
                before, after = (rights_of(each, person) for each in servers)
                if not (person.is_in(GROUPS[name[1:]]) if "@" in name else person.name == name):
                    assert after == before, (old, defaults, name, level)
                elif level == "--":
                    assert set(after) <= set(f"{before}-"), (old, defaults, name)
                elif level == "rw":
                    assert after == "rw" or servers[1].lists.invalid, (old, defaults, name)
    assert checked > 1000


def test_nobody_writes_to_a_share_that_is_made_read_only():
    chance = random.Random(2)
    for _ in range(200):
        share, defaults = draw_share(chance)
        assert "w" not in everybody(
            served(lists.without_writers(replace(share, read_only=True), defaults), defaults)
        )

# SPDX-License-Identifier: GPL-3.0-or-later
"""Managed shares as sections of Samba's registry."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.errors import InvalidArgument
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Continuous, Export, Share
from ctdbpy.nas.kinds.share.model import inherit_options
from ctdbpy.nas.kinds.share.registry import RegistryShares

KEY = "share/docs"
DOCS = Share("docs", "/fs/docs", allow=["@a b"], modules=["catia"], fileid={"fileid:algorithm": "fsname"})


def reconcile(document, sections, global_modules=""):
    plan = RegistryShares(document, sections, {"vfs objects": global_modules}).plan(is_leader=True)
    for name, update in plan.updates.items():
        merged = sections.get(name, {}) | update
        sections[name] = {key: value for key, value in merged.items() if value is not None}
    document.settle([])
    return plan


def served(share=DOCS):
    document, sections = Document(), {}
    document.propose({KEY: share})
    reconcile(document, sections)
    return document, sections


def test_the_modules_follow_those_of_global_and_end_with_fileid():
    document, sections = served()
    assert sections["docs"]["vfs objects"] == "catia fileid"
    assert not reconcile(document, sections).updates
    reconcile(document, sections, "acl_xattr ceph")
    assert sections["docs"]["vfs objects"] == "acl_xattr catia fileid"
    assert not RegistryShares(document, sections, {"vfs objects": "acl_xattr ceph"}).drift()


def test_modules_that_were_set_by_hand_stay_but_get_fileid_back():
    document, sections = served()
    sections["docs"]["vfs objects"] = "recycle"
    reconcile(document, sections)
    assert sections["docs"]["vfs objects"] == "recycle fileid"
    assert RegistryShares(document, sections, {}).as_served(DOCS) == replace(
        DOCS, modules=["recycle"], options={}
    )


def test_a_change_touches_only_its_own_parameters():
    document, sections = served()
    sections["docs"]["hide files"] = "/x/"
    document.propose({KEY: replace(DOCS, comment="new")})
    assert reconcile(document, sections).updates == {"docs": {"comment": "new"}}


def test_a_section_that_was_made_by_hand_is_neither_changed_nor_removed():
    document, sections = Document(), {"DOCS": {"path": "/other"}}
    document.propose({KEY: DOCS})
    plan = reconcile(document, sections)
    assert list(plan.refused) == [KEY] and not plan.updates
    document.propose({KEY: None})
    assert not reconcile(document, sections).deletions


def test_a_managed_section_that_the_document_lacks_is_taken_over_as_it_is():
    assert RegistryShares(Document(), served()[1], {}).unknown() == {KEY: DOCS}


EVERYTHING = replace(
    DOCS,
    acls=True,
    read=["@audit"],
    write=["@sales"],
    admins="S-1-5-21-1-512",
    time_machine=True,
    audit=True,
    snapshots="daily=7",
)


def test_purposes_come_and_go_with_their_parameters_and_spare_what_was_tuned():
    document, sections = served()
    before = dict(sections["docs"])
    document.propose({KEY: EVERYTHING})
    reconcile(document, sections)
    section = sections["docs"]
    assert section["vfs objects"] == "catia full_audit fruit shadow_copy2 acl_xattr streams_xattr fileid"
    assert section["valid users"] == '"@a b" "@audit" "@sales" "S-1-5-21-1-512"'
    assert (section["read list"], section["write list"]) == ('"@audit"', '"@sales" "S-1-5-21-1-512"')
    section["full_audit:success"] = "all"
    assert not RegistryShares(document, sections, {}).drift()
    document.propose({KEY: replace(EVERYTHING, time_machine=False, read_only=True)})
    reconcile(document, sections)
    assert sections["docs"]["full_audit:success"] == "all" and "write list" not in sections["docs"]
    document.propose({KEY: replace(DOCS, acls=False)})
    reconcile(document, sections)
    assert sections["docs"] == before


@pytest.mark.parametrize(
    "share", [EVERYTHING, Share("homes", "/fs/homes", acls=True, homes=True, macos=True)]
)
def test_a_release_that_lacks_the_new_fields_leaves_a_share_as_it_is(share):
    document, sections = Document(), {}
    document.propose({share.key: share})
    assert document.find(share) == share
    reconcile(document, sections)
    entry = document.entries[share.key]
    known = (
        "name",
        "path",
        "comment",
        "read_only",
        "browseable",
        "allow",
        "modules",
        "owner",
        "group",
        "fileid",
    )
    entry.wanted = {name: value for name, value in entry.wanted.items() if name in known}
    assert not RegistryShares(document, sections, {}).drift()
    document.adopt({share.key: document.find(share)})
    updates = reconcile(document, sections).updates
    assert all(name.startswith(("ctdbpy:", "veto files")) for name in updates[share.name])


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"acls": True, "write": ['a" "b']}, "one user"),
        ({"homes": True, "group": "staff"}, "belongs to its user"),
        ({"homes": True, "path": "/fs/a'b"}, "only letters"),
        ({"name": "homes"}, "reserves"),
        ({"time_machine": True, "read_only": True}, "has to write"),
        ({"options": {"path": "/etc"}}, "use its field"),
        ({"options": {"a:b": "1\n[x]"}}, "control character"),
        ({"options": {"[x]": "1"}}, "misread"),
        ({"quota": 500}, "at least 1M"),
        ({"snapshots": "often"}, "how many to keep"),
    ],
)
def test_settings_that_cannot_work_are_refused(settings, reason):
    with pytest.raises(InvalidArgument, match=reason):
        replace(DOCS, **settings).check()


@pytest.mark.parametrize("by_hand", [None, "yes", "no"])
@pytest.mark.parametrize(("path", "derived"), [("/fs", "no"), (f"{DOCS.path}/a", "no"), ("/fs/docs2", None)])
def test_a_share_has_no_oplocks_while_it_is_exported_unless_they_are_set_by_hand(path, derived, by_hand):
    document, sections = served()
    sections["docs"] |= {"oplocks": by_hand} if by_hand else {}
    before, export = dict(sections["docs"]), Export(path, ["*"])
    document.propose({export.key: export})
    reconcile(document, sections)
    assert sections["docs"].get("oplocks") == (by_hand or derived)
    document.propose({export.key: None})
    reconcile(document, sections)
    assert sections["docs"] == before


TUNED = replace(EVERYTHING, comment="a", options={"hosts allow": "10."})
PARAMETERS = [name for name in served(TUNED)[1]["docs"] if not name.startswith("ctdbpy:")]


def parameters(sections):
    return {name: text for name, text in sections["docs"].items() if not name.startswith("ctdbpy:")}


@pytest.mark.parametrize(
    ("name", "value"),
    [*((name, value) for name in PARAMETERS for value in (None, "other")), ("force user", "root")],
)
def test_each_difference_is_drift_until_the_share_is_written_again(name, value):
    document, sections = served(TUNED)
    before = sections["docs"]
    sections["docs"] = {key: text for key, text in (before | {name: value}).items() if text is not None}
    reconcile(document, sections)
    assert sections["docs"] == before or RegistryShares(document, sections, {}).drift() == {KEY: [name]}
    document.propose({KEY: TUNED})
    reconcile(document, sections)
    assert sections["docs"] == before


@pytest.mark.parametrize("is_upgrade", [True, False])
def test_edits_by_hand_become_options_without_a_change_for_clients(is_upgrade):
    document, sections = served(EVERYTHING if is_upgrade else replace(EVERYTHING, options={}))
    sections["docs"] |= {"invalid users": "bert", "guest ok": "yes"}
    del sections["docs"]["read list"]
    before, shares = parameters(sections), RegistryShares(document, sections, {})
    kept = shares.with_options()[KEY] if is_upgrade else shares.as_served(document.value(KEY))
    assert kept.options == {"invalid users": "bert", "guest ok": "yes", "read list": "(default)"}
    assert parameters(served(kept)[1]) == before
    assert "read list" not in inherit_options(kept, kept, sets_readers=True).options


def test_a_name_that_was_added_by_hand_does_not_take_the_writers_along():
    document, sections = served(TUNED)
    sections["docs"]["valid users"] += " guest"
    assert RegistryShares(document, sections, {}).as_served(TUNED) == replace(TUNED, allow=["@a b", "guest"])


def test_a_computed_write_list_does_not_become_an_option():
    document, sections = served(TUNED)
    sections["docs"]["valid users"] = "@sales"
    assert "write list" not in RegistryShares(document, sections, {}).as_served(TUNED).options


def test_without_its_own_list_a_share_has_the_users_of_global_again():
    document, sections = served(replace(DOCS, options={}))
    document.propose({KEY: replace(DOCS, allow=[], options={})})
    assert reconcile(document, sections).updates == {"docs": {"valid users": None}}


def test_names_that_samba_takes_for_one_are_refused():
    with pytest.raises(InvalidArgument, match="one name"):
        Document().propose({each.key: each for each in (Share("ΟΔΟΣ", "/fs/a"), Share("οδοσ", "/fs/b"))})


@pytest.mark.parametrize("options", [{}, {"available": "no"}])
def test_a_share_with_other_file_ids_is_closed_until_all_nodes_have_ended_their_connections(options):
    document, sections = served(share := replace(DOCS, options=options))
    before, fsid = sections["docs"], {"fileid:algorithm": "fsid"}
    document.propose({KEY: replace(share, fileid=fsid)})
    reconcile(document, sections)
    assert sections["docs"]["available"] == "no" and not document.entries[KEY].is_settled
    reconcile(document, sections)
    assert sections["docs"] == before | fsid and document.entries[KEY].is_settled


# -- writing through -------------------------------------------------------------------------------

SYNCED = replace(DOCS, write_through=True, options={})
UNSYNCED = replace(DOCS, options={})


@pytest.mark.parametrize("continuous", [None, Continuous("docs"), Continuous("docs", is_on=False)])
def test_write_through_comes_and_goes_on_a_share_without_persistent_handles(continuous):
    document, sections = served(UNSYNCED)
    if continuous:
        document.propose({continuous.key: continuous})
    before = dict(sections["docs"])
    document.propose({KEY: SYNCED})
    reconcile(document, sections)
    assert (sections["docs"]["strict sync"], sections["docs"]["sync always"]) == ("yes", "yes")
    assert not RegistryShares(document, sections, {}).drift()
    document.propose({KEY: UNSYNCED})
    reconcile(document, sections)
    assert sections["docs"] == before


def test_a_share_with_persistent_handles_syncs_on_and_notes_write_through_for_later():
    document, sections = served(UNSYNCED)
    document.propose({Continuous("docs").key: Continuous("docs")})
    sections["docs"] |= {"continuous availability": "yes", "strict sync": "yes", "sync always": "yes"}
    sections["docs"] |= {"ctdbpy:previous strict sync": "unset", "ctdbpy:previous sync always": "unset"}
    for share, afterwards in ((SYNCED, "yes"), (UNSYNCED, "unset")):
        document.propose({KEY: share})
        reconcile(document, sections)
        assert sections["docs"]["sync always"] == "yes"
        assert sections["docs"]["ctdbpy:previous sync always"] == afterwards
        assert not RegistryShares(document, sections, {}).drift()


def test_a_release_without_write_through_goes_on_syncing():
    document, sections = served(SYNCED)
    assert document.find(SYNCED) == SYNCED
    stored = document.entries[KEY].wanted
    del stored["write_through"], stored["own"]
    assert not RegistryShares(document, sections, {}).drift()
    document.propose({KEY: replace(document.find(SYNCED), comment="new")})
    reconcile(document, sections)
    assert sections["docs"]["sync always"] == "yes"


@pytest.mark.parametrize("old", [None, UNSYNCED, SYNCED])
@pytest.mark.parametrize("option", [{"sync always": "no"}, {"strict sync": "(default)"}])
def test_an_option_cannot_undo_write_through(old, option):
    with pytest.raises(InvalidArgument, match="cannot write through with the option"):
        replace(SYNCED, options=option).check(old)


def test_a_release_without_durable_shares_does_not_take_one_for_persistent():
    document, durable = Document(), Continuous("docs", durable=True)
    document.propose({durable.key: durable})
    assert document.find(durable) == durable
    stored = document.entries[durable.key].wanted
    del stored["durable"], stored["own"]
    assert document.find(durable) == Continuous("docs", is_on=False)

# SPDX-License-Identifier: GPL-3.0-or-later
"""The lists of a share have names for people, and SIDs for smbd."""

from __future__ import annotations

from dataclasses import replace

from ctdbpy.nas.access.model.user_lists import UserLists
from ctdbpy.nas.entries import Share
from ctdbpy.nas.kinds.share import identities
from ctdbpy.nas.kinds.share.registry import RegistryShares
from ctdbpy.servers.facts.domain_accounts import KnownAccounts
from ctdbpy.servers.smb.smb_conf import split_list
from tests.unit.nas.test_document import settled

KAI, TEAM, INTERNS, NEW = (f"S-1-5-21-1-2-3-{rid}" for rid in range(1101, 1105))
TYPED = Share(
    "docs",
    "/cluster/docs",
    write=[r"@lab\team", "local"],
    read=["kai@lab.test"],
    options={"invalid users": r'"@LAB\interns"'},
)
KNOWN = KnownAccounts(
    {r"@lab\team": TEAM, "kai@lab.test": KAI, r"@lab\interns": INTERNS},
    {KAI: r"LAB\kai", TEAM: r"@LAB\Team", INTERNS: r"@LAB\interns"},
)
STORED = identities.followed(TYPED, KNOWN)


def rendered(share):
    return RegistryShares(settled(share), {}, {}).render(share)


def test_smbd_gets_sids_and_a_list_that_refuses_keeps_the_names_too():
    assert replace(STORED, sids={}) == TYPED
    section = rendered(STORED)
    assert split_list(section["valid users"]) == [KAI, TEAM, "local"]
    assert split_list(section["invalid users"]) == [INTERNS, r"@LAB\interns"]
    assert split_list(section["read list"]) == [KAI, "kai@lab.test"]
    assert replace(UserLists.from_parameters(section), sids=()) == UserLists.from_parameters(rendered(TYPED))


def test_names_follow_a_rename_even_if_another_account_has_taken_the_old_one():
    known = KnownAccounts({**KNOWN.sids, r"@lab\interns": NEW}, KNOWN.names | {INTERNS: r"@LAB\trainees"})
    share = identities.followed(STORED, known)
    assert split_list(rendered(share)["invalid users"]) == [INTERNS, r"@LAB\trainees"]
    assert NEW not in share.sids.values()


def test_a_deleted_account_keeps_its_sid_and_is_reported():
    names = {sid: name for sid, name in KNOWN.names.items() if sid != TEAM}
    known = KnownAccounts({**KNOWN.sids, r"@lab\team": NEW}, names | {NEW: r"@LAB\team"})
    assert identities.followed(STORED, known) == STORED
    assert identities.missing_accounts(STORED, known) == [r"@lab\team"]


def test_without_a_controller_the_sids_of_the_listed_names_stay():
    share = identities.followed(replace(STORED, read=[r"LAB\later"]), KnownAccounts())
    assert set(share.sids.values()) == {TEAM, INTERNS}


def test_a_sid_that_was_typed_gets_its_name():
    share = identities.followed(replace(TYPED, write=[TEAM]), replace(KNOWN, sids={TEAM.lower(): TEAM}))
    assert share.write == [r"@LAB\Team"] and share.sid_of(r"@lab\team") == TEAM


def test_a_command_finds_an_account_in_any_spelling():
    twice = replace(STORED, allow=[r"LAB\kai"], sids=STORED.sids | {r"lab\kai": KAI})
    share, name = identities.spelled_once(twice, r"LAB\KAI", KAI)
    assert (name, share.allow, share.read) == (r"LAB\kai", [r"LAB\kai"], [r"LAB\kai"])


def test_a_change_by_hand_is_taken_over_without_turning_names_into_sids():
    section = rendered(STORED)
    section["valid users"] += " guest"
    served = RegistryShares(settled(STORED), {"docs": section}, {}).as_served(STORED)
    assert served == replace(STORED, allow=["guest"])


def test_a_namesake_does_not_inherit_the_place_of_a_deleted_administrator():
    sids = {r"lab\kai": KAI, r"lab\bob": NEW}
    share = Share("docs", "/cluster/docs", write=[r"LAB\bob"], options={"admin users": r"LAB\kai"}, sids=sids)
    renamed = identities.followed(share, KnownAccounts({r"lab\kai": NEW}, {NEW: r"LAB\kai"}))
    assert [split_list(rendered(renamed)[each]) for each in ("valid users", "admin users")] == [[NEW], [KAI]]
    granted, _name = identities.spelled_once(share, r"LAB\kai", TEAM)
    assert not rendered(granted)["admin users"]

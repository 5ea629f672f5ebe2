# SPDX-License-Identifier: GPL-3.0-or-later
"""Managed shares as sections of Samba's registry."""

from __future__ import annotations

from dataclasses import replace

from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import Share
from ctdbpy.services.nas.registry_shares import RegistryShares

KEY = "share/docs"
DOCS = Share("docs", "/fs/docs", allow=["@a b"], modules=["catia"], fileid={"fileid:algorithm": "fsname"})


def reconcile(document, sections, global_modules=""):
    plan = RegistryShares(sections, {"vfs objects": global_modules}).plan(document, is_leader=True)
    for name, update in plan.updates.items():
        merged = sections.get(name, {}) | update
        sections[name] = {key: value for key, value in merged.items() if value is not None}
    document.settle([])
    return plan


def served():
    document, sections = Document(), {}
    document.propose({KEY: DOCS})
    reconcile(document, sections)
    return document, sections


def test_the_modules_follow_those_of_global_and_end_with_fileid():
    document, sections = served()
    assert sections["docs"]["vfs objects"] == "catia fileid"
    assert not reconcile(document, sections).updates
    reconcile(document, sections, "acl_xattr ceph")
    assert sections["docs"]["vfs objects"] == "acl_xattr catia fileid"
    assert not RegistryShares(sections, {"vfs objects": "acl_xattr ceph"}).changed_by_hand(document)


def test_modules_that_were_set_by_hand_stay_but_get_fileid_back():
    document, sections = served()
    sections["docs"]["vfs objects"] = "recycle"
    reconcile(document, sections)
    assert sections["docs"]["vfs objects"] == "recycle fileid"
    assert RegistryShares(sections, {}).changed_by_hand(document) == {KEY: replace(DOCS, modules=["recycle"])}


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
    assert RegistryShares(served()[1], {}).unknown(Document()) == {KEY: DOCS}

# SPDX-License-Identifier: GPL-3.0-or-later
"""Without an option, a plan loses no data and leaks none."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace

import pytest

from ctdbpy.nas.core.facts import DirectoryFacts, Facts
from ctdbpy.nas.core.refusal import Refused
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Export, Share
from ctdbpy.nas.kinds.share.registry import RegistryShares
from ctdbpy.nas.planning.planner import plan_change
from ctdbpy.servers.facts.nfs_servers import AclFault
from tests.unit.nas.test_document import put, settled
from tests.unit.nas.test_planning import DOCS, NODE, PATH, VIEW, existing

EXPORT = Export(PATH, ["*"])
SERVER = {
    "is_installed": True,
    "is_ganesha": True,
    "fsals": [],
    "by_hand": [],
    "can_nest": True,
    "versions": [3],
}


def plan(document, *values, nodes=2, fault="", directory=None, view=VIEW):
    faults = {"VFS": fault} if fault else {}
    node = NODE | {"nfs": SERVER | {"acl_faults": faults}}
    facts = Facts(0, dict.fromkeys(range(nodes), node), seed="", acl_faults=faults)
    facts.directories[PATH] = directory or DirectoryFacts("/fs")
    new = [key for key in put(*values) if key not in document.entries]
    facts.views = {(key, PATH): dict.fromkeys(range(nodes), view) for key in new}
    return plan_change(document, facts, put(*values))


def refused(words):
    return pytest.raises(Refused, match=words) if words else nullcontext()


@pytest.mark.parametrize(
    ("nodes", "given", "writes_through"),
    [
        (2, {}, True),
        (1, {}, None),
        (2, {"write_through": False}, False),
        (2, {"options": {"strict sync": "no"}}, None),
        (2, {"options": {"strict sync": "Yes"}}, True),
        (2, {"replaces_section": True}, None),
    ],
)
def test_a_share_of_a_cluster_writes_through_unless_somebody_has_chosen(nodes, given, writes_through):
    planned = plan(Document(), replace(DOCS, **given), nodes=nodes)
    assert planned.changes[DOCS.key].write_through is writes_through


@pytest.mark.parametrize("choice", [True, False])
def test_the_choice_is_stored_and_a_file_without_it_keeps_it(choice):
    stored = settled(replace(DOCS, write_through=choice, options={})).get(Share, "docs")
    assert DOCS.completed(stored).write_through is choice


def test_an_older_share_begins_to_write_through_unless_it_was_changed_by_hand():
    share = replace(DOCS, options={})
    document = settled(share)
    section = RegistryShares(document, {}, {}).render(share)
    (changed,) = RegistryShares(document, {"docs": section}, {}).updated(Share.with_cluster_defaults).values()
    assert changed == replace(share, write_through=True)
    for sections in ({"docs": section | {"invalid users": "guest"}}, {}):
        assert not RegistryShares(document, sections, {}).updated(Share.with_cluster_defaults)


@pytest.mark.parametrize("fault", [AclFault.IGNORES_ACLS, AclFault.IGNORES_MODE])
@pytest.mark.parametrize(
    ("given", "words"), [({}, "--unsafe-acls"), ({"unsafe_acls": True}, ""), ({"id": 1000}, "")]
)
def test_a_new_export_is_refused_where_its_server_would_get_acls_wrong(fault, given, words):
    export = replace(EXPORT, **given)
    with refused(words):
        assert plan(Document(), export, fault=fault, directory=existing(misread={fault: PATH})).warnings
    with refused(words):
        plan(Document(), DOCS, export, fault=fault)
    plan(Document(), export, fault=fault)
    plan(Document(), DOCS, export)


@pytest.mark.parametrize(
    ("share", "export", "words"),
    [
        (DOCS, EXPORT, "--no-acls"),
        (DOCS, replace(EXPORT, path="/fs"), "--no-acls"),
        (DOCS, replace(EXPORT, path="/fs/other"), ""),
        (DOCS, replace(EXPORT, unsafe_acls=True), ""),
        (replace(DOCS, acls=False), EXPORT, ""),
    ],
)
def test_a_new_share_brings_no_acls_to_such_an_export(share, export, words):
    with refused(words):
        plan(settled(export), share, fault=AclFault.IGNORES_ACLS)


def test_a_share_that_had_acls_beside_such_an_export_can_be_changed_and_restored():
    share = replace(DOCS, acls=True, options={})
    plan(settled(share, EXPORT), replace(share, comment="new"), fault=AclFault.IGNORES_ACLS)
    restored = existing(has_files=True, has_windows_acls=True)
    plan(settled(EXPORT), share, fault=AclFault.IGNORES_ACLS, directory=restored)


@pytest.mark.parametrize(
    ("value", "found", "words"),
    [
        (DOCS, {"losses": {"ceph_fuse_page_cache": "it caches"}}, "on node 0, it caches"),
        (EXPORT, {"losses": {"ceph_fuse_page_cache": "it caches"}}, "on node 0, it caches"),
        (EXPORT, {"has_local_locks": True}, "the same lock"),
        (DOCS, {"has_local_locks": True}, ""),
    ],
)
def test_a_cluster_refuses_a_mount_that_loses_writes_or_locks(value, found, words):
    with refused(words):
        plan(Document(), value, view=VIEW | found)
    plan(Document(), value, view=VIEW | found, nodes=1)

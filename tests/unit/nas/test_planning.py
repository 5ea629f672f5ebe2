# SPDX-License-Identifier: GPL-3.0-or-later
"""What a change does to directories, and to the files and identities of LUNs."""

from __future__ import annotations

import json
import os
from contextlib import nullcontext
from dataclasses import replace

import pytest

from ctdbpy.errors import CtdbpyError
from ctdbpy.nas import store
from ctdbpy.nas.core.facts import DirectoryFacts, Facts, FileFacts
from ctdbpy.nas.core.refusal import Refused
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Continuous, Export, Lun, Share, Target
from ctdbpy.nas.kinds.target.kind import why_not_grow
from ctdbpy.nas.planning.planner import plan_change
from ctdbpy.servers.facts.locations import Location
from ctdbpy.servers.nfs import export_table
from ctdbpy.servers.storage import acls
from tests.unit.nas.test_document import NODES, apply_on, put, settled

PATH, MIB = "/fs/d", 1 << 20
DOCS = Share("docs", PATH)
ONE, TWO = Lun(1, f"{PATH}/one", MIB), Lun(2, f"{PATH}/two", MIB)
TARGET = Target("iqn.2026-01.test.lab:a", "10.0.0.1", ["10.0.0.2"], [ONE, TWO])
NODE = {
    "samba": None,
    "nfs": None,
    "handles": "",
    "addresses": [TARGET.address],
    "default_groups": {"share": "users", "export": "users"},
}
VIEW = {"has_marker": True, "is_local": False, "is_fuse": False, "inode": 1, "fsname": "fs", "ids": [-1, 100]}


def existing(mode=0o755, attributes=(), **facts):
    return DirectoryFacts("/fs", {"uid": 0, "gid": 0, "mode": mode, "acls": dict(attributes)}, **facts)


def plan(document, *values, directory=None, files=(), node=NODE):
    facts = Facts(0, {0: node}, seed=str(document.revision), files=dict(files))
    facts.directories[PATH] = directory or DirectoryFacts("/fs")
    facts.views = {(key, PATH): {0: VIEW} for key in put(*values) if key not in document.entries}
    return plan_change(document, facts, put(*values))


def operations(planned):
    return [step["operation"] for steps in planned.steps.values() for step in steps]


@pytest.mark.parametrize(
    ("directory", "settings", "has_acls", "steps"),
    [
        (None, {}, True, ["grant"]),
        (None, {"acls": False}, False, ["set owner"]),
        (existing(), {}, True, []),
        (existing(), {"write": ["anna"]}, True, ["grant"]),
        (existing(0o2770), {}, False, []),
        (existing(has_files=True), {}, False, []),
        (existing(has_files=True), {"write": ["anna"]}, False, []),
        (existing(has_files=True), {"acls": True}, True, []),
        (existing(has_files=True, has_windows_acls=True), {}, True, []),
    ],
)
def test_a_directory_that_exists_keeps_its_kind_of_permissions(directory, settings, has_acls, steps):
    planned = plan(Document(), replace(DOCS, **settings), directory=directory)
    assert (planned.changes["share/docs"].acls, operations(planned)) == (has_acls, steps)


@pytest.mark.parametrize(
    ("value", "directory", "reason"),
    [
        (replace(DOCS, homes=True), existing(0o700, has_files=True), "closed to other users"),
        (replace(DOCS, acls=False, read=["anna"]), None, "need --acls"),
        (DOCS, existing(unsupported={"acls": "no ACLs"}), "no ACLs"),
        (TARGET, existing(free_bytes=2 * MIB - 1), "two'.* only 0 MiB"),
        (replace(TARGET, luns=[replace(ONE, size=0)]), None, "give a size"),
        (replace(TARGET, address="0.0.0.0"), None, "ctdbctl ip add"),
    ],
)
def test_what_cannot_work_is_refused_by_its_key(value, directory, reason):
    with pytest.raises(Refused, match=reason) as refused:
        plan(Document(), value, directory=directory)
    assert refused.value.refusal["key"] == value.key


@pytest.mark.parametrize("address", ["0.0.0.0", "192.0.2.1"])
def test_a_single_server_serves_a_target_at_its_own_address_but_cannot_grow_with_it(address):
    target = replace(TARGET, address=address)
    assert "create lun" in operations(plan(Document(), target, node=NODE | {"host_addresses": [address]}))
    assert "ctdbctl ip add" in why_not_grow(settled(target), NODE["addresses"])
    assert not why_not_grow(settled(TARGET), NODE["addresses"])


def test_a_target_at_every_address_leaves_no_port_for_one_at_a_single_address():
    other = Target("iqn.2026-01.test.lab:b", "0.0.0.0", ["10.0.0.2"], [Lun(1, f"{PATH}/b", MIB)])
    for old, new in ((other, TARGET), (TARGET, other)):
        with pytest.raises(Refused, match=f"another target is at {old.address}"):
            plan(settled(old), new, node=NODE | {"host_addresses": [other.address]})


def test_the_default_group_of_an_export_does_not_open_the_directory_of_a_share():
    planned = plan(Document(), Export(PATH, ["*"]), replace(DOCS, write=["anna"]))
    assert operations(planned) == ["grant", "create"]


def test_new_lists_replace_only_an_acl_that_no_client_has_changed():
    old = replace(DOCS, acls=True, write=["anna"])
    ours = acls.pack_windows("S-1-1-0", "S-1-1-0", [], b"\1" * 32)
    for value, steps in ((ours, ["grant"]), (ours[:14] + b"\1" + ours[15:], [])):
        directory = existing(attributes={acls.WINDOWS_XATTR: value.hex()})
        assert operations(plan(settled(old), replace(old, read=["bert"]), directory=directory)) == steps


@pytest.mark.parametrize("options", [{"read list": "anna"}, {"write list": "bert"}])
def test_a_reader_whom_an_option_would_let_write_is_refused(options):
    old = replace(DOCS, acls=True, read=["anna"], options=options)
    with pytest.raises(Refused, match="would let them write"):
        plan(settled(old), replace(old, read=["anna", "bert"]), directory=existing())


def test_servers_get_a_change_after_its_steps_and_a_refusal_restores_the_permissions():
    document, directory = Document(), existing(0o700)
    planned = plan(document, Export(PATH, ["*"], group="staff"), directory=directory)
    (key,), revision = (
        planned.steps,
        document.propose(planned.changes | put(Continuous("a")), (), planned.steps),
    )
    records = store.encode(document)
    assert store.decode(records.get) == document
    assert not document.prepared().entries and not json.loads(records[export_table.KEY])["exports"]
    document.report_steps(0, {key: revision}, {})
    assert document.prepared() == document
    apply_on(document, [1], {key: "no"})
    apply_on(document, NODES)
    (step,) = document.entries[key].steps
    assert (step["operation"], step["before"]) == ("restore", directory.permissions)
    document.report_steps(0, {key: document.revision_of(key)}, {key: "it hangs"})
    apply_on(document, NODES)
    assert key not in document.entries
    assert document.failures_of(revision)[-1].error == "no; while taking it back: it hangs"


def serve(document, *luns, files=None):
    """Make these the target's LUNs. Returns their identifiers. files: by default, all exist."""
    files = {each.file: FileFacts(MIB) for each in luns} if files is None else files
    document.propose(
        plan(document, replace(TARGET, luns=list(luns)), directory=existing(), files=files).changes
    )
    apply_on(document, NODES)
    return [TARGET.identifier_of(each) for each in document.find(TARGET).luns]


def test_the_missing_file_of_a_lun_is_not_created_and_it_only_grows():
    document = settled(replace(TARGET, luns=[ONE]))
    assert [each["path"] for each in plan(document, TARGET, directory=existing()).steps[TARGET.key]] == [
        TWO.file
    ]
    grown, files = replace(TARGET, luns=[replace(ONE, size=2 * MIB)]), {ONE.file: FileFacts(MIB)}
    assert operations(plan(document, grown, directory=existing(), files=files)) == ["grow lun"]
    for cause, files in (("no such file", {}), ("never shrinks", {ONE.file: FileFacts(3 * MIB)})):
        with pytest.raises(Refused, match=cause):
            plan(document, grown, directory=existing(), files=files)
    with pytest.raises(Refused, match="in the place of LUN 1"):
        serve(document, replace(TWO, number=1), files={})


@pytest.mark.parametrize("exists", [True, False])
@pytest.mark.parametrize("is_from_older_release", [True, False])
def test_an_identity_stays_with_its_file(exists, is_from_older_release):
    document = settled(TARGET) if is_from_older_release else Document()
    first, second = serve(document, ONE, TWO, files={})
    assert (second == TARGET.identifier_of(TWO)) == is_from_older_release
    assert serve(document, ONE) == [first]
    with pytest.raises(Refused, match="empty disk"):
        serve(document, ONE, replace(TWO, identifier=second), files={})
    other = replace(TWO, file=f"{PATH}/other")
    _, third = serve(document, ONE, other, files=None if exists else {})
    assert third not in (first, second)
    moved = replace(other, file=f"{PATH}/moved")
    assert serve(document, moved, replace(TWO, number=3), replace(ONE, number=4)) == [third, second, first]


def test_a_rebuilt_cluster_knows_a_file_by_its_attribute_but_not_its_copy():
    stored = f"6{'a' * 31}"
    files = dict.fromkeys(TARGET.paths, FileFacts(MIB, identifier=stored))
    assert serve(Document(), ONE, TWO, files=files) == [stored, TARGET.identifier_of(TWO)]


def test_a_restored_cluster_gives_a_file_no_identity_that_another_may_have_had_after_the_backup():
    earlier, stored = f"6{'a' * 31}", f"6{'b' * 31}"
    document = Document(restored_export_id=2000, removed_luns={earlier: ONE.file})
    files = {ONE.file: FileFacts(MIB, identifier=stored), TWO.file: FileFacts(MIB)}
    first, second = serve(document, ONE, TWO, files=files)
    assert first == stored and second not in (earlier, stored, TARGET.identifier_of(TWO))


@pytest.mark.parametrize(
    ("difference", "algorithm"),
    [({"fsname": "b"}, "fsid"), ({}, "fsid"), ({"fsid": "2"}, "fsname"), ({"fsid": "2", "fsname": "b"}, "")],
)
def test_a_new_share_gets_file_ids_that_all_nodes_have_and_never_a_device_number_by_chance(
    difference, algorithm
):
    view = {**VIEW, "fsid": "1", "device": os.makedev(0, 45)}
    facts = Facts(0, {0: NODE, 1: NODE}, seed="")
    facts.directories[PATH] = DirectoryFacts("/fs")
    facts.views = {("share/docs", PATH): {0: view, 1: view | difference}}
    with nullcontext() if algorithm else pytest.raises(Refused, match="device number can differ"):
        planned = plan_change(Document(), facts, put(DOCS))
        assert planned.changes["share/docs"].fileid == {"fileid:algorithm": algorithm}


def test_only_the_named_lun_grows_to_a_size_that_its_entry_has_already():
    target = replace(TARGET, luns=[replace(each, size=2 * MIB) for each in (ONE, TWO)])
    files = {each.file: FileFacts(MIB) for each in target.luns}
    made = plan(settled(target), target.with_size(ONE.number, 2 * MIB), directory=existing(), files=files)
    assert [each["path"] for each in made.steps[target.key]] == [ONE.file]
    assert made.changes[target.key] == target


def test_an_export_keeps_no_snapshots_that_the_schedule_of_a_share_would_delete():
    share = Share("a", "/srv/a", snapshots="hourly=24")
    export = Export("/srv/a", ["*"], snapshots="daily=30")
    with pytest.raises(CtdbpyError, match="cannot keep more snapshots"):
        settled(share, export)
    settled(share, replace(export, snapshots="hourly=6"))


def test_the_slower_of_two_commands_that_add_one_share_is_refused():
    document = settled(replace(DOCS, fileid={"fileid:algorithm": "fsname"}))
    with pytest.raises(Refused, match="another command"):
        plan(document, DOCS)


@pytest.mark.parametrize(
    ("had", "most", "is_refused"),
    [(1, 2, False), (2, 2, True), (3, 2, True), (3, 0, False), (3, None, False)],
)
def test_a_server_limits_new_exports_on_cephfs_but_no_change_of_old_ones(had, most, is_refused):
    fsal = {"Name": "CEPH", "Path": "/old"}
    old = [Export(f"/fs/{number}", ["*"], fsal=fsal) for number in range(had)]
    server = {"is_installed": True, "is_ganesha": True, "fsals": ["CEPH"], "by_hand": [], "can_nest": True}
    server["versions"] = [3, 4]
    if most is not None:  # An older release does not report it.
        server["ceph_exports_max"] = most
    document, node = settled(*old), NODE | {"nfs": server}
    on_ceph = DirectoryFacts("/fs", kind="cephfs", location=Location("cephfs", "nas", "/d"))
    with pytest.raises(CtdbpyError, match="the most is 2") if is_refused else nullcontext():
        plan(document, Export(PATH, ["*"]), directory=on_ceph, node=node)
    plan(document, Export(PATH, ["*"]), node=node)
    plan(document, replace(old[0], clients=["10.0.0.7"]), node=node)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Shares that smbd reaches without a mount: their entries, their sections, and their neighbours."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.admin.nas import file
from ctdbpy.errors import InvalidArgument, ServiceError
from ctdbpy.nas import entries
from ctdbpy.nas.core.facts import DirectoryFacts, Facts
from ctdbpy.nas.core.refusal import Refused
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Continuous, Export, Share
from ctdbpy.nas.kinds.share.registry import RegistryShares
from ctdbpy.nas.planning.planner import plan_change
from ctdbpy.servers.facts.locations import DirectLocation, Location
from ctdbpy.servers.smb import direct_shares
from ctdbpy.servers.smb.smb_conf import SambaConfiguration
from ctdbpy.servers.storage import direct_directory
from tests.unit.nas.test_document import put
from tests.unit.nas.test_planning import NODE, VIEW
from tests.unit.nas.test_registry_shares import reconcile, served

DOCS = Share("docs", "/docs", modules=["ceph"], acls=True, options={"ceph:filesystem": "nas"})
NEW = replace(DOCS, modules=["ceph_new"], options={})
BY_HAND = "[vfs]\npath = /docs/in\nvfs objects = ceph\n"


def plan(*values, conf="", mounted=None, versions=((4, 22), (18, 2, 7)), **directory):
    """The nodes have mounted the root of the file system `nas` at /fs."""
    facts = Facts(0, {0: NODE}, "seed", configuration=SambaConfiguration.parse(conf), mounted=mounted or {})
    facts.samba_version, facts.ceph_version = versions
    for value in values:
        place = value.directory
        facts.views[value.key, place] = {0: VIEW}
        if isinstance(value, Share) and value.client:
            facts.directories[place] = DirectoryFacts("CephFS", location=value.location({}), **directory)
        else:
            inside = Location("cephfs", "nas", value.path.removeprefix("/fs"))
            facts.directories[place] = DirectoryFacts("/fs", contents=[inside])
    return plan_change(Document(), facts, put(*values))


def test_the_module_comes_last_and_needs_no_fileid():
    planned = plan(replace(DOCS, modules=["ceph", "catia"]), conf="[global]\nvfs objects = fileid\n")
    document, sections = served(planned.changes["share/docs"])
    assert sections["docs"]["vfs objects"] == "catia acl_xattr streams_xattr ceph"
    reconcile(document, sections, "recycle glusterfs")
    assert sections["docs"]["vfs objects"] == "recycle catia acl_xattr streams_xattr ceph"
    assert not RegistryShares(document, sections, {"vfs objects": "recycle glusterfs"}).drift()


def test_an_older_release_takes_the_modules_for_a_list_by_hand_and_keeps_their_order():
    _, sections = served(DOCS)
    assert "ctdbpy:vfs objects" not in sections["docs"]
    assert entries.encode(DOCS).keys() <= {"name", "path", "modules", "acls", "options", "given"}


def test_a_share_that_only_the_registry_has_keeps_its_module():
    _, sections = served(DOCS)
    (found,) = RegistryShares(Document(), sections, {}).unknown().values()
    assert (found.client, found.fileid) == ("ceph", None)


def test_the_step_for_its_directory_carries_the_location():
    ((step,),) = plan(DOCS).steps.values()
    assert DirectLocation(**step["location"]) == DirectLocation("cephfs", "nas", "/docs", "admin")


@pytest.mark.parametrize(
    ("share", "directory", "forced"),
    [
        (DOCS, {}, "+users"),
        (replace(DOCS, write=["@staff", "anna"]), {}, "+staff"),
        (replace(DOCS, group="50"), {"group": "staff"}, "+staff"),
        (replace(DOCS, owner="anna"), {}, None),
        (NEW, {}, None),
    ],
)
def test_with_vfs_ceph_the_group_of_the_directory_is_the_primary_one_of_its_members(share, directory, forced):
    _, sections = served(plan(share, **directory).changes["share/docs"])
    assert sections["docs"].get("force group") == forced


def test_its_path_is_not_one_of_the_host():
    document = Document()
    document.propose(put(replace(DOCS, path="/"), Continuous("docs"), Export("/fs", ["10.0.0.0/24"])))
    assert document.needs().directories == ["/fs"]
    assert file.parse(file.format_file(document, None), "-").values["share/docs"].path == "/"
    with pytest.raises(InvalidArgument, match="system directory"):
        Share("docs", "/").check()


def test_global_gives_what_the_options_leave_out():
    location = DOCS.location({"Ceph:User_Id": "samba", "ceph:filesystem": "other"})
    assert (location.user, location.name) == ("samba", "nas")
    assert served(NEW)[1]["docs"]["ceph_new:user_id"] == "admin"
    assert "ceph_new:user_id" not in RegistryShares(Document(), {}, {"ceph_new:user_id": "a"}).render(NEW)


@pytest.mark.parametrize(
    ("new", "old", "reason"),
    [
        (replace(DOCS, modules=["glusterfs"]), None, "vfs_glusterfs"),
        (replace(DOCS, modules=["ceph", "io_uring"]), None, "both do the I/O"),
        (replace(DOCS, modules=["ceph", "ceph_new"]), None, "both do the I/O"),
        (replace(DOCS, homes=True), None, "--homes needs a mount"),
        (replace(DOCS, snapshots="daily=7"), DOCS, "--snapshots needs a mount"),
        (replace(DOCS, modules=["ceph_new"]), DOCS, "call it 'ceph_new:filesystem'"),
        (replace(DOCS, options={"ceph:user_id": "%U"}), None, "has a variable"),
        (replace(DOCS, modules=["catia"]), DOCS, "needs the module 'ceph'"),
        (DOCS, replace(DOCS, modules=[]), "cannot get the module 'ceph'"),
    ],
)
def test_what_cannot_work_is_refused(new, old, reason):
    with pytest.raises(InvalidArgument, match=reason):
        new.check(old)


@pytest.mark.parametrize(
    ("values", "facts", "reason"),
    [
        ([DOCS], {"mounted": {"all": [Location("cephfs", "", "/")]}}, "'all' has .* through a mount"),
        ([DOCS], {"mounted": {"in": [Location("cephfs", "nas", "/docs/in")]}}, "'in' has"),
        ([Share("same", "/fs/docs")], {"conf": BY_HAND}, "'vfs' has .* through vfs_ceph"),
        ([DOCS, Share("same", "/fs/docs")], {}, "would not see each other's locks"),
        ([Export("/fs/docs", ["10.0.0.0/24"])], {"conf": BY_HAND}, "could lock the same range"),
        ([DOCS], {"exported_as": "/fs/docs"}, "could lock the same range"),
        ([DOCS], {"mounted_path": "/"}, "give the one inside CephFS"),
        ([replace(DOCS, read=["@a"], write=["@b"])], {}, "only one group"),
        ([NEW], {"versions": ((4, 25), (18, 2, 7))}, "crashes the MDS"),
    ],
)
def test_a_danger_is_refused(values, facts, reason):
    with pytest.raises(Refused, match=reason):
        plan(*values, **facts)


@pytest.mark.parametrize("other", [Location("cephfs", "nas", "/docs2"), Location("cephfs", "other", "/docs")])
def test_other_files_may_be_served_through_a_mount(other):
    assert not plan(DOCS, mounted={"other": [other]}, conf=BY_HAND).warnings


def test_releases_that_were_not_tried_together_get_a_warning():
    assert not plan(NEW).warnings
    assert "can crash Ceph's MDS" in plan(NEW, versions=((4, 26), (19, 2, 3))).warnings[0]


def test_two_file_systems_get_a_warning():
    assert "same file ids" in plan(DOCS, conf=f"{BY_HAND}ceph:filesystem = other\n").warnings[0]


def test_a_configuration_that_users_can_change_is_not_loaded(tmp_path):
    (conf := tmp_path / "ceph.conf").touch()
    conf.chmod(0o666)
    with pytest.raises(ServiceError, match="only root can change"):
        direct_directory.require_protected(str(conf))


def test_shares_by_hand_have_a_location_or_are_unchecked():
    configuration = SambaConfiguration.parse(
        "[global]\nvfs objects = acl_xattr ceph\nceph:user_id = samba\n"
        "[a]\npath = /homes/%U\nCeph: FileSystem = nas\n"
        "[b]\npath = /\nvfs objects = /usr/lib/glusterfs.so\n"
        "[c]\npath = /c\nvfs objects = ceph_new\nceph_new:proxy = yes\n"
        "[d]\npath = /fs/d\nvfs objects = fileid\n"
    )
    assert configuration.location_of("a") == DirectLocation("cephfs", "nas", "/homes", "samba")
    assert [note.split("'")[1] for note in direct_shares.notes(configuration)] == ["b", "c"]
    assert "remove CTDB_SAMBA_SKIP" in next(direct_shares.notes(configuration, is_skipped=True))
    assert configuration.without_posix_locks().keys() == {"a", "c"}

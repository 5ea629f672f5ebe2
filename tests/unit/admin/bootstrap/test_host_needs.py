# SPDX-License-Identifier: GPL-3.0-or-later
"""What a host needs follows from the desired state and the node's files, and is found missing on it."""

from __future__ import annotations

import json
from dataclasses import asdict

import pytest

from ctdbpy.admin.bootstrap import host_needs, host_steps
from ctdbpy.admin.bootstrap.host_needs import HostNeeds
from ctdbpy.backup.collection import HostFile
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import NFS, SAMBA, Export, Share

FILE = """
nodes:
- {number: 0, address: 10.0.0.1, site: head}
- {number: 1, address: 10.0.0.2, site: head}
- {number: 2, address: 10.1.0.1, site: branch}
settings: {cluster: {storage driver: cephfs user=ctdbpy}}
"""
ON_CEPH = Export("/clusterfs/builds", ["*"], fsal={"Name": "CEPH", "Path": "/builds", "User_Id": "nas"})
BY_HAND = 'EXPORT { Export_Id = 1; Path = /; FSAL { Name = "Gluster"; } }\n# EXPORT { FSAL { Name = XFS; } }'
SMB_CONF = "[global]\nceph:user_id = samba\n[old]\nvfs objects = recycle\nceph:user_id = other\n"


def derive(*values, files=None, scripts=(NFS, SAMBA), number=0, more=""):
    document = Document()
    document.propose({each.key: each for each in values})
    host_files = [HostFile(path, text.encode()) for path, text in (files or {}).items()]
    return host_needs.derive(read_cluster(FILE + more, "cluster.yaml"), number, document, host_files, scripts)


def lacks(needs):
    request = json.loads(json.dumps({"do": "lacks", "needs": asdict(needs)}))
    return host_steps.handle_request(request)["found"]


def test_an_export_on_cephfs_needs_its_fsal_its_key_and_the_mount():
    needs = derive(ON_CEPH)
    assert (needs.nfs_server, needs.fsals, needs.ceph_users) == ("ganesha", ["CEPH"], [("nas", "")])
    assert (needs.storage_driver, needs.shared_directories) == ("cephfs user=ctdbpy", ["/clusterfs/builds"])


def test_a_node_at_another_site_needs_neither_the_mount_nor_the_storage_driver():
    needs = derive(ON_CEPH, number=2)
    assert (needs.storage_driver, needs.shared_directories) == ("", [])


@pytest.mark.parametrize(
    ("files", "more", "server", "fsals"),
    [
        ({}, "", "", []),
        ({"/etc/ganesha/ganesha.conf": BY_HAND}, "", "ganesha", ["GLUSTER"]),
        ({"/etc/ganesha/ganesha.conf": BY_HAND, "/etc/exports.d/ctdbpy.exports": ""}, "", "kernel", []),
        ({"/etc/ctdb/script.options": "CTDB_NFS_CALLOUT=/x/nfs-ganesha-callout\n"}, "", "ganesha", []),
        (
            {"/etc/ganesha/ganesha.conf": BY_HAND},
            "services: {60.nfs: {CTDB_NFS_SERVER: kernel}}",
            "kernel",
            [],
        ),
    ],
)
def test_the_files_show_which_nfs_server_the_nodes_run(files, more, server, fsals):
    needs = derive(files=files, more=more)
    assert (needs.nfs_server, needs.fsals) == (server, fsals)


def test_shares_need_their_modules_programs_and_ceph_users():
    options = {"preexec": "/usr/local/bin/prepare", "postexec": "/usr/bin/tidy"}
    shares = (
        Share("a", "/a", modules=["ceph"], options={}),
        Share("b", "/clusterfs/b", acls=True, options=options),
    )
    files = {
        "/etc/samba/smb.conf": SMB_CONF,
        "/etc/ctdb/events/legacy/50.samba.script": "",
        "/usr/local/bin/prepare": "",
    }
    needs = derive(*shares, files=files, scripts=())
    assert needs.modules == ["acl_xattr", "ceph", "recycle", "streams_xattr"]
    assert (needs.files, needs.ceph_users) == (["/usr/bin/tidy"], [("samba", "")])


@pytest.mark.programs("smbd")
def test_a_host_is_told_all_that_it_lacks(tmp_path):
    assert lacks(HostNeeds(scripts=[SAMBA], modules=["acl_xattr", "posixacl"], files=["/bin/sh"])) == []
    needs = HostNeeds(fsals=["NO_SUCH"], modules=["absent:name"], files=[f"{tmp_path}/chap"])
    assert lacks(needs) == [
        "install nfs-ganesha-no-such there",
        "install Samba's VFS modules there: absent",
        f"put '{tmp_path}/chap' there, which a share or a target needs",
    ]


def test_a_host_without_cephs_files_is_told_which_key_fails(tmp_path):
    conf = f"{tmp_path}/ceph.conf"
    driver, server = lacks(HostNeeds(storage_driver=f"cephfs conf={conf}", ceph_users=[("nas", conf)]))
    assert driver.startswith("the storage driver fails: cannot ")
    assert server.startswith("a file server would fail: cannot ")

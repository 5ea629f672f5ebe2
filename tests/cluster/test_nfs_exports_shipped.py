# SPDX-License-Identifier: GPL-3.0-or-later
"""What the clients of an export get from each NFS-Ganesha, with the shipped settings.

The tests share one cluster for each stack. The last ones configure its servers by hand.
"""

from __future__ import annotations

import json
import re
import subprocess
from contextlib import closing, suppress

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import CLIENT_NETWORK, EXPORT, Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.nfs import MOUNTS, Caller, NfsError, NfsHost
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import StackSpec
from tests.cluster.ganesha_by_hand import configure_ganesha
from tests.cluster.nfs_stage import ROOT

pytestmark = pytest.mark.timeout(1800)

USERS, SALES = 100, 3001
SELLER, COLLEAGUE, OUTSIDER = Caller(2001, 2001, (USERS, SALES)), Caller(2002, USERS), Caller(2003, 2003)
STACKS = [("4.17", "cephfs"), ("4.22", "cephfs"), ("4.25", "cephfs"), ("4.25", "gluster")]
EARLIER_GLUSTER_EXPORT = """NFS_CORE_PARAM { Protocols = 3; MNT_Port = 597; NLM_Port = 599; }
NFSv4 { Grace_Period = 5; } MDCACHE { Dir_Chunk = 0; }
EXPORT { Export_Id = 1; Path = /; Pseudo = /cluster; Access_Type = RW; Squash = No_Root_Squash; Protocols = 3;
    FSAL { Name = GLUSTER; Hostname = "localhost"; Volume = "nas"; } }
"""
GLUSTER_RISK = (
    "60.nfs: the FSAL GLUSTER of this NFS-Ganesha grants locks that GlusterFS denies [nfs_server_faulty]"
)
RELEASE_6_RISK = (
    "60.nfs: an NFSv4 client that waits for a lock can get it two minutes after it is free "
    "[nfs_waiters_sleep]"
)


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(2, id="native", marks=pytest.mark.release),
        *(
            pytest.param(
                StackSpec(3 if fs == "gluster" else 2, samba, fs), id=f"{samba}-{fs}", marks=pytest.mark.long
            )
            for samba, fs in STACKS
        ),
    ],
)
def bed(request):
    with Bed(request.param, ["nfs", "smb"]) as bed:
        yield bed


@pytest.fixture
def host(bed):
    with NfsHost(bed.lab, patience_s=120) as host:
        yield host


def release(bed):
    return int(re.search(r"Release = V(\d+)", bed.lab.shell("n0", "ganesha.nfsd -v 2>&1"))[1])


def opens(bed, host, export, name, caller, *, create=True):
    """Whether a user can write to a file. All versions of NFS have to agree."""
    admitted = set()
    for version in bed.nfs_versions:
        with suppress(NfsError):
            mount = MOUNTS[version](host, bed.addresses[1], export, caller=caller)
            try:
                mount.write(mount.open(name, create=create), 0, b"x")
                admitted.add(version)
            finally:
                mount.unmount()
    assert admitted in (set(), set(bed.nfs_versions))
    return bool(admitted)


def wait_for_status(bed, text, *, is_shown=True):
    def is_so():
        print(status := bed.ctl("status", check=False))
        return (text in status) == is_shown

    wait_until(f"the status has {text}: {is_shown}", is_so, timeout_s=90, pause_s=3)


def qualify(bed):
    report = json.loads(bed.ctl("--json qualify /cluster --tests nfs", check=False))
    assert not bed.lab.shell("n0", "find /cluster -name '.ctdbpy-qualify-*'")
    (result,) = report["results"]
    return result


@pytest.mark.long
def test_the_release_that_crashes_on_glusterfs_gets_no_new_export_and_no_sentinel_lock():
    with Bed(StackSpec(1, "4.22", "gluster"), []) as bed:
        assert "NFS-Ganesha 5 and 6 crash" in bed.refusal(f"export add {EXPORT} {CLIENT_NETWORK}")
        configure_ganesha(bed, EARLIER_GLUSTER_EXPORT)
        for script in ("60.nfs", "61.nlm-forward"):
            bed.ctl(f"script enable {script}")
        bed.cluster.wait_logged("n0", "lock traffic is served by this node", timeout_s=120)
        bed.wait_no_grace()
        assert "crash on GlusterFS" in bed.ctl("config check", check=False)
        bed.lab.shell("n0", "test ! -e /cluster/.ctdb-nfs-sentinel")
        assert "has crashed" not in bed.cluster.log("n0").read_text()


def test_clients_of_two_nodes_see_each_others_appends_and_names(bed, host):
    for version in bed.nfs_versions:
        mounts = [MOUNTS[version](host, address, EXPORT) for address in bed.addresses[:2]]
        for mount, file in [(each, each.open("log")) for each in mounts] * 20:
            assert mount.lock(file)
            mount.write(file, mount.size(file), b"line\n")
            mount.size(file)
            mount.unlock(file)
        assert bed.lab.shell("n0", f"cd {EXPORT}; cat log; mv log log{version}").count("line") == 40
        for mount in mounts:
            with pytest.raises(NfsError):
                mount.open("log", create=False)
            mount.unmount()
    assert (result := qualify(bed))["outcome"] == "passed", result
    risks = [GLUSTER_RISK] if bed.spec.fs == "gluster" else []
    risks += [RELEASE_6_RISK] if release(bed) == 6 else []

    def has_only_known_risks():
        print(status := bed.ctl("status", check=False))
        return re.findall(r"60\.nfs.*", status) == risks

    wait_until("the status has no other fault of NFS", has_only_known_risks, timeout_s=90, pause_s=3)


def test_a_long_listing_is_complete_without_the_directory_cache(bed):
    bed.lab.shell("n0", f"cd {EXPORT}; seq 400 | xargs touch")
    for version in bed.nfs_versions:
        url = f"nfs://{bed.addresses[1]}{EXPORT}?uid=2000&gid=2000&version={version}"
        with bed.lab.network("c0"):
            listing = subprocess.check_output(["nfs-ls", url], text=True, timeout=120)
        assert sorted(map(int, re.findall(r"(?m) (\d+)$", listing))) == list(range(1, 401))
    bed.lab.shell("n0", f"cd {EXPORT}; seq 400 | xargs rm")


def test_only_a_new_export_demands_a_privileged_port(bed, host):
    anybody = Caller(is_privileged=False)
    assert opens(bed, host, EXPORT, "own", Caller()) and not opens(bed, host, EXPORT, "own", anybody)
    bed.ctl(f"export set {EXPORT} --no-privileged-port")
    rest = f"clients: [{CLIENT_NETWORK}], owner: 2000"
    bed.lab.path("n0", "/etc/nas.yaml").write_text(
        f"exports: [{{path: /cluster/dumped, id: 1100, {rest}}}, {{path: /cluster/new, {rest}}},"
        f" {{path: {EXPORT}, {rest}}}]"
    )
    bed.ctl("apply /etc/nas.yaml")
    expected = {"/cluster/dumped": False, EXPORT: False, "/cluster/new": True}
    assert {path: not opens(bed, host, path, "own", anybody) for path in expected} == expected
    listed = json.loads(bed.ctl("--json export list"))["exports"]
    assert {each["path"]: each["privileged_port"] for each in listed} == expected
    bed.lab.path("n0", "/etc/nas.yaml").write_text(dump := bed.ctl("dump"))
    assert re.findall(r"privileged port: (\w+)", dump) == ["no", "yes"]
    assert "nothing to change" in bed.ctl("apply /etc/nas.yaml")
    bed.ctl("export set /cluster/dumped --privileged-port")
    assert not opens(bed, host, "/cluster/dumped", "own", anybody)


def test_an_export_admits_its_group_and_obeys_acls_or_says_that_it_cannot(bed, host):
    team = "/cluster/team"
    said = bed.ctl(f"export add {team} {CLIENT_NETWORK}", check=False)
    bed.lab.shell("n0", f"cd {team}; umask 007; mkdir open closed; echo >closed/pay")
    for name in ("file", "open/file"):
        admitted = [opens(bed, host, team, name, each) for each in (SELLER, COLLEAGUE, OUTSIDER)]
        assert admitted == [True, True, False]

    MOUNTS[3](host, bed.addresses[0], team, caller=SELLER).open("private", mode=0o600)
    assert not opens(bed, host, team, "private", COLLEAGUE, create=False)

    bed.lab.shell("n0", f"setfacl -R -m g::-,g:{SALES}:rwx {team}/closed")
    assert opens(bed, host, team, "closed/pay", SELLER, create=False)
    is_open = opens(bed, host, team, "closed/pay", COLLEAGUE, create=False)
    assert is_open == ("ignores ACLs" in said) == (release(bed) == 4)
    wait_for_status(bed, "nfs_acls_ignored", is_shown=is_open)
    if is_open and bed.spec.fs == "cephfs":
        for node in bed.lab.nodes:
            bed.lab.shell(node, r"printf '\n[client]\nclient_acl_type = posix_acl\n' >>/etc/ceph/ceph.conf")
        restart(bed)
        wait_for_status(bed, "nfs_acls_ignored", is_shown=False)
        assert opens(bed, host, team, "closed/pay", SELLER, create=False)
        assert not opens(bed, host, team, "closed/pay", COLLEAGUE, create=False)
    bed.ctl(f"export remove {team} --yes")


def test_acls_meet_an_export_only_on_a_server_that_gets_them_right_or_by_an_option(bed):
    path = "/cluster/firm"
    add = f"export add {path} {CLIENT_NETWORK}"
    bed.ctl(f"share add firm {path}")
    if "is exported" in (said := bed.ctl(add, check=False)):
        assert (release(bed), bed.spec.fs) != (15, "cephfs") and (release(bed) > 4 or bed.spec.fs == "cephfs")
        bed.ctl(f"export remove {path} --yes")
        return
    assert "--unsafe-acls" in said and "the share 'firm' has ACLs" in said
    assert "--unsafe-acls" in bed.refusal(f"export add {path}/below {CLIENT_NETWORK}")

    plain = "/cluster/plain"
    bed.ctl(f"export add {plain} {CLIENT_NETWORK}")
    assert "--no-acls" in bed.refusal(f"share add plain {plain} --acls")
    bed.ctl(f"share add plain {plain}")
    assert "--unsafe-acls" in bed.refusal(f"share grant plain {bed.user}")
    bed.ctl(f"export set {plain} --unsafe-acls")
    bed.ctl(f"share grant plain {bed.user}")
    bed.add_users("leaver")
    bed.ctl("share grant plain leaver")
    wait_for_status(bed, "nfs_acls_ignored" if release(bed) == 4 else "nfs_mode_ignored")

    bed.ctl(f"export set {plain} --no-unsafe-acls")
    bed.lab.path("n0", "/etc/nas.yaml").write_text(bed.ctl("dump"))
    assert "nothing to change" in bed.ctl("apply /etc/nas.yaml")
    bed.ctl(f"export remove {plain} --yes")
    bed.ctl("apply /etc/nas.yaml")
    bed.ctl(f"share grant plain {bed.user} --read-only")
    bed.ctl("share revoke plain leaver")
    bed.ctl(f"export remove {plain} --yes")


def test_a_tree_that_has_only_default_acls_is_served_or_reported(bed, host):
    tree = f"{EXPORT}/tree"
    bed.lab.shell(
        "n0", f"install -d -m 770 -g 2000 {tree}; setfacl -m d:g::rwx {tree}; mkdir -m 777 {tree}/a"
    )
    if not opens(bed, host, EXPORT, "tree/a/file", Caller()):
        wait_for_status(bed, "nfs_acl_misread")
        command = re.search(
            r"find /clusterfs/builds (.*\n.*)", (ROOT / "docs/troubleshooting/known-issues.md").read_text()
        )[1]
        bed.lab.shell("n0", f"find {tree} {command}")
        assert opens(bed, host, EXPORT, "tree/a/file", Caller())
    wait_for_status(bed, "nfs_acl_misread", is_shown=False)


def test_smb_clients_get_no_lease_while_their_share_is_exported(bed, host):
    def gets_lease():
        with bed.lab.network("c0"):
            connection = smb.SmbConnection(bed.addresses[1], bed.share, bed.user, PASSWORD)
        with closing(connection):
            opened = connection.call(smb.create("leased", smb.READ, smb.OPEN_IF, leased=True))
            connection.call(smb.close(opened.handle))
            return opened.has_lease

    def windows_acl():
        login = f"//{bed.addresses[0]}/{bed.share} -U {bed.user}%{PASSWORD}"
        return bed.lab.shell("c0", f"smbcacls -s /dev/null --numeric {login} /")

    path, before = f"/cluster/{bed.share}", windows_acl()
    assert gets_lease()
    bed.ctl(f"export add {path} {CLIENT_NETWORK} --unsafe-acls")
    assert not gets_lease()
    assert [opens(bed, host, path, "by-nfs", each) for each in (COLLEAGUE, OUTSIDER)] == [True, False]
    assert windows_acl() == before
    bed.ctl(f"export remove {path} --yes")
    assert gets_lease()


def restart(bed):
    bed.on_all_nodes(bed.restart_daemon)
    bed.wait_balanced()


def test_the_dangers_of_an_export_by_hand_are_named(bed):
    bed.lab.shell("n0", f"mkdir /cluster/{bed.share}/hand")
    inner = f"/{bed.share}/hand"
    place = {
        "cephfs": f"Path = {inner}; FSAL {{ Name = CEPH; }}",
        "gluster": f"Path = /hand; FSAL {{ Name = GLUSTER; Hostname = localhost; Volume = nas; "
        f"Volpath = {inner}; }}",
    }.get(bed.spec.fs, f"Path = /cluster{inner}; FSAL {{ Name = VFS; }}")
    export = f"EXPORT {{ Export_Id = 7; Pseudo = /hand; Access_Type = RW; Squash = None; {place} }}"

    def edit(script):
        bed.on_all_nodes(lambda node: bed.lab.shell(node, f"sed -i '{script}' /etc/ganesha/ganesha.conf"))

    edit(f"1i {export} MDCACHE {{ Entries_HWMark = 5000; }}")
    restart(bed)
    wait_for_status(bed, "it lacks 'Attr_Expiration_Time = 0' in the block EXPORT_DEFAULTS")
    if bed.spec.fs != "gluster":  # GlusterFS tells the server of changes, and mostly in time.
        assert "in '/hand'" in (result := qualify(bed))["text"] and result["outcome"] == "failed", result
    assert "has files of the share" in bed.ctl(f"share continuous {bed.share} --yes", check=False)
    edit("s/Server_Scope = [^;]*;//; 1i EXPORT_DEFAULTS { Attr_Expiration_Time = 0; }")
    wait_for_status(bed, "nfs_cache_needs_restart")
    wait_for_status(bed, "Server_Scope")

# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS-Ganesha serves each kind of client, and survives the node's checks of its exports."""

from __future__ import annotations

import json

import pytest

from ctdbpy.lab.bed import GANESHA_PID_FILE, Bed
from ctdbpy.lab.clients.nfs import MOUNTS, NfsError, NfsHost
from ctdbpy.lab.stack import StackSpec

pytestmark = [pytest.mark.release, pytest.mark.timeout(1800)]

CLIENT, STRANGER = "10.78.0.99", "10.78.0.130"
CONFIGURATION, EXPORTS = "/etc/ganesha/ganesha.conf", "/etc/ganesha/ctdbpy-exports.conf"
NAMES = f"""
    printf '{CLIENT} pc.lab.test pc\\n' >>/etc/hosts
    echo 'builders (pc.lab.test,,)' >/etc/netgroup
    sed -i 's/^netgroup:.*/netgroup: files/' /etc/nsswitch.conf
    """


@pytest.fixture(
    scope="module",
    params=[1, pytest.param(StackSpec(1, "4.25"), marks=pytest.mark.long)],
    ids=["installed", "newest"],
)
def shared_bed(request):
    with Bed(request.param, []) as bed:
        bed.lab.shell("n0", NAMES)
        bed.ctl(f"export add /cluster/first {CLIENT}")
        yield bed


@pytest.fixture
def bed(shared_bed):
    pid = shared_bed.lab.shell("n0", f"cat {GANESHA_PID_FILE}")
    yield shared_bed
    assert shared_bed.lab.shell("n0", "pidof ganesha.nfsd").split() == pid.split()


def admitted(bed, path):
    """The clients that can mount it after a health check."""
    bed.ctl("script run monitor")
    found = []
    for address in (CLIENT, STRANGER):
        with NfsHost(bed.lab, address=address, patience_s=30) as host:
            try:
                MOUNTS[3](host, bed.addresses[0], path).unmount()
            except NfsError:
                continue
            found.append(address)
    return found


def call(bed, words):
    name = "org.ganesha.nfsd"
    target = f"--dest={name} /org/ganesha/nfsd/ExportMgr"
    bed.lab.shell("n0", f"dbus-send --system --print-reply {target} {name}.exportmgr.{words}")


def add(bed, path, client):
    bed.ctl(f"export add {path} {client}")
    exports = json.loads(bed.ctl("--json export list"))["exports"]
    return next(each["export_id"] for each in exports if each["path"] == path)


def test_each_kind_of_client_is_admitted_also_in_place_of_a_host_name(bed):
    kinds = [
        "pc",
        CLIENT,
        "pc.lab.test 10.78.0.64/27",
        "10.78.0.96/27 fd00::1 fd00:1::/64",
        "*.lab.test",
        "p?.lab.test",
        "@builders",
    ]
    for clients in kinds:
        bed.ctl(f"export set /cluster/first {clients}")
        assert admitted(bed, "/cluster/first") == [CLIENT], clients


def test_an_export_to_a_host_name_comes_back_if_the_server_loses_it(bed):
    call(bed, f"RemoveExport uint16:{add(bed, '/cluster/lost', 'pc')}")
    assert admitted(bed, "/cluster/lost") == [CLIENT]


def test_a_host_name_that_the_server_has_from_an_edited_file_is_replaced(bed):
    number = add(bed, "/cluster/edited", STRANGER)
    bed.lab.shell("n0", f"sed -i 's/{STRANGER}/pc/' {EXPORTS}")
    call(bed, f"UpdateExport string:{EXPORTS} 'string:EXPORT(Export_Id={number})'")
    assert admitted(bed, "/cluster/edited") == [STRANGER]


def test_an_export_by_hand_with_a_host_name_is_served_and_can_be_adopted(bed):
    block = (
        "EXPORT { Export_Id = 77; Path = /cluster/hand; Pseudo = /cluster/hand; FSAL { Name = VFS; } "
        "CLIENT { Clients = pc; Access_Type = RW; } }"
    )
    bed.lab.shell("n0", f"mkdir /cluster/hand; echo '{block}' >>{CONFIGURATION}")
    call(bed, f"AddExport string:{CONFIGURATION} 'string:EXPORT(Export_Id=77)'")
    assert admitted(bed, "/cluster/hand") == [CLIENT]
    bed.ctl("export adopt /cluster/hand")
    assert admitted(bed, "/cluster/hand") == [CLIENT]

# SPDX-License-Identifier: GPL-3.0-or-later
"""What a Samba that ctdbctl has set up offers for SMB multichannel: never an empty list."""

from __future__ import annotations

import os
from contextlib import closing, contextmanager

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import StackSpec
from tests.cluster.sambas import NEWEST

pytestmark = [pytest.mark.release, pytest.mark.timeout(2400)]

OFF = "no multichannel"
DEFAULTS = "/run/ctdb/smb-defaults.conf"


@pytest.fixture(
    scope="module",
    params=[2, pytest.param(StackSpec(2, NEWEST, "shared"), marks=pytest.mark.long)],
    ids=["machine", "newest"],
)
def bed(request):
    with Bed(request.param, ["smb"]) as built:
        built.wait_balanced()
        yield built


def offers_public_addresses(bed):
    major, minor = bed.lab.shell("n0", "smbd --version").split()[1].split(".")[:2]
    return (int(major), int(minor)) >= (4, 20)


def offered(bed, address):
    with bed.lab.network("c0"):
        connection = smb.SmbConnection(address, "IPC$", bed.user, PASSWORD, guid=os.urandom(16))
    with closing(connection):
        try:
            return connection.channel_addresses()
        except smb.SmbError as error:
            print(f"{address}: {error}")
            return OFF


def wait_for_offer(bed, address, is_right):
    def is_offered():
        bed.ctl("script run monitor", check=False)
        found = offered(bed, address)
        print(f"{address} offers {found}")
        return is_right(found)

    wait_until(f"the offer at {address} is right", is_offered, timeout_s=60, pause_s=1)


def wait_for_default(bed):
    (address,) = bed.holders()["n0"]
    wanted = [address] if offers_public_addresses(bed) else OFF
    wait_for_offer(bed, address, lambda found: found == wanted)


@contextmanager
def own_lines(bed, *lines):
    path = bed.lab.path("n0", "/etc/samba/smb.conf")
    before = path.read_text()
    path.write_text("\n".join([before, "[global]", *lines, ""]))
    bed.lab.shell("n0", "smbcontrol smbd reload-config")
    try:
        yield
    finally:
        path.write_text(before)
        bed.lab.shell("n0", "smbcontrol smbd reload-config")
    wait_for_default(bed)


def test_a_client_is_offered_the_address_that_it_uses_or_no_multichannel(bed):
    for address in (*bed.addresses, *map(bed.lab.address, bed.lab.nodes)):
        assert offered(bed, address) == ([address] if offers_public_addresses(bed) else OFF)
    assert "multichannel" not in bed.ctl("config check", check=False)
    assert "depends on the client" not in bed.ctl(f"share access {bed.share}")


def test_a_running_smbd_with_the_defaults_of_the_last_release_is_repaired(bed):
    line = f"interfaces = {' '.join(bed.addresses)} {bed.addresses[0]}/24"
    bed.lab.shell(
        "n0", f"rm -rf /run/ctdb/smb-channels; echo {line} >{DEFAULTS}; smbcontrol smbd reload-config"
    )
    wait_for_default(bed)
    assert offered(bed, bed.lab.address("n0")) != []


def test_the_administrators_own_settings_stay(bed):
    (address,) = bed.holders()["n0"]
    fixed = bed.lab.address("n0")
    with own_lines(bed, "server multi channel support = no"):
        wait_for_offer(bed, address, lambda found: found == OFF)
    with own_lines(bed, "interfaces = pub0"):
        wait_for_offer(bed, address, lambda found: found != OFF and fixed in found)
        assert "offers this node's own addresses" in bed.ctl("config check --local", check=False)
    with own_lines(bed, "server multi channel support = yes"):
        wanted = address if offers_public_addresses(bed) else fixed
        wait_for_offer(bed, address, lambda found: found != OFF and wanted in found)


def test_an_empty_list_that_only_the_administrator_can_repair_is_named(bed):
    with own_lines(bed, f"interfaces = {' '.join(bed.addresses)}"):
        wait_for_default(bed)
        with own_lines(bed, "server multi channel support = yes"):
            is_named = "offers no address" in bed.ctl("config check --local", check=False)
            assert is_named == (not offers_public_addresses(bed))

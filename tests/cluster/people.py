# SPDX-License-Identifier: GPL-3.0-or-later
"""Four people, and what they can do with a file, as real clients find it at every address."""

from __future__ import annotations

import json
from contextlib import closing, suppress

from ctdbpy.lab import wait_until
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.nfs import MOUNTS, Caller, NfsError, NfsHost
from ctdbpy.lab.services import PASSWORD

USERS, SALES, AUDIT = 100, 3001, 3002
#: All have one primary group, as in a domain.
PEOPLE = {
    "owner": Caller(2001, USERS, (SALES,)),
    "colleague": Caller(2002, USERS, (SALES,)),
    "reader": Caller(2003, USERS, (AUDIT,)),
    "outsider": Caller(2004, USERS),
}
READ_DATA = 1


def add_people(bed):
    script = f"groupadd -g {SALES} sales; groupadd -g {AUDIT} audit"
    for name, each in PEOPLE.items():
        script += f"; useradd -M -u {each.uid} -g {USERS} -G '{','.join(map(str, each.groups))}' {name}"
    bed.on_all_nodes(lambda host: bed.lab.shell(host, script))
    for name in PEOPLE:
        bed.lab.shell("n0", f"printf '%s\\n' {PASSWORD} {PASSWORD} | smbpasswd -sa {name}")


def by_smb(bed, address, share, user, name):
    allowed = ""
    with (
        suppress(smb.SmbError),
        bed.lab.network("c0"),
        closing(smb.SmbConnection(address, share, user, PASSWORD)) as client,
    ):
        disposition = smb.OPEN_IF if user == "owner" else smb.OPEN
        for letter, access in (("r", READ_DATA), ("w", smb.READ_AND_WRITE)):
            client.call(smb.close(client.call(smb.create(name, access, disposition)).handle))
            allowed += letter
    return allowed or "-"


def rights(bed, share, name="file"):
    """What each of PEOPLE may do with a file that the owner creates. All addresses have to agree."""
    (found,) = {" ".join(by_smb(bed, at, share, user, name) for user in PEOPLE) for at in bed.addresses}
    return found


def by_nfs(host, version, address, directory, user):
    allowed = ""
    with suppress(NfsError):
        mount = MOUNTS[version](host, address, directory, caller=PEOPLE[user])
        try:
            file = mount.open("file", create=False)
            mount.read(file, 0, 1)
            allowed += "r"
            mount.write(file, 0, b"x")
            allowed += "w"
        finally:
            mount.unmount()
    return allowed or "-"


def nfs_rights(bed, directory):
    """As `rights`, for a file that exists. The lab's NFSv4 client opens files only for writing."""
    with NfsHost(bed.lab, patience_s=120) as host:
        (found,), (by_v4,) = (
            {tuple(by_nfs(host, version, at, directory, user) for user in PEOPLE) for at in bed.addresses}
            for version in (3, 4)
        )
    assert [each == "rw" for each in found] == [each == "rw" for each in by_v4]
    return " ".join(found)


def risks(bed, host="n0"):
    """The codes of the risks that all nodes find now."""
    print(found := json.loads(bed.ctl("--json risk check", host))["risks"])
    return {each["code"] for each in found}


def wait_for_status(bed, text, level=""):
    def is_shown():
        bed.on_all_nodes(lambda host: bed.ctl("script run monitor", host, check=False))
        print(status := bed.ctl("status --check", check=False))
        return status.startswith("OK") if text == "OK" else status.startswith(level) and text in status

    wait_until(f"the status has {text}", is_shown, timeout_s=90, pause_s=1)

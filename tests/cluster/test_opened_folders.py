# SPDX-License-Identifier: GPL-3.0-or-later
"""`config check` names the closed folders that release 0.4 has opened, and its advice works."""

from __future__ import annotations

import json
import re
import sys

import pytest

from ctdbpy.lab.bed import Bed
from ctdbpy.lab.services import PASSWORD
from tests.releases import RELEASE_0_4, build_release

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

#: What `share grant firm USER` of that release does to the files.
OLD_GRANT = """
import os, pwd, sys
sys.path.insert(0, sys.argv[1])
from ctdbpy.services.storage.acls import Access, Account
from ctdbpy.services.storage.shared_directory import MountedDirectory
from ctdbpy.services.storage.tree_permissions import TreeChange
uid = pwd.getpwnam(sys.argv[2]).pw_uid
top = MountedDirectory(os.open("/cluster/firm", os.O_DIRECTORY))
list(TreeChange(Account(False, uid, f"S-1-22-1-{uid}"), Access.MODIFY).walk(top))
"""
TREE = """
install -d -m 2775 -g users /cluster/firm /cluster/firm/open; cd /cluster/firm
install -d -m 2770 -g hr hr; install -d -m 700 -o daemon early; install -d -m 755 -o daemon late
for each in *; do echo text >$each/file; done
"""


def test_the_folders_that_release_0_4_has_opened_are_named_until_they_are_closed_or_confirmed():
    release = str(build_release(RELEASE_0_4))
    with Bed(1, []) as bed:
        lab = bed.lab

        def named():
            output = lab.run(
                "n0", ["ctdbctl", "--json", "config", "check"], check=False, timeout_s=120
            ).stdout
            texts = [
                each["text"] for each in json.loads(output)["findings"] if each["code"] == "folder_opened"
            ]
            return dict(re.search(r"/firm/(\w+)'.* but (.*) can enter", each).groups() for each in texts)

        def readable():
            login = ["smbclient", "-s/dev/null", f"//{bed.addresses[0]}/firm", f"-Uerik%{PASSWORD}", "-c"]
            folders = ("early", "hr", "late", "open")
            return [
                e
                for e in folders
                if not lab.run("c0", [*login, f"get {e}/file -"], check=False, timeout_s=60).returncode
            ]

        bed.ctl("group add hr")
        for user in ("nina", "erik"):
            lab.shell("n0", f"echo {PASSWORD} | ctdbctl user add {user} --password-file -")
        lab.shell("n0", TREE)
        bed.ctl("share add firm /cluster/firm")
        bed.wait_balanced()
        lab.run("n0", [sys.executable, "-c", OLD_GRANT, release, "nina"], timeout_s=60)
        lab.shell("n0", "chmod 700 /cluster/firm/late")
        lab.run("n0", [sys.executable, "-c", OLD_GRANT, release, "erik"], timeout_s=60)
        assert readable() == ["hr", "late", "open"]
        assert named() == {"hr": "erik, nina", "late": "erik"}

        bed.ctl("share revoke firm erik")
        bed.ctl("share grant firm erik")
        assert readable() == ["open"]
        assert named() == {"hr": "nina"}
        bed.ctl("share grant firm nina --include-closed")
        assert not named()

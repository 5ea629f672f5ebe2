# SPDX-License-Identifier: GPL-3.0-or-later
"""`config check` names the closed folders that releases 0.4 and 0.5 have opened, and its advice works."""

from __future__ import annotations

import json
import re
import sys

import pytest

from ctdbpy.lab.bed import Bed
from ctdbpy.lab.services import PASSWORD
from tests.releases import RELEASE_0_4, RELEASE_0_5, build_release

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

#: What `share grant firm USER` of these releases does to the files.
GRANT_0_4 = """
import os, pwd, sys
sys.path.insert(0, sys.argv[1])
from ctdbpy.services.storage.acls import Access, Account
from ctdbpy.services.storage.shared_directory import MountedDirectory
from ctdbpy.services.storage.tree_permissions import TreeChange
uid = pwd.getpwnam(sys.argv[2]).pw_uid
top = MountedDirectory(os.open("/cluster/firm", os.O_DIRECTORY))
list(TreeChange(Account(False, uid, f"S-1-22-1-{uid}"), Access.MODIFY).walk(top))
"""
GRANT_0_5 = """
import os, pwd, sys
sys.path.insert(0, sys.argv[1])
from ctdbpy.services.access.tree_permissions import TreeChange, walk
from ctdbpy.services.storage.acls import Access, Account
from ctdbpy.services.storage.shared_directory import MountedDirectory
uid = pwd.getpwnam(sys.argv[2]).pw_uid
top = MountedDirectory(os.open("/cluster/firm", os.O_DIRECTORY))
list(walk(top, TreeChange(Account(False, uid, f"S-1-22-1-{uid}"), Access.MODIFY), writes=True))
"""
#: Each closes `hr` to erik, who is one of the interns and can enter the top.
ACL_LAYOUTS = (
    "chmod 750 . hr; setfacl -m g:interns:rx . open; setfacl -m g:hr:rwx hr",
    "setfacl -m d:o::--- .; chmod 750 hr; setfacl -m g:hr:rwx hr",
    "setfacl -m g:interns:--- hr",
    "chgrp interns hr; chmod 705 hr",
)
TREE = """
install -d -m 2775 -g users /cluster/firm /cluster/firm/open; cd /cluster/firm
install -d -m 2770 -g hr hr; install -d -m 700 -o daemon early; install -d -m 755 -o daemon late
for each in *; do echo text >$each/file; done
"""


@pytest.fixture
def bed():
    with Bed(1, []) as bed:
        for group in ("hr", "interns"):
            bed.ctl(f"group add {group}")
        bed.add_users("nina", "erik")
        yield bed


def named(bed):
    """By folder, the names that `config check` finds in it."""
    done = bed.lab.run("n0", ["ctdbctl", "--json", "config", "check"], check=False, timeout_s=120)
    texts = [each["text"] for each in json.loads(done.stdout)["findings"] if each["code"] == "folder_opened"]
    return dict(re.search(r"/firm/(\w+)'.* but (.*) can enter", each).groups() for each in texts)


def readable(bed):
    login = ["smbclient", "-s/dev/null", f"//{bed.addresses[0]}/firm", f"-Uerik%{PASSWORD}", "-c"]
    return [
        folder
        for folder in ("early", "hr", "late", "open")
        if not bed.lab.run("c0", [*login, f"get {folder}/file -"], check=False, timeout_s=60).returncode
    ]


@pytest.mark.long
def test_the_folders_that_release_0_4_has_opened_are_named_until_they_are_closed_or_confirmed(bed):
    grant = [sys.executable, "-c", GRANT_0_4, str(build_release(RELEASE_0_4))]
    bed.lab.shell("n0", TREE)
    bed.ctl("share add firm /cluster/firm")
    bed.wait_balanced()
    bed.lab.run("n0", [*grant, "nina"], timeout_s=60)
    bed.lab.shell("n0", "chmod 700 /cluster/firm/late")
    bed.lab.run("n0", [*grant, "erik"], timeout_s=60)
    assert readable(bed) == ["hr", "late", "open"]
    assert named(bed) == {"hr": "erik, nina", "late": "erik"}

    bed.ctl("share revoke firm erik")
    bed.ctl("share grant firm erik")
    assert readable(bed) == ["open"]
    assert named(bed) == {"hr": "nina"}
    bed.ctl("share grant firm nina --include-closed")
    assert not named(bed)


def test_the_folders_that_release_0_5_has_opened_despite_their_acls_are_named_until_they_are_closed(bed):
    grant = [sys.executable, "-c", GRANT_0_5, str(build_release(RELEASE_0_5))]
    bed.ctl("user set erik --add-group interns")
    for layout in ACL_LAYOUTS:
        tree = "install -d /cluster/firm; cd /cluster/firm; mkdir hr open; echo text | tee hr/file open/file"
        bed.lab.shell("n0", f"{tree}; {layout}")
        bed.ctl("share add firm /cluster/firm")
        bed.wait_balanced()
        assert (readable(bed), named(bed)) == (["open"], {}), layout
        bed.lab.run("n0", [*grant, "erik"], timeout_s=60)
        assert (readable(bed), named(bed)) == (["hr", "open"], {"hr": "erik"}), layout

        bed.ctl("share revoke firm erik")
        bed.ctl("share grant firm erik")
        assert (readable(bed), named(bed)) == (["open"], {}), layout
        bed.ctl("share remove firm --yes")
        bed.lab.shell("n0", "rm -r /cluster/firm")

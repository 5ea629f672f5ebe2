# SPDX-License-Identifier: GPL-3.0-or-later
"""A NAS of release 0.3 with edits by hand is upgraded, and goes back."""

from __future__ import annotations

import shlex
from contextlib import closing
from functools import partial

import pytest

from ctdbpy.lab.bed import CLIENT_NETWORK, Bed
from tests.cluster.export_rules import RULES, make_directory, who_can_do_what
from tests.cluster.initiators import INITIATOR, Initiator, target_of
from tests.cluster.people import add_people, nfs_rights, rights, wait_for_status
from tests.releases import RELEASE_0_3, ROOT, build_release

pytestmark = [pytest.mark.long, pytest.mark.timeout(2400)]

BY_HAND = r"""
net conf setparm plans 'invalid users' colleague
net conf setparm plans 'hosts allow' 10.78.0.0/24
net conf delparm team 'inherit permissions'
net conf setparm team 'create mask' 0770
net conf addshare own /cluster/team writeable=n
net conf setparm own 'vfs objects' fileid
"""
EXPORTS = {
    "/cluster/rules": shlex.join(RULES),
    "/cluster/plain": CLIENT_NETWORK,
    "/cluster/four": f"{CLIENT_NETWORK} --versions 4",
}


class OldBed(Bed):
    """Its nodes start with release 0.3."""

    def __init__(self, *args):
        self.old = build_release(RELEASE_0_3)
        super().__init__(*args)

    def _install(self, host):
        super()._install(host)
        self.use(host, self.old)

    def use(self, host, tree):
        package = ROOT / "ctdbpy"
        self.lab.shell(
            host,
            f"""
            {f"umount -l {package}" if tree == ROOT else f"mount --bind {tree}/ctdbpy {package}"}
            cd {tree}/eventscripts
            cp *.script /usr/share/ctdb/events/legacy; cp functions statd-callout /usr/share/ctdb
            """,
        )

    def change_release(self, host, tree):
        """Do as the manual's steps for an upgrade by hand say."""
        self.ctl(f"node drain {host} --yes", host)
        assert sorted(self.holders().values()) == [[], self.addresses]
        self.use(host, tree)
        self.restart_daemon(host)
        self.lab.wait_for(host, f"ctdbctl node resume {host}")
        self.wait_balanced()


def test_nobody_gains_or_loses_access_by_the_upgrade_or_by_going_back():
    with OldBed(2, []) as bed:
        address = bed.addresses[0]
        add_lun = f"lun add {target_of(address)} --size 1M --address {address} --initiator {INITIATOR}"

        def disk(*requests):
            with closing(Initiator(bed.lab, address)) as initiator:
                assert initiator.ask("login").startswith("in")
                assert all(initiator.ask(each) == "done" for each in requests)
                identities = [initiator.ask("identity")]
                return identities + ([initiator.ask("identity")] if initiator.ask("lun 2") == "done" else [])

        def served():
            found = [rights(bed, each) for each in ("plans", "team", "own", "new")]
            return [*found, nfs_rights(bed, "/cluster/team"), disk("read 0 8 first")]

        def rights_by_rule():
            found = (who_can_do_what(bed.lab, shell, address, path, 3) for path in EXPORTS)
            return [word for each in found for _, words in each.values() for word in words.split()]

        def change_all(tree):
            before = served()
            for host in bed.lab.nodes:
                bed.change_release(host, tree)
                assert served() == before

        bed.ctl("share setup")
        add_people(bed)
        bed.ctl("share add plans /cluster/plans --write @sales --read @audit")
        bed.ctl("share add team /cluster/team --group sales --no-acls")
        bed.ctl(f"export add /cluster/team {CLIENT_NETWORK}")
        bed.ctl(f"{add_lun} /cluster/disks/one")
        bed.lab.shell("n0", BY_HAND)
        disk("write 0 8 first")
        wait_for_status(bed, "OK")
        assert served()[:5] == ["rw - r -", "rw rw - -", "r r - -", "- - - -", "rw rw - -"]
        assert "--option" not in bed.ctl("share add --help")

        change_all(ROOT)
        assert "invalid users: colleague" in bed.ctl("dump")
        wait_for_status(bed, "OK")
        bed.ctl("share add new /cluster/new --option 'invalid users=outsider'")
        bed.ctl("share set plans --comment changed")
        bed.ctl(f"{add_lun} /cluster/disks/two")
        assert served()[:4] == ["rw - r -", "rw rw - -", "r r - -", "rw rw rw -"]

        assert len(set(disk())) == 2
        shell = partial(bed.lab.shell, "n0")
        for path, arguments in EXPORTS.items():
            make_directory(shell, path)
            bed.ctl(f"export add {path} {arguments}")
        bed.ctl(f"lun grow {target_of(address)} 1 2M --yes")
        bed.ctl("user add newer --no-password")
        before = rights_by_rule()
        change_all(bed.old)
        after = rights_by_rule()
        assert all(
            now in ("-", then) or (now == "r" and then != "-")
            for then, now in zip(before, after, strict=True)
        )
        assert {"r", "2000:2000"} <= set(after)
        bed.ctl("share set new --comment changed")
        assert rights(bed, "new") == "rw rw rw -"
        wait_for_status(bed, "OK")

        change_all(ROOT)
        assert rights_by_rule() == before and "newer" in bed.ctl("dump")

# SPDX-License-Identifier: GPL-3.0-or-later
"""Who can do what under each rule of an export, with each NFS server, as clients find it."""

from __future__ import annotations

import shlex

import pytest

from ctdbpy.lab.bed import CLIENT_NETWORK, Bed
from ctdbpy.lab.clients.nfs import MOUNTS, Caller, NfsHost
from ctdbpy.lab.stack import StackSpec
from tests.cluster.export_rules import (
    RULES,
    check_dead_client,
    check_many_groups,
    make_directory,
    who_can_do_what,
)
from tests.cluster.sambas import NEWEST, OLDEST

pytestmark = [pytest.mark.release(large=True), pytest.mark.timeout(1800)]


@pytest.fixture(scope="module", params=[pytest.param(OLDEST, marks=pytest.mark.long), NEWEST])
def bed(request):
    with Bed(StackSpec(2, request.param), []) as bed:
        bed.shell = lambda script: bed.lab.shell("n0", script)
        make_directory(bed.shell, "/cluster/rules")
        bed.ctl(f"export add /cluster/rules {shlex.join(RULES)}")
        bed.wait_no_grace()
        yield bed


@pytest.mark.parametrize("version", [3, 4])
def test_each_client_has_the_rights_of_its_rule(bed, version):
    for address in bed.addresses:
        assert who_can_do_what(bed.lab, bed.shell, address, "/cluster/rules", version) == RULES
    assert "nothing to change" in bed.shell("ctdbctl dump | ctdbctl apply -")


def test_the_file_of_another_server_is_adopted_and_gets_one_version(bed):
    def rights(version):
        return who_can_do_what(bed.lab, bed.shell, bed.addresses[1], "/cluster/file", version)

    make_directory(bed.shell, "/cluster/file")
    text = '\ufeff# old\r\n\r\n"/cluster/file/"\t-async ' + " \\\r\n\t".join(RULES) + " # end\r\n"
    bed.lab.path("n0", "/tmp/exports").write_text(f"{text}/cluster/more 10.78.0.1 (rw)")
    assert "exports:10', nothing was changed: the blank" in bed.ctl(
        "export adopt --file /tmp/exports", check=False
    )
    bed.lab.path("n0", "/tmp/exports").write_text(text)
    assert "adopted 1 export" in bed.ctl("export adopt --file /tmp/exports")
    for offered, other in ((4, 3), (3, 4)):
        bed.ctl(f"export set /cluster/file --versions {offered}")
        assert rights(offered) == RULES and {each for _, each in rights(other).values()} == {"- - -"}
    bed.ctl("export set /cluster/file --read-only --versions all")
    assert ":" not in "".join(each for _, each in rights(4).values())
    assert "needs a domain" in bed.ctl("export set /cluster/file --sec krb5p", check=False)


@pytest.mark.parametrize("version", [3, 4])
def test_a_user_has_all_her_groups_until_she_loses_one(bed, version):
    make_directory(bed.shell, path := f"/cluster/groups{version}")
    bed.ctl(f"export add {path} {CLIENT_NETWORK}" + " --manage-gids" * (bed.spec.samba == OLDEST))
    check_many_groups(bed.lab, bed.shell, bed.addresses[1], path, version)


def test_a_user_that_the_nodes_do_not_know_keeps_the_groups_of_her_client(bed):
    bed.shell("install -m 660 -g 4001 /dev/null /cluster/rules/theirs")
    with NfsHost(bed.lab, address="10.78.0.71") as host:
        mount = MOUNTS[3](host, bed.addresses[0], "/cluster/rules", caller=Caller(4000, 4000, (4001,)))
        mount.write(mount.open("theirs", create=False), 0, b"x")


@pytest.mark.long
@pytest.mark.parametrize("version", [3, 4])
def test_the_locks_of_a_dead_client_are_freed_and_no_others(bed, version):
    said = check_dead_client(bed.lab, bed.shell, bed.addresses, "/cluster/rules", version)
    assert ("expires 180 s after" if (version, bed.spec.samba) == (4, NEWEST) else "are free") in said

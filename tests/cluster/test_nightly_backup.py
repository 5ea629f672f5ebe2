# SPDX-License-Identifier: GPL-3.0-or-later
"""Nightly backups on the test bed, turned on by their options."""

from __future__ import annotations

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from tests.cluster.nightly import DIRECTORY, KEY, backups, check_backup, prepare, wait_for_warning

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]


def begin_a_night(bed):
    """Move the time of the backups to a minute after the last one."""

    def minute():
        return bed.lab.shell("n0", "date +%H:%M").strip()

    last = minute()
    wait_until("the next minute begins", lambda: minute() != last, timeout_s=90, pause_s=1)
    bed.ctl(f"config set CTDB_BACKUP_TIME {minute()} --yes")


def test_one_node_makes_each_backup_old_ones_go_and_the_status_shows_failures():
    with Bed(3, services=["smb"], tunables={"MonitorInterval": 5}) as bed:  # Each step waits for two checks.
        lab = bed.lab
        lab.shell("n0", "mkdir -m 700 /cluster/share/backups")
        bed.ctl("config set CTDB_BACKUP_DIR /cluster/share/backups --yes")
        wait_for_warning(bed, "nodes 0, 1, 2: .*it lies in the share")
        bed.ctl(f"config set CTDB_BACKUP_DIR {DIRECTORY} --yes")
        wait_for_warning(bed, "create it with 'mkdir -m 700'")
        lab.shell("n0", "ctdb nodestatus all")

        bed.ctl("config unset CTDB_BACKUP_DIR --yes")
        prepare(bed)
        bed.on_all_nodes(lambda host: lab.shell(host, ": >/etc/ssh/lab_allowed"))
        bed.ctl(f"config set CTDB_BACKUP_DIR {DIRECTORY} --yes")
        wait_until("there is a backup", lambda: backups(bed), timeout_s=180, pause_s=1)
        wait_for_warning(bed, None)
        (first,) = backups(bed)
        assert "3 nodes, with secrets" in check_backup(bed, first)

        mine = first.replace(".tar", "-mine.tar")
        lab.shell("n0", f"cd {DIRECTORY}; cp {first} {mine}")
        bed.ctl("config set CTDB_BACKUP_KEEP 1 --yes")
        assert set(backups(bed)) == {first, mine}
        begin_a_night(bed)
        wait_until("the first is pruned", lambda: first not in backups(bed), timeout_s=180, pause_s=1)
        (second,) = set(backups(bed)) - {mine}

        lab.shell("n2", f"echo another >{KEY}")
        begin_a_night(bed)
        # Any node may make the backup, and names those whose key is not its own.
        wait_for_warning(bed, "nodes 0, 1, 2: .*backup lacks .*differs on node (2|0.*differs on node 1)")
        (partial,) = set(backups(bed)) - {mine, second}
        assert partial.endswith(".partial.tar.gz")

        bed.ctl("config unset CTDB_BACKUP_DIR --yes")
        wait_for_warning(bed, None)
        assert set(backups(bed)) == {mine, second, partial}

# SPDX-License-Identifier: GPL-3.0-or-later
"""Which settings may arrive over a link between nodes, and which need an administrator of the host."""

from __future__ import annotations

import pytest

from ctdbpy.config.validation.privileged_changes import needs_administrator


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("service all PATH", "/tmp"),
        ("service all LD_PRELOAD", "/tmp/x.so"),
        ("service 50.samba CTDBPY_PYTHON", "python3"),
        ("service all BASH_ENV", "x"),
        ("service 60.nfs CTDB_NFS_CALLOUT", "rm"),
        ("service all CTDB_BASE", "x"),
        ("service all CTDB_OPTION", "$(reboot)"),
        ("service all CTDB_OPTION", "x; reboot"),
        ("[cluster] fence command", "/tmp/fence"),
        ("[cluster] cluster lock", "!/tmp/lock"),
        ("[cluster] storage driver", "/tmp/release"),
        ("[cluster] storage driver", "cephfs conf=/tmp/ceph.conf"),
        ("[event] debug script", "/etc/ctdb/x.sh"),
        ("[database] volatile database directory", "/tmp"),
        ("[logging] location", "file:/etc/profile.d/log.sh"),
        ("[logging] location", "file:/var/spool/cron/root"),
        ("[logging] location", "file:/var/log/../../root/.log"),
    ],
)
def test_settings_that_run_a_program_need_an_administrator(name: str, value: str) -> None:
    assert needs_administrator({}, {name: value}) == [name]
    assert needs_administrator({name: value}, {name: value}) == []
    assert needs_administrator({name: value}, {}) == []


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("service all CTDB_PARTIALLY_ONLINE_INTERFACES", "no"),
        ("service 50.samba CTDB_SAMBA_CHECK_PORTS", "445 139"),
        ("service 11.natgw CTDB_NATGW_PUBLIC_IP", "192.0.2.1/24"),
        ("tunable MonitorInterval", "20"),
        ("node 3", "10.0.0.4"),
        ("address 192.0.2.9", "/24 on eth0"),
        ("[cluster] cluster lock", "/clusterfs/.ctdb/lock"),
        ("[cluster] fence command", "default"),
        ("[cluster] storage driver", "glusterfs"),
        ("[cluster] leader timeout", "9"),
        ("[logging] location", "file:/var/log/ctdb/log.ctdb"),
        ("[logging] location", "syslog"),
    ],
)
def test_numbers_addresses_and_words_need_none(name: str, value: str) -> None:
    assert needs_administrator({}, {name: value}) == []

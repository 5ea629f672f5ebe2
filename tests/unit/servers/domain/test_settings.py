# SPDX-License-Identifier: GPL-3.0-or-later
"""A member's parameters in a real registry, which is not clustered."""

from __future__ import annotations

import subprocess

import pytest

from ctdbpy.servers.domain import settings
from ctdbpy.servers.smb import registry
from ctdbpy.servers.smb.smb_conf import clustering_option


def net_conf(*arguments: str) -> str:
    return subprocess.run(["net", "conf", *arguments], capture_output=True, text=True, check=True).stdout


def stored() -> tuple[list[str], str]:
    """Samba keeps the order of the includes, but not that of the parameters."""
    return sorted(net_conf("list").splitlines()), net_conf("getincludes", "global")


@pytest.mark.long
@pytest.mark.parametrize("has_idmap", [False, True])
def test_a_join_and_a_leave_keep_the_administrators_settings(tmp_path, monkeypatch, has_idmap):
    directories = ("state directory", "lock directory", "cache directory", "private dir")
    lines = ["[global]", *(f"{name} = {tmp_path}" for name in directories), "include = registry"]
    (tmp_path / "smb.conf").write_text("\n".join(lines) + "\n")
    monkeypatch.setenv("SMB_CONF_PATH", str(tmp_path / "smb.conf"))
    monkeypatch.setattr(registry, "clustering_option", lambda _: clustering_option(False))
    net_conf("setparm", "global", "workgroup", "OLD")
    net_conf("setparm", "global", "netbios name", "FILES")
    if has_idmap:
        net_conf("setparm", "global", "idmap config *:range", "5000-9000")
    net_conf("setincludes", "global", f"{tmp_path}/first", f"{tmp_path}/second")
    before = stored()
    record = {"realm": "LAB.TEST", "workgroup": "LAB", "name": "NAS", "dns_servers": []}
    record["replaced"] = settings.to_replace(record)
    settings.store(record, is_member=True)
    assert ("autorid" in net_conf("list")) is not has_idmap
    settings.store(record, is_member=False)
    assert stored() == before

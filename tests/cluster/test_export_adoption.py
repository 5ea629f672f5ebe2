# SPDX-License-Identifier: GPL-3.0-or-later
"""Clients of an export that was made by hand notice nothing of its adoption, nor of a restart after it."""

from __future__ import annotations

import pytest

from ctdbpy.lab.bed import CLIENT_NETWORK, Bed
from ctdbpy.lab.clients.nfs import MOUNTS, NfsError, NfsHost

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

BY_HAND = f"""
NFS_CORE_PARAM {{ mount_path_pseudo = true; NLM_Port = 599; Enable_RQUOTA = false; }}
NFSv4 {{ Graceless = true; }}
EXPORT {{
    Export_Id = 7; Path = /cluster/old/; Pseudo = /old; Protocols = 3, 4; SecType = sys;
    FSAL {{ Name = VFS; }}
    CLIENT {{ Clients = {CLIENT_NETWORK}; Access_Type = RW; }}
}}
"""


def test_an_adopted_export_keeps_its_file_handles_and_can_be_changed():
    with Bed(1, []) as bed:
        bed.lab.shell("n0", "mkdir -m 777 /cluster/old")
        bed.lab.path("n0", "/etc/ganesha/ganesha.conf").write_text(BY_HAND)
        bed.ctl("script enable 60.nfs")
        bed.wait_no_grace()
        with NfsHost(bed.lab, patience_s=120) as host:
            mounts = [MOUNTS[version](host, bed.addresses[0], "/old") for version in (3, 4)]
            files = [each.open("file") for each in mounts]
            assert "is adopted" in bed.ctl("export adopt /cluster/old")
            for mount, file in zip(mounts, files, strict=True):
                mount.write(file, 0, b"after")
            mounts[1].unmount()
            assert "nothing to change" in bed.lab.shell("n0", "ctdbctl dump | ctdbctl apply -")
            bed.ctl("export set /cluster/old --read-only")
            bed.restart_daemon("n0")
            bed.wait_balanced()
            assert mounts[0].read(files[0], 0, 5) == b"after"
            with pytest.raises(NfsError):
                mounts[0].write(files[0], 0, b"x")

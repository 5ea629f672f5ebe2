# SPDX-License-Identifier: GPL-3.0-or-later
"""Clients of an export that was made by hand notice nothing of its adoption, nor of a restart after it."""

from __future__ import annotations

import pytest

from ctdbpy.lab.bed import CLIENT_NETWORK, Bed
from ctdbpy.lab.clients.nfs import MOUNTS, NfsError, NfsHost
from tests.cluster.exportfs_table import attempt, make_directories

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
TREE = """
NFS_CORE_PARAM { NLM_Port = 599; Enable_RQUOTA = false; }
NFSv4 { Grace_Period = 5; }
EXPORT {
    Export_Id = 0; Path = /cluster/top; Pseudo = /; Protocols = 4; Access_Type = RO; FSAL { Name = VFS; }
    MaxOffsetRead = 18446744073709551615; PrefReaddir = 8192;
}
EXPORT {
    Export_Id = 1; Path = /cluster/top/in; Pseudo = /in; FSAL { Name = VFS; }
    CLIENT { Clients = 10.78.0.71, 10.79.*; Access_Type = RW; }
}
EXPORT {
    Export_Id = 2; Path = /cluster/top/odd; Pseudo = /odd; Access_Type = RW; FSAL { Name = VFS; }
    CLIENT { Clients = 10.78.0.71; Access_Type = None; }
}
EXPORT {
    Export_Id = 3; Path = /cluster/v3; Pseudo = /v3; Protocols = 3; Access_Type = RW; FSAL { Name = VFS; }
}
"""
PSEUDO_PATHS = {
    "/cluster/top": "/",
    "/cluster/top/in": "/in",
    "/cluster/top/odd": "/odd",
    "/cluster/v3": "/v3",
}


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


def rights(bed):
    found = []
    for address in ("10.78.0.71", "10.78.0.72"):
        with NfsHost(bed.lab, address=address, patience_s=120) as host:
            for path, pseudo in PSEUDO_PATHS.items():
                found.append(attempt(bed, path, MOUNTS[3], host, bed.addresses[0], path))
                found.append(attempt(bed, path, MOUNTS[4], host, bed.addresses[0], pseudo))
    return found


@pytest.mark.long
def test_a_tree_below_the_id_0_is_adopted_but_for_an_export_that_goes_on_by_hand():
    with Bed(1, []) as bed:
        make_directories(bed, PSEUDO_PATHS)
        bed.lab.path("n0", "/etc/ganesha/ganesha.conf").write_text(TREE)
        bed.ctl("script enable 60.nfs")
        bed.wait_no_grace()
        before = rights(bed)
        assert set(before) == {"-", "r", "2000:2000"}
        said = bed.ctl("export adopt --all", check=False)
        assert "3 exports are adopted" in said and "'/cluster/top/odd': its client" in said, said
        assert rights(bed) == before
        assert "nothing to change" in bed.lab.shell("n0", "ctdbctl dump | ctdbctl apply -")
        assert "look for it inside" in bed.ctl("export add /cluster/new '*'", check=False)
        bed.restart_daemon("n0")
        bed.wait_balanced()
        assert rights(bed) == before
        bed.ctl("export remove /cluster/top --yes")
        assert rights(bed) == [each.replace("r", "-") for each in before]

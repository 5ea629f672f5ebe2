# SPDX-License-Identifier: GPL-3.0-or-later
"""The cache's directory is full, damaged or of another release, or its process crashes."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator

import pytest

from ctdbpy.errors import LabError
from ctdbpy.lab import Lab
from tests.cluster.cache_stage import LIMIT_S, OFFICE, PLACE, SERVER, SHARE, Stage
from tests.cluster.nfs_stage import ROOT
from tests.releases import LAST_RELEASE, RELEASE_WITHOUT_TERMS, build_release

pytestmark = pytest.mark.long

DISK = "/tmp/disk"
CACHE = f"{DISK}/cache"
FILL = "cat /dev/zero >filler || true"


@pytest.fixture
def stage() -> Iterator[Stage]:
    with Lab(nodes=1, clients=1) as lab:
        stage = Stage(lab)
        stage.start_server()
        stage.main("echo text >file")
        lab.shell(OFFICE, f"mkdir {DISK}; mount -t tmpfs -o size=8M disk {DISK}")
        yield stage


def _use(stage: Stage) -> None:
    assert stage.sh("echo new >new; flock new cat file new; rm new") == "text\nnew\n"


@pytest.mark.parametrize(
    ("fault", "is_usable"),
    [
        (FILL, True),
        ("seq 9999 | tee cache/index.db cache/pins.json; rm -f cache/index.db-wal", True),
        (f"rm -r cache; {FILL}", False),
        ("mount -o remount,ro .", False),
        ("seq 9999 >cache/journal/journal.db; rm -f cache/journal/*-wal", False),
    ],
    ids=["full", "damaged index", "new and full", "read-only", "damaged journal"],
)
def test_a_bad_disk_stops_only_write_back(stage: Stage, fault: str, is_usable: bool) -> None:
    with stage.mounted(cache=CACHE):
        stage.tool("pin", PLACE)
    stage.lab.shell(OFFICE, f"cd {DISK}; {fault}")
    with stage.mounted(cache=CACHE):
        _use(stage)
        assert ("warning  cannot use" in stage.tool("status", PLACE).stdout) != is_usable
        assert bool(stage.status()["cached_bytes"]) == is_usable
    if not is_usable:
        with pytest.raises(LabError, match="cannot mount"):
            stage.mount("--write-back", cache=CACHE)


def test_a_mount_outlives_the_removal_of_its_directory(stage: Stage) -> None:
    with stage.mounted(cache=CACHE):
        stage.sh(f"rm -r {CACHE}")
        _use(stage)


def test_a_mount_begins_without_name_server_and_port_mapper(stage: Stage) -> None:
    address = stage.lab.address(SERVER)
    stage.lab.shell(OFFICE, f"cd /etc; rm -f hosts resolv.conf nsswitch.conf; echo {address} nas.test >hosts")
    stage.lab.shell(
        OFFICE, f"cd /etc; echo nameserver {address} >resolv.conf; echo hosts: files dns >nsswitch.conf"
    )
    with stage.mounted(source=f"nas.test:{SHARE}"):
        stage.sh(": >/etc/hosts")
    stage.main("nft 'table inet t { chain c { type filter hook input priority 0; tcp dport 111 drop; }; }'")
    with stage.mounted(source=f"nas.test:{SHARE}"):
        assert stage.sh("cat file") == "text\n"


#: A cache with a bug, and with a syslog of its own.
BROKEN = """
import logging.handlers, sys
from ctdbpy.cache import __main__
from ctdbpy.cache.core.filesystem import FileSystem
class Handler(logging.handlers.SysLogHandler):
    def __init__(self, _address, facility):
        super().__init__("/tmp/syslog", facility)
logging.handlers.SysLogHandler = Handler
del FileSystem.make
sys.exit(__main__.main())
"""


def test_the_crash_of_a_detached_mount_reaches_syslog(stage: Stage) -> None:
    stage.lab.path(OFFICE, PLACE).mkdir()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as syslog:
        with contextlib.chdir(stage.lab.path(OFFICE, "/tmp")):
            syslog.bind("syslog")
        syslog.settimeout(LIMIT_S)
        stage.run(BROKEN, "mount", stage.source, PLACE, "--cache", CACHE)
        with pytest.raises(LabError, match="connection abort"):
            stage.sh("mkdir new")
        assert b"has crashed; mount it again\nTraceback" in syslog.recv(1 << 16)
    with stage.mounted(cache=CACHE):
        _use(stage)


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("is_upgrade", [True, False])
def test_another_release_takes_over_content_pins_and_journal(stage: Stage, is_upgrade: bool) -> None:
    old = build_release(RELEASE_WITHOUT_TERMS if is_upgrade else LAST_RELEASE)
    stage.tree, successor = (old, ROOT) if is_upgrade else (ROOT, old)
    options = "--write-back", "--when-cut", "fail"
    stage.main("mkdir pinned work; cd work; echo old | tee edited removed moved both")
    checksum = stage.main("head -c 700K /dev/urandom >pinned/data; cksum pinned/data")
    with stage.mounted(*options):
        stage.tool("pin", f"{PLACE}/pinned")
        stage.tool("warm", PLACE)
        stage.lab.cut(OFFICE, "public", manner="silent")
        stage.sh("mkdir refused || true")
        stage.wait_for("is_cut", 1)
        stage.sh("cd work; echo new | tee -a edited both created; rm removed; mv moved there")
    stage.main("echo main >work/both")

    stage.tree = successor
    with stage.mounted(*options):
        assert stage.sh("cksum pinned/data; cat work/edited") == f"{checksum}\nold\nnew\n"
        stage.lab.mend(OFFICE)
        stage.wait_for("journal_names", 0)
        stage.tool("warm", f"{PLACE}/pinned")
        status = stage.status()
        assert (status["pinned"], status["conflicts"]) == (["pinned"], 1)
        assert status["fetched_bytes"] < 1000
    assert {each.name.partition("-")[0]: each.read_text() for each in (stage.share / "work").iterdir()} == {
        "edited": "old\nnew\n",
        "created": "new\n",
        "there": "old\n",
        "both": "main\n",
        "both.conflict": "old\nnew\n",
    }

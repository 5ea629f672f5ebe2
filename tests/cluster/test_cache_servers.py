# SPDX-License-Identifier: GPL-3.0-or-later
"""The cache in front of NFS-Ganesha and of the kernel's server, with ordinary exports and files."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from contextlib import closing

import pytest

from ctdbpy.errors import LabError
from ctdbpy.lab import Lab, wait_until
from tests.cluster import cache_writers
from tests.cluster.cache_stage import (
    BEHAVIOUR,
    KERNEL_CLIENT,
    LIMIT_S,
    OFFICE,
    PLACE,
    SHARE,
    KernelStage,
    Stage,
)

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

OWNER = "setpriv --reuid 501 --regid 500 --clear-groups"
MEMBER = "setpriv --reuid 502 --regid 502 --groups 500"
AUDITOR = "setpriv --reuid 503 --regid 503 --clear-groups"
#: Its mode reads 0660, although the group has no rights.
WITH_ACL = "echo secret >file; chown 501:500 file; setfacl --set u::rw,u:503:rw,g::-,o::- file"
BOTH_MODES = pytest.mark.parametrize("options", [(), ("--write-back",)], ids=["default", "write-back"])


@pytest.fixture(scope="module", params=["ganesha", "kernel"])
def site(request: pytest.FixtureRequest) -> Iterator[Stage]:
    with Lab(nodes=1, clients=2) as lab:
        if request.param == "ganesha":
            yield Stage(lab)
        else:
            stage = KernelStage(lab)
            with closing(stage.guest):
                yield stage


@pytest.fixture
def stage(site: Stage) -> Iterator[Stage]:
    """An empty export, and empty caches."""
    site.export("usual")
    yield site
    site.lab.delay(OFFICE, 0, side="public")
    for office in site.lab.clients:
        site.lab.mend(office)
        site.lab.shell(office, "rm -rf /var/lib/ctdb/cache /var/log/program.log")
    site.main("find . -mindepth 1 -delete")


def _cut(stage: Stage) -> None:
    stage.lab.cut(OFFICE, "public", manner="silent")
    stage.sh("df .")
    stage.wait_for("is_cut", 1)


def _assert_fails(stage: Stage, script: str, error: str = "Permission denied") -> None:
    with pytest.raises(LabError, match=error):
        stage.sh(script)


@BOTH_MODES
def test_programs_see_the_same_as_on_a_kernels_mount(stage: Stage, options: tuple[str, ...]) -> None:
    slow = ("many_names", "removed_while_listed")
    expected = {case: seen for case, seen in KERNEL_CLIENT.items() if case not in slow}
    with stage.mounted(*options):
        assert json.loads(stage.sh(f"{sys.executable} {BEHAVIOUR} {PLACE} {' '.join(expected)}")) == expected


# -- rights ---------------------------------------------------------------------------------------


def test_an_acl_decides_who_reads_a_cached_file(stage: Stage) -> None:
    if not isinstance(stage, KernelStage):
        pytest.skip("Debian's NFS-Ganesha ignores POSIX ACLs")
    stage.main(f"{WITH_ACL}; cp -p file revoked")
    with stage.mounted("--max-age", "0"):
        assert stage.sh(f"{AUDITOR} sh -ec 'cat file revoked; echo seen >>file'") == "secret\n" * 2
        _assert_fails(stage, f"{MEMBER} cat file")
        stage.main("setfacl -x u:503 revoked")
        _assert_fails(stage, f"{AUDITOR} cat revoked")
        stage.tool("warm", PLACE)
    stage.lab.cut(OFFICE, "public", manner="silent")
    with stage.mounted("--when-cut", "fail"):
        assert stage.sh(f"{AUDITOR} cat file") == "secret\nseen\n"
        _assert_fails(stage, f"{MEMBER} cat file")


def test_an_outage_does_not_admit_a_group_that_an_acl_excludes(stage: Stage) -> None:
    stage.main(f"{WITH_ACL}; echo open >plain")
    with stage.mounted():
        stage.sh(f"{OWNER} cat file")
        stage.sh(f"{MEMBER} ls")
        stage.tool("warm", f"{PLACE}/plain")
    stage.lab.cut(OFFICE, "public", manner="silent")
    with stage.mounted("--when-cut", "fail"):
        assert stage.sh(f"{OWNER} cat file; {MEMBER} cat plain") == "secret\nopen\n"
        _assert_fails(stage, f"{MEMBER} cat file", "Permission denied|Host is down")


def test_write_back_keeps_an_acl_also_through_an_outage(stage: Stage) -> None:
    before = stage.main(f"{WITH_ACL}; getfacl -n file")
    with stage.mounted("--write-back", "--when-cut", "fail"):
        stage.sh(f"{OWNER} sh -ec 'echo online >file; cat file'")
        _cut(stage)
        stage.sh(f"{OWNER} sh -ec 'echo offline >>file'")
        stage.lab.mend(OFFICE)
        stage.wait_for("journal_names", 0)
    assert stage.main("ls -A; cat file; getfacl -n file") == f"file\nonline\noffline\n{before}"


@BOTH_MODES
def test_a_squashed_root_has_the_rights_of_nobody(stage: Stage, options: tuple[str, ...]) -> None:
    stage.export("root squash")
    stage.main(f"{OWNER} sh -ec 'mkdir open; umask 077; mkdir home; echo mine | tee file home/file'")
    with stage.mounted(*options):
        stage.tool("pin", PLACE)
        assert stage.sh(f"{OWNER} cat file home/file") == "mine\n" * 2
        for script in ("cat file", "ls home", "echo >>file", "echo >open/new"):
            _assert_fails(stage, script)
        _assert_fails(stage, "rm -f file", "not permitted|Permission denied")  # the directory is sticky
        stage.sh("echo one >new; set -C; echo two >exclusive")
        _assert_fails(stage, "echo >gift; chown 501 gift", "not permitted")
    assert stage.main("cat file new exclusive; find new exclusive -user root") == "mine\none\ntwo"


def test_write_back_confirms_nothing_on_a_read_only_export(stage: Stage) -> None:
    stage.main("echo text >file")
    stage.export("read-only")
    with stage.mounted("--write-back"):
        for script in ("echo >new", "echo >>file", "rm -f file", "mv file other"):
            _assert_fails(stage, script, "Read-only file system|Permission denied")
        assert stage.sh("ls; cat file") == "file\ntext\n"


def test_a_refused_mount_fails_although_the_cache_was_used_before(stage: Stage) -> None:
    with stage.mounted():
        stage.sh("ls")
    stage.export("refused")
    with pytest.raises(LabError, match=r"cannot mount .* Permission denied"):
        stage.mount()


def test_a_group_member_writes_to_set_group_id_files(stage: Stage) -> None:
    stage.main("echo old | tee appended replaced cut; chown 501:500 *; chmod 2770 *")
    with stage.mounted():
        stage.sh(f"{MEMBER} sh -ec 'echo more >>appended; echo new >replaced; truncate -s 1 cut'")
    assert stage.main("cat appended replaced cut") == "old\nmore\nnew\no"


# -- kinds of servers -----------------------------------------------------------------------------


def test_a_server_without_readdirplus_is_listed(stage: Stage) -> None:
    stage.export("no READDIRPLUS")
    listing = "find . -printf '%p %y %s\\n' | LC_ALL=C sort"
    expected = stage.main(f"mkdir below; ln -s below link; (cd below; touch $(seq 600)); {listing}")
    with stage.mounted():
        assert stage.sh(listing).strip() == expected


def test_a_growing_directory_is_listed_although_its_cookies_expire(stage: Stage) -> None:
    stage.export("cookie verifier")
    stage.main(
        "touch busy $(seq -f old%g 3000);"
        "while test -e busy; do mktemp -p .; sleep 0.5; done >/dev/null 2>&1 &"
    )
    stage.lab.delay(OFFICE, 100, side="public")
    with stage.mounted():
        assert stage.sh("ls -f | grep -c ^old; rm busy") == "3000\n"


def test_files_of_two_file_systems_have_different_inode_numbers(stage: Stage) -> None:
    stage.main("for n in 1 2; do mkdir $n; mount -t tmpfs disk$n $n; echo $n >$n/file; done")
    try:
        assert len(set(stage.main("stat -c %i ?/file").split())) == 1
        stage.export("submounts")
        if isinstance(stage, KernelStage):  # it cannot name a tmpfs by itself
            stage.main("for n in 1 2; do exportfs -i -o no_subtree_check,fsid=$n \\*:$PWD/$n; done")
        with stage.mounted():
            assert len(set(stage.sh("stat -c %i . ? ?/file").split())) == 5
            assert stage.sh("cat ?/file") == "1\n2\n"
    finally:
        stage.main("umount --lazy 1 2")


def test_mount_and_locks_work_over_ipv6_with_few_connections(stage: Stage) -> None:
    add = "sysctl net.ipv6.conf.{0}.disable_ipv6=0; ip address add fd78::{1}/64 dev {0} nodad"
    stage.main(add.format(stage.interface, 1))
    stage.lab.shell(OFFICE, add.format("pub0", 2))
    with stage.mounted(source=f"[fd78::1]:{SHARE}"):
        stage.sh("head -c 3M /dev/zero >file; flock file sh -c '! flock -n file true'")
        ends = [line.split()[2] for line in stage.sh("ss -Htn state established").splitlines()]
    assert 0 < len(ends) <= 9
    assert all(int(each.removeprefix("[fd78::2]:")) < 1024 for each in ends)


def test_times_outside_the_range_of_nfs_do_not_wrap(stage: Stage) -> None:
    with stage.mounted():
        stage.sh("touch -d 1955-05-05 early; touch -d 2222-02-02 late")
    assert stage.main("stat -c %Y early late") == f"0\n{2**32 - 1}"


# -- several writers ------------------------------------------------------------------------------


@BOTH_MODES
@pytest.mark.parametrize("program", [cache_writers.append, cache_writers.sqlite, cache_writers.git])
def test_writers_at_a_distance_lose_nothing(stage: Stage, program, options: tuple[str, ...]) -> None:
    stage.lab.delay(OFFICE, 20, side="public")
    with stage.mounted(*options), stage.mounted(*options, host="c1"):
        program(stage, 4)


def test_sqlites_journal_is_gone_from_the_server_before_the_lock_is(stage: Stage) -> None:
    """The next client would take it for that of a crashed writer, and roll the transaction back."""
    stage.main("sqlite3 db 'CREATE TABLE stock AS SELECT 0 AS n, zeroblob(500) FROM generate_series(1, 900)'")
    stage.lab.delay(OFFICE, 20, side="public")
    change = "PRAGMA cache_size = 5; BEGIN EXCLUSIVE; UPDATE stock SET n = 1"
    with stage.mounted("--write-back"):
        stage.sh(f"sqlite3 db '{change}' '.shell until test -e /tmp/commit; do sleep 0.1; done' COMMIT &")
        stage.main("until test -s db-journal; do sleep 0.1; done")
        stage.sh("touch /tmp/commit")
        assert stage.main("until sqlite3 db 'SELECT sum(n) FROM stock' 2>/dev/null; do :; done") == "900"
        stage.lab.wait_for(OFFICE, "! pgrep -x sqlite3")


@pytest.mark.parametrize("take", ["mkdir lock", "(set -C; : >lock)"])
def test_a_waiting_program_gets_a_lock_file_that_the_main_site_has_released(stage: Stage, take: str) -> None:
    stage.main(take)
    with stage.mounted("--max-age", "600"):
        _assert_fails(stage, take, "File exists")
        stage.main("rm -r lock")
        stage.sh(f"until {take}; do sleep 0.2; done")


COUNT_IN_MAPPING = """
import fcntl, mmap
file = open("counter", "r+b")
mapping = mmap.mmap(file.fileno(), 1)
for _ in range(50):
    fcntl.lockf(file, fcntl.LOCK_EX)
    mapping[0] += 1
    fcntl.lockf(file, fcntl.LOCK_UN)
"""


def test_a_lock_protects_writes_through_a_mapping(stage: Stage) -> None:
    stage.main("truncate -s 1 counter")
    with stage.mounted(), stage.mounted(host="c1"):
        counters = [stage.start(COUNT_IN_MAPPING, host=office) for office in stage.lab.clients]
        assert not any(each.wait(timeout_s=3 * LIMIT_S) for each in counters), stage.log.read_text()
    assert int(stage.main("od -An -tu1 counter")) == 100


HOLD_RANGES = """
import fcntl, signal
file = open("ranges", "w")
for start in range(0, 200, 2):
    fcntl.lockf(file, fcntl.LOCK_EX, 1, start)
print("held", flush=True)
signal.pause()
"""


def test_the_server_has_all_of_many_ranges_until_their_holder_dies(stage: Stage) -> None:
    count = 'grep -c ":$(stat -c %i ranges) " /proc/locks || true'
    stage.lab.delay(OFFICE, 100, side="public")
    with stage.mounted():
        holder = stage.start(HOLD_RANGES)
        wait_until("the locks are held", stage.log.read_text, timeout_s=LIMIT_S)
        assert stage.main(count) == "100"
        holder.kill()
        wait_until("they are released", lambda: stage.main(count) == "0", timeout_s=LIMIT_S)


# -- traffic of --write-back ----------------------------------------------------------------------


def test_write_back_sends_no_holes(stage: Stage) -> None:
    with stage.mounted("--write-back"):
        stage.sh("truncate -s 10M small; truncate -s 20G huge; echo end | dd of=tail bs=1M seek=300")
        stage.wait_for("journal_names", 0)
        assert stage.status()["written_bytes"] < 1 << 20
    assert stage.main("stat -c %s small huge; tail -c 4 tail") == f"{10 << 20}\n{20 << 30}\nend"


def test_write_back_does_not_send_a_file_again_for_each_overwrite(stage: Stage) -> None:
    with stage.mounted("--write-back"):
        stage.sh("head -c 8M /dev/urandom >image")
        for block in range(10):
            stage.sh(f"dd if=/dev/urandom of=image bs=4K count=1 seek={block} conv=notrunc,fsync")
            stage.wait_for("journal_names", 0)
        assert stage.status()["written_bytes"] < 9 << 20
        assert stage.sh("cksum image").strip() == stage.main("cksum image")


# -- outages --------------------------------------------------------------------------------------


@pytest.mark.parametrize("call", ["unlink('job')", "rename('job', 'taken')", "truncate('job', 0)"])
def test_a_call_whose_reply_is_lost_spares_the_main_sites_next_file(stage: Stage, call: str) -> None:
    stage.main("echo first >job")
    rules = "table inet deaf { chain input { type filter hook input priority 0; tcp sport 2049 drop; }; }"
    with stage.mounted("--max-age", "600"):
        # If the file had been read here, the cache would first ask whether it has changed, and wait for that.
        stage.sh(f"ls -l; nft '{rules}'")
        try:
            caller = stage.start(f"import os; os.{call}")
            stage.main("timeout 60 sh -c 'while test -s job; do sleep 0.1; done'; echo second >job")
            wait_until("the connection breaks", lambda: stage.status()["repeated_calls"], timeout_s=LIMIT_S)
        finally:
            stage.lab.shell(OFFICE, "nft delete table inet deaf")
        # Whether the truncation was carried out cannot be found out any more.
        assert caller.wait(timeout_s=LIMIT_S) == call.startswith("truncate"), stage.log.read_text()
    assert stage.main("cat job") == "second"


#: If the server ran any of these calls again later, the file would be missing or have another text.
REWRITE = """
import itertools, os, sys
from pathlib import Path
os.mkdir(sys.argv[1])
for number in itertools.takewhile(lambda _: not os.path.exists("/tmp/enough"), itertools.count()):
    path = Path(sys.argv[1], str(number))
    path.touch()
    path.unlink()
    path.write_text("a draft")
    path.write_text("final")
    os.write(1, f"{path}:final ".encode())
"""


def test_a_paused_server_undoes_no_confirmed_change(stage: Stage) -> None:
    def write_more() -> None:
        enough = stage.log.stat().st_size + 200
        wait_until("files are written", lambda: stage.log.stat().st_size > enough, timeout_s=LIMIT_S)

    with stage.mounted():
        writers = [stage.start(REWRITE, f"writer{number}") for number in range(12)]
        for _ in range(3):
            write_more()
            stage.pause_server(15)
        stage.lab.path(OFFICE, "/tmp/enough").touch()
        assert not any(each.wait(timeout_s=LIMIT_S) for each in writers), stage.log.read_text()
        assert stage.status()["repeated_calls"] == 0
    assert sorted(stage.main("grep -r .").split()) == sorted(stage.log.read_text().split())


def test_pinned_links_and_large_directories_are_there_after_a_restart_in_an_outage(stage: Stage) -> None:
    stage.main("mkdir -p tree/large; cd tree; ln -s large link; cd large; touch $(seq 21000); echo text >99")
    with stage.mounted():
        stage.tool("pin", f"{PLACE}/tree", timeout_s=10 * LIMIT_S)
    stage.lab.cut(OFFICE, "public", manner="silent")
    with stage.mounted("--when-cut", "fail"):
        assert stage.sh("cat tree/link/99; ls tree/large | wc -l") == "text\n21000\n"

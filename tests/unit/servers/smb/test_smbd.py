# SPDX-License-Identifier: GPL-3.0-or-later
"""50.samba, the real script, with stubs for Samba's commands. tests/cluster has the real smbd."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from ctdbpy.config.schema.mounts import mount_of
from ctdbpy.servers.facts.locations import Share
from ctdbpy.servers.smb.smb_conf import SambaConfiguration
from tests.unit.runtime.stage import Stage

SMB2 = b"\0\0\0\x40\xfeSMB" + bytes(60)


@pytest.fixture
def stage(tmp_path: Path) -> Stage:
    stage = Stage(tmp_path)
    stage.stub("systemctl")
    stage.stub("smbd")
    (tmp_path / "share").mkdir()
    configure(stage)
    return stage


def configure(stage: Stage, more: str = "", *, ports: str = "445 139") -> None:
    (stage.home / "smb.conf").write_text(
        f"# Global parameters\n[global]\n\tsmb ports = {ports}\n"
        f"[share]\n\tpath = {stage.home}/share\n[homes]\n\tpath = {stage.home}/homes/%U\n{more}"
    )
    stage.stub("testparm", f"cat {stage.home}/smb.conf")


def run(stage: Stage, event: str, **options: str) -> tuple[int, str]:
    return stage.run("50.samba", event, CTDB_SERVICE_MANAGER="systemd", **options)


@contextmanager
def listening(address: str = "127.0.0.1") -> Iterator[tuple[socket.socket, str]]:
    """A process that only listens on a port of this machine."""
    with socket.create_server((address, 0)) as listener:
        yield listener, str(listener.getsockname()[1])


@contextmanager
def answering(answer: bytes, address: str = "127.0.0.1") -> Iterator[str]:
    """A server that sends `answer` after the first data that it gets, and closes. Returns its port."""
    with listening(address) as (listener, port):

        def serve() -> None:
            try:
                connection, _ = listener.accept()
                with connection:
                    connection.recv(4096)
                    connection.sendall(answer)
            except OSError:
                pass  # closed: the test is over

        server = threading.Thread(target=serve)
        server.start()
        yield port
        listener.shutdown(socket.SHUT_RDWR)
        server.join()


def monitor(stage: Stage, port: str, **options: str) -> tuple[int, str]:
    return run(stage, "monitor", CTDB_SAMBA_CHECK_PORTS=port, **options)


def monitor_without_session(stage: Stage, **options: str) -> tuple[int, str]:
    with listening() as (_, port):
        return monitor(stage, port, CTDB_SAMBA_CHECK_SESSION="no", **options)


# -- starting and stopping -------------------------------------------------------------------------


def test_startup_restarts_it(stage: Stage) -> None:
    assert run(stage, "startup", CTDB_SERVICE_SMB="mysmb") == (0, "")
    assert stage.asked() == ["testparm -v -s", "systemctl stop mysmb", "systemctl start mysmb"]


def test_a_file_with_the_public_interfaces_is_written_for_smb_conf(stage: Stage) -> None:
    stage.stub("ctdb", "printf '|Name|LinkStatus|References|\\n|eth1|1|2|\\n|bond0|1|1|\\n'")
    path = stage.home / "interfaces.conf"
    options = {"CTDB_SAMBA_INTERFACES_FILE": str(path), "CTDB_SAMBA_INTERFACES_EXTRA": "eth9 eth8"}
    assert run(stage, "startup", **options) == (0, "")
    assert path.read_text().split("\n") == [
        "\tbind interfaces only = yes",
        '\tinterfaces = lo "bond0;options=dynamic" "eth1;options=dynamic" eth9 eth8',
        "",
    ]


def test_shutdown_stops_it(stage: Stage) -> None:
    assert run(stage, "shutdown", CTDB_SERVICE_SMB="mysmb") == (0, "")
    assert stage.asked() == ["systemctl stop mysmb"]


def test_reload_reloads_it(stage: Stage) -> None:
    assert run(stage, "reload", CTDB_SERVICE_SMB="mysmb") == (0, "")
    assert stage.asked() == ["systemctl reload mysmb"]


def test_a_failed_start_is_reported(stage: Stage) -> None:
    stage.stub("systemctl", '[ "$1" = stop ] || { echo "Unit x has no y" >&2; exit 5; }')
    said = "cannot run 'systemctl start mysmb': exit status 5: Unit x has no y\n"
    assert run(stage, "startup", CTDB_SERVICE_SMB="mysmb") == (1, said)
    assert stage.asked().count("systemctl start mysmb") == 2


def test_an_smbd_that_exits_at_its_first_start_is_started_again(stage: Stage) -> None:
    """It does so if another node's smbd claims the cluster's Samba version at the same moment."""
    tried = stage.home / "tried"
    stage.stub("systemctl", f'[ "$1" != start ] || [ -e {tried} ] || {{ : >{tried}; exit 1; }}')
    assert run(stage, "startup", CTDB_SERVICE_SMB="mysmb") == (0, "")
    verbs = [each.split()[1] for each in stage.asked() if each.startswith("systemctl")]
    assert verbs == ["stop", "start", "reset-failed", "stop", "start"]


@pytest.mark.parametrize(
    "event", ["init", "setup", "takeip", "releaseip", "updateip", "recovered", "ipreallocated"]
)
def test_other_events_do_nothing(stage: Stage, event: str) -> None:
    assert run(stage, event) == (0, "")
    assert stage.asked() == []


# -- the server ------------------------------------------------------------------------------------


@pytest.mark.parametrize("answer", [SMB2, b"\0\0\0\x23\xffSMB" + bytes(31)], ids=["SMB2", "SMB1"])
def test_any_answer_in_smb_is_healthy(stage: Stage, answer: bytes) -> None:
    with answering(answer) as port:
        assert monitor(stage, port) == (0, "")


def test_a_port_without_a_listener_is_reported(stage: Stage) -> None:
    with listening() as (_, port):
        pass
    assert monitor(stage, port) == (1, f"cannot reach smbd: nothing listens on TCP port {port}\n")


def test_every_port_is_checked(stage: Stage) -> None:
    with listening() as (_, gone):
        pass
    with listening() as (_, port):
        status, said = monitor(stage, f"{port} {gone}", CTDB_SAMBA_CHECK_SESSION="no")
    assert (status, said) == (1, f"cannot reach smbd: nothing listens on TCP port {gone}\n")


@pytest.mark.release
@pytest.mark.parametrize("dies", [False, True])
def test_the_check_waits_for_a_slow_server_while_it_lives(stage: Stage, dies: bool) -> None:
    with listening() as (listener, port):
        options = {"CTDB_SAMBA_CHECK_PORTS": port, "CTDB_SAMBA_CHECK_TIMEOUT": "1"}
        with stage.start("50.samba", "monitor", **options) as script, listener.accept()[0] as connection:
            assert script.stdout.readline() == "waiting for smbd's answer\n"
            listener.close() if dies else connection.sendall(SMB2)
            said = script.stdout.read()
    dead = f"cannot reach smbd: nothing listens on TCP port {port}\n"
    assert (script.returncode, said) == ((1, dead) if dies else (0, ""))


@pytest.mark.parametrize(
    ("answer", "why"),
    [(b"", "it closes the connection without an answer"), (b"\0\0\0\x04what", "its answer is not SMB")],
)
def test_an_invalid_answer_is_reported(stage: Stage, answer: bytes, why: str) -> None:
    with answering(answer) as port:
        assert monitor(stage, port) == (1, f"cannot use smbd at '127.0.0.1' port {port}: {why}\n")


def test_a_server_at_its_limit_of_processes_keeps_its_clients(stage: Stage) -> None:
    configure(stage, "[global]\n\tmax smbd processes = 100\n")
    with answering(b"") as port:
        status, said = monitor(stage, port)
    assert (status, said.endswith("it may have reached 'max smbd processes'\n")) == (0, True)


@pytest.mark.parametrize("skipped", ["", "192.0.2.1 127.0.0.1"])
def test_a_public_address_at_which_smbd_does_not_listen_is_at_most_a_warning(
    stage: Stage, skipped: str
) -> None:
    (stage.base / "public_addresses").write_text("127.0.0.1/8 lo\n")
    with answering(SMB2, "127.0.0.2") as port:
        status, said = monitor(stage, port, CTDB_SAMBA_SKIP_ADDRESSES=skipped)
    assert (status, said.partition(": change")[0]) == (
        0,
        "" if skipped else "TROUBLE: smbd does not listen at 127.0.0.1",
    )


def test_a_server_that_denies_this_host_is_healthy(stage: Stage) -> None:
    with answering(b"\x83\0\0\x01\x81") as port:
        assert monitor(stage, port) == (0, "")


# -- share directories -----------------------------------------------------------------------------


def test_existing_share_directories_pass(stage: Stage) -> None:
    assert monitor_without_session(stage) == (0, "")


def test_a_missing_share_directory_is_a_trouble(stage: Stage) -> None:
    (stage.home / "share").rmdir()
    said = f"TROUBLE: cannot reach the share directory '{stage.home}/share': No such file or directory\n"
    assert monitor_without_session(stage) == (0, said)


@pytest.fixture
def volume(stage: Stage) -> Path:
    """An empty mount point on a local disk, and a share below it."""
    if not mount_of(str(stage.home)).is_local:
        pytest.skip("needs a temporary directory on a local disk")
    (stage.home / "volume").mkdir()
    configure(stage, f"[docs]\n\tpath = {stage.home}/volume/docs\n")
    return stage.home / "volume"


def test_a_share_below_a_bare_mount_point_is_an_error(stage: Stage, volume: Path) -> None:
    (volume / ".ctdb").mkdir()
    status, said = monitor_without_session(stage)
    assert (status, said.endswith(f"'{volume}' is empty; is its file system mounted?\n")) == (0, True)
    assert "smbd has closed 'docs'" in said


def test_smbd_does_not_start_with_an_unmounted_share_that_it_cannot_close(stage: Stage, volume: Path) -> None:
    (stage.base / "fstab").write_text(f"# the cluster\nhost:/nas {volume} glusterfs _netdev 0 0\n")
    assert run(stage, "startup", CTDB_SERVICE_SMB="smb") == (0, ""), (
        "it refuses this share, and serves others"
    )
    (volume / "docs").mkdir()
    status, said = run(stage, "startup", CTDB_SERVICE_SMB="smb")
    assert (status, said.startswith(f"smbd is not started: '{volume}' is not mounted")) == (1, True)
    assert stage.asked() == ["testparm -v -s", "systemctl stop smb"]
    (stage.base / "fstab").write_text(f"host:/nas {volume} glusterfs noauto 0 0\n/dev/b /b ext4 rw 0 0\n")
    assert run(stage, "startup", CTDB_SERVICE_SMB="smb") == (0, "")


def test_smbd_starts_with_an_unmounted_share_closed_and_leaves_no_trace(stage: Stage, volume: Path) -> None:
    main = stage.home / "smb.conf"
    original = main.read_text()
    stage.stub("testparm", f"echo Load smb config files from {main} >&2; cat {main}")
    (stage.base / "fstab").write_text(f"LABEL=usb {volume} ext4 nofail 0 0\n")
    (volume / "docs").mkdir()
    options = {"CTDB_SERVICE_SMB": "smb", "CTDB_SOCKET": str(stage.home / "socket")}
    assert run(stage, "startup", **options) == (0, "")
    included = Path(main.read_text().split()[-1].replace("%R", "SMB3_11"))
    assert list(SambaConfiguration.parse(included.read_text()).sections) == ["global", "docs"]
    assert run(stage, "shutdown", **options) == (0, "")
    assert main.read_text() == original and not included.parent.exists()


def test_an_administrator_can_switch_off_the_check_of_shares(stage: Stage) -> None:
    (stage.home / "share").rmdir()
    assert monitor_without_session(stage, CTDB_SAMBA_SKIP_SHARE_CHECK="yes") == (0, "")


def test_a_share_removed_from_the_configuration_is_not_missed(stage: Stage, volume: Path) -> None:
    (stage.state / "samba").mkdir()
    (stage.state / "samba" / "smb.conf").write_text((stage.home / "smb.conf").read_text())
    assert "closed 'docs'" in monitor_without_session(stage)[1]
    configure(stage)
    assert monitor_without_session(stage) == (0, "")


# -- testparm --------------------------------------------------------------------------------------


def test_without_a_daemon_the_check_uses_the_configuration_as_it_is_now(stage: Stage) -> None:
    assert monitor_without_session(stage) == (0, "")
    assert stage.asked() == ["testparm -v -s"]
    configure(stage, "[new]\n\tpath = /nowhere\n")
    assert "'/nowhere'" in monitor_without_session(stage)[1]


def test_an_unreadable_configuration_is_reported(stage: Stage) -> None:
    stage.stub("testparm", "echo 'Load smb config' >&2; echo 'Unknown parameter' >&2; exit 1")
    said = "TROUBLE: cannot run 'testparm -v -s': exit status 1: Unknown parameter\n"
    assert run(stage, "monitor") == (0, said)
    stage.stub("systemctl", "exit 3")
    assert run(stage, "monitor") == (1, f"{said}cannot reach smbd: it does not run\n")


@pytest.mark.release
def test_an_older_copy_is_used_and_reported(stage: Stage) -> None:
    assert monitor_without_session(stage) == (0, "")
    stage.stub("testparm", "echo 'Unknown parameter' >&2; exit 1")
    said = "TROUBLE: cannot read Samba's configuration, an older copy is used: "
    said += "cannot run 'testparm -v -s': exit status 1: Unknown parameter\n"
    assert monitor_without_session(stage) == (0, said)
    configure(stage)
    assert monitor_without_session(stage) == (0, "")


@pytest.mark.parametrize(
    ("lines", "ports"),
    [
        ("smb ports = 445 139", [445, 139]),
        ("smb ports = 4450, 139", [4450, 139]),
        ("server smb transports = tcp, nbt\nsmb ports = 1", [445, 139]),
        ("server smb transports = tcp:4450 quic nbt:1390 77", [4450, 1390, 77]),
        ("server smb transports = \nsmb ports = 445", [445]),
    ],
)
def test_ports_are_read(lines: str, ports: list[int]) -> None:
    assert SambaConfiguration.parse(f"[global]\n{lines}\n").ports() == ports


def test_only_local_directories_are_checked() -> None:
    text = (
        "[global]\n\tvfs objects = acl_xattr\n"
        '[a]\n\tpath = "/a b"\n[a2]\n\tpath = /a b\n[off]\n\tpath = /off\n\tavailable = No\n'
        "[gluster]\n\tpath = /\n\tvfs objects = acl_xattr glusterfs\n[fuse]\n\tpath = /fuse\n"
        "\tvfs objects = glusterfs_fuse\n[home]\n\tpath = /home/%S\n[none]\n\tcomment = path = /x\n"
        "[ceph]\n\tpath = /in\n\tvfs objects = acl_xattr, ceph\n"
        "[new]\n\tpath = /in\n\tvfs objects = ceph_new\n"
        "[open]\n\tpath = /open\n\tread only = No\n"
    )
    assert SambaConfiguration.parse(text).shares() == [
        Share("/a b"),
        Share("/fuse"),
        Share("/home", is_parent=True),
        Share("/open", is_writable=True),
    ]


# -- options ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("option", "value", "rule"),
    [
        ("CTDB_SAMBA_CHECK_PORTS", "smb", "it must be TCP ports, separated by spaces"),
        ("CTDB_SAMBA_CHECK_PORTS", "445,139", "it must be TCP ports, separated by spaces"),
        ("CTDB_SAMBA_CHECK_PORTS", "70000", "it must be TCP ports, separated by spaces"),
        ("CTDB_SAMBA_CHECK_TIMEOUT", "0", "it must be from 1"),
    ],
)
@pytest.mark.ci
def test_a_broken_option_gives_one_line(stage: Stage, option: str, value: str, rule: str) -> None:
    said = f"TROUBLE: cannot use {option}='{value}' of '{stage.base}/script.options': {rule}\n"
    with listening() as (_, port):
        options = {"CTDB_SAMBA_CHECK_PORTS": port, "CTDB_SAMBA_CHECK_SESSION": "no", option: value}
        assert run(stage, "monitor", **options) == (0, said)
    stage.stub("systemctl", "exit 3")
    assert run(stage, "monitor", **options)[0] == 1, "it does not hide a dead smbd"


@pytest.mark.parametrize("option", ["CTDB_SAMBA_SKIP_SHARE_CHECK", "CTDB_SAMBA_CHECK_SESSION"])
def test_a_switch_is_yes_or_no(stage: Stage, option: str) -> None:
    options = {"CTDB_SAMBA_CHECK_SESSION": "no", option: "perhaps"}
    with listening() as (_, port):
        status, said = run(stage, "monitor", CTDB_SAMBA_CHECK_PORTS=port, **options)
    rule = "it must be 'yes' or 'no'"
    assert (status, said) == (
        0,
        f"TROUBLE: cannot use {option}='perhaps' of '{stage.base}/script.options': {rule}\n",
    )


def test_a_configuration_without_ports_is_reported(stage: Stage) -> None:
    configure(stage, ports="")
    said = "cannot check smbd: 'smb ports' of its configuration names none; set CTDB_SAMBA_CHECK_PORTS\n"
    assert run(stage, "monitor") == (0, f"TROUBLE: {said}")

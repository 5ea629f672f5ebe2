# SPDX-License-Identifier: GPL-3.0-or-later
"""60.nfs with stub programs: the services that it starts, its grace periods and checks, and its messages."""

from __future__ import annotations

import os
import socket
import subprocess
from pathlib import Path

import pytest

from ctdbpy.config.schema import mounts
from ctdbpy.config.services.nfs_checks import NfsCheck
from ctdbpy.errors import ServiceError
from ctdbpy.net.rpc import oncrpc
from ctdbpy.net.rpc.oncrpc import RpcService
from ctdbpy.runtime import commands
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.servers.facts.locations import Share
from ctdbpy.servers.nfs import events, handover_client, rpc_checks
from ctdbpy.servers.nfs.servers import ganesha_dbus
from ctdbpy.servers.nfs.servers.ganesha import Ganesha
from ctdbpy.servers.nfs.servers.kernel import KernelServer
from tests.unit.runtime.stand import Ended, Stand

pytestmark = [pytest.mark.programs("dbus-daemon"), pytest.mark.usefixtures("bus")]

ADDRESS = "192.0.2.1"


class Nfs(Stand):
    """A node with services that systemd starts."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.checks = directory / "checks"
        self.checks.mkdir()
        self.export = directory / "export"
        self.export.mkdir()
        self.config = directory / "ganesha.conf"
        self.records = directory / "records"
        self.configure("NFS_CORE_PARAM { Protocols = 3; }")
        (self.base / "public_addresses").write_text(f"{ADDRESS}/24 eth9\n")
        for name in ("nft", "conntrack", "exportfs", "rpc.nfsd", "modprobe"):
            self.program(name, "")
        self.program("ganesha.nfsd", "echo NFS-Ganesha Release = V4.3")
        # Records that nodes share need a daemon. tests/cluster has tests with one.
        self.forward = self.base / "events" / "legacy" / "61.nlm-forward.script"
        self.forward.touch(0o755)

    def configure(self, *blocks: str) -> None:
        """Write NFS-Ganesha's configuration: an export, and these blocks."""
        text = f'EXPORT {{ Path = "{self.export}"; # Path = /none\n Pseudo = /p; }}\n'
        self.config.write_text(text + "\n".join(blocks))

    def version_4(self, parameters: str) -> None:
        """Make it serve NFSv4, too."""
        self.configure(f'NFSv4 {{ RecoveryRoot = "{self.records}"; Grace_Period = 10; {parameters} }}')

    def event(self, *arguments: str, **options: str) -> Ended:
        return self.run(
            "60.nfs",
            *arguments,
            **{
                "CTDB_SERVICE_MANAGER": "systemd",
                "CTDB_NFS_SERVER": "ganesha",
                "DBUS_SYSTEM_BUS_ADDRESS": os.environ["DBUS_SYSTEM_BUS_ADDRESS"],
                "CTDB_GANESHA_CONF": str(self.config),
                "CTDB_GANESHA_LOG": str(self.directory / "log" / "ganesha.log"),
                "CTDB_NFS_STATD_DIR": str(self.directory / "statd"),
                "CTDB_NFS_CHECKS_DIR": str(self.checks),
                **options,
            },
        )

    def check(self, service: str, *lines: str) -> None:
        (self.checks / f"20.{service}.check").write_text("".join(f"{line}\n" for line in lines))

    def units(self) -> list[str]:
        """The arguments of all calls of systemctl."""
        calls = [call.removeprefix("systemctl ") for call in self.calls("systemctl")]
        return [call for call in calls if not call.startswith("is-active")]


@pytest.fixture
def nfs(tmp_path: Path) -> Nfs:
    return Nfs(tmp_path)


def well(ended: Ended) -> None:
    assert (ended.status, ended.said) == (0, "")


# -- starting and stopping ----------------------------------------------------------------------


def test_startup_restarts_everything_and_clears_statds_list_of_clients(nfs: Nfs) -> None:
    known = nfs.directory / "statd" / "sm" / "192.0.2.9"
    known.parent.mkdir(parents=True)
    known.touch()
    well(nfs.event("startup"))
    assert nfs.units() == [
        "stop nfs-ganesha",
        "stop rpc-statd",
        "stop rpc-statd",
        "start rpc-statd",
        "start nfs-ganesha",
    ]
    assert not known.exists()


@pytest.mark.ci
def test_statd_is_restarted_if_it_has_taken_a_port_of_ganesha(nfs: Nfs) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as taken:
        taken.bind(("127.0.0.1", 0))
        nfs.configure(f"NFS_CORE_PARAM {{ Protocols = 3; Rquota_Port = {taken.getsockname()[1]}; }}")
        assert "rpc.statd is restarted" in nfs.event("startup").said
    assert nfs.units()[-4:] == ["start rpc-statd", "stop rpc-statd", "start rpc-statd", "start nfs-ganesha"]


def test_the_kernels_server_gets_its_ports_before_it_starts(nfs: Nfs) -> None:
    nfs.program("modprobe", "exit 1")  # As with a kernel without modules.
    well(nfs.event("startup", CTDB_NFS_SERVER="kernel", CTDB_NFS_LOCK_PORT="4001"))
    calls = [call for call in nfs.calls() if "is-active" not in call]
    assert calls[-3:] == [
        "modprobe lockd",
        "sysctl -q -w fs.nfs.nlm_tcpport=4001 fs.nfs.nlm_udpport=4001",
        "systemctl start nfs-kernel-server",
    ]


def test_a_mount_that_keeps_lockd_running_is_reported(nfs: Nfs, monkeypatch: pytest.MonkeyPatch) -> None:
    rows = (("/a", "nfs", "vers=3"), ("/b", "nfs", "vers=3,nolock"), ("/c", "nfs4", "vers=4.2"))
    table = {place: mounts.Mount(place, kind, "host:/", "/", options) for place, kind, options in rows}
    monkeypatch.setattr(mounts, "read_mounts", lambda _file: table)
    (complaint,) = KernelServer(Node(nfs.base, nfs.state, {})).configuration_warnings()
    assert complaint.text.startswith("the NFSv3 mount '/a' keeps lockd running")


def test_the_kernels_server_is_restarted_for_a_grace_period(
    nfs: Nfs, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", f"{nfs.directory}/bin:{os.environ['PATH']}")
    kernel = KernelServer(Node(nfs.base, nfs.state, {"CTDB_SERVICE_MANAGER": "systemd"}))
    kernel.start_nfs()
    life = kernel.incarnation()
    kernel.begin_grace(())
    kernel.renew_grace()
    assert [call.split()[0] for call in nfs.units()] == ["start", "stop", "start"]
    assert kernel.incarnation() == life, "another life would begin another epoch, and another wait"
    kernel.kill_nfs()
    kernel.begin_grace(())
    assert nfs.units()[-1].startswith("stop")


@pytest.mark.release
@pytest.mark.parametrize(
    ("export", "rest", "blocks"),
    [
        ("", "", ["EXPORT_DEFAULTS", "MDCACHE"]),
        ("attr_expiration_time=0;", "# MDCACHE { Dir_Chunk = 0; }", ["MDCACHE"]),
        (
            "Attr_Expiration_Time = 9;",
            "EXPORT_DEFAULTS { Attr_Expiration_Time = 0; }",
            ["'/told/a'", "MDCACHE"],
        ),
        ("", "EXPORT_DEFAULTS { Attr_Expiration_Time = 0; } CacheInode { Dir_Chunk = 0; }", []),
    ],
)
def test_ganeshas_own_cache_is_reported_only_for_watched_exports(nfs, export, rest, blocks):
    def advised() -> list[str]:
        return [line.split()[-1] for line in nfs.event("check").said.splitlines() if "branch caches" in line]

    nfs.configure(f"EXPORT {{ Path = /told/a; {export} }} EXPORT {{ Path = /other; }}\n{rest}")
    assert not advised()
    with subprocess.Popen(["sh", "-c", "read line", "/usr/bin/ctdbpy-watch", "/told"], stdin=subprocess.PIPE):
        assert advised() == blocks


def test_a_short_grace_period_is_advised(nfs: Nfs) -> None:
    nfs.configure("NFSv4 { Server_Scope = a; }")
    assert "set 'Grace_Period = 5'" in nfs.event("check").said


@pytest.mark.parametrize(
    ("release", "versions", "fault"),
    [("4.3", "3, 4", "can get the same lock"), ("9.14", "3", "that GlusterFS denies"), ("4.3", "3", "")],
)
def test_the_faults_of_the_fsal_gluster_are_named(nfs, release, versions, fault):
    nfs.program("ganesha.nfsd", f"echo NFS-Ganesha Release = V{release}")
    nfs.configure(f"EXPORT {{ Access_Type = RW; Protocols = {versions}; FSAL {{ Name = gluster; }} }}")
    said = nfs.event("check").said
    # On a machine without this FSAL, the check also says that.
    known = ("can get the same lock", "that GlusterFS denies")
    assert [each for each in known if each in said] == ([fault] if fault else []), said


@pytest.mark.parametrize(
    ("release", "setting", "is_named"),
    [("15.13", "", True), ("15.13", "NFSACL_Program = 536871139;", False), ("9.14", "", False)],
)
def test_the_invalid_acl_replies_of_release_15_are_named(nfs, release, setting, is_named):
    nfs.program("ganesha.nfsd", f"echo NFS-Ganesha Release = V{release}")
    nfs.configure(f"NFS_CORE_PARAM {{ Protocols = 3; {setting} }}")
    assert ("NFSACL" in nfs.event("check").said) == is_named


@pytest.mark.parametrize(
    ("is_forwarding", "setting", "is_named"),
    [
        (False, "", True),
        (True, "", False),
        (False, "Enable_NLM = false;", False),
        (False, "Protocols = 4;", False),
    ],
)
def test_nfsv3_locks_on_cephfs_need_a_lock_node(nfs, is_forwarding, setting, is_named):
    nfs.configure(f"NFS_CORE_PARAM {{ {setting} }}", "EXPORT { Access_Type = RW; FSAL { Name = CEPH; } }")
    if not is_forwarding:
        nfs.forward.unlink()
    assert ("enable 61.nlm-forward" in nfs.event("check").said) == is_named


def test_a_port_mapper_that_does_not_run_is_started(nfs: Nfs) -> None:
    nfs.program("systemctl", '[ "$1" != is-active ]')
    well(nfs.event("startup"))
    assert "start rpcbind" in nfs.units()


def test_shutdown_stops_the_started_services(nfs: Nfs) -> None:
    well(nfs.event("shutdown"))
    assert nfs.units() == ["stop nfs-ganesha", "stop rpc-statd"]


def test_a_server_that_does_not_start_fails_the_event(nfs: Nfs) -> None:
    nfs.program("systemctl", '[ "$1 $2" != "start nfs-ganesha" ] || { echo no such unit >&2; exit 5; }')
    ended = nfs.event("startup")
    assert ended.status == 1
    assert ended.said == "cannot run 'systemctl start nfs-ganesha': exit status 5: no such unit\n"


@pytest.mark.parametrize(
    ("callout", "unit"),
    [
        ("/etc/ctdb/nfs-ganesha-callout", "nfs-ganesha"),
        ("/etc/ctdb/nfs-linux-kernel-callout", "nfs-kernel-server"),
    ],
)
def test_the_callout_of_upstreams_option_names_the_server(nfs: Nfs, callout: str, unit: str) -> None:
    well(nfs.event("shutdown", CTDB_NFS_SERVER="", CTDB_NFS_CALLOUT=callout))
    assert nfs.units()[0] == f"stop {unit}"


@pytest.mark.parametrize(
    ("option", "value", "rule"),
    [
        ("CTDB_NFS_SERVER", "unfs3", "it must be 'kernel' or 'ganesha'"),
        ("CTDB_NFS_LOCK_PORT", "0", "it must be from 1 to 65535"),
        ("CTDB_NFS_SKIP_SHARE_CHECK", "maybe", "it must be 'yes' or 'no'"),
    ],
)
def test_a_broken_option_gives_one_clear_line(nfs: Nfs, option: str, value: str, rule: str) -> None:
    nfs.check("nfs", "service_check_cmd=true")
    ended = nfs.event("monitor", **{option: value})
    assert ended.status == 0
    assert ended.said == f"TROUBLE: cannot use {option}='{value}' of '{nfs.base}/script.options': {rule}\n"


def test_other_events_do_nothing(nfs: Nfs) -> None:
    well(nfs.event("init", CTDB_NFS_SERVER="unfs3"))
    assert nfs.calls() == []


# -- grace periods ------------------------------------------------------------------------------


@pytest.fixture
def ganesha(nfs, monkeypatch):
    monkeypatch.setenv("PATH", f"{nfs.directory}/bin:{os.environ['PATH']}")
    return Ganesha(Node(nfs.base, nfs.state, {"CTDB_GANESHA_CONF": str(nfs.config)}))


def test_clients_of_nfsv4_may_reclaim_their_locks(nfs, ganesha, bus):
    client = "::ffff:192.0.2.9-(21:Linux NFSv4.2 client)"
    nfs.version_4("Server_Scope = cluster;")
    ganesha.begin_grace([client])
    assert bus.arguments("grace") == ["5:192.0.0.8"]
    assert (nfs.records / "192.0.0.8" / "v4recov" / client).is_dir()


@pytest.mark.release
@pytest.mark.parametrize(
    ("parameters", "reason"),
    [
        ("Server_Scope = a;", ""),
        ("", "set the same 'Server_Scope = \"NAME\"' in the block NFSv4 on all nodes"),
        ("Server_Scope = a; RecoveryBackend = fs_ng;", "set 'RecoveryBackend = fs'"),
        ("Server_Scope = a; RecoveryBackend = rados_cluster;", "set 'RecoveryBackend = fs'"),
    ],
)
def test_startup_reports_settings_with_which_nfsv4_clients_lose_their_locks(
    nfs: Nfs, parameters: str, reason: str
) -> None:
    nfs.version_4(parameters)
    ended = nfs.event("startup")
    assert nfs.event("check") == Ended(0, "TROUBLE: " * bool(reason) + ended.said), (
        "config check has the same"
    )
    assert ended.status == 0
    assert (
        ended.said.startswith("NFSv4 clients lose their locks when an address moves: ")
        if reason
        else not ended.said
    )
    assert ended.said.removesuffix("\n").endswith(reason)


@pytest.mark.parametrize(
    ("release", "calls"), [("6.2", ["2:one"]), ("8.1", [f"2:{ADDRESS}", "2:one"]), ("9.13", [f"2:{ADDRESS}"])]
)
def test_nfsv4_clients_are_released_in_the_way_of_the_release(nfs, ganesha, bus, release, calls):
    nfs.program("ganesha.nfsd", f"echo NFS-Ganesha Release = V{release}")
    bus.methods["grace"] = lambda argument: ("bs", (argument == calls[0], ""))
    ganesha.release_v4_clients(ADDRESS, ["one"])
    assert bus.arguments("grace") == calls


def test_a_release_fails_only_if_the_server_needs_more_than_20_s(ganesha, bus, monkeypatch):
    """The hand-over kills the server if this call fails."""

    def answer_late(connection, request, *, timeout=None):
        if request.body == ("2:one",) and timeout < needed_s:
            raise TimeoutError
        return answer(connection, request, timeout=timeout)

    answer = ganesha_dbus._Connection.send_and_get_reply
    monkeypatch.setattr(ganesha_dbus._Connection, "send_and_get_reply", answer_late)
    needed_s = 19
    ganesha.release_v4_clients(ADDRESS, ["one"])
    assert bus.arguments("grace") == ["2:one"]
    needed_s = 21
    with pytest.raises(ServiceError, match="no answer"):
        ganesha.release_v4_clients(ADDRESS, ["one"])


def test_a_refused_grace_period_is_reported(ganesha, bus):
    bus.methods["grace"] = lambda _argument: ("bs", (False, "Malformed"))
    with pytest.raises(ServiceError, match="NFS-Ganesha says 'Malformed'"):
        ganesha.renew_grace()


def test_a_ganesha_that_is_not_on_the_bus_fails_monitor(nfs: Nfs, bus) -> None:
    nfs.check("nfs", "service_check_cmd=true")
    bus.leave()
    ended = nfs.event("monitor")
    assert ended.status == 1
    assert ended.said == "cannot begin grace periods: NFS-Ganesha does not listen on D-Bus\n"


def test_an_address_leaves_even_if_the_hand_over_does_not_answer(nfs, monkeypatch):
    node = Node(nfs.base, nfs.state, {"CTDB_SOCKET": str(nfs.config)})
    monkeypatch.setattr(commands, "spawn_event", lambda *_: None)
    monkeypatch.setattr(handover_client, "_TIMEOUT_S", 0.01)
    monkeypatch.setattr(handover_client, "directory", lambda _socket: Path("home"))
    monkeypatch.chdir(nfs.directory)
    events.run(node, Event("releaseip", ("eth9", ADDRESS, "24")))
    (warning,) = node.warnings
    assert warning.endswith("for 'release': its process does not start; NFS clients may lose their locks")


# -- health -------------------------------------------------------------------------------------


@pytest.mark.release
def test_a_failed_check_is_reported_and_after_several_the_node_is_unhealthy(nfs: Nfs) -> None:
    nfs.check("nfs", "unhealthy_after=2", 'service_check_cmd="echo it hangs >&2; false"')
    first = nfs.event("monitor")
    assert (first.status, first.said) == (
        0,
        "cannot run 'sh -c echo it hangs >&2; false': exit status 1: it hangs (1 failure)\n",
    )
    second = nfs.event("monitor")
    assert second.status == 1
    assert second.said.endswith("it hangs (2 failures in a row)\n")


@pytest.mark.release
def test_one_success_resets_the_count_of_failures(nfs: Nfs) -> None:
    for command in ("false", "true", "false"):
        nfs.check("nfs", "unhealthy_after=2", f"service_check_cmd={command}")
        ended = nfs.event("monitor")
    assert (ended.status, "(1 failure)" in ended.said) == (0, True)


@pytest.mark.release
def test_a_service_that_fails_too_often_is_restarted(nfs: Nfs) -> None:
    watched = nfs.directory / "statd" / "sm" / "192.0.2.9"
    watched.parent.mkdir(parents=True)
    watched.touch()
    nfs.check("status", "unhealthy_after=0", "restart_every=2", "service_check_cmd=false")
    nfs.event("monitor")
    assert nfs.units() == []
    ended = nfs.event("monitor")
    assert "status is restarted\n" in ended.said
    assert nfs.units() == ["stop rpc-statd", "start rpc-statd"]
    assert watched.exists(), "its locks stand"


def test_one_server_for_several_services_is_restarted_once(nfs: Nfs) -> None:
    for service in ("nfs", "mountd", "nlockmgr"):
        nfs.check(service, "unhealthy_after=0", "restart_every=1", "service_check_cmd=false")
    nfs.event("monitor")
    assert nfs.units() == ["stop nfs-ganesha", "start nfs-ganesha"]


@pytest.mark.ci
def test_restart_commands_of_an_administrator_are_used(nfs: Nfs) -> None:
    for name in ("first", "second", "third"):
        nfs.program(name, "")
    nfs.check(
        "nlockmgr",
        "unhealthy_after=0",
        "restart_every=1",
        "service_check_cmd=false",
        "service_stop_cmd=first",
        "service_debug_cmd='second it'  # why",
        "service_start_cmd=third",
    )
    nfs.event("monitor")
    assert [call for call in nfs.calls() if call.split()[0] in ("first", "second", "third")] == [
        "first ",
        "second it",
        "third ",
    ]


def test_upstreams_check_files_cause_our_own_restarts(nfs: Nfs) -> None:
    nfs.check(
        "nfs",
        'version="3"',
        "restart_every=1",
        "unhealthy_after=0",
        'service_check_cmd="false"',
        'service_stop_cmd="$CTDB_NFS_CALLOUT stop nfs"',
        'service_start_cmd="$CTDB_NFS_CALLOUT start nfs"',
    )
    nfs.event("monitor")
    assert nfs.units() == ["stop nfs-ganesha", "start nfs-ganesha"]


@pytest.mark.release
@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("version=three", "it must be a whole number"),
        ("version", "it must be NAME=VALUE"),
        ("colour=red", "'colour' is unknown"),
        ("family=ipx", "family must be of tcp, tcp6, udp, udp6"),
        ("service_check_cmd='open", "No closing quotation"),
    ],
)
def test_an_invalid_check_file_is_named(nfs: Nfs, line: str, reason: str) -> None:
    nfs.check("nfs", "# fine", line)
    ended = nfs.event("monitor", **NOWHERE)
    assert ended.status == 0
    failure, trouble = ended.said.splitlines()
    assert failure.startswith("cannot call nfs at "), "the server is checked nevertheless"
    assert trouble.startswith(f"TROUBLE: cannot load the NFS checks: {nfs.checks}/20.nfs.check:2: ")
    assert trouble.endswith(f": {reason}")


def test_an_unknown_service_needs_a_check_command(nfs: Nfs) -> None:
    nfs.check("unknown")
    assert "'unknown' needs a service_check_cmd" in nfs.event("monitor", **NOWHERE).said


NOWHERE = {"CTDB_RPCINFO_LOCALHOST": "127.9.9.9"}


@pytest.mark.release
def test_a_quota_server_that_is_not_installed_is_ignored(nfs: Nfs) -> None:
    """Debian's file always asks for one."""
    nfs.check(
        "rquotad",
        'version="1"',
        "restart_every=2",
        "unhealthy_after=2",
        'service_stop_cmd="$CTDB_NFS_CALLOUT stop rquotad"',
        'service_start_cmd="$CTDB_NFS_CALLOUT start rquotad"',
    )
    started = nfs.event("startup")
    assert started.status == 0
    assert started.said.startswith("rquotad is not checked: rpc.rquotad is not installed")
    nfs.calls()
    for _ in range(3):
        well(nfs.event("monitor", **NOWHERE))
    assert nfs.units() == []


def test_a_quota_server_is_restarted_without_nfs(nfs: Nfs) -> None:
    nfs.program("rpc.rquotad", "")
    nfs.check("rquotad", "restart_every=1", "unhealthy_after=0")
    ended = nfs.event("monitor", CTDB_NFS_SERVER="kernel", **NOWHERE)
    assert ended.status == 0
    assert "rquotad is restarted\n" in ended.said
    assert nfs.calls("rpc.rquotad") == ["rpc.rquotad "]
    assert not [unit for unit in nfs.units() if "nfs" in unit]


@pytest.mark.parametrize("name", ["ganesha", "nfs_ganesha", "nfs-ganesha"])
def test_ganeshas_check_files_start_our_check_of_nfs(nfs: Nfs, name: str) -> None:
    nfs.check(name, "unhealthy_after=1", 'service_check_cmd="$CTDB_NFS_CALLOUT check nfs"')
    ended = nfs.event("monitor", **NOWHERE)
    assert ended.status == 1
    assert ended.said.startswith("cannot call nfs at '127.9.9.9' by tcp: ")


def test_a_busy_server_does_not_count_as_dead(nfs: Nfs) -> None:
    """It does not answer, but its statistics change."""
    count = nfs.directory / "count"
    with socket.create_server(("127.0.0.1", 0)) as listener:
        wanted = NfsCheck("nfs", unhealthy_after=1, commands=(("service_stats_cmd", f"cat {count}"),))
        service = RpcService("nfs", oncrpc.NFS, 3, listener.getsockname()[1])
        node = Node(nfs.base, nfs.state, {}, is_health_check=True)
        with pytest.MonkeyPatch.context() as patch:
            patch.setitem(rpc_checks._PROGRAMS, "nfs", service)
            patch.setattr(rpc_checks, "_RPC_TIMEOUT_S", 0.1)
            count.write_text("1")
            with pytest.raises(ServiceError, match=r"no answer within 0\.1 s \(1 failure\)"):
                rpc_checks.run(node, [wanted], lambda _name: None)
            count.write_text("2")
            rpc_checks.run(node, [wanted], lambda _name: None)
            assert node.warnings[-1].endswith(
                "no answer within 0.1 s; it counts as busy, because its statistics have changed"
            )
            with pytest.raises(ServiceError, match=r"\(1 failure\)"):
                rpc_checks.run(node, [wanted], lambda _name: None)


@pytest.mark.parametrize(("is_remote", "silent_calls"), [(False, 1), (True, 5)])
def test_a_server_that_waits_for_its_storage_is_not_restarted(
    nfs: Nfs, monkeypatch: pytest.MonkeyPatch, is_remote: bool, silent_calls: int
) -> None:
    calls, restarted = [], []

    def null(*_: object, **__: object) -> None:
        calls.append("call")
        if calls.count("call") <= silent_calls:
            raise oncrpc.RpcTimeoutError("no answer")

    monkeypatch.setattr(oncrpc, "null", null)
    rpc_checks.run(
        Node(nfs.base, nfs.state, {}, is_health_check=True),
        [NfsCheck("nlockmgr", restart_every=1)],
        restarted.append,
        wait_for_storage=lambda: calls.append("wait") or not is_remote,
    )
    assert (calls, restarted) == (["call", "wait", *["call"] * silent_calls], [])


@pytest.mark.parametrize(
    ("parameters", "failed"),
    [
        ("Protocols = 4;", ["nfs"]),
        ("Enable_NLM = false;", ["portmapper", "nfs", "mountd"]),
        ("", ["portmapper", "status", "nfs", "nlockmgr", "mountd"]),
    ],
)
def test_only_the_services_that_ganesha_offers_are_checked(
    nfs: Nfs, monkeypatch: pytest.MonkeyPatch, parameters: str, failed: list[str]
) -> None:
    def null(*_: object, **__: object) -> None:
        raise ServiceError("refused")

    monkeypatch.setattr(oncrpc, "null", null)
    nfs.configure(f"NFS_CORE_PARAM {{ {parameters} }}")
    node = Node(nfs.base, nfs.state, {"CTDB_GANESHA_CONF": str(nfs.config)}, is_health_check=True)
    wanted = [NfsCheck(check.service, unhealthy_after=0, restart_every=1) for check in rpc_checks.DEFAULTS]
    restarted: list[str] = []
    rpc_checks.run(node, wanted, restarted.append, profile=Ganesha(node).profile())
    assert restarted == failed


def test_the_exports_of_a_stopped_kernel_server_come_from_its_files(
    nfs: Nfs, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(KernelServer, "_ETAB", nfs.directory / "etab")
    (nfs.base / "exports").write_text('# /no *(rw)\n"/a b" *(ro) \\\n host(sync,rw)\n/c\\040d *(ro) # (rw)\n')
    kernel = KernelServer(Node(nfs.base, nfs.state, {"CTDB_SYS_ETCDIR": str(nfs.base)}, is_health_check=True))
    assert kernel.exports() == [Share("/a b", is_writable=True), Share("/c d")]
    (nfs.directory / "etab").write_text("/e\t*(rw,sync)\n")
    assert kernel.exports() == [Share("/e", is_writable=True)]


def test_commands_of_a_check_file_know_the_functions_of_event_scripts(nfs: Nfs) -> None:
    own = {"check": "die gone", "debug": "type program_stack_traces", "start": "true"}
    wanted = NfsCheck(
        "mine", restart_every=1, commands=tuple((f"service_{k}_cmd", v) for k, v in own.items())
    )
    node = Node(nfs.base, nfs.state, {}, is_health_check=True)
    with pytest.raises(ServiceError, match=r": gone \(1 failure"):
        rpc_checks.run(node, [wanted], lambda _name: None)
    assert node.warnings[1].endswith(" function")


def test_a_check_file_from_any_editor_has_the_same_meaning(nfs: Nfs) -> None:
    text = '\ufeff# nfs\r\nversion = "3 4"\r\n\r\nunhealthy_after = 2\r\n'
    file = nfs.checks / "20.nfs.check"
    file.write_bytes(text.encode())
    assert rpc_checks.read(file) == NfsCheck("nfs", versions=(3, 4), unhealthy_after=2)


def test_an_administrators_own_callout_is_reported_as_ignored(nfs: Nfs) -> None:
    own = {"CTDB_NFS_SERVER": "", "CTDB_NFS_CALLOUT": "/etc/ctdb/my-nfs-callout"}
    assert "CTDB_NFS_CALLOUT='/etc/ctdb/my-nfs-callout' is not run" in nfs.event("startup", **own).said
    well(nfs.event("startup", CTDB_NFS_CALLOUT=own["CTDB_NFS_CALLOUT"], CTDB_NFS_SERVER="kernel"))


def test_a_missing_rpc_service_is_named(nfs: Nfs) -> None:
    nfs.check("nfs")
    # This address of the loopback network has no server.
    ended = nfs.event("monitor", CTDB_RPCINFO_LOCALHOST="127.9.9.9")
    assert ended.status == 1
    assert ended.said.startswith("cannot call nfs at '127.9.9.9' by tcp: ")


@pytest.mark.release
def test_a_missing_export_is_a_trouble(nfs: Nfs) -> None:
    nfs.check("nfs", "service_check_cmd=true")
    well(nfs.event("monitor"))
    nfs.export.rmdir()
    ended = nfs.event("monitor")
    assert ended.status == 0
    assert (
        ended.said
        == f"TROUBLE: cannot reach the export directory '{nfs.export}': No such file or directory\n"
    )
    well(nfs.event("monitor", CTDB_NFS_SKIP_SHARE_CHECK="yes"))


@pytest.mark.release
@pytest.mark.parametrize(
    ("release", "parameter", "is_told"),
    [
        ("V6.5", "", True),
        ("V6.5", "Enable_UDP = true;", True),
        ("V6.5", "Enable_UDP = Mount;", True),
        ("V6.5", "Enable_UDP = false;", False),
        ("V4.3", "", False),
        ("V60.1", "", False),
    ],
)
def test_a_ganesha_that_calls_by_udp_would_block_is_reported(
    nfs: Nfs, release: str, parameter: str, is_told: bool
) -> None:
    nfs.program("ganesha.nfsd", f"echo NFS-Ganesha Release = {release}")
    nfs.configure(f"NFS_CORE_PARAM {{ Protocols = 3; {parameter} }}")
    ended = nfs.event("startup")
    assert ended.status == 0
    assert ("set 'Enable_UDP = false'" in ended.said) is is_told

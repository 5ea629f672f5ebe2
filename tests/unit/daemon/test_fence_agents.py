# SPDX-License-Identifier: GPL-3.0-or-later
"""Debian's fence agents understand what the daemon and the documentation give them, and switch hosts off."""

from __future__ import annotations

import asyncio
import json
import re
import socket
import struct
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from ctdbpy.config.schema.fence_devices import FenceDevice, FenceKind
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.daemon.fencing.devices import FenceDevices, FenceOperation, _agent_input
from ctdbpy.daemon.fencing.fencer import Fencer
from ctdbpy.daemon.helpers.fencer.ipc import FenceAction, FenceReply
from ctdbpy.daemon.loop.tasks import Tasks
from ctdbpy.errors import ConfigError
from ctdbpy.host.process.children import Children
from tests.unit.daemon.conftest import wait_until
from tests.unit.daemon.helpers.fencer.conftest import SECRET, free_port, run_controller

# The first run downloads the agents.
pytestmark = pytest.mark.ci

ROOT = Path(__file__).resolve().parents[3]
AGENTS = ROOT / ".dev" / "agents"
RECIPES = re.findall(r"`(\{agent: .*?\})`", (ROOT / "docs/how-to/fencing.md").read_text())
#: sbd waits so long until its message counts as delivered.
DELIVERY_S = 1

_SSHD = """
ListenAddress 127.0.0.1
Port {port}
HostKey {directory}/host
AuthorizedKeysFile {directory}/user.pub
PermitRootLogin yes
StrictModes no
UsePAM no
PidFile none
SetEnv PATH={directory}:/usr/bin:/bin
{more}
"""
#: What libvirt's tool prints on a hypervisor, for one virtual machine.
_VIRSH = """#!/bin/bash
cd "${0%/*}"
case "$1 $2" in
    "domstate nas-a") [ "$(cat state)" = on ] && echo running || echo "shut off" ;;
    "destroy nas-a") echo off >state; echo "Domain 'nas-a' destroyed" ;;
    "start nas-a") echo on >state; echo "Domain 'nas-a' started" ;;
    *) echo "error: failed to get domain '$2'" >&2; exit 1 ;;
esac
"""
#: The command line of an APC power switch with firmware 5 or newer, with the host at outlet 3.
_APC = """#!/bin/bash
cd "${0%/*}"
printf 'American Power Conversion     Network Management Card AOS     v5.1.2\\n\\napc>'
while read -r word outlet; do
    case "$word" in
        "") continue ;;
        olStatus) printf 'E000: Success\\n 3: nas: %s\\n' "$(sed 's/o/O/' state)" ;;
        olOff) [ "$outlet" = 3 ] && echo off >state ;;
        olOn) [ "$outlet" = 3 ] && echo on >state ;;
        4) exit 0 ;;
    esac
    printf '\\napc>'
done
"""


@pytest.fixture(scope="module", autouse=True)
def agents() -> None:
    script = Path(__file__).with_name("fence_agents.sh")
    subprocess.run([str(script), str(AGENTS)], check=True, timeout=100)


@pytest.fixture(autouse=True)
def imports(monkeypatch: pytest.MonkeyPatch) -> None:
    paths = (AGENTS / "usr/share/fence", AGENTS / "usr/lib/python3/dist-packages")
    monkeypatch.setenv("PYTHONPATH", ":".join(map(str, paths)))
    libraries = (AGENTS / "usr/lib/x86_64-linux-gnu", AGENTS / "usr/lib")
    monkeypatch.setenv("LD_LIBRARY_PATH", ":".join(map(str, libraries)))


def read_device(recipe: str) -> FenceDevice:
    text = f"nodes: [{{number: 0, address: 10.0.0.1, fence: [{recipe}]}}]\n"
    return read_cluster(text, "fencing.md").nodes[0].fences[0][0]


@pytest.mark.release
@pytest.mark.parametrize("recipe", RECIPES, ids=lambda recipe: recipe.split(",")[0][8:])
def test_a_documented_recipe_has_all_that_its_agent_needs(recipe: str, tmp_path: Path) -> None:
    device = read_device(recipe)
    secret = tmp_path / "secret"
    secret.write_text("word\n")
    secrets = tuple((name, str(secret)) for name, _path in device.secrets)
    # Agents look whether a key and a program are there.
    places = {"identity_file": str(secret), "sbd_path": "/bin/true", "ipmitool_path": "/bin/true"}
    options = tuple((name, places.get(name, value)) for name, value in device.options)
    words = _agent_input(
        FenceDevice(FenceKind.AGENT, device.target, options, secrets),
        FenceOperation(1, "10.0.0.2", FenceAction.OFF),
    )
    # The same lines, but the agent's own parser only looks at them.
    words = words.replace(b"action=off", b"action=validate-all")
    ran = subprocess.run(
        [str(AGENTS / "usr/sbin" / device.target)],
        input=words,
        capture_output=True,
        timeout=60,
        check=False,
    )
    assert (ran.returncode, ran.stderr.decode()) == (0, "")


def test_the_documentation_has_recipes() -> None:
    assert len(RECIPES) >= 5


def ask(device: FenceDevice, *deeds: FenceAction, address: str = "10.0.0.2") -> list[FenceReply]:
    """Have the daemon use an agent."""

    async def run() -> list[FenceReply]:
        children = Children()
        tasks = Tasks(lambda _name, _error: None)
        devices = FenceDevices(children, Fencer(children, realtime=False), None, tasks.spawn)
        device_here = replace(device, target=str(AGENTS / "usr/sbin" / device.target))
        return [await devices.execute(device_here, FenceOperation(1, address, deed)) for deed in deeds]

    return asyncio.run(run())


def switches_off_and_on(device: FenceDevice, has_power: Callable[[], bool]) -> None:
    """An agent says how its host is, and has it switched off when it says so."""
    before, off, after = ask(device, FenceAction.STATUS, FenceAction.OFF, FenceAction.STATUS)
    assert (before.state, off.state, after.state) == ("on", "off", "off"), (before, off, after)
    assert not has_power()
    assert off.has_switched and not ask(device, FenceAction.OFF)[0].has_switched
    (on,) = ask(device, FenceAction.ON)
    assert on.state == "on", on
    assert has_power()


def test_the_port_of_a_switch_is_never_opened_for_a_host_that_still_runs() -> None:
    device = read_device(
        "{agent: fence_brocade, options: {ip: 127.0.0.1, ipport: 1, username: a, plug: '1'}}"
    )
    assert "it controls no power" in ask(device, FenceAction.ON)[0].error


@pytest.mark.parametrize(("power", "state"), [("POWERED_OFF", "off"), ("SUSPENDED", "")])
def test_a_suspended_virtual_machine_is_not_fenced(tmp_path: Path, power: str, state: str) -> None:
    class VCenter(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            value = "token" if "session" in self.path else [{"vm": "vm-1", "name": "a", "power_state": power}]
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps({"value": value}).encode())

        do_POST = do_DELETE = do_GET

    (secret := tmp_path / "secret").touch(0o600)
    secret.write_text("word")
    with HTTPServer(("127.0.0.1", 0), VCenter) as server, ThreadPoolExecutor(1) as pool:
        options = f"ip: 127.0.0.1, ipport: {server.server_port}, username: a, plug: a"
        device = read_device(
            f"{{agent: fence_vmware_rest, options: {{{options}}}, secrets: {{password: {secret}}}}}"
        )
        pool.submit(server.serve_forever)
        try:
            replies = ask(device, FenceAction.STATUS, FenceAction.OFF)
        finally:
            server.shutdown()
    assert {(each.state, "only suspended" in each.error) for each in replies} == {(state, not state)}, replies


@pytest.mark.release
def test_fence_dummy(tmp_path: Path) -> None:
    state = tmp_path / "state"
    state.write_text("on")
    device = read_device(f"{{agent: fence_dummy, options: {{type: file, status_file: {state}}}}}")
    switches_off_and_on(device, lambda: state.read_text() == "on")


@pytest.mark.long
def test_an_agent_may_take_longer_than_a_built_in_device(tmp_path: Path) -> None:
    state = tmp_path / "state"
    state.write_text("on")
    options = f"type: file, status_file: {state}, power_wait: {FenceKind.IPMI.timeout_s + 2}"
    (off,) = ask(read_device(f"{{agent: fence_dummy, options: {{{options}}}}}"), FenceAction.OFF)
    assert off.state == "off", off


@pytest.mark.parametrize(
    ("option", "address"), [("", "127.0.0.1"), (", nodename: 127.0.0.1", "127.0.0.2")], ids=["ours", "given"]
)
def test_fence_kdump_learns_which_node_to_wait_for(option: str, address: str) -> None:
    port = free_port()
    device = read_device(f"{{agent: fence_kdump, options: {{ipport: {port}, timeout: 20{option}}}}}")
    assert ask(device, FenceAction.STATUS) == [FenceReply(0)], "it has no action 'status', which is no fault"
    with ThreadPoolExecutor() as pool, socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as crashed:
        asked = pool.submit(ask, device, FenceAction.OFF, address=address)
        # What fence_kdump_send repeats in the crash kernel: a magic number and a version.
        message = struct.pack("=II", 0x1B302A40, 1)
        wait_until(lambda: crashed.sendto(message, ("127.0.0.1", port)) and asked.done(), "the agent ends")
    assert asked.result() == [FenceReply(0, state="off")]


def test_nodename_does_not_override_a_plug() -> None:
    """For fence_pve it would name the hypervisor."""
    device = read_device("{agent: fence_pve, options: {plug: 101}}")
    assert b"nodename" not in _agent_input(device, FenceOperation(1, "10.0.0.2", FenceAction.OFF))


def test_an_agent_that_fails_is_reported_in_its_own_words() -> None:
    (answer,) = ask(read_device("{agent: fence_ipmilan}"), FenceAction.STATUS)
    assert "You have to enter fence address" in answer.error


@pytest.mark.parametrize("agent", ["fence_scsi", "fence_mpath"])
def test_an_agent_that_needs_unfencing_is_reported(agent: str) -> None:
    (answer,) = ask(read_device(f"{{agent: {agent}}}"), FenceAction.STATUS)
    assert "needs unfencing" in answer.error


@pytest.mark.release
def test_fence_ipmilan(tmp_path: Path) -> None:
    """With ipmitool and OpenIPMI's simulator."""
    with contextmanager(run_controller)(tmp_path) as box:
        options = f"ip: 127.0.0.1, ipport: {box.port}, username: fencer, lanplus: 1, cipher: 3"
        device = read_device(
            f"{{agent: fence_ipmilan, options: {{{options}, ipmitool_path: {AGENTS}/usr/bin/ipmitool}}, "
            f"secrets: {{password: {tmp_path}/secret}}}}"
        )
        assert SECRET in (tmp_path / "secret").read_text()
        switches_off_and_on(device, lambda: box.has_power)


@contextmanager
def logins(directory: Path, program: str, text: str, more: str = "") -> Iterator[str]:
    """A host that root can log in to, with one program of its own. Yields the options of an agent."""
    for name in ("host", "user"):
        argv = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(directory / name)]
        subprocess.run(argv, check=True, timeout=20)
    (directory / program).write_text(text)
    (directory / program).chmod(0o755)
    (directory / "state").write_text("on\n")
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    config = directory / "sshd_config"
    config.write_text(_SSHD.format(port=port, directory=directory, more=more))
    Path("/run/sshd").mkdir(exist_ok=True)
    with (directory / "log").open("w") as log:
        server = subprocess.Popen(["/usr/sbin/sshd", "-D", "-e", "-f", str(config)], stderr=log)
    try:
        wait_until(lambda: "listening" in (directory / "log").read_text(), "sshd takes connections")
        # The agents' own 5 and 3 s are too short on a busy machine.
        timeouts = "login_timeout: 60, shell_timeout: 60"
        yield f"ip: 127.0.0.1, ipport: {port}, username: root, identity_file: {directory}/user, {timeouts}"
    finally:
        server.terminate()
        server.wait(20)


@pytest.mark.release
@pytest.mark.root
def test_fence_virsh(tmp_path: Path) -> None:
    """With OpenSSH, and a stand-in for libvirt's tool."""
    shell = """-t '/bin/bash -c "PS1=\\\\[EXPECT\\\\]# /bin/bash --noprofile --norc"'"""
    with logins(tmp_path, "virsh", _VIRSH) as options:
        known = f"-o UserKnownHostsFile={tmp_path}/known {shell}".replace("'", "''")
        device = read_device(
            f"{{agent: fence_virsh, options: {{{options}, plug: nas-a, ssh_options: '{known}'}}}}"
        )
        switches_off_and_on(device, lambda: (tmp_path / "state").read_text() == "on\n")


@pytest.mark.release
@pytest.mark.root
def test_fence_apc(tmp_path: Path) -> None:
    """With OpenSSH, and a stand-in for the switch's command line."""
    with logins(tmp_path, "apc", _APC, f"ForceCommand {tmp_path}/apc") as options:
        known = f"ssh_options: -o UserKnownHostsFile={tmp_path}/known"
        device = read_device(f"{{agent: fence_apc, options: {{{options}, ssh: 1, plug: 3, {known}}}}}")
        switches_off_and_on(device, lambda: (tmp_path / "state").read_text() == "on\n")


@pytest.mark.release
@pytest.mark.root("CAP_SYS_ADMIN")
def test_fence_sbd(tmp_path: Path) -> None:
    """With sbd, and a shared disk of its own."""
    sbd, image = f"{AGENTS}/usr/sbin/sbd", tmp_path / "disk"
    image.write_bytes(bytes(1 << 20))

    def run(*argv: str) -> str:
        ran = subprocess.run(argv, check=True, timeout=20, capture_output=True, text=True)
        return ran.stdout.strip()

    disk = run("losetup", "--find", "--show", str(image))
    try:
        run(sbd, "-1", "1", "-4", str(DELIVERY_S), "-d", disk, "create")
        run(sbd, "-d", disk, "allocate", "nas-a")
        device = read_device(
            f"{{agent: fence_sbd, options: {{devices: {disk}, plug: nas-a, sbd_path: {sbd}}}}}"
        )
        began_s = time.monotonic()
        switches_off_and_on(device, lambda: "clear" in run(sbd, "-d", disk, "list"))
        assert time.monotonic() - began_s >= DELIVERY_S, "the host has had the time to read its message"
    finally:
        run("losetup", "--detach", disk)


def test_fence_ack_manual_is_refused() -> None:
    """It asks a person, and tells a daemon that is not there. Without an answer it fails."""
    with pytest.raises(ConfigError, match="ctdbctl node confirm-off"):
        read_device("{agent: fence_ack_manual, options: {plug: nas-a}}")
    argv = [str(AGENTS / "usr/sbin/fence_ack_manual"), "nas-a"]
    ran = subprocess.run(argv, input="no\n", capture_output=True, text=True, timeout=20, check=False)
    assert (ran.returncode, ran.stdout.splitlines()[-1]) == (1, "Aborted.")

# SPDX-License-Identifier: GPL-3.0-or-later
"""Operates one fence device, through the fencer process, a fence agent or the administrator's command.

Agents and commands run without a shell. A command gets `ACTION PNN ADDRESS` as arguments. An agent gets
`name=value` lines on standard input. The exit status is the result: for `off` and `on`, 0 confirms that the
node is in that state. For `status`, 0 means on and 2 means off. After `off`, the line `Success: Powered OFF`
says that the host was on before.

Source: FenceAgentAPI.md of the project ClusterLabs/fence-agents.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from ctdbpy.config.parsing.files import read_secret
from ctdbpy.config.schema.fence_devices import PDU_MODELS, FenceDevice, FenceKind
from ctdbpy.core.effects import LostBoot
from ctdbpy.daemon.fencing import dlm
from ctdbpy.daemon.fencing.disk_heartbeat import DiskHeartbeat
from ctdbpy.daemon.fencing.fencer import Fencer
from ctdbpy.daemon.fencing.storage import StorageDriverClient
from ctdbpy.daemon.helpers.fencer.ipc import Device, FenceAction, FenceReply
from ctdbpy.daemon.loop.tasks import Spawn
from ctdbpy.errors import ConfigError, HostError
from ctdbpy.host.process.children import Child, ChildExit, Children, split_command

_STATUS_OFF: Final = 2
#: The capacity of a pipe: a longer write would block.
_STDIN_BYTES_MAX: Final = 64 * 1024
#: Where Debian has the agents; the service manager's PATH may lack it.
_AGENT_DIRECTORY: Final = "/usr/sbin"
#: Options that name an agent's target. Some agents would let `nodename` override the others.
_TARGET_OPTIONS: Final = frozenset({"nodename", "plug", "port"})
#: Irrelevant output: a Python warning with its source line, and the usage hint.
_NOISE: Final = re.compile(r"^\S+:\d+: \w*Warning: .*(\n  .*)?|^.*Please use '-h' for usage", re.MULTILINE)
#: This agent reports a suspended machine as off, and does nothing to fence it.
_VCENTER_AGENT: Final = "fence_vmware_rest"
_HAS_CUT_POWER: Final = re.compile(rb"^Success: Powered OFF$", re.MULTILINE)
_ACTION: Final = re.compile(rb'<action\s+name="([\w-]+)"')


@dataclass(slots=True)
class FenceOperation:
    """One action on the fence devices of a node. It can be cancelled."""

    pnn: int
    address: str
    action: FenceAction
    boot: LostBoot = field(default_factory=LostBoot)
    is_cancelled: bool = False
    _cancel_callbacks: list[Callable[[], object]] = field(default_factory=list)

    def cancel(self) -> None:
        """Cancel the operation. A device may still execute a request that it has received."""
        self.is_cancelled = True
        for callback in self._cancel_callbacks:
            callback()

    def on_cancel(self, callback: Callable[[], object]) -> None:
        """Call `callback` when the operation is cancelled."""
        self._cancel_callbacks.append(callback)
        if self.is_cancelled:
            callback()


@dataclass(eq=False, repr=False)
class FenceDevices:
    """Executes operations on fence devices of any kind."""

    children: Children
    fencer: Fencer
    disk: DiskHeartbeat | None
    spawn: Spawn
    storage: StorageDriverClient | None = None

    def prepare(self, devices: Iterable[FenceDevice]) -> None:
        """Have the fencer process ready for these devices."""
        self.fencer.set_devices(
            list(dict.fromkeys(to_fencer_device(each) for each in devices if each.kind.is_built_in))
        )

    async def execute(self, device: FenceDevice, operation: FenceOperation) -> FenceReply:
        """Execute the operation on one device, and wait for the result."""
        action, timeout_s = operation.action, float(device.timeout_s)
        try:
            if device.kind is FenceKind.DISK:
                assert self.disk is not None, "only the daemon has a disk heartbeat"
                return await self.disk.request(operation.pnn, action, timeout_s, operation.on_cancel)
            if device.kind is FenceKind.STORAGE:
                return await self._run_storage(device, operation)
            if device.kind is FenceKind.DLM:
                assert self.storage is not None, "only the daemon has a storage driver"
                if action is FenceAction.STATUS:
                    return await dlm.query(self.storage, operation.boot)
                return await dlm.await_fence(
                    self.storage, operation.boot, timeout_s, lambda: operation.is_cancelled
                )
            if device.kind.is_built_in:
                built_in = to_fencer_device(device)
                return await self.fencer.request(built_in, action, timeout_s, operation.on_cancel)
            if device.kind is FenceKind.AGENT:
                return await self._run_agent(device, operation)
            return await self._run_command(device, operation)
        except HostError as error:
            return FenceReply(0, error=str(error))

    async def _run_storage(self, device: FenceDevice, operation: FenceOperation) -> FenceReply:
        storage = self.storage
        assert storage is not None, "only the daemon has a storage driver"
        if operation.action is FenceAction.STATUS:
            error = await storage.check(is_last_resort=device.is_last_resort)
            return FenceReply(0, state="" if error else "ready", error=error)
        operation.on_cancel(lambda: storage.stop(f"the fencing of node {operation.pnn} was cancelled"))
        fence = storage.fence_as_last_resort if device.is_last_resort else storage.fence
        return FenceReply(0, error=await fence(operation.pnn, operation.address, operation.boot))

    async def _run_agent(self, device: FenceDevice, operation: FenceOperation) -> FenceReply:
        if operation.action is FenceAction.STATUS and device.why_unsupported:
            return FenceReply(0, error=device.why_unsupported)
        argv = [_agent_path(device.target)]
        # An agent without `reboot` closes a port of a switch. The host behind it still runs, and could write.
        if operation.action is FenceAction.ON and b"reboot" not in await self._actions(device, operation):
            return FenceReply(0, error="it controls no power: reboot the host, then open its port")
        options = await asyncio.to_thread(_agent_input, device, operation)
        result = await self._run(device, operation, argv, options)
        if not result.is_success:
            result = replace(result, output=_without_secrets(result.output, device, options))
        answer = _reply_from_exit(result, operation.action)
        if answer.error and operation.action is FenceAction.STATUS and not result.timed_out:
            actions = await self._actions(device, operation)
            if b"off" in actions and b"status" not in actions:
                # This agent has no status action, like fence_kdump.
                return FenceReply(0)
        if device.agent == _VCENTER_AGENT and answer.state == "off" and not answer.has_switched:
            return await self._rule_out_suspension(device, operation)
        return answer

    async def _rule_out_suspension(self, device: FenceDevice, operation: FenceOperation) -> FenceReply:
        """Only the agent's verbose output has vCenter's answer. It also has secrets, so it is never shown."""
        lines = await asyncio.to_thread(_agent_input, device, replace(operation, action=FenceAction.STATUS))
        result = await self._run(device, operation, [_agent_path(device.target)], lines + b"verbose=1\n")
        if b"'SUSPENDED'" in result.output:
            return FenceReply(0, error="the machine is only suspended, and could resume: power it off")
        if result.status != _STATUS_OFF or result.timed_out or b"'POWERED_OFF'" not in result.output:
            return FenceReply(0, error="it has not confirmed that the machine is off")
        return FenceReply(0, state="off")

    async def _actions(self, device: FenceDevice, operation: FenceOperation) -> list[bytes]:
        """The actions that an agent offers."""
        result = await self._run(device, operation, [_agent_path(device.target)], b"action=metadata\n")
        return _ACTION.findall(result.output)

    async def _run_command(self, device: FenceDevice, operation: FenceOperation) -> FenceReply:
        argv = split_command(device.target)
        if operation.action is FenceAction.STATUS and not (
            dict(device.options).get("status") == "yes" or device.is_trusted
        ):
            # An older script may ignore its first argument, and power the node off.
            if not os.access(argv[0], os.X_OK):
                reason = "there is no such program, or it is not executable"
                raise HostError(f"cannot start '{argv[0]}': {reason}")
            return FenceReply(0)
        argv += [operation.action.value, str(operation.pnn), operation.address]
        return _reply_from_exit(await self._run(device, operation, argv, None), operation.action)

    async def _run(
        self, device: FenceDevice, operation: FenceOperation, argv: list[str], stdin_data: bytes | None
    ) -> ChildExit:
        child = self._start(argv, stdin_data)
        operation.on_cancel(lambda: self.spawn(f"end the fencing of node {operation.pnn}", _terminate(child)))
        return await child.finish(float(device.timeout_s))

    def _start(self, argv: list[str], stdin_data: bytes | None) -> Child:
        if stdin_data is None:
            return self.children.spawn(argv, collect_output=True)
        read_fd, write_fd = os.pipe()
        try:
            os.write(write_fd, stdin_data)
            os.close(write_fd)
            return self.children.spawn(argv, stdin=read_fd, collect_output=True)
        finally:
            os.close(read_fd)


def to_fencer_device(device: FenceDevice) -> Device:
    """Convert a configured device to the fencer's message type."""
    options = dict(device.options)
    if device.kind is FenceKind.SNMP:
        model = PDU_MODELS[options.pop("model", "apc")]
        outlet = options.pop("outlet")
        options |= {
            "status": model.status.format(outlet=outlet),
            "control": model.control.format(outlet=outlet),
            "is_off": str(model.is_off),
            "turn_off": str(model.turn_off),
            "turn_on": str(model.turn_on),
        }
    return Device(device.kind.value, device.target, tuple(options.items()), device.secrets)


def _agent_input(device: FenceDevice, operation: FenceOperation) -> bytes:
    """The options of an agent. Raises HostError if a secret cannot be read."""
    lines = [f"action={operation.action.value}", *(f"{name}={value}" for name, value in device.options)]
    if _TARGET_OPTIONS.isdisjoint(dict(device.options)):
        # The address, not the name: fencing must not need a name server.
        lines.append(f"nodename={operation.address}")
    for name, path in device.secrets:
        try:
            secret = read_secret(Path(path), f"its {name}").decode()
        except ConfigError as error:
            raise HostError(str(error)) from None
        except UnicodeError:
            raise HostError(f"cannot read its {name} from '{path}': it is not UTF-8") from None
        lines.append(f"{name}={secret}")
    stdin_data = "".join(f"{line}\n" for line in lines).encode()
    if len(stdin_data) > _STDIN_BYTES_MAX:
        raise HostError(
            f"cannot start '{device.target}': its options are longer than {_STDIN_BYTES_MAX} bytes"
        )
    return stdin_data


def _without_secrets(output: bytes, device: FenceDevice, stdin_data: bytes) -> bytes:
    """An agent that fails may quote its options. Its last line goes to the log and the status."""
    names = {name.encode() for name, _path in device.secrets}
    for line in stdin_data.splitlines():
        name, _equals, value = line.partition(b"=")
        if name in names and value:
            output = output.replace(value, b"(masked)")
    return output


def _agent_path(name: str) -> str:
    path = f"{_AGENT_DIRECTORY}/{name}"
    return path if not name.startswith("/") and os.access(path, os.X_OK) else name


def _reply_from_exit(result: ChildExit, action: FenceAction) -> FenceReply:
    if action is not FenceAction.STATUS:
        if not result.is_success:
            return _error_reply(result)
        return FenceReply(0, state=action.value, has_switched=bool(_HAS_CUT_POWER.search(result.output)))
    if result.status == _STATUS_OFF and not result.timed_out:
        return FenceReply(0, state="off")
    if not result.is_success:
        return _error_reply(result)
    last = _last_line(result).lower().split()
    return FenceReply(0, state="off" if last[-1:] == ["off"] else "on")


def _error_reply(result: ChildExit) -> FenceReply:
    line = _last_line(result)
    return FenceReply(0, error=f"{result}{f': {line}' if line else ''}")


def _last_line(result: ChildExit) -> str:
    """Return the last relevant line of output."""
    output = _NOISE.sub("", result.output.decode(errors="replace")).strip()
    return output.splitlines()[-1].strip() if output else ""


async def _terminate(child: Child) -> None:
    try:
        await child.terminate()
    except HostError:
        # `FenceDevices.execute` waits for the same process, and reports the error.
        pass

# SPDX-License-Identifier: GPL-3.0-or-later
"""Operates one fence device, through the fencer process, a fence agent or the administrator's command.

Agents and commands run without a shell. A command gets `ACTION PNN ADDRESS` as arguments. An agent gets
`name=value` lines on standard input. The exit status is the result: for `off` and `on`, 0 confirms that the
node is in that state. For `status`, 0 means on and 2 means off.

Source: FenceAgentAPI.md of the project ClusterLabs/fence-agents.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from ctdbpy.config.parsing.files import read_secret
from ctdbpy.config.schema.fence_devices import SWITCH_MODELS, FenceDevice, Kind
from ctdbpy.daemon.fencing.disk_heartbeat import DiskHeartbeat
from ctdbpy.daemon.fencing.fencer import Fencer
from ctdbpy.daemon.fencing.storage import Storage
from ctdbpy.daemon.helpers.fencer.ipc import Answer, Deed, Device
from ctdbpy.errors import ConfigError, HostError
from ctdbpy.host.process.children import Child, Children, Exit, split_command

_STATUS_OFF: Final = 2
#: The capacity of a pipe: a longer write would block.
_STDIN_BYTES_MAX: Final = 64 * 1024
#: Where Debian has the agents; the service manager's PATH may lack it.
_AGENTS: Final = "/usr/sbin"
#: Options that name an agent's target. Some agents would let `nodename` override the others.
_NAMES_MACHINE: Final = frozenset({"nodename", "plug", "port"})
#: Irrelevant output: a Python warning with its source line, and the usage hint.
_NOISE: Final = re.compile(r"^\S+:\d+: \w*Warning: .*(\n  .*)?|^.*Please use '-h' for usage", re.MULTILINE)
_ACTION: Final = re.compile(rb'<action\s+name="([\w-]+)"')


@dataclass(slots=True)
class Use:
    """One action on the fence devices of a node. It can be cancelled."""

    pnn: int
    address: str
    deed: Deed
    storage_addresses: tuple[str, ...] = ()
    is_given_up: bool = False
    _enders: list[Callable[[], object]] = field(default_factory=list)

    def give_up(self) -> None:
        """Cancel the operation. A device may still execute a request that it has received."""
        self.is_given_up = True
        for end in self._enders:
            end()

    def when_given_up(self, end: Callable[[], object]) -> None:
        """Call `callback` when the operation is cancelled."""
        self._enders.append(end)
        if self.is_given_up:
            end()


class FenceDevices:
    """Executes operations on fence devices of any kind."""

    def __init__(
        self,
        children: Children,
        fencer: Fencer,
        disk: DiskHeartbeat | None,
        spawn: Callable[[str, Coroutine[Any, Any, None]], object],
        storage: Storage | None = None,
    ) -> None:
        self._storage = storage
        self._children = children
        self._fencer = fencer
        self._disk = disk
        self._spawn = spawn

    def prepare(self, devices: Iterable[FenceDevice]) -> None:
        """Have the fencer process ready for these devices."""
        self._fencer.use(list(dict.fromkeys(built_in(each) for each in devices if each.kind.is_built_in)))

    async def use(self, device: FenceDevice, use: Use) -> Answer:
        """Execute the operation on one device, and wait for the result."""
        try:
            if device.kind is Kind.DISK:
                return await self._by_disk(device, use)
            if device.kind is Kind.STORAGE:
                return await self._by_storage(use)
            if device.kind.is_built_in:
                return await self._built_in(device, use)
            if device.kind is Kind.AGENT:
                return await self._by_agent(device, use)
            return await self._by_command(device, use)
        except HostError as error:
            return Answer(0, error=str(error))

    async def _by_disk(self, device: FenceDevice, use: Use) -> Answer:
        assert self._disk is not None, "only the daemon has a disk heartbeat"
        return await self._disk.order(use.pnn, use.deed, float(device.timeout_s), use.when_given_up)

    async def _by_storage(self, use: Use) -> Answer:
        storage = self._storage
        assert storage is not None, "only the daemon has a storage driver"
        if use.deed is Deed.STATUS:
            error = await storage.check()
            return Answer(0, state="" if error else "ready", error=error)
        use.when_given_up(lambda: storage.stop(f"the fencing of node {use.pnn} was cancelled"))
        return Answer(0, error=await storage.fence(use.pnn, use.address, use.storage_addresses))

    async def _built_in(self, device: FenceDevice, use: Use) -> Answer:
        limit_s = float(device.timeout_s)
        return await self._fencer.order(built_in(device), use.deed, limit_s, use.when_given_up)

    async def _by_agent(self, device: FenceDevice, use: Use) -> Answer:
        if use.deed is Deed.STATUS and device.why_unsupported:
            return Answer(0, error=device.why_unsupported)
        argv = [_agent_path(device.target)]
        ended = await self._run(device, use, argv, await asyncio.to_thread(_agent_input, device, use))
        answer = _answer(ended, use.deed)
        if answer.error and use.deed is Deed.STATUS and not ended.timed_out:
            actions = _ACTION.findall((await self._run(device, use, argv, b"action=metadata\n")).output)
            if b"off" in actions and b"status" not in actions:
                # This agent has no status action, like fence_kdump.
                return Answer(0)
        return answer

    async def _by_command(self, device: FenceDevice, use: Use) -> Answer:
        argv = split_command(device.target)
        if use.deed is Deed.STATUS and dict(device.options).get("status") != "yes":
            # An older script may ignore its first argument, and power the node off.
            _check_program(argv[0])
            return Answer(0)
        argv += [use.deed.value, str(use.pnn), use.address]
        return _answer(await self._run(device, use, argv, None), use.deed)

    async def _run(self, device: FenceDevice, use: Use, argv: list[str], words: bytes | None) -> Exit:
        child = self._start(argv, words)
        use.when_given_up(lambda: self._spawn(f"end the fencing of node {use.pnn}", _end(child)))
        return await child.finish(float(device.timeout_s))

    def _start(self, argv: list[str], words: bytes | None) -> Child:
        if words is None:
            return self._children.spawn(argv, collect_output=True)
        reads, writes = os.pipe()
        try:
            os.write(writes, words)
            os.close(writes)
            return self._children.spawn(argv, stdin=reads, collect_output=True)
        finally:
            os.close(reads)


def built_in(device: FenceDevice) -> Device:
    """Convert a configured device to the fencer's message type."""
    options = dict(device.options)
    if device.kind is Kind.SNMP:
        model = SWITCH_MODELS[options.pop("model", "apc")]
        outlet = options.pop("outlet")
        options |= {
            "status": model.status.format(outlet=outlet),
            "control": model.control.format(outlet=outlet),
            "is_off": str(model.is_off),
            "turn_off": str(model.turn_off),
            "turn_on": str(model.turn_on),
        }
    return Device(device.kind.value, device.target, tuple(options.items()), device.secrets)


def _agent_input(device: FenceDevice, use: Use) -> bytes:
    """The options of an agent. Raises HostError if a secret cannot be read."""
    lines = [f"action={use.deed.value}", *(f"{name}={value}" for name, value in device.options)]
    if _NAMES_MACHINE.isdisjoint(dict(device.options)):
        # The address, not the name: fencing must not need a name server.
        lines.append(f"nodename={use.address}")
    for name, path in device.secrets:
        try:
            secret = read_secret(Path(path), f"its {name}").decode()
        except ConfigError as error:
            raise HostError(str(error)) from None
        except UnicodeError:
            raise HostError(f"cannot read its {name} from '{path}': it is not UTF-8") from None
        lines.append(f"{name}={secret}")
    words = "".join(f"{line}\n" for line in lines).encode()
    if len(words) > _STDIN_BYTES_MAX:
        raise HostError(
            f"cannot start '{device.target}': its options are longer than {_STDIN_BYTES_MAX} bytes"
        )
    return words


def _agent_path(name: str) -> str:
    path = f"{_AGENTS}/{name}"
    return path if not name.startswith("/") and os.access(path, os.X_OK) else name


def _check_program(path: str) -> None:
    if not os.access(path, os.X_OK):
        raise HostError(f"cannot start '{path}': there is no such program, or it is not executable")


def _answer(ended: Exit, deed: Deed) -> Answer:
    if deed is not Deed.STATUS:
        return Answer(0, state=deed.value) if ended.is_success else _failed(ended)
    if ended.status == _STATUS_OFF and not ended.timed_out:
        return Answer(0, state="off")
    if not ended.is_success:
        return _failed(ended)
    last = _last_line(ended).lower().split()
    return Answer(0, state="off" if last[-1:] == ["off"] else "on")


def _failed(ended: Exit) -> Answer:
    line = _last_line(ended)
    return Answer(0, error=f"{ended}{f': {line}' if line else ''}")


def _last_line(ended: Exit) -> str:
    """Return the last relevant line of output."""
    said = _NOISE.sub("", ended.output.decode(errors="replace")).strip()
    return said.splitlines()[-1].strip() if said else ""


async def _end(child: Child) -> None:
    try:
        await child.end()
    except HostError:
        # `FenceDevices.execute` waits for the same process, and reports the error.
        pass

# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads the fence devices of a node from cluster.yaml."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Final

from ctdbpy.config.parsing.addresses import parse_address, why_not_an_address
from ctdbpy.config.parsing.quantities import parse_bool, parse_quantity
from ctdbpy.config.parsing.values import InvalidValue
from ctdbpy.config.schema.fence_devices import (
    PDU_MODELS,
    SINGLE_HOST_AGENTS,
    FenceDevice,
    FenceKind,
    FenceLevels,
)
from ctdbpy.config.yaml.parser import Mapping, Sequence, Tree, parse_yaml
from ctdbpy.config.yaml.tree_reader import TreeReader
from ctdbpy.errors import ConfigError

_COMMON_KEYS: Final = ("delay", "timeout", "trust status")
#: The other keys of each kind. A key that ends in " file" names a file with a secret.
_KEYS: Final = {
    FenceKind.IPMI: ("username", "password file", "key file", "privilege", "port"),
    FenceKind.SNMP: ("outlet", "community file", "model", "port"),
    FenceKind.AGENT: ("options", "secrets"),
    FenceKind.COMMAND: ("status",),
    FenceKind.DISK: (),
}
_REQUIRED_KEYS: Final = {
    FenceKind.IPMI: ("username", "password file"),
    FenceKind.SNMP: ("outlet", "community file"),
}
_FILE: Final = " file"
_AGENT: Final = re.compile(r"(/[^\s]*/)?fence_\w+")
#: This agent waits for an answer at a terminal, and then for a daemon of another cluster manager.
_MANUAL_AGENT: Final = "fence_ack_manual"
_SECRET: Final = re.compile(r"(passw|pwd|community|token|secret)(?!.*_(script|file)$)", re.I)
_DELAY_S_MAX: Final = 300
_TIMEOUT_S_MAX: Final = 3600
#: A BMC accepts user names of up to 16 bytes, and passwords of up to 20.
_USERNAME_MAX: Final = 16


def read_levels(items: Iterable[str], source: str) -> FenceLevels:
    """Parse the items of a list `fence`, each from a text of its own. Raises ConfigError."""
    problems: list[tuple[int, str]] = []
    levels = FenceReader(problems).levels(Sequence(1, tuple(parse_yaml(each, source) for each in items)))
    if problems:
        raise ConfigError(f"cannot use {source}: " + "\n".join(text for _line, text in problems))
    return levels


class FenceReader(TreeReader):
    """Reads the value of `fence`: a list of devices, or of lists whose devices are used together."""

    def levels(self, tree: Tree | None) -> FenceLevels:
        """The devices by level. Invalid ones are reported and skipped."""
        found = []
        for item in self._items(tree, "fence", "a list of devices"):
            parts = item.items if isinstance(item, Sequence) else (item,)
            level = tuple(device for part in parts if (device := self._device(part)) is not None)
            if level:
                found.append(level)
        return tuple(found)

    def _device(self, tree: Tree) -> FenceDevice | None:
        if not isinstance(tree, Mapping):
            self._add_error(tree.line, "a fence device needs names with values, such as '- ipmi: 10.0.9.1'")
            return None
        names = [key.text for key, _value in tree]
        kinds = [kind for kind in _KEYS if kind.value in names]
        if len(kinds) != 1:
            known = ", ".join(kind.value for kind in _KEYS)
            self._add_error(tree.line, f"a fence device has exactly one of the keys {known}")
            return None
        (kind,) = kinds
        before = len(self._problems)
        fields = self._fields(
            tree, f"a fence device '{kind.value}'", (kind.value, *_KEYS[kind], *_COMMON_KEYS)
        )
        target = self._text(fields[kind.value], kind.value)
        if target is not None and (problem := _target_problem(kind, target)):
            self._add_error(fields[kind.value].line, f"{kind.value}: '{target}' is not valid: {problem}")
        for name in _REQUIRED_KEYS.get(kind, ()):
            if name not in fields:
                self._add_error(tree.line, f"the fence device '{kind.value}' needs '{name}'")
        options, secrets = self._agent(fields) if kind is FenceKind.AGENT else self._built_in(kind, fields)
        device = FenceDevice(
            kind=kind,
            target=target or "",
            options=tuple(options),
            secrets=tuple(secrets),
            delay_s=self._seconds(fields, "delay", 0, 0, _DELAY_S_MAX),
            timeout_s=self._seconds(fields, "timeout", kind.timeout_s, 1, _TIMEOUT_S_MAX),
            has_timeout="timeout" in fields,
            line=tree.line,
            trust_status=self._trust_status(fields),
        )
        if device.trust_status and (problem := _trust_problem(device)):
            self._add_error(fields["trust status"].line, f"'trust status' cannot be 'yes': {problem}")
        return device if len(self._problems) == before else None

    def _built_in(
        self, kind: FenceKind, fields: dict[str, Tree]
    ) -> tuple[list[tuple[str, str]], list[tuple[str, str]]]:
        options: list[tuple[str, str]] = []
        secrets: list[tuple[str, str]] = []
        for name in _KEYS[kind]:
            text = self._text(fields.get(name), name)
            if text is None:
                continue
            if name.endswith(_FILE):
                secrets.append((name.removesuffix(_FILE), self._path(fields[name], name, text)))
                continue
            try:
                options.append((name, _CHECKS[name](text)))
            except InvalidValue as error:
                self._add_error(fields[name].line, f"'{name}': '{text}' is not valid: {error}")
        return options, secrets

    def _agent(self, fields: dict[str, Tree]) -> tuple[list[tuple[str, str]], list[tuple[str, str]]]:
        options: list[tuple[str, str]] = []
        for key, value in self._pairs(fields.get("options"), "options"):
            text = self._text(value, key.text)
            if key.text == "action":
                self._add_error(key.line, f"the daemon sets the option '{key.text}' itself; remove it")
            elif _SECRET.search(key.text):
                self._add_error(
                    key.line,
                    f"'{key.text}' is a secret: write it into a file that only root can read, and name the "
                    f"file: 'secrets: {{{key.text}: /etc/ctdbpy/secrets/NAME}}'",
                )
            elif text is not None:
                options.append((key.text, text))
        return options, list(self._secret_files(fields.get("secrets")))

    def _secret_files(self, tree: Tree | None) -> Iterator[tuple[str, str]]:
        for key, value in self._pairs(tree, "secrets"):
            if (text := self._text(value, key.text)) is not None:
                yield key.text, self._path(value, key.text, text)

    def _path(self, tree: Tree, name: str, text: str) -> str:
        if not text.startswith("/"):
            self._add_error(tree.line, f"'{name}': write the full path of a file that contains the secret")
        return text

    def _trust_status(self, fields: dict[str, Tree]) -> bool | None:
        text = self._text(fields.get("trust status"), "trust status")
        try:
            return None if text is None else parse_bool(text)
        except InvalidValue as error:
            self._add_error(fields["trust status"].line, f"'trust status': '{text}' is not valid: {error}")
            return None

    def _seconds(self, fields: dict[str, Tree], name: str, default: int, minimum: int, maximum: int) -> int:
        text = self._text(fields.get(name), name)
        if text is None:
            return default
        try:
            seconds = parse_quantity(text, "s")
            if not minimum <= seconds <= maximum:
                raise InvalidValue(f"write a time from {minimum} to {maximum} s")
        except InvalidValue as error:
            self._add_error(fields[name].line, f"'{name}': '{text}' is not valid: {error}")
            return default
        return seconds


def _target_problem(kind: FenceKind, text: str) -> str:
    match kind:
        case FenceKind.IPMI | FenceKind.SNMP:
            if parse_address(text) is None:
                # A host name would need a name server while nodes are lost.
                return why_not_an_address(text)
        case FenceKind.AGENT:
            if _AGENT.fullmatch(text) is None:
                return "write the name of a fence agent, such as fence_virsh"
            if text.endswith(_MANUAL_AGENT):
                return "it only asks a person; leave it out, and run 'ctdbctl node confirm-off NODE' instead"
        case FenceKind.DISK:
            with suppress(InvalidValue):
                if parse_bool(text):
                    return ""
            return "write 'disk: yes', or leave the device out; the setting 'disk heartbeat' names the disk"
        case FenceKind.STORAGE | FenceKind.DLM:
            raise AssertionError("it has no key")
        case FenceKind.COMMAND:
            if not text.startswith("/") or len(text.split()) > 1:
                return "write the full path of a program, without arguments"
    return ""


def _trust_problem(device: FenceDevice) -> str:
    if device.agent in SINGLE_HOST_AGENTS:
        return f"{device.agent} asks one hypervisor host, which also says 'off' after a live migration"
    if device.kind is FenceKind.DISK:
        return "the shared disk knows nothing of a node's power"
    return (
        "the command has 'status: no'"
        if ("status", "no") in device.options and device.kind is FenceKind.COMMAND
        else ""
    )


def _port(text: str) -> str:
    if not text.isdecimal() or not 0 < int(text) < 65536:
        raise InvalidValue("write a port from 1 to 65535")
    return text


def _outlet(text: str) -> str:
    if re.fullmatch(r"[0-9]{1,5}(\.[0-9]{1,5})*", text) is None:
        raise InvalidValue("write the number of an outlet")
    return text


def _one_of(*known: str) -> Callable[[str], str]:
    def check(text: str) -> str:
        if text.lower() not in known:
            raise InvalidValue(f"write one of {', '.join(known)}")
        return text.lower()

    return check


def _username(text: str) -> str:
    if len(text.encode()) > _USERNAME_MAX:
        raise InvalidValue(f"controllers accept names of up to {_USERNAME_MAX} letters")
    return text


_CHECKS: Final[dict[str, Callable[[str], str]]] = {
    "username": _username,
    "privilege": _one_of("operator", "administrator"),
    "port": _port,
    "outlet": _outlet,
    "model": _one_of(*PDU_MODELS),
    "status": lambda text: "yes" if parse_bool(text) else "no",
}

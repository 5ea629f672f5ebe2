# SPDX-License-Identifier: GPL-3.0-or-later
"""Writes a cluster file as YAML."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Any, Final

import yaml

from ctdbpy.config.schema.cluster_file import (
    ClusterAddress,
    ClusterFile,
    ClusterNode,
    RawSetting,
    ScriptOption,
)
from ctdbpy.config.schema.fence_devices import FenceDevice, FenceKind
from ctdbpy.config.yaml.reader import TOP_LEVEL_SETTINGS

_PLAIN: Final = re.compile(r"[A-Za-z0-9/][A-Za-z0-9_/.+@%-]*(?: [A-Za-z0-9_/.+@%-]+)*")
#: Plain words that YAML reads as null.
_NULL_WORDS: Final = frozenset({"null", "Null", "NULL"})

HEADING: Final = (
    "# Configuration of the whole cluster, the same on every node. `ctdbctl config check` finds errors,",
    "# `ctdbctl config apply` copies the file to all nodes. Its format: docs/reference/configuration.md.",
)


def format_cluster(file: ClusterFile) -> str:
    """The YAML text. Parsing it gives `file` again."""
    return "\n".join((*HEADING, *_lines(file))) + "\n"


def format_node(node: ClusterNode) -> list[str]:
    """The lines of an item of `nodes`, without its dash and indentation."""
    return [line[4:] for line in _node(node)]


def format_address(address: ClusterAddress, at_site: frozenset[int]) -> list[str]:
    """The same for an item of `addresses`. at_site: the nodes at its site."""
    return [line[4:] for line in _address(address, at_site)]


def cluster_data(file: ClusterFile) -> dict[str, Any]:
    """The same as a tree, as other programs read the YAML: numbers are numbers."""
    data: dict[str, Any] = yaml.safe_load(format_cluster(file))
    return data


def _lines(file: ClusterFile) -> Iterator[str]:
    yield "nodes:"
    for node in file.nodes:
        yield from _node(node)
    top = {(section, option): name for name, (section, option) in TOP_LEVEL_SETTINGS.items()}
    at_top = [setting for setting in file.settings if (setting.section, setting.option) in top]
    if at_top:
        yield ""
        yield from (f"{top[each.section, each.option]}: {quoted(each.text)}" for each in at_top)
    if file.main_site:
        yield from ("", f"main site: {quoted(file.main_site)}")
    if file.addresses:
        yield from ("", "addresses:")
        for address in file.addresses:
            yield from _address(address, file.at_site(address.site))
    settings = [setting for setting in file.settings if (setting.section, setting.option) not in top]
    if settings := [setting for setting in settings if setting.option not in file.optional]:
        yield from ("", "settings:", *_settings(settings, "  "))
    if tunables := [each for each in file.tunables if each[0] not in file.optional]:
        yield from ("", "tunables:", *_tunables(tunables, "  "))
    if file.services:
        yield from ("", "services:", *_services(file.services))
    if file.optional or file.ignored:
        yield from ("", "optional:", *_optional(file))


def _node(node: ClusterNode) -> Iterator[str]:
    yield f"  - number: {node.number}"
    if node.name:
        yield f"    name: {quoted(node.name)}"
    yield "    deleted: true" if node.deleted else f"    address: {quoted(node.address)}"
    if node.site:
        yield f"    site: {quoted(node.site)}"
    if node.fences:
        yield "    fence:"
        yield from (f"      - {_level(level)}" for level in node.fences)
    if node.settings:
        yield from ("    settings:", *_settings(node.settings, "      "))
    if node.tunables:
        yield from ("    tunables:", *_tunables(node.tunables, "      "))


def _level(level: tuple[FenceDevice, ...]) -> str:
    devices = ", ".join(f"{{{', '.join(_device(device))}}}" for device in level)
    return devices if len(level) == 1 else f"[{devices}]"


def _device(device: FenceDevice) -> Iterator[str]:
    yield f"{device.kind.value}: {quoted(device.target)}"
    if device.kind is FenceKind.AGENT:
        for name, pairs in (("options", device.options), ("secrets", device.secrets)):
            if pairs:
                yield f"{name}: {{{', '.join(f'{quoted(key)}: {quoted(text)}' for key, text in pairs)}}}"
    else:
        yield from (f"{name}: {quoted(text)}" for name, text in device.options)
        yield from (f"{name} file: {quoted(path)}" for name, path in device.secrets)
    if device.trust_status is not None:
        yield f"trust status: {'yes' if device.trust_status else 'no'}"
    if device.delay_s:
        yield f"delay: {device.delay_s}"
    if device.has_timeout or device.timeout_s != device.kind.timeout_s:
        yield f"timeout: {device.timeout_s}"


def _address(address: ClusterAddress, at_site: frozenset[int]) -> Iterator[str]:
    yield f"  - address: {quoted(f'{address.address}/{address.prefix}')}"
    yield f"    interfaces: [{', '.join(map(quoted, address.interfaces))}]"
    if address.site:
        yield f"    site: {quoted(address.site)}"
    if address.nodes is not None and not (address.site and address.nodes == at_site):
        yield f"    nodes: [{', '.join(map(str, sorted(address.nodes)))}]"
    if address.home is not None:
        yield f"    home: {address.home}"


def _settings(settings: Iterable[RawSetting], indent: str) -> Iterator[str]:
    by_section = sorted(settings, key=lambda each: each.section)
    for section, rows in groupby(by_section, key=lambda each: each.section):
        yield f"{indent}{section}:"
        yield from (f"{indent}  {each.option}: {quoted(each.text)}" for each in rows)


def _tunables(tunables: Iterable[tuple[str, int]], indent: str) -> Iterator[str]:
    yield from (f"{indent}{name}: {number}" for name, number in tunables)


def _services(options: Iterable[ScriptOption]) -> Iterator[str]:
    by_script: dict[str, list[ScriptOption]] = {}
    for option in options:
        by_script.setdefault(option.script, []).append(option)
    for script, of_script in by_script.items():
        yield f"  {script}:"
        # Always quoted: other YAML parsers would read a plain `yes` as a boolean.
        yield from (f"    {each.name}: {json.dumps(each.value, ensure_ascii=False)}" for each in of_script)


def _optional(file: ClusterFile) -> Iterator[str]:
    values = {each.keys: each.value for each in file.ignored}
    for setting in file.settings:
        if setting.option in file.optional:
            values["settings", setting.section, setting.option] = quoted(setting.text)
    for name, number in file.tunables:
        if name in file.optional:
            values["tunables", name] = str(number)
    written: set[tuple[str, ...]] = set()
    for keys, value in sorted(values.items()):
        for depth, heading in enumerate(keys[:-1], 1):
            if keys[:depth] not in written:
                written.add(keys[:depth])
                yield f"{'  ' * depth}{heading}:"
        yield f"{'  ' * len(keys)}{quoted(keys[-1])}: {value}"


def quoted(text: str) -> str:
    """A value as YAML: in quotes, unless it means the same without them."""
    if _PLAIN.fullmatch(text) and text not in _NULL_WORDS:
        return text
    return json.dumps(text, ensure_ascii=False)

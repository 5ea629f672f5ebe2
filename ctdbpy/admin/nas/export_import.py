# SPDX-License-Identifier: GPL-3.0-or-later
"""Turns the /etc/exports of another server into new exports, for either NFS server."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

from ctdbpy.admin.nas.file import NasFile, require_small
from ctdbpy.errors import InvalidArgument
from ctdbpy.services.facts.directories import normalize
from ctdbpy.services.nas.entries import Export
from ctdbpy.services.nfs.client_rules import Rule, lift_sec, normalize_clients
from ctdbpy.services.nfs.servers import exports_file

#: The cluster decides these itself. Without them, clients find the same files with the same rights.
_REPLACED: Final = ("async", "fsid", "mountpoint", "no_wdelay", "subtree_check")


def parse(text: str, source: str) -> tuple[NasFile, list[str]]:
    """The exports, and the options that are left out. Raises InvalidArgument with the line and the cause."""
    require_small(len(text), source)
    file, left_out = NasFile(source), set[str]()
    clients: dict[str, list[Rule]] = {}
    for line in exports_file.lines(text.removeprefix("\ufeff")):
        with _blaming(f"{source}:{line.number}"):
            path, rules = normalize(line.path), line.rules()
            clients.setdefault(path, []).extend(map(_for_new_export, rules))
            if len(clients) > (limit := Export.LIMIT):
                raise InvalidArgument(f"the most is {limit} exports")
        left_out.update(*(each.further for each in rules))
        file.lines.setdefault(Export.key_for(path), line.number)
    if not clients:
        raise InvalidArgument(f"cannot adopt '{source}': it has no export")
    for key, (path, given) in zip(file.lines, clients.items(), strict=True):
        with _blaming(file.place(key)):
            sec, rules = lift_sec(given)
            file.values[key] = Export(path, normalize_clients(map(str, rules)), privileged_port=True, sec=sec)
    return file, sorted(left_out)


def _for_new_export(rule: Rule) -> Rule:
    if rule.further.get("fsid") == "0":
        raise InvalidArgument("a new export cannot have 'fsid=0': NFSv4 clients mount it by its whole path")
    if names := [name for name in rule.further if name not in _REPLACED]:
        raise InvalidArgument(f"a new export cannot have the option {names[0]!r}")
    return replace(rule, further={})


@contextmanager
def _blaming(place: str) -> Iterator[None]:
    try:
        yield
    except InvalidArgument as error:
        raise InvalidArgument(f"cannot adopt '{place}', nothing was changed: {error}") from None

# SPDX-License-Identifier: GPL-3.0-or-later
"""Declared iSCSI targets and LUNs. The supervisor needs them without the parser, `iscsi_targets`."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class Lun:
    """A disk: a file on the cluster file system. `identifier` is its NAA name, 32 hexadecimal digits."""

    number: int
    file: str
    write_cache: bool
    read_only: bool
    sparse: bool
    serial: str
    identifier: str


@dataclass(frozen=True, slots=True)
class Target:
    """A target at one public address, to which initiators log in. Without a user, `password` is ""."""

    name: str
    number: int
    address: str
    initiators: tuple[str, ...]
    user: str
    password: str
    luns: tuple[Lun, ...]


@dataclass(frozen=True, slots=True)
class IscsiConfig:
    """All targets of the cluster."""

    targets: tuple[Target, ...] = ()

    def by_address(self) -> dict[str, tuple[Target, ...]]:
        """By address, the targets that it serves."""
        found: dict[str, tuple[Target, ...]] = {}
        for target in self.targets:
            found[target.address] = (*found.get(target.address, ()), target)
        return found

    def to_json(self) -> str:
        """The JSON text for the process that controls tgtd."""
        return json.dumps([asdict(target) for target in self.targets], indent=1)

    @classmethod
    def from_json(cls, text: str) -> IscsiConfig:
        """Parse the output of `to_json`."""
        return cls(tuple(_target(fields) for fields in json.loads(text)))


def _target(fields: dict[str, Any]) -> Target:
    luns = tuple(Lun(**lun) for lun in fields["luns"])
    return Target(**{**fields, "initiators": tuple(fields["initiators"]), "luns": luns})

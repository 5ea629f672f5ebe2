# SPDX-License-Identifier: GPL-3.0-or-later
"""An iSCSI target as a value of the document, and in the format of iscsi.yaml."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final, Self

from ctdbpy.config.parsing.addresses import parse_address
from ctdbpy.errors import InvalidArgument
from ctdbpy.nas.core.needs import Needs
from ctdbpy.nas.core.value import ISCSI, Fields, Value, changed_fields, known_fields
from ctdbpy.servers.facts.directories import normalize

#: The size of a LUN is a multiple of this.
BLOCK_BYTES: Final = 512


@dataclass(frozen=True, slots=True)
class Lun:
    """A disk of a target.

    size: in bytes. The file is created with it, and grows if it is raised. The rest is as in iscsi.yaml.
    """

    number: int
    file: str
    size: int = 0
    read_only: bool = False
    write_cache: bool = False
    sparse: bool = False
    serial: str = ""
    identifier: str = ""

    @property
    def directory(self) -> str:
        """Where its file lies."""
        return self.file.rpartition("/")[0] or "/"


@dataclass(frozen=True, slots=True)
class Target(Value):
    """An iSCSI target, as in iscsi.yaml."""

    KIND = "target"
    LIMIT = 250
    IS_LISTED = True
    IS_SERVED = True
    script = ISCSI

    name: str
    address: str
    initiators: list[str]
    luns: list[Lun]
    user: str = ""
    password_file: str = ""
    reservations: str = ""

    @classmethod
    def from_fields(cls, stored: Fields) -> Self:
        luns = [Lun(**known_fields(Lun, each)) for each in stored["luns"]]
        return cls(**known_fields(cls, {**stored, "luns": luns}))

    def to_fields(self) -> Fields:
        return changed_fields(self) | {"luns": list(map(changed_fields, self.luns))}

    @property
    def identity(self) -> str:
        return self.name

    @property
    def paths(self) -> list[str]:
        return [lun.file for lun in self.luns]

    def __str__(self) -> str:
        return f"the target {self.name!r}"

    def lun(self, number: int) -> Lun | None:
        """Its LUN with this number."""
        return next((lun for lun in self.luns if lun.number == number), None)

    def new_luns(self, old: Target | None) -> list[Lun]:
        """Its LUNs whose files `old` does not have."""
        return [lun for lun in self.luns if old is None or lun.file not in old.paths]

    def identifier_of(self, lun: Lun) -> str:
        """The identifier with which it serves a LUN."""
        from ctdbpy.config.services import iscsi_targets

        return lun.identifier or iscsi_targets.identifier_of(self.name, lun.number)

    def with_size(self, number: int, size: int) -> Target:
        """What to ask for to resize one LUN. The plan leaves a LUN without a size as it is."""
        luns = []
        for lun in self.luns:
            luns.append(replace(lun, size=size if lun.number == number else 0))
        return replace(self, luns=luns)

    def with_luns_of(self, old: Target, used_files: Collection[str]) -> Target:
        """The target with the LUNs of `old`, too, unless their numbers or files have a new use."""
        kept = [lun for lun in old.luns if not self.lun(lun.number) and lun.file not in used_files]
        return replace(self, luns=sorted([*self.luns, *kept], key=lambda lun: lun.number))

    def needs(self) -> Needs:
        return Needs(
            directories=[lun.directory for lun in self.luns],
            secrets=[self.password_file] if self.password_file else [],
            addresses=[self.address],
        )

    def normalized(self) -> Target:
        luns = [replace(lun, file=normalize(lun.file)) for lun in self.luns]
        luns.sort(key=lambda lun: lun.number)
        return replace(self, address=parse_address(self.address) or self.address, luns=luns)

    def check(self, old: Target | None = None) -> None:
        """Raise InvalidArgument for what iscsi.yaml would not accept. Only a node can read the password."""
        # Imported here, because few commands need the YAML parser.
        from ctdbpy.config.services import iscsi_targets

        problem = iscsi_targets.find_problem(declare([self]), with_passwords=False)
        if problem:
            raise InvalidArgument(f"cannot use {self}: {problem}")
        for lun in self.luns:
            if normalize(lun.file) != lun.file or lun.size % BLOCK_BYTES:
                raise InvalidArgument(f"cannot use {lun.file!r}: give a plain path, and blocks of 512 bytes")

    def completed(self, old: Target | None) -> Target:
        """Keep the size and the identifier of each file, unless nas.yaml gives others."""
        if old is None:
            return self
        by_file = {lun.file: lun for lun in old.luns}
        luns = []
        for lun in self.luns:
            known = by_file.get(lun.file, lun)
            luns.append(
                replace(lun, size=lun.size or known.size, identifier=lun.identifier or known.identifier)
            )
        return replace(self, luns=luns)

    def lost_protection(self, old: Target) -> str:
        if old.user and not self.user:
            return "would need no password"
        return ""

    def with_addresses(self, new: Mapping[str, str]) -> Target:
        return replace(self, address=new.get(self.address, self.address))

    def reopened(self, present: Target | None) -> Target | None:
        """Name each identifier, because the plan would choose those of a new target."""
        return None if present else self.moved(lambda path: path)

    def moved(self, new_path: Callable[[str], str]) -> Target:
        luns = [
            replace(lun, file=new_path(lun.file), identifier=self.identifier_of(lun)) for lun in self.luns
        ]
        return replace(self, luns=luns)


def declare(targets: Iterable[Target]) -> str:
    """The targets in the format of iscsi.yaml. JSON is YAML."""
    declared = []
    for target in targets:
        fields = _spelled(target.to_fields())
        fields["luns"] = list(map(_spelled, fields["luns"]))
        declared.append(fields)
    return json.dumps({"targets": declared}, indent=1, ensure_ascii=False)


def _spelled(stored: Fields) -> Fields:
    """Fields by their names in iscsi.yaml, which takes a LUN's size from its file."""
    return {name.replace("_", " "): item for name, item in stored.items() if name != "size"}

# SPDX-License-Identifier: GPL-3.0-or-later
"""Plans the iSCSI targets of a change: which files to create, and the identity of each LUN.

Initiators recognize a disk by its identity. So a file keeps its own, and no other file ever gets it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace

from ctdbpy.config.schema.storage import CEPHFS
from ctdbpy.errors import ServiceError
from ctdbpy.nas.core import directories
from ctdbpy.nas.core.plan import Plan
from ctdbpy.nas.core.refusal import blaming
from ctdbpy.nas.core.steps import Operation
from ctdbpy.nas.kinds.target.model import BLOCK_BYTES, Lun, Target
from ctdbpy.servers.facts.portals import WILDCARDS, why_port_is_taken


def plan_targets(plan: Plan) -> None:
    """Give each LUN of a change its size and identifier, and plan its file. Raises Refused."""
    targets = plan.wanted(Target)
    if not targets:
        return
    luns = _Luns(plan)
    for key, target in targets.items():
        with blaming(key):
            for lun in target.luns:
                # Only a file that is created or grows needs to write; `_reserve` checks that.
                directories.require_shared(plan, key, lun.directory, is_read_only=True)
            _plan_address(plan, target)
            plan.put(replace(target, luns=[luns.plan(target, each) for each in target.luns]))


def _plan_address(plan: Plan, target: Target) -> None:
    """Raise ServiceError unless a tgtd can listen at the target's address."""
    address = target.address
    refusal = f"cannot use {address!r} for {target}"
    is_public = any(address in check["addresses"] for check in plan.facts.nodes.values())
    of_host = plan.facts.nodes[plan.facts.pnn].get("host_addresses", [])
    if not is_public and address not in of_host:
        what = "a public address, nor one of this host" if of_host else "a public address"
        raise ServiceError(f"{refusal}: it is not {what}; 'ctdbctl ip add' makes a free address a public one")
    reason = why_port_is_taken(address, [each.address for each in _targets_after(plan)])
    if reason:
        raise ServiceError(f"{refusal}: {reason}")
    if address in WILDCARDS:
        family = "IPv6" if ":" in address else "IPv4"
        plan.note(f"initiators log in at any {family} address of this host")
    elif not is_public:
        plan.note(f"this host has to keep the address {address}")


def _targets_after(plan: Plan) -> list[Target]:
    """All targets that the document has after the change."""
    unchanged = [each for each in plan.document.values(Target) if each.key not in plan.changes]
    return [*unchanged, *plan.wanted(Target).values()]


class _Luns:
    """The identifiers and the space that the LUNs of one change compete for."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        #: By file: the LUNs from before the change, each with the identifier that it is served with.
        self._served: dict[str, Lun] = {}
        #: By identifier: the file that has it, or that had it last.
        self._files = dict(plan.document.removed_luns)
        #: The identifiers that are taken after the change.
        self._in_use: set[str] = set()
        #: By mount point.
        self._reserved_bytes: Counter[str] = Counter()

        staying = {file for target in _targets_after(plan) for file in target.paths}
        for target in plan.document.values(Target):
            for lun in target.luns:
                identifier = target.identifier_of(lun)
                self._served[lun.file] = replace(lun, identifier=identifier)
                self._files[identifier] = lun.file
                if lun.file in staying:
                    self._in_use.add(identifier)

    def plan(self, target: Target, lun: Lun) -> Lun:
        """The LUN with its size and identifier. Raises ServiceError."""
        found = self._plan.facts.files.get(lun.file)
        old = self._served.get(lun.file)
        if old is not None:
            # If its file is missing, it stays so: an empty one would look like a disk that has lost its data.
            self._resize(target, lun, old)
            size = old.size
            identifier = old.identifier
        elif found is None and lun.size:
            self._create(target, lun)
            size = lun.size
            identifier = self._new_identifier(target, lun)
        elif found and found.is_plain:
            size = found.size_bytes // BLOCK_BYTES * BLOCK_BYTES
            identifier = self._identifier_of_file(target, lun)
        else:
            raise ServiceError(f"cannot use {lun.file!r}: it is no file; give a size to create one")
        if not lun.identifier and identifier != target.identifier_of(lun):
            lun = replace(lun, identifier=identifier)
        self._in_use.add(target.identifier_of(lun))
        return replace(lun, size=lun.size or size)

    def _create(self, target: Target, lun: Lun) -> None:
        """Plan an empty disk, unless initiators could take it for one that had data."""
        plan = self._plan
        if lun.identifier in self._files:
            other = self._files[lun.identifier]
            raise ServiceError(
                f"cannot create {lun.file!r}: initiators would take the empty disk for {other!r}; "
                "restore the file, or leave out its identifier"
            )
        if self._predecessor(target, lun):
            raise ServiceError(
                f"cannot put an empty disk in the place of LUN {lun.number}: remove that one first"
            )
        self._reserve(lun, lun.size, "create")
        if lun.identifier:
            plan.warn(f"{lun.file!r} is a new and empty disk, with the identifier that was given")
        if plan.facts.directories[lun.directory].permissions is None and lun.directory not in plan.prepared:
            plan.add_step(target, Operation.SET_OWNER, lun.directory, lun.directory, 0, -1)
            plan.prepared.add(lun.directory)
        plan.add_step(target, Operation.CREATE_LUN, lun.file, lun.directory)

    def _resize(self, target: Target, lun: Lun, old: Lun) -> None:
        """Plan that a file grows, if the change asks for that."""
        is_changed = lun.size != old.size
        # `lun grow` may repeat a size that was never that of the file.
        before = self._plan.document.find(target)
        is_repeated = before is not None and target == before.with_size(lun.number, old.size)
        if not lun.size or not (is_changed or is_repeated):
            return
        found = self._plan.facts.files.get(lun.file)
        if found is None or not found.is_plain:
            if is_changed:
                raise ServiceError(f"cannot change the size of {lun.file!r}: there is no such file")
        elif lun.size > found.size_bytes:
            self._reserve(lun, lun.size - found.size_bytes, "grow")
            self._plan.add_step(target, Operation.GROW_LUN, lun.file, lun.directory)
            self._plan.note(f"all sessions at {target.address} log in again")
        elif is_changed and lun.size < found.size_bytes:
            raise ServiceError(
                f"cannot change the size of {lun.file!r}: it has {found.size_bytes} bytes, and never shrinks"
            )

    def _reserve(self, lun: Lun, size_bytes: int, verb: str) -> None:
        """Raise ServiceError unless the file system has this space, beside that of the other new LUNs."""
        directories.require_mounted(self._plan, lun.directory)
        directory = self._plan.facts.directories[lun.directory]
        if directory.is_read_only:
            raise ServiceError(f"cannot {verb} {lun.file!r}: its file system is read-only")
        if lun.sparse:
            return
        # CephFS cannot reserve space, so all its files are sparse.
        if directory.free_bytes is None or directory.kind == CEPHFS:
            self._plan.note(f"the file system cannot reserve the space of {lun.file!r}")
            return
        left_bytes = directory.free_bytes - self._reserved_bytes[directory.mount]
        if size_bytes > left_bytes:
            raise ServiceError(
                f"cannot {verb} {lun.file!r}: its file system has only {left_bytes >> 20} MiB left"
            )
        self._reserved_bytes[directory.mount] += size_bytes

    def _identifier_of_file(self, target: Target, lun: Lun) -> str:
        """The identifier by which initiators may know a file that exists, or else a new one."""
        for identifier in self._earlier_identifiers(target, lun):
            if identifier and identifier not in self._in_use:
                return identifier
        return self._new_identifier(target, lun)

    def _earlier_identifiers(self, target: Target, lun: Lun) -> Iterator[str]:
        """The candidates for that, the most certain first."""
        is_restored = self._plan.document.is_restored
        created_with = self._plan.facts.files[lun.file].identifier
        if is_restored:
            # Another file may have taken this path after the backup.
            yield created_with
        for identifier, file in reversed(self._files.items()):
            if file == lun.file:
                yield identifier
        yield created_with
        # The LUN's file has been moved.
        predecessor = self._predecessor(target, lun)
        if predecessor:
            yield target.identifier_of(predecessor)
        # It comes from iscsi.yaml, or from the dump of an older release.
        by_name = target.identifier_of(lun)
        if by_name in self._files:
            return
        if is_restored and not lun.identifier:
            self._plan.note(
                f"{lun.file!r} gets a new identity, because another disk may have had {by_name} before the "
                "restore; if initiators know this file by it, give it as 'identifier' with 'ctdbctl apply'"
            )
        else:
            yield by_name

    def _predecessor(self, target: Target, lun: Lun) -> Lun | None:
        """The LUN that has this one's number before the change."""
        old = self._plan.document.find(target)
        return old.lun(lun.number) if old else None

    def _new_identifier(self, target: Target, lun: Lun) -> str:
        """An identifier that no earlier disk had, even one with this target and number."""
        return replace(target, name=f"{target.name} {self._plan.facts.seed}").identifier_of(lun)

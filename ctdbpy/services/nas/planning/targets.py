# SPDX-License-Identifier: GPL-3.0-or-later
"""Plans the iSCSI targets of a change: which files to create, and the identity of each LUN.

Initiators recognize a disk by its identity. So a file keeps its own, and no other file ever gets it.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from ctdbpy.config.schema.storage import CEPHFS
from ctdbpy.errors import ServiceError
from ctdbpy.services.iscsi import portal_addresses
from ctdbpy.services.nas import entries
from ctdbpy.services.nas.entries import BLOCK_BYTES, Lun, Target
from ctdbpy.services.nas.planning.plan import Plan, blaming
from ctdbpy.services.nas.steps import Operation


def plan_targets(plan: Plan) -> None:
    """Raises Refused."""
    if not (targets := plan.wanted(Target)):
        return
    luns = _Luns(plan)
    for key, target in targets.items():
        with blaming(key):
            _plan_address(plan, target)
            plan.changes[key] = replace(target, luns=[luns.plan(target, each) for each in target.luns])


def _plan_address(plan: Plan, target: Target) -> None:
    address, nodes = target.address, plan.facts.nodes.values()
    refusal = f"cannot use {address!r} for {target}"
    is_public = any(address in each["addresses"] for each in nodes)
    of_host = plan.facts.nodes[plan.facts.pnn].get("host_addresses", [])
    if not is_public and address not in of_host:
        what = "a public address, nor one of this host" if of_host else "a public address"
        raise ServiceError(f"{refusal}: it is not {what}; 'ctdbctl ip add' makes a free address a public one")
    if reason := portal_addresses.why_port_is_taken(address, (each.address for each in _targets_after(plan))):
        raise ServiceError(f"{refusal}: {reason}")
    if address in portal_addresses.WILDCARDS:
        family = "IPv6" if ":" in address else "IPv4"
        plan.note(f"initiators log in at any {family} address of this host")
    elif not is_public:
        plan.note(f"this host has to keep the address {address}")


def _targets_after(plan: Plan) -> list[Target]:
    """All targets that the document has after the change."""
    after = {entries.key_of(each): each for each in plan.document.values(Target)} | plan.changes
    return [each for each in after.values() if isinstance(each, Target)]


class _Luns:
    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        #: By file: the LUNs from before the change, each with the identifier that it is served with.
        self._served = {
            lun.file: replace(lun, identifier=target.identifier_of(lun))
            for target in plan.document.values(Target)
            for lun in target.luns
        }
        files = {lun.file for each in _targets_after(plan) for lun in each.luns}
        self._in_use = {each.identifier for file, each in self._served.items() if file in files}
        #: By identifier: the file that has it, or that had it last.
        self._files = plan.document.removed_luns | {e.identifier: file for file, e in self._served.items()}
        self._reserved_bytes: Counter[str] = Counter()

    def plan(self, target: Target, lun: Lun) -> Lun:
        found = self._plan.facts.files.get(lun.file)
        if old := self._served.get(lun.file):
            # If its file is missing, it stays so: an empty one would look like a disk that has lost its data.
            # `lun grow` may repeat a size that was never that of the file.
            before = self._plan.document.find(target)
            is_repeated = before is not None and target == before.with_size(lun.number, old.size)
            if lun.size and (lun.size != old.size or is_repeated):
                self._resize(target, lun, is_changed=lun.size != old.size)
            size, identifier = old.size, old.identifier
        elif found is None and lun.size:
            self._create(target, lun)
            size, identifier = lun.size, self._new_identifier(target, lun)
        elif found and found.is_plain:
            size = found.size_bytes // BLOCK_BYTES * BLOCK_BYTES
            identifier = self._earlier_identifier(target, lun) or self._new_identifier(target, lun)
        else:
            raise ServiceError(f"cannot use {lun.file!r}: it is no file; give a size to create one")
        if not lun.identifier and identifier != target.identifier_of(lun):
            lun = replace(lun, identifier=identifier)
        self._in_use.add(target.identifier_of(lun))
        return replace(lun, size=lun.size or size)

    def _create(self, target: Target, lun: Lun) -> None:
        plan, parent = self._plan, entries.directory_of(lun.file)
        directory = plan.facts.directories[parent]
        if other := self._files.get(lun.identifier):
            raise ServiceError(
                f"cannot create {lun.file!r}: initiators would take the empty disk for {other!r}; "
                "restore the file, or leave out its identifier"
            )
        if (old := plan.document.find(target)) and any(each.number == lun.number for each in old.luns):
            raise ServiceError(
                f"cannot put an empty disk in the place of LUN {lun.number}: remove that one first"
            )
        self._reserve(lun, lun.size, "create")
        if lun.identifier:
            plan.warn(f"{lun.file!r} is a new and empty disk, with the identifier that was given")
        if directory.permissions is None and parent not in plan.prepared:
            plan.add_step(target, Operation.SET_OWNER, parent, 0, -1)
        plan.add_step(target, Operation.CREATE_LUN, lun.file)

    def _resize(self, target: Target, lun: Lun, *, is_changed: bool) -> None:
        found = self._plan.facts.files.get(lun.file)
        if found and found.is_plain and lun.size > found.size_bytes:
            self._reserve(lun, lun.size - found.size_bytes, "grow")
            self._plan.add_step(target, Operation.GROW_LUN, lun.file)
            self._plan.note(f"all sessions at {target.address} log in again")
        elif is_changed and not (found and found.is_plain):
            raise ServiceError(f"cannot change the size of {lun.file!r}: there is no such file")
        elif is_changed and found and lun.size < found.size_bytes:
            raise ServiceError(
                f"cannot change the size of {lun.file!r}: it has {found.size_bytes} bytes, and never shrinks"
            )

    def _reserve(self, lun: Lun, size_bytes: int, verb: str) -> None:
        directory = self._plan.facts.directories[entries.directory_of(lun.file)]
        if directory.is_read_only:
            raise ServiceError(f"cannot {verb} {lun.file!r}: its file system is read-only")
        # CephFS cannot reserve space, so all its files are sparse.
        if not lun.sparse and directory.free_bytes is not None and directory.kind != CEPHFS:
            if size_bytes > (left := directory.free_bytes - self._reserved_bytes[directory.mount]):
                raise ServiceError(
                    f"cannot {verb} {lun.file!r}: its file system has only {left >> 20} MiB left"
                )
            self._reserved_bytes[directory.mount] += size_bytes
        elif not lun.sparse:
            self._plan.note(f"the file system cannot reserve the space of {lun.file!r}")

    def _earlier_identifier(self, target: Target, lun: Lun) -> str:
        """The identifier by which initiators may know a file that exists, or ""."""
        old, default = self._plan.document.find(target), target.identifier_of(lun)
        candidates = [
            *(each for each, file in reversed(self._files.items()) if file == lun.file),
            self._plan.facts.files[lun.file].identifier,
            # The LUN's file has been moved.
            *(target.identifier_of(each) for each in (old.luns if old else ()) if each.number == lun.number),
            # It comes from iscsi.yaml, or from the dump of an older release.
            "" if default in self._files else default,
        ]
        return next((each for each in candidates if each and each not in self._in_use), "")

    def _new_identifier(self, target: Target, lun: Lun) -> str:
        return replace(target, name=f"{target.name} {self._plan.facts.seed}").identifier_of(lun)

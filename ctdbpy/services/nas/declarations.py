# SPDX-License-Identifier: GPL-3.0-or-later
"""What the whole document needs of the hosts, for backups, restores, `dump` and `node add`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import fields

from ctdbpy.services.nas import entries, exports, needs, shares, targets
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import Export, Share, Target
from ctdbpy.services.nas.needs import Needs
from ctdbpy.services.nas.run import Run
from ctdbpy.services.runtime import state


def collect(document: Document) -> Needs:
    """The needs of all entries together."""
    found = [
        *map(shares.needs, document.values(Share)),
        *map(exports.needs, document.values(Export)),
        *map(targets.needs, document.values(Target)),
    ]
    return Needs(
        *(sorted({item for each in found for item in getattr(each, field.name)}) for field in fields(Needs))
    )


def write_file(run: Run) -> None:
    """Tell backups and health checks. A secret stays one after its entry is removed, as its file stays."""
    file, found = state.persistent_path(run.event, needs.FILE), collect(run.document)
    old = state.read_dict(file)
    new = {
        "directories": found.directories,
        "files": found.files,
        "quotas": [each.path for each in run.document.values(Share) if each.quota and not each.client],
        "secrets": sorted({*found.secrets, *old.get("secrets", ())}),
    }
    if new != old:
        state.write(file, new)


def replace_addresses(document: Document, new: Mapping[str, str]) -> bool:
    """Give the entries other public addresses. Returns whether any had one of these."""
    if not new.keys() & set(collect(document).addresses):
        return False
    document.amend(
        {entries.key_of(each): targets.with_addresses(each, new) for each in document.values(Target)}
    )
    return True

# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes this node's NFS server serve the document's exports."""

from __future__ import annotations

from ctdbpy.errors import CheckError
from ctdbpy.services.nas import entries
from ctdbpy.services.nas.entries import NFS, Export
from ctdbpy.services.nas.run import Run
from ctdbpy.services.nfs import managed_exports


def follow(run: Run) -> None:
    """Update the running server. Its script does the same at each start and health check."""
    due, gone = run.due(Export), run.gone(Export)
    refused = {}
    if (due or gone) and run.event.is_enabled(NFS) and run.has_started:
        refused = managed_exports.apply.function(run.event)
    for export in (*due, *gone):
        if export.path not in refused:
            run.record(export)
        elif export in due:
            run.refused[entries.key_of(export)] = refused[export.path]
        else:
            raise CheckError(f"cannot remove {export}: {refused[export.path]}")

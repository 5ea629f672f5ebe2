# SPDX-License-Identifier: GPL-3.0-or-later
"""The standing risks of shares that come from the host: file ids, snapshots, includes and programs."""

from __future__ import annotations

import os
from collections.abc import Iterator

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema.storage import CEPHFS
from ctdbpy.errors import ServiceError
from ctdbpy.servers.smb import direct_shares, file_ids, share_gate
from ctdbpy.servers.smb.installation import main_file
from ctdbpy.servers.smb.section_files import SectionFiles
from ctdbpy.servers.smb.share_lookup import ShareLookup
from ctdbpy.servers.smb.smb_conf import MANAGED, SambaConfiguration, programs_of
from ctdbpy.servers.storage import locations, shared_directory, snapshots


def find(configuration: SambaConfiguration) -> Iterator[Condition]:
    """It may hang in a file system."""
    yield from file_ids.risks(configuration)
    yield from direct_shares.risks(configuration)
    yield from _of_adopted(configuration)
    with_snapshots = {}
    # After a last include in [global], testparm prints the one before it for each share.
    knows_includes = not share_gate.is_in_use(configuration)
    for name, section in configuration.sections.items():
        if (
            knows_includes
            and MANAGED in section
            and section.get("include", "registry") not in ("", "registry")
        ):
            yield codes.SHARE_HAS_INCLUDE(share=name, path=section["include"])
        if MANAGED in section and locations.kind_of(path := section.get("shadow:basedir", "")) == CEPHFS:
            with_snapshots[shared_directory.mount_of(path).mount_point] = path
        for program in programs_of(section.items()):
            if not os.access(program, os.X_OK):
                yield codes.SHARE_PROGRAM_MISSING(path=program)
    for mount_point, path in with_snapshots.items():
        if snapshots.are_open_to_users(path):
            yield codes.SNAPSHOTS_UNPROTECTED(mount_point=mount_point)


def _of_adopted(configuration: SambaConfiguration) -> Iterator[Condition]:
    if not any(MANAGED in section for section in configuration.sections.values()):
        return
    try:
        for name, reason in ShareLookup(configuration, SectionFiles(main_file())).lasting_differences():
            yield codes.SHARE_CHANGED_BY_ADOPTION(share=name, reason=reason)
    except (ServiceError, OSError) as error:
        yield codes.CHECK_FAILED(error=error)

# SPDX-License-Identifier: GPL-3.0-or-later
"""An administrator's own ganesha.conf."""

from __future__ import annotations

import re

_BLOCK = "NFS_CORE_PARAM {"
#: What release 6 needs (docs/reference/nfs.md), even in a container without CAP_SYS_RESOURCE.
_NEWER = "Allow_Set_Io_Flusher_Fail = true; Enable_UDP = false;"


def configure_ganesha(bed, text):
    """Write the file on all nodes, with what the installed release needs."""
    release = re.search(r"Release = V(\d+)", bed.lab.shell("n0", "ganesha.nfsd -v 2>&1"))
    if int(release[1]) >= 6:
        text = text.replace(_BLOCK, f"{_BLOCK} {_NEWER}")
    for host in bed.lab.nodes:
        bed.lab.path(host, "/etc/ganesha/ganesha.conf").write_text(text)

# SPDX-License-Identifier: GPL-3.0-or-later
"""A refusal of NFS-Ganesha is shown as one cause."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.config.schema import mounts
from ctdbpy.servers.nfs.servers import ganesha_errors

FSAL = "1 validation errors in block FSAL"


@pytest.mark.parametrize(
    ("kind", "first", "words"),
    [
        ("tmpfs", FSAL, "it is on tmpfs"),
        ("ext4", FSAL, "cannot open the directory"),
        ("tmpfs", "Failed to load FSAL (VFS) because: no library", "install nfs-ganesha-vfs"),
        ("tmpfs", "Unknown client (yes)", "see 'log': Unknown client (yes)"),
    ],
)
def test_the_errors_of_the_blocks_around_the_cause_are_left_out(monkeypatch, kind, first, words):
    monkeypatch.setattr(mounts, "mount_of", lambda _path: mounts.Mount("/srv", kind, "disk"))
    details = "".join(f"Config File (/etc/x.conf:3): {each}\n" for each in (first, FSAL))
    error = f"0 export entries. Details:\n{details}"
    text = ganesha_errors.explain(error, "/srv/data", Path("log"))
    assert words in text and "block" not in text

# SPDX-License-Identifier: GPL-3.0-or-later
"""The holders in an answer of `ctdbctl`, and an smbstatus of the test's own."""

from __future__ import annotations

import json
from contextlib import contextmanager


def held(answer):
    return {each["path"].rpartition("/")[2]: each["holds"] for each in json.loads(answer)["holders"]}


@contextmanager
def replaced_smbstatus(bed, host, script):
    """Inside the block, this line of shell runs in place of smbstatus. The real one is in /var/tmp."""
    bed.lab.shell(
        host,
        f"""
        cp /usr/bin/smbstatus /var/tmp
        printf '%s\\n' '#!/bin/sh' '{script}' >/var/tmp/replaced
        chmod +x /var/tmp/replaced; mount --bind /var/tmp/replaced /usr/bin/smbstatus
        """,
    )
    try:
        yield
    finally:
        bed.lab.shell(host, "umount -l /usr/bin/smbstatus; rm /var/tmp/replaced")

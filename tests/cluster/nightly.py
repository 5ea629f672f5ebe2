# SPDX-License-Identifier: GPL-3.0-or-later
"""What the tests of nightly backups do on a bed."""

from __future__ import annotations

import re

from ctdbpy.lab import wait_until

DIRECTORY, KEY, PASSPHRASE = "/cluster/backups", "/etc/ctdbpy/secrets/backup.key", "a-long-pass-phrase"


def prepare(bed):
    """Make the directory and the key, as the manual does."""
    bed.lab.shell("n0", f"mkdir -p -m 700 {DIRECTORY}")
    bed.ctl("node exec all mkdir -p -m 700 /etc/ctdbpy/secrets")
    bed.lab.shell("n0", f"umask 077; echo {PASSPHRASE} >/tmp/backup.key")
    bed.lab.shell("n0", f"install -m 600 /tmp/backup.key {KEY}")
    bed.ctl(f"node push all {KEY} --yes")


def backups(bed):
    return bed.lab.shell("n0", f"ls {DIRECTORY}").split()


def check_backup(bed, name):
    """Check that a backup is sound, and keeps its secrets. Returns what `backup verify` says."""
    path = f"{DIRECTORY}/{name}"
    assert bed.lab.shell("n0", f"stat -c %a {path}") == "600\n"
    assert bed.lab.shell("n0", f"zcat {path} | grep -ac {PASSPHRASE} || true") == "0\n"
    return bed.ctl(f"backup verify {path} --secrets {KEY}")


def wait_for_warning(bed, pattern):
    """Wait until the status has this text, or with None nothing about nightly backups."""
    status = ""

    def is_shown():
        nonlocal status
        status = bed.ctl("status --check", check=False)
        return re.search(pattern, status) if pattern else "nightly" not in status

    try:
        wait_until(f"the status shows {pattern}", is_shown, timeout_s=180, pause_s=2)
    finally:
        print(status)

# SPDX-License-Identifier: GPL-3.0-or-later
"""`./dev bench grants`: the time of `share grant` on one folder, for several numbers of files.

The command is timed whole, with its preview. Each folder is a share of its own on one node of the test bed.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Sequence

from benchmarks.report import Table, Target, machine
from ctdbpy.errors import LabError
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.stack import StackSpec, images
from ctdbpy.lab.stack.storage import FILE_SYSTEMS

USER = "clara"
PER_FILE = "ms per file"
TIMEOUT_S = 3600


def _measure(bed: Bed, count: int) -> dict[str, float]:
    share = f"files{count}"
    path = f"/cluster/{share}"

    def timed(script: str) -> float:
        began_s = time.monotonic()
        bed.lab.shell("n0", script, timeout_s=TIMEOUT_S)
        return time.monotonic() - began_s

    creation_s = timed(f"umask 022; mkdir {path}; cd {path}; for n in $(seq {count}); do : >file$n; done")
    bed.ctl(f"share add {share} {path}")
    grant_s = timed(f"ctdbctl share grant {share} {USER}")

    sample = [f"{path}/file{number}" for number in range(count, 0, -max(1, count // 100))]
    granted = bed.lab.shell("n0", f"getfacl -p {' '.join(sample)}").count(f"user:{USER}:rw-")
    if granted != len(sample):
        raise LabError(f"cannot use the time: the grant has reached {granted} of {len(sample)} sampled files")
    return {"creation, s": creation_s, "grant, s": grant_s, PER_FILE: 1000 * grant_s / count}


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="./dev bench grants", description=__doc__)
    parser.add_argument("files", type=int, nargs="*", default=[10_000, 100_000])
    parser.add_argument("--fs", choices=FILE_SYSTEMS, default="cephfs")
    parser.add_argument("--samba", choices=images.RELEASES, default="4.25")
    options = parser.parse_args(argv)
    spec = StackSpec(1, options.samba, options.fs)
    print(machine(), flush=True)

    figures = {}
    with Bed(spec, []) as bed:
        bed.ctl(f"user add {USER} --no-password")
        for count in options.files:
            figures[f"{count:,}"] = measured = _measure(bed, count)
            print(f"{count:,} files: {measured['grant, s']:.1f} s", flush=True)
    first, *later = figures
    targets = [Target(each, PER_FILE, 1.3, at_least=False, reference=first) for each in later]
    table = Table(f"a grant on one folder; {spec}", targets)
    table.add(figures)
    print(table.render())
    return 0

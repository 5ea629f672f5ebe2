# SPDX-License-Identifier: GPL-3.0-or-later
"""`./dev bench grants`: the time of `share grant` beside `setfacl -R`, on trees of several shapes.

The command is timed whole. Each side gets a new tree of its own on one node of the test bed, and gives one
user an entry on all files, and a default entry on all folders. The memory is the peak of the job that walks
the tree.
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
SECONDS, MEMORY = "seconds", "memory, MB"
TIMEOUT_S = 3600
_CREATE = """
import os, sys
top, folders, files = sys.argv[1], *map(int, sys.argv[2:])
os.umask(0o022)
for folder in range(folders):
    os.makedirs(path := f"{top}/{folder // 100}/{folder}")
    for file in range(files):
        os.close(os.open(f"{path}/{file}", os.O_CREAT, 0o644))
"""
#: Prints the job's peak memory each second, in kB.
_WATCH = """
while sleep 1; do
    for pid in $(pgrep -f '^ctdbpy job grant '); do grep VmHWM /proc/$pid/status; done
done
"""


def _measure(bed: Bed, folders: int, files: int) -> dict[str, dict[str, float]]:
    share = f"tree{folders}x{files}"

    def timed(name: str, script: str) -> float:
        top = f"/cluster/{name}"
        bed.lab.run("n0", ["python3", "-c", _CREATE, top, str(folders), str(files)], timeout_s=TIMEOUT_S)
        bed.ctl(f"share add {name} {top}")
        began_s = time.monotonic()
        bed.lab.shell("n0", script, timeout_s=TIMEOUT_S)
        elapsed_s = time.monotonic() - began_s
        last = f"{top}/{(folders - 1) // 100}/{folders - 1}"
        if bed.lab.shell("n0", f"getfacl -Rp {last}").count(f"user:{USER}:rw") != files + 2:
            raise LabError(f"cannot use the time of {script!r}: it has not reached all of {last!r}")
        return elapsed_s

    reference_s = timed(
        f"{share}.plain", f"setfacl -R -m u:{USER}:rwX,d:u:{USER}:rwX /cluster/{share}.plain; sync"
    )
    samples = bed.lab.path("n0", f"/tmp/{share}")
    watcher = bed.lab.spawn("n0", ["sh", "-c", _WATCH], samples)
    grant_s = timed(share, f"ctdbctl share grant {share} {USER}")
    watcher.kill()
    peak_kb = max(
        (int(each.split()[1]) for each in samples.read_text().splitlines() if "VmHWM" in each), default=0
    )
    return {"setfacl": {SECONDS: reference_s, MEMORY: 0}, "grant": {SECONDS: grant_s, MEMORY: peak_kb / 1000}}


def _parse_shape(text: str) -> tuple[int, int]:
    folders, _, files = text.partition("x")
    return int(folders), int(files)


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="./dev bench grants", description=__doc__)
    shapes = [(1, 10_000), (1000, 9), (10_000, 0)]
    parser.add_argument("shapes", type=_parse_shape, nargs="*", default=shapes, metavar="FOLDERSxFILES")
    parser.add_argument("--fs", choices=FILE_SYSTEMS, default="cephfs")
    parser.add_argument("--samba", choices=images.RELEASES, default="4.25")
    options = parser.parse_args(argv)
    spec = StackSpec(1, options.samba, options.fs)
    print(machine(), flush=True)

    with Bed(spec, []) as bed:
        bed.ctl(f"user add {USER} --no-password")
        for folders, files in options.shapes:
            target = Target("grant", SECONDS, 3, at_least=False, reference="setfacl")
            table = Table(f"{folders:,} folders with {files:,} files each; {spec}", [target])
            table.add(_measure(bed, folders, files))
            print(table.render(), flush=True)
    return 0

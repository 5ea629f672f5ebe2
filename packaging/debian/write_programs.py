# SPDX-License-Identifier: GPL-3.0-or-later
"""Write one small program for each script of pyproject.toml. The argument is the package's /usr."""

from __future__ import annotations

import sys
import tomllib
from pathlib import Path

#: Programs with upstream's names are where upstream's package has them.
PLACES = {
    "ctdbpy-ctdbd": "sbin/ctdbd",
    "ctdbpy-ctdb": "bin/ctdb",
    "ctdbpy-onnode": "bin/onnode",
    "ctdbpy-ltdbtool": "bin/ltdbtool",
    "ctdbpy-ping_pong": "bin/ping_pong",
}
#: Python's -s ignores modules in the user's home directory.
PROGRAM = """\
#!/usr/bin/python3 -s
import sys

from {module} import {function}

sys.exit({function}())
"""

project = tomllib.loads(Path("pyproject.toml").read_text(encoding="utf-8"))["project"]
for name, target in project["scripts"].items():
    module, _, function = target.partition(":")
    program = Path(sys.argv[1], PLACES.get(name, f"bin/{name}"))
    program.write_text(PROGRAM.format(module=module, function=function), encoding="utf-8")
    program.chmod(0o755)

# SPDX-License-Identifier: GPL-3.0-or-later
"""How Kubernetes and Pacemaker start the daemon."""

from __future__ import annotations

import sys
import sysconfig
from pathlib import Path
from typing import Final

from ctdbpy.lab import Lab

ROOT: Final = Path(__file__).resolve().parents[2]
#: sambacc needs the distribution's Python, which has Samba's modules.
_START: Final = (
    f"import sys; sys.path.append({sysconfig.get_path('purelib')!r}); "
    "from sambacc.commands.main import main; sys.exit(main())"
)
SAMBA_CONTAINER: Final = ["/usr/bin/python3", "-c", _START]
LIMIT_S = 100.0
#: As packages install them: the agent finds daemon and tool by their paths.
PROGRAMS = {
    "/usr/sbin/ctdbd": "ctdbpy.daemon.ctdbd:main",
    "/usr/bin/ctdb": "ctdbpy.cli.compat.ctdb.program:start",
}


def install(lab: Lab, host: str) -> None:
    """Put our programs in the places of Debian's, on this host alone."""
    for place, target in PROGRAMS.items():
        module, _, function = target.partition(":")
        file = lab.path(host, f"/etc/{Path(place).name}-program")
        lines = ("import sys", f"from {module} import {function}", f"sys.exit({function}())")
        file.write_text("\n".join((f"#!{sys.executable} -s", *lines, "")))
        file.chmod(0o755)
        lab.run(host, ["mount", "--bind", f"/etc/{file.name}", place], timeout_s=LIMIT_S)

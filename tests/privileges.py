# SPDX-License-Identifier: GPL-3.0-or-later
"""What this machine allows. As a program, it prints why no lab can run here, or nothing if one can.

`./dev` asks before `.venv` exists, so this imports only the standard library.
"""

from __future__ import annotations

import os
import subprocess
from functools import cache
from pathlib import Path

#: Those that tests need, and a container may deny to root. Source: linux/capability.h.
_CAPABILITIES = {
    "CAP_CHOWN": 0,
    "CAP_NET_BIND_SERVICE": 10,
    "CAP_NET_ADMIN": 12,
    "CAP_NET_RAW": 13,
    "CAP_IPC_LOCK": 14,
    "CAP_SYS_ADMIN": 21,
    "CAP_SYS_NICE": 23,
}
NAMESPACES = "namespaces"
LAB = (NAMESPACES, "CAP_NET_ADMIN", "CAP_NET_RAW")


def are_required() -> bool:
    """Return whether a test that this machine does not allow is an error. `.ci/run` asks for that.

    The variable CI does not say so: hosted build servers set it in their unprivileged containers, too.
    """
    return bool(os.environ.get("CTDBPY_REQUIRE_LABS"))


@cache
def obstacle(*needs: str) -> str:
    """Return why this process is not root with these capabilities, or with `NAMESPACES`; "" if it is."""
    if os.geteuid() != 0:
        return "this user is not root"
    for need in needs:
        if need == NAMESPACES:
            if refusal := _namespace_refusal():
                return f"root cannot create namespaces here ({refusal})"
        elif not _has_capability(need):
            return f"root lacks {need} here"
    return ""


def _namespace_refusal() -> str:
    """Seccomp or AppArmor can forbid what the capabilities allow, so this tries it."""
    argv = ["unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc", "true"]
    try:
        done = subprocess.run(argv, capture_output=True, text=True, check=False)
    except OSError as error:
        return f"unshare: {error.strerror}"
    if done.returncode == 0:
        return ""
    return done.stderr.strip().rpartition(": ")[2] or f"unshare's exit code is {done.returncode}"


def _has_capability(name: str) -> bool:
    status = Path("/proc/self/status").read_text()
    effective = int(status.partition("CapEff:")[2].split()[0], 16)
    return bool(effective & 1 << _CAPABILITIES[name])


if __name__ == "__main__":
    print(obstacle(*LAB))

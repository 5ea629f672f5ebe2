# SPDX-License-Identifier: GPL-3.0-or-later
"""Root logs in from one host of a lab to the others, by OpenSSH and a key of the lab's own."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from pathlib import Path

from ctdbpy.lab.lab import Lab
from ctdbpy.lab.namespaces import state_dirs

START_SSHD = "mkdir -p /run/sshd; /usr/sbin/sshd -E /var/log/sshd"
_CLIENT = """\
Host *
    IdentityFile /etc/ssh/lab_user
    StrictHostKeyChecking no
    UserKnownHostsFile /dev/null
    LogLevel ERROR
    KexAlgorithms curve25519-sha256
"""
_SERVER = f"""\
HostKey /etc/ssh/lab_host
AuthorizedKeysFile /etc/ssh/lab_allowed
PermitRootLogin yes
PidFile none
SetEnv PATH=/usr/sbin:/usr/bin:/sbin:/bin:{state_dirs.TOOLS}
"""


def allow_logins(lab: Lab, scratch: Path, servers: Sequence[str] = ()) -> None:
    """Start sshd on every node host and on these servers, and wait until all take connections."""
    hosts = [*lab.nodes, *servers]
    for name in ("host", "user"):
        argv = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(scratch / name)]
        subprocess.run(argv, check=True, timeout=20)
    for host in hosts:
        etc = lab.path(host, "/etc/ssh")
        for name in ("host", "user"):
            (etc / f"lab_{name}").write_bytes((scratch / name).read_bytes())
            (etc / f"lab_{name}").chmod(0o600)
        (etc / "lab_allowed").write_bytes((scratch / "user.pub").read_bytes())
        (etc / "ssh_config").write_text(_CLIENT)
        (etc / "sshd_config").write_text(_SERVER)
        lab.shell(host, START_SSHD)
    for host in hosts:
        lab.wait_for(host, "bash -c 'exec 3<>/dev/tcp/127.0.0.1/22'", timeout_s=20)

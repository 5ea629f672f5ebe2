# SPDX-License-Identifier: GPL-3.0-or-later
"""Root logs in from one host of a lab to the others, by OpenSSH and a key of the lab's own."""

from __future__ import annotations

import subprocess
from pathlib import Path

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.namespaces import state_dirs

_CLIENT = """\
Host *
    IdentityFile /etc/ssh/lab_user
    StrictHostKeyChecking no
    UserKnownHostsFile /dev/null
    LogLevel ERROR
"""
_SERVER = f"""\
HostKey /etc/ssh/lab_host
AuthorizedKeysFile /etc/ssh/lab_allowed
PermitRootLogin yes
PidFile none
SetEnv PATH=/usr/sbin:/usr/bin:/sbin:/bin:{state_dirs.TOOLS}
"""


def allow_logins(lab: Lab, scratch: Path) -> None:
    """Start sshd on every node host, and wait until all take connections."""
    for name in ("host", "user"):
        argv = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(scratch / name)]
        subprocess.run(argv, check=True, timeout=20)
    for host in lab.nodes:
        etc = lab.path(host, "/etc/ssh")
        for name in ("host", "user"):
            (etc / f"lab_{name}").write_bytes((scratch / name).read_bytes())
            (etc / f"lab_{name}").chmod(0o600)
        (etc / "lab_allowed").write_bytes((scratch / "user.pub").read_bytes())
        (etc / "ssh_config").write_text(_CLIENT)
        (etc / "sshd_config").write_text(_SERVER)
        lab.run(host, ["mkdir", "-p", "/run/sshd"], timeout_s=10)
        lab.spawn(host, ["/usr/sbin/sshd", "-D", "-e"], lab.path(host, "/var/log/sshd"))
    probe = ["bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/22"]
    for host in lab.nodes:
        wait_until(
            f"sshd on '{host}' takes connections",
            lambda host=host: lab.run(host, probe, timeout_s=10, check=False).returncode == 0,  # type: ignore[misc]
            timeout_s=20,
        )

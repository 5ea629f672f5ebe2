# SPDX-License-Identifier: GPL-3.0-or-later
"""A host with the packages of this machine and a stand-alone Samba, and what each client gets from it."""

from __future__ import annotations

import re

from ctdbpy.lab.bed import Bed
from ctdbpy.lab.services import PASSWORD

GUEST = ""
LIMIT_S = 600


class OldServer(Bed):
    """It is no node until `ctdbctl serve` has run."""

    def __init__(self):
        super().__init__(1, [])

    def start(self, log=None):
        self._install("n0")

    def shell(self, script):
        done = self.lab.run("n0", ["sh", "-ec", f"exec 2>&1\n{script}"], timeout_s=LIMIT_S, check=False)
        print(f"$ {script}\n{done.stdout}")
        assert done.returncode == 0, done.stdout
        return done.stdout

    def add_folder(self, path):
        """Its file tells a client where it is."""
        self.shell(f"install -d -m 777 '{path}'; echo 'in {path}' >'{path}/where'")

    def add_user(self, name, options=""):
        self.add_folder(f"/cluster/home/{name}")
        self.shell(
            f"useradd -M -N -d '/cluster/home/{name}' {options} new\n"
            f"sed -i 's/^new:/{name}:/' /etc/passwd /etc/shadow\n"
            f"printf '%s\\n' {PASSWORD} {PASSWORD} | smbpasswd -sa '{name}'"
        )

    def start_samba(self):
        self.shell("smbd --daemon </dev/null >/dev/null 2>&1")
        self.wait_for_samba()

    def wait_for_samba(self):
        self.lab.wait_for("n0", "ss -ltn | grep :445")

    def gets(self, user, share):
        """The folder that the user reaches, followed by " rw" if it is writable; or Samba's refusal."""
        said = self._smbclient(
            user, f"//{self.lab.address('n0')}/{share}", "-c", "get where -; put /etc/hosts new; del new"
        )
        folder = re.search(r"(?m)^in (.*)", said)
        if not folder:
            return re.search(r"NT_STATUS_(\w+)", said)[1]
        return folder[1] + (" rw" if "putting file" in said else "")

    def lists(self, user):
        said = self._smbclient(user, "-gL", self.lab.address("n0"))
        return sorted(re.findall(r"(?m)^\w+\|.*|NT_STATUS_\w+", said))

    def _smbclient(self, user, *words):
        login = f"{user}%{PASSWORD}" if user else "%"
        done = self.lab.run(
            "c0", ["smbclient", "-s", "/dev/null", "-U", login, *words], timeout_s=LIMIT_S, check=False
        )
        return done.stdout + done.stderr

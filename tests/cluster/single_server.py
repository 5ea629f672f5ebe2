# SPDX-License-Identifier: GPL-3.0-or-later
"""One booted host with Debian's own Samba, and what its users get from a client."""

from __future__ import annotations

from contextlib import contextmanager

from ctdbpy.lab import wait_until
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import booted
from tests.cluster.sambas import NEWEST

#: A server that has served before: olga and otto write to the share `old`.
OLD_SERVER = f"""
    for name in olga otto; do
        useradd -M $name; printf '%s\\n' {PASSWORD} {PASSWORD} | smbpasswd -sa $name
    done
    sed -i '/disable netbios/d' /etc/samba/smb.conf; systemctl enable --now nmbd
    install -d -m 777 /srv/old; install -m 666 /etc/hostname /srv/old/plan
    printf '[old]\\npath = /srv/old\\nread only = no\\n' >>/etc/samba/smb.conf
"""
#: Ends the daemon with all its helpers, and keeps systemd from restarting it.
CRASH = """
    systemctl kill --signal=STOP ctdbpyd || true
    systemctl kill --signal=KILL ctdbpyd || true
    systemctl stop ctdbpyd
"""


@contextmanager
def fresh_host(samba=NEWEST):
    with booted.BootedLab(booted.image(samba), 1, ssh=False) as lab:
        yield lab


def rights(lab, user, share, password=PASSWORD):
    """Whether the user can read ("r") and write ("w") the share's file `plan`."""
    commands = "put /etc/hostname plan; get plan /dev/null"
    output = lab.client.run(
        f"smbclient //{lab.nodes[0].public}/{share} -U {user}%{password} -c '{commands}' 2>&1"
    ).stdout
    print(f"{user} at {share}: {output}")
    return "r" * ("getting file" in output) + "w" * ("putting file" in output)


def wait_until_served(lab, user, share, password=PASSWORD):
    wait_until(f"{user} writes", lambda: rights(lab, user, share, password) == "rw", timeout_s=180, pause_s=1)


def add_user(host, name):
    host.shell(f"ctdbctl user add {name} --password-file -", stdin=PASSWORD)


def is_standalone(host, units=("smbd", "nmbd")):
    """Whether Samba runs without ctdbpyd, now and after a boot."""
    script = f"""
        testparm -s --parameter-name=clustering 2>/dev/null
        for unit in {" ".join(units)}; do systemctl is-enabled $unit; systemctl is-active $unit; done
        if systemctl --quiet is-enabled ctdbpyd || systemctl --quiet is-active ctdbpyd; then echo ctdbpyd; fi
    """
    return host.run(script).stdout.split() == ["No", *["enabled", "active"] * len(units)]

# SPDX-License-Identifier: GPL-3.0-or-later
"""Rules of NFS exports, and what each of them lets a client do."""

from __future__ import annotations

import json
from contextlib import ExitStack, suppress

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.clients.nfs import MOUNTS, Caller, NfsError, NfsHost

LIMIT_S = 120
#: The widest comes first, as in many an /etc/exports. By rule: the last byte of a client's address, and what
#: its user, its root, and a user at an unprivileged port can do. A number is the owner of a new file.
RULES = {
    "10.78.0.64/27(ro)": (70, "r r -"),
    "10.78.0.71(rw)": (71, "2000:2000 65534:65534 -"),
    "10.78.0.72(rw,no_root_squash)": (72, "2000:2000 0:0 -"),
    "10.78.0.73(rw,all_squash,anonuid=3000,anongid=3001)": (73, "3000:3001 3000:3001 -"),
    "10.78.0.74(rw,insecure,anonuid=-2)": (74, "2000:2000 4294967294:65534 2000:2000"),
    "10.78.0.75(insecure)": (75, "r r r"),
    "10.78.0.96/30(rw)": (60, "- - -"),
}
CALLERS = (Caller(), Caller(0, 0), Caller(is_privileged=False))


def attempt(shell, host, version, address, path, caller):
    found = "-"
    with suppress(NfsError), ExitStack() as stack:
        mount = MOUNTS[version](host, address, path, caller=caller)
        stack.callback(mount.unmount)
        assert mount.read(mount.open("old", create=False, write=False)) == b"old\n"
        found = "r"
        name = f"{host.name}-{version}-{caller.uid}-{caller.is_privileged}"
        mount.write(mount.open(name), 0, b"new")
        found = shell(f"stat -c %u:%g {path}/{name}").strip()
    return found


def who_can_do_what(lab, shell, address, path, version):
    found = {}
    for rule, (number, _) in RULES.items():
        with NfsHost(lab, address=f"10.78.0.{number}", patience_s=LIMIT_S) as host:
            found[rule] = number, " ".join(attempt(shell, host, version, address, path, e) for e in CALLERS)
    return found


def make_directory(shell, path):
    shell(f"mkdir -m 777 {path}; echo old >{path}/old")


def check_many_groups(lab, shell, address, path, version):
    """A client can name only 16 groups. This one names none."""
    names = [f"g{version}x{number}" for number in range(20)]
    user = {"name": f"many{version}", "groups": names}
    state = json.dumps({"groups": [{"name": each} for each in names], "users": [user]})
    shell(f"echo '{state}' | ctdbctl apply -")
    shell(f"install -m 660 -g {names[-1]} /dev/null {path}/group{version}")
    caller = Caller(int(shell(f"id -u many{version}")), 100)
    with NfsHost(lab, address="10.78.0.71", patience_s=LIMIT_S) as host:
        mount = MOUNTS[version](host, address, path, caller=caller)
        mount.write(file := mount.open(f"group{version}", create=False), 0, b"x")
        mount.close(file)
        shell(f"ctdbctl user set many{version} --remove-group {names[-1]}")
        with pytest.raises(NfsError):
            mount.write(mount.open(f"group{version}", create=False), 0, b"x")
        mount.unmount()


def check_dead_client(lab, shell, addresses, path, version):
    """Returns what `close` has said."""
    with ExitStack() as stack:
        dead, living = (stack.enter_context(NfsHost(lab, address=f"10.78.0.{n}")) for n in (71, 72))
        holder, other = (MOUNTS[version](each, addresses[0], path) for each in (dead, living))
        rival = MOUNTS[3](living, addresses[-1], path)
        assert holder.lock(holder.open(f"dead{version}")) and other.lock(other.open("living"))
        dead.close()
        wanted = rival.open(f"dead{version}")
        assert not rival.lock(wanted)
        for command in ("clients", "files --locked"):
            assert f"NFSv{version}" in shell(f"ctdbctl {command} --client {dead.address}")
        said = shell(f"ctdbctl close --client {dead.address} --yes 2>&1 || :")
        timeout_s = 20 if "are free" in said else 240
        wait_until(f"the lock is free: {said}", lambda: rival.lock(wanted), timeout_s=timeout_s, pause_s=1)
        assert not rival.lock(rival.open("living"))
        other.unmount()
        rival.unmount()
    return said

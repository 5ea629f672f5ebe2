# SPDX-License-Identifier: GPL-3.0-or-later
"""Linux clients that hold NFS locks, each with a rival that asks for them at another address."""

from __future__ import annotations

import itertools
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from ctdbpy.lab import wait_until
from ctdbpy.lab.uml.guest import UmlGuest
from tests.cluster import lock_user

BOTH = ("3", "4.2")
#: What the kernel logs for NFSv3 and NFSv4.
_LOST = re.compile(r"failed to reclaim|lost \d+ locks|reclaim failed")
_serial = itertools.count()
RESULTS = Path(__file__).resolve().parents[2] / ".dev/results/nfs_linux_clients"


class StolenLock(AssertionError):
    """A rival has got a holder's lock."""


class Locker:
    """A guest with a mount for each NFS version. role: a function of `lock_user`."""

    def __init__(self, role, server, versions, timeout_s):
        self.role, self.server, self.versions, self._timeout_s = role, server, versions, timeout_s
        self.guest = None
        self.name = ""

    def __str__(self):
        return f"{self.guest.name} ('{self.role}' at {self.server})"

    def boot(self, lab, number, export):
        self.guest = UmlGuest(lab, "c0", f"10.78.0.{number}")
        self.run("rpcbind && rpc.statd --no-notify")
        server = self.server
        if ":" in server:
            self.run(f"ip address add fd00:78::{number}/64 dev eth0 nodad")
            server = f"[{server}]"
        for version in self.versions:
            self.run(
                f"mkdir /mnt/{version} && mount -t nfs -o vers={version} {server}:{export} /mnt/{version}"
            )

    def run(self, command):
        return self.guest.run(command, timeout_s=self._timeout_s)

    def start(self, name):
        self.name = name
        paths = " ".join(f"/mnt/{version}/{name}-{version}" for version in self.versions)
        program = f"/usr/bin/python3 -IS {lock_user.__file__} {self.role} {paths}"
        self.guest.start(f"echo $$ >/run/locker; exec {program}", name)

    def lines(self):
        return (self.guest.logs / self.name).read_text().split("\n")[:-1] if self.name else []

    def attempts(self, version):
        return self.lines().count(f"/mnt/{version}/{self.name}-{version} ok")

    def problems(self):
        found = [line for line in self.lines() if not line.endswith(" ok")]
        # A rival's kernel also counts a lock as lost that it was only asking for.
        if self.role == "hold":
            found += filter(
                _LOST.search, (self.guest.logs / "console").read_text(errors="replace").splitlines()
            )
        return [f"{self}: {line}" for line in found]


class LinuxLockers:
    """pairs: the addresses of each holder and its rival. contested: the rivals' versions, if not all."""

    def __init__(self, lab, export, pairs, versions=BOTH, contested=None, timeout_s=240):
        self._lab, self._export, self._timeout_s = lab, export, timeout_s
        self.holders = [Locker("hold", address, versions, timeout_s) for address, _ in pairs]
        self.rivals = [Locker("steal", address, contested or versions, timeout_s) for _, address in pairs]
        self._all = [*self.holders, *self.rivals]

    def boot(self):
        with ThreadPoolExecutor() as pool:
            numbered = enumerate(self._all, 140)
            for job in [pool.submit(each.boot, self._lab, number, self._export) for number, each in numbered]:
                job.result()

    @contextmanager
    def holding(self):
        """The holders lock new files, and keep their locks to the end of the block."""
        for holder in self.holders:
            holder.start(f"held{next(_serial)}")
        self._wait_for_attempts(self.holders)
        for holder, rival in zip(self.holders, self.rivals, strict=True):
            rival.start(holder.name)
        self._wait_for_attempts(self.rivals)
        yield
        self.check()
        self._release()

    def check(self):
        """Wait until each holder writes, each rival is denied after that, and the holders still write."""
        for lockers in (self.holders, self.rivals, self.holders):
            self._wait_for_attempts(lockers)

    def contested_files(self):
        """Their paths on the nodes."""
        return [f"{self._export}/{each.name}-{version}" for each in self.rivals for version in each.versions]

    def save_logs(self, directory):
        for guest in self._guests():
            shutil.copytree(guest.logs, directory / guest.name, dirs_exist_ok=True)

    def close(self):
        for guest in self._guests():
            guest.close()

    def _guests(self):
        return [each.guest for each in self._all if each.guest]

    def _release(self):
        """The rivals get the locks when the holders end. So it was no stale lock that has kept them out."""
        for holder, rival in zip(self.holders, self.rivals, strict=True):
            holder.run("kill $(</run/locker)")
            wait_until(
                f"{rival} gets the free locks",
                lambda rival=rival: len(rival.problems()) >= len(rival.versions),
                timeout_s=self._timeout_s,
                pause_s=0.3,
            )
            assert all(lock_user.STOLEN in each for each in rival.problems()), rival.problems()
            for version in rival.versions:
                as_owner = f"setpriv --reuid $(stat -c %u /mnt/{version})"
                found = rival.run(f"{as_owner} cat /mnt/{version}/{rival.name}-{version}").split()
                written = [str(number) for number in range(holder.attempts(version))]
                assert found[: len(written)] == written, f"writes of {holder} by NFSv{version} are lost"
            holder.name = rival.name = ""

    def _wait_for_attempts(self, lockers):
        """Wait for two attempts on each mount, because the first may have begun earlier."""
        wanted = [
            (each, version, each.attempts(version) + 2) for each in lockers for version in each.versions
        ]
        for locker, version, count in wanted:

            def has_gone_on(locker=locker, version=version, count=count):
                if problems := "\n".join(text for each in self._all for text in each.problems()):
                    raise (StolenLock if lock_user.STOLEN in problems else AssertionError)(problems)
                return locker.attempts(version) >= count

            wait_until(
                f"{locker} goes on by NFSv{version}", has_gone_on, timeout_s=self._timeout_s, pause_s=0.3
            )


def ring(addresses):
    return list(itertools.pairwise([*addresses, addresses[0]]))


@contextmanager
def logs_kept(name, bed, lockers):
    directory = RESULTS / name
    shutil.rmtree(directory, ignore_errors=True)
    try:
        yield
    except BaseException as error:
        bed.lab.save_logs(directory)
        lockers.save_logs(directory)
        error.add_note(f"The logs of all nodes and guests are in {directory}")
        raise

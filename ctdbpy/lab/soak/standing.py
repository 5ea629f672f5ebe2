# SPDX-License-Identifier: GPL-3.0-or-later
"""One fault of one node, twice: on a sound cluster, and beside a standing fault of all nodes."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from typing import Final

from ctdbpy.lab.everyday import storage
from ctdbpy.lab.everyday.scene import SUSPECTED_S, Scene
from ctdbpy.lab.soak.hardware import Hardware
from ctdbpy.lab.soak.history import Failover
from ctdbpy.lab.soak.nas import SHARE
from ctdbpy.lab.soak.plan import NodeFault, StandingFault

#: A Windows client has given up by then.
FAILOVER_TIMEOUT_S: Final = 60.0
_POLL_S: Final = 0.2
_SMB_CONF: Final = "/etc/samba/smb.conf"
_SCRIPTS: Final = "/etc/ctdb/events/legacy"
#: The check of all nodes comes before those of the servers, and that of one node after them.
_SHARED_SCRIPT, _OWN_SCRIPT = "30.everywhere", "80.here"


@dataclass(eq=False, repr=False)
class TwoFaults:
    """Causes the faults of a scene, whose node is the one that has to fail over.

    hosts: by address, the hosts that answer for it now. is_usable(address): whether a new client can write.
    """

    _scene: Scene
    _hardware: Hardware
    _hosts: Mapping[str, tuple[str, ...]]
    _is_usable: Callable[[str], bool]

    def time_failover(self, fault: NodeFault) -> float | None:
        """Cause a fault, and repair it when other nodes serve the node's addresses. Returns the seconds.

        Returns None if that does not happen in time.
        """
        host = self._scene.node
        addresses = [address for address, hosts in self._hosts.items() if host in hosts]

        def has_moved(address: str) -> bool:
            return self._hosts[address] not in ((), (host,)) and self._is_usable(address)

        began_s = time.monotonic()
        with self._cause(fault):
            while not all(map(has_moved, addresses)):
                if time.monotonic() - began_s > FAILOVER_TIMEOUT_S:
                    return None
                time.sleep(_POLL_S)
            return time.monotonic() - began_s

    def repeat_beside(self, standing: StandingFault, fault: NodeFault, usual_s: float | None) -> Failover:
        """Cause a fault of all nodes that lasts as long as the scene, and after a while the other one."""
        before = dict(self._hosts)
        if standing is StandingFault.HUNG_SHARE:
            place = storage.add_archive(self._scene)
            self._exclude_from_file_ids(place)
            find = f"--full '^(bindfs|ceph-fuse) .*{place}'"
            self._scene.undo_by(f"pkill -CONT {find} || true", self._scene.nodes)
            self._scene.run_everywhere(f"pkill -STOP {find}; ! timeout -s KILL 1 ls {place}")
        else:
            self._scene.undo_by(f"rm -f {_SCRIPTS}/{_SHARED_SCRIPT}.script", self._scene.nodes)
            self._scene.run_everywhere(_add_failing_script(_SHARED_SCRIPT))
        self._scene.wait(SUSPECTED_S)
        moved = tuple(address for address, hosts in self._hosts.items() if hosts not in ((), before[address]))
        return Failover(time.monotonic(), fault, standing, moved, usual_s, self.time_failover(fault))

    def _exclude_from_file_ids(self, mount_point: str) -> None:
        """Take the step of docs/troubleshooting/known-issues.md for a mount that may hang.

        Without it, Samba's module `fileid` blocks each new client at all addresses, whatever the daemon does.
        """
        self._scene.undo_by(f"sed -i '/^fileid:mntdir deny/d' {_SMB_CONF}", self._scene.nodes)
        self._scene.run_everywhere(f"sed -i '/^.{SHARE}.$/a fileid:mntdir deny = {mount_point}' {_SMB_CONF}")

    def _cause(self, fault: NodeFault) -> AbstractContextManager[None]:
        host = self._scene.node
        match fault:
            case NodeFault.PULLED_CABLE:
                return self._hardware.cut(host, "public", "pulled")
            case NodeFault.DEAD_PORT:
                return self._hardware.cut(host, "public", "silent")
            case NodeFault.POWER_LOSS:
                return self._hardware.without_power(host)
            case NodeFault.OWN_CHECK:
                return self._failing_check()

    @contextmanager
    def _failing_check(self) -> Iterator[None]:
        """The node checks at once, as when a server crashes. Otherwise chance would decide the time."""
        self._scene.run(_add_failing_script(_OWN_SCRIPT))
        try:
            self._scene.check_node()
            yield
        finally:
            self._scene.run(f"rm {_SCRIPTS}/{_OWN_SCRIPT}.script")


def _add_failing_script(name: str) -> str:
    """Lines of shell that add an event script whose `monitor` fails."""
    text = f'#!/bin/sh\n[ "$1" != monitor ] || {{ echo "{name} finds a fault"; exit 1; }}'
    return f"cd {_SCRIPTS}; echo '{text}' >new; chmod +x new; mv new {name}.script"

# SPDX-License-Identifier: GPL-3.0-or-later
"""This node's event scripts: their options, and how a service goes from systemd to its script and back."""

from __future__ import annotations

import shutil
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from ctdbpy.errors import CtdbpyError
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.entries import ISCSI, LOCK_FORWARDING, NFS, SAMBA, WINBIND, Export
from ctdbpy.nas.kinds.service import SKIP_OPTION
from ctdbpy.runtime import configured, event_scripts, options, script_setup
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.options import script_options
from ctdbpy.servers.domain import follower as domain
from ctdbpy.servers.domain import membership
from ctdbpy.servers.nfs import rollback as nfs_rollback
from ctdbpy.servers.nfs import setup as nfs_setup
from ctdbpy.servers.nfs.locking import nlm_forwarding

#: By script: the packages of its server, and programs of which one has to be installed.
_SERVERS: Final = {
    SAMBA: ("samba", ("smbd",)),
    WINBIND: ("winbind", ("winbindd",)),
    NFS: ("the NFS server", ("exportfs", "ganesha.nfsd")),
    ISCSI: ("tgt", ("tgtd",)),
}


@dataclass
class ScriptOptions:
    """The options of a server's script. That takes a shell, so they are read at most once in a run."""

    script: str
    node: Node

    def loaded(self) -> AbstractContextManager[Node]:
        """The node with these options. During the block, the programs that are started get them, too."""
        return options.exported(self._with_options)

    @cached_property
    def _with_options(self) -> Node:
        return options.load(self.node, self.script)


@dataclass(frozen=True, slots=True)
class EventScripts:
    """The `ports.Scripts` of this node."""

    node: Node
    is_starting: bool

    def is_enabled(self, script: str) -> bool:
        return self.node.is_enabled(script)

    def is_skipped(self, script: str) -> bool:
        return script in self.node.option_list(SKIP_OPTION)

    def missing_package(self, script: str) -> str:
        return missing_package(script)

    def has_public_addresses(self) -> bool:
        return bool(configured.public_addresses(self.node))

    def was_set_up(self, script: str) -> bool:
        return script_setup.is_set_up(self.node, script)

    def enable(self, script: str, document: DesiredState) -> None:
        """Bring a server up. winbindd gets the domain's settings first, also if it runs already."""
        if script == WINBIND:
            record = membership.read(self.node)
            if record:
                domain.ensure_applied(self.node, record)
        if script == NFS and not self.is_enabled(NFS):
            self._start_nfs(document)
        elif not self.is_enabled(script):
            self._start(script)
        script_setup.mark_set_up(self.node, script)

    def disable(self, script: str) -> None:
        script_setup.disable(self.node, script=script)

    def take_back(self, script: str) -> None:
        """Disable a script. Only 60.nfs changes more on the host: it starts helpers, and masks units."""
        self.disable(script)
        if script == NFS:
            with script_options(self.node, NFS) as node:
                nfs_rollback.restore_host(node)

    def _start(self, script: str) -> None:
        """Take a service from systemd. During `startup` a link is enough, because that event is repeated."""
        if self.is_starting:
            script_setup.disable_units(self.node, script)
            event_scripts.link(script)
        else:
            script_setup.enable(self.node, script=script)

    def _start_nfs(self, document: DesiredState) -> None:
        """Configure a server that is as its package has installed it, and start it."""
        has_old_clients = any(export.privileged_port is None for export in document.values(Export))
        try:
            with script_options(self.node, NFS) as node:
                nfs_rollback.record_host(node)
                nfs_setup.configure_if_new(node, has_old_clients=has_old_clients)
            self._start(NFS)
        except (CtdbpyError, OSError):
            with suppress(CtdbpyError, OSError):  # The first error is the cause.
                self.take_back(NFS)
            raise


def missing_package(script: str) -> str:
    """What has to be installed on this host for a script, or ""."""
    if script == LOCK_FORWARDING:
        return nlm_forwarding.missing_package()
    package, programs = _SERVERS.get(script, ("", ()))
    if any(map(shutil.which, programs)):
        return ""
    return package

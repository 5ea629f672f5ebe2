# SPDX-License-Identifier: GPL-3.0-or-later
"""Paths of all files on a node. They are the same as upstream's, so that a node can switch over and back."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ctdbpy.errors import ConfigError

if TYPE_CHECKING:
    from ctdbpy.config.schema.settings import Settings

#: Declares the targets of 70.iscsi. It is in the same directory as upstream's files.
ISCSI_FILE: Final = "iscsi.yaml"


@dataclass(frozen=True, slots=True)
class Paths:
    """Files and directories of one daemon.

    nodes: A file, or `!` and a command. cluster: If this file exists, upstream's files are not read.

    Test mode is for several daemons of one test on one machine. It also disables real-time scheduling, the
    memory lock and the check of addresses.

    Source: common/path.c of 4.17 for names and environment variables.
    """

    etc: Path
    run: Path
    var: Path
    data: Path
    socket: Path
    pidfile: Path
    nodes: str
    volatile: Path
    persistent: Path
    state: Path
    cluster: Path = Path("/etc/ctdbpy/cluster.yaml")
    test_mode: bool = False

    @classmethod
    def from_environment(cls, environ: Mapping[str, str]) -> Paths:
        """Choose Debian's paths, or paths below CTDB_BASE if CTDB_TEST_MODE is set.

        CTDB_SOCKET overrides the path of the client socket in both modes. Raises ConfigError if test mode is
        set without CTDB_BASE.
        """
        test_mode = "CTDB_TEST_MODE" in environ
        if not test_mode:
            etc, run, var, data = map(Path, ("/etc/ctdb", "/run/ctdb", "/var/lib/ctdb", "/usr/share/ctdb"))
        elif environ.get("CTDB_BASE"):
            etc = Path(environ["CTDB_BASE"])
            run, var, data = etc / "run", etc / "var", etc / "share"
        else:
            raise ConfigError(
                "cannot choose paths: CTDB_TEST_MODE is set without CTDB_BASE; set CTDB_BASE to a directory "
                "of the test, or unset CTDB_TEST_MODE"
            )
        return cls(
            etc=etc,
            run=run,
            var=var,
            data=data,
            socket=Path(environ.get("CTDB_SOCKET") or run / "ctdbd.socket"),
            pidfile=run / "ctdbd.pid",
            nodes=str(etc / "nodes"),
            volatile=var / "volatile",
            persistent=var / "persistent",
            state=var / "state",
            cluster=(etc if test_mode else Path("/etc/ctdbpy")) / "cluster.yaml",
            test_mode=test_mode,
        )

    def with_settings(self, settings: Settings) -> Paths:
        """Replace the default paths by those in the settings."""
        return replace(
            self,
            nodes=settings.nodes_list or self.nodes,
            volatile=settings.volatile_directory or self.volatile,
            persistent=settings.persistent_directory or self.persistent,
            state=settings.state_directory or self.state,
        )

    @property
    def samba_socket(self) -> Path | None:
        """The client socket that programs of Samba 4.25 use by default. None in test mode."""
        return None if self.test_mode else Path("/run/samba/ctdb/ctdbd.socket")

    @property
    def conf(self) -> Path:
        """The settings."""
        return self.etc / "ctdb.conf"

    @property
    def own_conf(self) -> Path:
        """Settings that override `conf`. Pacemaker's resource agent does not rewrite this file."""
        return self.etc / "ctdbpy.conf"

    @property
    def tunables(self) -> Path:
        """The tunables that are set at start."""
        return self.etc / "ctdb.tunables"

    @property
    def tunables_directory(self) -> Path:
        """More tunables. Newer releases of upstream read all *.tunables in it, in order of name, as we do."""
        return self.etc / "tunables.d"

    @property
    def public_addresses(self) -> Path:
        """The public IPs that this node may host."""
        return self.etc / "public_addresses"

    @property
    def home_nodes(self) -> Path:
        """Home nodes of public IPs, for the deterministic allocation."""
        return self.etc / "home_nodes"

    @property
    def cluster_key(self) -> Path:
        """The keys that all nodes share. Only root may read them."""
        return self.cluster.with_name("cluster.key")

    @property
    def arbiter_key(self) -> Path:
        """The key that the nodes share with their arbiter. Only root may read it."""
        return self.cluster.with_name("secrets") / "arbiter.key"

    @property
    def own_node(self) -> Path:
        """Number or name of this host's node in the cluster file, if its addresses do not identify it."""
        return self.cluster.with_name("node")

    @property
    def local_folders(self) -> Path:
        """The folders on the host's own disks that may be shared. `ctdbctl serve` writes this file first."""
        return self.cluster.with_name("local-folders")

    @property
    def undo_marker(self) -> Path:
        """Exists from `ctdbctl serve --undo` until the daemon's next start. A purge does not delete it."""
        return self.cluster.with_name("cluster.undone")

    @property
    def cluster_options(self) -> Path:
        """Variables from the cluster file for scripts that the daemon does not start itself."""
        return self.run / "script.options"

    @property
    def script_options(self) -> Path:
        """Variables for event scripts. The scripts read this file themselves."""
        return self.etc / "script.options"

    @property
    def event_scripts(self) -> Path:
        """The enabled event scripts."""
        return self.etc / "events" / "legacy"

    @property
    def notify_script(self) -> Path:
        """Runs after changes of the node's state that administrators may want to be notified of."""
        return self.etc / "notify.sh"

    @property
    def event_socket(self) -> Path:
        """Socket for requests to run event scripts and to show their results."""
        return self.run / "eventd.socket"

    @property
    def log_socket(self) -> Path:
        """Socket at which the daemon takes the log records of the node's other processes."""
        return self.run / "log.socket"

    @property
    def databases(self) -> tuple[Path, Path, Path]:
        """The directories that must exist before a database is opened."""
        return self.volatile, self.persistent, self.state

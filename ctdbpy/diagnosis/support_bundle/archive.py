# SPDX-License-Identifier: GPL-3.0-or-later
"""Writes a support bundle: answers of `ctdbctl`, configuration files, logs and the state of the host."""

from __future__ import annotations

import io
import json
import os
import shlex
import socket
import sys
import tarfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import ctdbpy
from ctdbpy.config.configuration import load
from ctdbpy.config.paths import Paths
from ctdbpy.diagnosis.support_bundle.masking import mask_data, mask_text
from ctdbpy.errors import ClientError, ConfigError, ProgramError
from ctdbpy.programs import run_forked, run_program
from ctdbpy.servers.smb import testparm
from ctdbpy.wire.text import format_json

#: Longer logs and files are truncated to their tail.
TAIL_BYTES: Final = 8 << 20
LOG_LINES: Final = 40_000
#: Samba may have a log for each client. Only the tails of this many recent ones are included.
MAX_SAMBA_LOGS: Final = 10
_SAMBA_LOG_BYTES: Final = 1 << 20
_SAMBA_LOG_DIR: Final = Path("/var/log/samba")
#: The timeout of each query. The bundle lists the queries that failed.
_TIMEOUT_S: Final = 20.0

#: Queries about the configuration files. They work without a daemon.
FILE_QUERIES: Final = ("node file", "config show", "config check")
#: Queries to this node's daemon. If the first one fails, no daemon runs, and the others are left out.
DAEMON_QUERIES: Final = (
    "status",
    "why",
    "events",
    "node list",
    "cluster leader",
    "cluster lmasters",
    "cluster lock-status",
    "cluster mode",
    "ip list",
    "ip interfaces",
    "db list",
    "script list",
    *(f"script status {event}" for event in ("startup", "monitor", "takeip", "releaseip", "ipreallocated")),
    "config show --running",
)
#: Queries about every connected node, through this node's daemon.
NODE_QUERIES: Final = (
    "node uptime NODE",
    "node runstate NODE",
    "node role NODE",
    "node statistics NODE",
    "tunable list -n NODE",
    "why NODE",
)
#: Part of the error text of `script status` for an event that has never run. It counts as an answer.
_NEVER_RUN: Final = "it has never run"
_SYSTEM_COMMANDS: Final = (
    "uname -a",
    "uptime",
    "free",
    "df -h",
    "mount",
    "ip -details address",
    "ip route show table all",
    "ip rule",
    "ss -tanp",
    "nft list ruleset",
    "ps -eo pid,ppid,stat,cls,rtprio,rss,etime,wchan:32,args",
    "systemctl --no-pager status ctdbpyd smbd winbind nmbd",
    "journalctl --no-pager -k -n 2000",
    "dpkg-query -l ctdb* samba* libtdb* nfs-ganesha* tgt",
    testparm.COMMAND_LINE,
)


#: Takes arguments of `ctdbctl`. Returns a function that runs them, and prints the answer as JSON.
PrepareQuery = Callable[[list[str]], Callable[[], int]]


def write_bundle(path: Path, name: str, prepare: PrepareQuery) -> list[str]:
    """Write the archive, with `name` as its top directory. Returns what is missing. Raises ClientError."""
    try:
        # Other users cannot read the file, and an existing file is not overwritten.
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        with open(fd, "wb") as stream, tarfile.open(fileobj=stream, mode="w:gz") as archive:
            bundle = _Bundle(archive, name, prepare)
            bundle.collect()
    except FileExistsError:
        raise ClientError(f"cannot write '{path}': it exists already; name another file with -o") from None
    except OSError as error:
        path.unlink(missing_ok=True)
        raise ClientError(f"cannot write '{path}': {error.strerror}") from error
    return bundle.missing


@dataclass(slots=True)
class _Bundle:
    archive: tarfile.TarFile
    name: str
    prepare: PrepareQuery
    missing: list[str] = field(default_factory=list)

    def collect(self) -> None:
        """Add everything. `missing` lists what could not be collected."""
        for query in FILE_QUERIES:
            self._add_query(f"answers/{query.replace(' ', '-')}.json", query)
        for query in DAEMON_QUERIES:
            is_answered = self._add_query(f"answers/{query.replace(' ', '-')}.json", query)
            if query == DAEMON_QUERIES[0] and not is_answered:
                break
        for pnn in self._connected_nodes():
            for query in NODE_QUERIES:
                name = query.partition(" NODE")[0].replace(" ", "-")
                # Do not wait again for a node that did not answer.
                if not self._add_query(f"nodes/{pnn}/{name}.json", query.replace("NODE", str(pnn))):
                    break
        paths = Paths.from_environment(os.environ)
        for file in sorted({*_configuration_files(paths), Path("/etc/samba/smb.conf")}):
            self._add_file(f"configuration/{str(file).lstrip('/')}", file)
        self._add_logs(paths)
        for number, line in enumerate(_SYSTEM_COMMANDS):
            self._add_output(f"system/{number:02d}-{line.partition(' ')[0]}.txt", shlex.split(line))
        about = {
            "ctdbpy": ctdbpy.__version__,
            "python": sys.version,
            "host": socket.gethostname(),
            "made": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
            "absent": self.missing,
        }
        self._add("about.json", json.dumps(about, indent=2) + "\n")

    def _connected_nodes(self) -> list[int]:
        """Nodes that can be asked, as this one's daemon sees them."""
        data = self._query("node list")
        rows = data.get("nodes", []) if isinstance(data, dict) else []
        return [
            row["pnn"]
            for row in rows
            if not {"DISCONNECTED", "DELETED"} & set(str(row.get("state")).split("|"))
        ]

    def _query(self, query: str) -> Any:
        """Run ctdbctl. Returns its JSON answer, or None with an entry in `missing` that says why."""
        try:
            # A process for each query: one that hangs or crashes must not abort the whole bundle.
            result = run_forked(self.prepare(query.split()), timeout_s=_TIMEOUT_S, title=query)
        except ProgramError as error:
            self.missing.append(f"{query}: {error.reason}")
            return None
        try:
            data = json.loads(result.stdout)
        except ValueError:
            data = {"error": result.errors}
        if "error" not in data:
            return data
        if _NEVER_RUN in data["error"]:
            return {"said": data["error"]}
        self.missing.append(f"{query}: {mask_text(data['error']).strip()}")
        return None

    def _add_query(self, file: str, query: str) -> bool:
        data = self._query(query)
        if data is not None:
            self._add(file, format_json(mask_data(data), indent=2) + "\n")
        return data is not None

    def _add_output(self, file: str, argv: list[str]) -> None:
        try:
            result = run_program(argv, timeout_s=_TIMEOUT_S)
        except ProgramError as error:
            self.missing.append(f"{argv[0]}: {error.reason}")
        else:
            text = (result.stdout + result.stderr)[-TAIL_BYTES:].decode(errors="replace")
            self._add(file, f"# {shlex.join(argv)}\n{mask_text(text)}")

    def _add_file(self, name: str, file: Path, limit: int = TAIL_BYTES) -> None:
        try:
            with file.open("rb") as stream:
                size = stream.seek(0, os.SEEK_END)
                stream.seek(max(0, size - limit))
                text = stream.read(limit).decode(errors="replace")
        except FileNotFoundError:
            return
        except OSError as error:
            self.missing.append(f"{file}: {error.strerror}")
            return
        self._add(name, mask_text(text))

    def _add_logs(self, paths: Paths) -> None:
        try:
            location = load(paths).settings.log_location
        except ConfigError as error:
            self.missing.append(f"log: {error}")
            location = ""
        kind, _colon, rest = location.partition(":")
        if kind == "file" and rest not in ("", "-"):
            self._add_file("log/log.ctdb", Path(rest))
            self._add_file("log/log.ctdb.1", Path(f"{rest}.1"))
        for each in samba_logs(_SAMBA_LOG_DIR):
            self._add_file(f"log/samba/{each.name}", each, _SAMBA_LOG_BYTES)
        self._add_output(
            "log/journal.txt", ["journalctl", "--no-pager", "-t", "ctdbpyd", "-n", str(LOG_LINES)]
        )

    def _add(self, name: str, text: str) -> None:
        data = text.encode(errors="replace")
        entry = tarfile.TarInfo(f"{self.name}/{name}")
        entry.size, entry.mode, entry.mtime = len(data), 0o600, int(time.time())
        self.archive.addfile(entry, io.BytesIO(data))


def samba_logs(directory: Path) -> list[Path]:
    """The most recently modified logs of Samba's daemons."""
    found = [each for each in directory.glob("log.*") if each.is_file() and each.suffix not in (".gz", ".xz")]
    return sorted(found, key=lambda each: -each.stat().st_mtime)[:MAX_SAMBA_LOGS]


def _configuration_files(paths: Paths) -> Iterator[Path]:
    """The node's configuration files."""
    yield from (paths.cluster, paths.own_node, paths.conf, paths.tunables, paths.public_addresses)
    yield from (paths.home_nodes, paths.script_options, paths.cluster_options, paths.etc / "nodes")
    yield paths.own_conf
    for pattern in ("tunables.d/*.tunables", "events/legacy/*.options", "nfs-checks.d/*.check"):
        yield from sorted(paths.etc.glob(pattern))

# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's configuration as `testparm` prints it.

The output is cached between events, as the registry may be slow.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from ctdbpy.config.schema.storage import CEPHFS
from ctdbpy.errors import CheckError, ClientError, ServiceError
from ctdbpy.services.runtime import commands, configured
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.storage import locations
from ctdbpy.services.storage.locations import DirectLocation
from ctdbpy.services.storage.shares import Share

_TESTPARM: Final = ("testparm", "-v", "-s")
_TESTPARM_TIMEOUT_S: Final = 20
_DAEMON_TIMEOUT_S: Final = 2
#: Samba keeps other spaces, such as the ideographic one.
_BLANKS: Final = " \t\r"
_TRANSPORT_PORTS: Final = {"tcp": 445, "nbt": 139}
MODULES: Final = "vfs objects"
FILEID: Final = "fileid"
#: The mark of a share of the desired state. Samba stores a parameter with a colon, and ignores it.
MANAGED: Final = "ctdbpy:managed"
CONTINUOUS: Final = "continuous availability"
PERSISTENT: Final = "persistent handles"
CLUSTERED_OPEN_IDS: Final = "ctdb:smbxsrv_open_global.tdb"
#: With "yes", a listing fetches the record of each file, for the write time of those that are open.
SEARCH_ASKS: Final = "smbd search ask sharemode"
#: smbd opens a persistent handle with O_SYNC, but reopens it without when its client reclaims it. The client
#: does not repeat acknowledged writes, so smbd has to sync each. Source: Samba 4.25's source3/smbd/durable.c.
SYNCED_WRITES: Final = {"strict sync": "yes", "sync always": "yes"}
#: smbd grants no durable or persistent handle on a share whose state the kernel has, too.
DURABLE_SHARE: Final = {
    "durable handles": "yes",
    "kernel oplocks": "no",
    "kernel share modes": "no",
    "posix locking": "no",
}
CONTINUOUS_SHARE: Final = {**DURABLE_SHARE, **SYNCED_WRITES, CONTINUOUS: "yes"}

# $1: the cache file. $2: the registry's sequence number. If another refresh runs, this one exits at once.
# testparm takes seconds for thousands of shares, so it runs only if a file or the registry has changed, and
# once an hour for an include that was missed. The shell writes the file, because testparm does not notice a
# full disk.
_REFRESH_SCRIPT: Final = rf"""
exec 9>"$1.lock"
flock -n 9 || exit 0
includes() {{
    tr -d '\r' <"$1" | sed -nE 's,^\s*(include|config *file)\s*=\s*(/.*\S)\s*$,\2,Ip' | sort -u |
        while read -r file; do echo "$file"; [ -z "$2" ] || includes "$file" "${{2#.}}"; done
}}
stamp() {{
    main=$(sed -n 's/^Load smb config files from //p' "$1.said")
    {{ echo "$main"; includes "$main" ...; includes "$1" ...; }} | sort -u |
        xargs -d '\n' stat -Lc '%n %i %s %z'
    echo "$2 $(date +%H)"
}}
now=$(stamp "$@" 2>&1)
if [ -s "$1" ] && [ -s "$1.said" ] && [ "$now" = "$(cat "$1.stamp")" ]; then exit 0; fi
if output=$(timeout -k 1 {_TESTPARM_TIMEOUT_S} testparm -v -s 2>"$1.said"); then
    printf '%s\n' "$output" >"$1.new" && mv "$1.new" "$1" && rm -f "$1.trouble" &&
        printf %s "$now" >"$1.stamp"
else
    echo "exit status $?" >>"$1.said"
    mv "$1.said" "$1.trouble"
fi
"""


@dataclass(frozen=True, slots=True)
class SambaConfiguration:
    """The sections by name, each with its parameters by testparm's names."""

    sections: Mapping[str, Mapping[str, str]]

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse the output of testparm."""
        sections: dict[str, dict[str, str]] = {}
        section = sections.setdefault("global", {})
        for line in text.split("\n"):
            line = line.strip(_BLANKS)
            if line.startswith("[") and line.endswith("]"):
                section = sections.setdefault(line[1:-1], {})
            elif "=" in line and not line.startswith(("#", ";")):
                name, _, value = line.partition("=")
                section[name.strip()] = value.strip(_BLANKS)
        return cls(sections)

    def ports(self) -> list[int]:
        """The TCP ports on which smbd listens."""
        options = self.sections["global"]
        # Newer Samba has "server smb transports" ("tcp", "nbt", "tcp:4450"). "smb ports" is its old name.
        words = options.get("server smb transports") or options.get("smb ports", "")
        found = []
        for word in words.replace(",", " ").split():
            name, _, number = word.rpartition(":")
            if number.isdigit() and name in ("", *_TRANSPORT_PORTS):
                found.append(int(number))
            elif word in _TRANSPORT_PORTS:
                found.append(_TRANSPORT_PORTS[word])
        return found

    @property
    def limits_processes(self) -> bool:
        """Whether smbd refuses new clients above `max smbd processes`."""
        return self.sections["global"].get("max smbd processes", "0") != "0"

    def shares(self) -> list[Share]:
        """The shares that are available and lie in directories of this host, each once."""
        found = []
        for name, options in self.sections.items():
            directory = options.get("path", "").replace('"', "")
            is_remote = any(map(is_remote_module, split_list(self._option(options, MODULES))))
            is_off = self._option(options, "available").lower() == "no"
            if name == "global" or not directory.startswith("/") or is_remote or is_off:
                continue
            if "%" in directory:
                found.append(Share(os.path.dirname(directory.partition("%")[0]), is_parent=True))
            else:
                is_writable = self._option(options, "read only").lower() == "no"
                found.append(Share(directory, is_writable or bool(self._option(options, "write list"))))
        return list(dict.fromkeys(found))

    def location_of(self, name: str) -> DirectLocation | None:
        """Where a share lies that smbd reaches without a mount. None for other sections."""
        if name == "global" or not (module := locations.direct_module(split_list(self.text(name, MODULES)))):
            return None
        path = self.text(name, "path").replace('"', "")
        return locations.from_parameters(module, name, path, lambda each: self.parametric(name, each))

    def direct_shares(self) -> dict[str, DirectLocation]:
        """By name, the available file shares that smbd reaches without a mount."""
        return {
            name: location
            for name in self.sections
            if (location := self.location_of(name))
            and self.text(name, "path")
            and self.value(name, "available") != "no"
            and self.value(name, "printable") != "yes"
        }

    def direct_storage(self) -> set[tuple[str, str]]:
        """See `FileServer`."""
        return {(each.kind, each.name) for each in map(self.location_of, self.sections) if each}

    def directory_of(self, name: str) -> Share | None:
        """What `shares` has for one section."""
        single = SambaConfiguration({each: self.sections[each] for each in ("global", name)})
        return next(iter(single.shares()), None)

    def without_fileid(self) -> dict[str, str]:
        """The directories, by name, of the shares whose files smbd identifies by their device number."""
        names = [name for name in self.sections if FILEID not in split_list(self.text(name, MODULES))]
        return {name: each.directory for name in names if (each := self.directory_of(name))}

    def without_posix_locks(self) -> dict[str, str | DirectLocation]:
        """The directories, by name, of the shares whose locks NFS clients do not see.

        Whatever `posix locking` says, Samba's modules for CephFS pass on no locks.
        """
        names = [
            name
            for name in self.sections
            if self.value(name, "posix locking") == "no" or self.value(name, "fruit:time machine") == "yes"
        ]
        return {
            **{name: e.directory for name in names if (e := self.directory_of(name)) and not e.is_parent},
            **{name: e for name, e in self.direct_shares().items() if e.kind == CEPHFS or name in names},
        }

    @property
    def has_local_open_ids(self) -> bool:
        """See `open_ids`. testparm prints such a parameter as it was written."""
        values = [
            text for name, text in self.sections["global"].items() if name.lower() == CLUSTERED_OPEN_IDS
        ]
        return bool(values) and values[-1].lower() in ("no", "false", "off", "0")

    def durable_shares(self) -> list[str]:
        """The names of the shares that grant durable or persistent handles."""
        return [
            name
            for name in self.sections
            if name != "global"
            and (
                self.value(name, "fruit:time machine") == "yes"
                or self.value(name, CONTINUOUS) == "yes"
                or (self.value(name, "durable handles"), self.value(name, "posix locking")) == ("yes", "no")
            )
        ]

    def unsynced_continuous_shares(self) -> list[str]:
        """The names of the shares that grant persistent handles, but lack `SYNCED_WRITES`."""
        return [
            name
            for name in self.sections
            if name != "global"
            and self.value(name, CONTINUOUS) == self.value("global", PERSISTENT) == "yes"
            and any(self.value(name, option) != value for option, value in SYNCED_WRITES.items())
        ]

    def value(self, section: str, name: str) -> str:
        """A parameter's value in a section, in lower case. Empty if Samba does not know it."""
        return self.text(section, name).lower()

    def text(self, section: str, name: str) -> str:
        """Like `value`, in its own case."""
        return self._option(self.sections.get(section, {}), name)

    def parametric(self, section: str, name: str) -> str:
        """Like `text`, for a name with a colon. testparm prints that as it was written."""
        for each in (self.sections.get(section, {}), self.sections["global"]):
            for key, text in each.items():
                if ":" in key and key.lower().replace(" ", "") == name:
                    return text
        return ""

    def _option(self, share: Mapping[str, str], name: str) -> str:
        return share.get(name, self.sections["global"].get(name, ""))


class ConfigurationCache:
    """The cached output of testparm, in the service's state directory."""

    def __init__(self, state: Path) -> None:
        self._cache_file = state / "smb.conf"
        self._error_file = state / "smb.conf.trouble"

    def load(self) -> SambaConfiguration | None:
        """The cached configuration; None if there is none yet."""
        return SambaConfiguration.parse(text) if (text := self.text()) else None

    def text(self) -> str:
        """The cached output; "" if there is none yet."""
        try:
            return self._cache_file.read_text(encoding="utf-8", errors="replace").strip()
        except FileNotFoundError:
            return ""

    def run_testparm(self) -> SambaConfiguration:
        """Run testparm now, and cache its output. Raises CheckError."""
        try:
            result = commands.run(_TESTPARM, timeout_s=_TESTPARM_TIMEOUT_S)
        except ServiceError as error:
            raise CheckError(str(error)) from None
        temporary = self._cache_file.with_suffix(f".{os.getpid()}")
        temporary.write_text(result.output, encoding="utf-8")
        temporary.rename(self._cache_file)
        self._error_file.unlink(missing_ok=True)
        return SambaConfiguration.parse(result.output)

    def refresh(self, event: ScriptEvent) -> None:
        """In the background, run testparm for the next event if the configuration may have changed."""
        # Imported here, because no other event of 50.samba needs them.
        from ctdbpy.client.connection import Connection
        from ctdbpy.wire.controls import Control
        from ctdbpy.wire.records import db_id_of

        try:
            with Connection(configured.daemon_socket(event), timeout_s=_DAEMON_TIMEOUT_S) as connection:
                number = connection.try_ask(Control.GET_DB_SEQNUM, db_id_of("registry.tdb"))
        except ClientError:
            number = time.time()
        commands.spawn_detached(["sh", "-c", _REFRESH_SCRIPT, "sh", str(self._cache_file), str(number)])

    def refresh_error(self) -> str | None:
        """Why the last refresh failed; None if it succeeded."""
        try:
            output = self._error_file.read_text(encoding="utf-8", errors="replace")
        except FileNotFoundError:
            return None
        return "; ".join(output.split("\n")[-3:-1])

    def invalidate(self) -> None:
        """Delete the cache file, so that the next event runs testparm."""
        self._cache_file.unlink(missing_ok=True)


def split_list(text: str) -> list[str]:
    """The items of a parameter such as `valid users`."""
    return [each.replace('"', "") for each in re.findall(r'(?:"[^"]*"|[^ \t,"])+', text)]


def join_list(items: Iterable[str]) -> str:
    """The reverse of `split_list`."""
    return " ".join(f'"{each}"' for each in items)


def programs_of(parameters: Iterable[tuple[str, str]]) -> list[str]:
    """The programs that Samba runs for clients by these parameters, if they are given by full paths."""
    found = (
        re.match(r"[\"']?(/[\w./+-]+)(?:[\s\"';]|$)", text)
        for name, text in parameters
        if name.endswith(("exec", "dfree command", "quota command", "username map script"))
    )
    return sorted({each[1] for each in found if each})


def is_remote_module(module: str) -> bool:
    """Whether smbd reaches the file system itself with this VFS module."""
    return bool(locations.direct_module([module]))


def clustering_option(is_clustered: bool) -> str:
    """Makes one of Samba's tools use the cluster's databases or the host's own, whatever smb.conf says."""
    return f"--option=clustering={'yes' if is_clustered else 'no'}"


def main_file() -> Path:
    """The real path of smb.conf. Raises ServiceError."""
    return Path(build_option("CONFIGFILE") or "/etc/samba/smb.conf").resolve()


def build_option(name: str) -> str:
    """A path that is compiled into smbd, or "". Raises ServiceError."""
    found = re.search(rf"{name}: (.+)", commands.run(["smbd", "-b"], timeout_s=_TESTPARM_TIMEOUT_S).output)
    return found[1] if found else ""

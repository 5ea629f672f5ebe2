# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's configuration as `testparm` prints it. This module only interprets that text."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, Self

from ctdbpy.config.schema.storage import CEPHFS
from ctdbpy.servers.facts import locations
from ctdbpy.servers.facts.locations import DirectLocation, Share

#: Samba keeps other spaces, such as the ideographic one.
_BLANKS: Final = " \t\r"
_TRANSPORT_PORTS: Final = {"tcp": 445, "nbt": 139}
#: Samba treats the sections with these names specially.
RESERVED: Final = ("global", "globals", "homes", "printers", "print$", "ipc$", "admin$")
MODULES: Final = "vfs objects"
FILEID: Final = "fileid"
#: The mark of a share of the desired state. Samba stores a parameter with a colon, and ignores it.
MANAGED: Final = "ctdbpy:managed"
#: The mark with the name of each SID in the lists of such a share, as items `SID=NAME`.
SID_NAMES: Final = "ctdbpy:names"
CONTINUOUS: Final = "continuous availability"
PERSISTENT: Final = "persistent handles"
DURABLE: Final = "durable handles"
CLUSTERED_OPEN_IDS: Final = "ctdb:smbxsrv_open_global.tdb"
#: With "yes", a listing fetches the record of each file, for the write time of those that are open.
SEARCH_ASKS: Final = "smbd search ask sharemode"
#: smbd opens a persistent handle with O_SYNC, but reopens it without when its client reclaims it. The client
#: does not repeat acknowledged writes, so smbd has to sync each. Source: Samba 4.25's source3/smbd/durable.c.
SYNCED_WRITES: Final = {"strict sync": "yes", "sync always": "yes"}
#: In the registry, this prefix and a name of SYNCED_WRITES keep a continuous share's own value, or UNSET.
PREVIOUS: Final = "ctdbpy:previous "
UNSET: Final = "unset"
#: smbd grants no durable or persistent handle on a share whose state the kernel has, too.
DURABLE_SHARE: Final = {
    DURABLE: "yes",
    "kernel oplocks": "no",
    "kernel share modes": "no",
    "posix locking": "no",
}
EXCLUDES_DURABLE_HANDLES: Final = (
    "cannot grant durable handles: no other node could reconnect them; "
    "run 'ctdbctl share local-open-ids --off' first"
)
CONTINUOUS_SHARE: Final = {**DURABLE_SHARE, **SYNCED_WRITES, CONTINUOUS: "yes"}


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

    def writes_through(self, share: str) -> bool:
        """Whether smbd syncs each write to this share before it answers."""
        return all(self.value(share, name) == text for name, text in SYNCED_WRITES.items())

    def shares(self) -> list[Share]:
        """The shares that are available and lie in directories of this host, each once."""
        found = []
        for name, options in self.sections.items():
            directory = options.get("path", "").replace('"', "")
            is_remote = _has_remote_module(self._option(options, MODULES))
            is_off = self._option(options, "available").lower() == "no"
            if name == "global" or not directory.startswith("/") or is_remote or is_off:
                continue
            if "%" in directory:
                found.append(Share(posixpath.dirname(directory.partition("%")[0]), is_parent=True))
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

    def modules_of(self, name: str) -> list[str]:
        """The `vfs objects` of a share."""
        return split_list(self.text(name, MODULES))

    def modules(self) -> set[str]:
        """The `vfs objects` of all shares."""
        return {module for name in self.sections for module in self.modules_of(name)}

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


def split_list(text: str) -> list[str]:
    """The items of a parameter such as `valid users`."""
    return [each.replace('"', "") for each in re.findall(r'(?:"[^"]*"|[^ \t,"])+', text)]


def join_list(items: Iterable[str]) -> str:
    """The reverse of `split_list`."""
    return " ".join(f'"{each}"' for each in items)


def sids_by_name(parameters: Mapping[str, str]) -> dict[str, str]:
    """The SIDs that stand for names in the lists of a share."""
    items = (each.partition("=") for each in split_list(parameters.get(SID_NAMES, "")))
    return {name: sid for sid, _, name in items}


def named_list(parameters: Mapping[str, str], text: str) -> list[str]:
    """The entries of one of a share's lists, with the names that its SIDs stand for."""
    names = {sid: name for name, sid in reversed(sids_by_name(parameters).items())}
    return list(dict.fromkeys(names.get(each, each) for each in split_list(text)))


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


@lru_cache(maxsize=64)
def _has_remote_module(modules: str) -> bool:
    """Thousands of shares have only a few lists of modules."""
    return any(map(is_remote_module, split_list(modules)))


def clustering_option(is_clustered: bool) -> str:
    """Makes one of Samba's tools use the cluster's databases or the host's own, whatever smb.conf says."""
    return f"--option=clustering={'yes' if is_clustered else 'no'}"

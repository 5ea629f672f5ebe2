# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the shares that have files of a directory."""

from __future__ import annotations

from collections.abc import Iterable

from ctdbpy.servers.facts.directories import at_and_above
from ctdbpy.servers.smb.smb_conf import MODULES, SambaConfiguration, split_list


class ServedDirectories:
    """The directories of Samba's shares, indexed by path.

    A file needs the same id and the same permissions in all shares that have it.
    names: only these, in place of those whose paths are the host's.
    """

    def __init__(self, configuration: SambaConfiguration, names: Iterable[str] | None = None) -> None:
        self._configuration = configuration
        self._at: dict[str, str] = {}
        self._below: dict[str, str] = {}
        if names is None:
            names = [each for each in configuration.sections if not configuration.location_of(each)]
        for name in names:
            text = configuration.sections[name].get("path", "").replace('"', "").partition("%")[0]
            if text.startswith("/"):
                path, *parents = at_and_above(text)
                self._at[path] = name
                self._below |= dict.fromkeys(parents, name)

    def overlapping(self, text: str) -> str | None:
        """The name of a share at, above or below a path."""
        paths = list(at_and_above(text))
        for path in paths:
            if path in self._at:
                return self._at[path]
        return self._below.get(paths[0])

    def has_acls(self, path: str) -> bool:
        """Whether Windows ACLs may bind the clients of this directory already."""
        return any(self.has_module(each, "acl_xattr") for each in ("global", self.overlapping(path)) if each)

    def has_module(self, section: str, module: str) -> bool:
        return module in split_list(self._configuration.text(section, MODULES))

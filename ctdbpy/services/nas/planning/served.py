# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the shares that have files of a directory."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import PurePosixPath

from ctdbpy.services.smb.smb_conf import MODULES, SambaConfiguration, split_list


class ServedDirectories:
    """A file needs the same id and the same permissions in all shares that have it.

    names: only these, in place of those whose paths are the host's.
    """

    def __init__(self, configuration: SambaConfiguration, names: Iterable[str] | None = None) -> None:
        self._configuration = configuration
        self._at: dict[PurePosixPath, str] = {}
        self._below: dict[PurePosixPath, str] = {}
        if names is None:
            names = [each for each in configuration.sections if not configuration.location_of(each)]
        for name in names:
            text = configuration.sections[name].get("path", "").replace('"', "").partition("%")[0]
            if text.startswith("/"):
                self._at[PurePosixPath(text)] = name
                self._below |= dict.fromkeys(PurePosixPath(text).parents, name)

    def overlapping(self, text: str) -> str | None:
        """The name of a share at, above or below a path."""
        path = PurePosixPath(text)
        above = (self._at[each] for each in (path, *path.parents) if each in self._at)
        return next(above, self._below.get(path))

    def has_acls(self, path: str) -> bool:
        """Whether Windows ACLs may bind the clients of this directory already."""
        return any(self.has_module(each, "acl_xattr") for each in ("global", self.overlapping(path)) if each)

    def has_module(self, section: str, module: str) -> bool:
        return module in split_list(self._configuration.text(section, MODULES))

# SPDX-License-Identifier: GPL-3.0-or-later
"""What a client may do with a file, once a server has admitted it. `smb` and `nfs` make the sessions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.nas.access.model import files, new_files
from ctdbpy.nas.access.model.decisions import Decision, Right, Verdict, all_of, allowed, unknown
from ctdbpy.nas.access.model.people import credentials_of
from ctdbpy.nas.access.model.permissions import Credentials, Namer, Permissions

#: The names from the root of the file system to a file.
Parts = tuple[str, ...]
#: Memory must not grow with a tree in which each file has permissions of its own.
REMEMBERED_MAX: Final = 4096
#: Owns no file that exists, and is in none of its groups.
_ANOTHER_USER: Final = credentials_of(2**32 - 4, 2**32 - 4, (), ())
_NO_LIMIT: Final = allowed("")


@dataclass(frozen=True, slots=True)
class Location:
    """A file or a folder. chain: the permissions of the root and of each part; empty if they are unknown."""

    parts: Parts
    chain: tuple[Permissions, ...]


@dataclass(frozen=True, slots=True)
class Session:
    """A user at a share or an export.

    Attributes:
        admission, reading, writing: What the server's settings say, whatever the file.
        identity: Whether `credentials` are known, and why they are not the user's own.
        depth: The number of parts of the directory that is served.
        smb: The parameters of the share; None for an export.
        delete_child: Whether the share's own permissions let a folder's ACL allow deleting its files.
    """

    admission: Decision
    reading: Decision
    writing: Decision
    identity: Decision
    credentials: Credentials
    depth: int
    smb: Mapping[str, str] | None = None
    delete_child: Decision = _NO_LIMIT
    _checked: dict[tuple[Permissions, Right | None, bool], Decision] = field(
        default_factory=dict, init=False, compare=False
    )

    def setting(self, right: Right) -> Decision:
        """Whether the server's settings give a right."""
        return all_of(self.admission, self.reading if right is Right.READ else self.writing)

    def has_more_than(self, other: Session) -> bool:
        """Whether it has a right by the server's settings, or a group, that the other one lacks."""
        for right in Right:
            own, others = (all_of(each.setting(right), each.identity).verdict for each in (self, other))
            if own is not Verdict.NO and others is Verdict.NO:
                return True
        return not self.credentials.gids <= other.credentials.gids

    def decide(self, location: Location, right: Right, name_of: Namer) -> Decision:
        """Whether the user has a right on a file. A refusal names the first obstacle on the way to it."""
        setting = self.setting(right)
        if setting.verdict is Verdict.NO or self.identity.verdict is not Verdict.YES:
            return all_of(setting, self.identity)
        if not location.chain:
            return unknown("its directory cannot be read, or differs between users")

        if right is Right.DELETE and location.chain[-1].is_directory:
            folder = location.chain[-1]
            made = new_files.create(folder, _ANOTHER_USER, self.smb, is_directory=False)
            if made is None:
                return all_of(setting, unknown("the permissions of a new file cannot be foreseen"))
            location = Location((*location.parts, "*"), (*location.chain, made))

        on_files = self._check_path(location, right, name_of)
        if self.identity.cause:
            on_files = Decision(on_files.verdict, f"{self.identity.cause}, and {on_files.cause}")
        result = all_of(setting, on_files)
        if result.verdict is Verdict.YES and (listed := setting.cause or self.admission.cause):
            return allowed(f"{listed}, and {result.cause}")
        return result

    def may_pass(self, folders: Sequence[Permissions], name_of: Namer) -> Verdict:
        """Whether the permissions of these folders, from the root on, let the user through."""
        return all_of(allowed(""), *self._check_folders(folders, name_of).values()).verdict

    def _check_folders(self, folders: Sequence[Permissions], name_of: Namer) -> dict[int, Decision]:
        """The check of each folder that counts, by its depth."""
        checks = {}
        for depth, folder in enumerate(folders):
            if depth >= self.depth:
                checks[depth] = self._check(folder, None, name_of)
            elif self.smb is not None:
                # smbd enters the share by its path, as the user. An NFS client gets a handle for the export.
                checks[depth] = self._check(folder, None, name_of, by_kernel=True)
        return checks

    def _check_path(self, location: Location, right: Right, name_of: Namer) -> Decision:
        """Check each folder on the way, and then the file."""
        *folders, file = location.chain
        checks = self._check_folders(folders, name_of)
        if right is Right.DELETE:
            checks[len(folders)] = files.check_delete(
                folders[-1], file, self.credentials, self.smb, name_of, delete_child=self.delete_child
            )
        else:
            checks[len(folders)] = self._check(file, right, name_of)
        if self.smb is not None and len(folders) == self.depth:
            entering = self._check(file, None, name_of, by_kernel=True)
            checks[self.depth] = all_of(entering, checks[self.depth])

        result = all_of(*checks.values())
        depths = [depth for depth, check in checks.items() if check is result]
        depth = depths[-1] if result.verdict is Verdict.YES else depths[0]
        return Decision(result.verdict, f"on '{format_path(location.parts[:depth])}', {result.cause}")

    def _check(
        self, file: Permissions, right: Right | None, name_of: Namer, *, by_kernel: bool = False
    ) -> Decision:
        """The check of one file. right: None to pass through it. by_kernel: without smbd's own check."""
        found = self._checked.get((file, right, by_kernel))
        if found is None:
            smb = None if by_kernel else self.smb
            if right is None:
                found = files.check_traverse(file, self.credentials, smb, name_of)
            else:
                found = files.check(file, self.credentials, right, smb, name_of)
            if len(self._checked) > REMEMBERED_MAX:
                self._checked.clear()
            self._checked[file, right, by_kernel] = found
        return found


def split_path(path: str) -> Parts:
    return tuple(each for each in path.split("/") if each not in ("", "."))


def format_path(parts: Sequence[str]) -> str:
    return "/" + "/".join(parts)


def is_within(parts: Parts, top: Parts) -> bool:
    return parts[: len(top)] == top

# SPDX-License-Identifier: GPL-3.0-or-later
"""One case: a server as an administrator has made it by hand, and the commands that follow its adoption."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import PurePosixPath

#: The first two were made with useradd, have homes, and are adopted. bert has a primary group of his own.
USERS = {"anna": 3001, "bert": 3002, "carl": 3003, "dora": 3004}
TEAMS = {"sales": 4001, "audit": 4002}
UIDS = {**USERS, "root": 0, "nobody": 65534, "visitor": 3009}
#: hr has no members.
GIDS = {**TEAMS, "users": 100, "bert": 3002, "hr": 4009, "root": 0}
GUESTS = "(guests)"
#: Login names without an account. A username map may give the first one to anna.
ALIAS, STRANGER = "The Boss", "stranger"

#: The clients' addresses. No `hosts allow` or `hosts deny` keeps the first one out.
OFFICE, LOBBY = "10.78.0.71", "10.78.0.90"
EXPORTS = {
    "/cluster/open": ("10.78.0.0/24",),
    "/cluster/narrow": (f"{OFFICE}(rw,no_root_squash)",),
    "/cluster/mixed": ("10.78.0.64/28(rw)", "10.78.0.0/24(ro)"),
    "/cluster/squashed": (f"{OFFICE}(rw)", f"{LOBBY}(rw,all_squash,anonuid=3003,anongid=4001)"),
}
NOT_EXPORTED = "/cluster/smb"
SMB_CONF = "/etc/samba/smb.conf"
#: A department's folder, to which only root has access at first.
CLOSED = "hr"


def primary_group(user: str) -> str:
    return user if user in GIDS else "users"


@dataclass(frozen=True, slots=True)
class Ace:
    """An entry of a Windows ACL. trustee: a user, a @group, or a SID."""

    trustee: str
    mask: int
    is_deny: bool = False
    flags: int = 0

    def __repr__(self) -> str:
        return f"{self.trustee}:{'DENIED' if self.is_deny else 'ALLOWED'}/{self.flags}/{self.mask:#x}"


@dataclass(frozen=True, slots=True)
class File:
    """A file, or a folder if its name has no suffix. acl: as for `setfacl -m`. windows: is set by SMB."""

    path: str
    owner: str
    group: str
    mode: int
    acl: str = ""
    windows: tuple[Ace, ...] = ()

    def __str__(self) -> str:
        return f"{self.path:16} {self.owner}:{self.group} {self.mode:04o} {self.acl} {self.windows or ''}"


def is_folder(path: str) -> bool:
    return not PurePosixPath(path).suffix


@dataclass(frozen=True, slots=True)
class Command:
    """name: its words in ctdbctl. arguments: those of its function."""

    name: str
    arguments: dict

    def __str__(self) -> str:
        return f"{self.name} {self.arguments}"


@dataclass(frozen=True, slots=True)
class Case:
    """All that a seed decides.

    Attributes:
        top: The directory of `tree`, directly below one of `EXPORTS` or `NOT_EXPORTED`.
        teams: By user, the groups beside the primary one.
        texts: smb.conf and the files that it names, by path.
        shares: By name, the share's folder in the tree.
    """

    seed: int
    top: str
    teams: dict[str, list[str]]
    tree: tuple[File, ...]
    texts: dict[str, str]
    shares: dict[str, str]
    commands: tuple[Command, ...]
    share_acls: dict[str, tuple[Ace, ...]] = field(default_factory=dict)
    nfs_version: int = 3

    @property
    def export(self) -> str | None:
        parent = str(PurePosixPath(self.top).parent)
        return parent if parent in EXPORTS else None

    def paths(self, share: str) -> list[str]:
        """The files and folders of a share, relative to it."""
        paths = [PurePosixPath(each.path) for each in self.tree]
        folder = self.shares[share]
        return [str(path.relative_to(folder)) for path in paths if path.is_relative_to(folder)]

    def locate(self, share: str, path: str) -> PurePosixPath:
        """The path on the node."""
        return PurePosixPath(self.top, self.shares[share], path)

    def mentions(self, words: str) -> bool:
        """Whether the configuration or a command has these words, in any case and spacing."""
        return words.lower().replace(" ", "") in f"{self.texts} {self.commands}".lower().replace(" ", "")

    def __str__(self) -> str:
        lines = [f"groups: {self.teams}", f"share ACLs: {self.share_acls}"]
        if self.export:
            lines.append(f"NFSv{self.nfs_version}: {self.export} {' '.join(EXPORTS[self.export])}")
        lines += [f"--- {self.top}", *map(str, self.tree)]
        for path, text in self.texts.items():
            lines += [f"--- {path}", text.rstrip()]
        return "\n".join([*lines, "--- commands", *map(str, self.commands)])

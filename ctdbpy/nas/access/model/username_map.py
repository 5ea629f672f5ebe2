# SPDX-License-Identifier: GPL-3.0-or-later
"""The file of Samba's `username map`, which says which account a name at the login gets.

Source: smb.conf(5), and Samba's source3/auth/user_util.c.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple, Self

from ctdbpy.servers.smb.smb_conf import split_list


class _Line(NamedTuple):
    account: str
    entries: list[str]
    is_final: bool


@dataclass(frozen=True, slots=True)
class UsernameMap:
    """is_member: whether the user with a name is in the group with a name."""

    lines: list[_Line]
    is_member: Callable[[str, str], bool]

    @classmethod
    def parse(cls, text: str, is_member: Callable[[str, str], bool]) -> Self:
        lines = []
        for line in text.replace("\\\n", "").splitlines():
            left, _, right = line.strip().partition("=")
            account = left.removeprefix("!").strip()
            if account and account[0] not in "#;":
                lines.append(_Line(account, split_list(right), is_final=left.startswith("!")))
        return cls(lines, is_member)

    def account_of(self, name: str) -> str:
        """The last line that matches counts, unless an earlier one begins with `!`."""
        account = name
        for line in self.lines:
            if any(self._matches(name, entry) for entry in line.entries):
                account = line.account
                if line.is_final:
                    break
        return account

    def reaches(self, account: str) -> bool:
        """Whether some name leads to an account."""
        names = [account]
        for line in self.lines:
            if line.account.casefold() == account.casefold():
                names += line.entries
        return any(self.account_of(name).casefold() == account.casefold() for name in names)

    def _matches(self, name: str, entry: str) -> bool:
        if "*" in entry or entry.casefold() == name.casefold():
            return True
        return entry.startswith(("@", "+", "&+")) and self.is_member(name, entry.lstrip("@+&"))

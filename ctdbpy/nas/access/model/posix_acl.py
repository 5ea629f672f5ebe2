# SPDX-License-Identifier: GPL-3.0-or-later
"""A POSIX ACL in a form that is easy to edit. Source: acl(5), and Linux's fs/posix_acl.c."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final, Self

from ctdbpy.servers.storage import acls
from ctdbpy.servers.storage.acls import EXECUTE, READ, WRITE, PosixEntry, Trustee

ALL: Final = READ | WRITE | EXECUTE


@dataclass(slots=True)
class PosixAcl:
    """The bits of each entry, before the mask. `group` and `named` are the group class, which it limits."""

    owner: int
    group: int
    others: int
    named: dict[Trustee, int] = field(default_factory=dict)
    mask: int | None = None

    @classmethod
    def of_mode(cls, mode: int) -> Self:
        return cls(mode >> 6 & ALL, mode >> 3 & ALL, mode & ALL)

    @classmethod
    def of(cls, entries: Iterable[PosixEntry]) -> Self:
        by_tag, named = {}, {}
        for tag, bits, number in entries:
            if tag in (acls.USER, acls.GROUP):
                named[Trustee(tag == acls.GROUP, number)] = bits
            else:
                by_tag[tag] = bits
        return cls(
            by_tag[acls.USER_OBJ], by_tag[acls.GROUP_OBJ], by_tag[acls.OTHER], named, by_tag.get(acls.MASK)
        )

    @property
    def entries(self) -> tuple[PosixEntry, ...]:
        """In the kernel's order."""
        found = [
            (acls.USER_OBJ, self.owner, -1),
            (acls.GROUP_OBJ, self.group, -1),
            (acls.OTHER, self.others, -1),
        ]
        for trustee, bits in self.named.items():
            found.append((acls.GROUP if trustee.is_group else acls.USER, bits, trustee.id))
        if self.mask is not None:
            found.append((acls.MASK, self.mask, -1))
        return tuple(sorted(found, key=lambda each: (each[0], each[2])))

    @property
    def limit(self) -> int:
        """The most that the group class gets. The mode shows this as the bits of the group."""
        return self.group if self.mask is None else self.mask

    @property
    def mode(self) -> int:
        return self.owner << 6 | self.limit << 3 | self.others

    @property
    def used_bits(self) -> int:
        """The bits that any entry of the group class has."""
        used = self.group
        for bits in self.named.values():
            used |= bits
        return used

    def chmod(self, mode: int) -> None:
        self.owner, self.others = mode >> 6 & ALL, mode & ALL
        if self.mask is None:
            self.group = mode >> 3 & ALL
        else:
            self.mask = mode >> 3 & ALL

    def take_from_group_class(self, bits: int) -> None:
        self.group &= ~bits
        self.named = {trustee: own & ~bits for trustee, own in self.named.items()}

    def put(self, trustee: Trustee, bits: int) -> None:
        """Give an account these effective bits. The wider mask uncovers nothing for the other entries."""
        limit = self.limit
        self.take_from_group_class(bits & ~limit)
        self.named[trustee] = bits
        self.mask = limit | bits

    def narrow_mask(self, bits: int) -> None:
        """Take those of these bits from the mask that no entry has."""
        if self.mask is None:
            return
        mask = self.mask & ~(bits & ~self.used_bits)
        # Linux skips an ACL whose mask is empty, so its entries would no longer keep anybody out.
        if mask or not (self.named and self.others):
            self.mask = mask

    def drop_needless_mask(self) -> None:
        if not self.named and self.group & self.limit == self.limit:
            self.group, self.mask = self.limit, None


def spell(bits: int) -> str:
    """As `ls` does: "r-x"."""
    return "".join(
        letter if bits & bit else "-" for letter, bit in (("r", READ), ("w", WRITE), ("x", EXECUTE))
    )

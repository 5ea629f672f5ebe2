# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster's shared keys: the key file's format, and key derivation.

All nodes have the same keys. A node uses the first one and accepts all of them, so that a key can be rotated
online. No key is used directly: each purpose has its own secret, derived from the key.

A new key has a higher id than all before it, and keys that are made at the same time have different ids.
So the ids alone tell which of two files is the newer one, and a node that was away adopts the right one
(`order`).
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from ctdbpy.errors import ConfigError

ID_LETTERS: Final = 8
SECRET_BYTES: Final = 32
#: The one in use, the one before it, and the one that comes next.
KEYS_MAX: Final = 3

#: A new id is up to this much higher than it has to be. The amount is derived from the secret.
_ID_JITTER_MAX: Final = 1 << 18

LINK: Final = "ctdbpy node link 1"
HEARTBEAT: Final = "ctdbpy heartbeat 1"
BACKUP: Final = "ctdbpy backup 1"
DELETIONS: Final = "ctdbpy deleted nodes 1"
_ID_PURPOSE: Final = "ctdbpy key id 1"

_LINE: Final = re.compile(rf"([0-9a-f]{{{ID_LETTERS}}})[ \t]+([0-9a-f]{{{2 * SECRET_BYTES}}})", re.I)


@dataclass(frozen=True, slots=True)
class ClusterKey:
    """One shared key. `id` is public: it names the key in logs, tables and on the wire."""

    id: str
    secret: bytes

    def __repr__(self) -> str:
        """Without the secret, which must not get into a log."""
        return f"ClusterKey(id={self.id!r})"

    def derive(self, purpose: str) -> bytes:
        """The 32 bytes to use for `purpose`, for example `LINK` or `HEARTBEAT`."""
        return hmac.digest(self.secret, purpose.encode(), "sha256")


def new_key(known: Collection[ClusterKey], now_s: float, secret: bytes) -> ClusterKey:
    """Return the key that follows these ones. Its id is about the time in seconds since 1970.

    An administrator or cron may run the same command on all nodes at once. The ids must differ then, or
    the nodes would mistake different keys for the same one.

    secret: 32 random bytes. Raises ConfigError if the ids are used up, which only ids made by hand can be.
    """
    number = max(int(now_s), *(int(key.id, 16) + 1 for key in known), 1)
    if number >= 16**ID_LETTERS:
        raise ConfigError(
            f"cannot make a key that follows key {max(key.id for key in known)}: no id is higher"
        )
    jitter = int.from_bytes(ClusterKey("", secret).derive(_ID_PURPOSE)[:4], "little") % _ID_JITTER_MAX
    return ClusterKey(f"{min(number + jitter, 16**ID_LETTERS - 1):0{ID_LETTERS}x}", secret)


def order(ids: Sequence[str]) -> tuple[str, str, int]:
    """Sort key for the lists of key ids that one cluster has had: newer lists sort higher.

    During a rotation the lists are `old`, `old new`, `new old` and `new`.
    """
    if not ids:
        return "", "", 0
    return ids[0], max(ids), -sum(each < ids[0] for each in ids)


def next_ids(ids: Sequence[str]) -> tuple[str, ...]:
    """The next list of a rotation, once all nodes have this one. At the end it is the same."""
    newest = max(ids, default="")
    if ids and ids[0] != newest:
        return (newest, *(each for each in ids if each != newest))
    return tuple(ids[:1])


def parse_keys(text: str, source: str) -> tuple[ClusterKey, ...]:
    """Read lines `ID SECRET`; empty lines and those that begin with # are skipped.

    source: The file's name for errors. Raises ConfigError, whose text never has a part of a secret.
    """
    keys: dict[str, ClusterKey] = {}
    for number, line in enumerate(text.splitlines(), start=1):
        stripped = line.strip()
        if not stripped or stripped.startswith("#"):
            continue
        match = _LINE.fullmatch(stripped)
        if match is None:
            raise ConfigError(
                f"cannot read '{source}:{number}': a key is {ID_LETTERS} hexadecimal digits, a blank and "
                f"{2 * SECRET_BYTES} more digits; copy the file from another node"
            )
        key = ClusterKey(match[1].lower(), bytes.fromhex(match[2]))
        if key.id in keys:
            raise ConfigError(f"cannot read '{source}:{number}': key {key.id} is in an earlier line, too")
        keys[key.id] = key
    if not keys:
        raise ConfigError(f"cannot read '{source}': it has no key; 'ctdbctl cluster key make' makes one")
    if len(keys) > KEYS_MAX:
        raise ConfigError(f"cannot use '{source}': it has {len(keys)} keys, and {KEYS_MAX} is the most")
    return tuple(keys.values())


def keys_text(keys: tuple[ClusterKey, ...]) -> str:
    """The text of a key file with these keys, the one in use first."""
    return "".join(f"{key.id} {key.secret.hex()}\n" for key in keys)

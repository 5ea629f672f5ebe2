# SPDX-License-Identifier: GPL-3.0-or-later
"""Takes NFS-Ganesha's name for an NFSv4 client apart."""

from __future__ import annotations


def host_of(client: str) -> str:
    """The address in the name of an NFSv4 client: `::ffff:192.0.2.1-(18:Linux NFSv4.2 host)`, or ""."""
    address, separator, _ = client.partition("-(")
    return address.removeprefix("::ffff:") if separator else ""


def is_linux(client: str) -> bool:
    """Whether this is the client of the Linux kernel, which opens no file with a deny mode.

    Source: Linux, encode_share_access() in fs/nfs/nfs4xdr.c, and the names in fs/nfs/nfs4proc.c.
    """
    return owner_of(client).startswith("Linux NFSv4.")


def owner_of(client: str) -> str:
    """What an NFSv4 client calls itself. NFS-Ganesha writes that in hex if it has a slash."""
    name = client.replace("/", "").partition("(")[2].partition(":")[2].removesuffix(")")
    if not name.startswith("0x"):
        return name
    try:
        return bytes.fromhex(name[2:]).partition(b"\0")[0].decode(errors="replace")
    except ValueError:
        return name

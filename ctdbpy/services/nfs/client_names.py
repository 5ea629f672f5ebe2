# SPDX-License-Identifier: GPL-3.0-or-later
"""Takes NFS-Ganesha's name for an NFSv4 client apart."""

from __future__ import annotations


def host_of(client: str) -> str:
    """The address in the name of an NFSv4 client: `::ffff:192.0.2.1-(18:Linux NFSv4.2 host)`, or ""."""
    address, separator, _ = client.partition("-(")
    return address.removeprefix("::ffff:") if separator else ""


def owner_of(client: str) -> str:
    """What an NFSv4 client calls itself. NFS-Ganesha writes that in hex if it has a slash."""
    name = client.replace("/", "").partition("(")[2].partition(":")[2].removesuffix(")")
    if not name.startswith("0x"):
        return name
    try:
        return bytes.fromhex(name[2:]).partition(b"\0")[0].decode(errors="replace")
    except ValueError:
        return name

# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster's computer account: its Kerberos keys and its service principals. Raises ServiceError."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.runtime import commands
from ctdbpy.servers.domain import ads
from ctdbpy.servers.smb import testparm

#: An encryption type, the length of its key, and the key as a hex dump.
_KEY: Final = re.compile(r"keytype +: \w+ \((\d+)\)\n.*\n.*DATA_BLOB length=(\d+)\n((?:\[\w+\] .*\n)+)")


@dataclass(frozen=True, slots=True)
class MachineAccount:
    """joined: tells one join from the next.

    keys: each with its encryption type. They are those of the password, of the two before it, for which
    clients may still have tickets, and of the next one while Samba is changing it.
    """

    name: str
    realm: str
    joined: str
    keys: list[tuple[int, bytes]] = field(repr=False)

    def principals(self, service: str) -> list[str]:
        return [f"{service}/{host}".lower() for host in (f"{self.name}.{self.realm}", self.name)]

    def register(self, service: str) -> None:
        """Have the domain issue tickets for a service. An account may ask that for its own names."""

        def missing() -> list[str]:
            listed = ads.run("setspn", "list", self.name, "--machine-pass").lower().split()
            return [each for each in self.principals(service) if each not in listed]

        for principal in missing():
            try:
                ads.run("setspn", "add", self.name, principal, "--machine-pass")
            except ServiceError as error:
                if principal in missing():  # Otherwise another node was quicker.
                    raise ServiceError(
                        f"cannot register {principal!r} ({error}); does another account have it?"
                    ) from None


def is_member() -> bool:
    return bool(testparm.is_installed() and ads.configured_realm(ads.global_parameters()))


def read() -> MachineAccount | None:
    """From secrets.tdb, so this needs no domain controller. None outside of a domain."""
    parameters = ads.global_parameters() if testparm.is_installed() else {}
    if not (realm := ads.configured_realm(parameters)):
        return None
    argv = ["net", "primarytrust", "dumpinfo", "--force"]
    # No error may quote the output, which has the passwords.
    result = commands.run(argv, timeout_s=ads.TIMEOUT_S, check=False)
    keys = []
    for enctype, length, dump in _KEY.findall(result.output):
        digits = [each for line in dump.splitlines() for each in line.split()[1:17]]
        keys.append((int(enctype), bytes.fromhex("".join(digits[: int(length)]))))
    if result.status or not keys or not (joined := re.search(r"join_time +: (.*)", result.output)):
        raise ServiceError("'net primarytrust dumpinfo' finds no keys of the computer account")
    return MachineAccount(parameters["netbios name"], realm, joined[1], list(dict.fromkeys(keys)))

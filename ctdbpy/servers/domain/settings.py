# SPDX-License-Identifier: GPL-3.0-or-later
"""A domain member's parameters in the [global] section of Samba's registry. Functions raise ServiceError."""

from __future__ import annotations

from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.servers.domain import ads, membership
from ctdbpy.servers.domain.membership import Membership
from ctdbpy.servers.smb import registry

_RANGE: Final = "idmap config * : range"
#: autorid gives each domain a million ids, and keeps these ranges in a clustered database.
_IDMAP: Final = {
    "idmap config * : backend": "autorid",
    _RANGE: "1000000-1999999999",
    "idmap config * : rangesize": "1000000",
}
#: Debian's smb.conf has `yes`, but PAM does not know domain users without libpam-winbind.
_PAM: Final = {"obey pam restrictions": "no"}


def identity(record: Membership) -> dict[str, str]:
    """The parameters that `net ads` needs before the registry has them."""
    membership.validate(record)
    return {
        "security": "ads",
        "server role": "member server",
        "realm": record["realm"],
        # Until the workgroup is known, any name will do: `net` locates controllers by the realm.
        "workgroup": record["workgroup"] or "WORKGROUP",
        "netbios name": record["name"],
    }


def to_replace(record: Membership) -> dict[str, str | None]:
    """The registry's values of the parameters that a join will set. An administrator's id mapping stays."""
    parameters = ads.global_parameters()
    has_idmap = _RANGE.replace(" ", "") in (name.replace(" ", "").lower() for name in parameters)
    current = dict(registry.read()["global"])
    if parameters.get("clustering", "").lower() == "no":
        # After a leave, the nodes still need one name.
        current.setdefault("netbios name", parameters["netbios name"])
    return {name: current.get(name) for name in _all(record) if not (has_idmap and name in _IDMAP)}


def store(record: Membership, *, is_member: bool) -> None:
    """Set the member's parameters, or put back those that they have replaced."""
    if old := record["replaced"]:
        new = _all(record)
        registry.update_section(
            "global", {name: (new if is_member else old)[name] for name in new if name in old}
        )


def verify(record: Membership) -> None:
    """Fail unless the registry's parameters are in effect on this node."""
    parameters = ads.global_parameters()
    for name, value in identity(record).items():
        if parameters.get(name, "").lower() != value.lower():
            raise ServiceError(
                f"Samba has '{name} = {parameters.get(name, '')}', but the domain needs '{value}'; "
                "'include = registry' has to come after that line of smb.conf"
            )


def _all(record: Membership) -> dict[str, str]:
    return identity(record) | _PAM | _IDMAP

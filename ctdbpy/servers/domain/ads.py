# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's `net ads`, the tool that talks to domain controllers. All functions raise ServiceError."""

from __future__ import annotations

import importlib
import re
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, TypedDict

from ctdbpy.errors import ServiceError
from ctdbpy.programs import ProgramResult
from ctdbpy.runtime import commands
from ctdbpy.servers.smb import testparm

TIMEOUT_S: Final = 12.0
#: Kerberos refuses clocks that differ by more.
_CLOCK_SKEW_MAX_S: Final = 300
#: Samba's gencache.tdb has the key NEG_CONN_CACHE/DOMAIN,SERVER for each controller that has just failed.
_NEGATIVE_CACHE: Final = "NEG_CONN_CACHE/"
#: How `net` reports a wrong password, or an account that is unknown, disabled or locked.
_REFUSALS: Final = re.compile(
    r"invalid.credentials|logon.failure|logon is invalid|preauthentication failed|client.*not found"
    r"|client.*unknown|revoked|account.*(disabled|locked)|machine credentials|access.denied|trust.*account"
    r"|invalid_account_name|no_such_user",
    re.IGNORECASE,
)


class Refused(ServiceError):
    """The domain does not accept the account or its password."""


class Login(TypedDict):
    """An account that may add computers to the domain."""

    user: str
    password: str


@dataclass(frozen=True, slots=True)
class Controller:
    """A domain controller that answers. `clock_error` says if this node's clock is too far from its own."""

    name: str
    address: str
    clock_error: str


def global_parameters() -> Mapping[str, str]:
    """The [global] section that Samba uses on this node, with defaults."""
    return testparm.read(timeout_s=TIMEOUT_S).sections["global"]


def configured_realm(parameters: Mapping[str, str]) -> str:
    """The realm if these parameters make Samba a member of an Active Directory domain, else ""."""
    security, role = parameters.get("security", "").lower(), parameters.get("server role", "")
    is_member = security == "ads" or (security == "auto" and role.startswith("member"))
    return parameters.get("realm", "").upper() if is_member else ""


def validate_login(login: Login) -> None:
    """Refuse what `net` would misread."""
    # The error does not quote the user: the text after a '%' would be a password.
    if not login["user"] or "%" in login["user"] or not login["user"].isprintable():
        raise ServiceError("cannot use this user: give only the account's name, without '%' and a password")
    if not login["password"] or "\0" in login["password"]:
        raise ServiceError("cannot use this password: it is empty, or has a NUL character")


def run(
    *arguments: str,
    login: Login | None = None,
    overrides: Mapping[str, str] | None = None,
    environ: Mapping[str, str] | None = None,
    timeout_s: float = TIMEOUT_S,
) -> str:
    """Run `net ads`, and return its output. `overrides` take the place of parameters in smb.conf.

    winbindd puts a controller that rejects the machine account into Samba's negative connection cache, as if
    it were dead. `net` then skips it unless it is named, so after a failure these controllers are tried, too.
    """
    deadline_s, overrides = time.monotonic() + timeout_s, overrides or {}
    argv = ["net", "ads", *arguments, *(f"--option={key}={value}" for key, value in overrides.items())]
    # With a cache in memory, no ticket is left behind, and root's own tickets are not used.
    variables = {**(environ or {}), "LC_ALL": "C.UTF-8", "KRB5CCNAME": "MEMORY:ctdbpy"}
    if login:
        validate_login(login)
        argv.append(f"--user={login['user']}")
        variables["PASSWD"] = login["password"]
    title = f"net ads {arguments[0]}"
    result = commands.run(argv, timeout_s=timeout_s, check=False, environ=variables, title=title)
    if result.status and not _is_refusal(result):
        with suppress(ServiceError):  # The first failure says more than a timeout of a retry.
            for server in _skipped_controllers(
                overrides.get("realm") or configured_realm(global_parameters())
            ):
                left_s = deadline_s - time.monotonic()
                retry = commands.run(
                    [*argv, f"--server={server}"], timeout_s=left_s, check=False, environ=variables
                )
                if not retry.status or _is_refusal(retry):
                    result = retry
                    break
    if result.status:
        summary = re.search(r"^Failed to (?:join|leave) domain: (.*)", result.output, re.MULTILINE)
        reason = summary[1] if summary else result.last_line or f"exit status {result.status}"
        raise (Refused if _is_refusal(result) else ServiceError)(f"'{title}' failed: {reason}")
    return result.output


def clear_negative_cache() -> None:
    """Let Samba on this node retry all controllers now, instead of in a minute."""
    for domain, server in _negative_cache():
        # This fails if Samba has removed the entry meanwhile.
        commands.run(
            ["net", "cache", "del", f"{_NEGATIVE_CACHE}{domain},{server}"], timeout_s=TIMEOUT_S, check=False
        )


def find_controller(overrides: Mapping[str, str] | None = None) -> Controller:
    """Locate a domain controller, without logging in."""
    fields = dict(line.partition(": ")[::2] for line in run("info", overrides=overrides).splitlines())
    is_skewed = abs(int(fields.get("Server time offset", 0))) > _CLOCK_SKEW_MAX_S
    error = "the clock differs from the domain controller's by more than 5 minutes" if is_skewed else ""
    return Controller(fields.get("LDAP server name", ""), fields.get("LDAP server", ""), error)


def register(name: str, addresses: Sequence[str]) -> None:
    """Replace the addresses of a name in the domain's DNS."""
    if addresses:
        # Without --force, `net` changes nothing if DNS has these addresses among others.
        run("dns", "register", name, *addresses, "--force", "--machine-pass", timeout_s=2 * TIMEOUT_S)
    else:
        run("dns", "unregister", name, "--machine-pass")


def delete_dns_tombstone(name: str, login: Login) -> None:
    """Free a host name in the domain's zone, if it has no records.

    On a Samba controller, a deleted name still belongs to the account that made it, even if that is gone.
    `net` cannot delete the object, so this uses Samba's Python bindings.
    """
    validate_login(login)
    # These come first: `load` also changes the smb.conf of child processes.
    url, member = f"ldap://{find_controller().name}", global_parameters()
    try:
        parameters = importlib.import_module("samba.param").LoadParm()
        parameters.load("/dev/null")  # These bindings cannot read the registry.
        for key in ("realm", "workgroup"):
            parameters.set(key, member[key])
        credentials = importlib.import_module("samba.credentials").Credentials()
        credentials.guess(parameters)
        credentials.parse_string(login["user"])
        credentials.set_password(login["password"])
        directory = importlib.import_module("samba").Ldb(url, lp=parameters, credentials=credentials)
        zone = f"DC={member['realm']},CN=MicrosoftDNS,DC=DomainDnsZones,{directory.get_default_basedn()}"
        for entry in directory.search(zone, expression=f"(&(name={name})(dNSTombstoned=TRUE))", attrs=[]):
            directory.delete(entry.dn)
    except Exception as error:  # The bindings' errors have no common class.
        raise ServiceError(f"cannot free the name {name!r} in DNS: {error}") from None


def _is_refusal(result: ProgramResult) -> bool:
    return bool(_REFUSALS.search(result.errors + result.output))


def _skipped_controllers(realm: str) -> list[str]:
    """The host names that the negative connection cache has for a realm. Kerberos cannot use addresses."""
    servers = {server.lower() for domain, server in _negative_cache() if domain.upper() == realm.upper()}
    return sorted(each for each in servers if not re.fullmatch(r"[\d.]*|.*:.*", each))


def _negative_cache() -> list[tuple[str, str]]:
    """The domain and the server of each entry."""
    output = commands.run(["net", "cache", "search", f"{_NEGATIVE_CACHE}*"], timeout_s=TIMEOUT_S).output
    return re.findall(rf"^Key: {_NEGATIVE_CACHE}([^,]+),(\S+)", output, re.MULTILINE)

# SPDX-License-Identifier: GPL-3.0-or-later
"""The kernel settings that let a node forward lock traffic without making it a router.

IPv4 is forwarded if the receiving interface says so, and `ip_forward` only sets all interfaces at once. So
the node sets the interfaces. If `ip_forward` is on, another program wants a router, such as 11.natgw.

IPv6 is forwarded if `all/forwarding` says so. An interface's own setting makes it behave as a router, which
ignores router advertisements. So the node leaves the interfaces as they were. If another program sets
`all/forwarding`, the kernel sets them all, which shows at `lo`.

Source: Linux, Documentation/networking/ip-sysctl.rst.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Final

from ctdbpy.errors import ServiceError

ROOT: Final = Path("/proc/sys/net")

_IPV4_ROUTER: Final = "ipv4/ip_forward"
_IPV6_ROUTER: Final = "ipv6/conf/lo/forwarding"
_IPV6_FORWARDING: Final = "ipv6/conf/all/forwarding"
#: A change of the first setting overwrites the others.
_SIDE_EFFECTS: Final = {
    _IPV4_ROUTER: ("ipv4/conf/all/accept_redirects",),
    _IPV6_FORWARDING: ("ipv6/conf/*/forwarding", "ipv6/conf/*/force_forwarding"),
}


def is_writable() -> bool:
    """False in a container that may not change them."""
    return os.access(ROOT / _IPV4_ROUTER, os.W_OK)


def has_ipv6(interface: str = "") -> bool:
    """Whether IPv6 is enabled on an interface, or else in the kernel."""
    return read(f"ipv6/conf/{interface}/disable_ipv6") == "0" if interface else (ROOT / "ipv6").exists()


def missing(versions: Collection[int]) -> dict[str, str]:
    """The settings that have to change for forwarding by these IP versions, with their new values."""
    wanted = dict.fromkeys(_of_interfaces("ipv4/conf/*/forwarding", "0"), "1")
    wanted |= {name: "0" for name, value in _read_all("ipv4/conf/*/send_redirects").items() if value != "0"}
    # 1 accepts a packet only on the interface through which an answer would leave, 2 on any interface.
    wanted |= {name: "2" for name, value in _read_all("ipv4/conf/*/rp_filter").items() if value == "1"}
    if 6 in versions and read(_IPV6_FORWARDING) == "0":
        wanted |= {_IPV6_ROUTER: "0", _IPV6_FORWARDING: "1"}
    return wanted


def transit(original: Mapping[str, str]) -> dict[int, list[str]]:
    """For each IP version that the host forwards only for locks: the interfaces that route all the same.

    original: the settings that lock forwarding changes, with their values before that.
    """
    found = {}
    if original and read(_IPV4_ROUTER) == "0":
        routing = _of_interfaces("ipv4/conf/*/forwarding", "1")
        found[4] = [Path(name).parent.name for name in routing if name not in original]
    if _IPV6_FORWARDING in original and "0" in (read(_IPV6_ROUTER), read(_IPV6_FORWARDING)):
        found[6] = [Path(name).parent.name for name in _of_interfaces("ipv6/conf/*/force_forwarding", "1")]
    return found


def restore(original: Mapping[str, str]) -> None:
    """Undo the changes, but go on forwarding if the host has become a router since. Raises ServiceError."""
    not_routed = tuple(f"ipv{version}/" for version in transit(original))
    for name, value in original.items():
        if not name.endswith("/forwarding") or name.startswith(not_routed):
            write(name, value)


def stop_routing_ipv4() -> None:
    """Turn `ip_forward` off. Raises ServiceError."""
    write(_IPV4_ROUTER, "0")


def read(name: str) -> str:
    """A setting's value, or "" if there is no such setting."""
    try:
        return (ROOT / name).read_text(encoding="ascii").strip()
    except FileNotFoundError:
        return ""


def write(name: str, value: str) -> None:
    """Change one setting, and undo what the kernel changes with it. Raises ServiceError."""
    kept: dict[str, str] = {}
    for pattern in _SIDE_EFFECTS.get(name, ()):
        kept |= _read_all(pattern)
    kept.pop(name, None)
    # The kernel would delete the default routes that it has learnt, unless `accept_ra` is 2.
    learning = _of_interfaces("ipv6/conf/*/accept_ra", "1") if name == _IPV6_FORWARDING else []
    for step in (dict.fromkeys(learning, "2"), {name: value}, kept, dict.fromkeys(learning, "1")):
        for each in step.items():
            _write(*each)


def _write(name: str, value: str) -> None:
    try:
        if read(name) != value:
            (ROOT / name).write_text(value, encoding="ascii")
    except FileNotFoundError:
        pass  # The interface was removed.
    except OSError as error:
        raise ServiceError(f"cannot set '{ROOT / name}' to {value}: {error.strerror}") from None


def _read_all(pattern: str) -> dict[str, str]:
    names = sorted(str(path.relative_to(ROOT)) for path in ROOT.glob(pattern))
    return {name: read(name) for name in names}


def _of_interfaces(pattern: str, value: str) -> list[str]:
    """The settings of real interfaces that have this value."""
    names = (name for name, found in _read_all(pattern).items() if found == value)
    return [name for name in names if Path(name).parent.name not in ("all", "default")]

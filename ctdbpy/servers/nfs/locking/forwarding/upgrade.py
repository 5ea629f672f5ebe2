# SPDX-License-Identifier: GPL-3.0-or-later
"""Takes over from release 0.3.0, which turned on `ip_forward` and did not note whether it was on before."""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.host.ip import nftables
from ctdbpy.runtime import commands
from ctdbpy.servers.nfs.locking.forwarding import routes, rules, sysctls

#: Where hosts are made routers at boot.
_FILES: Final = (
    *(f"{top}/sysctl.d/*.conf" for top in ("etc", "run", "usr/lib", "usr/local/lib")),
    *(f"{top}/systemd/network*/**/*" for top in ("etc", "run")),
    *("etc/sysctl.conf", "etc/systemd/networkd.conf", "etc/rc.local", "etc/network/**/*"),
    *("etc/wireguard/*.conf", "etc/frr/frr.conf"),
)
_ROUTER_SETTING: Final = re.compile(
    r"""^[^#;\n]*(ip_forward|ipv4[./]conf[./]\S+[./]forwarding)\b(?!\s*=\s*0)
      | ^\s*(IPForward|IPv4Forwarding|IPMasquerade)\s*=\s*(yes|true|on|1|ipv4|both)
      | ^(router\s|ip\sforwarding)""",
    re.MULTILINE | re.VERBOSE,
)
_TIMEOUT_S: Final = 5.0


def take_over() -> None:
    """If that release's table is loaded, remove its routes, and stop routing. Raises ServiceError.

    A host goes on routing if anything suggests that it is meant to.
    """
    argv = ["nft", "--terse", "list", "table", *rules.TABLE.split()]
    table = commands.run(argv, timeout_s=_TIMEOUT_S, check=False).output
    if "chain early" in table and f"chain {rules.TRANSIT_CHAIN}" not in table:
        routes.remove()
        if not _is_configured_as_router() and not _has_rules_of_router():
            sysctls.stop_routing_ipv4()


def _is_configured_as_router() -> bool:
    for path in (path for pattern in _FILES for path in Path("/").glob(pattern) if path.is_file()):
        with suppress(OSError):
            if _ROUTER_SETTING.search(path.read_text(encoding="utf-8", errors="replace")):
                return True
    return False


def _has_rules_of_router() -> bool:
    """Whether another program filters routed packets or does NAT, as those for containers and VMs do."""
    with suppress(OSError):
        if "nat" in Path("/proc/net/ip_tables_names").read_text(encoding="ascii").split():
            return True
    try:
        found = nftables.list_ruleset(("ip", "inet"), skip_table=rules.TABLE.split()[1])
    except (HostError, KeyError, TypeError, ValueError):
        return True
    used = {(each["rule"]["table"], each["rule"]["chain"]) for each in found if "rule" in each}
    return any(
        (chain["table"], chain["name"]) in used
        and (chain.get("hook") == "forward" or chain.get("type") == "nat")
        for chain in (each["chain"] for each in found if "chain" in each)
    )

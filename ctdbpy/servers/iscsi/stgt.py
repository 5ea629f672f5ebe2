# SPDX-License-Identifier: GPL-3.0-or-later
"""The command line of tgtd, and the tgtadm commands that set it up.

The portal comes last, so that initiators can log in only when all else is complete.

Source: tgtd(8), tgtadm(8), README.lu_configuration of tgt.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from ctdbpy.config.services.iscsi_model import Lun, Target

PORT: Final = 3260
#: Environment variable with the socket between tgtd and tgtadm. Each tgtd has its own socket.
SOCKET_VARIABLE: Final = "TGT_IPC_SOCKET"
REFUSED: Final = "invalid request"
VENDOR: Final = "CTDBPY"
PRODUCT: Final = "DISK"
#: The caching mode page that tgtd makes, without the bit that promises a write cache (WCE).
_NO_WRITE_CACHE: Final = "8:0:18:0x10:0:0xff:0xff:0:0:0xff:0xff:0xff:0xff:0x80:0x14:0:0:0:0:0:0"

#: `-f`: tgtd must stay in the foreground, because this process holds the locks. tgtd does not start without a
#: portal, so it gets one that only this host can reach, at a free port.
TGTD_ARGV: Final = ("tgtd", "-f", "--iscsi", "portal=127.0.0.1:0")


def ping() -> list[str]:
    """A command that succeeds as soon as the tgtd listens."""
    return _tgtadm("show", "sys")


def new_target(target: Target) -> list[str]:
    """The first command for a target. It fails with REFUSED if tgtd does not accept the name."""
    return _tgtadm("new", "target", "--tid", str(target.number), "--targetname", target.name)


def configure(address: str, targets: Sequence[Target]) -> Iterator[list[str]]:
    """The commands that make a new tgtd serve these targets at an address."""
    users: set[str] = set()
    for target in targets:
        tid = ("--tid", str(target.number))
        yield new_target(target)
        for lun in target.luns:
            number = (*tid, "--lun", str(lun.number))
            flags = () if lun.write_cache else ("--bsoflags", "sync")
            yield _tgtadm(
                "new", "logicalunit", *number, "--backing-store", lun.file, "--bstype", "rdwr", *flags
            )
            yield _tgtadm("update", "logicalunit", *number, "--params", ",".join(_parameters(lun)))
        if target.user:
            account = ("--user", target.user)
            if target.user not in users:
                yield _tgtadm("new", "account", *account, "--password", target.password)
            users.add(target.user)
            yield _tgtadm("bind", "account", *tid, *account)
        for initiator in target.initiators:
            yield _tgtadm("bind", "target", *tid, *_initiator_option(initiator))
    yield _tgtadm("new", "portal", "--param", f"portal={_host(address)}:{PORT}")


def additions(address: str, served: Sequence[Target], desired: Sequence[Target]) -> list[list[str]] | None:
    """The commands that make a running tgtd serve `desired`. None if it has to be restarted for that."""
    before, after = list(configure(address, served)), list(configure(address, desired))
    users = {target.name: target.user for target in served}
    # A first CHAP user does not count as an addition: it takes access away from sessions that have logged in
    # without it.
    has_new_user = any(users.get(target.name, target.user) != target.user for target in desired)
    if has_new_user or any(argv not in after for argv in before):
        return None
    return [argv for argv in after if argv not in before]


def _parameters(lun: Lun) -> Iterator[str]:
    yield f"vendor_id={VENDOR}"
    yield f"product_id={PRODUCT}"
    yield f"scsi_id={lun.identifier}"
    yield f"scsi_sn={lun.serial}"
    if lun.read_only:
        yield "readonly=1"
    if not lun.write_cache:
        yield f"mode_page={_NO_WRITE_CACHE}"


def _initiator_option(initiator: str) -> tuple[str, str]:
    if initiator == "any":
        return "--initiator-address", "ALL"
    if initiator.startswith(("iqn.", "eui.")):
        return "--initiator-name", initiator
    return "--initiator-address", initiator


def _host(address: str) -> str:
    return f"[{address}]" if ":" in address else address


def _tgtadm(action: str, mode: str, *args: str) -> list[str]:
    return ["tgtadm", "--lld", "iscsi", "--op", action, "--mode", mode, *args]

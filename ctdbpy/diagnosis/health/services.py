# SPDX-License-Identifier: GPL-3.0-or-later
"""Which protocols a finding can affect."""

from __future__ import annotations

from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Cause, Condition, Level

SMB: Final = "smb"
NFS: Final = "nfs"
ISCSI: Final = "iscsi"
ALL: Final = (SMB, NFS, ISCSI)

_BY_SCRIPT: Final = {
    "47.samba-dcerpcd": SMB,
    "48.netbios": SMB,
    "49.winbind": SMB,
    "50.samba": SMB,
    "60.nfs": NFS,
    "61.nlm-forward": NFS,
    "70.iscsi": ISCSI,
}
#: For what no script of that protocol reports.
_BY_CODE: Final = {
    codes.SAMBA_NOT_SET_UP: SMB,
    codes.CLIENTS_FORWARDED: SMB,
    codes.NFS_GRACE_PERIOD: NFS,
    codes.NFS_KERBEROS_FAILING: NFS,
    codes.DOMAIN_GROUPS_STALE: NFS,
    codes.LUN_NOT_SERVED: ISCSI,
    codes.TARGET_ADDRESS_UNKNOWN: ISCSI,
}
#: No client notices these.
_HARMLESS: Final = frozenset(
    {
        *codes.SECTIONS["Alerts"],
        *codes.SECTIONS["The web UI"],
        codes.BACKUP_FAILING,
        codes.NIGHTLY_BACKUP_FAILED,
        codes.NIGHTLY_BACKUP_INCOMPLETE,
        codes.NIGHTLY_BACKUP_MISSED,
        codes.SNAPSHOT_FAILED,
        codes.SNAPSHOT_IN_FUTURE,
        codes.GRANT_EXPIRING,
        codes.CERTIFICATE_EXPIRING,
        codes.RISKS_NOT_CHECKED,
    }
)


def services_of(condition: Condition) -> tuple[str, ...]:
    """The protocols of the servers that a condition is about. A fault of a node or the cluster has all."""
    if condition.code in _HARMLESS:
        return ()
    if condition.code.cause in (Cause.NO_SERVICE, Cause.ADDRESS_UNSERVED):
        return ALL
    for each in condition.chain():
        if service := _own_service(each):
            return (service,)
    return () if condition.level is Level.OK else ALL


def _own_service(condition: Condition) -> str | None:
    if condition.code in _BY_CODE:
        return _BY_CODE[condition.code]
    if condition.code.subject == "share" or condition.code.cause is Cause.DOMAIN:
        return SMB
    return _BY_SCRIPT.get(condition.fact("script") or condition.origin)

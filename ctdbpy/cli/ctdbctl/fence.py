# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl fence`: whether lost nodes could be fenced, and which were."""

from __future__ import annotations

from ctdbpy.admin.commands import fences
from ctdbpy.cli.ctdbctl.framework.commands import Answer, group
from ctdbpy.cli.ctdbctl.framework.derived import derive
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.framework.tables import format_local_time

_EXIT_CODE_HELP = "Exits with 1 if a device does not work."

fence = group("Fence devices, which power off lost nodes.")


def _show(session: Session, report: fences.FenceReport) -> int:
    session.show(report, _format_status)
    return int(any(device.error for device in report.devices))


def _format_status(answer: Answer) -> str:
    lines = []
    for device in answer["devices"]:
        asked_by = ", ".join(map(str, device["asked_by"]))
        state = device["error"] or (
            "cannot be asked" if device["state"] == fences.UNKNOWN else device["state"]
        )
        duration = "" if device["seconds"] is None else f", took {device['seconds']:.1f} s"
        lines.append(
            f"node {device['node']}, {device['order']}. {device['device']}: {state} "
            f"[asked by node {asked_by}, {format_local_time(device['at'])}{duration}]"
        )
        if device["warning"]:
            lines.append(f"    WARNING: {device['warning']}")
    lines += [
        f"node {each['node']}: a watchdog resets it after {each['seconds']:g} s"
        for each in answer["watchdogs"]
    ]
    return "".join(f"{line}\n" for line in lines or ["no fence device is configured, or none was asked yet"])


def _format_history(answer: Answer) -> str:
    lines = [
        f"{format_local_time(each['at'])} node {each['node']}: {each['text']} [node {each['told_by']} says]"
        for each in answer["fences"]
    ]
    return "".join(f"{line}\n" for line in lines or ["no node was fenced"])


derive(fence, fences.status, show=_show, epilog=_EXIT_CODE_HELP)
derive(
    fence, fences.test, show=_show, epilog=f"Warns if a device is too slow for its timeout. {_EXIT_CODE_HELP}"
)
derive(fence, fences.history, show=lambda session, result: session.show(result, _format_history))

# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl fence`: whether lost nodes could be fenced, and which were."""

from __future__ import annotations

from typing import Any

import click

from ctdbpy.admin.commands import fences
from ctdbpy.cli.ctdbctl.framework.commands import NODE, group
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.why import format_local_time

_Answer = dict[str, Any]

fence = group("Fence devices, which power off lost nodes.")


@fence.command("status")
@click.pass_obj
def status(session: Session) -> int:
    """Show the fence devices of all nodes, as each node last saw them. Exits with 1 if one does not work.

    Nodes probe the devices when they start, and then once an hour.
    """
    return _show(session, session.run(fences.status))


@fence.command("test")
@click.argument("pnn", type=NODE, metavar="NODE")
@click.pass_obj
def test(session: Session, pnn: int) -> int:
    """Probe the fence devices of NODE now, from every other node. Nothing is powered off.

    Warns if a device is too slow for its timeout. Exits with 1 if a device does not work.
    """
    return _show(session, session.run(fences.test, node=pnn))


@fence.command("history")
@click.pass_obj
def history(session: Session) -> None:
    """Show which nodes were fenced, since the daemons started."""
    session.show(session.run(fences.history), _format_history)


def _show(session: Session, report: fences.FenceReport) -> int:
    session.show(report, _format_status)
    return int(any(device.error for device in report.devices))


def _format_status(answer: _Answer) -> str:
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


def _format_history(answer: _Answer) -> str:
    lines = [
        f"{format_local_time(each['at'])} node {each['node']}: {each['text']} [node {each['told_by']} says]"
        for each in answer["fences"]
    ]
    return "".join(f"{line}\n" for line in lines or ["no node was fenced"])

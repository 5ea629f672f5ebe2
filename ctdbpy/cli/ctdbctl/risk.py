# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl risk`: standing risks."""

from __future__ import annotations

from ctdbpy.admin.commands import risks
from ctdbpy.cli.ctdbctl.framework.commands import Answer, group
from ctdbpy.cli.ctdbctl.framework.derived import derive
from ctdbpy.cli.ctdbctl.framework.session import Session, terminal_width
from ctdbpy.cli.ctdbctl.framework.tables import format_findings, format_table

risk = group("Settings that endanger data, locks or access.")


def _format_risks(answer: Answer) -> str:
    mutes = f"\n{format_table(answer['mutes'], terminal_width())}" if answer["mutes"] else ""
    return (format_findings(answer["risks"]) or "no risks are known\n") + mutes


def _show(session: Session, answer: risks.StandingRisks) -> None:
    session.show(answer, _format_risks)


derive(risk, risks.list_, show=_show)
derive(risk, risks.check, show=_show)
derive(risk, risks.mute, positional=["subject"])
derive(risk, risks.unmute, positional=["subject"])

# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl explain`: the catalogue of conditions. It needs no daemon."""

from __future__ import annotations

import click

from ctdbpy.cli.ctdbctl.framework.commands import Answer, CtlCommand
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.conditions.codes import CATALOGUE
from ctdbpy.conditions.condition import Code
from ctdbpy.conditions.manual import fact_names, with_placeholders
from ctdbpy.config.parsing.values import did_you_mean
from ctdbpy.errors import NotFound


def _complete(_context: click.Context, _parameter: click.Parameter, prefix: str) -> list[str]:
    return [name for name in CATALOGUE if name.startswith(prefix)]


@click.command(cls=CtlCommand)
@supports_api
@click.argument("code", required=False, shell_complete=_complete)
@click.pass_obj
def explain(session: Session, code: str | None) -> None:
    """Explain what CODE means, and how to repair it. Without CODE, list all codes.

    `ctdbctl status` shows the code of each problem in brackets.
    """
    if code is None:
        session.show({"codes": [_describe(each) for each in CATALOGUE.values()]}, _format_list, verbatim=True)
        return
    name = code.strip(" []").lower().replace("-", "_")
    if name not in CATALOGUE:
        hint = did_you_mean(name, CATALOGUE) or "; 'ctdbctl explain' lists all"
        raise NotFound(f"cannot explain {code!r}: there is no such code{hint}")
    session.show(_describe(CATALOGUE[name]), _format_entry, verbatim=True)


def _describe(code: Code) -> Answer:
    return {
        "code": code.name,
        "level": code.level.name,
        "cause": code.cause.value,
        "words": with_placeholders(code, code.words),
        "meaning": code.meaning,
        "repair": with_placeholders(code, code.repair) or None,
        "facts": fact_names(code),
        "risk": code.risk,
    }


def _format_entry(entry: Answer) -> str:
    lines = [f"{entry['code']} ({entry['level']}): {entry['meaning']}", f"    words: {entry['words']}"]
    lines += [f"    repair: {entry['repair']}"] if entry["repair"] else []
    lines += [f"    risk: {entry['risk']}; see 'ctdbctl risk --help'"] if entry["risk"] else []
    lines += [f"    facts: {', '.join(entry['facts'])}"] if entry["facts"] else []
    return "".join(f"{line}\n" for line in lines)


def _format_list(answer: Answer) -> str:
    return "".join(f"{each['code']:<30}{each['level']:<9}{each['meaning']}\n" for each in answer["codes"])

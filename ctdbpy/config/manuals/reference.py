# SPDX-License-Identifier: GPL-3.0-or-later
"""Generates documentation from the tables of settings and tunables.

`python -m ctdbpy.config.manuals.reference settings.md` prints docs/reference/settings.md. With
`ctdbpy.conf.5` it prints the manual page.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from itertools import groupby

from ctdbpy.config.schema.table import SETTINGS, SettingSpec
from ctdbpy.wire.tunables import OWN_TUNABLES, TUNABLES, TunableSpec

SECTIONS = {
    "logging": "The log.",
    "cluster": "Nodes, their links, the quorum and fencing.",
    "database": "Directories and locks of databases.",
    "event": "Event scripts.",
    "failover": "Public addresses.",
    "legacy": "How the daemon starts.",
}


def settings_markdown() -> str:
    """Return docs/reference/settings.md."""
    lines = [
        "<!-- SPDX-License-Identifier: GPL-3.0-or-later -->",
        "<!-- Made by `python -m ctdbpy.config.manuals.reference settings.md`: change the tables only. -->",
        "# Settings and tunables",
        "",
        "The daemon reads a *setting* when it starts. A *tunable* is a number that `ctdbctl tunable set` can",
        "also change while it runs. Both stand in [cluster.yaml](configuration.md). Without that file, they",
        "stand in `/etc/ctdb/ctdb.conf`, and as lines `NAME=NUMBER` in `/etc/ctdb/ctdb.tunables` or",
        "`/etc/ctdb/tunables.d/*.tunables`.",
        "",
        "Settings marked **ours** exist only in this daemon; Debian's `ctdbd` ignores them. *newest* means",
        "that upstream has it only after release 4.17, *shared* that it must be the same on all nodes.",
        "A boolean is `true`, `yes`, `false` or `no`.",
        "",
        "## Settings",
    ]
    for section, rows in _by_section():
        lines += ["", f"### [{section}]", ""]
        lines += ["| option | values | default | meaning |", "|---|---|---|---|"]
        lines += [
            f"| `{row.option}`{_badges(row)} | "
            + " | ".join(map(_escape_cell, (_values(row), row.default, row.meaning)))
            + " |"
            for row in rows
        ]
    lines += ["", "## Tunables", ""]
    lines += _tunables_table(tuple(spec for spec in TUNABLES if not spec.obsolete and not spec.is_idle))
    lines += ["", "These exist only in this daemon. `ctdbctl tunable list` shows them, too:", ""]
    lines += _tunables_table(OWN_TUNABLES)
    idle = ", ".join(f"`{spec.name}`" for spec in TUNABLES if spec.is_idle)
    obsolete = ", ".join(f"`{spec.name}`" for spec in TUNABLES if spec.obsolete)
    lines += [
        "",
        "These can be set as in upstream, but have no effect. `man ctdbpy.conf` says why:",
        "",
        f"{idle}.",
        "",
        "These are obsolete. They can be read, but not set, and have no effect:",
        "",
        f"{obsolete}.",
    ]
    return "\n".join(lines) + "\n"


def settings_manual() -> str:
    """Return docs/man/ctdbpy.conf.5 in man(7)'s markup."""
    lines = [
        '.\\" SPDX-License-Identifier: GPL-3.0-or-later',
        '.\\" Made by python -m ctdbpy.config.manuals.reference ctdbpy.conf.5: change the tables only.',
        '.TH CTDBPY.CONF 5 "" ctdbpy "File formats"',
        ".SH NAME",
        "ctdbpy.conf \\- settings and tunables of ctdbpyd",
        ".SH DESCRIPTION",
        ".BR ctdbpyd (8)",
        "reads upstream's files in",
        ".IR /etc/ctdb ,",
        "so that a node can change over from ctdbd and back.",
        ".PP",
        ".I ctdb.conf",
        "is read once, at the start. It has sections, lines",
        '.IR "option " = " value" ,',
        "and comment lines that begin with # or ;. A backslash at the end continues a line. Unknown sections",
        "and options are ignored with a warning. If a value is wrong, the daemon reports the line and does",
        "not start.",
        ".PP",
        ".I ctdb.tunables",
        "and then each",
        ".I tunables.d/*.tunables",
        "in order of name have lines",
        ".IR NAME = NUMBER .",
        "A wrong line is reported and ignored; the others are used.",
        ".PP",
        "If there is a",
        ".IR /etc/ctdbpy/cluster.yaml ,",
        "it is read instead of these files, with the same names: see docs/reference/configuration.md.",
    ]
    for section, rows in _by_section():
        lines += [f".SH SETTINGS IN [{section}]", _escape_roff(SECTIONS[section])]
        for row in rows:
            lines += [
                ".TP",
                f'.BI "{row.option} = " "{_escape_roff(row.values)}"',
                f"{_escape_roff(row.meaning)}{_origin(row)}",
                ".br",
                f"Default: {_escape_roff(row.default)}.",
            ]
    for title, specs in (("TUNABLES", TUNABLES), ("OWN TUNABLES", OWN_TUNABLES)):
        lines += [f".SH {title}"]
        if specs is OWN_TUNABLES:
            lines += ["These exist only in this daemon. The list of tunables does not show them."]
        for spec in specs:
            if not spec.obsolete:
                unit = f" {spec.unit}" if spec.unit else ""
                lines += [
                    ".TP",
                    f'.BR {spec.name} " (default {spec.default}{_escape_roff(unit)})"',
                    _escape_roff(_meaning(spec)),
                ]
    lines += [".SH FILES", ".I /etc/ctdb/ctdb.conf", ".br", ".I /etc/ctdb/ctdbpy.conf", ".br"]
    lines += [".I /etc/ctdb/ctdb.tunables", ".br"]
    lines += [".I /etc/ctdb/tunables.d/*.tunables", ".SH SEE ALSO", ".BR ctdbpyd (8),", ".BR ctdb (7)"]
    return "\n".join(lines) + "\n"


DOCUMENTS: dict[str, Callable[[], str]] = {
    "settings.md": settings_markdown,
    "ctdbpy.conf.5": settings_manual,
}


def _by_section() -> Iterator[tuple[str, tuple[SettingSpec, ...]]]:
    for section, rows in groupby(SETTINGS, key=lambda row: row.section):
        yield section, tuple(rows)


def _badges(row: SettingSpec) -> str:
    origin = " **ours**" if row.is_extension else " *newest*" if row.is_after_4_17 else ""
    return f"{origin} *shared*" if row.must_match else origin


def _values(row: SettingSpec) -> str:
    return "boolean" if row.values == "true, yes, false, no" else row.values


def _origin(row: SettingSpec) -> str:
    if row.is_extension:
        return " Exists only in this daemon."
    return " Upstream has this only in releases after 4.17." if row.is_after_4_17 else ""


def _tunables_table(specs: tuple[TunableSpec, ...]) -> list[str]:
    lines = ["| name | default | meaning |", "|---|---|---|"]
    for spec in specs:
        lines.append(f"| `{spec.name}` | {_default(spec)} | {_escape_cell(_meaning(spec))} |")
    return lines


def _default(spec: TunableSpec) -> str:
    has_unit = spec.unit not in ("", "flag", "algorithm")
    return f"{spec.default} {spec.unit}" if has_unit else str(spec.default)


def _meaning(spec: TunableSpec) -> str:
    maximum = f"to {spec.most}" if spec.most < 0xFFFFFFFF else "up"
    return f"{spec.meaning} (from {spec.least} {maximum})" if spec.has_bounds else spec.meaning


def _escape_cell(text: str) -> str:
    return text.replace("|", "\\|").replace("*", "\\*").replace("<", "&lt;")


def _escape_roff(text: str) -> str:
    """Escape text for man(7): no requests at the start of a line, plain quotes and backslashes."""
    text = text.replace("\\", "\\e").replace('"', "\\(dq").replace("'", "\\(aq").replace("-", "\\-")
    return f"\\&{text}" if text.startswith(".") else text


def main(argv: list[str]) -> int:
    """Print the document that the command line names, settings.md by default."""
    name = argv[1] if len(argv) > 1 else "settings.md"
    if name not in DOCUMENTS:
        sys.stderr.write(f"cannot make '{name}': there is only {' and '.join(DOCUMENTS)}\n")
        return 2
    sys.stdout.write(DOCUMENTS[name]())
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv))

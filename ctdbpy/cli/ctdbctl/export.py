# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl export`: NFS exports."""

from __future__ import annotations

from ctdbpy.admin.commands import exports
from ctdbpy.cli.ctdbctl.framework.commands import Answer, group
from ctdbpy.cli.ctdbctl.framework.derived import derive
from ctdbpy.cli.ctdbctl.share import format_rows

export = group("NFS exports.")


def _format_list(answer: Answer) -> str:
    return format_rows(answer["exports"], "path", "clients") or "no exports; see 'ctdbctl export add'\n"


derive(export, exports.list_, show=lambda session, answer: session.show(answer, _format_list, verbatim=True))
derive(export, exports.add)
derive(export, exports.set_, positional=["clients"])
derive(export, exports.remove)

# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl export`: NFS exports."""

from __future__ import annotations

from functools import partial

from ctdbpy.admin.commands import exports
from ctdbpy.cli.ctdbctl.framework.commands import Answer, group
from ctdbpy.cli.ctdbctl.framework.derived import derive
from ctdbpy.cli.ctdbctl.share import format_rows, show_list

export = group("NFS exports.")


def _format_list(answer: Answer) -> str:
    return format_rows(answer["exports"], "path", "clients") or "no exports; see 'ctdbctl export add'\n"


derive(export, exports.list_, show=partial(show_list, _format_list))
derive(export, exports.add)
derive(export, exports.set_, positional=["clients"])
derive(export, exports.adopt)
derive(export, exports.remove)

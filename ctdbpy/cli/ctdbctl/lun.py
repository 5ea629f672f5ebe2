# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl lun`: iSCSI disks."""

from __future__ import annotations

from ctdbpy.admin.commands import luns
from ctdbpy.cli.ctdbctl.framework.commands import Answer, group
from ctdbpy.cli.ctdbctl.framework.derived import derive
from ctdbpy.cli.ctdbctl.framework.session import terminal_width
from ctdbpy.cli.ctdbctl.framework.tables import format_size, format_table

lun = group("iSCSI disks.")


def _format_list(answer: Answer) -> str:
    rows = [
        {
            **{column: each[column] for column in ("target", "number", "file", "address", "initiators")},
            "access": "ro" if each["is_read_only"] else "rw",
            "made_by": "ctdbctl" if each["is_managed"] else "hand",
            "size": format_size(each["size_bytes"]),
            "state": "failing" if each["problem"] else "served",
        }
        for each in answer["luns"]
    ]
    table = format_table(rows, terminal_width()) or "no LUNs; see 'ctdbctl lun add'\n"
    failing = [each for each in answer["luns"] if each["problem"]]
    return table + "".join(f"LUN {e['number']} of {e['target']}: {e['problem']}\n" for e in failing)


derive(lun, luns.list_, show=lambda session, result: session.show(result, _format_list, verbatim=True))
derive(lun, luns.add)
derive(lun, luns.set_)
derive(lun, luns.grow)
derive(lun, luns.revoke)
derive(lun, luns.remove)

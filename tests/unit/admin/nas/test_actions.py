# SPDX-License-Identifier: GPL-3.0-or-later
"""The commands for shares and users name their node actions without importing them."""

from __future__ import annotations

import inspect
import subprocess
import sys

from ctdbpy.admin.nas import actions


def names(variables):
    return {key: each.name for key, each in variables.items() if key.isupper() and key != "TYPE_CHECKING"}


def test_each_name_is_that_of_the_action_which_the_type_checker_sees():
    real = {}
    exec(inspect.getsource(actions).replace("if TYPE_CHECKING:", "if True:"), real)
    assert names(vars(actions)) == names(real)


def test_these_commands_import_neither_servers_nor_databases_nor_yaml():
    code = "import sys, ctdbpy.cli.ctdbctl.share, ctdbpy.cli.ctdbctl.user; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True, timeout=60).split()
    heavy = {"asyncio", "yaml", "ctdbpy.store.tdb", "ctdbpy.servers.smb.smbd", "ctdbpy.servers.nfs.servers"}
    assert not heavy.intersection(loaded)

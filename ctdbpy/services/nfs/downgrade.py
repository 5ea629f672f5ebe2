# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps the demand of exports for a privileged port while release 0.3 is installed.

That release writes its exports for NFS-Ganesha without this setting, so they have to inherit it. If the
server has exports or defaults by hand, that takes edits of the administrator's files. So they are only made
when the package gives way to an older one (`prepare`), and the next upgrade takes them back (`undo`).
"""

from __future__ import annotations

import argparse
import os
import sys
from functools import partial

from ctdbpy.errors import ServiceError
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.options import script_options
from ctdbpy.servers.nfs.servers import hand_made
from ctdbpy.servers.nfs.servers.base import edit_files
from ctdbpy.servers.nfs.servers.ganesha import Ganesha


def prepare(server: Ganesha) -> None:
    """Raises ServiceError or OSError."""
    by_hand = server.configuration_by_hand()
    default = hand_made.default_port(by_hand.text)
    if server.demands_privileged_ports and by_hand.has_export_settings and not default:
        main_file, *included = by_hand.files
        edit_files(included, partial(hand_made.require_ports, adds_defaults=False))
        edit_files([main_file], partial(hand_made.require_ports, adds_defaults=default is None))


def undo(server: Ganesha) -> None:
    """Raises ServiceError or OSError."""
    edit_files(server.configuration_by_hand().files, hand_made.restore_ports)


def main() -> None:
    steps = {"prepare": prepare, "undo": undo}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("step", choices=steps)
    step = steps[parser.parse_args().step]
    try:
        with script_options(Node.from_environment(os.environ), "60.nfs") as node:
            if (server := Ganesha(node)).config_file.exists():
                step(server)
    except (ServiceError, OSError) as error:
        sys.exit(f"ctdbpy: cannot change NFS-Ganesha's default for PrivilegedPort: {error}")


if __name__ == "__main__":
    main()

# SPDX-License-Identifier: GPL-3.0-or-later
"""Takes back what a way back to release 0.3 has changed in the administrator's files of NFS-Ganesha.

Releases 0.4 and 0.5 made privileged ports the default there. The packages run this at the next upgrade.
"""

from __future__ import annotations

import argparse
import os
import sys

from ctdbpy.errors import ServiceError
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.options import script_options
from ctdbpy.servers.nfs.servers import hand_made
from ctdbpy.servers.nfs.servers.base import edit_files
from ctdbpy.servers.nfs.servers.ganesha import Ganesha


def undo(server: Ganesha) -> None:
    """Raises ServiceError or OSError."""
    edit_files(server.configuration_by_hand().files, hand_made.restore_ports)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("step", choices=["undo"])
    parser.parse_args()
    try:
        with script_options(Node.from_environment(os.environ), "60.nfs") as node:
            if (server := Ganesha(node)).config_file.exists():
                undo(server)
    except (ServiceError, OSError) as error:
        sys.exit(f"ctdbpy: cannot change NFS-Ganesha's default for PrivilegedPort: {error}")


if __name__ == "__main__":
    main()

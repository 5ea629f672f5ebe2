# SPDX-License-Identifier: GPL-3.0-or-later
"""Waits until a service's main process exits, and then execs the service's event script.

A bare interpreter runs this file, because it waits for months and should be small:
`python3 -I -S exit_watch.py PIDFD SOCKET STATE SCRIPT EVENT`. It exits with the daemon that listens at
SOCKET. The script gets the options of its last `monitor` event from the file STATE, which supervisor.py
writes.
"""

from __future__ import annotations

import json
import os
import select
import socket
import sys
from contextlib import suppress


def main() -> None:
    """Wait, and run the script. Raises OSError if daemon or state file is gone, or the script is disabled."""
    pidfd, daemon_socket, state_file, *argv = sys.argv[1:]
    os.chdir("/")
    with socket.socket(socket.AF_UNIX) as daemon:
        daemon.connect(daemon_socket)
        poll = select.poll()
        poll.register(daemon, select.POLLRDHUP)
        poll.register(int(pidfd), select.POLLIN)
        if daemon.fileno() in dict(poll.poll()):
            return
    os.close(int(pidfd))
    with open(state_file, encoding="utf-8") as file:
        options = json.load(file)["options"]
    others = {name: value for name, value in os.environ.items() if not name.startswith("CTDB_")}
    os.execve(argv[0], argv, others | options)


if __name__ == "__main__":
    with suppress(OSError):
        main()

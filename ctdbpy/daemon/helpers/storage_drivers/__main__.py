# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's helper process for the storage driver: `python -m ctdbpy.daemon.helpers.storage_drivers FD`.

Both sides send lines of JSON. The daemon first sends [setting, port of the daemons, file for `own_sessions`,
boot id], then requests: [number, method of `Driver`, arguments]. The answer is [number, error, result].
Dataclasses travel as objects. The method "probe" is that of `MountProbes`.
"""

from __future__ import annotations

import json
import os
import socket
import sys
import threading
from collections.abc import Sequence
from dataclasses import asdict
from functools import partial
from pathlib import Path

from ctdbpy.config.schema.storage import FILE_SYSTEMS, driver_of, options_of
from ctdbpy.core.effects import LostBoot
from ctdbpy.daemon.helpers.storage_drivers.driver import Driver, load
from ctdbpy.daemon.helpers.storage_drivers.mount_probes import MountProbes
from ctdbpy.daemon.helpers.storage_drivers.own_sessions import note_sessions
from ctdbpy.daemon.helpers.storage_drivers.program import ExternalDriver
from ctdbpy.errors import HostError


def main() -> None:
    """Answer requests until the daemon closes the socket."""
    daemon = socket.socket(fileno=int(sys.argv[1]))
    requests = map(json.loads, daemon.makefile("rb"))
    setting, *host = next(requests)
    driver = _driver(setting, *host)
    probes = MountProbes(driver_of(setting), getattr(driver, "probe_direct", None))
    send_lock = threading.Lock()

    def answer(request_id: int, method: str, arguments: Sequence[object]) -> None:
        error, result = "", None
        try:
            values = (LostBoot(**each) if isinstance(each, dict) else each for each in arguments)
            result = getattr(probes if hasattr(probes, method) else driver, method)(*values)
        except HostError as failure:
            error = str(failure)
        except Exception as failure:
            # For example, the file system replied in a new format. The daemon still needs a reply.
            error = f"{type(failure).__name__}: {failure}"
        with send_lock:
            daemon.sendall(json.dumps([request_id, error, result], default=asdict).encode() + b"\n")

    for request in requests:
        threading.Thread(target=answer, args=request, daemon=True).start()
    # Ceph's libraries would wait for their servers.
    os._exit(0)


def _driver(setting: str, port: int, sessions_file: str, boot_id: str) -> Driver:
    if driver_of(setting) not in FILE_SYSTEMS:
        return ExternalDriver(setting.split())
    sessions = partial(note_sessions, Path(sessions_file), boot_id)
    return load(driver_of(setting)).create(options_of(setting), port, sessions)


if __name__ == "__main__":
    main()

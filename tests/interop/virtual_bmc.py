# SPDX-License-Identifier: GPL-3.0-or-later
"""virtual_bmc.py PORT PASSWORD LATE_S KEY: pyghmi's controller, which is also the one in VirtualBMC.

It takes LATE_S for each answer, one after the other. In the current directory, `power` is the state of its
host, and `closed` has a line for each session that was closed. With the file `lies` it switches nothing.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path

from pyghmi.ipmi import bmc
from pyghmi.ipmi.private import serversession, session


class Controller(bmc.Bmc):
    def get_power_state(self):
        return int(Path("power").read_text())

    def power_off(self):
        Path("told").write_text("0\n")
        if not Path("lies").exists():
            Path("power").write_text("0\n")


def note_closed(_session):
    with Path("closed").open("a") as file:
        file.write("closed\n")


def main(port, password, late_s, key):
    send = session._io_sendto

    def send_late(*arguments):
        time.sleep(float(late_s))
        send(*arguments)

    session._io_sendto = send_late
    serversession.ServerSession.close_server_session = note_closed
    controller = Controller({"fencer": password}, port=int(port), address="::ffff:127.0.0.1")
    if key:
        controller.set_kg(key)
    controller.listen()


if __name__ == "__main__":
    main(*sys.argv[1:])

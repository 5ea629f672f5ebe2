# SPDX-License-Identifier: GPL-3.0-or-later
"""The fence command of a lab's nodes: asks the lab's power switch to power a node off.

    power.py off 1 10.77.0.2      as [cluster] fence command runs it; "on" and "status" work as well

Its exit status is 0 only if the switch has confirmed that the host is off (or on). Otherwise it prints the
reason. It is a program of its own that imports next to nothing, so that it runs some 10 ms after its start.
"""

from __future__ import annotations

import socket
import sys

#: The switch's socket as nodes see it. Clients do not have it.
SOCKET = "/power/switch"
ACTIONS = ("off", "on", "status")
#: The switch may take 20 s to boot a host.
REPLY_TIMEOUT_S = 30.0
MESSAGE_BYTES_MAX = 4096


def main() -> int:
    """Do what the command line asks for."""
    if len(sys.argv) != 4 or sys.argv[1] not in ACTIONS:
        print(f"usage: power.py {'|'.join(ACTIONS)} PNN ADDRESS", file=sys.stderr)
        return 2
    _program, action, pnn, address = sys.argv
    try:
        was_on = action == "off" and _call_switch(f"status {address}") == "on"
        answer = _call_switch(f"{action} {address}")
    except OSError as error:
        was_on, answer = False, f"its power switch does not answer on '{SOCKET}': {error}"
    if action == "status" and answer in ("on", "off"):
        print(answer)
        return 0
    if answer == action:
        if was_on:
            print("Success: Powered OFF")
        return 0
    reason = answer or "the switch hung up"
    print(f"cannot switch node {pnn} ({address}) {action}: {reason}", file=sys.stderr)
    return 1


def _call_switch(request: str) -> str:
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as switch:
        switch.settimeout(REPLY_TIMEOUT_S)
        switch.connect(SOCKET)
        switch.send(request.encode())
        return switch.recv(MESSAGE_BYTES_MAX).decode(errors="replace")


if __name__ == "__main__":
    sys.exit(main())

#!/usr/bin/python3 -IS
# SPDX-License-Identifier: GPL-3.0-or-later
"""Pacemaker's fence agent for the lab's power switch. `port` is the private address of a node.

This is a program of its own that imports only the standard library: a stack's nodes do not have the lab.

Source: FenceAgentAPI.md of the project ClusterLabs/fence-agents.
"""

from __future__ import annotations

import socket
import sys

_SOCKET = "/power/switch"
_METADATA = """<resource-agent name="fence_lab">
<parameters><parameter name="port"><content type="string"/></parameter></parameters>
<actions><action name="off"/><action name="reboot"/><action name="on"/><action name="monitor"/></actions>
</resource-agent>"""
_STEPS = {"off": ("off",), "on": ("on",), "reboot": ("off", "on"), "monitor": ()}


def main() -> int:
    """Do what the lines on standard input ask for."""
    options = dict(line.strip().partition("=")[::2] for line in sys.stdin)
    if (action := options.get("action", "metadata")) == "metadata":
        print(_METADATA)
        return 0
    for step in _STEPS[action]:
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as switch:
            switch.connect(_SOCKET)
            switch.send(f"{step} {options['port']}".encode())
            if (answer := switch.recv(4096).decode()) != step:
                sys.exit(answer)
    return 0


if __name__ == "__main__":
    sys.exit(main())

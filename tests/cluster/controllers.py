# SPDX-License-Identifier: GPL-3.0-or-later
"""Management controllers that speak IPMI: OpenIPMI's simulator."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from ctdbpy.lab.stack.booted import BootedLab

CONTROLLER = """
name "controller"
set_working_mc 0x20
  startlan 1
    addr {listen} {port}
    priv_limit admin
    allowed_auths_admin none md2 md5 straight
    guid a123456789abcdefa123456789abcdef
  endlan
  chassis_control "{control}"
  startnow false
  user 2 true "fencer" "{secret}" admin 10 none md2 md5 straight
"""
BOARD = "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02\nmc_enable 0x20\n"
#: Called as `control FILE get|set power [0|1]`. FILE has the state, and FILE.wanted a request.
_CONTROL = """#!/bin/sh
case "$2 $3" in
    "get power") echo power:$(cat $1) ;;
    "set power") echo $4 >$1.new; mv $1.new $1.wanted ;;
esac
"""


@contextmanager
def running(lab: BootedLab) -> Iterator[None]:
    """Give the nodes controllers at 10.0.0.201 and following, as docs/how-to/san.md has them."""
    stopping = threading.Event()
    with TemporaryDirectory() as scratch:
        home = Path(scratch)
        (home / "board").write_text(BOARD)
        (home / "control").write_text(_CONTROL)
        (home / "control").chmod(0o755)

        def switch_power():
            while not stopping.wait(0.1):
                for node in lab.nodes:
                    if (request := home / f"{node.name}.wanted").exists():
                        is_wanted = request.rename(home / "taken").read_text().strip() == "1"
                        if is_wanted != lab.has_power(node):
                            (lab.boot if is_wanted else lab.power_off)(node)
                    (home / "state").write_text(str(int(lab.has_power(node))))
                    (home / "state").rename(home / node.name)

        # Otherwise the bridge has the address of one of its ports, which goes with the power of a node.
        lab.switch.shell("ip link set net-eth0 address 02:00:00:00:00:01")
        for number, node in enumerate(lab.nodes, 201):
            control = f"{home}/control {home / node.name}"
            text = CONTROLLER.format(listen=f"10.0.0.{number}", port=623, control=control, secret="a-secret")
            (home / f"{node.name}.conf").write_text(text)
            lab.switch.shell(f"ip address add 10.0.0.{number}/24 dev net-eth0")
            lab.switch.spawn(f"cd {home}; exec ipmi_sim -n -c {node.name}.conf -f board -s {node.name}.state")
        thread = threading.Thread(target=switch_power)
        thread.start()
        try:
            yield
        finally:
            stopping.set()
            thread.join()

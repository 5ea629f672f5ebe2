# SPDX-License-Identifier: GPL-3.0-or-later
"""What `ctdbctl` and the web page ask a person before a command takes something away."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from ctdbpy.admin.commands import nodes

#: `{node}` stands for the node, `{seconds}` for the length of a ban.
QUESTIONS: Final[Mapping[Callable[..., Any], str]] = {
    nodes.disable: "{node} will serve no public addresses; they move to other nodes",
    nodes.stop: "{node} will leave the cluster: its clients lose their connections",
    nodes.ban: "{node} will be kept out of the cluster for {seconds} s",
    nodes.drain: "{node} will be taken out of service: its addresses and clients go elsewhere",
    nodes.confirm_off: "the other nodes will go on as if {node} were off",
    nodes.shutdown: "the daemon of {node} will end",
}

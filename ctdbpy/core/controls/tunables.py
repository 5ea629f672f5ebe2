# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls about tunables."""

from __future__ import annotations

from typing import Final

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler
from ctdbpy.core.messaging.requests import OK, ControlReply, ControlRequest, refuse
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import TunableValue, VarList
from ctdbpy.wire.tunables import LISTED_NAMES, find_tunable

_STATUS_OBSOLETE: Final = 1
_STATUS_UNKNOWN: Final = -22


def _set(components: Components, _request: ControlRequest, args: TunableValue) -> ControlReply:
    spec = find_tunable(args.name)
    if spec is None:
        return refuse(f"there is no tunable {args.name!r}")
    if spec.obsolete:
        return refuse(f"tunable {spec.name!r} is obsolete", _STATUS_OBSOLETE)
    if problem := spec.why_not(args.value):
        return refuse(f"cannot set {spec.name!r}: {problem}")
    state = components.state
    before = state.configured_tunables
    after = before.replaced(args.name, args.value)
    # A conflict that the node has started with may take several steps to solve.
    if after.conflict() and not before.conflict():
        return refuse(f"cannot set {spec.name!r}: {after.conflict()}")
    state.set_tunables(after)
    return OK


def _get(components: Components, _request: ControlRequest, name: str) -> ControlReply:
    if find_tunable(name) is None:
        return refuse(f"there is no tunable {name!r}", _STATUS_UNKNOWN)
    return ControlReply(data=U32.pack(components.state.configured_tunables.get(name)))


def _list(_components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=VarList(LISTED_NAMES).pack())


def _get_all(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=components.state.configured_tunables.pack())


HANDLERS: dict[Control, Handler] = {
    Control.SET_TUNABLE: _set,
    Control.GET_TUNABLE: _get,
    Control.LIST_TUNABLES: _list,
    Control.GET_ALL_TUNABLES: _get_all,
}

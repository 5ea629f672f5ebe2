# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls about tunables."""

from __future__ import annotations

from typing import Final

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler
from ctdbpy.core.messaging.requests import OK, Reply, Request, refuse
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import TunableValue, VarList
from ctdbpy.wire.tunables import LISTED_NAMES, find_tunable

_OBSOLETE: Final = 1
_UNKNOWN: Final = -22


def _set(components: Components, _request: Request, wanted: TunableValue) -> Reply:
    spec = find_tunable(wanted.name)
    if spec is None:
        return refuse(f"there is no tunable {wanted.name!r}")
    if spec.obsolete:
        return refuse(f"tunable {spec.name!r} is obsolete", _OBSOLETE)
    if problem := spec.why_not(wanted.value):
        return refuse(f"cannot set {spec.name!r}: {problem}")
    state = components.state
    before = state.given_tunables
    after = before.replaced(wanted.name, wanted.value)
    # A conflict that the node has started with may take several steps to solve.
    if after.conflict() and not before.conflict():
        return refuse(f"cannot set {spec.name!r}: {after.conflict()}")
    state.set_tunables(after)
    return OK


def _get(components: Components, _request: Request, name: str) -> Reply:
    if find_tunable(name) is None:
        return refuse(f"there is no tunable {name!r}", _UNKNOWN)
    return Reply(data=U32.pack(components.state.given_tunables.get(name)))


def _list(_components: Components, _request: Request, _value: None) -> Reply:
    return Reply(data=VarList(LISTED_NAMES).pack())


def _get_all(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(data=components.state.given_tunables.pack())


HANDLERS: dict[Control, Handler] = {
    Control.SET_TUNABLE: _set,
    Control.GET_TUNABLE: _get,
    Control.LIST_TUNABLES: _list,
    Control.GET_ALL_TUNABLES: _get_all,
}

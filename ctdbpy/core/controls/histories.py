# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls about the histories of databases, copies that may be stale, and kept copies.

Source: docs/decisions/024.
"""

from __future__ import annotations

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler, attached_database, with_database
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.inputs import KeptCopiesListed
from ctdbpy.core.messaging.requests import OK, ControlReply, ControlRequest, refuse
from ctdbpy.core.state import Database
from ctdbpy.wire.codecs import Text
from ctdbpy.wire.controls import Control
from ctdbpy.wire.histories import DbHistory


async def _get_copy(components: Components, request: ControlRequest, database: Database) -> ControlReply:
    async def describe() -> ControlReply:
        if components.state.is_inactive and not database.is_frozen:
            await components.freezes.freeze(database)
        copy = await components.histories.describe(database)
        return ControlReply(data=copy.pack())

    if database.is_volatile:
        return refuse(f"{database.name!r} is volatile")
    return await components.freezes.run_in_order(database, describe)


async def _set_history(components: Components, _request: ControlRequest, args: DbHistory) -> ControlReply:
    database = attached_database(components, args.db_id)

    def announce() -> ControlReply:
        if database.is_volatile or database.transaction is None or not args.history.epochs:
            return refuse(f"cannot set this history of {database.name!r} now")
        components.histories.announce(database, args.history)
        return OK

    return await components.freezes.run_in_order(database, announce)


def _accept_stale(components: Components, request: ControlRequest, _value: None) -> ControlReply:
    reason = components.stale_copies.accept(components.flag_reasons.pop_attribution(request))
    return refuse(reason) if reason else OK


async def _get_kept_copies(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return _reply_with_paths(await components.histories.list_kept())


async def _dismiss_kept_copies(components: Components, request: ControlRequest, name: str) -> ControlReply:
    which = f"of {name!r}" if name else "of all databases"
    requester = components.flag_reasons.pop_attribution(request)
    components.state.log(LogLevel.NOTICE, f"dismissing the kept copies {which}: {requester}")
    return _reply_with_paths(await components.histories.list_kept(name))


def _reply_with_paths(listed: KeptCopiesListed) -> ControlReply:
    return refuse(listed.error) if listed.error else ControlReply(data=Text.pack("\n".join(listed.paths)))


HANDLERS: dict[Control, Handler] = {
    Control.GET_COPY: with_database(_get_copy),
    Control.SET_HISTORY: _set_history,
    Control.ACCEPT_STALE: _accept_stale,
    Control.GET_KEPT_COPIES: _get_kept_copies,
    Control.DISMISS_KEPT_COPIES: _dismiss_kept_copies,
}

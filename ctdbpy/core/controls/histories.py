# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls about the histories of databases, copies that may be stale, and kept copies.

Source: docs/decisions/024.
"""

from __future__ import annotations

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler, no_database, of_database
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.inputs import KeptCopiesListed
from ctdbpy.core.messaging.requests import OK, Reply, Request, refuse
from ctdbpy.core.state import Database
from ctdbpy.wire.codecs import Text
from ctdbpy.wire.controls import Control
from ctdbpy.wire.histories import DbHistory


async def _copy(components: Components, _request: Request, database: Database) -> Reply:
    async def describe() -> Reply:
        if components.state.is_inactive and not database.is_frozen:
            await components.freezes.freeze(database)
        return Reply(data=(await components.histories.describe(database)).pack())

    if database.is_volatile:
        return refuse(f"{database.name!r} is volatile")
    return await components.freezes.in_turn(database, describe)


async def _set_history(components: Components, _request: Request, wanted: DbHistory) -> Reply:
    database = components.state.databases.get(wanted.db_id)
    if database is None:
        return no_database(wanted.db_id)

    def announce() -> Reply:
        if database.is_volatile or database.transaction is None or not wanted.history.epochs:
            return refuse(f"cannot set this history of {database.name!r} now")
        components.histories.announce(database, wanted.history)
        return OK

    return await components.freezes.in_turn(database, announce)


def _accept_stale(components: Components, request: Request, _value: None) -> Reply:
    reason = components.stale_copies.accept(components.self_reports.asked_by(request))
    return refuse(reason) if reason else OK


async def _kept(components: Components, _request: Request, _value: None) -> Reply:
    return _paths(await components.histories.list_kept())


async def _dismiss(components: Components, request: Request, name: str) -> Reply:
    which = f"of {name!r}" if name else "of all databases"
    asked_by = components.self_reports.asked_by(request)
    components.state.log(LogLevel.NOTICE, f"dismissing the kept copies {which}: {asked_by}")
    return _paths(await components.histories.list_kept(name))


def _paths(listed: KeptCopiesListed) -> Reply:
    return refuse(listed.error) if listed.error else Reply(data=Text.pack("\n".join(listed.paths)))


HANDLERS: dict[Control, Handler] = {
    Control.GET_COPY: of_database(_copy),
    Control.SET_HISTORY: _set_history,
    Control.ACCEPT_STALE: _accept_stale,
    Control.GET_KEPT_COPIES: _kept,
    Control.DISMISS_KEPT_COPIES: _dismiss,
}

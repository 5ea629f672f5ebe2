# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls about databases: attach and detach, modes, health, sequence numbers, commits, vacuum."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler, attached_database, local_clients_only, with_database
from ctdbpy.core.effects import JobKind, SetHealth
from ctdbpy.core.messaging.requests import OK, ControlReply, ControlRequest, HandlerResult, refuse
from ctdbpy.core.records.commit_numbers import decode_commit_number, read_commit_number
from ctdbpy.core.state import Database, FreezeState
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.codecs import I32, U32, U64, Str0
from ctdbpy.wire.constants import BROADCAST_CONNECTED, BROADCASTS, UNKNOWN_PNN, ControlFlag, DbFlag
from ctdbpy.wire.controls import Control, encode_reply
from ctdbpy.wire.names import why_not_file
from ctdbpy.wire.records import REC_BUFFER_HEADER, SEQNUM_KEY, RecBuffer, RecData
from ctdbpy.wire.structures import DbIdEntry, DbIdMap, DbVacuum, KeyData, PushRecord

_ATTACH_FLAGS: Final = {
    Control.DB_ATTACH: DbFlag(0),
    Control.DB_ATTACH_PERSISTENT: DbFlag.PERSISTENT,
    Control.DB_ATTACH_REPLICATED: DbFlag.REPLICATED,
}


# -- attach and detach ----------------------------------------------------------------------------


async def _attach(components: Components, request: ControlRequest, name: str) -> ControlReply:
    """Attach a database, and have other nodes attach it, too.

    Local clients wait during a recovery (`Attaches.admit`). Other daemons do not: they may be leading it.
    """
    state = components.state
    opcode = Control(request.control.opcode)
    if not state.tunables.allow_client_db_attach:
        return refuse(f"cannot attach {name!r}: AllowClientDBAttach is 0")
    if problem := why_not_file(name):
        return refuse(f"cannot attach {name!r}: {problem}")
    if not name.isprintable() and not request.control.flags & ControlFlag.ATTACH_RECOVERY:
        # A recovery attaches every database that some node has, also one with a name that only other releases
        # accept. It must not fail because of that.
        return refuse(f"cannot attach {name!r}: it is not UTF-8, or has characters that cannot be printed")
    if request.client is not None:
        if state.is_inactive:
            return refuse(f"cannot attach {name!r}: this node is inactive")
        if request.control.flags & ControlFlag.ATTACH_RECOVERY:
            if not state.is_recovering:
                return refuse(f"cannot attach {name!r} for a recovery: none is active")
        elif not await components.attaches.admit(name, _ATTACH_FLAGS[opcode]):
            return refuse(f"cannot attach {name!r}: recovery took longer than DeferredAttachTO")
    before = len(state.databases)
    database = components.attaches.attach(name, _ATTACH_FLAGS[opcode])
    if request.client is not None and database.unhealthy and not state.tunables.allow_unhealthy_db_read:
        # Samba would take the empty database for a new one and fill it again.
        return refuse(
            f"cannot attach {name!r}: it is unhealthy: {database.unhealthy}; "
            "wipe it (ctdb wipedb) and restore a backup (ctdb restoredb)"
        )
    if len(state.databases) > before:
        components.routing.send_noreply(BROADCAST_CONNECTED, opcode, Str0.pack(name), others_only=True)
    return ControlReply(data=U32.pack(database.db_id))


def _detach(components: Components, request: ControlRequest, database: Database) -> ControlReply:
    """Detach a database. A request from a local client is sent to every node, which then detaches it."""
    state = components.state
    if state.tunables.allow_client_db_attach:
        return refuse(f"cannot detach {database.name!r}: AllowClientDBAttach is not 0")
    if not database.is_volatile:
        return refuse(f"cannot detach {database.name!r}: it is not volatile")
    if database.freeze is not FreezeState.THAWED:
        return refuse(f"cannot detach {database.name!r}: it is frozen")
    if state.is_recovering:
        return refuse(f"cannot detach {database.name!r}: recovery is active")
    if request.client is not None:
        components.routing.send_noreply(BROADCAST_CONNECTED, Control.DB_DETACH, U32.pack(database.db_id))
        return OK
    components.attaches.detach(database)
    return OK


# -- names, modes and health ------------------------------------------------------------------------


def _get_dbmap(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    # The newest first, as upstream's tool shows them.
    databases = reversed(components.state.databases.values())
    entries = (DbIdEntry(each.db_id, int(each.flags)) for each in databases)
    return ControlReply(data=DbIdMap(tuple(entries)).pack())


def _get_name(_components: Components, _request: ControlRequest, database: Database) -> ControlReply:
    return ControlReply(data=Str0.pack(database.name))


def _get_path(components: Components, _request: ControlRequest, database: Database) -> ControlReply:
    return ControlReply(data=Str0.pack(components.state.records.path(database.db_id)))


def _open_flags(components: Components, _request: ControlRequest, database: Database) -> ControlReply:
    return ControlReply(data=I32.pack(components.state.records.open_flags(database.db_id)))


def _set_mode(mode: DbFlag) -> Callable[[Components, ControlRequest, Database], ControlReply]:
    def handle(components: Components, _request: ControlRequest, database: Database) -> ControlReply:
        if database.flags & mode:
            return OK
        if not database.is_volatile:
            return refuse(f"cannot make {database.name!r} {mode.name}: it is not volatile")
        components.state.records.set_db_flags(database.db_id, int(database.flags | mode))
        database.flags |= mode
        return OK

    return handle


def _set_healthy(components: Components, _request: ControlRequest, database: Database) -> ControlReply:
    if database.is_persistent:
        database.unhealthy = ""
        components.state.emit(SetHealth(database.name, ""))
    return OK


def _get_health(components: Components, _request: ControlRequest, db_id: int) -> ControlReply:
    problem = components.state.unopened_databases.get(db_id) or attached_database(components, db_id).unhealthy
    return ControlReply(data=encode_reply(Control.DB_GET_HEALTH, problem or None))


# -- sequence numbers -----------------------------------------------------------------------------


def _enable_seqnum(components: Components, _request: ControlRequest, database: Database) -> ControlReply:
    components.seqnums.enable(database)
    return OK


def _update_seqnum(components: Components, _request: ControlRequest, database: Database) -> ControlReply:
    components.seqnums.update(database)
    return OK


async def _get_seqnum(components: Components, _request: ControlRequest, database: Database) -> ControlReply:
    """The sequence number that clients keep in a record of the database; 0 if there is no such record."""
    if database.is_frozen:
        if database.transaction is None:
            return refuse(f"{database.name!r} is frozen")
        job = components.jobs.start(JobKind.FETCH, database.db_id, SEQNUM_KEY, session=database.session)
        outcome = await job.ended
        if not outcome.is_good:
            if database.is_persistent and (await components.histories.describe(database)).is_damaged:
                return ControlReply(data=U64.pack(0))  # A restore, or ctdbd as leader, may then replace it.
            return refuse(f"cannot read {database.name!r}: {outcome.error}")
        return ControlReply(data=U64.pack(decode_commit_number(outcome.data)))
    number = await read_commit_number(components.state, components.runner, database)
    if number is not None:
        return ControlReply(data=U64.pack(number))
    attached_database(components, database.db_id)  # It may have been detached meanwhile.
    return refuse(f"cannot read {database.name!r}: its sequence number stays locked")


# -- persistent databases -------------------------------------------------------------------------


def _commit(components: Components, request: ControlRequest, data: bytes) -> HandlerResult:
    assert request.client is not None
    db_id = _parse_buffer_header(data)[0]
    database = attached_database(components, db_id)
    return components.commits.commit(request.client, database, data)


def _commit_here(components: Components, request: ControlRequest, data: bytes) -> HandlerResult:
    db_id = _parse_buffer_header(data)[0]
    database = attached_database(components, db_id)
    return components.commits.commit_for_remote_node(request.pnn, database, data)


def _update(components: Components, request: ControlRequest, data: bytes) -> HandlerResult:
    db_id, count = _parse_buffer_header(data)
    database = attached_database(components, db_id)
    return components.commits.update(database, data, request.control.generation, record_count=count)


def _parse_buffer_header(data: bytes) -> tuple[int, int]:
    """The database id and the number of records at the start of a buffer. Only a worker reads the records."""
    if len(data) < REC_BUFFER_HEADER.size:
        raise ProtocolError(f"cannot decode 'RecBuffer': {len(data)} bytes are too few")
    db_id, count = REC_BUFFER_HEADER.unpack_from(data)
    if count * RecData.SIZE_MIN > len(data) - REC_BUFFER_HEADER.size:
        raise ProtocolError(f"cannot decode 'RecBuffer': {count} records do not fit in {len(data)} bytes")
    return db_id, count


def _start_update(_components: Components, request: ControlRequest, database: Database) -> ControlReply:
    if request.client is None:
        return refuse("only a local client may ask for this")
    if database.is_volatile:
        return refuse(f"{database.name!r} is volatile")
    request.client.updates[database.db_id] = request.client.updates.get(database.db_id, 0) + 1
    return OK


def _cancel_update(_components: Components, request: ControlRequest, database: Database) -> ControlReply:
    if request.client is None:
        return refuse("only a local client may ask for this")
    number = request.client.updates.get(database.db_id, 0)
    if number:
        request.client.updates[database.db_id] = number - 1
    return OK


def _push_record(components: Components, request: ControlRequest, pushed: PushRecord) -> ControlReply:
    """Refuse a push that the record engine has not accepted (`engine.pushes`)."""
    database = attached_database(components, pushed.db_id)
    if request.control.destnode in BROADCASTS:
        return OK  # Clients of older releases send the copies themselves, also to their own node.
    reason = "the key is empty" if database.is_volatile else "it is not volatile"
    return refuse(f"cannot push a record of {database.name!r}: {reason}")


# -- vacuum ---------------------------------------------------------------------------------------


def _schedule_deletion(components: Components, _request: ControlRequest, args: KeyData) -> ControlReply:
    database = attached_database(components, args.db_id)
    components.state.records.schedule_deletion(database.db_id, args.header.pack(), args.key)
    return OK


def _get_lmaster(components: Components, _request: ControlRequest, args: KeyData) -> ControlReply:
    lmaster = components.state.records.lmaster_of(attached_database(components, args.db_id).db_id, args.key)
    return ControlReply(data=U32.pack(UNKNOWN_PNN if lmaster < 0 else lmaster))


def _try_delete(components: Components, request: ControlRequest, buffer: RecBuffer) -> ControlReply:
    database = attached_database(components, buffer.db_id)
    keeps_headers = request.control.opcode == Control.TRY_EMPTY_RECORDS
    return components.vacuum.try_delete(buffer, database, keeps_headers=keeps_headers)


def _vacuum_fetch(components: Components, _request: ControlRequest, buffer: RecBuffer) -> ControlReply:
    database = attached_database(components, buffer.db_id)
    components.vacuum.fetch(buffer, database)
    return OK


def _vacuum(components: Components, _request: ControlRequest, args: DbVacuum) -> HandlerResult:
    return components.vacuum.run(attached_database(components, args.db_id), full=args.full)


HANDLERS: dict[Control, Handler] = {
    Control.DB_ATTACH: _attach,
    Control.DB_ATTACH_PERSISTENT: _attach,
    Control.DB_ATTACH_REPLICATED: _attach,
    Control.DB_DETACH: with_database(_detach),
    Control.GET_DBMAP: _get_dbmap,
    Control.GET_DBNAME: with_database(_get_name),
    Control.GETDBPATH: with_database(_get_path),
    Control.DB_OPEN_FLAGS: with_database(_open_flags),
    Control.SET_DB_READONLY: with_database(_set_mode(DbFlag.READONLY)),
    Control.SET_DB_STICKY: with_database(_set_mode(DbFlag.STICKY)),
    Control.DB_SET_HEALTHY: with_database(_set_healthy),
    Control.DB_GET_HEALTH: _get_health,
    Control.ENABLE_SEQNUM: with_database(_enable_seqnum),
    Control.UPDATE_SEQNUM: with_database(_update_seqnum),
    Control.GET_DB_SEQNUM: with_database(_get_seqnum),
    Control.TRANS3_COMMIT: local_clients_only(_commit),
    Control.COMMIT_HERE: _commit_here,
    Control.UPDATE_RECORD: _update,
    Control.START_PERSISTENT_UPDATE: with_database(_start_update),
    Control.CANCEL_PERSISTENT_UPDATE: with_database(_cancel_update),
    Control.PUSH_RECORD: _push_record,
    Control.PUSH_RECORD_STORE: _push_record,
    Control.SCHEDULE_FOR_DELETION: _schedule_deletion,
    Control.GET_LMASTER: _get_lmaster,
    Control.TRY_DELETE_RECORDS: _try_delete,
    Control.TRY_EMPTY_RECORDS: _try_delete,
    Control.VACUUM_FETCH: _vacuum_fetch,
    Control.DB_VACUUM: _vacuum,
}

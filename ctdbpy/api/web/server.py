# SPDX-License-Identifier: GPL-3.0-or-later
"""The HTTP server of the web UI.

    GET  /         the web UI and its files, without a login: they say nothing about the cluster
    POST /login    begin a session with a token
    POST /logout   end it
    GET  /live     live updates (`web.live`)
    POST /verdict  only the verdict, for the title of a hidden tab
    POST /query    ask the nodes (`web.queries`)
    POST /events   the events of an incident
    POST /question what a user has to confirm before a command
    POST /act      start an action (`web.actions`, `web.jobs`)

All but the first two need a session. Bodies are JSON, so cross-site forms cannot send them.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import secrets
import socket
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextvars import ContextVar
from functools import partial
from importlib import resources
from importlib.resources.abc import Traversable
from pathlib import Path
from typing import Any, Final, Self

from aiohttp import web
from aiohttp.typedefs import Handler

from ctdbpy.admin.commands.answers import Answer, to_json_data
from ctdbpy.admin.commands.cluster import judge
from ctdbpy.admin.commands.confirmation import question
from ctdbpy.admin.commands.definition import Role
from ctdbpy.admin.logins.issuer import hash_token
from ctdbpy.admin.logins.login_links import redeem_link
from ctdbpy.api.admission import Peer
from ctdbpy.api.audit import audit
from ctdbpy.api.authorization import ROOT, Authenticator, Caller, Unauthenticated
from ctdbpy.api.command_runner import CALLER, CommandRunner, exit_on_failure
from ctdbpy.api.web.actions import InvalidRequest, find_action, parse_arguments
from ctdbpy.api.web.jobs import JobRunner, NotAllowed
from ctdbpy.api.web.live import LiveFeed, encode_event
from ctdbpy.api.web.queries import QUERIES, role_of
from ctdbpy.api.web.sessions import SESSION_LIFETIME_S, Sessions, WebSession, WebUser
from ctdbpy.api.web.wording import describe_actions
from ctdbpy.client.tasks import spawn, until_one_ends
from ctdbpy.errors import CtdbpyError

log = logging.getLogger("ctdbpy.api")

KEY_HEADER: Final = "X-Ctdbpy-Key"
_BODY_MAX: Final = 16 * 1024
#: A browser that reads nothing for this long is disconnected. It reconnects by itself.
WRITE_TIMEOUT_S: Final = 10.0
_TYPES: Final = {
    "html": "text/html",
    "css": "text/css",
    "js": "text/javascript",
    "svg": "image/svg+xml",
}
#: Only our own files run or are shown, nothing frames the web UI, and text cannot become markup.
_HEADERS: Final = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'; trusted-types 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cache-Control": "no-store",
}

#: Where the current request comes from. It is noted at once, because the browser may disconnect.
_ADDRESS: Final[ContextVar[str]] = ContextVar("address")

#: Validates a token. Returns its user, or None if it is invalid.
TokenValidator = Callable[[str], Awaitable[WebUser | None]]


def link_validator(run_dir: Path) -> TokenValidator:
    """Accepts the links of `ctdbctl page`. run_dir: the directory of the daemon's socket."""

    async def check(token: str) -> WebUser | None:
        found = redeem_link(run_dir, token)
        return None if found is None else WebUser(found[0], Role[found[1].upper()])

    return check


class WebServer:
    """Serves the web UI on the sockets passed to `listen`, until the end of the `async with` block.

    With an `authenticator`, the tokens of the API log in, too.
    """

    def __init__(
        self,
        commands: CommandRunner,
        check: TokenValidator,
        *,
        authenticator: Authenticator | None = None,
    ) -> None:
        self._authenticator = authenticator
        self._commands = commands
        self._validate_token = check
        self._sessions = Sessions()
        if authenticator is not None:
            self._sessions = Sessions(
                authenticator.session_secret, authenticator.is_valid, authenticator.is_logged_out
            )
        #: A browser has to notice when another process answers, which may not know its last request.
        self._server_id = secrets.token_hex(8)
        self._live = LiveFeed(commands)
        self._jobs = JobRunner(commands, self._live.publish_jobs)
        self._files = dict(_load_files(resources.files("ctdbpy.api.web") / "static"))
        self._runner = web.AppRunner(self._application(), access_log=None, auto_decompress=False)
        self._feed_task: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        await self._runner.setup()
        feed = until_one_ends(self._live.run(), self._jobs.run())
        self._feed_task = spawn("what open pages show", feed, exit_on_failure)
        return self

    async def __aexit__(self, *_error: object) -> None:
        assert self._feed_task is not None
        self._feed_task.cancel()
        self._live.close()
        await self._runner.cleanup()

    async def listen(self, listener: socket.socket) -> None:
        """Serve the clients of this Unix socket."""
        await web.SockSite(self._runner, listener).start()

    def _application(self) -> web.Application:
        application = web.Application(client_max_size=_BODY_MAX, middlewares=[self._identify])
        application.on_response_prepare.append(_add_headers)
        application.add_routes(
            [
                web.post("/login", self._log_in),
                web.post("/logout", self._log_out),
                web.get("/live", self._follow),
                web.post("/events", self._events),
                web.post("/verdict", self._verdict),
                web.post("/query", self._query),
                web.post("/question", self._question),
                web.post("/act", self._act),
                web.get("/{name:[a-z./]*}", self._file),
            ]
        )
        return application

    # -- files and sessions ---------------------------------------------------------------------------

    async def _file(self, request: web.Request) -> web.Response:
        name = request.match_info["name"] or "index.html"
        if name not in self._files:
            return _error(404, "there is no such page")
        kind, body, tag = self._files[name]
        headers = {"Cache-Control": "no-cache", "ETag": tag}
        if request.headers.get("If-None-Match") == tag:
            return web.Response(status=304, headers=headers)
        return web.Response(body=body, content_type=kind, charset="utf-8", headers=headers)

    async def _log_in(self, request: web.Request) -> web.Response:
        token = (await _json(request)).get("token")
        try:
            found = await self._find_user(token) if isinstance(token, str) else None
        except CtdbpyError as error:
            return _error(409, str(error))
        if found is None:
            return _error(401, "this link or token is not valid, or no longer; 'ctdbctl page' prints another")
        session = self._sessions.create(found, time.time())
        audit.info("%s: logged in to the web UI", _caller(session.user))
        response = web.json_response({"key": session.key})
        response.set_cookie(
            _cookie_name(request),
            session.cookie,
            max_age=int(SESSION_LIFETIME_S),
            httponly=True,
            samesite="Strict",
            secure=_is_encrypted(request),
        )
        return response

    async def _find_user(self, token: str) -> WebUser | None:
        """Like a `TokenValidator`. Raises ClientError if the logins cannot be read."""
        found, authenticator = await self._validate_token(token), self._authenticator
        if found is not None or authenticator is None:
            return found
        login_id = hash_token(token.strip())
        try:
            caller = await authenticator.authenticate(login_id, "token", _ADDRESS.get())
        except Unauthenticated:
            return None
        return WebUser(caller.name, caller.role, login_id)

    @web.middleware
    async def _identify(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """For a request with a session: note its caller, and reload the logins before they are checked."""
        peer = self._peer(request)
        is_local = request.transport is not None and not _is_encrypted(request)
        _ADDRESS.set(peer.address if peer else ROOT.address if is_local else "an unknown address")
        try:
            user = self._session(request).user
        except web.HTTPUnauthorized:
            CALLER.set(None)
        else:
            CALLER.set(_caller(user))
            if peer:
                peer.trust()
            if user.login_id and self._authenticator is not None:
                await self._authenticator.refresh()
        return await handler(request)

    def _require_current_login(self, user: WebUser) -> None:
        """Raise HTTPConflict if the user's login may have been revoked without this node's knowledge."""
        if user.login_id and self._authenticator is not None:
            caller = CALLER.get()
            assert caller is not None
            try:
                self._authenticator.require_current(caller, "this")
            except CtdbpyError as error:
                text = json.dumps({"error": str(error)})
                raise web.HTTPConflict(text=text, content_type="application/json") from None

    def _peer(self, request: web.Request) -> Peer | None:
        """The TLS client behind a request, or None if it came through the Unix socket."""
        name = request.transport.get_extra_info("peername") if request.transport else None
        return self._authenticator.peers.get(name[1:].decode()) if name and self._authenticator else None

    async def _log_out(self, request: web.Request) -> web.Response:
        session = self._session(request)
        self._sessions.end(session, time.time())
        answer = {}
        is_shared = bool(session.user.login_id)
        if is_shared and self._authenticator and not await self._authenticator.log_out(session.logout):
            answer["warning"] = "The other nodes learn of this logout only when this node serves again."
        response = web.json_response(answer)
        response.del_cookie(_cookie_name(request))
        return response

    def _session(self, request: web.Request) -> WebSession:
        """The session of a request. Raises HTTPUnauthorized."""
        cookie, key = request.cookies.get(_cookie_name(request), ""), request.headers.get(KEY_HEADER, "")
        session = self._sessions.find(cookie, key, time.time())
        if session is None:
            why = "Your session has ended." if key else ""
            raise web.HTTPUnauthorized(text=json.dumps({"error": why}), content_type="application/json")
        return session

    # -- for pages --------------------------------------------------------------------------------------

    async def _follow(self, request: web.Request) -> web.StreamResponse:
        session = self._session(request)
        user = session.user
        peer = self._peer(request)
        hello = {
            "session": {"name": user.name, "role": user.role.name.lower()},
            "actions": describe_actions(user.role),
            "server": self._server_id,
            "address": peer and peer.server_address,
        }
        response = web.StreamResponse(
            headers={"Content-Type": "text/event-stream", "X-Accel-Buffering": "no"}
        )
        await response.prepare(request)
        try:
            await response.write(encode_event("hello", hello))
            async for payload in self._live.subscribe():
                if self._sessions.find(session.cookie, session.key, time.time()) is None:
                    break
                async with asyncio.timeout(WRITE_TIMEOUT_S):
                    await response.write(payload)
        except ConnectionError:
            pass
        except TimeoutError:
            log.info("closed the web UI connection of %s: the browser stopped reading", user.name)
            if request.transport is not None:
                request.transport.abort()
        return response

    async def _events(self, request: web.Request) -> web.Response:
        self._session(request)
        body = await _json(request)
        found = self._live.events_between(str(body.get("first_at")), str(body.get("last_at")))
        return web.json_response({"events": to_json_data(found)})

    async def _verdict(self, request: web.Request) -> web.Response:
        self._session(request)
        return await self._respond_with(judge)

    async def _query(self, request: web.Request) -> web.Response:
        role = self._session(request).user.role
        body = await _json(request)
        name = body.get("query")
        if not isinstance(name, str) or name not in QUERIES:
            return _error(400, f"there is no query {name!r}")
        if role < role_of(name):
            return _error(403, f"role '{role.name.lower()}' may not do this")
        try:
            arguments = parse_arguments(name, QUERIES[name], body)
        except InvalidRequest as error:
            return _error(400, str(error))
        return web.json_response(await self._live.queries.ask(name, arguments))

    async def _question(self, request: web.Request) -> web.Response:
        self._session(request)
        body = await _json(request)
        try:
            action = find_action(body)
            arguments = parse_arguments(body["action"], action.command, body, action.required)
        except InvalidRequest as error:
            return _error(400, str(error))
        return await self._respond_with(partial(question, command=action.command), arguments=arguments)

    async def _respond_with(self, query: Callable[..., Answer], **arguments: Any) -> web.Response:
        try:
            return web.json_response(to_json_data(await self._commands.run_uncached(query, **arguments)))
        except CtdbpyError as error:
            return _error(409, str(error))

    async def _act(self, request: web.Request) -> web.Response:
        user = self._session(request).user
        self._require_current_login(user)
        by = user.name if _ADDRESS.get() == ROOT.address else f"{user.name} at {_ADDRESS.get()}"
        body = await _json(request)
        # The request may be a retry of one that the last node has carried out before a failover.
        is_known = self._jobs.board.find(str(body.get("id"))) is not None
        if not is_known and body.get("server", self._server_id) != self._server_id:
            return _error(409, "another server answers now; check whether this was done before you retry")
        try:
            job = self._jobs.start(body, user.role, by)
        except NotAllowed as error:
            return _error(403, str(error))
        except InvalidRequest as error:
            return _error(400, str(error))
        return web.json_response(to_json_data(job))


def _caller(user: WebUser) -> Caller:
    return Caller(user.name, user.role, _ADDRESS.get(), "the web UI")


def _cookie_name(request: web.Request) -> str:
    """Cookies are not scoped by port, but tunnels to different nodes differ only in their port."""
    origin = request.headers.get("Host", "").encode(errors="replace")
    return f"ctdbpy-{hashlib.sha256(origin).hexdigest()[:8]}"


def _load_files(folder: Traversable, prefix: str = "") -> Iterator[tuple[str, tuple[str, bytes, str]]]:
    """Yield the path of each static file, with its content type, body and ETag."""
    for file in folder.iterdir():
        if file.is_dir():
            yield from _load_files(file, f"{prefix}{file.name}/")
        elif kind := _TYPES.get(file.name.rpartition(".")[2]):
            body = file.read_bytes()
            yield prefix + file.name, (kind, body, f'"{hashlib.sha256(body).hexdigest()[:16]}"')


def _is_encrypted(request: web.Request) -> bool:
    """Whether the browser came over the network: the TLS proxy gives its end of the Unix socket a name."""
    return request.transport is not None and bool(request.transport.get_extra_info("peername"))


async def _add_headers(_request: web.Request, response: web.StreamResponse) -> None:
    for name, value in _HEADERS.items():
        response.headers.setdefault(name, value)


async def _json(request: web.Request) -> Mapping[str, Any]:
    """The body. Raises HTTPBadRequest if it is not a JSON object, or comes from a form."""
    try:
        body = await request.json() if request.content_type == "application/json" else None
    except (ValueError, LookupError, RecursionError):  # LookupError: an unknown charset
        body = None
    if not isinstance(body, dict):
        text = json.dumps({"error": "the body has to be a JSON object, with the type application/json"})
        raise web.HTTPBadRequest(text=text, content_type="application/json")
    return body


def _error(status: int, text: str) -> web.Response:
    return web.json_response({"error": text}, status=status)

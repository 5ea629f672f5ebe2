# SPDX-License-Identifier: GPL-3.0-or-later
"""The first part of a survey: gives new users and groups their ids, and has all nodes check them.

An id has to be free on all hosts, because files on the cluster file system carry only the number. The counter
of ids is an entry of the same change, so of two commands that choose the same id, only one can commit.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.errors import ServiceError
from ctdbpy.nas.core.refusal import blaming
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Account, Changes, User, encode_changes, select
from ctdbpy.nas.hosts.accounts import smb_users
from ctdbpy.nas.kinds.account.kind import new_accounts, with_ids
from ctdbpy.nas.subject import CHECK_ACCOUNTS, LIST_USED_IDS
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.node_actions import require_all, run_on_nodes

_OBSTACLES_MAX: Final = 20


def plan(node: Node, connection: Connection, document: Document, changes: Changes) -> Changes:
    """The new accounts with their ids, and the next id. Raises Refused and CtdbpyError."""
    new = new_accounts(document, changes)
    if not new:
        return {}
    nodes = active(Cluster(connection).nodes())
    without_ids = {key: account for key, account in new.items() if not account.id}
    used = []
    if without_ids:
        for ranges in require_all(run_on_nodes(connection, nodes, LIST_USED_IDS)).values():
            used += ranges
    planned = with_ids(document, changes, used)
    _require_no_namesakes(connection, nodes, select(Account, planned))
    _require_no_passwords(node, select(User, without_ids))
    return planned


def _require_no_namesakes(connection: Connection, nodes: list[int], new: dict[str, Account]) -> None:
    """Raise Refused, with all of them, if hosts have accounts of their own with these names or ids."""
    problems: dict[str, str] = {}
    # A node names only its first obstacle.
    while nodes and len(problems) < _OBSTACLES_MAX:
        asked = encode_changes({key: each for key, each in new.items() if key not in problems})
        answers = require_all(run_on_nodes(connection, nodes, CHECK_ACCOUNTS, accounts=asked))
        obstacles = {pnn: obstacle for pnn, obstacle in answers.items() if obstacle is not None}
        for pnn, (key, reason) in obstacles.items():
            if not new[key].adopted:
                reason += f"; see 'ctdbctl {new[key].KIND} adopt --help'"
            problems.setdefault(key, f"cannot add {new[key]}: node {pnn}: {reason}")
        nodes = list(obstacles) if len(problems) < len(new) else []
    if problems:
        more = "; there may be more" if nodes else ""
        with blaming(next(iter(problems))):
            raise ServiceError("; ".join(problems.values()) + more)


def _require_no_passwords(node: Node, users: dict[str, User]) -> None:
    """Raise Refused if a user with a new uid would inherit the password of an earlier one."""
    if not users:
        return
    known = smb_users(node)
    for key, user in users.items():
        if user.identity in known:
            with blaming(key):
                raise ServiceError(
                    f"cannot add {user}: Samba still has the password and the SID of an earlier user with "
                    "this name; to bring that user back, give the old uid"
                )

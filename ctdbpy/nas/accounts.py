# SPDX-License-Identifier: GPL-3.0-or-later
"""The node actions of the commands for users and groups."""

from __future__ import annotations

from ctdbpy.errors import NotFound, ServiceError
from ctdbpy.nas import store
from ctdbpy.nas.audit import trail
from ctdbpy.nas.audit.model import CHANGED, HIDDEN, Change, Difference
from ctdbpy.nas.entries import Account, Fields, User, decode_changes, select
from ctdbpy.nas.hosts import account_files
from ctdbpy.nas.hosts.accounts import smb_users
from ctdbpy.runtime.node import Node
from ctdbpy.servers.smb import passwords


def used_ids(node: Node) -> list[tuple[int, int]]:
    """The first and last id of each range that this host uses or has reserved."""
    return account_files.used_ids(node)


def check(node: Node, *, accounts: dict[str, Fields | None]) -> tuple[str, str] | None:
    """The key of the first of these that this host cannot get, and the reason."""
    asked = select(Account, decode_changes(accounts))
    for account, reason in account_files.find_obstacles(asked.values(), node):
        return account.key, reason
    return None


def list_(node: Node) -> tuple[dict[str, object], dict[str, bool]]:
    """The document with only its users and groups, and what `passwords.users` returns."""
    return store.read(node).only(Account).to_data(), smb_users(node)


def set_password(node: Node, *, name: str, password: str) -> None:
    """Set an SMB password. It has to be a user of the cluster, so that the API cannot give root one."""
    with store.locked(node):
        user = store.read(node).get(User, name)
        if user is None:
            raise NotFound(f"cannot find the user {name!r}; see 'ctdbctl user list'")
        if not account_files.read().has(user):
            raise ServiceError(f"cannot set the password: this node lacks {user}; see 'ctdbctl status'")
        passwords.store(user.name, password, is_disabled=bool(user.disabled))
    trail.record(node, [Change(user.key, CHANGED, (Difference("password", None, HIDDEN),))])

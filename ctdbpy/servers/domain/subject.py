# SPDX-License-Identifier: GPL-3.0-or-later
"""A node as a member of a domain."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ctdbpy.runtime.declarations import Action, Job, Preload, Service, lazy_import

if TYPE_CHECKING:
    from ctdbpy.runtime.event import Event
    from ctdbpy.runtime.node import Node
    from ctdbpy.servers.domain import follower, health, keytabs, steps, user_groups, winbind
else:
    follower, health, keytabs, steps, user_groups, winbind = lazy_import(
        "ctdbpy.servers.domain", "follower", "health", "keytabs", "steps", "user_groups", "winbind"
    )

CHECK_INTERVAL_S: Final = 60
#: With winbindd's cache of five minutes, a change of a user's groups counts within ten.
GROUPS_INTERVAL_S: Final = 90


def _has_to_follow(node: Node, _event: Event) -> bool:
    return node.has_database("ctdbpy_domain.tdb") and not follower.UP_TO_DATE.exists(node)


DOMAIN_SERVICE: Final = Service(
    "domain", lambda: follower.run, node_events=("startup", "monitor"), order=30, is_needed=_has_to_follow
)
KEYTABS_SERVICE: Final = Service("keytabs", lambda: keytabs.run, tolerates_check_errors=True)
WINBIND_SERVICE: Final = Service("winbind", lambda: winbind.run, tolerates_check_errors=True)

LATE_IMPORTS: Final = Preload(("ctdbpy.servers.domain.machine_account",))

CHECK_DOMAIN: Final = Job(
    "domain",
    lambda: health.check_in_background,
    timeout_s=600,
    interval_s=CHECK_INTERVAL_S,
    inputs=lambda node: health.inputs(node),
)
RENEW_USER_GROUPS: Final = Job(
    "user-groups",
    lambda: user_groups.run,
    timeout_s=900,
    interval_s=GROUPS_INTERVAL_S,
    inputs=lambda node: user_groups.checksum_of_logins(node),
)
UPDATE_KEYTABS: Final = Job(
    "keytabs", lambda: keytabs.update, timeout_s=300, inputs=lambda node: keytabs.secrets_seqnum(node)
)

INSPECT_MEMBER: Final = Action(
    "domain.inspect", lambda: steps.inspect, script="49.winbind", needs_trust=False
)
READ_MEMBERSHIP: Final = Action("domain.read", lambda: steps.read_record, script="49.winbind")
REPLACE_MEMBERSHIP: Final = Action("domain.replace", lambda: steps.replace_record, script="49.winbind")
CHECK_HOST: Final = Action("domain.check-host", lambda: steps.check_host, script="49.winbind")
DISCOVER_DOMAIN: Final = Action("domain.discover", lambda: steps.discover, script="49.winbind")
HAS_ACCOUNT: Final = Action("domain.has-account", lambda: steps.has_account, script="49.winbind")
JOIN_DOMAIN: Final = Action("domain.join", lambda: steps.join, script="49.winbind")
LEAVE_DOMAIN: Final = Action("domain.leave", lambda: steps.leave, script="49.winbind")
REGISTER_NAME: Final = Action("domain.register", lambda: steps.register, script="49.winbind")
FREE_NAME: Final = Action("domain.free-name", lambda: steps.free_name, script="49.winbind")
PLAN_SETTINGS: Final = Action("domain.plan-settings", lambda: steps.plan_settings, script="49.winbind")
STORE_SETTINGS: Final = Action("domain.store-settings", lambda: steps.store_settings, script="49.winbind")
FOLLOW_MEMBERSHIP: Final = Action("domain.follow", lambda: steps.follow, script="49.winbind")
RECONNECT_WINBIND: Final = Action("domain.reconnect", lambda: steps.reconnect, script="49.winbind")
CHECK_MEMBERSHIP: Final = Action("domain.check", lambda: steps.check, script="49.winbind")

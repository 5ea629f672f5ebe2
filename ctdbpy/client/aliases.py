# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps the old names of modules that have moved from `ctdbpy.client` to `ctdbpy.admin` importable."""

from __future__ import annotations

import importlib
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final

_PREFIX: Final = "ctdbpy.client."

MOVED_MODULES: Final = {
    "applying": "ctdbpy.admin.configuration.rollout",
    "cluster_backups": "ctdbpy.backup",
    "cluster_backups.archive": "ctdbpy.backup.archive",
    "cluster_backups.belongings": "ctdbpy.backup.collection",
    "cluster_backups.installing": "ctdbpy.backup.installation",
    "cluster_backups.making": "ctdbpy.backup.creation",
    "cluster_backups.manifest": "ctdbpy.backup.manifest",
    "cluster_backups.opening": "ctdbpy.backup.extraction",
    "cluster_backups.renewal": "ctdbpy.backup.remapping",
    "cluster_backups.sealing": "ctdbpy.backup.encryption",
    "commands": "ctdbpy.admin.commands",
    "commands.addresses": "ctdbpy.admin.commands.addresses",
    "commands.answers": "ctdbpy.admin.commands.answers",
    "commands.cluster": "ctdbpy.admin.commands.cluster",
    "commands.configuration": "ctdbpy.admin.commands.configuration",
    "commands.counters": "ctdbpy.admin.commands.counters",
    "commands.daemons": "ctdbpy.admin.commands.daemons",
    "commands.databases": "ctdbpy.admin.commands.databases",
    "commands.fences": "ctdbpy.admin.commands.fences",
    "commands.nodes": "ctdbpy.admin.commands.nodes",
    "commands.questions": "ctdbpy.admin.commands.table",
    "commands.reasons": "ctdbpy.admin.commands.reasons",
    "commands.scripts": "ctdbpy.admin.commands.scripts",
    "commands.states": "ctdbpy.admin.commands.states",
    "commands.table": "ctdbpy.admin.commands.table",
    "commands.targets": "ctdbpy.client.targets",
    "configurations": "ctdbpy.admin.configuration.compat",
    "drain": "ctdbpy.maintenance.drain",
    "grants": "ctdbpy.admin.logins.grants",
    "link_security": "ctdbpy.diagnosis.health.link_security",
    "page_links": "ctdbpy.admin.logins.login_links",
    "remote": "ctdbpy.admin.remote",
    "remote.blocking": "ctdbpy.admin.remote.blocking",
    "remote.clocks": "ctdbpy.admin.remote.clocks",
    "remote.credentials": "ctdbpy.admin.remote.credentials",
    "remote.following": "ctdbpy.admin.remote.watch",
    "remote.messages": "ctdbpy.admin.remote.messages",
    "remote.schema": "ctdbpy.admin.remote.schema",
    "remote.services": "ctdbpy.admin.remote.services",
    "remote.targets": "ctdbpy.admin.remote.channels",
    "remote.waiting": "ctdbpy.admin.remote.aio",
    "rollback": "ctdbpy.admin.configuration.rollback",
    "sight": "ctdbpy.diagnosis.health.snapshot",
    "verdict": "ctdbpy.diagnosis.health.verdict",
    "witness": "ctdbpy.maintenance.witness",
}

#: By old module and old name: the name in the moved module, or `MODULE:NAME` if it is in another module.
RENAMED: Final[dict[str, dict[str, str]]] = {
    "grants": {
        "Authority": "CertificateAuthority",
        "authority": "get_or_create_ca",
        "mark_of": "hash_token",
        "sign": "issue_certificate",
    },
    "page_links": {"LINK_LIMIT_S": "LINK_LIFETIME_S", "use_link": "redeem_link"},
    "cluster_backups.archive": {
        "Archive": "ArchiveReader",
        "Draft": "ArchiveWriter",
        "FAST": "COMPRESS_FAST",
        "SMALL": "COMPRESS_SMALL",
    },
    "cluster_backups.belongings": {"Belonging": "HostFile", "belongings": "collect_files"},
    "cluster_backups.making": {
        "SAMBAS_SECRETS": "SAMBA_SECRET_DATABASES",
        "SEALED": "SECRETS_MEMBER",
        "belonging": "to_host_file",
        "forget_old": "prune_backups",
    },
    "cluster_backups.sealing": {"opened": "decrypt", "seal": "encrypt"},
    "cluster_backups.opening": {"Unpacked": "UnpackedBackup"},
    "cluster_backups.installing": {
        "Installed": "InstallResult",
        "scratch_in": "scratch_directory",
        "why_not_free": "find_restore_obstacle",
    },
    "cluster_backups.manifest": {
        "BackedDatabase": "DatabaseEntry",
        "BackedFile": "FileEntry",
        "BackedNode": "NodeEntry",
        "Damaged": "DamagedBackup",
        "Member": "ArchiveMember",
        "is_foreign": "is_system_path",
    },
    "cluster_backups.renewal": {
        "Renewal": "Remapping",
        "Words": "Replacements",
        "files_with": "files_containing",
        "read_words": "parse_replacements",
        "renewal": "plan_remapping",
        "renewed_part": "remap_part",
    },
    "commands.answers": {"known": "pnn_or_none", "moment": "format_timestamp", "record_of": "to_json_data"},
    "commands.cluster": {
        "BROADCAST_S": "LEADER_WAIT_S",
        "mixed_releases": "mixed_release_notes",
        "unsafe_handles": "unsafe_handle_notes",
    },
    "commands.configuration": {
        "known_tunable": "resolve_tunable",
        "spoken": "ctdbpy.config.parsing.quantities:format_quantity",
    },
    "commands.counters": {"counters_of": "flatten_counters", "hot_of": "to_hot_records"},
    "commands.fences": {"TEST_LIMIT_S": "TEST_TIMEOUT_S"},
    "commands.questions": {"QUESTIONS": "CONFIRMATIONS"},
    "commands.scripts": {
        "LIMIT_S": "DEFAULT_TIMEOUT_S",
        "need_event": "require_event",
        "runs_of": "to_script_runs",
        "state_of": "format_script_status",
    },
    "commands.states": {"seconds_left": "ban_seconds_left"},
    "commands.targets": {
        "PATIENCE_S": "SHORT_TIMEOUT_S",
        "need_active": "require_active",
        "target": "resolve_node",
        "unknown_node": "unknown_node_error",
    },
    "rollback": {"CALM_S": "STABLE_S", "Trial": "UnconfirmedChange", "harm_between": "find_regression"},
    "applying": {
        "KEEP_THERE_S": "STORE_ON_HOST_TIMEOUT_S",
        "KeepThere": "StoreOnHost",
        "Outcome": "RolloutResult",
        "Plan": "RolloutPlan",
        "TOGETHER": "NEED_FULL_RESTART",
        "carry_out": "apply_plan",
    },
    "drain": {"CLIENTS_LIMIT_S": "CLIENTS_TIMEOUT_S", "STEP_LIMIT_S": "STEP_TIMEOUT_S"},
    "sight": {"LOST_MAX": "UNSERVED_MAX", "PATIENCE_S": "PEER_TIMEOUT_S", "look": "collect"},
    "verdict": {
        "Sight": "Snapshot",
        "Verdict": "HealthVerdict",
        "judge": "evaluate",
        "why_nowhere": "why_unserved",
        **{
            name: f"ctdbpy.diagnosis.health.older_releases:{name}"
            for name in ("CUT_OFF", "FAILING", "NO_LOCK", "STALE", "STARTED")
        },
    },
    "remote.blocking": {"credentials_for": "ctdbpy.admin.remote.credentials:credentials_for"},
    "remote.services": {
        "Blocking": "ctdbpy.admin.remote.stubs:BlockingCaller",
        "Waiting": "ctdbpy.admin.remote.stubs:AsyncCaller",
        "P": "ctdbpy.admin.remote.stubs:P",
        "R": "ctdbpy.admin.remote.stubs:R",
    },
    "remote.clocks": {"DRIFT": "MAX_DRIFT", "OtherClock": "RemoteClock"},
    "remote.credentials": {"VARIABLE": "PATH_VARIABLE"},
    "remote.messages": {
        "answer_of": "decode_answer",
        "facts_of": "decode_arguments",
        "message_of": "encode_answer",
        "request_of": "encode_request",
    },
    "remote.targets": {
        "KEEPALIVE_WAIT_MS": "KEEPALIVE_TIMEOUT_MS",
        "OPTIONS": "CHANNEL_OPTIONS",
        "ORDER_TRIES": "CHANGE_ATTEMPTS",
        "POSITION": "POSITION_KEY",
        "PROBLEM": "PROBLEM_KEY",
        "READY_S": "READY_TIMEOUT_S",
        "address_of": "grpc_target",
        "begin_of": "start_position",
        "error_of": "to_api_error",
        "metadata": "auth_metadata",
        "security": "tls_settings",
        "unreachable": "unreachable_error",
    },
}


class AliasImporter:
    """A finder and loader for `sys.meta_path`. It makes modules with the same objects as the moved ones."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        old = fullname.removeprefix(_PREFIX)
        if old == fullname or old not in MOVED_MODULES:
            return None
        loader: Any = self
        is_package = any(other.startswith(f"{old}.") for other in MOVED_MODULES)
        return ModuleSpec(fullname, loader, is_package=is_package)

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create an empty module."""

    def exec_module(self, module: ModuleType) -> None:
        old = module.__name__.removeprefix(_PREFIX)
        moved = importlib.import_module(MOVED_MODULES[old])
        module.__doc__ = moved.__doc__
        for name, value in vars(moved).items():
            # A submodule is imported through its own alias, which has the old names.
            if not name.startswith("__") and f"{old}.{name}" not in MOVED_MODULES:
                setattr(module, name, value)
        for name, new in RENAMED.get(old, {}).items():
            home, _, new_name = new.rpartition(":")
            setattr(module, name, getattr(importlib.import_module(home) if home else moved, new_name))

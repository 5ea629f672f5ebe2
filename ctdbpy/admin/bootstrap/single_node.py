# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes this host a NAS of one node, with the Samba that it has, and takes that back.

It is a sequence of the other commands, and each of them is idempotent. So a second run finishes a first one.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from ctdbpy.admin.bootstrap import account_adoption, host_facts, host_steps
from ctdbpy.admin.bootstrap import setup as bootstrap
from ctdbpy.admin.bootstrap.plan import HostReport, InitAnswers, NewNode, parse_node
from ctdbpy.admin.commands import shares
from ctdbpy.admin.commands.answers import Done
from ctdbpy.admin.nas import change
from ctdbpy.client.nodes import Cluster
from ctdbpy.config.configuration import load
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.services.domain import winbind
from ctdbpy.services.nas import adoption, survey
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import WINBIND, SambaSetup, Service, Share
from ctdbpy.services.runtime import service_control
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import setup as samba
from ctdbpy.services.smb import smbd
from ctdbpy.services.smb.smb_conf import SambaConfiguration
from ctdbpy.services.storage import shared_directory


@dataclass(slots=True)
class SingleNode:
    """What has passed the checks. cluster: None if the host is a node already. notes: what will happen."""

    cluster: bootstrap.ClusterSetup | None = None
    share: Share | None = None
    notes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def check(paths: Paths, folder: str | None, name: str, address: str) -> SingleNode:
    """Raises CtdbpyError. It changes nothing."""
    found, configuration = SingleNode(), samba.read_configuration()
    if (report := host_facts.collect_report(paths)).taken and paths.cluster.exists():
        _require_single(paths)
    else:
        node = parse_node(address, "") if address else NewNode(_own_address(report))
        reports = bootstrap.collect_reports([node], lambda _what: None)
        found.cluster = bootstrap.plan_setup(paths, [node], reports, InitAnswers(), "")
        bootstrap.check_all(found.cluster, lambda _what: None)
        found.notes.append(f"ctdbpyd starts at {node.address}, now and at each boot; keep that address fixed")
    old = adoption.file_shares(configuration)
    directories = filter(None, map(configuration.directory_of, old))
    shared_directory.allowed_folders().update(each.directory for each in directories if not each.is_parent)
    if folder is not None:
        found.share = _new_share(configuration, os.path.realpath(folder), name, found.warnings)
    users, groups = account_adoption.samba_accounts()
    Document().propose(account_adoption.plan(Document(), users, groups))
    plan = survey.rehearse(_event(), [found.share] if found.share else [])
    if state := samba.own_state(configuration):
        found.notes.append(f"Samba restarts, and keeps its SIDs, {', '.join(state)}")
    if old or users:
        found.notes.append(f"ctdbctl takes over the shares ({len(old)}) and local users ({len(users)})")
    if found.share:
        text = f"{found.share.path!r} is shared as {found.share.name!r}"
        found.notes.append("; ".join([text, *plan.directory_notes]))
    return found


def start(paths: Paths, checked: SingleNode, progress: Callable[[str], None]) -> None:
    """Start the daemon. Samba goes on as it is. Raises CtdbpyError."""
    if checked.cluster:
        bootstrap.install(checked.cluster, paths, progress)
    else:
        host_steps.start.function(_event())
    lines = ["# Folders of this host that may be shared. Written by 'ctdbctl serve'."]
    lines += sorted(shared_directory.allowed_folders())
    replace_file(shared_directory.ALLOWED_FILE, os.fsencode("".join(f"{each}\n" for each in lines)), 0o644)


def take_over(cluster: Cluster, checked: SingleNode) -> Iterator[Done]:
    """Make Samba clustered, adopt what it has, and add the share. Raises CtdbpyError."""
    cluster.wait_healthy()
    host_steps.finish.function(_event())
    yield shares.adopt(cluster, all=True)
    if any(accounts := account_adoption.samba_accounts()):
        yield account_adoption.adopt(cluster, *accounts)
    if checked.share:
        yield shares.add(cluster, share=checked.share.name, path=checked.share.path)


def undo(cluster: Cluster, paths: Paths) -> str:
    """Stop the daemon, and start a Samba that was taken over. Returns the result in words."""
    _require_single(paths)
    document = change.read(cluster).document
    if warning := shares.undo_setup(cluster).warning:
        raise ClientError(f"cannot go back yet, repeat this command: {warning}")
    configuration, event = samba.read_configuration(), _event()
    if configuration.value("global", "clustering") == "yes":
        raise ClientError("cannot go back: smb.conf still has 'clustering = yes'; see 'ctdbctl status'")
    result = "ctdbpyd and Samba are stopped; all files stay, and 'ctdbctl serve' starts them again"
    if (document.find(SambaSetup()) or SambaSetup()).imports:
        needs_winbind = document.is_on(Service(WINBIND)) or samba.inspect.function(event)["is_member"]
        for daemon in (*[winbind.WINBINDD] * needs_winbind, smbd.SMBD):
            service_control.restart(event, daemon)
        result = "ctdbpyd is stopped, and Samba serves the same users and shares by itself"
    host_steps.disable(paths)
    return result


def _new_share(configuration: SambaConfiguration, path: str, name: str, warnings: list[str]) -> Share | None:
    """None if the folder is shared already."""
    served = {each: found for each in configuration.sections if (found := configuration.directory_of(each))}
    places = {each: os.path.realpath(found.directory) for each, found in served.items()}
    if any(place == path and name.lower() in ("", each.lower()) for each, place in places.items()):
        return None
    for other, place in places.items():
        if shared_directory.overlaps(path, place):
            raise ClientError(
                f"cannot share {path!r}: it has files of the share {other!r}, whose restrictions would not "
                "hold there; leave the folder out, and use 'ctdbctl share add' afterwards"
            )
    share = Share(name or Path(path).name, path)
    share.check()
    shared_directory.allowed_folders().add(path)
    closed = (each for each in Path(path).parents if each.exists() and not each.stat().st_mode & stat.S_IXOTH)
    warnings += [f"other users cannot pass through '{each}'; 'chmod o+x' on it lets them" for each in closed]
    return share


def _own_address(report: HostReport) -> str:
    found = sorted(report.networks(), key=lambda pair: (not pair[0].has_default, pair[1].version))
    return str(found[0][1].ip) if found else "127.0.0.1"


def _require_single(paths: Paths) -> None:
    if sum(not each.deleted for each in load(paths).nodes) > 1:
        raise ClientError("cannot do that in a cluster of several nodes; see 'ctdbctl share --help'")


def _event() -> ScriptEvent:
    return ScriptEvent.from_environment("serve", (), os.environ)

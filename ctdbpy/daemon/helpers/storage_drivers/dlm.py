# SPDX-License-Identifier: GPL-3.0-or-later
"""The storage driver for GFS2, and for OCFS2 with the stack pcmk. It follows the decisions of DLM.

DLM frees the locks of a lost host when Pacemaker has fenced it. So there is nothing to release, and the
driver is the fence device of all nodes. It succeeds when DLM has gone on without the host. DLM does not
notice a hung daemon, or a cut of our links alone. If it still lists the host, the driver asks that node
through Pacemaker's node attributes whether it has self-fenced. Without an answer, it has Pacemaker fence it.

A node's address for this storage is its node id in Corosync.

Source: dlm_controld(8), dlm_tool(8), corosync.conf(5), stonith_admin(8), attrd_updater(8);
docs/decisions/037.
"""

from __future__ import annotations

import mmap
import os
import re
import shutil
import time
from collections.abc import Collection, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Final

from ctdbpy.config.schema.mounts import read_mounts
from ctdbpy.config.schema.storage import DLM
from ctdbpy.core.effects import LostBoot
from ctdbpy.daemon.helpers.storage_drivers.driver import WORKS, MountFinding, NoteSessions, Prepared
from ctdbpy.errors import HostError, ProgramTimeout
from ctdbpy.programs import run_program

_QUERY_TIMEOUT_S: Final = 10.0
#: Pacemaker has its own timeout for each device, and adds their delays.
_FENCE_TIMEOUT_S: Final = 600.0
#: A host that Corosync has lost leaves DLM's list within this time after the new membership.
_MARGIN_S: Final = 1.0
#: The settings of the cluster stack are checked at this interval, and each time while they are wrong.
_RECHECK_S: Final = 600.0
#: A node that has self-fenced answers within this time. It looks for requests every two seconds.
_ANSWER_TIMEOUT_S: Final = 6.0
#: A host that has joined DLM cannot start its daemon, serve under another leader and be lost in this time.
_JUST_JOINED_S: Final = 20.0
#: dlm_controld hangs while the kernel tries to connect to a host that has just gone.
_ANSWERS: Final = "dlm_controld answers"
#: Node attributes, for the node id of a lost host: the token of a leader's request, and the answered tokens.
_REQUEST, _ANSWER = "ctdbpy-self-fence-{}", "ctdbpy-self-fenced-{}"
_CONFIGURATION: Final = Path("/etc/dlm/dlm.conf")
_FALSE: Final = ("false", "no", "off", "n", "0")
_ASKED: Final = "it still lists the host, so Pacemaker has been asked to fence it"


class Progress(StrEnum):
    """How far the fence of a host is. OUTVOTED: the lost hosts have too many votes to be fenced."""

    DONE = "done"
    SELF_FENCED = "self-fenced"
    WAITING = "waiting"
    FAILED = "failed"
    OUTVOTED = "outvoted"


@dataclass(frozen=True, slots=True)
class DlmStatus:
    """What this host's dlm_controld knows. Hosts are node ids.

    awaited: the hosts that have to be fenced before DLM goes on.
    fenced_s: by host, when DLM learnt of its fence, in whole seconds of the monotonic clock.
    joined_s: the same for its last join.
    """

    own: str
    is_quorate: bool
    members: frozenset[str]
    awaited: frozenset[str]
    fenced_s: Mapping[str, int]
    joined_s: Mapping[str, int]
    #: dlm_controld has just started, and does not know yet whether another one still fences.
    is_starting: bool = False

    @property
    def wait(self) -> str:
        """What DLM waits for, "" if it works."""
        if not self.is_quorate:
            return "Corosync has a quorum"
        if self.awaited:
            return f"Pacemaker has fenced the host with node id {' and '.join(sorted(self.awaited))}"
        return "all its members have started" if self.is_starting else ""


def parse_status(text: str) -> DlmStatus:
    """Parse the output of `dlm_tool status -v`, which exits with 0 in any case. Raises HostError."""
    daemon, *blocks = re.split(r"^(?=nodeid )", text, flags=re.MULTILINE)
    if not (own := re.search(r"^our_nodeid (\d+)", daemon, re.MULTILINE)):
        raise HostError("dlm_controld does not run")
    values, hosts = _values(daemon), {each.split()[1]: _values(each) for each in blocks}
    # The tool prints the ids of hosts that were never seen wrongly, so they get a name that no host has.
    unseen = {"unknown"} if re.search(r"^startup node", text, re.MULTILINE) else set()
    return DlmStatus(
        own[1],
        values["quorate"] == "1",
        frozenset(host for host, each in hosts.items() if each["member"] == "1"),
        frozenset(unseen | {host for host, each in hosts.items() if each["need_fencing"] == "1"}),
        {host: int(each["fence_monotime"]) for host, each in hosts.items() if each["fence_monotime"] != "0"},
        {host: int(each["add_time"]) for host, each in hosts.items()},
        values["fence_in_progress_unknown"] == "1",
    )


def keeps_quorum(quorum_status: str, without: Collection[str]) -> bool:
    """Whether Corosync has a quorum without these hosts, by the output of `corosync-quorumtool -s`."""
    numbers = dict(re.findall(r"^(Total votes|Quorum): +(\d+)", quorum_status, re.MULTILINE))
    votes = dict(re.findall(r"^ +(\d+) +(\d+) ", quorum_status, re.MULTILINE))
    if len(numbers) < 2:
        raise HostError("corosync-quorumtool has not told the votes")
    lost = sum(int(votes.get(each, 0)) for each in without)
    return int(numbers["Total votes"]) - lost >= int(numbers["Quorum"])


def create(options: Mapping[str, str], port: int, note_sessions: NoteSessions) -> DlmDriver:
    """See `DriverModule`."""
    return DlmDriver()


def detect() -> tuple[str, Prepared]:
    """See `DriverModule`. A stack that cannot fence needs the driver, too, and `status` then says so."""
    return DLM, Prepared([_status().own], used=[DLM])


def probe_mount(mount_point: str) -> MountFinding:
    """See `DriverModule`. It reads the disk itself: an access to a file could wait for another node."""
    try:
        with (
            open(os.open(read_mounts()[mount_point].source, os.O_RDONLY | os.O_DIRECT), "rb", 0) as disk,
            mmap.mmap(-1, mmap.PAGESIZE) as aligned,
        ):
            disk.readinto(aligned)
    except (KeyError, FileNotFoundError, PermissionError):
        pass  # It has just been unmounted, or this container lacks the device.
    except OSError as error:
        return "unreachable", f"cannot read the disk of '{mount_point}': {error.strerror}"
    return WORKS


class DlmDriver:
    """See `Driver`."""

    def __init__(self) -> None:
        self._checked_until_s = 0.0
        #: By node id.
        self._requests: dict[str, _Request] = {}
        #: By node id: the token of the last request to self-fence, and when it was sent.
        self._tokens: dict[str, tuple[str, float]] = {}

    def prepare(self) -> Prepared:
        own, problem = _status().own, ""
        if time.monotonic() >= self._checked_until_s and not (problem := _why_no_fencing()):
            self._checked_until_s = time.monotonic() + _RECHECK_S
        return Prepared([own], problem=problem, used=[DLM], fences_after_s=_corosync_timeout_s("token"))

    def disconnect(self, private: str, boot: LostBoot) -> None:
        """Does nothing: a node has no servers of this storage."""

    def release(self, pnn: int, private: str, boot: LostBoot) -> str:
        """Does nothing: DLM has released the host when it was fenced."""
        return ""

    def waits_until(self) -> str:
        """See `DlmStatus.wait`."""
        try:
            return _status().wait
        except ProgramTimeout:
            return _ANSWERS

    def was_fenced(self, boot: LostBoot) -> bool:
        """Whether DLM has had a host fenced since its last heartbeat. An earlier fence proves nothing."""
        status = _status()
        times_s = [status.fenced_s.get(each) for each in boot.addresses if each not in status.members]
        return boot.silent_s is not None and any(each and each + 1 > boot.silent_s for each in times_s)

    def self_fence_requests(self) -> list[str]:
        """The tokens with which other nodes have asked whether this one has self-fenced."""
        return sorted(_read_tokens(_REQUEST.format(_status().own)))

    def confirm_self_fence(self, tokens: Collection[str]) -> None:
        """Answer these requests."""
        _write_tokens(_ANSWER.format(_status().own), tokens)

    def advance_fence(self, boot: LostBoot, token: str) -> tuple[Progress, str]:
        """Look whether DLM has gone on without a host, and ask Pacemaker to fence it if that is due.

        token: new for each fence, so that an old answer of the node proves nothing. Returns the progress, and
        why the fence has not succeeded.
        """
        try:
            status = _status()
        except ProgramTimeout:
            return Progress.WAITING, f"it waits until {_ANSWERS}"
        if status.wait:
            # Pacemaker may be about to fence this host, or one that it counts on.
            return Progress.WAITING, f"it waits until {status.wait}"
        # DLM admits only a host without locks. So one that has joined since the loss has ended the lost boot,
        # and to fence it before its daemon is up would never end.
        # A dlm_controld that starts gives all members the time of its own join, which proves nothing.
        own_s = status.joined_s[status.own] + _MARGIN_S
        since_s = max(boot.lost_s, own_s, time.monotonic() - _JUST_JOINED_S)
        rebooted = (host for host, joined_s in status.joined_s.items() if joined_s > since_s)
        strangers = status.members - {status.own, *boot.other_addresses, *rebooted}
        if not (listed := strangers.intersection(boot.addresses) if boot.addresses else strangers):
            return Progress.DONE, ""
        if not boot.addresses:
            ids = ", ".join(sorted(listed))
            return Progress.FAILED, f"the node has not told its id in Corosync, and it may be one of {ids}"
        (host,) = listed
        if self._has_self_fenced(host, token):
            return Progress.SELF_FENCED, ""
        if time.monotonic() < self._tokens[host][1] + _ANSWER_TIMEOUT_S:
            return Progress.WAITING, "it still lists the host, whose node may yet self-fence"
        notice_s = _corosync_timeout_s("token") + _corosync_timeout_s("consensus") + _MARGIN_S
        if time.monotonic() < boot.lost_s + notice_s:
            return Progress.WAITING, "it still lists the host, but Corosync may yet lose it"
        return self._ask_pacemaker(host, boot, notice_s)

    def _has_self_fenced(self, host: str, token: str) -> bool:
        if host in self._tokens and self._tokens[host][0] == token:
            return token in _read_tokens(_ANSWER.format(host))
        with suppress(HostError):  # Then no answer comes, and the host is fenced.
            _write_tokens(_REQUEST.format(host), [token])
        self._tokens[host] = token, time.monotonic()
        return False

    def _ask_pacemaker(self, host: str, boot: LostBoot, notice_s: float) -> tuple[Progress, str]:
        last = self._requests.get(host)
        if last is not None and last.lost_s == boot.lost_s:
            if last.result.done() and (error := last.result.exception()):
                del self._requests[host]
                return Progress.FAILED, f"it still lists the host, and Pacemaker has not fenced it: {error}"
            if not last.result.done():
                last.pending_s = time.monotonic()
            if time.monotonic() < last.pending_s + notice_s:
                return Progress.WAITING, _ASKED
        if not keeps_quorum(_ask("corosync-quorumtool", "-s"), {host, *boot.lost_addresses}):
            return Progress.OUTVOTED, "it still lists the host, and Corosync would have no quorum without it"
        result = ThreadPoolExecutor(1).submit(_have_fenced, host)
        self._requests[host] = _Request(boot.lost_s, time.monotonic(), result)
        return Progress.WAITING, _ASKED


@dataclass(slots=True)
class _Request:
    """A request to Pacemaker for the loss at `lost_s`. pending_s: when it was last seen without a result."""

    lost_s: float
    pending_s: float
    result: Future[None]


def _have_fenced(host: str) -> None:
    """Pacemaker does what it would do for a host that it has lost itself."""
    names = {line.split()[0]: line.split()[1] for line in _ask("crm_node", "--list").splitlines() if line}
    if host not in names:
        raise HostError(f"Pacemaker knows no host with node id {host}")
    action = "--reboot" if _fencing_option("action", "reboot") == "reboot" else "--fence"
    run_program(["stonith_admin", action, names[host]], timeout_s=_FENCE_TIMEOUT_S, check=True)


def _write_tokens(attribute: str, tokens: Collection[str]) -> None:
    """Corosync carries a private attribute to all hosts, but it does not change Pacemaker's configuration."""
    _ask("attrd_updater", "--private", "--name", attribute, "--update", " ".join(tokens))


def _read_tokens(attribute: str) -> list[str]:
    """Those of all hosts."""
    try:
        lines = _ask("attrd_updater", "--query", "--all", "--name", attribute)
    except HostError:  # The tool also fails if no host has set the attribute.
        return []
    return " ".join(re.findall(r' value="([^"]*)"', lines)).split()


def _why_no_fencing() -> str:
    """Why a lost host would not be fenced, or DLM would not learn of it. "" if nothing is known."""
    if _values(_ask("dlm_tool", "dump_config")).get("enable_fencing") == "0":
        return "DLM goes on without fencing a lost host (enable_fencing=0), which can corrupt the file system"
    if _fencing_option("enabled", "true") in _FALSE:
        return "Pacemaker fences no hosts (stonith-enabled=false), so DLM would wait for ever"
    has_agents = _CONFIGURATION.exists() and re.search(
        rb"(?m)^(device|fence_all)", _CONFIGURATION.read_bytes()
    )
    if not has_agents and (program := shutil.which("dlm_stonith")):
        # It loads the library only when it has to fence. The loader tries the same for LD_PRELOAD.
        for library in map(bytes.decode, re.findall(rb"libstonithd\.so\.\d+", Path(program).read_bytes())):
            if run_program(["true"], timeout_s=_QUERY_TIMEOUT_S, environ={"LD_PRELOAD": library}).errors:
                return f"dlm_stonith needs {library}, which is missing, so DLM would wait for ever"
    return ""


def _status() -> DlmStatus:
    return parse_status(_ask("dlm_tool", "status", "-v"))


def _corosync_timeout_s(name: str) -> float:
    return int(_ask("corosync-cmapctl", "-g", f"runtime.config.totem.{name}").split()[-1]) / 1000


def _fencing_option(name: str, default: str) -> str:
    """Newer releases of Pacemaker call these fencing-NAME, and fall back on the old name."""
    return _cluster_option(f"fencing-{name}", _cluster_option(f"stonith-{name}", default))


def _cluster_option(name: str, default: str) -> str:
    query = ("--type", "crm_config", "--name", name, "--query", "--quiet", "--default", default)
    return _ask("crm_attribute", *query).strip().lower()


def _values(text: str) -> dict[str, str]:
    return dict(re.findall(r"(\w+)=(\S*)", text))


def _ask(*argv: str) -> str:
    return run_program(argv, timeout_s=_QUERY_TIMEOUT_S, check=True).output

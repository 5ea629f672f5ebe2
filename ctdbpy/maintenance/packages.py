# SPDX-License-Identifier: GPL-3.0-or-later
"""The Debian package of an upgrade, and the steps that install it, patch Samba, and reboot a host.

The steps are shell commands, because a host's own `ctdbctl` may be of any release, and is being replaced.
"""

from __future__ import annotations

import hashlib
import json
import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.errors import ClientError, ProgramError
from ctdbpy.programs import run_program
from ctdbpy.system import ssh
from ctdbpy.waiting import readable

_STAGE: Final = "/var/cache/ctdbpy-upgrade"
_APT_LOG: Final = "/var/log/ctdb/upgrade.log"
#: Exists from just before a node's drain until its last check. It tells our drain from an administrator's.
MARKER: Final = "/var/lib/ctdb/upgrade-unfinished"
_LOCK: Final = "/run/ctdbpy-upgrade.lock"
#: Exists while a host waits for its turn to reboot. It is in /run, so the reboot removes it.
_REBOOT_DUE: Final = "/run/ctdbpy-upgrade.reboot"
_TIMEOUT_S: Final = 900.0
#: PYTHONPATH is set if this program runs from an unpacked package. The installed one must not get it.
_PREAMBLE: Final = "unset PYTHONPATH; export LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive; umask 022; cd /\n"
#: NEEDRESTART_SUSPEND keeps needrestart from restarting the daemon before the configuration is checked.
_APT_GET: Final = (
    "env NEEDRESTART_SUSPEND=1 apt-get -q -y --no-remove --no-install-recommends "
    "-o DPkg::Lock::Timeout=120 -o Dpkg::Options::=--force-confold"
)
_APT: Final = f"{_APT_GET} --reinstall --allow-downgrades install {_STAGE}/ctdbpy.deb"
#: Upgrades the installed packages that are built from Samba's source.
_APT_SAMBA: Final = (
    f"{_APT_GET} --only-upgrade install $(dpkg-query -W -f '${{source:Package}} ${{db:Status-Status}} "
    f"${{Package}}\\n' "
    '| awk \'$1 == "samba" && $2 != "config-files" && $2 != "not-installed" { print $3 }\')'
)
#: A line of `apt-get --simulate`. The package is one that every Samba has.
_SAMBA_UPGRADE: Final = re.compile(r"^Inst samba-libs(?::\S+)? \[(\S+)\] \((\S+)", re.MULTILINE)
_INSPECT: Final = f"""
command -v systemctl >/dev/null || {{ echo 'it has no systemd' >&2; exit 1; }}
package=$(dpkg-query -W -f '${{Version}} ${{db:Status-Status}}' ctdbpy)
files=/var/lib/dpkg/info/ctdbpy.md5sums
echo "$package" $(sha256sum <$files | cut -c-64) $(stat -c %.3Z $files) \\
    $(systemctl is-active ctdbpyd) $(test -e {MARKER} && echo yes || echo no) \\
    $(test -e {_REBOOT_DUE} && echo yes || echo no)
"""


@dataclass(frozen=True, slots=True)
class Package:
    """A package file. `build` is a digest of its files: it tells two builds of one version apart."""

    data: bytes
    version: str
    build: str

    @classmethod
    def read(cls, path: Path) -> Package:
        """Raises ClientError if the file is no package of ctdbpy."""
        name, _, version = _dpkg_deb("--show", path).decode(errors="replace").strip().partition("\t")
        if name != "ctdbpy":
            raise ClientError(f"cannot upgrade to '{path}': it is the package '{name}', not ctdbpy")
        return cls(
            path.read_bytes(), version, hashlib.sha256(_dpkg_deb("--info", path, "md5sums")).hexdigest()
        )

    @property
    def release(self) -> str:
        """The version that its daemon reports."""
        return self.version.rpartition("-")[0]

    def is_older_than(self, version: str) -> bool:
        return (
            run_program(
                ["dpkg", "--compare-versions", self.version, "lt", version], timeout_s=_TIMEOUT_S
            ).status
            == 0
        )


def _dpkg_deb(option: str, path: Path, *arguments: str) -> bytes:
    try:
        result = run_program(["dpkg-deb", option, path.absolute(), *arguments], timeout_s=_TIMEOUT_S)
    except ProgramError as error:
        raise ClientError(str(error)) from None
    if result.status:
        why = " ".join(result.errors.split()).removeprefix("dpkg-deb: error: ")
        raise ClientError(f"cannot read the package: {why}")
    return result.stdout


@dataclass(frozen=True, slots=True)
class Installation:
    """What a host has installed. `build` is "" if dpkg did not finish. `installed_s` is by its clock."""

    version: str
    build: str
    installed_s: float
    is_unit_active: bool
    is_unfinished: bool
    is_reboot_due: bool


@dataclass(frozen=True, slots=True)
class Host:
    """The host of a node. All methods raise ClientError, and are safe to repeat."""

    pnn: int
    address: str

    @property
    def title(self) -> str:
        return f"node {self.pnn}"

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Exclude other upgrades. The lock ends with this process, and the staged package is then removed."""
        script = (
            f"exec 9>{_LOCK}; flock -w 5 9 || {{ echo 'another upgrade is running' >&2; exit 1; }}; "
            f"echo ready; cat >/dev/null; rm -rf {_STAGE}"
        )
        session = ssh.Session(ssh.Host.at(self.address), shlex.join(["sh", "-ec", script]))
        try:
            self._wait_ready(session)
            yield
        finally:
            session.close_input()
            session.wait(ssh.QUERY_TIMEOUT_S)
            session.kill()

    def inspect(self) -> Installation:
        line = self._run("find the installed package", _INSPECT).strip().rpartition("\n")[2]
        try:
            version, status, build, installed_s, unit, marker, reboot = line.split()
            build = build if status == "installed" else ""
            return Installation(
                version, build, float(installed_s), unit == "active", marker == "yes", reboot == "yes"
            )
        except ValueError:
            raise ClientError(f"cannot upgrade {self.title}: the package ctdbpy is not installed") from None

    def stage(self, package: Package) -> None:
        """Copy the package. Check that apt can install it, and that it accepts the configuration."""
        self._copy(package)
        # The new release may not run before apt has installed its libraries. `restart` checks again.
        self._check_configuration(
            f"PYTHONPATH={_STAGE}/root/usr/lib/python3/dist-packages {_STAGE}/root/usr/bin/ctdbctl"
        )

    def download(self) -> None:
        self._run("download what the package depends on", f"{_APT} --download-only >&2")

    def mark_unfinished(self) -> None:
        self._run("begin the upgrade", f"touch {MARKER}; sync {MARKER}")

    def unmark_unfinished(self) -> None:
        self._run("cancel the upgrade", f"rm -f {MARKER}")

    def install(self) -> None:
        self._run_apt("install the package", _APT)

    def find_samba_patch(self) -> str:
        """The version of Samba that apt would install, "" if there is no newer one.

        Nodes of one cluster may differ only in the last part of Samba's version.
        """
        output = self._run("look for a newer Samba", f"apt-get -q update >&2; {_APT_SAMBA} --simulate")
        if (found := _SAMBA_UPGRADE.search(output)) is None:
            return ""
        if len({tuple(each.rpartition(":")[2].split(".")[:2]) for each in found.groups()}) > 1:
            raise ClientError(
                f"cannot patch Samba on {self.title}: "
                f"{found[1]} and {found[2]} cannot run in one cluster; "
                "stop all nodes for that upgrade"
            )
        return found[2]

    def download_samba(self) -> None:
        self._run("download Samba", f"{_APT_SAMBA} --download-only >&2")

    def patch_samba(self) -> None:
        # Its packages restart the servers that run, and those would wait for the drained node's databases.
        self._run("stop ctdbpyd", "systemctl stop ctdbpyd")
        self._run_apt("patch Samba", _APT_SAMBA)

    def mark_reboot_due(self) -> None:
        self._run("plan the reboot", f"touch {_REBOOT_DUE}")

    def begin_reboot(self) -> None:
        """The reboot begins after this login has ended."""
        self._run(
            "reboot",
            "systemctl -q is-enabled ctdbpyd || { echo 'ctdbpyd would not start at boot' >&2; exit 1; }; "
            "systemd-run -q --on-active=1 --timer-property=AccuracySec=1 systemctl reboot",
        )

    def has_rebooted(self) -> bool:
        """Also False while it cannot be reached, or its daemon has not started."""
        with suppress(ClientError):
            return (found := self.inspect()).is_unit_active and not found.is_reboot_due
        return False

    def restart(self) -> None:
        if not self._check_configuration("/usr/bin/ctdbctl"):
            raise ClientError(f"cannot run the new 'ctdbctl config check --local' on {self.title}")
        self._run("restart ctdbpyd", "systemctl reset-failed ctdbpyd || true; systemctl restart ctdbpyd")

    def finish(self) -> None:
        self._run(
            "restart the API and the exporter",
            f"systemctl try-restart ctdbpy-api ctdbpy-exporter; rm -rf {MARKER} {_STAGE}",
        )

    def _wait_ready(self, session: ssh.Session) -> None:
        try:
            while readable([session], ssh.QUERY_TIMEOUT_S):
                if b"ready" in session.receive():
                    return
        except EOFError as error:
            raise ClientError(f"cannot begin on {self.title}: {error}") from None
        raise ClientError(f"cannot log in on {self.title}: it does not answer")

    def _copy(self, package: Package) -> None:
        script = f"rm -rf {_STAGE}; mkdir {_STAGE}; cd {_STAGE}; cat >ctdbpy.deb; dpkg-deb -x ctdbpy.deb root"
        self._run("unpack the package", script, package.data)
        self._run("install the package", f"{_APT} --simulate >&2")

    def _run_apt(self, what: str, command: str) -> None:
        # With its own session and log, dpkg finishes even after Ctrl-C or the loss of the ssh connection.
        script = f"setsid -fw {command} </dev/null >{_APT_LOG} 2>&1 || {{ cat {_APT_LOG} >&2; exit 1; }}"
        self._run(f"{what} (see {_APT_LOG})", script)

    def _check_configuration(self, program: str) -> bool:
        """Raise the first error that this `ctdbctl` finds. Returns False if it does not run."""
        output = self._run("check the configuration", f"{program} --json config check --local || true")
        try:
            findings = json.loads(output[output.index("{") :])["findings"]
        except (ValueError, KeyError):
            return False
        for each in findings:
            if each["level"] == "error":
                raise ClientError(f"the new release finds an error on {self.title}: {each['text']}")
        return True

    def _run(self, what: str, script: str, stdin: bytes = b"") -> str:
        try:
            result = ssh.Host.at(self.address).try_run(_PREAMBLE + script, stdin, timeout_s=_TIMEOUT_S)
        except ClientError as error:
            raise ClientError(f"cannot {what} on {self.title}: {error}") from None
        if result.status:
            text = result.errors
            apt_errors = [
                line.strip() for line in text.splitlines() if line[:2] == "E:" or "Depends:" in line
            ]
            why = "; ".join(apt_errors[:3]) or ssh.extract_error(text, self.address)
            raise ClientError(f"cannot {what} on {self.title}: {why or f'status {result.status}'}")
        return result.output


@dataclass(frozen=True, slots=True)
class ArbiterHost(Host):
    """The host of an arbiter. It has the package, but no configuration and no daemon."""

    @property
    def title(self) -> str:
        return f"the arbiter {self.address}"

    def stage(self, package: Package) -> None:
        self._copy(package)

    def restart(self) -> None:
        self._run("restart ctdbpy-arbiter", "systemctl restart ctdbpy-arbiter")

# SPDX-License-Identifier: GPL-3.0-or-later
"""The steps of `ctdbctl migrate` on one node.

The agent runs from an unpacked copy of the package, so it works whichever package is installed. It needs only
Python's standard library. Its working directory holds:

    ctdbpy.deb, tree/   the new package, and its files
    ctdb.deb            the installed package, for going back without a network
    before.json         how the node ran with ctdbd
    files/, scripts/    the files of the package ctdb that were edited, and the enabled event scripts
    added.conf          the lines that set the storage driver in ctdb.conf or ctdbpy.conf
    persistent/         the persistent databases as ctdbd left them

`serve` reads the names of steps with their argument, and answers each with a line of JSON. `recover` runs
after it, and at boot: if the node is still between `arm` and `commit`, it goes back to ctdb.
"""

from __future__ import annotations

import fcntl
import importlib
import json
import os
import re
import shutil
import sys
import syslog
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from ctdbpy.admin.migration.programs import (
    ctdb_table,
    open_services,
    run,
    served_addresses,
    succeeds,
    why_unhealthy,
)
from ctdbpy.errors import ClientError, CtdbpyError
from ctdbpy.programs import run_program
from ctdbpy.waiting import attempts, readable, sleep_until

#: The name in the journal, and of the unit. It also begins each answer, because a login may print lines, too.
NAME: Final = "ctdbpy-migrate"
MODULES: Final = "usr/lib/python3/dist-packages"

#: An armed node goes back after this time without a heartbeat. ssh reports a lost node sooner.
_SILENCE_TIMEOUT_S: Final = 30.0
#: A node that goes back alone gives the others this time to notice the silence, and to stop ctdbpyd.
#: A ctdbd that meets ctdbpyd may exit because of "mixed versions".
_PEER_GRACE_S: Final = _SILENCE_TIMEOUT_S + 30.0
_RESUME_TIMEOUT_S: Final = 600.0
_DOWNLOAD_TIMEOUT_S: Final = 900.0
_SPARE_BYTES: Final = 100_000_000

_UNIT: Final = Path(f"/etc/systemd/system/{NAME}.service")
_SCRIPTS: Final = Path("/etc/ctdb/events/legacy")
_VAR: Final = Path("/var/lib/ctdb")
_APT_CACHE: Final = Path("/var/cache/apt/archives")
_CONF: Final = Path("/etc/ctdb/ctdb.conf")
#: Pacemaker's resource agent rewrites ctdb.conf at each start, but not this file.
_OWN_CONF: Final = _CONF.with_name("ctdbpy.conf")
_ADDED_CONF: Final = Path("added.conf")
_CONF_MODE: Final = 0o644
_BEFORE: Final = Path("before.json")
#: Exists from the moment at which dpkg may have changed something.
_REPLACED: Final = Path("replaced")
#: Samba's units, each with the event script that may manage it.
_SAMBA_UNITS: Final = {"winbind": "49.winbind", "smbd": "50.samba", "nmbd": "48.netbios"}
#: Those that succeed before the switch have to succeed after it.
_PROBES: Final = ("smbcontrol --timeout=5 smbd ping", "wbinfo --check-secret")
#: Triggers, such as man-db's, and the sync wait until clients are served again.
_DPKG: Final = ("dpkg", "--no-triggers", "--force-unsafe-io", "--force-confold")


@dataclass(frozen=True, slots=True)
class Before:
    """How the node ran with ctdbd. `directories` are those of volatile, persistent and state databases."""

    is_enabled: bool
    units: list[str]
    probes: list[str]
    services: list[str]
    addresses: list[str]
    databases: list[str]
    directories: list[str]
    var_mode: int

    @classmethod
    def load(cls) -> Before:
        return cls(**json.loads(_BEFORE.read_bytes()))


def command(directory: Path, mode: str) -> str:
    """The command line that runs the agent in `directory`, for a shell or a unit."""
    python = f"PYTHONPATH={directory}/tree/{MODULES} /usr/bin/python3 -sP"
    return f"/usr/bin/env --chdir={directory} {python} -m ctdbpy.admin.migration.agent {mode}"


# -- while ctdbd serves ---------------------------------------------------------------------------


def inspect() -> list[str]:
    """Check that the packages can be exchanged, and get ctdb's. Returns the libraries that are missing."""
    if _UNIT.exists():
        raise ClientError(f"another migration has not ended; see 'journalctl -t {NAME}'")
    if not succeeds("systemctl", "is-active", "ctdb"):
        raise ClientError("ctdbd is not run by systemd's ctdb.service; change over by hand")
    if (own := _UNIT.with_name("ctdb.service")).exists():
        raise ClientError(f"'{own}' would hide ctdbpy's unit; move its settings into a drop-in")
    run("dpkg", "--dry-run", "--install", "ctdbpy.deb")
    _fetch_ctdb_package()
    return re.findall(r"^Inst (\S+)", _satisfy("--simulate"), re.MULTILINE)


def install_libraries() -> None:
    _satisfy("--yes")
    importlib.invalidate_caches()


def survey() -> dict[str, list[str]]:
    """See `survey_node`. In a dry run, the libraries that it needs may be missing."""
    try:
        from ctdbpy.admin.migration.differences import survey_node

        return survey_node(Path("tree"), _edited_files())
    except ImportError as error:
        text = f"unknown: the configuration can be checked only after the packages are installed ({error})"
        return {"errors": [], "differences": [text], "addresses": served_addresses()}


def probe_storage() -> dict[str, object]:
    """See `survey_storage`. In a dry run, the libraries that it needs may be missing."""
    try:
        from ctdbpy.admin.migration.differences import survey_storage

        return survey_storage()
    except ImportError:
        return {"configured": "", "obstacle": "", "probe": {}}


def prepare() -> None:
    """Do all that is slow, and save what going back needs."""
    from ctdbpy.config.configuration import load
    from ctdbpy.config.paths import Paths

    _lock_dpkg(wait=False)
    paths = load(Paths.from_environment({})).paths
    databases_bytes = sum(each.stat().st_size for each in paths.persistent.iterdir())
    for place, needed in ((Path.cwd(), databases_bytes + _SPARE_BYTES), (Path("/usr"), _SPARE_BYTES)):
        if shutil.disk_usage(place).free < needed:
            raise ClientError(f"'{place}' needs {needed / 1e6:.0f} MB of free space")
    run(sys.executable, "-P", "-m", "compileall", "-q", f"tree/{MODULES}")
    Path("files").mkdir()
    for name in _edited_files():
        if not name.startswith("/etc/"):  # dpkg keeps configuration files.
            Path(f"files{name}").parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(name, f"files{name}")
    run("cp", "--archive", f"{_SCRIPTS}/.", "scripts")
    before = Before(
        is_enabled=succeeds("systemctl", "is-enabled", "ctdb"),
        units=[unit for unit in _SAMBA_UNITS if succeeds("systemctl", "is-active", unit)],
        probes=[probe for probe in _PROBES if succeeds(*probe.split())],
        services=open_services(served_addresses()),
        addresses=served_addresses(),
        databases=_persistent_databases(),
        directories=[str(each) for each in paths.databases],
        var_mode=_VAR.stat().st_mode & 0o7777,
    )
    _BEFORE.write_text(json.dumps(asdict(before)), encoding="utf-8")


def arm() -> None:
    """From now on, a boot starts `recover` instead of a cluster daemon."""
    _UNIT.write_text(
        "[Unit]\nDescription=Go back to ctdb after an interrupted 'ctdbctl migrate'\n"
        "Wants=network-online.target\nAfter=network-online.target remote-fs.target\n"
        f"[Service]\nExecStart={command(Path.cwd(), 'recover')}\n[Install]\nWantedBy=multi-user.target\n",
        encoding="utf-8",
    )
    run("systemctl", "enable", "--no-reload", NAME)
    run("systemctl", "disable", "ctdb")
    # dpkg keeps the modules' modification times, so this bytecode is valid, and postinst compiles nothing.
    for cache in Path("tree").rglob("__pycache__"):
        shutil.copytree(cache, "/" / cache.relative_to("tree"), dirs_exist_ok=True)
    _sync()


# -- the switch -----------------------------------------------------------------------------------


def stop_samba() -> None:
    """Close the clients' connections. ctdbd would remove the addresses first, and leave clients waiting."""
    if units := Before.load().units:
        run("systemctl", "stop", *units)


def replace_package() -> None:
    # Their `shutdown` has nothing left to stop, but service(8) takes seconds to search systemd's sockets.
    for script in _samba_scripts():
        target = script.resolve()
        is_edited = Path(f"files{target}").exists()
        if script.is_symlink() and target.is_relative_to("/usr/share/ctdb") and not is_edited:
            script.unlink()
    run("systemctl", "stop", "ctdb")
    _volatile, persistent, _state = Before.load().directories
    run("cp", "--archive", f"{persistent}/.", "persistent")
    _REPLACED.touch()
    run("sync", ".")
    run(*_DPKG, "--install", "ctdbpy.deb")
    _restore_scripts()
    for script in _SCRIPTS.glob("*.script"):
        if not script.exists():
            script.unlink()


def set_storage_driver(setting: str) -> None:
    from ctdbpy.config.schema.settings import is_written_by_agent

    lines = f"\n[cluster]\n\tstorage driver = {setting}\n".encode()
    _ADDED_CONF.write_bytes(lines)
    run("sync", str(_ADDED_CONF), ".")
    file = _OWN_CONF if is_written_by_agent(_CONF) else _CONF
    _edit_conf(file, lambda text: text if lines in text else text + lines)


def start_ctdbpyd() -> None:
    try:
        run("systemctl", "start", "ctdbpyd")
    except ClientError:
        log = run("journalctl", "--unit=ctdbpyd", "--output=cat", "--lines=6", "--quiet")
        raise ClientError(f"ctdbpyd does not start:\n{log}".strip()) from None


def resume_samba() -> None:
    """Start the units that no event script starts. Fails until the databases can be used."""
    if units := [unit for script, unit in _samba_scripts().items() if not os.access(script, os.X_OK)]:
        run("ctdb", "runstate", "startup", "running")
        run("systemctl", "start", "--no-block", *units)


def verify_cluster() -> None:
    run("ctdb", "nodestatus", "all")
    if missing := set(Before.load().addresses) - set(served_addresses()):
        raise ClientError(f"no node serves {', '.join(sorted(missing))}")


def verify_node() -> None:
    before = Before.load()
    if not succeeds("ctdb", "nodestatus"):
        raise ClientError(f"the node is not healthy: {why_unhealthy()}")
    if missing := set(before.databases) - set(_persistent_databases()):
        raise ClientError(f"missing or unhealthy databases: {', '.join(sorted(missing))}")
    for probe in (*(f"systemctl is-active {unit}" for unit in before.units), *before.probes):
        run(*probe.split())
    if closed := sorted(set(before.services) - set(open_services(before.addresses))):
        raise ClientError(f"the public addresses no longer accept {' and '.join(closed)} connections")


def flush() -> None:
    """Make the installation durable, so that `commit` has little left that can fail."""
    # The trigger of another package is no reason to go back: the next run of dpkg retries it.
    succeeds("dpkg", "--triggers-only", "--pending")
    _sync()


def commit() -> None:
    _disarm("ctdbpyd")


# -- going back -----------------------------------------------------------------------------------


def restore_package() -> None:
    """Reinstall ctdb. The databases stay: they may have a new machine password or id mapping by now."""
    if not _REPLACED.exists():
        return
    before = Before.load()
    stop_samba()
    # The units may not be installed. If the daemon cannot be stopped, the package's removal fails.
    succeeds("systemctl", "stop", "ctdbpyd", "ctdb")
    succeeds("systemctl", "reset-failed", "ctdbpyd")
    run(*_DPKG, "--force-depends", "--force-remove-reinstreq", "--remove", "ctdbpy")
    # With its triggers: ctdbpy's purge spares the logs only if ctdb is completely installed.
    run("dpkg", "--force-confold", "--install", "ctdb.deb")
    run(*_DPKG, "--purge", "ctdbpy")
    unset_storage_driver()
    _restore_scripts()
    for saved in Path("files").rglob("*"):
        if saved.is_file():
            shutil.copy2(saved, "/" / saved.relative_to("files"))
    volatile, persistent, state = map(Path, before.directories)
    for directory in (_VAR, volatile, persistent, state):
        directory.mkdir(exist_ok=True)
    _VAR.chmod(before.var_mode)
    # ctdbd does not update these files, and a later migration would trust them.
    for stale in (*persistent.glob(".history.*"), *state.glob("quorum.*"), *state.glob("pending-fences.*")):
        stale.unlink()
    run("systemctl", "daemon-reload")


def unset_storage_driver() -> None:
    for file in filter(Path.exists, (_CONF, _OWN_CONF)) if _ADDED_CONF.exists() else ():
        _edit_conf(file, lambda text: text.replace(_ADDED_CONF.read_bytes(), b""))


def start_ctdbd() -> None:
    if not _is_armed():
        return
    for script in _samba_scripts():
        if (saved := Path("scripts", script.name)).is_symlink() and not os.path.lexists(script):
            script.symlink_to(saved.readlink())
    # A ctdbd that was never stopped does not run its `startup` event again.
    units = Before.load().units if succeeds("systemctl", "is-active", "ctdb") else []
    run("systemctl", "start", "ctdb", *units)


def finish_rollback() -> None:
    if _is_armed():
        shutil.rmtree(f"/{MODULES}/ctdbpy", ignore_errors=True)
        flush()
        _disarm("ctdb")


def recover() -> None:
    """Go back without the coordinator, if the node is armed. Then remove what is no longer needed."""
    if _is_armed():
        syslog.syslog(syslog.LOG_WARNING, "the migration was interrupted: this node goes back to ctdb")
        start_s = time.monotonic() + (_PEER_GRACE_S if _REPLACED.exists() else 0)
        _lock_dpkg(wait=True)
        restore_package()
        sleep_until(start_s)
        start_ctdbd()
        for _ in attempts(1, start_s + _RESUME_TIMEOUT_S - time.monotonic()):
            if "error" not in (answer := _answer("resume_samba")):
                break
        else:
            raise ClientError(str(answer["error"]))
        finish_rollback()
    shutil.rmtree("tree" if _REPLACED.exists() else Path.cwd())


# -- the session ----------------------------------------------------------------------------------

_STEPS: Final[dict[str, Callable[..., object]]] = {
    step.__name__: step
    for step in (
        *(inspect, install_libraries, survey, probe_storage, prepare, arm),
        *(stop_samba, replace_package, set_storage_driver, start_ctdbpyd, resume_samba),
        *(verify_cluster, verify_node, flush, commit),
        *(restore_package, start_ctdbd, finish_rollback),
    )
}


def serve() -> None:
    """Do steps until the coordinator is gone. An empty line is a heartbeat."""
    with open(0, "rb", buffering=0) as requests:
        while readable([requests], _SILENCE_TIMEOUT_S if _is_armed() else None):
            if not (line := requests.readline()):
                return
            if step := line.decode().strip():
                print(f"\n{NAME} {json.dumps(_answer(*step.split(maxsplit=1)))}", flush=True)


def _answer(step: str, *arguments: str) -> dict[str, object]:
    try:
        return {"result": _STEPS[step](*arguments)}
    except (CtdbpyError, OSError) as error:
        return {"error": str(error)}


def _is_armed() -> bool:
    return _UNIT.exists() and str(Path.cwd()) in _UNIT.read_text(encoding="utf-8")


def _disarm(unit: str) -> None:
    run("systemctl", "enable" if Before.load().is_enabled else "disable", "--no-reload", unit)
    run("systemctl", "disable", "--no-reload", NAME)
    _UNIT.unlink()
    _sync()
    succeeds("systemctl", "daemon-reload")
    syslog.syslog(f"this node runs {unit} from now on")


def _edit_conf(path: Path, change: Callable[[bytes], bytes]) -> None:
    """Change a file in place and under a lock: it may be a link to one file that all nodes share."""
    with open(os.open(path, os.O_RDWR | os.O_CREAT, _CONF_MODE), "r+b") as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
        text = change(file.read())
        file.seek(0)
        file.write(text)
        file.truncate()
        os.fsync(file)


def _sync() -> None:
    run("sync", "--file-system", ".", "/etc", "/usr")


def _lock_dpkg(*, wait: bool) -> None:
    """Keep apt and unattended upgrades out until this process exits. Source: dpkg's frontend-api.txt."""
    descriptor = os.open("/var/lib/dpkg/lock-frontend", os.O_RDWR | os.O_CREAT, 0o640)
    try:
        fcntl.lockf(descriptor, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB))
    except BlockingIOError:
        raise ClientError("apt, dpkg or another migration is running; retry when it has ended") from None
    os.environ["DPKG_FRONTEND_LOCKED"] = "1"


def _satisfy(option: str) -> str:
    depends = run("dpkg-deb", "--field", "ctdbpy.deb", "Depends").strip()
    options = (option, "--no-remove", "--no-install-recommends")
    return run("apt-get", "satisfy", *options, depends, timeout_s=_DOWNLOAD_TIMEOUT_S)


def _fetch_ctdb_package() -> None:
    identity = "--showformat=${Package}:${Architecture}=${Version}"
    installed = run("dpkg-query", "--show", identity, "ctdb")
    for cached in _APT_CACHE.glob("ctdb_*.deb"):
        is_intact = succeeds("dpkg-deb", "--contents", str(cached))
        if is_intact and run("dpkg-deb", identity, "--show", str(cached)) == installed:
            shutil.copy(cached, "ctdb.deb")
            return
    try:
        run("apt-get", "download", installed, timeout_s=_DOWNLOAD_TIMEOUT_S)
    except ClientError:
        raise ClientError(
            f"going back needs the installed package, but 'apt-get download {installed}' fails; "
            f"put its file into '{_APT_CACHE}' (snapshot.debian.org has old versions)"
        ) from None
    next(Path().glob("ctdb_*.deb")).rename("ctdb.deb")


def _edited_files() -> list[str]:
    """The files of the package ctdb whose checksum has changed."""
    argv = ["dpkg", "--verify", "--verify-format=rpm", "ctdb"]
    report = run_program(argv, timeout_s=60).output
    return re.findall(r"^..5\S+ . (/.+)$", report, re.MULTILINE)


def _samba_scripts() -> dict[Path, str]:
    """Samba's units that ran with ctdbd, by the event script that may manage each."""
    return {_SCRIPTS / f"{_SAMBA_UNITS[unit]}.script": unit for unit in Before.load().units}


def _restore_scripts() -> None:
    """Enable exactly the scripts that were enabled. Both packages add and remove some of the links."""
    for script in _SCRIPTS.glob("*.script"):
        script.unlink()
    run(
        "cp", "--archive", "--remove-destination", "--no-target-directory", "scripts", str(_SCRIPTS.resolve())
    )


def _persistent_databases() -> list[str]:
    return [
        row["Name"] for row in ctdb_table("getdbmap") if (row["Persistent"], row["Unhealthy"]) == ("1", "0")
    ]


def main() -> None:
    # The installed programs must not import the unpacked modules.
    del os.environ["PYTHONPATH"]
    os.environ.update(LC_ALL="C.UTF-8", DEBIAN_FRONTEND="noninteractive", NEEDRESTART_SUSPEND="1")
    os.environ["PATH"] = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
    os.umask(0o022)
    syslog.openlog(NAME)
    if sys.argv[1] == "serve":
        serve()
        return
    try:
        recover()
    except (CtdbpyError, OSError) as error:
        syslog.syslog(syslog.LOG_ERR, f"cannot go back to ctdb: {error}; 'systemctl start {NAME}' retries")
        sys.exit(1)


if __name__ == "__main__":
    main()

# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes a node's Samba clustered, with configuration in the registry.

The settings are a marked block at the end of smb.conf, and `defaults` at its start. Removing these keeps an
administrator's later edits.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from ctdbpy.errors import CheckError, ServiceError
from ctdbpy.runtime import checks
from ctdbpy.runtime.node import Node
from ctdbpy.servers.facts.samba import SambaState
from ctdbpy.servers.smb import (
    accounts,
    conf_files,
    configuration_cache,
    installation,
    registry,
    smbd,
    standalone,
    testparm,
)
from ctdbpy.servers.smb.conf_files import CLUSTERING
from ctdbpy.servers.smb.installation import build_option, main_file
from ctdbpy.servers.smb.section_files import SectionFiles
from ctdbpy.servers.smb.smb_conf import FILEID, SambaConfiguration

SCRIPT: Final = "50.samba"


def inspect(node: Node) -> SambaState:
    """Describe this node's Samba. Changes nothing."""
    if configuration_cache.exists(node):
        installation.recall(node)
    configuration, text = current_configuration(node), main_file().read_bytes()
    options = configuration.sections["global"]
    is_clustered = configuration.value("global", "clustering") == "yes"
    modules = [each.stem for each in Path(build_option("MODULESDIR"), "vfs").glob("*.so")]
    domain_users = f"{options['workgroup']}{options['winbind separator']}domain users"
    return SambaState(
        is_clustered=is_clustered,
        was_standalone=conf_files.has_clustering_block(text),
        has_registry_shares=configuration.value("global", "registry shares") == "yes",
        has_registry_globals=conf_files.has_registry_globals(text),
        has_local_users="passwords" in (found := own_state(configuration)),
        own_state=found,
        runs_winbind=bool(found) and accounts.has_winbind(),
        obstacle="" if is_clustered else "; ".join(_find_obstacles(configuration)),
        has_fileid_module=FILEID in modules,
        is_member=is_in_domain(configuration),
        is_enabled=node.is_enabled(SCRIPT),
        is_running=smbd.is_running(node),
        netbios_name=options["netbios name"],
        default_group=domain_users if is_in_domain(configuration) else "users",
        sections=list(configuration.sections),
        has_block=conf_files.has_block(text),
        modules=modules,
    )


def restart(node: Node, *, start: bool) -> None:
    """Restart smbd, or only stop it. A reload cannot turn clustering on or off."""
    with checks.locked(node.state_dir("monitor") / "samba"):
        if start:
            smbd.restart(node)
        else:
            smbd.stop(node)


def configure_node(
    *, netbios_name: str = "", registry_globals: bool = True, is_imported: bool = False
) -> bool:
    """Add what smb.conf lacks. Returns False if that is nothing. Raises ServiceError, OSError.

    netbios_name: for a Samba that becomes clustered, unless the registry has a name.
    registry_globals: the registry's [global] has to count even in a Samba that is clustered already.
    is_imported: the cluster has got the databases of this host.
    """
    before, path = read_configuration(), main_file()
    text = path.read_bytes()
    if before.value("global", "clustering") != "yes":
        if not is_imported and (is_in_domain(before) or _uses_registry(before)):
            raise ServiceError(
                "cannot make Samba clustered: it would lose this host's domain membership or registry "
                f"configuration; if that is intended, set '{CLUSTERING}' in '{path}'"
            )
        lines = [CLUSTERING, "include = registry"]
    elif registry_globals and not conf_files.has_registry_globals(text):
        lines = ["include = registry"]
    elif before.value("global", "registry shares") != "yes":
        lines = ["registry shares = yes"]
    else:
        return False
    with ExitStack() as undo:
        conf_files.add_block(path, lines, undo)
        after = read_configuration()
        for name in ("clustering", "registry shares"):
            if after.value("global", name) != "yes":
                raise ServiceError(f"cannot set '{name} = yes' in '{path}': another setting overrides it")
        if CLUSTERING in lines and netbios_name and "netbios name" not in registry.read()["global"]:
            registry.set_parameter("global", "netbios name", netbios_name)
        undo.pop_all()
    return True


def own_state(configuration: SambaConfiguration) -> list[str]:
    """What this host's Samba has, and clustering would hide, in words. Raises CtdbpyError."""
    if configuration.value("global", "clustering") == "yes":
        return []
    found = standalone.own_state(configuration)
    if _uses_registry(configuration):
        found.append("registry configuration")
    return found


def has_clustering_block() -> bool:
    """Whether `configure_node` has made smb.conf clustered. This needs no daemon."""
    path = main_file()
    return path.exists() and conf_files.has_clustering_block(path.read_bytes())


def make_standalone() -> None:
    """In one step, remove our lines from smb.conf, and have it use the host's own registry."""
    conf_files.make_standalone(main_file())


def read_standalone_configuration() -> SambaConfiguration:
    """The configuration without our lines. Raises ServiceError if that is clustered all the same."""
    path = main_file()
    try:
        with tempfile.NamedTemporaryFile() as copy:
            copy.write(conf_files.without_blocks(path.read_bytes()))
            copy.flush()
            configuration = read_configuration(copy.name)
    except OSError as error:
        raise ServiceError(f"cannot copy '{path}': {error.strerror}") from None
    if configuration.value("global", "clustering") == "yes":
        raise ServiceError(f"cannot go back: '{path}' has a line '{CLUSTERING}' of its own; remove it")
    return configuration


def revert_node() -> bool:
    """Undo the last change of `configure_node`. Returns False if there is none."""
    return conf_files.remove_last_block(main_file())


def read_configuration(file: str = "") -> SambaConfiguration:
    """The configuration as it is now, or with this file in place of smb.conf. Raises ServiceError."""
    if not shutil.which("smbd"):
        raise ServiceError("cannot find smbd: install the package samba")
    return testparm.read_for_command(file)


def current_configuration(node: Node, *, is_for_list: bool = False) -> SambaConfiguration:
    """Like `read_configuration`, but the node actions of one command share one run of testparm.

    is_for_list: so do all commands, until the configuration changes.
    """
    # A host that is no node, or that has no Samba, gets no cache.
    if configuration_cache.exists(node):
        with suppress(CheckError, OSError):
            return configuration_cache.recent(node) if is_for_list else configuration_cache.current(node)
    return read_configuration()


def _find_obstacles(configuration: SambaConfiguration) -> Iterator[str]:
    """Why a stand-alone Samba cannot become clustered."""
    if "controller" in configuration.value("global", "server role"):
        yield "it is a domain controller, so serve the files from another host"
    if configuration.value("global", "config backend") == "registry":
        yield "write 'include = registry' in place of 'config backend = registry'"
    if configuration.value("global", "passdb backend").startswith("smbpasswd"):
        yield (
            "its passwords are in a file of this host; convert that with 'pdbedit -e tdbsam', "
            "and then set 'passdb backend = tdbsam' in smb.conf"
        )
    for file in SectionFiles(main_file()).replacements()[:1]:
        yield f"smbd would read '{file}', which is not clustered; write 'include' in place of 'config file'"
    stored = registry.read(is_clustered=False)["global"] if _uses_registry(configuration) else {}
    # The registry will come last, and so override smb.conf.
    for name in sorted(stored.keys() - {"include"}):
        if testparm.would_change(name, stored[name]):
            yield f"the registry's {name!r} has no effect now, but would have; delete it with 'net conf'"


def is_in_domain(configuration: SambaConfiguration) -> bool:
    role = configuration.value("global", "server role")
    return configuration.value("global", "security") in ("ads", "domain") or not role.startswith(
        ("auto", "standalone")
    )


def _uses_registry(configuration: SambaConfiguration) -> bool:
    return configuration.value("global", "registry shares") == "yes" and any(
        registry.read(is_clustered=False).values()
    )

# SPDX-License-Identifier: GPL-3.0-or-later
"""Where smbd treats a share in the registry differently from one in a file, although testparm does not.

smbd loads the sections of its files with the configuration, but a share of the registry only when a client
connects to it or lists the shares. Until then, something else can take its name, and some code does not find
it. And the registry comes last, after the files that only some clients get. There are two remedies:

    the section stays  if its name has a rival now, or if such a file bears on it
    a placeholder      in smb.conf has smbd load the share early, for all other cases and for later rivals

`default service`, `username map` and a share's own ACL work alike for both places. Defaults that [global]
sets below a section, and its own `copy`, are in what testparm prints for it.

Functions raise ServiceError and OSError.

Source: Samba's source3/param/service.c and loadparm.c, register_homes_share() in smbd/password.c,
init_srv_share_info_ctr() in rpc_server/srvsvc, _mdssvc_open(), smbd/avahi_register.c and smbd/msdfs.c.
"""

from __future__ import annotations

import os
import pwd
import re
import shutil
from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.runtime import commands
from ctdbpy.servers.smb import passwords, setup, testparm
from ctdbpy.servers.smb.section_files import SectionFiles, folded
from ctdbpy.servers.smb.smb_conf import MANAGED, SambaConfiguration

#: smbd reads the share of each placeholder at each login. So only this many get one as a precaution.
_PRECAUTIONS_MAX: Final = 100
_TIMEOUT_S: Final = 5


class ShareLookup:
    """How this host's smbd finds its shares. Shares are named as testparm spells them."""

    def __init__(self, configuration: SambaConfiguration, files: SectionFiles) -> None:
        self._configuration = configuration
        self._files = files
        self._sections = {name.lower() for name in configuration.sections}

    def obstacle(self, name: str, together: Collection[str]) -> str:
        """Why a section has to stay in its file, and how to change that; or "".

        together: the folded names of all sections that are to move.
        """
        section = folded(name)
        if section not in self._files.sections:
            # It is in the registry already, or in a file that only some clients get.
            return self._variant_with(section)
        return self._files.obstacle(section, together) or self._difference(name) or self._rival(name)

    def placeholders(self, *, is_last_chance: bool = False) -> list[str]:
        """The adopted shares that need a placeholder.

        One that exists stays as long as its share, because nodes with different users may share smb.conf.
        is_last_chance: nothing will notice later users, as nothing notices those of a domain.
        """
        moved = self._moved()
        has_unknown_users = is_last_chance or setup.is_in_domain(self._configuration)
        if has_unknown_users and "homes" in self._sections and len(moved) <= _PRECAUTIONS_MAX:
            return moved
        present = set(self._files.placeholders)
        return [name for name in moved if name in present or self._needs_early_load(name)]

    def lasting_differences(self) -> Iterator[tuple[str, str]]:
        """The adopted shares for which no placeholder can make up, each with the reason."""
        for name in self._moved():
            reason = self._difference(name)
            if reason:
                yield name, reason

    def repairs(self, placeholders: Collection[str]) -> Iterator[str]:
        """What an administrator has to know if the shares get these placeholders."""
        for name in sorted(set(placeholders).difference(self._files.placeholders)):
            user = self._home_owner(name)
            if user:
                yield (
                    f"the user {user!r} gets the share {name!r} again, and no longer the home; "
                    "look there for files that belong in the share"
                )

    def _home_owner(self, name: str) -> str:
        """The user who can log in, and for whom [homes] would take this name; or ""."""
        user = self._namesake(name) if "homes" in self._sections else None
        if user is None or user.pw_dir in ("", "/"):
            return ""
        is_of_domain = setup.is_in_domain(self._configuration) and name.lower() not in self._local_users
        if is_of_domain or name.lower() in self._smb_users:
            return user.pw_name
        return ""

    def _moved(self) -> list[str]:
        """The managed shares that have been sections of a file."""
        former = self._files.former_sections
        sections = self._configuration.sections
        return sorted(
            name for name in sections if sections[name].get(MANAGED) == "yes" and folded(name) in former
        )

    # -- rivals for a name -----------------------------------------------------------------------

    def _rival(self, name: str) -> str:
        """What would take a share's place. A placeholder is not enough: release 0.4 would remove it."""
        user = self._home_owner(name)
        if user:
            return f"the user {user!r} would get the home in its place; rename it, or remove [homes]"
        if self._has_usershare(name):
            return "a usershare with its name would replace its permissions; remove that one's file"
        if name.lower() in self._printers:
            return "the printer with its name would be listed in its place; rename one of them"
        if self._is_template(name):
            return "it is the 'usershare template share', which smbd looks for only in its files"
        return ""

    def _needs_early_load(self, name: str) -> bool:
        configuration = self._configuration
        # Searches, the administration of DFS links, and announcements to Macs know only loaded shares.
        if "yes" in (configuration.value(name, "spotlight"), configuration.value(name, "msdfs root")):
            return True
        if configuration.parametric(name, "fruit:timemachine").lower() in ("yes", "true", "on", "1"):
            return True
        # Even without [homes], a user who opens `homes` gets the loaded share that has that user's name.
        if self._namesake(name):
            return True
        return self._has_usershare(name) or self._is_template(name) or name.lower() in self._printers

    def _namesake(self, name: str) -> pwd.struct_passwd | None:
        """The account that has a share's name, in any case, and apart from its domain."""
        spellings = [self._local_users.get(name.lower(), name.lower())]
        if setup.is_in_domain(self._configuration):
            options = self._configuration.sections["global"]
            spellings.append(options["workgroup"] + options["winbind separator"] + name)
        for spelling in spellings:
            with suppress(KeyError):
                return pwd.getpwnam(spelling)
        return None

    def _has_usershare(self, name: str) -> bool:
        if self._configuration.value("global", "usershare max shares") == "0":
            return False
        directory = self._configuration.text("global", "usershare path")
        return bool(directory) and os.path.isfile(f"{directory}/{name.lower()}")

    def _is_template(self, name: str) -> bool:
        return self._configuration.value("global", "usershare template share") == name.lower()

    @cached_property
    def _local_users(self) -> dict[str, str]:
        """The names in /etc/passwd, by their lower case. A directory service may be too large to list."""
        names = re.findall(r"(?m)^[^:\n]+", os.fsdecode(Path("/etc/passwd").read_bytes()))
        return {name.lower(): name for name in names}

    @cached_property
    def _smb_users(self) -> Collection[str]:
        return passwords.users(is_clustered=self._configuration.value("global", "clustering") == "yes")

    @cached_property
    def _printers(self) -> set[str]:
        """The names of the host's printers in lower case, if [printers] offers them."""
        if "printers" not in self._sections:
            return set()
        printcap = self._configuration.text("global", "printcap name")
        if printcap.startswith("/") and os.path.isfile(printcap):
            entries = re.findall(r"(?m)^[^#:\s][^:\n]*", os.fsdecode(Path(printcap).read_bytes()))
            return set("|".join(entries).lower().split("|"))
        if shutil.which("lpstat"):
            with suppress(ServiceError):  # A print server that hangs gives smbd no names either.
                listed = commands.run(["lpstat", "-a"], timeout_s=_TIMEOUT_S, check=False)
                return set(re.findall(r"(?m)^\S+", listed.output.lower()))
        return set()

    # -- files that only some clients get --------------------------------------------------------

    def _difference(self, name: str) -> str:
        """Why one section in the registry cannot give all clients what they get from the files, or ""."""
        section = folded(name)
        spellings = sorted(self._files.spellings(section))
        if len(spellings) > 1:
            return f"ctdbctl cannot tell [{spellings[0]}] from [{spellings[1]}]; rename one of them"
        return self._variant_with(section) or self._difference_of_all

    def _variant_with(self, section: str) -> str:
        for file, variant in self._variants.items():
            if section in variant.sections or section in variant.copied:
                return f"'{file}' sets or copies it for some clients; take it out of that file"
        return ""

    @cached_property
    def _difference_of_all(self) -> str:
        for file in self._files.replacements():
            return f"by 'config file', some clients get '{file}' in place of smb.conf; use 'include'"
        defaults: dict[str, Path] = {}
        for file, variant in self._variants.items():
            defaults |= dict.fromkeys(variant.global_parameters, file)
        parameter = testparm.first_share_parameter(defaults)
        if parameter:
            return (
                f"'{defaults[parameter]}' sets the default of {parameter!r} for some clients; "
                "move that line into the sections that need it"
            )
        return ""

    @cached_property
    def _variants(self) -> dict[Path, SectionFiles]:
        return self._files.variants()

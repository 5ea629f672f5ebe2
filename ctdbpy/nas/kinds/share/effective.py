# SPDX-License-Identifier: GPL-3.0-or-later
"""Shares as the model of access sees them: with all parameters that count, wherever those are set."""

from __future__ import annotations

from collections import ChainMap
from dataclasses import replace

from ctdbpy.nas.access.model.sessions import split_path
from ctdbpy.nas.access.model.smb import SmbShare
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.kinds.share import lists
from ctdbpy.nas.kinds.share.model import HOMES, Share, canonical, with_lower_names
from ctdbpy.nas.kinds.share.registry import RegistryShares
from ctdbpy.servers.smb.smb_conf import MANAGED, SambaConfiguration


def served_shares(configuration: SambaConfiguration) -> dict[str, SmbShare]:
    """All shares of a configuration, by their canonical names."""
    defaults = with_lower_names(configuration.sections["global"])
    has_homes = HOMES in map(canonical, configuration.sections)
    found = {}
    for name, section in configuration.sections.items():
        if name == "global":
            continue
        path = configuration.text(name, "path").replace('"', "")
        top = split_path(path if canonical(name) == HOMES else path.replace("%S", name))
        if location := configuration.location_of(name):
            # Its path is none of the host, so it overlaps only the shares of the same file system.
            top = (f"{location.kind}:{location.name}", *top)
        parameters = ChainMap(with_lower_names(section), defaults)
        # smbd loads a share of the registry only after a login has taken the user's name for the home.
        yields_to_home = has_homes and MANAGED in section and canonical(name) != HOMES
        found[canonical(name)] = SmbShare(name, top, parameters, defaults, yields_to_home=yields_to_home)
    return found


def changed(served: SmbShare, document: DesiredState, old: Share, new: Share) -> SmbShare:
    """What smbd serves for the entry `new`, given what it serves for `old`."""
    renderer = RegistryShares(document, {}, served.defaults)
    before, after = renderer.render(old), renderer.render(new)
    parameters = dict(served.parameters)
    for name, _ in before.items() ^ after.items():
        default = served.defaults.get(name, "")
        parameters[name] = _as_printed(after.get(name, default), default)
    if new.path != old.path:
        served = replace(served, doubt="the share gets another directory")
    return replace(served, parameters=parameters, strict_readers=lists.strict_readers(new, served.defaults))


def _as_printed(text: str, default: str) -> str:
    """A boolean as testparm prints it. Other values stay as they are."""
    if default.lower() in ("yes", "no", "auto"):
        if text.lower() in ("yes", "true", "on", "1"):
            return "Yes"
        if text.lower() in ("no", "false", "off", "0"):
            return "No"
    return text

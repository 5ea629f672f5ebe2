# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes shares that were made by hand entries of the document, with the settings that they have.

Such an entry is never proposed: a rollback would delete the share, and its own ACL with it. All nodes are
asked beforehand instead. Then each writes the registry, and only then comments the section out in its files.
"""

from __future__ import annotations

import re
from typing import TypedDict

from ctdbpy.client.nodes import Cluster, active
from ctdbpy.errors import InvalidArgument
from ctdbpy.nas import compat, entries, store
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Continuous, Fields, Share
from ctdbpy.nas.kinds.share.model import canonical, check_share_name
from ctdbpy.nas.kinds.share.registry import RegistryShares
from ctdbpy.nas.subject import DESCRIBE_SHARES
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.node_actions import require_all, run_on_nodes
from ctdbpy.servers.smb import setup
from ctdbpy.servers.smb.installation import main_file
from ctdbpy.servers.smb.section_files import SectionFiles
from ctdbpy.servers.smb.share_lookup import ShareLookup
from ctdbpy.servers.smb.smb_conf import MANAGED, RESERVED, SambaConfiguration


class Adopted(TypedDict):
    """The result of `commit`. revision: None if nothing was committed. refused: by name, the reason."""

    revision: int | None
    names: list[str]
    refused: dict[str, str]


def file_shares(configuration: SambaConfiguration) -> list[str]:
    """The names of the shares that were made by hand, without those that Samba treats specially."""
    return [
        name
        for name, section in configuration.sections.items()
        if name.lower() not in RESERVED and MANAGED not in section
        if configuration.value(name, "printable") != "yes"
    ]


def describe(node: Node, *, names: list[str]) -> dict[str, Fields | str]:
    """For each of these shares, its entry as this node has it, or why it can have none."""
    return _describe(store.read(node), setup.read_configuration(), names)


def rehearse(configuration: SambaConfiguration) -> dict[str, str]:
    """By name, why shares of this host cannot be adopted. This needs no daemon."""
    refused: dict[str, str] = {}
    while True:
        asked = [name for name in file_shares(configuration) if name not in refused]
        answers = _describe(Document(), configuration, asked)
        obstacles = {name: answer for name, answer in answers.items() if isinstance(answer, str)}
        if not obstacles:
            return refused
        refused |= obstacles


def commit(node: Node, *, names: list[str] | None) -> Adopted:
    """Adopt all of these, or none. Without names, adopt each share that can be."""
    asked = file_shares(setup.read_configuration()) if names is None else names
    refused: dict[str, str] = {}
    # A share that stays may keep another one, which it copies.
    while asked:
        shares, obstacles = _ask_nodes(node, asked)
        if not obstacles:
            with store.transaction(node) as document:
                _add(document, shares)
            return Adopted(revision=document.revision, names=asked, refused=refused)
        refused |= obstacles
        asked = [name for name in asked if name not in obstacles]
        if names is not None:
            break
    return Adopted(revision=None, names=[], refused=refused)


def _describe(
    document: Document, configuration: SambaConfiguration, names: list[str]
) -> dict[str, Fields | str]:
    lookup = ShareLookup(configuration, SectionFiles(main_file()))
    known = {canonical(each): each for each in file_shares(configuration)}
    renderer = RegistryShares(document, {}, configuration.sections["global"])
    together = set(map(canonical, names))

    def to_entry(identity: str) -> Fields | str:
        """The entry for one share, or why it can have none."""
        if document.get(Share, identity):
            return "ctdbctl manages it already"
        name = known.get(identity)
        if name is None:
            return "there is no such file share"
        if document.is_on(Continuous(name)):
            return "it is continuously available; turn that off for the adoption"
        try:
            check_share_name(name)
            share = renderer.from_section(name, configuration.sections[name])
            share.check(share)
        except InvalidArgument as error:
            return str(error)
        return (
            _why_unstorable(configuration, name) or lookup.obstacle(name, together) or entries.encode(share)
        )

    return {name: to_entry(canonical(name)) for name in names}


def _why_unstorable(configuration: SambaConfiguration, name: str) -> str:
    """Why the registry would have another text than the section, or ""."""
    is_utf8 = configuration.value("global", "unix charset") in ("utf-8", "utf8")
    if not (name.isascii() or is_utf8):
        return "with this 'unix charset', Samba cannot load a name that is not ASCII from its registry"
    for parameter, text in {"name": name, **configuration.sections[name]}.items():
        if not text.isascii() and (not is_utf8 or re.search("[\ud800-\udfff\ufffd]", text)):
            return f"its {parameter!r} is not ASCII, and smb.conf or its 'unix charset' is not UTF-8"
    # Samba drops only the quotes at the ends.
    if '"' in configuration.text(name, "path").strip('"'):
        return "its path has a double quote in it"
    return ""


def _ask_nodes(node: Node, names: list[str]) -> tuple[list[Share], dict[str, str]]:
    """The shares on which all nodes agree, and by name why the others cannot be adopted."""
    with store.connect(node) as connection:
        nodes = active(Cluster(connection).nodes())
        answers = require_all(run_on_nodes(connection, nodes, DESCRIBE_SHARES, names=names))
    shares = []
    obstacles = {}
    for name in names:
        agreed = _agree(name, answers)
        if isinstance(agreed, str):
            obstacles[name] = agreed
        else:
            shares.append(Share.from_fields(compat.present_fields(agreed)))
    return shares, obstacles


def _agree(name: str, answers: dict[int, dict[str, Fields | str]]) -> Fields | str:
    """The entry that all nodes have described for a share, or why there is none."""
    first = min(answers)
    for pnn, answer in answers.items():
        if isinstance(answer[name], str):
            return f"node {pnn}: {answer[name]}"
        if answer[name] != answers[first][name]:
            return f"it differs between nodes {first} and {pnn}; compare their 'testparm -s'"
    return answers[first][name]


def _add(document: Document, shares: list[Share]) -> None:
    """Adopt those shares that no other command has added meanwhile."""
    new = {share.key: share for share in shares if share.key not in document.entries}
    count = len(new) + len(document.keys(Share))
    if count > Share.LIMIT:
        raise InvalidArgument(f"cannot have {count} shares: the most is {Share.LIMIT}")
    document.adopt(new)

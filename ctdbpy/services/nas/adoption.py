# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes shares that were made by hand entries of the document, with the settings that they have.

Such an entry is never proposed: a rollback would delete the share, and its own ACL with it. All nodes are
asked beforehand instead. Then each writes the registry, and only then comments the section out in its files.
"""

from __future__ import annotations

from typing import TypedDict

from ctdbpy.client.nodes import Cluster, active
from ctdbpy.errors import InvalidArgument
from ctdbpy.services.nas import entries, shares, store
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import SAMBA, Continuous, Fields, SambaSetup, Share
from ctdbpy.services.nas.registry_shares import RegistryShares
from ctdbpy.services.nas.run import Run
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.runtime.node_actions import require_all, run_on_nodes
from ctdbpy.services.smb import setup
from ctdbpy.services.smb.conf_files import SectionFiles
from ctdbpy.services.smb.installation import main_file
from ctdbpy.services.smb.smb_conf import MANAGED, SambaConfiguration


class Adopted(TypedDict):
    """revision: None if nothing was committed. refused: by name, the reason."""

    revision: int | None
    names: list[str]
    refused: dict[str, str]


def file_shares(configuration: SambaConfiguration) -> list[str]:
    """The names of the shares that were made by hand, without those that Samba treats specially."""
    return [
        name
        for name, section in configuration.sections.items()
        if name.lower() not in entries.RESERVED and MANAGED not in section
        if configuration.value(name, "printable") != "yes"
    ]


@action("adoption.describe", script=SAMBA, needs_trust=False)
def describe(event: ScriptEvent, *, names: list[str]) -> dict[str, Fields | str]:
    """For each of these shares, its entry as this node has it, or why it can have none."""
    document, configuration, files = store.read(event), setup.read_configuration(), SectionFiles(main_file())
    known = {entries.canonical(each): each for each in file_shares(configuration)}
    renderer = RegistryShares(document, {}, configuration.sections["global"])
    together = set(map(entries.canonical, names))

    def to_entry(identity: str) -> Fields | str:
        if document.find(Share(identity, "")):
            return "ctdbctl manages it already"
        if (name := known.get(identity)) is None:
            return "there is no such file share"
        if document.is_on(Continuous(name)):
            return "it is continuously available; turn that off for the adoption"
        try:
            entries.check_share_name(name)
            share = renderer.from_section(name, configuration.sections[name])
            share.check(share)
        except InvalidArgument as error:
            return str(error)
        return files.obstacle(identity, together) or entries.encode(share)

    return {name: to_entry(entries.canonical(name)) for name in names}


@action("adoption.commit", script=SAMBA)
def commit(event: ScriptEvent, *, names: list[str] | None) -> Adopted:
    """Adopt all of these, or none. Without names, adopt each share that can be."""
    asked = file_shares(setup.read_configuration()) if names is None else names
    refused: dict[str, str] = {}
    # A share that stays may keep another one, which it copies.
    while asked := [each for each in asked if each not in refused]:
        found = _ask_nodes(event, asked)
        refused |= {name: each for name, each in found.items() if isinstance(each, str)}
        if refused.keys().isdisjoint(asked):
            with store.transaction(event) as document:
                _add(document, [each for each in found.values() if isinstance(each, Share)])
            return Adopted(revision=document.revision, names=asked, refused=refused)
        if names is not None:
            break
    return Adopted(revision=None, names=[], refused=refused)


def retire_sections(run: Run) -> None:
    """smbd prefers a section of its files to that of the registry."""
    names = {
        each.identity
        for each in run.due(Share)
        if each.replaces_section and entries.key_of(each) not in run.refused
    }
    if names and run.document.is_on(SambaSetup()) and not run.due(SambaSetup):
        with shares.locked(run.event):
            SectionFiles(main_file()).comment_out(names)


def _ask_nodes(event: ScriptEvent, names: list[str]) -> dict[str, Share | str]:
    with store.connect(event) as connection:
        answers = require_all(
            run_on_nodes(connection, active(Cluster(connection).nodes()), describe, names=names)
        )

    def agree(name: str) -> Share | str:
        first = min(answers)
        for pnn, answer in answers.items():
            if isinstance(own := answer[name], str):
                return f"node {pnn}: {own}"
            if own != answers[first][name]:
                return f"it differs between nodes {first} and {pnn}; compare their 'testparm -s'"
        assert not isinstance(own, str)
        share = entries.decode(entries.key_of(Share(name, "")), own)
        assert isinstance(share, Share)
        return share

    return {name: agree(name) for name in names}


def _add(document: Document, found: list[Share]) -> None:
    new = {key: each for each in found if (key := entries.key_of(each)) not in document.entries}
    if (count := len(new) + len(document.keys(Share))) > entries.LIMITS[Share.KIND]:
        raise InvalidArgument(f"cannot have {count} shares: the most is {entries.LIMITS[Share.KIND]}")
    document.adopt(new)

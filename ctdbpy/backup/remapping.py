# SPDX-License-Identifier: GPL-3.0-or-later
"""Adapts a backup to other hosts: private addresses, the number of nodes, and interface names.

Old addresses and interface names are replaced in all text files of the backup.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from ctdbpy.backup.collection import HostFile
from ctdbpy.backup.creation import NodePart
from ctdbpy.backup.manifest import NodeEntry
from ctdbpy.config.parsing.addresses import parse_address
from ctdbpy.config.parsing.files import decode_text
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.cluster_file import ClusterAddress, ClusterNode
from ctdbpy.config.schema.nodes import parse_nodes
from ctdbpy.config.yaml.reader import read_cluster, read_cluster_leniently
from ctdbpy.config.yaml.text_edits import with_value
from ctdbpy.config.yaml.writer import format_cluster
from ctdbpy.daemon.files import own_address
from ctdbpy.errors import ClientError
from ctdbpy.wire.names import why_not_interface

#: Match whole words only, not parts of longer addresses or names: `eth0` must not match in `eth0.5`.
_BEFORE: Final = r"(?<![\w.:-])"
_AFTER: Final = r"(?![\w:-]|\.\w)"
_CLUSTER_FILE: Final = ".yaml"


@dataclass(slots=True)
class Replacements:
    """Old words and their replacements. All are replaced in one pass, so two words can be swapped."""

    new: Mapping[str, str]
    used: set[str] = field(default_factory=set)

    def change(self, content: bytes) -> bytes:
        """Replace the words in a text. Binary content is returned unchanged."""
        if not self.new or b"\0" in content:
            return content
        try:
            text = content.decode()
        except UnicodeDecodeError:
            return content
        longest_first = sorted(self.new, key=len, reverse=True)
        return re.sub(
            f"{_BEFORE}(?:{'|'.join(map(re.escape, longest_first))}){_AFTER}", self._replace_match, text
        ).encode()

    def _replace_match(self, found: re.Match[str]) -> str:
        self.used.add(found.group())
        return self.new[found.group()]


def parse_replacements(texts: Iterable[str]) -> dict[str, str]:
    """Parse OLD=NEW, two addresses or two interfaces each. Raises ClientError."""
    words = {}
    for text in texts:
        old, equals, new = text.partition("=")
        addresses = [parse_address(each) is not None for each in (old, new)]
        are_names = not any(why_not_interface(each) or each.isdecimal() for each in (old, new))
        if not equals or not (all(addresses) or (are_names and not any(addresses))):
            raise ClientError(f"cannot replace '{text}': write OLD=NEW, two addresses or two interfaces")
        words[old] = new
    return words


@dataclass(frozen=True, slots=True)
class Remapping:
    """By number, the addresses of the new cluster's nodes. `gone` are removed nodes, `added` new ones."""

    nodes: Mapping[int, str]
    gone: frozenset[int]
    added: Mapping[int, str]
    words: Replacements
    #: The new address of a single server that was on the loopback interface.
    only_address: str = ""


def plan_remapping(
    parts: Sequence[NodePart], addresses: Sequence[str], words: Mapping[str, str]
) -> Remapping:
    """Assign new addresses to the nodes of a backup, in the order of their numbers.

    With fewer addresses the last nodes are removed, with more there are new nodes. Without addresses the
    nodes keep their own. Raises ClientError.
    """
    if not any(part.belongings for part in parts):
        raise ClientError("cannot restore the cluster: the backup has no files of any node")
    old = {part.node.number: part.node.address for part in parts}
    if not addresses:
        return Remapping(old, frozenset(), {}, Replacements(words))
    for address in addresses:
        if parse_address(address) is None or list(addresses).count(address) > 1:
            raise ClientError(f"cannot use node address '{address}': give each node one numeric address")
    numbers = sorted(old)
    first_new = 0
    if len(addresses) > len(old):
        first_new = _count_node_numbers(next(part for part in parts if part.belongings))
    added = dict(enumerate(addresses[len(old) :], start=first_new))
    kept = dict(zip(numbers, addresses, strict=False))
    private = {old[number]: address for number, address in kept.items() if old[number] != address}
    if list(old.values()) == [own_address.LOOPBACK] and parts[0].node.nodes.endswith(_CLUSTER_FILE):
        # Elsewhere in a single server's files, this address does not mean the node.
        return Remapping({**kept, **added}, frozenset(), added, Replacements(words), addresses[0])
    gone = frozenset(numbers[len(addresses) :])
    return Remapping({**kept, **added}, gone, added, Replacements({**words, **private}))


def remap_part(parts: Sequence[NodePart], number: int, how: Remapping, paths: Paths) -> NodePart:
    """The files for the node of this number. A new node gets those of the first. Raises ConfigError."""
    with_files = [each for each in parts if each.belongings]
    part = next((each for each in with_files if each.node.number == number), with_files[0])
    node = replace(part.node, number=number, address=how.nodes[number])
    return replace(
        part, node=node, belongings=tuple(_remap_file(each, node, how, paths) for each in part.belongings)
    )


def files_containing(word: str, parts: Iterable[NodePart]) -> list[str]:
    """Paths of the files that contain a word, except those that list the nodes."""
    return sorted(
        {
            each.path
            for part in parts
            for each in part.belongings
            if each.path != part.node.nodes and _contains_word(word, each.content)
        }
    )


def _contains_word(word: str, content: bytes) -> bool:
    words = Replacements({word: word})
    words.change(content)
    return bool(words.used)


def _remap_file(file: HostFile, node: NodeEntry, remapping: Remapping, paths: Paths) -> HostFile:
    if file.target or file.is_secret:
        return file
    if file.path == str(paths.own_node):
        return replace(file, content=f"{node.number}\n".encode())
    content = file.content
    if remapping.gone:
        # Before the replacements: a node that stays may get the address of one that goes.
        content = _change_nodes(file.path, content, node, remapping, paths)
    content = remapping.words.change(content)
    if remapping.only_address and file.path == node.nodes:
        cluster_file = read_cluster(decode_text(content, file.path), file.path)
        content = own_address.with_address(cluster_file, remapping.only_address).text.encode()
    if remapping.added:
        # After them: a new node may get an address that is replaced.
        content = _change_nodes(file.path, content, node, remapping, paths)
    if file.path == node.nodes and file.path.endswith(_CLUSTER_FILE) and content != file.content:
        content = _drop_second_addresses(file, content)
    return replace(file, content=content)


def _change_nodes(path: str, content: bytes, node: NodeEntry, remapping: Remapping, paths: Paths) -> bytes:
    """A file without the removed nodes, and with the new ones."""
    if path == node.nodes:
        remap = _remap_cluster_file if path.endswith(_CLUSTER_FILE) else _remap_nodes_file
        return remap(decode_text(content, path), path, remapping).encode()
    if path == str(paths.home_nodes):
        lines = content.decode(errors="surrogateescape").splitlines(keepends=True)
        gone = {str(number) for number in remapping.gone}
        kept = [line for line in lines if line.startswith("#") or not gone & set(line.split()[1:])]
        return "".join(kept).encode(errors="surrogateescape")
    return content


def _drop_second_addresses(original: HostFile, content: bytes) -> bytes:
    """A node with a new address loses its second one, which is its old host's, unless that was replaced."""
    old, new = (
        read_cluster_leniently(decode_text(each, original.path), original.path)[0]
        for each in (original.content, content)
    )
    owners = {node.second_address: node.address for node in old.nodes if node.second_address}
    stale = {node.number for node in new.nodes if owners.get(node.second_address) not in (None, node.address)}
    if not stale:
        return content
    new = read_cluster(new.text, original.path)
    nodes = tuple(node.with_second_address("") if node.number in stale else node for node in new.nodes)
    return format_cluster(replace(new, nodes=nodes)).encode()


def _count_node_numbers(part: NodePart) -> int:
    """How many node numbers are in use in the list of nodes, deleted nodes included."""
    text = next((each.content for each in part.belongings if each.path == part.node.nodes), None)
    if text is None:
        raise ClientError(
            f"cannot add nodes: the backup lacks '{part.node.nodes}', which lists the nodes; "
            "give as many addresses as there were nodes"
        )
    decoded = decode_text(text, part.node.nodes)
    if part.node.nodes.endswith(_CLUSTER_FILE):
        return len(read_cluster(decoded, part.node.nodes).node_addresses())
    return len(parse_nodes(decoded, part.node.nodes))


def _remap_cluster_file(text: str, path: str, remapping: Remapping) -> str:
    """The cluster file without the removed nodes and with the new ones. Its comments are lost."""
    file = read_cluster(text, path)
    nodes = [node for node in file.nodes if node.number not in remapping.gone]
    nodes += [ClusterNode(number, address) for number, address in remapping.added.items()]
    addresses = tuple(_without_nodes(each, remapping.gone) for each in file.addresses)
    text = format_cluster(replace(file, nodes=tuple(nodes), addresses=addresses))
    if len(remapping.nodes) == 2 and file.lacks_tie_breaker:
        # Otherwise both nodes would serve when they lose each other.
        return with_value(text, ("quorum",), "majority", path)
    return text


def _without_nodes(address: ClusterAddress, gone: frozenset[int]) -> ClusterAddress:
    """Remove nodes from a public address. If none is left that may host it, any node may."""
    nodes = address.nodes - gone if address.nodes is not None else None
    return replace(address, nodes=nodes or None, home=None if address.home in gone else address.home)


def _remap_nodes_file(text: str, path: str, remapping: Remapping) -> str:
    """The nodes file. A node's number is its line number, so a removed node stays as a comment."""
    lines = text.rstrip("\n").split("\n")
    for node in parse_nodes(text, path):
        if node.pnn in remapping.gone:
            lines[node.line - 1] = f"#{lines[node.line - 1].strip()}"
    return "\n".join([*lines, *remapping.added.values(), ""])

# SPDX-License-Identifier: GPL-3.0-or-later
"""Sets up the arbiter of two nodes, and takes it away again. Its host is reached by ssh.

The arbiter has a key of its own. With the cluster key it could join the links between the nodes.
"""

from __future__ import annotations

import shlex
import socket
from contextlib import suppress
from typing import Final

from ctdbpy.admin.configuration import edits
from ctdbpy.admin.configuration.cluster_keys import generate_key
from ctdbpy.client.arbiter import probe
from ctdbpy.client.connection import TimeUp
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.quorum import arbiter_views, profiles_of, quorum_of
from ctdbpy.config.key_file import MODE, read_keys
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.cluster_file import ClusterFile
from ctdbpy.config.schema.storage import DLM, mounts_of
from ctdbpy.config.yaml.text_edits import with_value, without_value
from ctdbpy.errors import ClientError, InvalidArgument
from ctdbpy.system import ssh
from ctdbpy.wire import arbiter as wire
from ctdbpy.wire.cluster_keys import keys_text

_START: Final = "if [ -d /run/systemd/system ]; then systemctl enable --now ctdbpy-arbiter; fi"


def parse_host(text: str) -> str:
    """The arbiter's setting for an address or a host name, either with an optional port."""
    with suppress(ValueError):
        return wire.format_endpoint(*wire.split_endpoint(text.strip()))
    name, _, port = text.strip().partition(":")
    try:
        address = str(socket.getaddrinfo(name, None, type=socket.SOCK_DGRAM)[0][4][0])
        if not any(letter.isalpha() for letter in name):
            raise ValueError(name)  # The resolver completes numbers such as 10.1.
        return wire.format_endpoint(*wire.split_endpoint(f"[{address}]:{port or wire.PORT}"))
    except (OSError, ValueError):
        raise InvalidArgument(
            f"cannot use the arbiter {text!r}: give an IP address or a known host name, and :PORT if needed"
        ) from None


def check_host(endpoint: str, file: ClusterFile) -> None:
    """Raises ClientError unless this host can be the arbiter of these nodes. Nothing is changed."""
    # A single node keeps its arbiter for the next node. After a restore, that needs a new key.
    if (count := len(_voters(file))) < 2 and not file.arbiter:
        raise InvalidArgument(
            f"cannot use an arbiter: it is for two nodes at the main site, and there are {count}"
        )
    if found := mounts_of(DLM):
        raise InvalidArgument(
            f"cannot use an arbiter: '{found[0].mount_point}' uses DLM, so Pacemaker decides which nodes "
            "survive, and the arbiter could choose another one; give Corosync a quorum device instead"
        )
    _run(wire.split_endpoint(endpoint)[0], "find the arbiter's program", "ctdbpy-arbiter --version")


def install(paths: Paths, endpoint: str, file: ClusterFile) -> None:
    """Give all nodes and the arbiter its key, and start it. Idempotent. Raises ClientError."""
    key = (read_keys(paths.arbiter_key) or (generate_key(()),))[0]
    text = keys_text((key,)).encode()
    script = f"mkdir -p -m 700 {shlex.quote(str(paths.arbiter_key.parent))}; "
    script += ssh.write_file_script(paths.arbiter_key, MODE)
    for address in _voters(file):
        _run(address, "store the arbiter's key", script, text)
    _run(wire.split_endpoint(endpoint)[0], "set up the arbiter", f"ctdbpy-arbiter add; {_START}", text)
    probe(endpoint, key)


def add(cluster: Cluster, paths: Paths, endpoint: str) -> None:
    """Have the cluster use this arbiter, and wait until it can vote. Raises ClientError, ConfigError."""
    file = edits.read_file(cluster)
    check_host(endpoint, file)
    text = with_arbiter(file, endpoint)
    is_new = file.arbiter != endpoint
    plan = edits.plan(cluster, file, text, skip_unreachable=None) if is_new else None
    cluster.progress("the arbiter answers")
    install(paths, endpoint, file)
    if plan is not None:
        edits.roll_out(cluster, plan)
    if len(_voters(file)) == 2:
        wait_ready(cluster, endpoint)


def with_arbiter(file: ClusterFile, endpoint: str) -> str:
    """The text of a cluster file that uses this arbiter."""
    text = with_value(file.text, ("arbiter",), endpoint, file.source)
    return (
        without_value(text, ("quorum",), file.source)
        if _setting(file, "quorum").lower() in ("lock", "none")
        else text
    )


def wait_ready(cluster: Cluster, endpoint: str) -> None:
    """Wait until both nodes could get the vote. Raises ClientError."""

    def is_ready() -> bool | None:
        views = arbiter_views(profiles_of(cluster.connection)).values()
        can_vote = [each.status.can_vote for each in views]
        return (_agreed_arbiter(cluster) == endpoint and can_vote == [True, True]) or None

    try:
        cluster.until("both nodes have enrolled the arbiter", is_ready)
    except TimeUp as error:
        raise ClientError(f"{error}; both have to serve and reach it: see 'ctdbctl status'") from None


def remove(cluster: Cluster, paths: Paths) -> list[str]:
    """Have the nodes do without their arbiter. Returns warnings. Raises ClientError and ConfigError."""
    file = edits.read_file(cluster)
    if not (endpoint := file.arbiter):
        raise InvalidArgument("cannot remove the arbiter: this cluster has none")
    text = without_value(file.text, ("arbiter",), file.source)
    edits.roll_out(cluster, edits.plan(cluster, file, text, skip_unreachable=None))
    cluster.until(
        "the nodes have agreed to do without the arbiter", lambda: not _agreed_arbiter(cluster) or None
    )
    warnings = []
    if _setting(file, "quorum").lower() == "majority" and len(_voters(file)) == 2:
        warnings.append("with 'quorum: majority' the cluster now stops if one of its two nodes fails")
    forget = [(address, f"rm -f {shlex.quote(str(paths.arbiter_key))}") for address in _voters(file)]
    for key in read_keys(paths.arbiter_key)[:1]:
        forget.append((wire.split_endpoint(endpoint)[0], f"ctdbpy-arbiter remove {key.id}"))
    for address, script in forget:
        try:
            _run(address, f"run '{script}'", script)
        except ClientError as error:
            warnings.append(str(error))
    return warnings


def _agreed_arbiter(cluster: Cluster) -> str:
    quorum = quorum_of(profiles_of(cluster.connection), cluster.connection.pnn)
    return next(filter(None, (rule.arbiter for rule in quorum.agreement.rules)), "") if quorum else ""


def _setting(file: ClusterFile, option: str) -> str:
    return next((each.text for each in file.settings if each.option == option), "")


def _voters(file: ClusterFile) -> list[str]:
    numbers = file.at_site(file.effective_main_site)
    return [node.address for node in file.nodes if node.number in numbers]


def _run(address: str, what: str, script: str, stdin: bytes = b"") -> None:
    try:
        ssh.Host.at(address).run(script, stdin)
    except ClientError as error:
        raise ClientError(f"cannot {what} on {address}: {error}") from None

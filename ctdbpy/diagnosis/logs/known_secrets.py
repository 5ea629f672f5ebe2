# SPDX-License-Identifier: GPL-3.0-or-later
"""Masks the secrets in a log: those that this node has, and whatever looks like one.

Our own code logs none. But a log also has the output of event scripts, fence agents and other programs.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from ctdbpy.config.parsing.files import read_text
from ctdbpy.config.schema.cluster_file import ClusterFile
from ctdbpy.config.yaml.reader import read_cluster_leniently
from ctdbpy.diagnosis.support_bundle.masking import MASK, is_secret_name, mask_text
from ctdbpy.errors import CtdbpyError
from ctdbpy.nas import receiver_urls
from ctdbpy.runtime import configured
from ctdbpy.runtime.node import Node
from ctdbpy.servers import stored_needs

#: The patterns take quadratic time on some texts. So a longer line is cut first.
LINE_MAX: Final = 2000
_LINES_MAX: Final = 60
_FILE_BYTES_MAX: Final = 8192
#: A shorter value would mask parts of ordinary words. The patterns still find it after its name.
_SECRET_MIN: Final = 4
#: The shorter parts of a receiver's URL are names, as `hooks` or `services`.
_PART_MIN: Final = 10
#: A webhook's path is its secret, and Apprise's own schemes have a token in place of the host.
_URL: Final = re.compile(
    r"\b(?P<scheme>[a-z][a-z0-9+]{0,15})://(?:[^\s/]*@)?(?P<host>[^\s/?#'\"]*)[^\s'\"]*", re.I
)
_SCHEMES_WITH_HOST: Final = ("http", "https", "ldap", "ldaps", "nfs", "smb")
_AUTHORIZATION: Final = re.compile(r"\b(Bearer|Authorization: \w+) +\S+", re.I)
#: The API logs the arguments of a change. A share's further options are only for administrators. The rest of
#: the line goes, too, because a long argument is cut, and an error may quote it.
_SHARE_OPTIONS: Final = re.compile(r"""(\boption=|'option': )[(\[]["'].*""")
_PASSWORD_OPTION: Final = re.compile(r"(?<!\S)(?:-[pP]|--pass[\w-]*)[ =]?(\S+)")


class SecretMask:
    """Masks texts. known: the values of secrets."""

    def __init__(self, known: Iterable[str]) -> None:
        self._known = sorted({each for each in known if len(each) >= _SECRET_MIN}, key=len, reverse=True)

    def apply(self, text: str) -> str:
        """The text without secrets, and of limited size."""
        for secret in self._known:
            text = text.replace(secret, MASK)
        lines = text.split("\n")
        if len(lines) > _LINES_MAX:
            lines[_LINES_MAX:] = [f"... and {len(lines) - _LINES_MAX} more lines"]
        text = "\n".join(each if len(each) <= LINE_MAX else f"{each[:LINE_MAX]}..." for each in lines)
        text = _SHARE_OPTIONS.sub(rf"\1{MASK}", text)
        text = _URL.sub(_mask_url, _AUTHORIZATION.sub(rf"\1 {MASK}", text))
        return mask_text(text).removesuffix("\n")


def of_node(node: Node) -> Iterator[str]:
    """The secrets that this node's options, configuration and files have."""
    yield from (value for name, value in node.environ.items() if _is_secret(name, value))
    for url in receiver_urls.urls(node).values():
        for spelling in (url, unquote(url)):
            yield spelling
            yield from re.findall(r"://[^/:@]*:([^/@]+)@", spelling)
            yield from (each for each in re.split(r"[/:@?&=#]", spelling) if len(each) >= _PART_MIN)

    paths = node.default_paths
    files = [*paths.cluster.with_name("secrets").glob("*"), *map(Path, stored_needs.read(node).secrets)]
    # The log is needed most when the configuration is broken.
    with suppress(CtdbpyError):
        yield from _PASSWORD_OPTION.findall(configured.settings(node).fence_command or "")
    with suppress(CtdbpyError):
        file, _errors = read_cluster_leniently(read_text(paths.cluster) or "", str(paths.cluster))
        yield from _in_cluster_file(file)
        files += _fence_secret_files(file)
    for path in files:
        with suppress(OSError), open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as secret:
            yield from map(
                str.strip, (secret.read(_FILE_BYTES_MAX) or b"").decode(errors="replace").splitlines()
            )


def _in_cluster_file(file: ClusterFile) -> Iterator[str]:
    yield from (each.value for each in file.services if _is_secret(each.name, each.value))
    for device in (device for each in file.nodes for level in each.fences for device in level):
        yield from _PASSWORD_OPTION.findall(device.target)
        yield from (value for name, value in device.options if _is_secret(name, value))


def _fence_secret_files(file: ClusterFile) -> list[Path]:
    devices = (device for each in file.nodes for level in each.fences for device in level)
    return [Path(path) for device in devices for _name, path in device.secrets]


def _is_secret(name: str, value: str) -> bool:
    """A path names where a secret is, and the shell's PWD is one, too."""
    return is_secret_name(name) and not value.startswith("/")


def _mask_url(url: re.Match[str]) -> str:
    if url["scheme"].lower() not in _SCHEMES_WITH_HOST:
        return f"{url['scheme']}://{MASK}"
    plain = f"{url['scheme']}://{url['host']}"
    return url[0] if url[0].rstrip("/") == plain else f"{plain}/{MASK}"

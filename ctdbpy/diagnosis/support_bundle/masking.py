# SPDX-License-Identifier: GPL-3.0-or-later
"""Masks secrets in a support bundle. A value is treated as a secret if its name suggests one."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

MASK: Final = "(masked)"

#: Names that contain one of these words are names of secrets.
_SECRET: Final = (
    r"(?:pass(?:word|wd|phrase|code)|passw|pass(?![a-z])|pwd|psk|secret(?!s\.tdb)|token|cred(?:ential)?s?(?![a-z])"
    r"|community(?![a-z])|(?<![a-z])key(?![a-z])|keyring)"
)
_VALUE: Final = r"(?:\"[^\"]*\"|'[^']*'|[^\s,;&}\]\"']+)"
#: A line that is one setting, `a_password = x` or `password: x`. The value goes to the end of the line.
_SETTING: Final = re.compile(
    r"(?P<head>[ \t]*(?:-[ \t]+)?(?:export[ \t]+)?[\"']?"
    r"(?:(?P<name>[\w.][\w.-]*)[\"']?[ \t]*[:=]"
    r"|(?P<names>\w[\w.-]*(?:[ \t]\w[\w.-]*)+)[\"']?(?:[ \t]*:|[ \t]+=))"
    r"[ \t]*)(?P<value>\S.*)?$"
)
#: A setting among others on a line: `{user: a, password: x}`, `user=a,password=x`, `"password": "x"`.
_INLINE_SETTING: Final = re.compile(rf"([\w.-]*{_SECRET}[\w.-]*[\"']?[ \t]*[:=][ \t]*){_VALUE}", re.I)
#: `--password x` of a command line.
_OPTION: Final = re.compile(rf"(?<!\S)(--?[\w-]*{_SECRET}[\w-]*[ =]){_VALUE}", re.I)
#: `user%password` as Samba's programs take it, and `//user:password@host`.
_USER: Final = re.compile(r"((?:-U|--user)[ =]?\S*?%)\S+", re.I)
_URL: Final = re.compile(r"(://[^/\s:@]*:)[^/\s@]+@")
#: `incominguser NAME PASSWORD` of iSCSI targets.
_CHAP: Final = re.compile(r"((?:incoming|outgoing)user[ \t]+\S+[ \t]+)\S+", re.I)
#: A program and its arguments: the value of `fence command`, or a fence agent (fence_*).
_FENCE: Final = re.compile(
    r"(?P<program>(?:(?:fence command|storage driver(?=[\"' \t:=]+/))"
    r"[\"']?[ \t]*[:=][ \t]*[\"']?[^\s\"']+|[\w./-]*\bfence_\w+))"
    r"(?P<arguments>[ \t]+[^}\n]+)",
    re.I,
)
#: Arguments of a fence command that are not secret: options, numbers, addresses, paths and actions.
_HARMLESS: Final = re.compile(
    r"-[\w-]*|(?:--(?:ip|ipaddr|ipport|plug|port|action|username|timeout)=\S*)|[\d.:]+|/\S*|on|off|status|reboot"
)
#: Options of fence agents whose value is an address, a user, a plug or an action.
_HARMLESS_OPTIONS: Final = ("-a", "-l", "-n", "-o")
#: A line of a file with cluster keys: the id and the secret.
_CLUSTER_KEY: Final = re.compile(r"((?<![0-9a-f])[0-9a-f]{8}[ \t]+)[0-9a-f]{64}", re.I)
_KEY_BEGINS: Final = re.compile(r"-----BEGIN [A-Z ]*PRIVATE KEY-----")
_KEY_ENDS: Final = re.compile(r"-----END [A-Z ]*PRIVATE KEY-----")
_SECRET_NAME: Final = re.compile(_SECRET, re.I)
#: In answers of daemons, `key` is the key of a record and not a secret.
_RECORD_KEY: Final = "key"


def mask_text(text: str) -> str:
    """Mask the secrets in a text. Lines keep their numbers."""
    return "".join(f"{line}\n" for line in _mask_lines(text.splitlines()))


def mask_data(data: Any) -> Any:
    """Mask the secrets in JSON data: values whose name suggests a secret, and secrets in texts."""
    match data:
        case dict():
            return {name: _mask_value(str(name), value) for name, value in data.items()}
        case list():
            return [mask_data(each) for each in data]
        case str():
            return "\n".join(_mask_lines(data.split("\n")))
        case _:
            return data


def is_secret_name(name: str) -> bool:
    """Whether the name of a setting or variable suggests that its value is a secret."""
    return _SECRET_NAME.search(name) is not None


def _mask_lines(lines: list[str]) -> Iterator[str]:
    quote = ""
    is_key = False
    block_indent: int | None = None
    for line in lines:
        indent = len(line) - len(line.lstrip())
        if quote:
            # Inside a quoted value of several lines.
            _before, end, after = line.partition(quote)
            yield MASK + after if end else MASK
            if end:
                quote = ""
            continue
        if is_key:
            is_key = _KEY_ENDS.search(line) is None
            yield MASK
            continue
        if block_indent is not None and (indent > block_indent or not line.strip()):
            # Inside a YAML block value.
            yield f"{line[:indent]}{MASK}" if line.strip() else line
            continue
        block_indent = None
        if _KEY_BEGINS.search(line):
            is_key = _KEY_ENDS.search(line) is None
            yield MASK
            continue
        setting = _SETTING.match(line)
        if setting is not None and _SECRET_NAME.search(setting["name"] or setting["names"]):
            value = (setting["value"] or "").strip()
            if value[:1] in ("'", '"') and value.count(value[0]) == 1:
                quote = value[0]
            elif not value or value[0] in "|>":
                block_indent = indent
            yield line[: setting.end("head")] + (MASK if value else "")
            continue
        yield _mask_line(line)


def _mask_value(name: str, value: Any) -> Any:
    if isinstance(value, dict | list):
        return mask_data(value)
    if _SECRET_NAME.search(name) and name != _RECORD_KEY:
        return MASK
    is_program = name.endswith("storage driver") and str(value).startswith("/")
    if (is_program or name.endswith("fence command")) and isinstance(value, str):
        program, _blank, arguments = value.partition(" ")
        return f"{program}{_mask_arguments(' ' + arguments)}" if arguments else value
    return mask_data(value)


def _mask_line(line: str) -> str:
    line = _FENCE.sub(lambda found: found["program"] + _mask_arguments(found["arguments"]), line)
    for pattern in (_OPTION, _INLINE_SETTING, _USER, _CHAP, _CLUSTER_KEY):
        line = pattern.sub(rf"\1{MASK}", line)
    return _URL.sub(rf"\1{MASK}@", line)


def _mask_arguments(arguments: str) -> str:
    """Mask arguments of a fence command that may be a password: `-p x`, `-px`, or a plain word."""
    words = re.split(r"([ \t]+)", arguments)
    shown = []
    previous = ""
    for word in words:
        is_harmless = previous in _HARMLESS_OPTIONS or (_HARMLESS.fullmatch(word) and previous != "-p")
        shown.append(word if not word.strip() or (is_harmless and not re.match("-p.", word)) else MASK)
        if word.strip():
            previous = word
    return "".join(shown)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Draws smb.conf files from the parameters and forms about access, and about finding a share.

Source: smb.conf(5).
"""

from __future__ import annotations

from pathlib import PurePosixPath
from random import Random

from tests.cluster.access_seeds.case import ALIAS, LOBBY, OFFICE, SMB_CONF, TEAMS, USERS

#: By list, how often a share has it.
LISTS = {"valid users": 0.5, "invalid users": 0.15, "read list": 0.25, "write list": 0.3, "admin users": 0.1}
#: By parameter, how often a share has it, and its values.
PARAMETERS = {
    "guest ok": (0.3, ["yes", "yes", "no"]),
    "guest only": (0.05, ["yes"]),
    "force user": (0.1, ["anna", "bert", "carl", "nobody", "root", "%U"]),
    "force group": (0.15, ["sales", "audit", "+sales", "+audit", "users"]),
    "hosts allow": (
        0.08,
        [OFFICE, "10.78.0.", "10.78.0.64/28, 127.", "10.78.0.64/255.255.255.240", f"10.78. EXCEPT {LOBBY}"],
    ),
    "hosts deny": (0.05, [LOBBY, "10.78.0.80/28", "192.0.2.", f"ALL EXCEPT {OFFICE}"]),
    "available": (0.04, ["no", "yes"]),
    "browseable": (0.1, ["no"]),
    "access based share enum": (0.03, ["yes"]),
    "veto files": (0.1, ["/*.tmp/", "/SUB/", "/.DS_Store/?.txt/", "/*ea*/"]),
    "case sensitive": (0.05, ["yes", "no"]),
    "hide files": (0.03, ["/*.txt/"]),
    "hide unreadable": (0.05, ["yes"]),
    "hide unwriteable files": (0.02, ["yes"]),
    "create mask": (0.35, ["0600", "0640", "660", "0664", "0666", "0770", "0777"]),
    "directory mask": (0.25, ["0700", "0750", "2770", "0775", "0777"]),
    "force create mode": (0.15, ["0040", "0660", "0664", "0666"]),
    "force directory mode": (0.1, ["0050", "2770", "0777"]),
    "inherit permissions": (0.12, ["yes"]),
    "inherit acls": (0.12, ["yes"]),
    "inherit owner": (0.08, ["yes", "unix only", "windows and unix"]),
    "map acl inherit": (0.05, ["yes"]),
    "map archive": (0.08, ["no"]),
    "store dos attributes": (0.05, ["no"]),
    "nt acl support": (0.03, ["no"]),
    "dos filemode": (0.03, ["yes"]),
    "acl group control": (0.03, ["yes"]),
    "acl map full control": (0.03, ["no"]),
}
#: The node's health check is a client, too, so these keep only the lobby out.
_GLOBAL_PARAMETERS = {
    "hosts allow": (0.03, [f"ALL EXCEPT {LOBBY}", "10. 127."]),
    "hosts deny": (0.03, [LOBBY]),
    "map to guest": (0.5, ["Bad User", "bad user", "never", "Bad Password"]),
    "guest account": (0.1, ["visitor"]),
    "restrict anonymous": (0.04, ["1", "2"]),
    "read only": (0.1, ["no"]),
    "auto services": (0.04, ["anna bert"]),
}
_SYNONYMS = {
    "path": "directory",
    "guest ok": "public",
    "guest only": "only guest",
    "force group": "group",
    "hosts allow": "allow hosts",
    "hosts deny": "deny hosts",
    "browseable": "browsable",
    "create mask": "create mode",
    "directory mask": "directory mode",
    "vfs objects": "vfs object",
    "default service": "default",
    "auto services": "preload",
}
_BOOLEANS = {"yes": ["yes", "Yes", "true", "1", "on"], "no": ["no", "No", "False", "0", "off"]}
#: These have the value "yes", but not its other spellings.
_ENUMERATED = ("inherit owner", "case sensitive")
_USER_MAPS = [
    f'anna = "{ALIAS}"',
    f'# Names from Windows\n!anna = chief "{ALIAS}"\ncarl = "{ALIAS}"',
    f'root = administrator\nanna = "{ALIAS.upper()}"',
    "nobody = guest stranger",
    "anna = bert",
]
_USER_MAP_FILE = "/etc/samba/users.map"


def draw_texts(random: Random, top: str, shares: dict[str, str], *, has_acls: bool) -> dict[str, str]:
    """smb.conf and the files that it names, by path."""
    texts = {}
    defaults = _draw_global(random, shares, texts)
    sections = {name: _draw_share(random, name, PurePosixPath(top, each)) for name, each in shares.items()}
    first, *others = shares
    if has_acls:
        section = random.choice([defaults, sections[first]])
        section["vfs objects"] = "acl_xattr"
        if random.random() < 0.15:
            section["acl_xattr:ignore system acls"] = "yes"
    for name in others:
        if random.random() < 0.3:
            sections[name] = {"copy": first, **sections[name]}
    if random.random() < 0.1:
        sections[first] = {"copy": "template", **sections[first]}
        sections = {"template": {"path": "/cluster/home", **_draw_settings(random, 0.5)}, **sections}
    if random.random() < 0.5:
        sections["homes"] = _draw_homes(random)

    text = f"[{random.choice(['global', 'Global'])}]\n{_format(random, defaults)}"
    for name, section in sections.items():
        text += _format_section(random, name, section, texts)
    if random.random() < 0.08:
        # A section that comes again goes on. New defaults count only for the shares below them.
        text += (
            f"[{random.choice([first.upper(), 'global'])}]\n{_format(random, _draw_defaults(random, 0.4))}"
        )
    return {SMB_CONF: text, **texts}


def draw_list(random: Random, name: str) -> str:
    """The value of one of `LISTS`."""
    count = random.randint(2, 4) if name == "valid users" else random.choice([1, 1, 2])
    return random.choice([" ", ", ", ","]).join(_draw_name(random) for _ in range(count))


def _draw_name(random: Random) -> str:
    kind = random.choices(["user", "group", "rare"], [10, 8, 2])[0]
    if kind == "rare":
        return random.choice(["%S", "%U", "nobody", "root", "gone", "@gone", '"no body"', "sales", "&sales"])
    if kind == "user":
        user = random.choice([*USERS])
        return random.choice([user, user, user, user.title(), f'"{user}"'])
    group = random.choice([*TEAMS, *TEAMS, "users"])
    return random.choice(["@{}", "@{}", "@{}", "+{}", "+&{}", "&+{}", '@"{}"', '"@{}"']).format(group)


def _draw_from(random: Random, parameters: dict, density: float = 1) -> dict[str, str]:
    drawn = {}
    for name, (chance, values) in parameters.items():
        if random.random() < chance * density:
            drawn[name] = random.choice(values)
    return drawn


def _draw_settings(random: Random, density: float) -> dict[str, str]:
    lists = {name: (chance, [draw_list(random, name)]) for name, chance in LISTS.items()}
    return _draw_from(random, lists | PARAMETERS, density)


def _draw_defaults(random: Random, density: float) -> dict[str, str]:
    settings = _draw_settings(random, density)
    return {name: value for name, value in settings.items() if not name.startswith("hosts")}


def _draw_global(random: Random, shares: dict[str, str], texts: dict[str, str]) -> dict[str, str]:
    section = _draw_defaults(random, 0.2) | _draw_from(random, _GLOBAL_PARAMETERS)
    if random.random() < 0.12:
        section["default service"] = random.choice([*shares])
    if random.random() < 0.15:
        section["username map"] = _USER_MAP_FILE
        texts[_USER_MAP_FILE] = random.choice(_USER_MAPS) + "\n"
    return section


def _draw_share(random: Random, name: str, path: PurePosixPath) -> dict[str, str]:
    spellings = [str(path), str(path), f"{path}/", f'"{path}"']
    if path.name == name:
        spellings.append(f"{path.parent}/%S")
    section = {"path": random.choice(spellings), **_draw_settings(random, 1)}
    if random.random() < 0.9:
        section["read only"] = random.choice(["no", "no", "no", "no", "yes"])
    if random.random() < 0.1:
        section.setdefault(random.choice([*LISTS]), "")
    if "hosts allow" in section and random.random() < 0.4:
        section["hosts deny"] = random.choice(["ALL", "0.0.0.0/0"])
    return section


def _draw_homes(random: Random) -> dict[str, str]:
    parameters = {
        "valid users": (0.7, ["%S", "%S, %D%w%S"]),
        "read only": (0.7, ["no"]),
        "browseable": (0.7, ["no"]),
        "path": (0.2, ["/cluster/home/%S", "%H"]),
    }
    return _draw_from(random, parameters)


def _format_section(random: Random, name: str, section: dict[str, str], texts: dict[str, str]) -> str:
    """The lines for smb.conf. Some or all of them may go to an included file, which is added to `texts`."""
    included = f"/etc/samba/part{len(texts)}.conf"
    form = random.choices(["plain", "included section", "included parameters"], [8, 1, 1])[0]
    if form == "included section":
        texts[included] = f"[{name}]\n{_format(random, section)}"
        return f"include = {included}\n"
    if form == "included parameters":
        items = list(section.items())
        texts[included] = _format(random, dict(items[2:]))
        return f"[{name}]\n{_format(random, dict(items[:2]))}  include = {included}\n"
    return f"[{name}]\n{_format(random, section)}"


def _format(random: Random, section: dict[str, str]) -> str:
    return "".join(_format_parameter(random, name, value) for name, value in section.items())


def _format_parameter(random: Random, name: str, value: str) -> str:
    if name == "read only" and random.random() < 0.5:
        name = random.choice(["writable", "writeable", "write ok"])
        value = "no" if value == "yes" else "yes"
    if value in _BOOLEANS and name not in _ENUMERATED:
        value = random.choice(_BOOLEANS[value])
    if random.random() < 0.3:
        name = _SYNONYMS.get(name, name)
    if random.random() < 0.15 and ":" not in name:
        name = random.choice([name.title(), name.upper(), name.replace(" ", "")])
    if random.random() < 0.15:
        value = value.replace(", ", ", \\\n      ", 1)
    return f"  {name}{random.choice([' = ', ' = ', '='])}{value}\n"

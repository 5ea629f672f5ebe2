# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes a case from a seed: the users' groups, a tree, shares, and commands."""

from __future__ import annotations

from random import Random

from tests.cluster.access_seeds import smb_conf_drawing
from tests.cluster.access_seeds.case import (
    CLOSED,
    EXPORTS,
    NOT_EXPORTED,
    OFFICE,
    TEAMS,
    USERS,
    Ace,
    Case,
    Command,
    File,
    is_folder,
)

_COMMANDS = 3
_PATHS = (".", "a.txt", "team", "team/b.tmp", "team/sub", "team/sub/plan.txt")
_TOP_MODES = (0o777, 0o777, 0o1777, 0o775, 0o2775, 0o2775, 0o755, 0o2770, 0o770, 0o750)
_FOLDER_MODES = (*_TOP_MODES, 0o700, 0o711, 0o1733, 0o707, 0o555)
_FILE_MODES = (0o666, 0o664, 0o664, 0o644, 0o644, 0o660, 0o640, 0o600, 0o444, 0o755, 0o606, 0o622)
_ACCOUNTS = (*USERS, *USERS, "@sales", "@sales", "@audit", "@audit", "@users")
_EVERYONE, _AUTHENTICATED, _CREATOR_OWNER = "S-1-1-0", "S-1-5-11", "S-1-3-0"
_READ, _MODIFY, _FULL, _WRITE = 0x1200A9, 0x1301BF, 0x1F01FF, 0x116
_INHERITABLE, _INHERIT_ONLY = 0x3, 0x8
_WEIGHTS = {
    "share grant": 36,
    "share revoke": 20,
    "share set": 22,
    "user disable": 7,
    "user set": 7,
    "user remove": 2,
    "group remove": 2,
    "export set": 4,
}


def draw(seed: int) -> Case:
    random = Random(seed)
    parent = random.choice([*EXPORTS, NOT_EXPORTED, NOT_EXPORTED])
    top = f"{parent}/seed{seed}"
    teams = {user: [team for team in sorted(TEAMS) if random.random() < 0.4] for user in USERS}
    shares = {random.choices(["docs", "Our Files", "data$", "Carl"], [12, 3, 2, 1])[0]: "."}
    if random.random() < 0.4:
        shares[random.choice(["team", "team", "anna", "Bert"])] = random.choice(["team", "team", "."])
    has_acls = random.random() < 0.25
    return Case(
        seed=seed,
        top=top,
        teams=teams,
        shares=shares,
        tree=_draw_tree(random, has_acls=has_acls),
        share_acls={name: _draw_aces(random) for name in shares if random.random() < 0.1},
        nfs_version=random.choice([3, 4]),
        commands=_draw_commands(random, [*shares], teams, parent),
        texts=smb_conf_drawing.draw_texts(random, top, shares, has_acls=has_acls),
    )


# -- trees -------------------------------------------------------------------------------------


def _draw_tree(random: Random, *, has_acls: bool) -> tuple[File, ...]:
    top = _draw_file(random, ".", has_acls=has_acls)
    tree = [top]
    for path in _PATHS[1:]:
        # As in real trees, much is like the folder above. Otherwise a grant would find nearly all closed.
        if random.random() < 0.4:
            tree.append(File(path, top.owner, top.group, top.mode if is_folder(path) else top.mode & 0o666))
        else:
            tree.append(_draw_file(random, path, has_acls=has_acls))
    if random.random() < 0.4:
        tree.append(File(CLOSED, "root", "hr", random.choice([0o700, 0o2770, 0o750])))
        tree.append(File(f"{CLOSED}/pay.txt", "root", "hr", 0o666))
    return tuple(tree)


def _draw_file(random: Random, path: str, *, has_acls: bool) -> File:
    owner = random.choice([*USERS, "root", "root"])
    group = random.choice([*TEAMS, "users"])
    modes = _FOLDER_MODES if is_folder(path) else _FILE_MODES
    mode = random.choice(_TOP_MODES if path == "." else modes)
    if has_acls and random.random() < 0.5:
        aces = _draw_aces(random, _INHERITABLE if is_folder(path) else 0)
        return File(path, owner, group, mode, windows=aces)
    if random.random() < 0.25:
        return File(path, owner, group, mode, _draw_posix_acl(random, path))
    return File(path, owner, group, mode)


def _draw_posix_acl(random: Random, path: str) -> str:
    rights = ["rwx", "rwx", "r-x", "--x", "---"] if is_folder(path) else ["rw-", "rw-", "r--", "---"]
    entries = []
    for account in random.sample(_ACCOUNTS, random.randint(1, 2)):
        kind = "g" if account.startswith("@") else "u"
        entries.append(f"{kind}:{account.removeprefix('@')}:{random.choice(rights)}")
    if is_folder(path) and random.random() < 0.6:
        entries += [f"d:{each}" for each in entries]
    if random.random() < 0.25:
        entries.append("m::r-x")
    return ",".join(entries)


def _draw_aces(random: Random, flags: int = 0) -> tuple[Ace, ...]:
    aces = []
    if random.random() < 0.25:
        aces.append(Ace(random.choice(_ACCOUNTS), random.choice([_FULL, _WRITE]), True, flags))
    for trustee in (random.choice([_EVERYONE, _AUTHENTICATED, "@users"]), *random.sample(_ACCOUNTS, 2)):
        aces.append(Ace(trustee, random.choice([_READ, _MODIFY, _FULL]), flags=flags))
    if flags and random.random() < 0.5:
        aces.append(Ace(_CREATOR_OWNER, _FULL, flags=flags | _INHERIT_ONLY))
    return tuple(aces)


# -- commands ----------------------------------------------------------------------------------


def _draw_commands(random: Random, shares: list[str], teams: dict, parent: str) -> tuple[Command, ...]:
    weights = dict(_WEIGHTS)
    if parent not in EXPORTS:
        del weights["export set"]
    # Commands about one account meet each other's traces.
    favourite = random.choice(_ACCOUNTS)
    commands = []
    for name in random.choices([*weights], [*weights.values()], k=_COMMANDS):
        share = random.choice([shares[0], *shares])
        account = random.choice([favourite, random.choice(_ACCOUNTS)])
        user = account if account in USERS else random.choice([*USERS])
        team = random.choice([*TEAMS])
        flags = {flag: True for flag in ("read_only", "include_closed") if random.random() < 0.3}
        consent = {"include_others": True} if random.random() < 0.25 else {}
        arguments = {
            "share grant": {"share": share, "account": account, **flags, **consent},
            "share revoke": {"share": share, "account": account, **consent},
            "share set": {"share": share, **_draw_setting(random)},
            "user disable": {"user": user},
            "user set": {"user": user, "remove_group" if team in teams[user] else "add_group": (team,)},
            "user remove": {"user": "dora"},
            "group remove": {"group": team},
            "export set": {"path": parent, "clients": random.choice([*EXPORTS.values(), ("*(ro)",)])},
        }
        commands.append(Command(name, arguments[name]))
    disabled = [each for each in commands if each.name == "user disable"]
    return (*commands, *(Command("user enable", each.arguments) for each in disabled))


def _draw_setting(random: Random) -> dict:
    names = tuple(sorted(set(random.sample(_ACCOUNTS, 2))))
    listed = random.choice([*smb_conf_drawing.LISTS][1:])
    parameter = random.choice(["force user", "force group", "create mask", "veto files", "available"])
    _chance, values = smb_conf_drawing.PARAMETERS[parameter]
    return random.choice(
        [
            {"read_only": True},
            {"read_only": True},
            {"read_only": False},
            {"allow": names},
            {"allow_all": True},
            {"read": names},
            {"write": names},
            {"guest": True},
            {"guest": False},
            {"hosts_allow": (random.choice([OFFICE, "10.78.0.64/28", "ALL"]),)},
            {"option": (f"{listed}={smb_conf_drawing.draw_list(random, listed)}",)},
            {"option": (f"{parameter}={random.choice(values)}",)},
            {"comment": "changes no access"},
        ]
    )

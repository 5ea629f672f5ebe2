# SPDX-License-Identifier: GPL-3.0-or-later
"""Trees with random owners, modes and ACLs, among other shares, mounts and links. The kernel is the oracle.

It is asked for each user with each combination of groups. The trees of several seeds are served together,
which saves the commits that would add and remove their shares one by one.
"""

from __future__ import annotations

import json
import os
import shlex
import sys
from collections import Counter
from dataclasses import dataclass, replace
from itertools import chain, combinations, product
from pathlib import Path, PurePosixPath
from random import Random

from ctdbpy.admin.commands import shares
from ctdbpy.errors import ClientError

ROOT = "/cluster/trees"
#: By uid, the groups that the accounts really have. 3009 has no account.
ACCOUNTS = {3001: (100, 4001), 3002: (100, 4001, 4002), 3003: (100,)}
UIDS, GIDS = (*ACCOUNTS, 3009), (100, 4001, 4002, 4003)
USERS = list(product(UIDS, chain.from_iterable(combinations(GIDS, size) for size in range(len(GIDS) + 1))))
FOLDERS = ("a", "a/b", "a/b/c", "d", "e")
FILES = ("f", "a/f", "a/b/f", "a/b/c/f", "d/f", "e/f")
READ, WRITE, ENTER = os.R_OK, os.W_OK, os.X_OK


@dataclass(frozen=True)
class Rights:
    """entries: as for `setfacl -m`."""

    uid: int
    gid: int
    mode: int
    entries: tuple[str, ...]


def _accounts():
    groups = [{"name": f"g{gid}", "id": gid} for gid in GIDS[1:]]
    users = [
        {"name": f"u{uid}", "id": uid, "groups": [f"g{gid}" for gid in gids[1:]]}
        for uid, gids in ACCOUNTS.items()
    ]
    return {"groups": groups, "users": users}


def play(bed, cluster, seeds):
    """Yields a `RandomTree` for each seed, when that has run."""
    trees = [RandomTree(bed, cluster, seed) for seed in seeds]
    bed.lab.shell("n0", "\n".join([f"mkdir -m 755 {ROOT}", *(each.script for each in trees)]))
    _apply(bed, {**_accounts(), "shares": [share for each in trees for share in each.shares]})
    for tree in trees:
        tree.play()
        yield tree
    _apply(bed, {**_accounts(), "shares": []}, "--prune --force")
    cleanup = [each.cleanup for each in trees]
    bed.lab.shell("n0", "\n".join([*cleanup, f"rm -r {ROOT}"]))


class RandomTree:
    """One seed. `complaints` is empty if it has passed."""

    def __init__(self, bed, cluster, seed):
        self._bed, self._cluster, self._random = bed, cluster, Random(seed)
        self._name = f"tree{seed}"
        self._top = f"{ROOT}/{self._name}"
        self._rights = {"": self._draw_rights(is_folder=True, is_top=True)}
        for path in sorted((*FOLDERS, *FILES)):
            self._rights[path] = self._draw_child(path)
        self.shares = [self._share(self._name, self._top)]
        #: What belongs to something else. The paths that begin with ".." lie outside.
        self._foreign, self._linked = [f"../{self._name}.outside"], []
        self._has_twin = False
        self._script, self._cleanup = self._make_files(), []
        self._draw_surroundings()
        self.script, self.cleanup = "\n".join(self._script), "\n".join(self._cleanup)
        self.log, self.complaints, self.counts = [f"=== seed {seed}", self.script], [], Counter()

    def play(self):
        """A grant. Some trees then get a second command, which meets the traces of the first."""
        subject = self._draw_subject()
        first = before = self._ask_kernel()
        # Linux skips an ACL whose mask is empty. A grant needs a mask, so the Denies then begin to count.
        self._without_mask = {
            path
            for path in self._rights
            if not self._bed.lab.path("n0", f"{self._top}/{path}").stat().st_mode & 0o70
        }
        commands = [(self._random.choice(["write", "write", "read"]), subject)]
        if self._random.random() < 0.25:
            verb = self._random.choice(["write", "read", "revoke"])
            commands.append((verb, self._draw_subject() if verb == "write" else subject))
        for index, (verb, subject) in enumerate(commands):
            is_done = self._run(verb, subject)
            after = self._ask_kernel()
            is_taking = verb == "revoke" or (index and verb == "read" and self._has_written)
            self._has_written = is_done and verb == "write"
            self._check(subject, (first, before, after), is_done=is_done, is_taking=is_taking)
            before = after

    # -- drawing ---------------------------------------------------------------------------------

    def _draw_subject(self):
        return self._random.choice([*(("u", uid) for uid in ACCOUNTS), *(("g", gid) for gid in GIDS)])

    def _draw_rights(self, *, is_folder, is_top=False):
        random = self._random
        usual = [0o755, 0o775, 0o750, 0o770, 0o2770, 0o2775, 0o700, 0o777]
        is_usual = random.random() < (0.85 if is_top else 0.6)
        mode = random.choice(usual) if is_usual else random.randrange(0o4000)
        entries = tuple(self._draw_entry(is_folder) for _ in range(random.choice([0, 0, 1, 2, 3])))
        uid, gid = random.choice([0, 0, *UIDS]), random.choice([0, *GIDS])
        return Rights(uid, gid, mode if is_folder else mode & 0o666, entries)

    def _draw_entry(self, is_folder):
        random = self._random
        who = random.choice([f"u:{random.choice(UIDS)}", *[f"g:{random.choice(GIDS)}"] * 3, "m:", "o:"])
        bits = random.choice(["rwx", "rwx", "r-x", "r-x", "---", "--x", "r--", "-wx"])
        return f"{'d:' if is_folder and random.random() < 0.25 else ''}{who}:{bits}"

    def _draw_child(self, path):
        """Most files are like their folder, or differ in one thing. Otherwise nearly all would be closed."""
        is_folder = path in FOLDERS
        like, drawn = self._rights[path.rpartition("/")[0]], self._draw_rights(is_folder=is_folder)
        if not is_folder:
            entries = tuple(each for each in like.entries if not each.startswith("d:"))
            like = replace(like, mode=like.mode & 0o666, entries=entries)
        variants = [
            drawn,
            replace(like, uid=drawn.uid),
            replace(like, gid=drawn.gid),
            replace(like, mode=drawn.mode),
            replace(like, entries=like.entries[1:]),
            replace(like, entries=(*like.entries, self._draw_entry(is_folder))),
        ]
        return like if self._random.random() < 0.45 else self._random.choice(variants)

    def _make_files(self):
        folders, files = " ".join(FOLDERS), " ".join([*FILES, *self._foreign])
        script = [f"mkdir {self._top}; cd {self._top}; mkdir {folders}; touch {files}"]
        for path, each in self._rights.items():
            line = f"chown {each.uid}:{each.gid} ./{path}; chmod {each.mode:05o} ./{path}"
            script.append(f"{line}; setfacl -m {','.join(each.entries)} ./{path}" if each.entries else line)
        return script

    def _draw_surroundings(self):
        random, name, top, script = self._random, self._name, self._top, self._script
        folder = random.choice(FOLDERS)
        kind = random.choice(["none", "none", "managed", "by hand", "by link", "bound", "bound out", "tmpfs"])
        if kind != "none":
            self._foreign.append(folder)
        if kind == "managed":
            self.shares.append(self._share(f"{name}.inner", f"{top}/{folder}"))
        elif kind in ("by hand", "by link"):
            path = f"{top}/{folder}" if kind == "by hand" else f"{top}.link"
            script.append(f"ln -s {top}/{folder} {top}.link; net conf addshare {name}.inner {path}")
            self._cleanup.append(f"net conf delshare {name}.inner")
        elif kind == "bound":
            script.append(f"cp -a {folder} {top}.source; mount --bind {top}.source {folder}")
            self._cleanup.append(f"umount {top}/{folder}")
        elif kind == "bound out":
            script.append(f"mkdir {top}.target; mount --bind {folder} {top}.target")
            self.shares.append(self._share(f"{name}.inner", f"{top}.target"))
            self._cleanup.append(f"umount {top}.target")
        elif kind == "tmpfs":
            script.append(f"cp -a {folder} {top}.copy; mount -t tmpfs none {folder}")
            script.append(f"cp -a {top}.copy/. {folder}")
            self._cleanup.append(f"umount {top}/{folder}")

        script.append(f"ln -s {top}.outside soft; ln -s {ROOT} a/up")
        if random.random() < 0.3:
            script.append(f"ln f {top}.hard")
            self._linked.append("f")
        if random.random() < 0.15:
            self._has_twin = True
            self.shares.append(self._share(f"{name}.twin", top))

    def _share(self, name, path):
        return {"name": name, "path": path, "acls": False}

    # -- running ---------------------------------------------------------------------------------

    def _run(self, verb, subject):
        kind, number = subject
        account = f"u{number}" if kind == "u" else "@users" if number == GIDS[0] else f"@g{number}"
        self._has_consent = self._has_twin and self._random.random() < 0.5
        arguments = {"share": self._name, "account": account, "include_others": self._has_consent}
        try:
            if verb == "revoke":
                answer = shares.revoke(self._cluster, **arguments)
            else:
                answer = shares.grant(self._cluster, **arguments, read_only=verb == "read")
        except ClientError as error:
            self.log.append(f"{verb} {account}: REFUSED: {error}")
            self.counts["refusals"] += 1
            if "nothing was changed" not in str(error):
                self.complaints.append("it has failed")
            return False
        self.log.append(f"{verb} {account}: {answer.done}; {answer.warning}")
        self.counts["commands"] += 1
        if self._has_twin and f"{self._name}.twin" not in answer.done:
            self.complaints.append("the second share is not named")
        return True

    def _ask_kernel(self):
        paths = [*self._rights, self._foreign[0]]
        request = {"users": USERS, "paths": [f"{self._top}/{each}" for each in paths]}
        program = Path(__file__).with_name("ask_kernel.py").read_text()
        done = self._bed.lab.run(
            "n0", [sys.executable, "-ISc", program], input=json.dumps(request), timeout_s=60
        )
        return dict(zip(paths, json.loads(done.stdout).values(), strict=True))

    # -- what has to hold ------------------------------------------------------------------------

    def _check(self, subject, states, *, is_done, is_taking):
        first, before, after = states
        kind, number = subject
        for path, (index, (uid, gids)) in product(before, enumerate(USERS)):
            old, new = before[path][index], after[path][index]
            if old == new:
                continue
            what = f"{path or '.'}: {uid} in {gids} has {new}, and had {old}"
            # A grant gives a group back what a revoke has taken.
            gained = new & ~old & ~first[path][index]
            self.counts["gains"] += bool(gained)
            if not is_done:
                self.complaints.append(f"a refusal has changed {what}")
            elif not (uid == number if kind == "u" else number in gids):
                if new & ~old or not (path in self._without_mask and self._rights[path].entries):
                    self.complaints.append(f"another user's rights have changed on {what}")
            elif any(PurePosixPath(path).is_relative_to(each) for each in self._foreign):
                self.complaints.append(f"it has crossed a border to {what}")
            elif gained and path in self._linked and not is_taking:
                self.complaints.append(f"it has followed a hard link to {what}")
            elif gained and is_taking:
                if (kind == "g" or gids == ACCOUNTS[uid]) and self._reaches(after, index, path):
                    self.complaints.append(f"it takes a right, and gives one on {what}")
            elif gained and (refused := self._find_refused(before, path)):
                self.complaints.append(f"{refused} was refused, but {what}")
        self.counts["closed files"] += sum(bool(self._find_refused(before, path)) for path in self._rights)

    def _find_refused(self, state, path):
        """A user who can enter the top, but is refused at this path or on the way there.

        The owner of a folder does not count for what lies in it.
        """
        steps = [str(each).removeprefix(".") for each in (*reversed(PurePosixPath(path).parents), path)]
        for index, user in enumerate(USERS):
            if not state[""][index] & ENTER:
                continue
            for parent, step in zip(steps, steps[1:] if path else (), strict=False):
                needed = READ | ENTER if step in FOLDERS else READ
                if state[step][index] & needed != needed:
                    if user[0] != self._rights[parent].uid:
                        return user
                    break
        return None

    def _reaches(self, state, index, path):
        return all(state[str(each).removeprefix(".")][index] & ENTER for each in PurePosixPath(path).parents)


def _apply(bed, content, options=""):
    bed.lab.path("n0", "/tmp/nas.yaml").write_text(json.dumps(content))
    bed.lab.run("n0", ["ctdbctl", "apply", "/tmp/nas.yaml", "--yes", *shlex.split(options)], timeout_s=600)

# SPDX-License-Identifier: GPL-3.0-or-later
"""Models of a node's host and servers, behind the interfaces of `ctdbpy.nas.core.ports`.

`contract.py` holds them against the real servers. They leave out domains, CephFS, continuous shares, and
a stand-alone Samba with its own users.
"""

from __future__ import annotations

import json
from contextlib import contextmanager
from copy import deepcopy

from ctdbpy.errors import ServiceError
from ctdbpy.nas import store
from ctdbpy.nas.core.facts import DirectoryFacts, FileFacts
from ctdbpy.nas.core.ports import Unloadable, Unstorable
from ctdbpy.nas.core.steps import Operation
from ctdbpy.nas.entries import ISCSI, NFS, SAMBA, Target
from ctdbpy.nas.kinds.account.tables import FILES
from ctdbpy.servers.smb.smb_conf import SambaConfiguration

MOUNT = "/cluster"
#: The `unix charset` of all nodes. Samba stores a share whose name is not ASCII, and then loads nothing.
CHARSET = "ISO-8859-1"
#: Samba rejects its whole configuration for this, too. The simulated survey overlooks it.
BAD_OPTION = {"locking": "perhaps"}
#: NFS-Ganesha reads this host name as a boolean.
BAD_CLIENT = "yes"
GLOBAL_MODULE = "catia"
_OWN_UID = 1000
NEW_DIRECTORY = {"uid": 0, "gid": 0, "mode": 0o755, "acls": {}}


class Model:
    def __init__(self, node):
        self.node = node
        self.world = node.world
        self.step = node.world.step


class Cluster(Model):
    """The daemon. The core's own simulator shows that a transaction reaches all active nodes at once."""

    @property
    def pnn(self):
        return self.node.pnn

    def active(self):
        return self.world.active()

    def is_leader(self):
        return self.pnn == min(self.active())

    def has_other_nodes(self):
        return len(self.world.nodes) > 1

    def has_nodes_without(self, feature):
        return False

    def read(self):
        self.step("read the document", is_write=False)
        return self.world.document()

    @contextmanager
    def transaction(self):
        self.step("commit")
        document = self.world.document()
        before = document.revision
        yield document
        document.settle(self.active())
        self.world.records = store.encode(document)
        if document.revision != before:
            self.step("wake the nodes")
            self.world.wake(document.nodes_with_work(self.active()))

    @contextmanager
    def locked(self):
        world, process = self.world, self.world.clock.current
        assert world.lock_holder is not process, "the lock is not reentrant"
        self.step("lock")
        while world.is_locked():
            process.sleep(0.2)
        world.lock_holder = process
        try:
            yield
        finally:
            if world.lock_holder is process:
                world.lock_holder = None


class Disk(Model):
    applied = "{}"

    def read_applied(self):
        return json.loads(self.applied)

    def write_applied(self, applied):
        self.step("store what is applied")
        self.applied = json.dumps(applied)

    def write_needs(self, needs):
        pass

    def write_receivers(self, names):
        pass


class Storage(Model):
    """The cluster file system, also as the `Observer` of a plan. Without the mount, the node's own disk."""

    def __init__(self, node):
        super().__init__(node)
        self.is_mounted = True
        self.own_disk = {}

    @property
    def files(self):
        """By path, a directory's permissions or a file's size."""
        return self.world.files if self.is_mounted else self.own_disk

    def mount_point(self, path):
        # The step comes before the look: no check can exclude an unmount between it and the write.
        self.step(f"prepare {path}")
        return MOUNT if self.is_mounted else "/"

    def carry_out(self, step, key, document):
        path = step["path"]
        if step["operation"] in (Operation.CREATE_LUN, Operation.GROW_LUN):
            (size,) = (lun.size for lun in document.at(Target, key).luns if lun.file == path)
            self.files[path] = max(size, self.files.get(path, 0))
        elif step["operation"] == Operation.CREATE:
            self.files.setdefault(path, NEW_DIRECTORY)
        elif step["operation"] == Operation.RESTORE:
            self.files[path] = step["before"]
        else:
            uid, gid = step["ids"]
            self.files[path] = {**NEW_DIRECTORY, "uid": max(uid, 0), "gid": max(gid, 0), "mode": 0o2770}

    def store_quota(self, place, quota):
        self.step("store a quota")
        if not self.is_mounted:
            raise ServiceError(f"cannot set the quota of {place!r}: there is no such directory")

    def directory(self, path):
        return DirectoryFacts(MOUNT if self.is_mounted else "/", self.files.get(path), free_bytes=1 << 40)

    def lun_file(self, path):
        return FileFacts(self.files[path]) if path in self.files else None

    def why_unsupported(self, need, path):
        return ""

    def has_windows_acls(self, path):
        return False

    def misread_acls(self, path):
        return {}

    def acl_faults(self):
        return {}

    def has_user(self, name):
        return name in self.node.host.accounts.rows("passwd")


class Scripts(Model):
    def __init__(self, node):
        super().__init__(node)
        self.enabled = set()

    def is_enabled(self, script):
        return script in self.enabled

    def is_skipped(self, script):
        return False

    def missing_package(self, script):
        return ""

    def has_public_addresses(self):
        return True

    def was_set_up(self, script):
        return False

    def enable(self, script, document):
        if script in self.enabled:
            return
        self.step(f"enable {script}")
        if script in self.node.refusing:
            raise ServiceError(f"cannot start the server of {script}")
        self.enabled.add(script)
        self.node.update_servers()

    def disable(self, script):
        self.step(f"disable {script}")
        self.enabled.discard(script)
        self.node.update_servers()

    take_back = disable


class Registry(Model):
    def read(self):
        self.step("list the registry", is_write=False)
        return deepcopy(self.world.registry)

    def update(self, changes):
        self.step(f"write {', '.join(changes)} to the registry")
        try:
            str(changes).encode(CHARSET)
        except UnicodeError:
            raise Unstorable("the 'unix charset' lacks one of the characters") from None
        for name, parameters in changes.items():
            merged = self.world.registry.get(name, {}) | parameters
            if parameters:
                self.world.registry[name] = {each: text for each, text in merged.items() if text is not None}

    def delete(self, name):
        self.step(f"delete {name} from the registry")
        del self.world.registry[name]


class Samba(Model):
    """smbd, and the lines of smb.conf. A new client sees the registry at once; a connected one stays."""

    has_lines = False

    def boot(self):
        self.connected = set()
        self._last = None
        self._stamp = ""

    def sections(self):
        """What Samba loads now; None if it rejects its configuration."""
        if not self.has_lines:
            return {"global": {"clustering": "No", "vfs objects": GLOBAL_MODULE}}
        for name, section in self.world.registry.items():
            if not name.isascii() or BAD_OPTION.items() <= section.items():
                return None
        defaults = {"clustering": "Yes", "registry shares": "Yes", "vfs objects": GLOBAL_MODULE}
        return {**self.world.registry, "global": defaults}

    def served(self):
        sections = dict(self.sections() or {}) if self.node.runs(SAMBA) else {}
        sections.pop("global", None)
        return sections

    def load(self):
        self.step("load Samba's configuration", is_write=False)
        if self.sections() is None:
            raise Unloadable("Samba cannot load its configuration")
        self._last = SambaConfiguration(self.sections())
        return self._last

    def last_loaded(self):
        return self._last

    def reload(self, stamp, *, closed, restricted):
        self.step("reload smbd")
        self.connected -= set(closed)
        self._stamp = stamp

    def has_strict_readers(self, readers):
        return True

    def reloaded_stamp(self):
        return self._stamp

    def disconnect_all(self):
        self.step("restart smbd")
        self.connected.clear()

    def update_placeholders(self):
        return []

    def is_clustered(self):
        return self.has_lines

    is_ours = is_clustered

    def add_lines(self, netbios_name, *, registry_globals):
        self.step("make smb.conf clustered")
        had_lines, self.has_lines = self.has_lines, True
        if self.sections() is None:
            self.has_lines = had_lines
            raise ServiceError("cannot load smb.conf")
        return not had_lines

    def remove_lines(self):
        self.step("take our lines out of smb.conf")
        had_lines, self.has_lines = self.has_lines, False
        return had_lines

    def runs_standalone(self):
        return False


class Nfs(Model):
    """60.nfs with its server. An export whose change the server refuses stays as it was."""

    def boot(self):
        self.served = {}
        self._wanted = {}

    def hand_over(self, exports):
        wanted = {row["path"]: row for row in exports}
        if wanted != self._wanted:
            self.step("hand the exports over")
            self._wanted = wanted

    def load(self):
        self.step("update the NFS server")
        return self.update()

    def update(self):
        wanted = self._wanted if self.node.runs(NFS) else {}
        self.served = {path: row for path, row in self.served.items() if path in wanted}
        refused = {}
        for path, row in wanted.items():
            if BAD_CLIENT in row["clients"] or (row != self.served.get(path) and self.node.refuses(path)):
                refused[path] = "the server does not accept it"
            else:
                self.served[path] = row
        return refused

    def follow_accounts(self):
        pass


class Iscsi(Model):
    """70.iscsi, as if the node had the targets' address: it may get that at any time."""

    declaration = None

    def boot(self):
        self.served = {}

    def check(self, declaration):
        pass

    def write(self, declaration):
        self.step("write the targets")
        self.declaration = declaration

    def load(self):
        self.step("update the tgtds")
        self.update()

    def update(self):
        before, self.served = self.served, {}
        if not (self.declaration and self.node.runs(ISCSI)):
            return
        for target in json.loads(self.declaration)["targets"]:
            luns = self.served[target["name"]] = {}
            for lun in target["luns"]:
                is_open = lun["file"] in before.get(target["name"], {}).values()
                if is_open or (lun["file"] in self.world.files and not self.node.refuses(lun["file"])):
                    luns[lun["number"]] = lun["file"]

    def wait_served(self, target, files, sizes):
        for file in sorted(files.difference(self.served.get(target, {}).values())):
            raise ServiceError(f"cannot open {file!r}")


class Accounts(Model):
    def __init__(self, node):
        super().__init__(node)
        self.sessions = set()
        self._has_own_user = False
        self.texts = {
            "gshadow": "users:*::\n",
            "group": "users:x:100:\n",
            "shadow": "root:*:::::::\n",
            "passwd": "root:x:0:0:root:/root:/bin/sh\n",
        }

    def rows(self, file):
        return {line.split(":")[0]: line.split(":") for line in self.texts[file].splitlines()}

    def useradd(self, name):
        if name not in self.rows("passwd") | self.rows("shadow"):
            self._has_own_user = True
            self.texts["passwd"] += f"{name}:x:{_OWN_UID}:100::/:/bin/sh\n"

    def userdel(self):
        self._has_own_user = False
        lines = self.texts["passwd"].splitlines(keepends=True)
        self.texts["passwd"] = "".join(line for line in lines if f":{_OWN_UID}:" not in line)

    def read(self):
        return dict(self.texts)

    @contextmanager
    def editing(self):
        texts = self.read()
        before = dict(texts)
        yield texts
        for name in FILES:
            if texts[name] != before[name]:
                self.step(f"write /etc/{name}")
                self.texts[name] = texts[name]
        if not self._has_own_user:
            self.userdel()  # It has waited for the lock.

    def with_password(self):
        return {name: name not in self.world.disabled for name in self.world.passwords}

    def set_enabled(self, name, *, is_enabled):
        self.step(f"set the flags of {name}")
        if is_enabled:
            self.world.disabled.discard(name)
        else:
            self.world.disabled.add(name)

    def delete_password(self, name):
        self.step(f"delete the password of {name}")
        if name not in self.rows("passwd"):
            raise ServiceError(f"pdbedit cannot find the account {name!r}")
        self.world.passwords.remove(name)
        self.world.disabled.discard(name)

    def end_sessions(self, uids, *, on_all_nodes=False):
        self.step("end sessions")
        for node in self.world.nodes if on_all_nodes else [self.node]:
            node.host.accounts.sessions -= set(uids)

    def note_drift(self, drift, document):
        pass


class Log(Model):
    def notice(self, message):
        self.world.say(f"node {self.node.pnn}: NOTICE {message}")

    def warning(self, message):
        self.world.say(f"node {self.node.pnn}: WARNING {message}")

# SPDX-License-Identifier: GPL-3.0-or-later
"""What the real exportfs makes of an /etc/exports, and whether clients get that from the cluster."""

from __future__ import annotations

import itertools
import re
import shlex
import shutil
import subprocess
import tempfile
from contextlib import ExitStack, suppress
from fnmatch import fnmatch
from ipaddress import ip_address, ip_network
from pathlib import Path, PurePath

from ctdbpy.lab.clients.nfs import MOUNTS, NfsError, NfsHost
from tests.cluster.export_rules import CALLERS, LIMIT_S
from tests.releases import ROOT

_serial = itertools.count()


def exportfs():
    """It is only unpacked: if it were installed, nodes would prefer the kernel's server."""
    kept = ROOT / ".dev" / "exportfs"
    if not kept.exists():
        with tempfile.TemporaryDirectory(dir=kept.parent) as draft:
            script = "apt-get -q download nfs-kernel-server && dpkg-deb -x *.deb ."
            subprocess.run(["sh", "-c", script], cwd=draft, check=True, capture_output=True)
            Path(draft, "usr/sbin/exportfs").rename(kept)
    return kept


def make_directories(bed, paths):
    """Each has a file with its own path, by which a client knows where it is."""
    script = 'mkdir -p "$d"; chmod 777 "$d"; printf %s "$d" >"$d/where"'
    bed.lab.shell("n0", f"for d in {shlex.join(paths)}; do {script}; done")


def read_table(bed, text):
    """Write /etc/exports on the first node. Returns the options by path and client."""
    shutil.copy(exportfs(), bed.lab.path("n0", "/tmp/exportfs"))
    bed.lab.path("n0", "/etc/exports").write_text(text)
    etab = bed.lab.shell("n0", "cd /var/lib/nfs; : >etab; /tmp/exportfs -ra 2>/dev/null || :; cat etab")
    table = {}
    for path, client, options in re.findall(r"(?m)^(\S+)\t(\S*?)\((.*)\)$", etab):
        values = dict(each.partition("=")[::2] for each in options.split(","))
        table.setdefault(path.replace("\\040", " "), {})[client or "*"] = values
    return table


def compare(bed, table, clients, server):
    """Try each export as each caller, by both versions. Returns what the table says, and what they got.

    clients: the name for each address.
    """
    expected, found = {}, {}
    root = next((path for path in table for each in table[path].values() if each.get("fsid") == "0"), None)
    for address, name in clients.items():
        with NfsHost(bed.lab, address=address, patience_s=LIMIT_S) as host:
            for path, version, caller in itertools.product(table, MOUNTS, CALLERS):
                rights, mounted = _rights(table, path, address, name, caller), path
                if version == 4 and root:
                    mounted = path.removeprefix(root) or "/"
                    if (
                        not PurePath(path).is_relative_to(root)
                        or _rights(table, root, address, name, caller) == "-"
                    ):
                        rights = "-"
                key = (address, path, version, caller.uid, caller.is_privileged)
                expected[key] = rights
                found[key] = attempt(bed, path, MOUNTS[version], host, server, mounted, caller=caller)
    return expected, found


def attempt(bed, path, mount_class, *where, caller=None):
    """Returns "-" for no access, "r" for reading, or else the owner of a new file."""
    found = "-"
    with suppress(NfsError), ExitStack() as stack:
        mount = mount_class(*where, caller=caller)
        stack.callback(mount.unmount)
        assert mount.read(mount.open("where", create=False, write=False)) == path.encode()
        found = "r"
        name = f"new{next(_serial)}"
        mount.write(mount.open(name), 0, b"new")
        status = bed.lab.path("n0", f"{path}/{name}").stat()
        found = f"{status.st_uid}:{status.st_gid}"
    return found


def _rights(table, path, address, name, caller):
    options = _options(table, path, address, name)
    if not options or ("secure" in options and not caller.is_privileged):
        return "-"
    if "ro" in options:
        return "r"
    if "all_squash" in options or ("root_squash" in options and caller.uid == 0):
        return ":".join(str(int(options[each]) % (1 << 32)) for each in ("anonuid", "anongid"))
    return f"{caller.uid}:{caller.gid}"


def _options(table, path, address, name):
    """Like rpc.mountd, take the longest path that admits the client. The table is in order of precedence."""
    for directory in (path, *map(str, PurePath(path).parents)):
        for client, options in table.get(directory, {}).items():
            if "/" in client and ip_address(address) in ip_network(client, strict=False):
                return options
            if client == address or fnmatch(name.lower(), client.lower().replace("[^", "[!")):
                return options
    return None

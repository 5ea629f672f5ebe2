# SPDX-License-Identifier: GPL-3.0-or-later
"""The test bed with an earlier release."""

from __future__ import annotations

import compileall
import shutil

from ctdbpy.lab.bed import Bed
from tests.releases import ROOT, build_release


class OldBed(Bed):
    """Its nodes start with an earlier release. A stack needs the same Python as this machine."""

    def __init__(self, release, *args, **options):
        self.old = build_release(release)
        compileall.compile_dir(self.old / "ctdbpy", quiet=2)
        super().__init__(*args, **options)

    def _install(self, host):
        super()._install(host)
        if self._has_image:
            # The image's /usr is read-only.
            self.lab.shell(
                host, "cp -a /usr/share/ctdb /var/local; mount --bind /var/local/ctdb /usr/share/ctdb"
            )
        self.use(host, self.old)

    def use(self, host, tree):
        """Replace the files. Like dpkg, it renames them, so a script that runs is not cut.

        It waits for a health check that runs: one of release 0.4 fails if it imports modules of two releases.
        """
        package, source = ROOT / "ctdbpy", tree
        if self._has_image:
            package, source = "/usr/lib/python3/dist-packages/ctdbpy", f"/var/local/{tree.name}"
            for name in ("eventscripts", *["ctdbpy"] * (tree != ROOT)):
                shutil.copytree(tree / name, self.lab.path(host, f"{source}/{name}"), dirs_exist_ok=True)
        self.lab.shell(
            host,
            f"""
            while pgrep -f ' monito[r]'; do sleep 0.1; done
            {f"umount -l {package}" if tree == ROOT else f"mount --bind {source}/ctdbpy {package}"}
            cd {source}/eventscripts
            put() {{ cp -p $1 $2/.new; mv $2/.new $2/$1; }}
            for file in *.script; do put $file /usr/share/ctdb/events/legacy; done
            for file in functions statd-callout; do put $file /usr/share/ctdb; done
            """,
        )

    def change_release(self, host, tree=None):
        """Do as the manual's steps for an upgrade by hand say. Without a tree, the files are there."""
        self.ctl(f"node drain {host} --yes --clients-limit 3", host)
        assert sorted(self.holders().values()) == [[], self.addresses]
        if tree:
            self.use(host, tree)
        self.restart_daemon(host)
        self.lab.wait_for(host, f"ctdbctl node resume {host}")
        self.wait_balanced()

    def change_all_stopped(self, tree):
        """Upgrade from a release that cannot run beside this one."""
        self.on_all_nodes(self.stop_daemon)
        for host in self.lab.nodes:
            self.use(host, tree)
        self.on_all_nodes(self.start_daemon)
        self.wait_balanced()

# SPDX-License-Identifier: GPL-3.0-or-later
"""The booted test bed with Debian's ctdbd, its unit and its event scripts, for comparisons."""

from __future__ import annotations

from ctdbpy.errors import LabError
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.namespaces import systemd
from ctdbpy.lab.services import PASSWORD, USER, Cluster, Samba


class CtdbdBed(Bed):
    """It serves SMB to a local user."""

    flavour = "debian"
    unit_name = "ctdb"

    def add_share(self) -> None:
        Samba(self.lab).add_user(USER, PASSWORD)
        self.on_all_nodes(lambda host: self.cluster.enable_script(host, "50.samba"))

    def _install_units(self, host: str) -> None:
        super()._install_units(host)
        # Debian's unit of 4.25 makes only the directory of the pid file, and not that of the socket.
        drop_in = self.lab.path(host, systemd.UNITS) / "ctdb.service.d/socket.conf"
        drop_in.write_text("[Service]\nRuntimeDirectory=ctdb\n", encoding="ascii")

    def _init_cluster(self) -> None:
        if self.spec.domain or self.services != ["smb"] or not self.lab.layout.booted:
            raise LabError("cannot set ctdbd up: the bed has to be booted, with only SMB and no domain")
        addresses = [f"{address}/24" for address in self.addresses]
        Cluster(self.lab, self.flavour, events=True, public_addresses=addresses, priority=True).configure()
        Samba(self.lab, options={"vfs objects": "fileid", "fileid:algorithm": "fsname"}).configure()

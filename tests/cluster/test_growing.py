# SPDX-License-Identifier: GPL-3.0-or-later
"""A NAS of one node gets a second one, and is restored at another address."""

from __future__ import annotations

import pytest

from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import booted
from ctdbpy.lab.stack.booted import ADDRESSES, BootedLab
from tests.cluster.initiators import INITIATOR
from tests.cluster.installed import ctdbctl, refusal

pytestmark = [pytest.mark.long, pytest.mark.timeout(2400)]

TARGET, PROGRAM, SECRET = "iqn.2026-11.com.example:mail", "/usr/local/bin/prepare", "/root/mail.chap"
ADD_USER = "useradd -M -u 2000 -G users clerk"


def test_a_new_node_and_a_restored_one_have_all_that_the_entries_need():
    with BootedLab(booted.image("4.25", packages=["tgt", "libiscsi-bin"]), 3) as lab:
        n0, n1, third = lab.nodes

        def check_served(address):
            lab.client.wait_for(f"smbclient //{address}/docs -U clerk%{PASSWORD} -c ls")
            lab.client.wait_for(f"iscsi-inq -i {INITIATOR} iscsi://mail%Chap-word-mail@{address}/{TARGET}/1")

        lab.on_nodes("systemctl disable -q --now winbind; sed -i 's/ winbind//' /etc/nsswitch.conf")
        n0.shell(
            f"""
            ctdbctl cluster init --node n0={n0.private} --address {ADDRESSES[0]}/24 --lock none --yes
            cp /bin/true {PROGRAM}; umask 077; echo Chap-word-mail >{SECRET}
            echo a long pass phrase >/root/key
            ctdbctl share add docs /clusterfs/docs --option preexec={PROGRAM} --option 'preexec close=yes'
            ctdbctl share add photos /srv/photos
            ctdbctl lun add {TARGET} /clusterfs/disks/mail --size 1M --address {ADDRESSES[0]} \\
                --initiator {INITIATOR} --user mail --password-file {SECRET}
            {ADD_USER}; printf '%s\\n' {PASSWORD} {PASSWORD} | smbpasswd -sa clerk
            """,
            timeout_s=600,
        )
        add = f"node add {n1.private} --yes"
        assert "split brain" in refusal(lab, add)
        add += f" --arbiter {third.private}"
        n1.shell("mkdir /srv/photos")
        assert "'/srv/photos' is not the directory" in refusal(lab, add)
        ctdbctl(lab, "share remove photos --yes")
        assert "'clerk' has no account" in refusal(lab, add)
        n1.shell(f"test ! -e /etc/ctdbpy/cluster.yaml; {ADD_USER}")
        syncs = "test $(net conf getparm docs 'sync always') = yes"
        n0.shell(f"! {syncs}")
        ctdbctl(lab, add)
        n0.wait_for(syncs)
        ctdbctl(lab, "backup create /root/all.tar.gz --secrets /root/key")
        n0.shell("! zcat /root/all.tar.gz | grep -a Chap-word")
        n0.shell("systemctl stop ctdbpyd")
        check_served(ADDRESSES[0])

        for node in (n0, n1):
            node.shell(f"systemctl stop ctdbpyd; rm -r /var/lib/ctdb/* {PROGRAM} {SECRET}")
        moved = f"--replace {ADDRESSES[0]}={ADDRESSES[1]}"
        ctdbctl(lab, f"backup restore /root/all.tar.gz --secrets /root/key {moved} --yes")
        for node in (n0, n1):
            node.shell("systemctl start ctdbpyd")
        check_served(ADDRESSES[1])

# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl migrate` on booted hosts without internet, where Debian's ctdb serves a domain's users.

The tests of one Debian share a cluster. All but the last two leave it with ctdb.
"""

from __future__ import annotations

import json
import shlex
import shutil
from contextlib import contextmanager

import pytest

from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import booted, domain, images

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

_MIGRATE = "env PYTHONPATH=new/usr/lib/python3/dist-packages new/usr/bin/ctdbctl migrate ctdbpy.deb"
_DROP_IN = "/etc/systemd/system/ctdbpyd.service.d"
_SITE_SCRIPT = "/etc/ctdb/events/legacy/80.site.script"
#: Samba has it since 4.21.
_KEYTAB_SCRIPT = "/usr/share/ctdb/scripts/winbind_ctdb_updatekeytab.sh"
_SMB_CONF = "\n".join(
    [
        *("[global]", "clustering = yes", "netbios name = NAS"),
        *(f"{name} = {value}" for name, value in domain.MEMBER_OPTIONS.items()),
        "include = registry",
    ]
)
#: Writes files through one session, and reconnects, until its input ends. Prints their number, and its
#: longest wait. It logs in by NTLM, which the server can only check as a member of the domain.
_WRITER = f"""
import select, sys, time
from samba import NTSTATUSError, credentials
from samba.samba3 import libsmb_samba_internal as smb, param
settings = param.get_context()
settings.load("/dev/null")
user = credentials.Credentials()
user.guess(settings)
user.parse_string("{domain.WORKGROUP}/{USER}%{PASSWORD}")
user.set_kerberos_state(credentials.DONT_USE_KERBEROS)
session, count, longest, last = None, 0, 0, None
while True:
    is_last = select.select([0], [], [], 0.25)[0]
    try:
        session = session or smb.Conn(sys.argv[1], "docs", settings, user)
        session.savefile(f"{{sys.argv[1]}}-{{count}}", b"written")
    except NTSTATUSError:
        session = None
        continue
    now = time.monotonic()
    count, longest, last = count + 1, max(longest, now - (last or now)), now
    if is_last:
        break
print(count, longest)
"""


@pytest.fixture(scope="module", params=["4.22", pytest.param("4.17", marks=pytest.mark.long)])
def lab(request):
    booted.image(request.param)  # That adds ctdbpy's libraries to all images.
    package = images.package(request.param)
    with booted.BootedLab(booted.image(request.param, "debian"), domain=True) as lab:
        first = lab.nodes[0]
        shutil.copy(package, first.path("/root/ctdbpy.deb"))
        first.shell("dpkg-deb --extract ctdbpy.deb new")
        lab.on_nodes(
            f"""
            systemctl disable --now smbd nmbd winbind
            echo '{_SMB_CONF}' >/etc/samba/smb.conf
            sed -i -E 's/^(passwd|group):.*/\\1: files winbind/' /etc/nsswitch.conf
            cd /etc/ctdb
            echo 'cluster lock = /clusterfs/lock' >>ctdb.conf
            printf 'PauseTolerance=2\\nMonitorInterval=5\\n' >>ctdb.tunables
            printf '%s\\n' {" ".join(node.private for node in lab.nodes)} >nodes
            printf '%s/24 eth1\\n' {" ".join(booted.ADDRESSES)} >public_addresses
            ctdb event script disable legacy 05.system
            echo '# edited' >>/usr/share/ctdb/events/legacy/01.reclock.script
            echo '#!/bin/sh' >{_SITE_SCRIPT}; chmod +x {_SITE_SCRIPT}
            systemctl start ctdb
            """
        )
        first.wait_for("ctdb nodestatus all")
        first.shell(
            f"""
            net ads join --no-dns-updates -U Administrator%{domain.ADMIN_PASSWORD}
            mkdir -m 777 /clusterfs/docs
            net conf addshare docs /clusterfs/docs writeable=y
            if [ -e {_KEYTAB_SCRIPT} ]; then
                net conf setparm global 'kerberos method' 'secrets and keytab'
                net conf setparm global 'sync machine password script' {_KEYTAB_SCRIPT}
                {_KEYTAB_SCRIPT}
            fi
            """
        )
        # No event script manages nmbd.
        lab.on_nodes(
            """
            systemctl enable nmbd
            systemctl start winbind smbd nmbd
            for name in 49.winbind 50.samba; do ctdb event script enable legacy $name; done
            """
        )
        _wait_serving(lab)
        yield lab


#: For what does not depend on the release of ctdb's package. Debian 12 has a migration, and a way back.
_on_debian_13 = pytest.mark.parametrize("lab", ["4.22"], indirect=True)


@pytest.fixture(autouse=True)
def _logs_after_a_failure(lab, request):
    failed = request.session.testsfailed
    yield
    if request.session.testsfailed > failed:
        print(lab.logs(120))


def _wait_serving(lab):
    for node in lab.nodes:
        node.wait_for("test ! -e /var/lib/ctdbpy-migrate/*/tree && ctdb nodestatus all")
    for address in booted.ADDRESSES:
        login = f"-U {USER}@{domain.REALM}%{PASSWORD} --use-kerberos=required"
        lab.client.wait_for(f"smbclient //nas.lab.test/docs -I {address} {login} -c ls")


@contextmanager
def _ends_with_ctdb(lab):
    script = """
        dpkg --list | grep ctdb; dpkg --verify ctdb || true; dpkg --audit
        find /etc/ctdb* /etc/systemd/system /etc/logrotate.d /etc/rc2.d -printf '%p %m %l\\n' | sort
        find /etc/ctdb -type f | sort | xargs md5sum
        ls /usr/lib/python3/dist-packages; stat -c %a /var/lib/ctdb
        systemctl is-active ctdb smbd nmbd winbind
        """
    before = [each.splitlines() for each in lab.on_nodes(script)]
    yield
    _wait_serving(lab)
    for lines, after in zip(before, lab.on_nodes(script), strict=True):
        assert after.splitlines() == lines


@contextmanager
def _clients(lab, title):
    lab.nodes[0].shell("rm -f /clusterfs/docs/*")
    writers = {
        each: lab.client.spawn(shlex.join(["python3", "-c", _WRITER, each])) for each in booted.ADDRESSES
    }
    for address in writers:
        lab.nodes[0].wait_for(f"test -s /clusterfs/docs/{address}-1", timeout_s=60)
    yield
    for address, writer in writers.items():
        count, longest_s = writer.communicate(timeout=120)[0].split()[-2:]
        print(f"{title}: the client of {address} was cut off for {float(longest_s):.1f} s")
        files = lab.nodes[0].path("/clusterfs/docs").glob(f"{address}-*")
        assert [each.read_text() for each in files] == ["written"] * int(count)


def _start_until(lab, text, options=""):
    """Start a migration, and return its process and its pid on the host once it has printed `text`."""
    process = lab.nodes[0].spawn(f"echo $$; exec {_MIGRATE} --yes {options}")
    pid = int(process.stdout.readline())
    for line in process.stdout:
        print(line, end="")
        if text in line:
            return process, pid
    pytest.fail(f"the migration ended before '{text}'")


@contextmanager
def _unhealthy_with_ctdbpy(node):
    script = node.path(_SITE_SCRIPT)
    script.write_text(
        '#!/bin/sh\nif [ $1 = monitor -a -e /usr/bin/ctdbpyd ]; then echo "no luck"; exit 1; fi\n'
    )
    try:
        yield
    finally:
        script.write_text("#!/bin/sh\n")


@_on_debian_13
def test_a_dry_run_lists_the_differences_and_changes_nothing(lab):
    lab.nodes[1].shell("ctdb setvar RecoveryBanPeriod 77")
    with _ends_with_ctdb(lab):
        differences = "\n".join(json.loads(lab.nodes[0].shell(f"{_MIGRATE} --dry-run --json"))["differences"])
    assert "node 1 (10.0.0.2): RecoveryBanPeriod will be 300, not 77" in differences
    assert all(
        text in differences for text in ("majority", "80.site", "01.reclock.script' will have no effect")
    )
    assert lab.on_nodes("ls /var/lib/ctdbpy-migrate") == [""] * 3


@_on_debian_13
@pytest.mark.parametrize(
    ("fault", "repair", "reason"),
    [
        ("mv /var/cache/apt/archives/ctdb_* .", "mv ctdb_* /var/cache/apt/archives", "going back needs"),
        ("systemctl stop ssh", "systemctl start ssh", "start sshd there"),
    ],
    ids=["package", "ssh"],
)
def test_a_node_that_is_not_ready_is_refused(lab, fault, repair, reason):
    lab.nodes[2].shell(fault)
    done = lab.nodes[0].run(f"{_MIGRATE} --yes")
    lab.nodes[2].shell(repair)
    assert done.returncode == 1
    assert "the cluster is unchanged: node 2 (10.0.0.3)" in done.stderr and reason in done.stderr


@_on_debian_13
def test_missing_packages_come_from_apt_and_then_the_configuration_is_checked(lab):
    lab.nodes[2].shell(
        """
        mkdir -p /srv/mirror/psutil/DEBIAN; cd /srv/mirror
        dpkg --listfiles python3-psutil | tar -c --no-recursion -T - | tar -x -C psutil
        dpkg --status python3-psutil | grep -v ^Status >psutil/DEBIAN/control
        dpkg-deb --build psutil; dpkg --purge python3-psutil
        mv /var/cache/apt/archives/ctdb_* ctdb.deb
        for file in *.deb; do
            dpkg-deb --field $file
            printf 'Filename: %s\\nSize: %s\\nSHA256: %.64s\\n\\n' $file $(wc -c <$file) "$(sha256sum $file)"
        done >Packages
        echo 'deb [trusted=yes] copy:/srv/mirror ./' >/etc/apt/sources.list; apt-get update
        """
    )
    assert "to install first: python3-psutil" in lab.nodes[0].shell(f"{_MIGRATE} --dry-run")
    lab.nodes[2].shell("echo 10.0.0.9 >>/etc/ctdb/nodes")
    done = lab.nodes[0].run(f"{_MIGRATE} --yes")
    lab.nodes[2].shell("sed -i '$d' /etc/ctdb/nodes; python3 -c 'from psutil import Process'")
    assert "unchanged: node 2 (10.0.0.3): the configuration has other nodes" in done.stderr


def test_all_nodes_go_back_if_ctdbpyd_does_not_start_on_one(lab):
    with _clients(lab, "rollback"), _ends_with_ctdb(lab):
        lab.nodes[2].shell(f"mkdir {_DROP_IN}; printf '[Service]\\nExecStartPre=false\\n' >{_DROP_IN}/a.conf")
        done = lab.nodes[0].run(f"{_MIGRATE} --yes", timeout_s=600)
        lab.nodes[2].shell(f"rm -r {_DROP_IN}")
        print(done.stderr)
        assert done.returncode == 1
        assert "node 2 (10.0.0.3): ctdbpyd does not start" in done.stderr
        assert done.stderr.endswith("all nodes run ctdb again, and serve as before\n")


@_on_debian_13
def test_all_nodes_go_back_if_one_fails_before_its_package_is_replaced(lab):
    with _ends_with_ctdb(lab):
        process, _pid = _start_until(lab, "preparing the nodes")
        # The copy of the databases cannot be made where a file is.
        lab.nodes[2].shell("cd /var/lib/ctdbpy-migrate/*/tree; touch ../persistent")
        output = process.stdout.read()
        assert "node 2 (10.0.0.3): 'cp" in output
        assert output.endswith("all nodes run ctdb again, and serve as before\n")


@_on_debian_13
def test_all_nodes_go_back_if_an_event_script_fails_on_one(lab):
    with _unhealthy_with_ctdbpy(lab.nodes[1]), _ends_with_ctdb(lab):
        # The first health check has to end within the timeout, also on a busy machine.
        done = lab.nodes[0].run(
            f"{_MIGRATE} --yes --verify-timeout 90 --storage-driver /bin/true", timeout_s=600
        )
        assert (
            "node 1 (10.0.0.2): the node is not healthy: 'monitor' of 80.site fails: no luck" in done.stderr
        )
        assert done.stderr.endswith("all nodes run ctdb again, and serve as before\n")


@_on_debian_13
def test_going_back_after_ctrl_c_keeps_what_was_committed_meanwhile(lab):
    with _unhealthy_with_ctdbpy(lab.nodes[1]), _ends_with_ctdb(lab):
        process, pid = _start_until(lab, "waiting until all nodes are healthy")
        lab.nodes[0].wait_for("ctdb nodestatus && net conf setparm docs comment meanwhile")
        lab.nodes[0].shell(f"wbinfo --change-secret; kill -INT {pid}")
        assert process.stdout.read().endswith("interrupted\nall nodes run ctdb again, and serve as before\n")
    assert lab.nodes[2].shell("net conf getparm docs comment") == "meanwhile\n"


@_on_debian_13
def test_nodes_go_back_by_themselves_if_the_host_of_the_command_loses_power(lab):
    with _unhealthy_with_ctdbpy(lab.nodes[1]), _ends_with_ctdb(lab):
        _start_until(lab, "waiting until all nodes are healthy")
        lab.reset(lab.nodes[0])


def test_a_migration_keeps_the_domain_membership_and_outlives_its_terminal(lab):
    kept = f"""
        net ads testjoin; net getdomainsid; net conf list; id -u '{domain.WORKGROUP}\\{USER}'
        ls /etc/ctdb/events/legacy; systemctl is-active smbd nmbd winbind; dpkg --audit
        """
    before = lab.on_nodes(kept)
    with _clients(lab, "migration"):
        process, pid = _start_until(lab, "stopping Samba", "--storage-driver /bin/true")
        process.stdout.close()
        lab.nodes[0].shell(f"kill -HUP {pid}")
        process.wait(600)
        print(lab.nodes[0].shell("journalctl -t ctdbpy-migrate -n 8 -o short-precise"))
        assert lab.on_nodes("systemctl is-enabled ctdbpyd") == ["enabled\n"] * 3
    _wait_serving(lab)
    lab.on_nodes("net cache flush; ls /var/lib/ctdbpy-migrate/*/persistent/secrets.tdb.*")
    assert lab.on_nodes(kept) == before
    print(lab.nodes[0].shell("ctdbctl status"))
    lab.on_nodes("ctdbctl config show | grep 'storage.driver.*/bin/true'")
    if _KEYTAB_SCRIPT in before[0]:
        lab.on_nodes("rm /etc/krb5.keytab")
        lab.nodes[0].shell("ctdb stop -n 2; wbinfo --change-secret")
        assert [node.path("/etc/krb5.keytab").exists() for node in lab.nodes] == [True, True, False]
    assert "ctdb is not installed" in lab.nodes[0].run(f"{_MIGRATE} --yes").stderr


def test_the_migration_is_finished_and_a_purge_of_ctdb_harms_nothing(lab):
    first = lab.nodes[0]
    set_option = "echo CTDB_SHARE_USAGE_WARNING=77 >>/etc/ctdb/script.options"
    lab.nodes[1].shell(set_option)
    if first.path("/usr/bin/ctdbctl").exists():
        first.shell("ctdb continue -n 2")
        _wait_serving(lab)
        refused = first.run("ctdbctl migrate --finish --yes")
    else:
        refused = first.run(f"{_MIGRATE} --finish --yes", timeout_s=900)
    assert "differs on node 1" in refused.stderr
    for node in lab.nodes[::2]:
        node.shell(set_option)
    for _ in range(2):
        assert "secure links" in first.shell("ctdbctl migrate --finish --yes", timeout_s=900)
    (text,) = set(lab.on_nodes("cat /etc/ctdbpy/cluster.yaml"))
    assert "name: n2" in text and "link security: require" in text and "77" in text
    first.shell("ctdbctl share adopt --all; ctdbctl share set docs --comment adopted")
    files = "find /etc/ctdb /etc/systemd/system /var/lib/ctdb/persistent/*.tdb.? -printf '%p %l\\n' | sort"
    before = lab.on_nodes(files)
    lab.on_nodes("apt-get --yes purge '~c'; ! dpkg --status ctdb")
    assert lab.on_nodes(files) == before
    lab.on_nodes("systemctl restart ctdbpyd; systemctl is-active ctdbpy-exporter")
    _wait_serving(lab)


def test_a_role_that_installs_ctdb_does_not_remove_a_serving_node(lab):
    first = lab.nodes[0]
    if not first.path("/usr/bin/ctdbctl").exists():
        first.shell(f"{_MIGRATE} --yes", timeout_s=900)
    install = "DEBIAN_FRONTEND=noninteractive apt-get --yes install /var/lib/ctdbpy-migrate/*/ctdb.deb 2>&1"
    refused = first.run(install, timeout_s=300)
    assert refused.returncode and "stop the daemon first" in refused.stdout, refused
    first.shell("systemctl is-active ctdbpyd; ctdb nodestatus all; apt-get check")

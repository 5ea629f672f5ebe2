# SPDX-License-Identifier: GPL-3.0-or-later
# `./dev rpm` builds this. RHEL and SLES lack several of the Python libraries, so the package has a Python
# environment of its own in /opt/ctdbpy. pip fetches the libraries while the package is built.

# Python 3.11 or newer. RHEL 9 and SLES 15 need --define 'python /usr/bin/python3.11'.
%{!?python: %global python /usr/bin/python3}
%global environment /opt/ctdbpy

# rpmbuild must not rewrite the environment, and other packages must not depend on the libraries in it.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name:           ctdbpy
Version:        %{release_version}
Release:        1%{?dist}
Summary:        Cluster daemon for Samba that speaks CTDB's protocols
License:        GPL-3.0-or-later
Source0:        ctdbpy-%{version}.tar.gz
AutoReqProv:    no

BuildRequires:  gcc-c++ %{python} pkgconfig(tdb) pkgconfig(openssl) >= 3
Requires:       %{python} libtdb.so.1()(64bit) libssl.so.3()(64bit) libnftables.so.1()(64bit) libstdc++.so.6()(64bit)
Requires:       (iproute or iproute2) (procps-ng or procps)
Recommends:     samba logrotate
Conflicts:      ctdb

%description
ctdbpyd runs on each node of a clustered NAS head, keeps Samba's TDB databases
coherent between the nodes, notices dead nodes, moves public addresses and runs
event scripts. It takes the place of Samba's ctdbd.

%prep
%setup -q

%install
%{python} -m venv %{buildroot}%{environment}
%{buildroot}%{environment}/bin/pip install --no-compile --disable-pip-version-check --constraint requirements.txt .
%{buildroot}%{environment}/bin/python -B %{buildroot}%{environment}/bin/ctdbctl system install --root %{buildroot}
grep -rIlF %{buildroot} %{buildroot}%{environment} | xargs sed -i 's|%{buildroot}||g'
%{python} -m compileall -qf --invalidation-mode checked-hash -s %{buildroot} -p / %{buildroot}%{environment}/lib
# The files belong to RPM now, so `ctdbctl system uninstall` must not find its list.
sed 's|^[^ ]* ||; s|^/etc/logrotate|%%config(noreplace) &|' %{buildroot}/usr/share/ctdb/ctdbpy-files >files
rm %{buildroot}/usr/share/ctdb/ctdbpy-files
# These are enabled only by the first installation: an administrator may disable them.
ls %{buildroot}/etc/ctdb/events/legacy >%{buildroot}/usr/share/ctdb/default-scripts
rm %{buildroot}/etc/ctdb/events/legacy/*

%pre
# Refuse to replace a release that runs, and is too old to share a cluster with this one.
if [ "$1" -gt 1 ] && [ -d /run/systemd/system ] && systemctl is-active --quiet ctdbpyd.service; then
    release=$(ctdbctl --version | cut -d ' ' -f 2)
    case $release in 0.[123].*)
        echo "ctdbpy: this host runs ctdbpyd $release, and this release runs only beside 0.4 or later" >&2
        echo "ctdbpy: upgrade the cluster to 0.4 first, or stop ctdbpyd on all nodes and upgrade them together" >&2
        exit 1
    esac
fi

%post
if [ "$1" -eq 1 ] && [ -z "$(ls /etc/ctdb/events/legacy)" ]; then
    while read -r name; do
        ln -s "/usr/share/ctdb/events/legacy/$name" /etc/ctdb/events/legacy
    done </usr/share/ctdb/default-scripts
fi
if [ "$1" -gt 1 ]; then %{environment}/bin/python -I -m ctdbpy.services.nfs.downgrade undo || true; fi
if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi
# The API's server imports some modules late, and the new release may have moved them.
if [ "$1" -gt 1 ] && [ -d /run/systemd/system ]; then systemctl try-restart --no-block ctdbpy-api.service || true; fi

%preun
# A single server goes back to its own Samba. If it cannot, nothing is removed.
if [ "$1" -eq 0 ]; then %{environment}/bin/python -I -m ctdbpy.admin.bootstrap.serve_undo || exit 1; fi
if [ "$1" -eq 0 ] && [ -d /run/systemd/system ]; then
    # If the daemon cannot stop, nothing is removed: the node's addresses have to move first.
    systemctl stop 'ctdbpy-*.service' ctdbpyd.service || exit 1
    (cd /usr/lib/systemd/system && systemctl disable --quiet ctdbpy*.service) || true
fi

%postun
if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi
# Release 0.5 does not restart it.
if [ "$1" -gt 0 ] && [ -d /run/systemd/system ]; then systemctl try-restart --no-block ctdbpy-api.service || true; fi

%files -f files
%license COPYING
%doc README.md CHANGELOG.md docs
%{environment}
/usr/share/ctdb/default-scripts
%dir /usr/share/ctdb
%dir /usr/share/ctdb/events
%dir /usr/share/ctdb/events/legacy
%dir /usr/share/ctdb/scripts
%dir /usr/libexec/ctdb
%dir /etc/ctdb
%dir /etc/ctdb/events
%dir /etc/ctdb/events/legacy
%dir /etc/ctdb/events/notification
%dir /etc/ctdb/nfs-checks.d
%dir /etc/ctdbpy
%dir /var/log/ctdb

#!/bin/bash
# SPDX-License-Identifier: GPL-3.0-or-later
# fence_agents.sh DIR: put Debian's fence agents, and the programs that they run, into DIR. They are unpacked, not
# installed: the package would bring 100 MB of clients for clouds, and sbd a service.
set -eu
mkdir -p "$1"
cd "$1"
exec 9>lock
flock 9
if [ -x usr/sbin/sbd ]; then exit 0; fi
rm -f ./*.deb
apt-cache show sbd >/dev/null 2>&1 || apt-get -q update >&2
# Since Debian 13 each agent has a package of its own, and the names of libraries change with every release.
agents=$(apt-cache pkgnames fence-agents)
needed=$(apt-get --simulate --no-install-recommends install python3-pexpect python3-pycurl python3-requests ipmitool sbd |
    awk '$1 == "Inst" { print $2 }')
packages="$agents $needed ipmitool sbd"
# shellcheck disable=SC2086 # a list of words
apt-get -q download $packages >&2
for package in ./*.deb; do dpkg-deb -x "$package" .; done
rm ./*.deb

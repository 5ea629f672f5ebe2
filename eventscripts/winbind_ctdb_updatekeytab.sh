#!/bin/sh
# SPDX-License-Identifier: GPL-3.0-or-later
# smb.conf(5) recommends this path as the `sync machine password script` of a cluster. It renews the keytabs of all active
# nodes by ssh. The event script 46.update-keytabs does that without ssh, and also for nodes that were away.

# The empty option keeps `net` from calling this script again.
exec onnode -p active 'net --option="sync machine password script=" --machine-pass ads keytab create'

# SPDX-License-Identifier: GPL-3.0-or-later
# Example for /etc/ctdbpy/cluster.yaml: the configuration of the whole cluster, the same file on every node. If this
# file exists, upstream's files in /etc/ctdb are not read. Check it with `ctdbctl config check`, and copy it to all
# nodes with `ctdbctl config apply`. Lines such as `#quorum: auto` are defaults or examples:
# remove the # to use them.

# Every node with its private address. Never give a node's number to another node. For a node that was removed, leave
# `{number: 1, deleted: true}`. A node can have its own settings and tunables.
nodes:
  - {number: 0, name: alpha, address: 10.0.0.1}
  - {number: 1, name: beta, address: 10.0.0.2}
  - number: 2
    name: gamma
    address: 10.0.0.3
#    settings: {cluster: {leader capability: false}}
# What switches the node off if it is lost, see docs/how-to/fencing.md. If one node has it, all need it.
#    fence: [{ipmi: 10.0.9.3, username: fencer, password file: /etc/ctdbpy/secrets/ipmi}]

# A lock that only one side of a split cluster can hold: a file in the cluster file system, or "!/program argument".
#cluster lock: /cluster/.ctdb/lock

# What a node needs to serve: majority, lock or none. auto: a majority if there are three nodes or more, or two and an
# arbiter; else the lock if there is one.
#quorum: auto

# For two nodes: a third host that only votes. `ctdbctl arbiter add` sets it up.
#arbiter: 10.0.0.9

# Addresses that clients use. `nodes`: the nodes that may have the address, by number or name; all nodes if left out.
addresses:
  - {address: 192.0.2.11/24, interfaces: [eth1]}
#  - {address: 192.0.2.12/24, interfaces: [eth1, eth2], nodes: [alpha, 1], home: alpha}

# The sections and options of ctdb.conf.
settings:
  logging: {location: syslog}
# A program that switches off a lost node. It is run as FILE off NUMBER ADDRESS before the other nodes continue without
# that node. For a cluster file system that does not evict nodes which hang.
#  cluster: {fence command: /etc/ctdbpy/fence, fence timeout: 20}

# The same names as in ctdb.tunables.
tunables:
#  MonitorInterval: 15

# Variables for event scripts, for all of them or for one by its name. script.options lists the variables.
services:
#  all: {CTDB_PARTIALLY_ONLINE_INTERFACES: "no"}
#  50.samba: {CTDB_SAMBA_SKIP_SHARE_CHECK: "no"}

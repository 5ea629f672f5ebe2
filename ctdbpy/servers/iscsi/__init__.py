# SPDX-License-Identifier: GPL-3.0-or-later
"""iSCSI by STGT: one tgtd for each public address on this node. It stops when the address leaves.

    events      handles the events of 70.iscsi    supervisor_client  how scripts talk to the supervisor
    supervisor  starts and stops the tgtds        portal             one address and its tgtd
    launch      locks the LUNs, then execs tgtd   stgt               the commands for a tgtd
    health      checks a tgtd as an initiator     portal_addresses   where a target may be

Only one node serves a LUN at a time, because the tgtd process itself holds an fcntl lock on the backing file.
The process takes the lock before it execs tgtd. Another process can get the lock only when that process has
ended, or when the cluster file system has evicted its node.
"""

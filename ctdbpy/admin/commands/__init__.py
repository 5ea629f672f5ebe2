# SPDX-License-Identifier: GPL-3.0-or-later
"""What `ctdbctl`, the API and the web page can ask and do, each as one blocking function.

    cluster         verdict, status, leader, recoveries, counters, hot records
    reasons         why nodes, addresses and records are as they are
    nodes           states of nodes, and changes of them
    addresses       public addresses
    databases       databases and their records
    scripts         event scripts
    configuration   settings, tunables, cluster file

The first parameter is a `client.nodes.Cluster`. All others, and the fields of the answer, have the names of
`ctdbctl --json` and of the API's messages. `table` says which role a caller over the network needs.
"""

# SPDX-License-Identifier: GPL-3.0-or-later
"""Connection draining: in a planned move, an address's SMB clients stay on their node.

    backend         the old node keeps its clients, and tells all nodes who they are
    forwarder       the node that has the address forwards their packets to the backend
    idle_clients    the backend resets each client when it is idle and has no open file

Source: docs/decisions/042.
"""

#!/bin/sh
# SPDX-License-Identifier: GPL-3.0-or-later
# ctdbpyd runs this with one word when a node's state changes. Each executable events/notification/*.script gets it.

status=0
for script in "${CTDB_BASE:-/etc/ctdb}"/events/notification/*.script; do
    if [ -x "$script" ]; then "$script" "$@" || status=1; fi
done
exit $status

# SPDX-License-Identifier: GPL-3.0-or-later
"""Prints each notice about a directory as a line of JSON. Arguments: credentials, the directory, hosts."""

from __future__ import annotations

import json
import sys
from dataclasses import asdict

from ctdbpy.api.client import Follower

if __name__ == "__main__":
    for notice in Follower(sys.argv[3:], sys.argv[2], credentials=sys.argv[1]):
        print(json.dumps(asdict(notice)), flush=True)

# SPDX-License-Identifier: GPL-3.0-or-later
"""A receiver of alerts on the client host. It yields the titles that have arrived."""

from __future__ import annotations

import json
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


@contextmanager
def webhook(bed):
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            titles.append(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["title"])
            self.send_response(200)
            self.end_headers()

    titles = []
    with bed.lab.network("c0"):
        server = ThreadingHTTPServer(("", 8080), Handler)
    with server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield titles
        finally:
            server.shutdown()

"""A web application for test_servers.py. It does not depend on Trousseau."""

import http.server
import json


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        """Runs the body as Python. Responds with its variable `result`, or with its error."""
        names = {}
        try:
            exec(self.rfile.read(int(self.headers["Content-Length"])), names)
        except Exception as error:
            names["result"] = f"failed: {error}"
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(names.get("result")).encode())


http.server.ThreadingHTTPServer(("127.0.0.1", 8000), Handler).serve_forever()

"""A metrics adapter on loopback. Its arguments are a directory and a port.

The external metric `queue` has the value in the file of that name, and requests for custom metrics
never end. It requires the front proxy's certificate, and gives metrics only to the autoscaler.
"""

import http.server
import json
import pathlib
import ssl
import sys
import threading
from typing import Any

DIRECTORY = pathlib.Path(sys.argv[1])
AUTOSCALER = "system:serviceaccount:kube-system:horizontal-pod-autoscaler"
QUEUE = "/apis/external.metrics.k8s.io/v1beta1/namespaces/default/queue?labelSelector=name%3Dorders"


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if "/namespaces/" not in self.path:
            self.reply(200, {"kind": "APIResourceList", "resources": []})
        elif self.headers["X-Remote-User"] != AUTOSCALER:
            self.reply(403, {"kind": "Status", "message": "not the autoscaler"})
        elif self.path.startswith("/apis/custom.metrics.k8s.io/"):
            threading.Event().wait()
        elif self.path == QUEUE:
            item = {"metricName": "queue", "value": (DIRECTORY / "queue").read_text()}
            self.reply(200, {"kind": "ExternalMetricValueList", "items": [item]})
        else:
            self.reply(404, {"kind": "Status", "message": f"no metric at {self.path}"})

    def reply(self, code: int, body: dict[str, Any]) -> None:
        text = json.dumps(body).encode()
        self.send_response(code)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    def log_message(self, format: str, *args: Any) -> None:
        """Keeps the test's output quiet."""


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(DIRECTORY / "adapter.crt", DIRECTORY / "adapter.key")
context.load_verify_locations(DIRECTORY / "front-proxy.crt")
context.verify_mode = ssl.CERT_REQUIRED
server = http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Handler)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()

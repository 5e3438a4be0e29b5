"""An HTTPS server that is both a mutating webhook and an aggregated API server.

The webhook labels each pod, and denies those with the label `forbidden`. A GET returns the caller's
identity. Client certificates are verified against the front proxy's CA.
"""

import base64
import http.server
import json
import ssl
from typing import Any


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        patch = [{"op": "add", "path": "/metadata/labels/reviewed", "value": "yes"}]
        review["response"] = {
            "uid": request["uid"],
            "allowed": "forbidden" not in request["object"]["metadata"]["labels"],
            "status": {"message": "the label is forbidden"},
            "patchType": "JSONPatch",
            "patch": base64.b64encode(json.dumps(patch).encode()).decode(),
        }
        self.reply(review)

    def do_GET(self) -> None:
        subject = (self.connection.getpeercert() or {}).get("subject")
        self.reply({
            "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": "example.com/v1",
            "resources": [{"name": "things", "kind": "Thing", "namespaced": False, "verbs": ["get"]}],
            "path": self.path, "client": subject, "groups": self.headers.get_all("X-Remote-Group"),
        })

    def reply(self, body: dict[str, Any]) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("/app/cert.pem", "/app/key.pem")
context.load_verify_locations("/authentication/requestheader-client-ca-file")
context.verify_mode = ssl.CERT_OPTIONAL
server = http.server.ThreadingHTTPServer(("", 8443), Handler)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()

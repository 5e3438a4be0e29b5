#!/usr/bin/env python3
"""Serves the repositories in the working directory over HTTPS with `git http-backend`, to clients with the token."""

import base64
import os
import ssl
import subprocess
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        request = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with open("token", "rb") as token:
            expected = "Basic " + base64.b64encode(b"git:" + token.read().strip()).decode()
        if self.headers.get("Authorization") != expected:
            return self.respond(401, [("WWW-Authenticate", "Basic")], b"")
        path, _, query = self.path.partition("?")
        for name, host in [("/renamed", "10.99.0.254"), ("/moved", "127.0.0.1")]:
            if path.startswith(name):
                return self.respond(301, [("Location", f"https://{host}:9443/shop.git/info/refs?{query}")], b"")
        environment = os.environ | {
            "GIT_PROJECT_ROOT": os.getcwd(),
            "GIT_HTTP_EXPORT_ALL": "1",
            "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
            "REQUEST_METHOD": self.command,
            "PATH_INFO": path,
            "QUERY_STRING": query,
            "CONTENT_TYPE": self.headers.get("Content-Type", ""),
            "HTTP_CONTENT_ENCODING": self.headers.get("Content-Encoding", ""),
        }
        output = subprocess.run(["git", "http-backend"], input=request, env=environment, stdout=subprocess.PIPE).stdout
        head, _, body = output.partition(b"\r\n\r\n")
        headers = dict(line.split(": ", 1) for line in head.decode().splitlines())
        self.respond(int(headers.pop("Status", "200").split()[0]), headers.items(), body)

    def do_POST(self):
        if self.path != "/alerts":
            return self.do_GET()
        with open("alerts", "ab") as alerts:
            alerts.write(self.rfile.read(int(self.headers["Content-Length"])) + b"\n")
        self.respond(200, [], b"")

    def respond(self, status, headers, body):
        self.send_response(status)
        for name, value in [*headers, ("Content-Length", len(body))]:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)


server = ThreadingHTTPServer(("0.0.0.0", 9443), Handler)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("server.pem", "server.key")
server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()

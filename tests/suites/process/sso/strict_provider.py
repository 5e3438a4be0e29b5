"""An OpenID Connect provider with the habits that Glewlwyd lacks.

It requires PKCE, issues an ID token on refresh, and accepts each refresh token once. It approves a
login at once, unless the file `deny` exists. It prints its issuer, and then each grant.

If the file `outside` exists at its start, it demands a client secret, calls itself `id.test`, and acts
as the proxy that leads there.

Its tokens have the shape of Keycloak's. It saves the last ones in files that are named after their type.
"""

import base64
import hashlib
import http.server
import json
import pathlib
import secrets
import ssl
import subprocess
import time
import urllib.parse
from typing import Any

Document = dict[str, Any]


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def openssl(arguments: str) -> bytes:
    return subprocess.run(["openssl", *arguments.split()], check=True, stdout=subprocess.PIPE).stdout


def sign(claims: Document) -> str:
    message = ".".join(encode(json.dumps(part).encode()) for part in [{"alg": "EdDSA", "typ": "JWT"}, claims])
    pathlib.Path("message").write_text(message)
    return f"{message}.{encode(openssl('pkeyutl -sign -rawin -inkey sign.key -in message'))}"


class Handler(http.server.BaseHTTPRequestHandler):
    challenge = ""
    refresh_token = ""

    def do_CONNECT(self) -> None:
        self.send_response(200 if self.path == "id.test:443" else 403)
        self.end_headers()
        with context.wrap_socket(self.connection, server_side=True) as tunnel:
            Handler(tunnel, self.client_address, self.server)

    def do_GET(self) -> None:
        if self.path == "/keys":
            public = openssl("pkey -in sign.key -pubout -outform DER")[-32:]
            return self.reply({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": encode(public)}]})
        self.reply({
            "issuer": issuer,
            "jwks_uri": f"{issuer}/keys",
            "device_authorization_endpoint": f"{issuer}/device",
            "token_endpoint": f"{issuer}/token",
            "revocation_endpoint": f"{issuer}/revoke",
            "code_challenge_methods_supported": ["S256"],
        })

    def do_POST(self) -> None:
        form = dict(urllib.parse.parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        if is_outside and form.get("client_secret") != "s3cret":
            self.reply({"error": "invalid_client"})
        elif self.path == "/device":
            Handler.challenge = form["code_challenge"]
            # The code tries to clear the terminal.
            code = {"device_code": "device", "user_code": "AB\x1b[2JCD"}
            self.reply({**code, "verification_uri": issuer, "expires_in": 600, "interval": 1})
        elif self.path == "/revoke":
            print("revoked" if form["token"] == Handler.refresh_token else "unknown token", flush=True)
            self.reply({})
        elif form["grant_type"] == "refresh_token":
            self.grant("refresh", form["refresh_token"] == Handler.refresh_token)
        elif pathlib.Path("deny").exists():
            self.reply({"error": "access_denied"})
        else:
            self.grant("login", encode(hashlib.sha256(form["code_verifier"].encode()).digest()) == Handler.challenge)

    def grant(self, kind: str, is_valid: bool) -> None:
        print(kind if is_valid else f"invalid {kind}", flush=True)
        # An invalid grant ends the session, because the token may have been stolen.
        Handler.refresh_token = secrets.token_hex()
        if not is_valid:
            return self.reply({"error": "invalid_grant"})
        now = int(time.time())
        user = {"email": "bob@example.test", "email_verified": True, "groups": "developers"}
        client = {"aud": ["other", "quorate"], "azp": "quorate"}
        claims = {"iss": issuer, "sub": "f3a1c9", "iat": now, "exp": now + 3600, **client, **user}
        tokens = {
            "id_token": sign({**claims, "typ": "ID"}),
            "access_token": sign({**claims, "typ": "Bearer", "scope": "openid email"}),
        }
        for name, token in tokens.items():
            pathlib.Path(name).write_text(token)
        self.reply({**tokens, "token_type": "Bearer", "expires_in": 3600, "refresh_token": Handler.refresh_token})

    def reply(self, document: Document) -> None:
        body = json.dumps(document).encode()
        self.send_response(400 if "error" in document else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


openssl("genpkey -algorithm ED25519 -out sign.key")
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("tls.crt", "tls.key")
server = http.server.HTTPServer(("127.0.0.1", 0), Handler)
is_outside = pathlib.Path("outside").exists()
if is_outside:
    issuer = "https://id.test"
    print("proxy", f"127.0.0.1:{server.server_port}", flush=True)
else:
    server.socket = context.wrap_socket(server.socket, server_side=True)
    issuer = f"https://127.0.0.1:{server.server_port}"
print("issuer", issuer, flush=True)
server.serve_forever()

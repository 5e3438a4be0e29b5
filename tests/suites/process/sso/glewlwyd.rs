//! Glewlwyd, a real OpenID Connect provider, on loopback with SQLite. It has one public client and
//! one user.

use std::{fs, net::TcpListener, path::Path, process::Command};

use quorate_tests::{
    e2e::{
        output::CommandOutput,
        wait::{ensure, wait_for},
    },
    loopback::WAIT_TIMEOUT,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{CLIENT_ID, background::Background, curl::Curl, generate_certificate, openssl};

/// Creates the tables, and the user `admin` with the password `password`.
const SCHEMA: &str = "/usr/share/dbconfig-common/data/glewlwyd/install/sqlite3";

pub(super) struct Glewlwyd {
    server: Option<Background>,
    directory: TempDir,
    port: u16,
    /// Its self-signed certificate in PEM.
    pub(super) ca: String,
}

impl Glewlwyd {
    /// Starts a provider that signs with RS256.
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    pub(super) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let ca = generate_certificate(directory.path());
        let schema = fs::read(SCHEMA).unwrap_or_else(|error| panic!("{SCHEMA}: {error}; run tools/install test"));
        let mut sqlite = Command::new("sqlite3");
        let _ = CommandOutput::capture(sqlite.arg(directory.path().join("provider.db")), &schema).expect_success();
        fs::write(directory.path().join("provider.conf"), configuration(directory.path(), port)).unwrap();
        let mut provider = Self { server: None, directory, port, ca };
        provider.start();
        provider.configure();
        provider
    }

    pub(super) fn issuer(&self) -> String {
        format!("https://127.0.0.1:{}/api/oidc", self.port)
    }

    /// Starts the server, with the data that it had before.
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    pub(super) fn start(&mut self) {
        let file = self.directory.path().join("provider.conf");
        let server = Background::start(Command::new("glewlwyd").arg(format!("--config-file={}", file.display())));
        let client = Curl::new(&format!("https://127.0.0.1:{}", self.port));
        wait_for("glewlwyd to respond", WAIT_TIMEOUT, || {
            ensure(client.send("GET", "/config", &Value::Null).status == 200, server.output().to_string())
        });
        self.server = Some(server);
    }

    pub(super) fn kill(&mut self) {
        drop(self.server.take());
    }

    /// Confirms a device's code as `ada@example.test`.
    pub(super) fn approve(&self, user_code: &str) {
        let ada = self.sign_in("ada");
        ada.call("PUT", &format!("auth/grant/{CLIENT_ID}"), &json!({"scope": "openid"}));
        let reply = ada.send("GET", &format!("oidc/device?code={user_code}&g_continue"), &Value::Null);
        assert!(reply.location.contains("prompt=deviceComplete"), "{reply:?}");
    }

    /// Logs in as `ada@example.test` with the query of an authorization request. Returns the redirect.
    pub(super) fn authorize(&self, query: &str) -> String {
        let ada = self.sign_in("ada");
        ada.call("PUT", &format!("auth/grant/{CLIENT_ID}"), &json!({"scope": "openid"}));
        ada.send("GET", &format!("oidc/auth?{query}&g_continue"), &Value::Null).location
    }

    /// Replaces the signing key with one for ES256. The old key is withdrawn at once.
    pub(super) fn rotate_key(&self) {
        let admin = self.sign_in("admin");
        admin.call("PUT", "mod/plugin/oidc", &self.plugin("ecdsa", "EC -pkeyopt ec_paramgen_curve:P-256"));
        admin.call("PUT", "mod/plugin/oidc/reset", &Value::Null);
    }

    fn sign_in(&self, username: &str) -> Curl {
        let client = Curl::new(&format!("https://127.0.0.1:{}/api/", self.port));
        client.call("POST", "auth/", &json!({"username": username, "password": "password"}));
        client
    }

    fn configure(&self) {
        let admin = self.sign_in("admin");
        let format = json!({"groups": {"multiple": true, "read": true, "write": true}});
        let users = json!({
            "module": "database", "name": "database", "display_name": "Users", "order_rank": 0, "readonly": false,
            "parameters": {"use-glewlwyd-connection": true, "data-format": format},
        });
        admin.call("PUT", "mod/user/database", &users);
        admin.call("PUT", "mod/user/database/reset", &Value::Null);
        admin.call("POST", "mod/plugin/", &self.plugin("rsa", "RSA"));
        let client = json!({
            "client_id": CLIENT_ID, "name": "Quorate", "confidential": false, "enabled": true, "scope": [],
            "authorization_type": ["device_authorization", "refresh_token", "code"],
            "redirect_uri": ["http://localhost:8000", "http://localhost:18000"],
        });
        admin.call("POST", "client/", &client);
        let ada = json!({
            "username": "ada", "password": "password", "email": "ada@example.test", "enabled": true,
            "scope": ["openid", "g_profile"], "groups": ["developers", "system:masters"],
        });
        admin.call("POST", "user/", &ada);
    }

    /// Returns the settings of the OpenID Connect plugin, with a new signing key.
    fn plugin(&self, key_type: &str, algorithm: &str) -> Value {
        let directory = self.directory.path();
        openssl(directory, &format!("genpkey -out sign.key -algorithm {algorithm}"));
        openssl(directory, "pkey -in sign.key -pubout -out sign.pub");
        let read = |name: &str| fs::read_to_string(directory.join(name)).unwrap();
        let groups = json!({"name": "groups", "user-property": "groups", "type": "string", "mandatory": true});
        let parameters = json!({
            "iss": self.issuer(),
            "jwt-type": key_type,
            "jwt-key-size": "256",
            "key": read("sign.key"),
            "cert": read("sign.pub"),
            "jwks-show": true,
            "access-token-duration": 3600,
            "refresh-token-duration": 86_400,
            "code-duration": 600,
            "allow-non-oidc": true,
            "auth-type-code-enabled": true,
            "pkce-allowed": true,
            "auth-type-refresh-enabled": true,
            "auth-type-device-enabled": true,
            "device-authorization-expiration": 600,
            "device-authorization-interval": 1,
            "email-claim": "mandatory",
            "claims": [groups],
        });
        json!({"module": "oidc", "name": "oidc", "display_name": "oidc", "enabled": true, "parameters": parameters})
    }
}

fn configuration(directory: &Path, port: u16) -> String {
    let directory = directory.display();
    format!(
        r#"port={port}
bind_address="127.0.0.1"
external_url="https://127.0.0.1:{port}"
api_prefix="api"
log_mode="console"
log_level="INFO"
admin_scope="g_admin"
profile_scope="g_profile"
user_module_path="/usr/lib/glewlwyd/user"
client_module_path="/usr/lib/glewlwyd/client"
user_auth_scheme_module_path="/usr/lib/glewlwyd/scheme"
plugin_module_path="/usr/lib/glewlwyd/plugin"
use_secure_connection=true
secure_connection_key_file="{directory}/tls.key"
secure_connection_pem_file="{directory}/tls.crt"
hash_algorithm="SHA512"
database={{type="sqlite3"; path="{directory}/provider.db";}};
"#
    )
}

//! An ACME server (Pebble) that validates DNS-01 challenges against a name server (Knot), which
//! accepts signed updates of one zone.
//!
//! Invariant: both servers listen only on the given address, and neither outlives its test.

use std::{
    fs::{self, File},
    net::{IpAddr, SocketAddr},
    path::Path,
    process::Command,
};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    e2e::{
        output::CommandOutput,
        wait::{ensure, wait_for},
    },
    launch::free_ports,
    loopback::WAIT_TIMEOUT,
    stores::process::Process,
};

/// The secret of the TSIG key that may update the zone.
pub const TSIG_SECRET: &str = "cXVvcmF0ZS10ZXN0LXRzaWcta2V5LTAxMjM0NTY3ODk=";
/// The ID of the external account that Pebble knows.
pub const EXTERNAL_KEY_ID: &str = "shop";
/// The HMAC key of that account.
pub const EXTERNAL_HMAC_KEY: &str = "cXVvcmF0ZS10ZXN0LWVhYi1rZXktMDEyMzQ1Njc4OTA";

/// Pebble and Knot.
///
/// Apply [`Self::manifests`] before any Ingress, so that the default ACME server is never contacted.
/// In the zone, `_acme-challenge.a.delegated` is a CNAME for `challenges`.
pub struct AcmeServers {
    // Declared first, so that the servers are killed before their directory is removed.
    pebble: Option<Process>,
    _knot: Process,
    directory: TempDir,
    zone: String,
    dns_address: SocketAddr,
    acme_address: SocketAddr,
    management_address: SocketAddr,
}

impl AcmeServers {
    /// Starts both servers on free ports of `address`, for a zone such as `shop.test`.
    ///
    /// # Panics
    /// If one does not start.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    pub fn start(address: IpAddr, zone: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let [dns_address, acme_address, management_address] =
            free_ports().unwrap().map(|port| SocketAddr::new(address, port));
        let mut openssl = Command::new("openssl");
        openssl.args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pebble".split(' '));
        openssl.args(["-keyout", "pebble.key", "-out", "pebble.crt", "-addext"]);
        openssl.arg(format!("subjectAltName=IP:{address}")).current_dir(directory.path());
        let _ = CommandOutput::capture(&mut openssl, b"").expect_success();

        let mut servers = Self {
            pebble: None,
            _knot: start_knot(directory.path(), dns_address, zone),
            directory,
            zone: zone.to_owned(),
            dns_address,
            acme_address,
            management_address,
        };
        wait_for("Knot to load its zone", WAIT_TIMEOUT, || {
            ensure(servers.zone_contents().contains("SOA"), servers.read("knot.log"))
        });
        servers.restart_pebble(false);
        servers
    }

    /// Starts a new Pebble, which has another root certificate and knows no account.
    ///
    /// # Panics
    /// If it does not start.
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    pub fn restart_pebble(&mut self, requires_external_account: bool) {
        self.pebble = None;
        let config = json!({"pebble": {
            "listenAddress": self.acme_address.to_string(),
            "managementListenAddress": self.management_address.to_string(),
            "certificate": "pebble.crt", "privateKey": "pebble.key", "httpPort": 80, "tlsPort": 443,
            "externalAccountBindingRequired": requires_external_account,
            "externalAccountMACKeys": {EXTERNAL_KEY_ID: EXTERNAL_HMAC_KEY},
        }});
        fs::write(self.directory.path().join("pebble.json"), config.to_string()).unwrap();
        let mut pebble = Command::new("pebble");
        pebble.args(["-config", "pebble.json", "-dnsserver"]).arg(self.dns_address.to_string());
        // This only saves time. Like a real CA, Pebble rejects some nonces and reuses authorizations.
        pebble.env("PEBBLE_VA_NOSLEEP", "1");
        self.pebble = Some(start_logged(&mut pebble, self.directory.path(), "pebble.log"));
        wait_for("Pebble to start", WAIT_TIMEOUT, || {
            let responses = [self.fetch(self.acme_address, "dir"), self.fetch(self.management_address, "roots/0")];
            ensure(responses.iter().all(|response| response.code == Some(0)), self.pebble_log())
        });
    }

    /// Returns the address of the ACME API.
    #[must_use]
    pub const fn acme_address(&self) -> SocketAddr {
        self.acme_address
    }

    /// Returns the root of the issued certificates, in PEM.
    ///
    /// # Panics
    /// If Pebble does not respond.
    #[must_use]
    pub fn root_certificate(&self) -> String {
        self.fetch(self.management_address, "roots/0").expect_success()
    }

    /// Returns [`Self::dns_secret`] and [`Self::config_map`] as one file. Every namespace may use the zone.
    #[must_use]
    pub fn manifests(&self) -> String {
        format!("---\n{}\n---\n{}\n", self.dns_secret(), self.config_map())
    }

    /// Returns the network settings that select these servers. A test can add to its `data`.
    #[must_use]
    pub fn config_map(&self) -> Value {
        json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": "quorate-network", "namespace": "kube-system"},
            "data": {
                "acme-directory": format!("https://{}/dir", self.acme_address),
                "acme-ca": self.read("pebble.crt"),
                "acme-dns-secret": "acme-dns",
            },
        })
    }

    /// Returns the Secret with the DNS-01 settings. A test can add to its `stringData`.
    #[must_use]
    pub fn dns_secret(&self) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "acme-dns", "namespace": "kube-system"},
            "stringData": {self.zone.as_str(): self.dns_entry()},
        })
    }

    /// Returns the entry of that Secret for the zone.
    #[must_use]
    pub fn dns_entry(&self) -> String {
        let server = self.dns_address;
        format!(
            "provider: rfc2136\nserver: {server}\ntsig-key-name: acme\ntsig-secret: {TSIG_SECRET}\n\
             namespaces: *\npropagation-seconds: 0\n"
        )
    }

    /// Returns the zone's records, one on each line.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    pub fn zone_contents(&self) -> String {
        let mut knotc = Command::new("knotc");
        knotc.arg("-s").arg(self.directory.path().join("knot.sock")).args(["zone-read", self.zone.as_str()]);
        CommandOutput::capture(&mut knotc, b"").stdout
    }

    /// Returns the log of the current Pebble.
    #[must_use]
    pub fn pebble_log(&self) -> String {
        self.read("pebble.log")
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.directory.path().join(name)).unwrap()
    }

    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    fn fetch(&self, address: SocketAddr, path: &str) -> CommandOutput {
        let mut curl = Command::new("curl");
        curl.args(["-fsS", "-m", "30", "--noproxy", "*", "--cacert", "pebble.crt"]);
        CommandOutput::capture(curl.arg(format!("https://{address}/{path}")).current_dir(self.directory.path()), b"")
    }
}

#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn start_knot(directory: &Path, address: SocketAddr, zone: &str) -> Process {
    let records = "@ 60 SOA ns admin 1 60 60 600 1\n@ 60 NS ns\n_acme-challenge.a.delegated 60 CNAME challenges\n";
    fs::write(directory.join("zone"), format!("{records}ns 60 A 127.0.0.1\n")).unwrap();
    let path = directory.display();
    let listen = format!("{}@{}", address.ip(), address.port());
    let config = format!(
        "\
server:
  rundir: {path}
  listen: {listen}
  udp-workers: 1
  tcp-workers: 1
  background-workers: 1
database:
  storage: {path}
key:
  - id: acme
    algorithm: hmac-sha256
    secret: {TSIG_SECRET}
acl:
  - id: acme
    key: acme
    action: update
zone:
  - domain: {zone}
    file: {path}/zone
    acl: acme
    zonefile-sync: -1
"
    );
    fs::write(directory.join("knot.conf"), config).unwrap();
    start_logged(Command::new("knotd").args(["-c", "knot.conf"]), directory, "knot.log")
}

fn start_logged(command: &mut Command, directory: &Path, log_name: &str) -> Process {
    let log = File::create(directory.join(log_name)).unwrap();
    Process::start(command.current_dir(directory).stdout(log.try_clone().unwrap()).stderr(log)).unwrap()
}

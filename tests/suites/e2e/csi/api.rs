//! A client of the Kubernetes API on curl. The oldest supported kubectl cannot patch a status.

use std::{fs, path::PathBuf, process::Command};

use data_encoding::BASE64;
use quorate_tests::e2e::{cluster::DevCluster, output::CommandOutput, wait::ensure};
use serde_json::Value;

pub(super) const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
pub(super) const VOLUMES: &str = "/api/v1/persistentvolumes";
pub(super) const ATTACHMENTS: &str = "/apis/storage.k8s.io/v1/volumeattachments";

/// The API of n1.
const SERVER: &str = "https://10.99.0.1:7443";

/// The options of curl for credentials, each with its key in a kubeconfig.
const CREDENTIALS: [(&str, &str); 3] =
    [("--cacert", "certificate-authority-data"), ("--cert", "client-certificate-data"), ("--key", "client-key-data")];

/// Every method fails with the output of curl, which includes the body of an error.
#[derive(Clone)]
pub(crate) struct Api {
    /// Has a file for each of [`CREDENTIALS`], named by its key.
    directory: PathBuf,
}

impl Api {
    pub(crate) fn new(cluster: &DevCluster) -> Self {
        let kubeconfig = cluster.run_ok("kubeconfig");
        for (_, key) in CREDENTIALS {
            let encoded = kubeconfig.lines().find_map(|line| line.trim().strip_prefix(key)?.strip_prefix(": "));
            let decoded = BASE64.decode(encoded.unwrap().as_bytes()).unwrap();
            fs::write(cluster.directory().join(key), decoded).unwrap();
        }
        Self { directory: cluster.directory().to_owned() }
    }

    pub(crate) fn get_text(&self, path: &str) -> Result<String, String> {
        self.request("GET", path, None)
    }

    pub(super) fn get(&self, path: &str) -> Result<Value, String> {
        Ok(serde_json::from_str(&self.get_text(path)?).unwrap())
    }

    pub(super) fn list(&self, path: &str) -> Result<Vec<Value>, String> {
        Ok(self.get(path)?["items"].as_array().cloned().unwrap_or_default())
    }

    pub(super) fn create(&self, path: &str, object: &Value) -> Result<(), String> {
        self.request("POST", path, Some(object)).map(drop)
    }

    /// Sends a JSON merge patch.
    pub(super) fn patch(&self, path: &str, patch: &Value) -> Result<(), String> {
        self.request("PATCH", path, Some(patch)).map(drop)
    }

    pub(super) fn delete(&self, path: &str) -> Result<(), String> {
        self.request("DELETE", path, None).map(drop)
    }

    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    fn request(&self, method: &str, path: &str, body: Option<&Value>) -> Result<String, String> {
        let mut curl = Command::new("curl");
        curl.args(["--request", method]).arg(format!("{SERVER}{path}"));
        curl.args(["--silent", "--show-error", "--fail-with-body", "--noproxy", "*", "--max-time", "10"]);
        for (option, key) in CREDENTIALS {
            curl.arg(option).arg(self.directory.join(key));
        }
        if let Some(body) = body {
            let format = if method == "PATCH" { "merge-patch+json" } else { "json" };
            curl.arg("--header").arg(format!("Content-Type: application/{format}"));
            curl.arg("--data-binary").arg(body.to_string());
        }
        let output = CommandOutput::capture(&mut curl, b"");
        ensure(output.code == Some(0), output.to_string()).map(|()| output.stdout)
    }
}

/// Returns the text of a field, which is empty if the field is missing.
pub(super) fn text(field: &Value) -> &str {
    field.as_str().unwrap_or_default()
}

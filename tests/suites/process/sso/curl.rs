//! An HTTP client with a cookie jar, which stands in for a browser.

use std::process::Command;

use quorate_tests::e2e::output::CommandOutput;
use serde_json::Value;
use tempfile::TempDir;

/// A client of one server on loopback. It accepts any certificate.
pub(super) struct Curl {
    directory: TempDir,
    /// The start of every URL.
    base: String,
    /// The headers of every request, as `Name: value`.
    pub(super) headers: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Reply {
    /// The status code, or 0 if the server did not respond.
    pub(super) status: u16,
    /// The target of a redirect.
    pub(super) location: String,
    pub(super) body: String,
}

impl Curl {
    pub(super) fn new(base: &str) -> Self {
        Self { directory: tempfile::tempdir().unwrap(), base: base.to_owned(), headers: Vec::new() }
    }

    /// Sends a request, which has no body if `body` is null.
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    pub(super) fn send(&self, method: &str, path: &str, body: &Value) -> Reply {
        let jar = self.directory.path().join("cookies");
        let mut command = Command::new("curl");
        command.args(["--silent", "--insecure", "--noproxy", "*", "--max-time", "60", "--request", method]);
        command.arg("--cookie").arg(&jar).arg("--cookie-jar").arg(&jar);
        command.args(["--write-out", "\n%{http_code} %{redirect_url}"]);
        for header in &self.headers {
            command.arg("--header").arg(header);
        }
        if !body.is_null() {
            command.args(["--header", "Content-Type: application/json", "--data-binary"]).arg(body.to_string());
        }
        let printed = CommandOutput::capture(command.arg(format!("{}{path}", self.base)), b"").stdout;
        let (body, summary) = printed.rsplit_once('\n').unwrap();
        let (status, location) = summary.split_once(' ').unwrap();
        Reply { status: status.parse().unwrap(), location: location.to_owned(), body: body.to_owned() }
    }

    /// Sends a request that must succeed. Returns the response, or null if that is not JSON.
    pub(super) fn call(&self, method: &str, path: &str, body: &Value) -> Value {
        let reply = self.send(method, path, body);
        assert!((200..300).contains(&reply.status), "{method} {path}: {reply:?}");
        serde_json::from_str(&reply.body).unwrap_or_default()
    }
}

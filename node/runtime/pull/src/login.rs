//! The logins that a node has for a registry or a mirror: a password file, or a program that speaks
//! the kubelet's credential provider protocol.
//!
//! Invariant: tenants read the errors, so none has the output of a program.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_image::registry_pattern;
use quorate_process::Program;
use quorate_proto::rpc::image::ImageName;
use serde::Deserialize;
use serde_json::json;

use crate::protocol::Login;

const PROVIDER_API_VERSION: &str = "credentialprovider.kubelet.k8s.io/v1";
/// The kubelet's timeout.
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(60);

/// Where a node's login comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LoginSource {
    File { username: String, password_file: PathBuf },
    Provider(Provider),
}

/// A credential provider.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Provider {
    pub(crate) program: PathBuf,
    #[serde(default)]
    args: Vec<String>,
    #[serde(default)]
    env: BTreeMap<String, String>,
}

/// A login of the node that is unavailable.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum LoginError {
    #[error("failed to read the password in {}", path.display())]
    Password { path: PathBuf, source: io::Error },
    #[error("the credential provider {} is not installed", .0.display())]
    ProviderMissing(PathBuf),
    #[error("the credential provider {} failed or timed out: run it on the node to see why", .0.display())]
    ProviderFailed(PathBuf),
    #[error("the output of {} is not a CredentialProviderResponse of {PROVIDER_API_VERSION}", .0.display())]
    ProviderOutput(PathBuf),
}

#[derive(Deserialize)]
struct ProviderResponse {
    kind: String,
    /// By a pattern of image names.
    auth: Option<BTreeMap<String, Login>>,
}

impl LoginSource {
    /// Checks what can be checked without running a program.
    pub(crate) fn check(&self) -> Result<(), LoginError> {
        match self {
            Self::File { password_file, .. } => read_password(password_file).map(drop),
            Self::Provider(provider) if provider.program.is_file() => Ok(()),
            Self::Provider(provider) => Err(LoginError::ProviderMissing(provider.program.clone())),
        }
    }

    /// Returns the logins for a repository of the server, in the order in which to try them.
    pub(crate) fn logins(&self, host: &str, repository: &str) -> Result<Vec<Login>, LoginError> {
        self.check()?;
        match self {
            Self::File { username, password_file } => {
                Ok(vec![Login { username: username.clone(), password: read_password(password_file)? }])
            }
            Self::Provider(provider) => provider.run(&format!("{host}/{repository}")),
        }
    }
}

fn read_password(path: &Path) -> Result<String, LoginError> {
    let bytes = fs::read(path).map_err(|source| LoginError::Password { path: path.to_owned(), source })?;
    Ok(crate::text::decode(&bytes).trim_end_matches('\n').to_owned())
}

impl Provider {
    fn run(&self, image: &str) -> Result<Vec<Login>, LoginError> {
        let request = json!({"apiVersion": PROVIDER_API_VERSION, "kind": "CredentialProviderRequest", "image": image});
        let program = Program::new(&self.program).args(&self.args).envs(&self.env).input(&request.to_string());
        let exit = program.timeout(PROVIDER_TIMEOUT).run_blocking();
        let exit = exit.map_err(|_| LoginError::ProviderFailed(self.program.clone()))?;
        select(&exit.stdout, image).ok_or_else(|| LoginError::ProviderOutput(self.program.clone()))
    }
}

/// Returns the logins in a response that match an image, the most specific first.
fn select(response: &str, image: &str) -> Option<Vec<Login>> {
    let response: ProviderResponse = serde_json::from_str(response).ok()?;
    if response.kind != "CredentialProviderResponse" {
        return None;
    }
    let image: ImageName = image.parse().ok()?;
    // A longer path sorts after its prefix, and a name after a wildcard.
    let entries = response.auth.into_iter().flatten().rev();
    let matching = entries
        .filter(|(pattern, _)| registry_pattern::match_len(pattern, image.registry(), image.repository()).is_some());
    Some(matching.map(|(_, login)| login).collect())
}

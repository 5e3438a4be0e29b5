//! The node's settings of registries: mirrors, logins, CA certificates and plain HTTP.

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read as _},
    ops::Range,
    path::{Path, PathBuf},
};

use quorate_fs::if_exists;
use quorate_proto::rpc::image::ImageName;
use serde::Deserialize;
use toml::Spanned;
use url::{Host, Url};

use crate::{
    excerpt::excerpt,
    login::{LoginError, LoginSource, Provider},
    text::decode,
    tls::{self, CertificateError},
};

/// The name of the settings file.
pub const REGISTRIES_FILE: &str = "registries.toml";
const MAX_FILE_BYTES: u64 = 1 << 20;
/// The table of the registry that serves names without a host.
const DEFAULT_REGISTRY_TABLE: &str = "default-registry";

/// Settings that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The file is unreadable.
    #[error("failed to read {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file is too large.
    #[error("{} exceeds the limit of {MAX_FILE_BYTES} bytes", .0.display())]
    TooLarge(PathBuf),
    /// The file has a mistake.
    #[error("{}:{line}: {message}", path.display())]
    Invalid {
        /// The file.
        path: PathBuf,
        /// The number of the line.
        line: usize,
        /// The mistake and its correction.
        message: String,
    },
    /// Certificates are missing or invalid.
    #[error(transparent)]
    Certificates(#[from] CertificateError),
    /// A password file or a credential provider is missing.
    #[error(transparent)]
    Login(#[from] LoginError),
}

/// How to connect to a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Https,
    /// HTTPS with any certificate.
    UnverifiedHttps,
    Http,
}

/// A server from which an image can be pulled: its registry or a mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// The host, with its port if it has one.
    pub(crate) host: String,
    /// The image's repository on this server.
    pub(crate) repository: String,
    pub(crate) transport: Transport,
    /// Whether to use plain HTTP if `transport` cannot connect.
    pub(crate) falls_back_to_http: bool,
    pub(crate) ca_file: Option<PathBuf>,
    /// The node's own login for this server.
    pub(crate) login: Option<LoginSource>,
    pub(crate) is_mirror: bool,
    /// Whether the server is exempt from the address policy, because an administrator has chosen it.
    pub(crate) is_unrestricted: bool,
}

/// One table of the file.
#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields, expecting = "a table such as [\"registry.example.com\"]")]
struct Table {
    /// Servers that the node tries, in this order, before the registry itself.
    /// Manual: settings/registries
    mirrors: Vec<Spanned<String>>,
    /// A file with CA certificates in PEM format, which the node trusts in addition to the machine's root certificates.
    /// The file can also hold the registry's own certificate.
    /// Manual: settings/registries
    ca_file: Option<PathBuf>,
    /// Use unencrypted HTTP, which has the same risks as `skip_verify`.
    /// Manual: settings/registries
    plain_http: bool,
    /// Use HTTPS, but accept any certificate. Anyone on the network path to the registry can then read passwords and
    /// replace images.
    /// Manual: settings/registries
    skip_verify: bool,
    /// The user name of a login that the node tries after the pod's own pull secrets. **Every pod on the node can then
    /// use the images that this login can read.**
    /// Manual: settings/registries
    username: Option<String>,
    /// The file with the password for `username`.
    /// Manual: settings/registries
    password_file: Option<PathBuf>,
    /// A kubelet credential provider (API `v1`) that supplies a login, with the same effect on every pod as `username`.
    /// Give its `program`, and optionally `args` and `env`. The node runs the program for each pull that needs a login,
    /// for at most {PROVIDER_TIMEOUT}.
    /// Manual: settings/registries
    credential_provider: Option<Provider>,
    /// Lift the [restrictions on what a registry can reach](images.md#what-a-registry-can-reach). The registry can then
    /// send the node to any address, and obtain a token from any server. Never set this key for a registry that a
    /// tenant controls.
    /// Manual: settings/registries
    unrestricted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Registry {
    mirrors: Vec<Mirror>,
    ca_file: Option<PathBuf>,
    login: Option<LoginSource>,
    /// `None` if the table does not choose one.
    transport: Option<Transport>,
    is_unrestricted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Mirror {
    host: String,
    /// What precedes the repository. It is empty, or ends with a slash.
    prefix: String,
    is_plain_http: bool,
}

/// A mistake, with its place in the text.
struct Mistake {
    span: Range<usize>,
    message: String,
}

/// The parsed file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Settings {
    /// By [`lookup_key`].
    registries: BTreeMap<String, Registry>,
}

/// Checks the settings file at `path`, which may be missing, and the files that pulls need. Blocks.
///
/// # Errors
/// Fails with the first problem.
pub fn check_settings(path: &Path) -> Result<(), SettingsError> {
    for registry in Settings::load(path)?.registries.values() {
        if let Some(ca_file) = &registry.ca_file {
            tls::read_file(ca_file)?;
        }
        if let Some(login) = &registry.login {
            login.check()?;
        }
    }
    Ok(tls::check_roots()?)
}

impl Settings {
    /// Reads the file. Without one, there are no settings.
    pub(crate) fn load(path: &Path) -> Result<Self, SettingsError> {
        let mut bytes = Vec::new();
        let read = File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes));
        if_exists(read).map_err(|source| SettingsError::Read { path: path.to_owned(), source })?;
        if bytes.len() as u64 > MAX_FILE_BYTES {
            return Err(SettingsError::TooLarge(path.to_owned()));
        }
        Self::parse(path, &bytes)
    }

    /// Parses the content of the file at `path`, to whose directory its paths are relative.
    pub(crate) fn parse(path: &Path, bytes: &[u8]) -> Result<Self, SettingsError> {
        let text = decode(bytes);
        let directory = path.parent().unwrap_or(path);
        let registries = parse_tables(&text, directory).map_err(|mistake| {
            let line = 1 + text.bytes().take(mistake.span.start).filter(|byte| *byte == b'\n').count();
            SettingsError::Invalid { path: path.to_owned(), line, message: mistake.message }
        })?;
        Ok(Self { registries })
    }

    /// Returns the mirrors of an image's registry, in order.
    pub(crate) fn mirrors(&self, image: &ImageName) -> Vec<Endpoint> {
        let mirrors = self.registries.get(&lookup_key(image.registry())).map(|registry| &registry.mirrors);
        let endpoint = |mirror: &Mirror| {
            let repository = format!("{}{}", mirror.prefix, image.repository());
            let endpoint =
                Endpoint { is_mirror: true, is_unrestricted: true, ..self.endpoint(&mirror.host, repository) };
            if mirror.is_plain_http { Endpoint { transport: Transport::Http, ..endpoint } } else { endpoint }
        };
        mirrors.into_iter().flatten().map(endpoint).collect()
    }

    /// Returns an image's own registry.
    pub(crate) fn origin(&self, image: &ImageName) -> Endpoint {
        self.endpoint(image.registry(), image.repository().to_owned())
    }

    fn endpoint(&self, host: &str, repository: String) -> Endpoint {
        let registry = self.registries.get(&lookup_key(host)).cloned().unwrap_or_default();
        // As the Docker Engine does, trust whatever listens on this machine, unless told otherwise.
        let is_trusted = registry.transport.is_none() && is_loopback(host);
        let usual = if is_trusted { Transport::UnverifiedHttps } else { Transport::Https };
        Endpoint {
            host: host.to_owned(),
            repository,
            transport: registry.transport.unwrap_or(usual),
            falls_back_to_http: is_trusted,
            ca_file: registry.ca_file,
            login: registry.login,
            is_mirror: false,
            is_unrestricted: registry.is_unrestricted,
        }
    }
}

fn parse_tables(text: &str, directory: &Path) -> Result<BTreeMap<String, Registry>, Mistake> {
    let syntax =
        |error: toml::de::Error| Mistake { span: error.span().unwrap_or_default(), message: excerpt(error.message()) };
    // Names first: without its quotes, a host is a nested table, whose keys would be reported as unknown.
    for name in toml::from_str::<BTreeMap<Spanned<String>, toml::Value>>(text).map_err(syntax)?.keys() {
        parse_name(name)?;
    }
    let mut registries = BTreeMap::new();
    for (name, table) in toml::from_str::<BTreeMap<Spanned<String>, Table>>(text).map_err(syntax)? {
        let mistake = |message: &str| Mistake { span: name.span(), message: message.to_owned() };
        let transport = match (table.ca_file.is_some(), table.skip_verify, table.plain_http) {
            (false, false, false) => None,
            (true, false, false) => Some(Transport::Https),
            (false, true, false) => Some(Transport::UnverifiedHttps),
            (false, false, true) => Some(Transport::Http),
            _ => return Err(mistake("set only one of `ca_file`, `skip_verify` and `plain_http` for a registry")),
        };
        let mirrors = table.mirrors.iter().map(parse_mirror).collect::<Result<_, _>>()?;
        let ca_file = table.ca_file.map(|path| directory.join(path));
        let login = match (table.username, table.password_file, table.credential_provider) {
            (None, None, None) => None,
            (Some(username), Some(file), None) => {
                Some(LoginSource::File { username, password_file: directory.join(file) })
            }
            (None, None, Some(mut provider)) => {
                provider.program = directory.join(&provider.program);
                Some(LoginSource::Provider(provider))
            }
            _ => return Err(mistake("set either both `username` and `password_file`, or `credential_provider`")),
        };
        let registry = Registry { mirrors, ca_file, login, transport, is_unrestricted: table.unrestricted };
        if registries.insert(parse_name(&name)?, registry).is_some() {
            return Err(mistake("another table names the same registry: merge the two"));
        }
    }
    Ok(registries)
}

/// Returns the lookup key of a table.
fn parse_name(name: &Spanned<String>) -> Result<String, Mistake> {
    let host = name.get_ref().to_ascii_lowercase();
    // A host is whatever the name of an image can start with.
    let is_host = host.contains(['.', ':']) || host == "localhost";
    let example = match host.as_str() {
        DEFAULT_REGISTRY_TABLE => "image".to_owned(),
        _ if is_host && !host.contains(['/', '@']) => format!("{host}/image"),
        _ => String::new(),
    };
    let image = example.parse::<ImageName>().map_err(|_| Mistake {
        span: name.span(),
        message: format!(
            "{:?} is not a registry: start each table with a host in quotes, without a scheme or a path, \
             as in [\"registry.example.com:5000\"]",
            excerpt(name.get_ref())
        ),
    })?;
    Ok(lookup_key(image.registry()))
}

fn parse_mirror(text: &Spanned<String>) -> Result<Mirror, Mistake> {
    // The text is not repeated, because it may contain a password.
    let mistake = |problem: &str| Mistake {
        span: text.span(),
        message: format!("a mirror {problem}: write it as \"mirror.example.com:5000\", or with a scheme and a path"),
    };
    let given = text.get_ref().trim();
    let with_scheme = if given.contains("://") { given.to_owned() } else { format!("https://{given}") };
    let url = Url::parse(&with_scheme).map_err(|error| mistake(&format!("is invalid ({error})")))?;
    let (Some(host), "http" | "https") = (url.host_str(), url.scheme()) else {
        return Err(mistake("must use HTTPS or HTTP"));
    };
    if !url.username().is_empty() || url.password().is_some() {
        return Err(mistake(
            "cannot have a login, which belongs in a table of its own as `username` and `password_file`",
        ));
    }
    if url.query().is_some() || url.fragment().is_some() {
        return Err(mistake("cannot have a query or a fragment"));
    }
    let mut segments = url.path().split('/').filter(|segment| !segment.is_empty()).peekable();
    // Other runtimes take the address of the API.
    segments.next_if_eq(&"v2");
    Ok(Mirror {
        host: url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}")),
        prefix: segments.map(|segment| format!("{segment}/")).collect(),
        is_plain_http: url.scheme() == "http",
    })
}

/// Returns the same text for every spelling of a host.
fn lookup_key(host: &str) -> String {
    host.strip_suffix(":443").unwrap_or(host).to_ascii_lowercase()
}

/// Names are not resolved, because a name server could otherwise turn off TLS.
fn is_loopback(host: &str) -> bool {
    let Ok(url) = Url::parse(&format!("https://{host}")) else { return false };
    match url.host() {
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        Some(Host::Domain(name)) => name == "localhost",
        None => false,
    }
}

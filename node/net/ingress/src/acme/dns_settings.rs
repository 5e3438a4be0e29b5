//! The DNS-01 settings in the Secret that `acme-dns-secret` names.
//!
//! Each key of the Secret is a domain, and its value has lines of the form `name: value`. An invalid
//! entry affects only its own domain.
//!
//! Invariant: no error quotes a value, because errors reach the events of every namespace.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use data_encoding::BASE64;
use hickory_proto::rr::Name;
use quorate_objects::{
    kinds::SECRETS,
    object::Object,
    secret::secret_value,
    settings::{NAMESPACE, parse_once},
    snapshot::{Snapshot, covering_wildcard},
};
use quorate_routing::network_settings::NetworkSettings;
use thiserror::Error;
use url::Url;

use super::{
    cloudflare::{self, CloudflareAccount},
    tsig::TsigKey,
};

const DEFAULT_PROPAGATION_SECONDS: u64 = 20;
const MAX_PROPAGATION_SECONDS: u64 = 600;
const DNS_PORT: u16 = 53;

/// A fault of the DNS-01 settings.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum DnsSettingsError {
    /// The Secret does not exist.
    #[error("the Secret {NAMESPACE}/{0} does not exist; create it, or correct `acme-dns-secret`")]
    MissingSecret(String),
    /// The entry of a domain is invalid.
    #[error("the entry `{domain}` of the Secret {NAMESPACE}/{secret} is invalid")]
    InvalidEntry {
        /// The name of the Secret.
        secret: String,
        /// The entry's key.
        domain: String,
        /// The fault.
        source: EntryError,
    },
    /// The certificate of a wildcard would be valid for a domain whose entry does not list the namespace.
    #[error(
        "{0} covers a DNS-01 domain that does not list this namespace; list the hosts instead, or add the namespace \
         to that entry of the Secret that `acme-dns-secret` names"
    )]
    CoversOtherDomain(String),
}

/// A fault of one domain's entry.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum EntryError {
    /// The value has another encoding.
    #[error("it must be UTF-8 text")]
    Encoding,
    /// The line with this number has no colon.
    #[error("line {0} must have the form `name: value`")]
    Syntax(usize),
    /// The line with this number sets a name again.
    #[error("line {0} repeats a setting")]
    Repeated(usize),
    /// The line with this number has an unknown name.
    #[error("line {0} is not a setting of its provider")]
    Unknown(usize),
    /// A required setting is missing.
    #[error("`{0}` is missing")]
    Missing(&'static str),
    /// A setting does not have the described form.
    #[error("`{0}` must be {1}")]
    Invalid(&'static str, &'static str),
}

/// The service that publishes a domain's TXT records.
#[derive(Clone)]
pub(super) enum Provider {
    Rfc2136(Box<DynamicZone>),
    AcmeDns(AcmeDnsAccount),
    Cloudflare(CloudflareAccount),
}

/// A zone that accepts dynamic updates.
#[derive(Clone)]
pub(super) struct DynamicZone {
    /// The host and port of the primary name server.
    pub server: String,
    pub zone: Name,
    pub key: TsigKey,
}

/// An account at an acme-dns server.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct AcmeDnsAccount {
    /// The URL of the API, without a trailing slash.
    pub url: String,
    pub username: String,
    pub password: String,
    pub subdomain: String,
}

/// How the hosts in one domain are validated.
#[derive(Clone)]
pub struct DnsDomain {
    pub(super) provider: Provider,
    /// The target of the CNAME records at `_acme-challenge`.
    pub(super) alias: Option<Name>,
    /// The hosts and ports of the name servers that must have a record before its validation.
    pub(super) check_servers: Vec<String>,
    pub(super) propagation_delay: Duration,
    namespaces: Vec<String>,
}

/// The DNS-01 settings of all domains.
#[derive(Default)]
pub struct DnsSettings {
    /// The name of the Secret, if it is configured but does not exist.
    missing_secret: Option<String>,
    domains: BTreeMap<String, Result<DnsDomain, DnsSettingsError>>,
}

impl DnsSettings {
    /// Reads the settings, which are empty without `acme-dns-secret`.
    #[must_use]
    pub fn read(snapshot: &Snapshot) -> Arc<Self> {
        let Some(name) = NetworkSettings::read(snapshot).acme_dns_secret.clone() else { return Arc::default() };
        match snapshot.find(&SECRETS, Some(NAMESPACE), &name) {
            Some(stored) => parse_once(&stored.object, Self::parse),
            None => Arc::new(Self { missing_secret: Some(name), domains: BTreeMap::new() }),
        }
    }

    fn parse(secret: &Object) -> Self {
        let mut settings = Self::default();
        for key in secret.strings(&["data"]).into_keys() {
            let domain = key.trim_end_matches('.').to_ascii_lowercase();
            let parsed = DnsDomain::parse(&domain, &secret_value(secret, key).unwrap_or_default());
            let invalid = |source| DnsSettingsError::InvalidEntry {
                secret: secret.name().to_owned(),
                domain: key.to_owned(),
                source,
            };
            settings.domains.insert(domain, parsed.map_err(invalid));
        }
        settings
    }

    /// Returns the settings of the longest domain that contains `host`, if `namespace` may use them.
    ///
    /// # Errors
    /// Fails if that domain's entry is invalid, the Secret is missing, or `host` is a wildcard that
    /// covers a domain which `namespace` may not use.
    pub fn select(&self, namespace: &str, host: &str) -> Result<Option<&DnsDomain>, DnsSettingsError> {
        if let Some(name) = &self.missing_secret {
            return Err(DnsSettingsError::MissingSecret(name.clone()));
        }
        let mut suffixes = std::iter::successors(Some(host), |&name| name.split_once('.').map(|(_, parent)| parent));
        let Some(entry) = suffixes.find_map(|suffix| self.domains.get(suffix)) else { return Ok(None) };
        let domain = entry.as_ref().map_err(DnsSettingsError::clone)?;
        if !domain.lists(namespace) {
            return Ok(None);
        }
        for (name, entry) in &self.domains {
            let is_covered = host.starts_with('*') && covering_wildcard(name).as_deref() == Some(host);
            if is_covered && !entry.as_ref().map_err(DnsSettingsError::clone)?.lists(namespace) {
                return Err(DnsSettingsError::CoversOtherDomain(host.to_owned()));
            }
        }
        Ok(Some(domain))
    }

    /// Returns the first fault, whether or not a certificate depends on it.
    #[must_use]
    pub fn first_error(&self) -> Option<DnsSettingsError> {
        let missing = self.missing_secret.clone().map(DnsSettingsError::MissingSecret);
        missing.or_else(|| self.domains.values().find_map(|entry| entry.as_ref().err().cloned()))
    }
}

impl DnsDomain {
    fn lists(&self, namespace: &str) -> bool {
        self.namespaces.iter().any(|allowed| allowed == "*" || allowed == namespace)
    }

    pub(super) fn parse(domain: &str, value: &[u8]) -> Result<Self, EntryError> {
        let mut lines = Lines::parse(std::str::from_utf8(value).or(Err(EntryError::Encoding))?)?;
        // The name to which the CNAME record `_acme-challenge.HOST` points, if you use one.
        // Manual: settings/dns-01; provider: All; default: None
        let alias = lines.optional("alias").map(|alias| dns_name("alias", alias)).transpose()?;
        // `cloudflare`, `rfc2136` or `acme-dns`.
        // Manual: settings/dns-01; provider: All; default: Required
        let provider = match lines.required("provider")? {
            "rfc2136" => Provider::Rfc2136(Box::new(dynamic_zone(&mut lines, domain, alias.as_ref())?)),
            "acme-dns" => Provider::AcmeDns(acme_dns_account(&mut lines)?),
            "cloudflare" => Provider::Cloudflare(CloudflareAccount {
                // The URL of the API.
                // Manual: settings/dns-01; provider: `cloudflare`; default: That of Cloudflare
                url: api_url(lines.optional("url").unwrap_or(cloudflare::DEFAULT_URL))?,
                // A token with the permissions Zone:Read and DNS:Edit for the zone.
                // Manual: settings/dns-01; provider: `cloudflare`; default: Required
                token: lines.required("api-token")?.to_owned(),
            }),
            _ => return Err(EntryError::Invalid("provider", "`rfc2136`, `acme-dns` or `cloudflare`")),
        };
        let mut check_servers = Vec::new();
        // Name servers that must serve the TXT record before the validation starts. The cluster waits up to
        // {dns::CHECK_TIMEOUT} for them.
        // Manual: settings/dns-01; provider: All; default: `server` for `rfc2136`
        for server in list(lines.optional("check-servers").unwrap_or_default()) {
            check_servers.push(server_address("check-servers", server)?);
        }
        // The number of seconds, up to {MAX_PROPAGATION_SECONDS}, that the cluster then also waits before the
        // validation.
        // Manual: settings/dns-01; provider: All; default: {DEFAULT_PROPAGATION_SECONDS:code}
        let seconds = lines.optional("propagation-seconds").map_or(Ok(DEFAULT_PROPAGATION_SECONDS), str::parse::<u64>);
        let seconds = seconds.ok().filter(|seconds| *seconds <= MAX_PROPAGATION_SECONDS);
        let seconds = seconds.ok_or(EntryError::Invalid("propagation-seconds", "a number from 0 to 600"))?;
        // The namespaces that may use this entry, or `*` for all. Other namespaces use the HTTP-01 challenge instead.
        // Manual: settings/dns-01; provider: All; default: Required
        let namespaces = list(lines.required("namespaces")?).map(str::to_owned).collect();
        if let Some(number) = lines.0.values().map(|line| line.number).min() {
            return Err(EntryError::Unknown(number));
        }
        Ok(Self { provider, alias, check_servers, propagation_delay: Duration::from_secs(seconds), namespaces })
    }
}

fn dynamic_zone(lines: &mut Lines<'_>, domain: &str, alias: Option<&Name>) -> Result<DynamicZone, EntryError> {
    // The primary name server, with an optional port. It must accept TCP.
    // Manual: settings/dns-01; provider: `rfc2136`; default: Required
    let server = server_address("server", lines.required("server")?)?;
    // The zone to update.
    // Manual: settings/dns-01; provider: `rfc2136`; default: The domain
    let zone = dns_name("zone", lines.optional("zone").unwrap_or(domain))?;
    if alias.is_some_and(|alias| !zone.zone_of(alias)) {
        return Err(EntryError::Invalid("zone", "the zone that contains `alias`"));
    }
    // The name of the TSIG key.
    // Manual: settings/dns-01; provider: `rfc2136`; default: Required
    let key_name = dns_name("tsig-key-name", lines.required("tsig-key-name")?)?;
    // The secret of the TSIG key, in base64.
    // Manual: settings/dns-01; provider: `rfc2136`; default: Required
    let secret = BASE64.decode(lines.required("tsig-secret")?.as_bytes());
    let secret = secret.or(Err(EntryError::Invalid("tsig-secret", "in base64")))?;
    // `hmac-sha256`, `hmac-sha384`, `hmac-sha512` or `hmac-sha1`.
    // Manual: settings/dns-01; provider: `rfc2136`; default: `hmac-sha256`
    let key = TsigKey::new(key_name, lines.optional("tsig-algorithm").unwrap_or("hmac-sha256"), &secret);
    let algorithms = "`hmac-sha256`, `hmac-sha384`, `hmac-sha512` or `hmac-sha1`";
    Ok(DynamicZone { server, zone, key: key.ok_or(EntryError::Invalid("tsig-algorithm", algorithms))? })
}

/// Returns the URL of a provider's API without a trailing slash.
fn api_url(text: &str) -> Result<String, EntryError> {
    let is_usable = |url: &Url| matches!(url.scheme(), "http" | "https") && !url.authority().contains('@');
    let url = Url::parse(text).ok().filter(is_usable);
    let url = url.ok_or(EntryError::Invalid("url", "an HTTP or HTTPS URL without credentials"))?;
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

fn acme_dns_account(lines: &mut Lines<'_>) -> Result<AcmeDnsAccount, EntryError> {
    Ok(AcmeDnsAccount {
        // The URL of the API. The machine's root certificates must trust its certificate.
        // Manual: settings/dns-01; provider: `acme-dns`; default: Required
        url: api_url(lines.required("url")?)?,
        // The user name that acme-dns returned at registration.
        // Manual: settings/dns-01; provider: `acme-dns`; default: Required
        username: lines.required("username")?.to_owned(),
        // The password that acme-dns returned at registration.
        // Manual: settings/dns-01; provider: `acme-dns`; default: Required
        password: lines.required("password")?.to_owned(),
        // The subdomain that acme-dns returned at registration.
        // Manual: settings/dns-01; provider: `acme-dns`; default: Required
        subdomain: lines.required("subdomain")?.to_owned(),
    })
}

fn list(value: &str) -> impl Iterator<Item = &str> {
    value.split([',', ' ', '\t']).filter(|item| !item.is_empty())
}

fn dns_name(setting: &'static str, value: &str) -> Result<Name, EntryError> {
    let absolute = format!("{}.", value.trim_end_matches('.'));
    Name::from_ascii(absolute).or(Err(EntryError::Invalid(setting, "a DNS name")))
}

/// Returns a name server's host and port.
fn server_address(setting: &'static str, value: &str) -> Result<String, EntryError> {
    if let Ok(address) = value.parse::<IpAddr>() {
        return Ok(SocketAddr::new(address, DNS_PORT).to_string());
    }
    match value.rsplit_once(':') {
        None => Ok(format!("{value}:{DNS_PORT}")),
        Some((_, port)) if port.parse::<u16>().is_ok() => Ok(value.to_owned()),
        Some(_) => Err(EntryError::Invalid(setting, "a host with an optional port")),
    }
}

/// The lines of an entry that have not been read yet, by name.
struct Lines<'a>(BTreeMap<&'a str, Line<'a>>);

struct Line<'a> {
    number: usize,
    value: &'a str,
}

impl<'a> Lines<'a> {
    fn parse(text: &'a str) -> Result<Self, EntryError> {
        let mut lines = BTreeMap::new();
        for (index, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
            let number = index + 1;
            // The lines look like YAML, so people add comments and quotes.
            let line = line.split_once(" #").map_or(line, |(before, _)| before).trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let (name, value) = line.split_once(':').ok_or(EntryError::Syntax(number))?;
            let value = value.trim().trim_matches(['"', '\'']);
            if lines.insert(name.trim(), Line { number, value }).is_some() {
                return Err(EntryError::Repeated(number));
            }
        }
        Ok(Self(lines))
    }

    fn optional(&mut self, name: &'static str) -> Option<&'a str> {
        self.0.remove(name).map(|line| line.value).filter(|value| !value.is_empty())
    }

    fn required(&mut self, name: &'static str) -> Result<&'a str, EntryError> {
        self.optional(name).ok_or(EntryError::Missing(name))
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    const ENTRY: &str = "provider: rfc2136\nserver: ns.test\ntsig-key-name: acme\ntsig-secret: c2VjcmV0\n\
        namespaces: shop, blog\n";

    fn fault(text: &str) -> Option<EntryError> {
        DnsDomain::parse("shop.test", text.as_bytes()).err()
    }

    #[test]
    fn entry_is_read_as_editors_save_it() {
        let saved = format!("\u{feff}# Knot\n{ENTRY}\n  check-servers: \"::1, ns2.test:5353\"  # secondaries\n");
        let domain = DnsDomain::parse("shop.test", saved.replace('\n', " \r\n").as_bytes()).unwrap();
        assert_eq!(domain.namespaces, ["shop", "blog"]);
        assert_eq!(domain.check_servers, ["[::1]:53", "ns2.test:5353"]);
        assert!(matches!(domain.provider, Provider::Rfc2136(zone) if zone.server == "ns.test:53"));
    }

    #[test]
    fn faults_name_the_line_or_the_setting() {
        assert_eq!(fault(&format!("{ENTRY}c2VjcmV0")), Some(EntryError::Syntax(6)));
        assert_eq!(fault(&format!("{ENTRY}server: other")), Some(EntryError::Repeated(6)));
        assert_eq!(fault(&format!("{ENTRY}password: secret")), Some(EntryError::Unknown(6)));
        assert_eq!(fault(&ENTRY.replace("shop, blog", "")), Some(EntryError::Missing("namespaces")));
        for (line, setting) in [
            ("tsig-algorithm: hmac-md5", "tsig-algorithm"),
            ("propagation-seconds: 601", "propagation-seconds"),
            ("alias: challenges.other.test", "zone"),
        ] {
            let found = fault(&format!("{ENTRY}{line}"));
            assert!(matches!(found, Some(EntryError::Invalid(name, _)) if name == setting), "{line}: {found:?}");
        }
        assert_eq!(DnsDomain::parse("shop.test", b"\xff\xfep\0").err(), Some(EntryError::Encoding));
    }

    #[test]
    fn longest_domain_decides_and_a_fault_stays_in_its_domain() {
        let broken = DnsSettingsError::InvalidEntry {
            secret: "dns".to_owned(),
            domain: "lab.shop.test".to_owned(),
            source: EntryError::Encoding,
        };
        let mut settings = DnsSettings::default();
        settings.domains.insert("shop.test".to_owned(), Ok(DnsDomain::parse("shop.test", ENTRY.as_bytes()).unwrap()));
        settings.domains.insert("lab.shop.test".to_owned(), Err(broken.clone()));
        let is_selected = |namespace: &str, host: &str| settings.select(namespace, host).map(|domain| domain.is_some());
        for host in ["shop.test", "*.eu.shop.test", "a.b.shop.test"] {
            assert_eq!(is_selected("blog", host), Ok(true), "{host}");
            assert_eq!(is_selected("other", host), Ok(false), "{host}");
        }
        assert_eq!(is_selected("shop", "workshop.test"), Ok(false));
        assert_eq!(is_selected("shop", "www.lab.shop.test"), Err(broken.clone()));
        assert_eq!(is_selected("shop", "*.shop.test"), Err(broken.clone()), "it is valid for lab.shop.test");
        assert_eq!(settings.first_error(), Some(broken));
    }

    #[test]
    fn wildcard_needs_the_consent_of_each_domain_that_it_covers() {
        let mut settings = DnsSettings::default();
        for (domain, namespaces) in [("shop.test", "shop, blog"), ("pay.shop.test", "shop"), ("a.b.shop.test", "lab")] {
            let entry = ENTRY.replace("shop, blog", namespaces);
            settings.domains.insert(domain.to_owned(), Ok(DnsDomain::parse(domain, entry.as_bytes()).unwrap()));
        }
        let is_selected = |namespace: &str| settings.select(namespace, "*.shop.test").map(|domain| domain.is_some());
        assert_eq!(is_selected("shop"), Ok(true));
        assert_eq!(is_selected("blog"), Err(DnsSettingsError::CoversOtherDomain("*.shop.test".to_owned())));
        assert_eq!(is_selected("lab"), Ok(false));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn error_never_quotes_a_value(name in "(zone|alias|check-servers|tsig-algorithm|x)?:?", value in "\\PC{0,20}") {
            let message = fault(&format!("{ENTRY}{name}{value}hunter2")).map(|error| error.to_string());
            prop_assert!(!message.unwrap_or_default().contains("hunter2"));
        }
    }
}

//! Cluster-wide network settings, which users keep in the ConfigMap `kube-system/quorate-network`.
//!
//! The API server rejects a ConfigMap with an invalid entry. If one is stored regardless, as by an
//! earlier release, that entry keeps its default.

use std::{
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
    sync::Arc,
};

use ipnet::IpNet;
use quorate_objects::{
    kinds::{CONFIGMAPS, SERVICES},
    object::Object,
    settings::{self, NAMESPACE, SettingError, domain, entries, invalid, lines, words},
    snapshot::Snapshot,
};
use quorate_proto::{address_scope::AddressScope, kv::key::Key};
use url::Url;

/// The name of the ConfigMap.
pub const NAME: &str = "quorate-network";

/// Let's Encrypt's production directory.
const DEFAULT_ACME_DIRECTORY: &str = "https://acme-v02.api.letsencrypt.org/directory";

const KEYS: &str = "address-pool, cluster-address, dns-hosts, dns-stub-domains, dns-over-quic-clients, \
    ingress-http-port, ingress-https-port, ingress-access-log, acme-directory, acme-email, acme-ca, \
    ingress-ports-service, ingress-trusted-proxies, ingress-proxy-protocol, ingress-default-certificate, \
    ingress-hsts-max-age, ingress-hsts-include-subdomains, ingress-hsts-preload, acme-proxy, acme-eab-secret, \
    acme-dns-secret, kubelet-port, ingress-upstream-keepalive-timeout";

/// The longest time for which the Ingress controller keeps an idle connection to a backend, and the default.
pub const MAX_KEEP_ALIVE_SECONDS: u8 = 60;

/// One year, in seconds.
const DEFAULT_HSTS_MAX_AGE: u32 = 31_536_000;

/// The parsed settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkSettings {
    /// Addresses, ranges and CIDRs for the [floating addresses](services.md#floating-addresses) of `LoadBalancer`
    /// Services.
    /// Manual: settings/addresses
    pub address_pool: Vec<RangeInclusive<IpAddr>>,
    /// One floating address for the API, for Ingresses and for the published ports of projects with a
    /// [standby](standby.md). `quorate address` sets it. The API's certificate includes it.
    /// Manual: settings/addresses
    pub cluster_address: Option<IpAddr>,
    /// [Static names](network.md#other-names), in the format of `/etc/hosts`.
    /// Manual: settings/addresses
    pub dns_hosts: Vec<(String, IpAddr)>,
    /// Domains that have their own name servers. Each line has one domain followed by its servers, such as
    /// `corp.example 192.168.1.53 192.168.1.54:5353`.
    /// Manual: settings/addresses
    pub dns_stub_domains: Vec<(String, Vec<SocketAddr>)>,
    /// The addresses and CIDRs of the clients that may use [DNS over QUIC](network.md#dns-over-quic), or `none`. These
    /// clients can also resolve external names through the node.
    /// Manual: settings/addresses; default: Private addresses
    ///
    /// `None` allows private addresses.
    pub dns_over_quic_clients: Option<Vec<IpNet>>,
    /// The port on which the Ingress proxy serves HTTP.
    /// Manual: settings/ingress
    pub ingress_http_port: u16,
    /// The port on which the Ingress proxy serves HTTPS. Redirects to HTTPS also use this port.
    /// Manual: settings/ingress
    pub ingress_https_port: u16,
    /// The `LoadBalancer` Service of [another ingress controller](ingress.md#another-ingress-controller), as
    /// `NAMESPACE/NAME`. That Service gets the HTTP and HTTPS ports instead of the built-in proxy.
    /// Manual: settings/ingress
    ///
    /// It gets them ahead of all other claims.
    pub ingress_ports_service: Option<Key>,
    /// Writes a line for each request to the daemon's log, with the client, method, host, path, status and request ID,
    /// and the time until the response header arrived.
    /// Manual: settings/ingress
    pub ingress_access_log: bool,
    /// The addresses and CIDRs of the load balancers whose [`X-Forwarded-*` headers](ingress.md#behind-a-load-balancer)
    /// the proxy trusts.
    /// Manual: settings/ingress
    pub ingress_trusted_proxies: Vec<IpNet>,
    /// The addresses and CIDRs of the load balancers that must start each connection with a [PROXY
    /// header](ingress.md#behind-a-load-balancer).
    /// Manual: settings/ingress
    ///
    /// The header is never read from other peers.
    pub ingress_proxy_protocol: Vec<IpNet>,
    /// The name of a TLS Secret in `kube-system`. The proxy presents its certificate for [hosts without a
    /// certificate](ingress.md#certificates), and to clients that send no host name (SNI).
    /// Manual: settings/ingress
    ///
    /// The pair is the namespace and the name.
    pub ingress_default_certificate: Option<(String, String)>,
    /// The value of the header `Strict-Transport-Security`.
    pub ingress_hsts: Option<String>,
    /// The number of seconds, at most {MAX_KEEP_ALIVE_SECONDS}, for which the proxy reuses an idle connection to a
    /// backend.
    /// Manual: settings/ingress; name: `ingress-upstream-keepalive-timeout`
    pub ingress_keep_alive_seconds: u8,
    /// The URL of the ACME server's directory.
    /// Manual: settings/acme; default: Let's Encrypt
    pub acme_directory: String,
    /// The contact address of the cluster's ACME account.
    /// Manual: settings/acme
    pub acme_email: Option<String>,
    /// The CA certificates, in PEM format, with which the cluster verifies the ACME server.
    /// Manual: settings/acme; default: The machine's trusted roots
    pub acme_ca: String,
    /// The proxy for ACME's HTTPS requests, as `http://HOST:PORT`.
    /// Manual: settings/acme; default: The daemon's `HTTPS_PROXY`
    pub acme_proxy: Option<String>,
    /// The name of a Secret with the keys `key-id` and `hmac-key`, for a server that requires external account binding.
    /// Manual: settings/acme
    pub acme_eab_secret: Option<String>,
    /// The name of a Secret with the [DNS-01 settings](#dns-01).
    /// Manual: settings/acme
    pub acme_dns_secret: Option<String>,
    /// The number of the TCP port on which each node serves the [kubelet API](metrics.md#kubelet-port). Monitoring
    /// tools assume `10250`.
    /// Manual: settings/addresses; default: Closed
    pub kubelet_port: Option<u16>,
}

/// The settings that make up the header `Strict-Transport-Security`.
struct Hsts {
    /// The lifetime of the [HSTS](ingress.md#hsts) policy in seconds. With `0`, the proxy sends no HSTS header.
    /// Manual: settings/ingress; name: `ingress-hsts-max-age`
    max_age: u32,
    /// Adds `includeSubDomains` to the HSTS policy.
    /// Manual: settings/ingress; name: `ingress-hsts-include-subdomains`
    include_subdomains: bool,
    /// Adds `preload` to the HSTS policy.
    /// Manual: settings/ingress; name: `ingress-hsts-preload`
    preload: bool,
}

impl Hsts {
    const DEFAULT: Self = Self { max_age: DEFAULT_HSTS_MAX_AGE, include_subdomains: false, preload: false };

    fn set(&mut self, key: &str, value: &str) -> Result<(), SettingError> {
        match key {
            "ingress-hsts-max-age" => {
                self.max_age = value.parse().map_err(|_| invalid("a number of seconds, or 0 for no header", value))?;
            }
            "ingress-hsts-include-subdomains" => self.include_subdomains = flag(value)?,
            "ingress-hsts-preload" => self.preload = flag(value)?,
            _ => return Err(SettingError::UnknownKey { topic: "network", keys: KEYS }),
        }
        Ok(())
    }

    fn header_value(&self) -> Option<String> {
        let subdomains = if self.include_subdomains { "; includeSubDomains" } else { "" };
        let preload = if self.preload { "; preload" } else { "" };
        (self.max_age > 0).then(|| format!("max-age={}{subdomains}{preload}", self.max_age))
    }
}

impl Default for NetworkSettings {
    fn default() -> Self {
        Self {
            address_pool: Vec::new(),
            cluster_address: None,
            dns_hosts: Vec::new(),
            dns_stub_domains: Vec::new(),
            dns_over_quic_clients: None,
            ingress_http_port: 80,
            ingress_https_port: 443,
            ingress_ports_service: None,
            ingress_access_log: false,
            ingress_trusted_proxies: Vec::new(),
            ingress_proxy_protocol: Vec::new(),
            ingress_default_certificate: None,
            ingress_hsts: Hsts::DEFAULT.header_value(),
            ingress_keep_alive_seconds: MAX_KEEP_ALIVE_SECONDS,
            acme_directory: DEFAULT_ACME_DIRECTORY.to_owned(),
            acme_email: None,
            acme_ca: String::new(),
            acme_proxy: None,
            acme_eab_secret: None,
            acme_dns_secret: None,
            kubelet_port: None,
        }
    }
}

impl NetworkSettings {
    /// Returns whether the site has chosen its ACME server, which may then also certify private names.
    #[must_use]
    pub fn has_own_acme(&self) -> bool {
        self.acme_directory != DEFAULT_ACME_DIRECTORY
    }

    /// Reads the cluster's settings.
    #[must_use]
    pub fn read(snapshot: &Snapshot) -> Arc<Self> {
        settings::read(snapshot, &CONFIGMAPS, NAME, |config_map| Self::parse(config_map).0)
    }

    /// Parses a ConfigMap. Also returns the keys of the invalid entries, each with its error.
    #[must_use]
    pub fn parse(config_map: &Object) -> (Self, Vec<(&str, SettingError)>) {
        let mut settings = Self::default();
        let mut hsts = Hsts::DEFAULT;
        let mut errors = Vec::new();
        for (key, value) in entries(config_map) {
            let result = value.and_then(|value| {
                if key.starts_with("ingress-hsts-") { hsts.set(key, value) } else { settings.set(key, value) }
            });
            errors.extend(result.err().map(|error| (key, error)));
        }
        settings.ingress_hsts = hsts.header_value();
        (settings, errors)
    }

    /// Returns the Ingress controller's ports for HTTP and HTTPS.
    #[must_use]
    pub const fn ingress_ports(&self) -> [u16; 2] {
        [self.ingress_http_port, self.ingress_https_port]
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), SettingError> {
        let optional = Some(value).filter(|value| !value.is_empty());
        match key {
            "address-pool" => self.address_pool = words(value).map(address_range).collect::<Result<_, _>>()?,
            "cluster-address" => self.cluster_address = optional.map(floating_address).transpose()?,
            "dns-hosts" => self.dns_hosts = lines(value).map(hosts_line).collect::<Result<Vec<_>, _>>()?.concat(),
            "dns-stub-domains" => self.dns_stub_domains = lines(value).map(stub_domain).collect::<Result<_, _>>()?,
            "dns-over-quic-clients" if value == "none" => self.dns_over_quic_clients = Some(Vec::new()),
            "dns-over-quic-clients" => {
                self.dns_over_quic_clients = optional.map(|value| words(value).map(network).collect()).transpose()?;
            }
            "ingress-http-port" => self.ingress_http_port = port(value)?,
            "ingress-https-port" => self.ingress_https_port = port(value)?,
            "ingress-ports-service" => self.ingress_ports_service = optional.map(service_key).transpose()?,
            "ingress-access-log" => self.ingress_access_log = flag(value)?,
            "ingress-trusted-proxies" => {
                self.ingress_trusted_proxies = words(value).map(network).collect::<Result<_, _>>()?;
            }
            "ingress-proxy-protocol" => {
                self.ingress_proxy_protocol = words(value).map(network).collect::<Result<_, _>>()?;
            }
            "ingress-default-certificate" => {
                let name = optional.map(system_secret).transpose()?;
                self.ingress_default_certificate = name.map(|name| (NAMESPACE.to_owned(), name));
            }
            "ingress-upstream-keepalive-timeout" => {
                let seconds = value.parse().ok().filter(|seconds| *seconds <= MAX_KEEP_ALIVE_SECONDS);
                self.ingress_keep_alive_seconds = seconds.ok_or_else(|| invalid("0 to 60 seconds", value))?;
            }
            "kubelet-port" => self.kubelet_port = optional.map(port).transpose()?,
            "acme-proxy" => self.acme_proxy = optional.map(proxy_url).transpose()?,
            "acme-eab-secret" => self.acme_eab_secret = optional.map(system_secret).transpose()?,
            "acme-dns-secret" => self.acme_dns_secret = optional.map(system_secret).transpose()?,
            "acme-directory" if value.starts_with("https://") => value.clone_into(&mut self.acme_directory),
            "acme-directory" => return Err(invalid("a URL that starts with `https://`", value)),
            "acme-email" => self.acme_email = optional.map(str::to_owned),
            "acme-ca" => value.clone_into(&mut self.acme_ca),
            _ => return Err(SettingError::UnknownKey { topic: "network", keys: KEYS }),
        }
        Ok(())
    }
}

/// Parses a CIDR, or an address as the network that contains only it.
///
/// # Errors
/// Fails for any other text.
pub fn network(text: &str) -> Result<IpNet, SettingError> {
    let parsed = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    parsed.map_err(|_| invalid("an address or a CIDR such as `192.168.1.0/24`", text))
}

fn flag(text: &str) -> Result<bool, SettingError> {
    text.parse().map_err(|_| invalid("`true` or `false`", text))
}

/// Parses `NAME` or `kube-system/NAME`. The writer of the settings need not have access to the Secrets
/// of other namespaces.
fn system_secret(text: &str) -> Result<String, SettingError> {
    let name = text.strip_prefix(NAMESPACE).and_then(|rest| rest.strip_prefix('/')).unwrap_or(text);
    let valid = domain(name).ok().filter(|normalized| normalized == name);
    valid.ok_or_else(|| invalid("the name of a Secret in the namespace `kube-system`", text))
}

fn proxy_url(text: &str) -> Result<String, SettingError> {
    let expected = "a URL such as `http://proxy.example:3128`, without credentials";
    if let Some((_, host)) = text.rsplit_once('@') {
        return Err(invalid(expected, &format!("…@{host}")));
    }
    let url = Url::parse(text).map_err(|_| invalid(expected, text))?;
    let is_plain = url.scheme() == "http" && url.path() == "/" && url.query().is_none();
    let host = url.host_str().filter(|_| is_plain).ok_or_else(|| invalid(expected, text))?;
    Ok(format!("http://{host}:{}", url.port().unwrap_or(80)))
}

fn port(text: &str) -> Result<u16, SettingError> {
    text.parse().ok().filter(|port| *port > 0).ok_or_else(|| invalid("a port from 1 to 65535", text))
}

fn service_key(text: &str) -> Result<Key, SettingError> {
    let wrong = || invalid("a Service's namespace and name, such as `traefik/traefik`", text);
    let is_name =
        |name: &str| name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    let (namespace, name) = text.split_once('/').ok_or_else(wrong)?;
    if !is_name(namespace) || !is_name(name) {
        return Err(wrong());
    }
    SERVICES.key(Some(namespace), name).map_err(|_| wrong())
}

/// Returns whether an address can belong to a Service that other machines reach.
#[must_use]
pub fn is_routable(address: IpAddr) -> bool {
    let is_ipv4_mapped = address != address.to_canonical();
    !is_ipv4_mapped && AddressScope::of(address) == AddressScope::Routable
}

fn floating_address(text: &str) -> Result<IpAddr, SettingError> {
    text.parse().ok().filter(|address| is_routable(*address)).ok_or_else(|| invalid("a routable IP address", text))
}

fn address_range(text: &str) -> Result<RangeInclusive<IpAddr>, SettingError> {
    let bounds = match text.parse::<IpNet>() {
        // Only a range of 256 or more addresses is likely to contain the LAN's broadcast address, or
        // the anycast address of its routers.
        Ok(range) if range.max_prefix_len() - range.prefix_len() >= 8 => {
            range.hosts().find(|first| *first != range.network()).zip(range.hosts().next_back())
        }
        Ok(range) => Some((range.network(), range.broadcast())),
        Err(_) => {
            let (first, last) = text.split_once('-').unwrap_or((text, text));
            first.parse().ok().zip(last.parse().ok())
        }
    };
    let bounds = bounds.filter(|(first, last): &(IpAddr, IpAddr)| {
        first <= last && first.is_ipv4() == last.is_ipv4() && is_routable(*first) && is_routable(*last)
    });
    let expected = "a list of IP addresses, CIDRs and ranges such as `192.168.1.200-192.168.1.220`";
    bounds.map(|(first, last)| first..=last).ok_or_else(|| invalid(expected, text))
}

/// Parses the valid lines of a hosts(5) file into names and addresses.
#[must_use]
pub fn parse_hosts_file(text: &str) -> Vec<(String, IpAddr)> {
    lines(text.trim_start_matches('\u{feff}')).filter_map(|line| hosts_line(line).ok()).flatten().collect()
}

fn hosts_line(line: &str) -> Result<Vec<(String, IpAddr)>, SettingError> {
    let parts = line.split_once(char::is_whitespace).and_then(|(address, names)| Some((address.parse().ok()?, names)));
    let (address, names) = parts.ok_or_else(|| invalid("lines of an address and names, as in /etc/hosts", line))?;
    words(names).map(|name| Ok((domain(name)?, address))).collect()
}

fn stub_domain(line: &str) -> Result<(String, Vec<SocketAddr>), SettingError> {
    let wrong = || invalid("lines of a domain and its name servers, such as `corp.example 10.0.0.53`", line);
    let (name, servers) = line.split_once(char::is_whitespace).ok_or_else(wrong)?;
    let server = |text: &str| text.parse().or_else(|_| text.parse().map(|ip| SocketAddr::new(ip, 53)));
    Ok((domain(name)?, words(servers).map(server).collect::<Result<_, _>>().map_err(|_| wrong())?))
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};
    use serde_json::json;

    use super::*;

    fn parse(key: &str, value: &str) -> Result<NetworkSettings, SettingError> {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME}, "data": {key: value}});
        let object = Object::from_value(object).unwrap();
        let (settings, mut errors) = NetworkSettings::parse(&object);
        errors.pop().map_or(Ok(settings), |(_, error)| Err(error))
    }

    #[test]
    fn private_name_gets_its_certificate_from_the_sites_own_acme_server() {
        use crate::ingress::{Issuer, PREFERS_OWN_ACME, TLS_ISSUER};
        let own = NetworkSettings { acme_directory: "https://ca.corp".to_owned(), ..NetworkSettings::default() };
        let issuer = |prefers: &str, settings: &NetworkSettings| {
            let annotations = serde_json::json!({TLS_ISSUER: "cluster-ca", PREFERS_OWN_ACME: prefers});
            let metadata = serde_json::json!({"name": "wiki", "annotations": annotations});
            let ingress = serde_json::json!({"apiVersion": "v1", "kind": "Ingress", "metadata": metadata});
            Issuer::serving(&Object::from_value(ingress).unwrap(), settings).unwrap()
        };
        let found = [issuer("true", &own), issuer("true", &NetworkSettings::default()), issuer("false", &own)];
        assert_eq!(found, [Issuer::Acme, Issuer::ClusterCa, Issuer::ClusterCa]);
    }

    #[test]
    fn pool_accepts_addresses_ranges_and_cidrs() {
        let text = "\u{feff}10.0.0.5, 10.0.0.7-10.0.0.9 # rack 1\r\n10.0.1.0/30\t10.0.2.0/24\r\nfd00::/64";
        let pool: Vec<_> =
            parse("address-pool", text).unwrap().address_pool.iter().map(|at| format!("{at:?}")).collect();
        assert_eq!(
            pool,
            [
                "10.0.0.5..=10.0.0.5",
                "10.0.0.7..=10.0.0.9",
                "10.0.1.0..=10.0.1.3",
                "10.0.2.1..=10.0.2.254",
                "fd00::1..=fd00::ffff:ffff:ffff:ffff"
            ]
        );
    }

    #[test]
    fn dns_entries_are_normalized() {
        let hosts = parse("dns-hosts", "10.0.0.5\tNAS nas.corp.example.\r\n").unwrap().dns_hosts;
        assert_eq!(hosts, ["nas", "nas.corp.example"].map(|name| (name.to_owned(), IpAddr::from([10, 0, 0, 5]))));
        let stubs = parse("dns-stub-domains", "corp.example 10.0.0.53 10.0.0.54:5353").unwrap().dns_stub_domains;
        assert_eq!(format!("{stubs:?}"), r#"[("corp.example", [10.0.0.53:53, 10.0.0.54:5353])]"#);
    }

    #[test]
    fn invalid_entries_are_reported() {
        for (key, value) in [
            ("address-pool", "10.0.0.9-10.0.0.7"),
            ("address-pool", "127.0.0.1"),
            ("address-pool", "10.0.0.1-fd00::1"),
            ("cluster-address", "example.com"),
            ("dns-hosts", "nas 10.0.0.5"),
            ("dns-stub-domains", "corp.example"),
            ("ingress-http-port", "0"),
            ("ingress-ports-service", "traefik"),
            ("ingress-ports-service", "traefik/"),
            ("ingress-ports-service", "service/traefik/traefik"),
            ("acme-directory", "http://ca.example"),
            ("ingress-trusted-proxies", "cloudflare"),
            ("ingress-proxy-protocol", "true"),
            ("ingress-default-certificate", "shop/tls"),
            ("ingress-hsts-max-age", "1y"),
            ("ingress-hsts-preload", "yes"),
            ("acme-proxy", "socks5://proxy.example"),
            ("acme-dns-secret", "shop/dns"),
            ("kubelet-port", "true"),
            ("ingress-upstream-keepalive-timeout", "61"),
        ] {
            assert!(parse(key, value).unwrap_err().to_string().ends_with(&format!("not `{value}`")), "{key}");
        }
        assert_eq!(parse("adress-pool", ""), Err(SettingError::UnknownKey { topic: "network", keys: KEYS }));
    }

    #[test]
    fn ingress_and_acme_settings_are_normalized() {
        let hsts = |key: &str, value: &str| parse(key, value).unwrap().ingress_hsts;
        assert_eq!(NetworkSettings::default().ingress_hsts.unwrap(), "max-age=31536000");
        assert_eq!(hsts("ingress-hsts-include-subdomains", "true").unwrap(), "max-age=31536000; includeSubDomains");
        assert_eq!(hsts("ingress-hsts-max-age", "0\n"), None);
        for name in ["fallback", "kube-system/fallback"] {
            let certificate = parse("ingress-default-certificate", name).unwrap().ingress_default_certificate;
            assert_eq!(certificate, Some((NAMESPACE.to_owned(), "fallback".to_owned())));
        }
        let proxy = parse("acme-proxy", "http://Proxy.example/").unwrap().acme_proxy;
        assert_eq!(proxy.unwrap(), "http://proxy.example:80");
        let error = parse("acme-proxy", "http://ada:hunter2@proxy.example").unwrap_err().to_string();
        assert!(error.contains("without credentials") && !error.contains("hunter2"), "{error}");
    }

    #[test]
    fn file_in_another_encoding_is_an_error() {
        assert_eq!(parse("acme-email", "a\0@\0b\0"), Err(SettingError::NotText));
        let latin1 = data_encoding::BASE64.encode(b"10.0.0.5 nas # B\xfcro\n");
        let fields = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME}, "binaryData": {"dns-hosts": latin1},
        });
        let object = Object::from_value(fields).unwrap();
        assert_eq!(NetworkSettings::parse(&object).1, [("dns-hosts", SettingError::NotText)]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn line_endings_do_not_change_a_setting(key in 0..10_usize, value in "[0-9a-c./, #\n-]{0,30}") {
            let key = KEYS.split(", ").nth(key).unwrap();
            prop_assume!(key != "acme-email");
            prop_assert_eq!(parse(key, &value).ok(), parse(key, &value.replace('\n', "\r\n")).ok());
        }
    }
}

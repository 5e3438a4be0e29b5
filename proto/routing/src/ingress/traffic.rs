//! The annotations that distribute and limit requests: cookie affinity, canaries and client limits.

use std::time::Duration;

use ipnet::IpNet;
use quorate_objects::settings::{SettingError, domain, invalid};

use super::reader::{Reader, header_value, networks, number, token};

/// The cookie that keeps a client on one endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CookieAffinity {
    /// The cookie's name.
    pub name: String,
    /// Its `Path`. By default it is the path of the rule.
    pub path: Option<String>,
    /// Its `Domain`.
    pub domain: Option<String>,
    /// Its `SameSite`: `None`, `Lax` or `Strict`.
    pub same_site: Option<String>,
    /// Whether it is `Secure` even over HTTP.
    pub secure: bool,
    /// Its lifetime. By default it ends with the browser's session.
    pub max_age: Option<Duration>,
}

impl CookieAffinity {
    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        reader
            .optional("affinity", |value| if value == "cookie" { Ok(()) } else { Err(invalid("`cookie`", value)) })?;
        let max_age = reader.optional("session-cookie-max-age", number);
        let expires = reader.optional("session-cookie-expires", number);
        Some(Self {
            name: reader.optional("session-cookie-name", token).unwrap_or_else(|| "INGRESSCOOKIE".to_owned()),
            path: reader.optional("session-cookie-path", cookie_path),
            domain: reader.optional("session-cookie-domain", cookie_domain),
            same_site: reader.optional("session-cookie-samesite", same_site),
            secure: reader.is_on("session-cookie-secure"),
            max_age: max_age.or(expires).map(|seconds| Duration::from_secs(seconds.into())),
        })
    }
}

fn cookie_path(text: &str) -> Result<String, SettingError> {
    if !text.starts_with('/') || !text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b';') {
        return Err(invalid("an absolute path without spaces and `;`", text));
    }
    header_value(text)
}

fn cookie_domain(text: &str) -> Result<String, SettingError> {
    domain(text.strip_prefix('.').unwrap_or(text))?;
    Ok(text.to_owned())
}

fn same_site(text: &str) -> Result<String, SettingError> {
    let known = ["None", "Lax", "Strict"].into_iter().find(|known| text.eq_ignore_ascii_case(known));
    known.map(str::to_owned).ok_or_else(|| invalid("`None`, `Lax` or `Strict`", text))
}

/// The requests that an Ingress takes from the rules of another with the same hosts and paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Canary {
    /// The share of the requests that no header or cookie assigns. It is at most `weight_total`.
    pub weight: u32,
    /// The weight that stands for all requests. It is positive.
    pub weight_total: u32,
    /// The header that assigns a request, in lower case.
    pub header: Option<String>,
    /// The value of that header that selects the canary, instead of `always`.
    pub header_value: Option<String>,
    /// A regular expression for such values. `header_value` takes precedence.
    pub header_pattern: Option<String>,
    /// The cookie that assigns a request by `always` or `never`.
    pub cookie: Option<String>,
}

impl Canary {
    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        if !reader.is_on("canary") {
            return None;
        }
        let weight_total = reader.optional("canary-weight-total", |value| match number(value)? {
            0 => Err(invalid("a positive number", value)),
            total => Ok(total),
        });
        let weight_total = weight_total.unwrap_or(100);
        let weight = reader.optional("canary-weight", |value| {
            let weight = value.parse::<u32>().ok().filter(|weight| *weight <= weight_total);
            weight.ok_or_else(|| invalid("a number from 0 to `canary-weight-total`, which is 100 by default", value))
        });
        let mut canary = Self {
            weight: weight.unwrap_or(0),
            weight_total,
            header: reader.optional("canary-by-header", |value| token(&value.to_ascii_lowercase())),
            header_value: None,
            header_pattern: None,
            cookie: reader.optional("canary-by-cookie", token),
        };
        if canary.header.is_some() {
            canary.header_value = reader.optional("canary-by-header-value", header_value);
            canary.header_pattern = reader.expression("canary-by-header-pattern");
        }
        Some(canary)
    }
}

/// The limits for each client address.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClientLimits {
    /// Requests per second.
    pub per_second: Option<u32>,
    /// Requests per minute.
    pub per_minute: Option<u32>,
    /// The size of a burst as a multiple of the rate. `None` stands for 5.
    pub burst_multiplier: Option<u32>,
    /// Requests in progress.
    pub connections: Option<u32>,
    /// The clients without limits.
    pub exempt: Vec<IpNet>,
}

impl ClientLimits {
    pub(super) fn read(reader: &mut Reader<'_>) -> Self {
        // As in ingress-nginx, 0 leaves a limit unset.
        let mut limit = |name: &str| reader.optional(name, number).filter(|limit| *limit > 0);
        let per_second = limit("limit-rps");
        let per_minute = limit("limit-rpm");
        let burst_multiplier = limit("limit-burst-multiplier");
        let connections = limit("limit-connections");
        let mut exempt = reader.optional("limit-allowlist", networks).unwrap_or_default();
        exempt.extend(reader.optional("limit-whitelist", networks).unwrap_or_default());
        Self { per_second, per_minute, burst_multiplier, connections, exempt }
    }
}

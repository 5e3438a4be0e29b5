//! The names that an Ingress serves only because of `from-to-www-redirect`.

use std::collections::BTreeSet;

use serde_json::Value;

use super::Object;
use crate::json_list::items;

/// The annotation that redirects the alias of each rule's host to that host.
pub(super) const WWW_REDIRECT: &str = "nginx.ingress.kubernetes.io/from-to-www-redirect";

/// Returns the name that `from-to-www-redirect` redirects to a host: the host with or without `www.`.
#[must_use]
pub fn www_alias(host: &str) -> Option<String> {
    if host.is_empty() || host.starts_with('*') {
        return None;
    }
    Some(host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned))
}

impl Object {
    /// Returns the aliases that an Ingress redirects but names in no rule or TLS entry, in sorted order.
    #[must_use]
    pub fn www_aliases(&self) -> &[String] {
        &self.cached().www_aliases
    }
}

/// Computes [`Object::www_aliases`].
pub(super) fn unnamed_aliases(ingress: &Object) -> Box<[String]> {
    let value = ingress.annotation(WWW_REDIRECT).unwrap_or_default().trim_start_matches('\u{feff}').trim();
    if !["true", "t", "1", "on"].iter().any(|word| value.eq_ignore_ascii_case(word)) {
        return Box::default();
    }
    let rule_hosts = || ingress.items(&["spec", "rules"]).iter().filter_map(|rule| rule["host"].as_str());
    let tls_hosts = ingress.items(&["spec", "tls"]).iter().flat_map(|entry| items(&entry["hosts"]));
    let mut aliases: BTreeSet<String> = rule_hosts().filter_map(www_alias).collect();
    for named in rule_hosts().chain(tls_hosts.filter_map(Value::as_str)) {
        aliases.remove(named);
    }
    aliases.into_iter().collect()
}

//! The setting `acme-proxy`, which overrides the machine's proxy for HTTPS.

use quorate_http::{
    forward_proxy::{ProxyError, parse_url},
    proxy_environment::{ProxyEnvironment, Target},
};
use quorate_objects::snapshot::Snapshot;
use quorate_routing::addresses::is_in_cluster;
use url::Url;

/// The inputs for the choice of a proxy.
#[derive(Clone, Default)]
pub struct ProxySettings {
    /// The value of `acme-proxy`, which also applies to private addresses.
    pub configured: Option<String>,
    /// The daemon's variables.
    pub environment: ProxyEnvironment,
    /// The source of the cluster's own addresses.
    pub snapshot: Snapshot,
}

impl ProxySettings {
    pub(super) async fn select(&self, target: Target<'_>) -> Result<Option<Url>, ProxyError> {
        match self.configured.as_deref().filter(|_| target.is_tls) {
            Some(_) if self.environment.is_exempt(target) => Ok(None),
            Some(proxy) => parse_url(proxy).map(Some).ok_or(ProxyError::InvalidUrl("acme-proxy")),
            None => self.environment.select(target, &|address| is_in_cluster(address, &self.snapshot)).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn selected(configured: Option<&str>, host: &str) -> Option<String> {
        let environment = ProxyEnvironment::read(|name| match name {
            "https_proxy" => Some("machine.test:3128".to_owned()),
            "NO_PROXY" => Some(".corp.test, 192.0.2.0/24,".to_owned()),
            _ => None,
        });
        let settings = ProxySettings { configured: configured.map(str::to_owned), environment, ..Default::default() };
        let proxy = settings.select(Target { host, port: 443, is_tls: true }).await.unwrap();
        proxy.map(|url| url.host_str().unwrap().to_owned())
    }

    #[tokio::test]
    async fn setting_precedes_the_environment_and_exemptions_apply() {
        assert_eq!(selected(None, "198.51.100.1").await.as_deref(), Some("machine.test"));
        for host in ["10.0.0.1", "notcorp.test"] {
            assert_eq!(selected(Some("http://cluster.test:1"), host).await.as_deref(), Some("cluster.test"));
        }
        assert_eq!(selected(Some("http://cluster.test:1"), "corp.test").await, None);
        for host in ["corp.test", "CA.corp.test", "192.0.2.7", "10.0.0.1", "::1", "localhost"] {
            assert_eq!(selected(None, host).await, None, "{host}");
        }
    }
}

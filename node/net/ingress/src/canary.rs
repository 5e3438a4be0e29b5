//! Canary releases: the choice between the backend of a rule and that of its canary Ingress.
//!
//! As in ingress-nginx, an affinity cookie decides first, then the header, the cookie and the weight.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use hyper::HeaderMap;
use quorate_routing::ingress::{Canary, CookieAffinity, Pattern, PatternError};

use crate::{headers, matching, upstream::Backend};

/// 2^64 divided by the golden ratio. Its multiples spread evenly and have no short period, so a client
/// that alternates between two URLs does not send one of them to the canary every time.
const GOLDEN_STEP: u64 = 0x9E37_79B9_7F4A_7C15;

/// The alternative backend of a rule.
pub(crate) struct CanaryTarget {
    pub backend: Arc<Backend>,
    pub affinity: Option<CookieAffinity>,
    settings: Arc<CanarySettings>,
    /// The position of the next request that the weight decides, as a fraction of 2^64.
    position: AtomicU64,
}

/// The annotations of a canary Ingress, which all its rules share.
pub(crate) struct CanarySettings {
    annotations: Canary,
    header_pattern: Option<Pattern>,
}

impl CanarySettings {
    pub(crate) fn new(annotations: &Canary) -> Result<Self, PatternError> {
        let header_pattern = annotations.header_pattern.as_deref().map(Pattern::unanchored).transpose()?;
        Ok(Self { annotations: annotations.clone(), header_pattern })
    }
}

impl CanaryTarget {
    pub(crate) const fn new(
        settings: Arc<CanarySettings>,
        backend: Arc<Backend>,
        affinity: Option<CookieAffinity>,
    ) -> Self {
        Self { backend, affinity, settings, position: AtomicU64::new(GOLDEN_STEP) }
    }

    /// Returns whether a request goes to the canary instead of the `main` backend.
    pub(crate) fn takes(&self, headers: &HeaderMap, main: &Backend, main_affinity: Option<&CookieAffinity>) -> bool {
        if !self.backend.has_endpoints() || is_bound(headers, main, main_affinity) {
            return false;
        }
        if is_bound(headers, &self.backend, self.affinity.as_ref()) {
            return true;
        }
        self.by_header(headers).or_else(|| self.by_cookie(headers)).unwrap_or_else(|| self.by_weight())
    }

    fn by_header(&self, headers: &HeaderMap) -> Option<bool> {
        let value = headers.get(self.settings.annotations.header.as_deref()?)?;
        let value = std::str::from_utf8(value.as_bytes()).ok()?;
        if let Some(expected) = &self.settings.annotations.header_value {
            return (value == expected).then_some(true);
        }
        match &self.settings.header_pattern {
            // A value that exceeds the step limit does not match, since either backend can serve the request.
            Some(pattern) => {
                matches!(matching::run([pattern], value, || pattern.is_match(value)), Ok(true)).then_some(true)
            }
            None => always_or_never(value),
        }
    }

    fn by_cookie(&self, headers: &HeaderMap) -> Option<bool> {
        always_or_never(headers::cookie(headers, self.settings.annotations.cookie.as_deref()?)?)
    }

    fn by_weight(&self) -> bool {
        let position = self.position.fetch_add(GOLDEN_STEP, Relaxed);
        let scaled = (u128::from(position) * u128::from(self.settings.annotations.weight_total)) >> u64::BITS;
        scaled < u128::from(self.settings.annotations.weight)
    }
}

/// Returns whether a request has the affinity cookie of one of a backend's endpoints.
fn is_bound(headers: &HeaderMap, backend: &Backend, affinity: Option<&CookieAffinity>) -> bool {
    let key = affinity.and_then(|affinity| headers::cookie(headers, &affinity.name));
    key.is_some_and(|key| backend.has_affinity_key(key))
}

fn always_or_never(value: &str) -> Option<bool> {
    match value {
        "always" => Some(true),
        "never" => Some(false),
        _ => None,
    }
}

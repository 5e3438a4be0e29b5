//! One path of an Ingress: its target, the policy from the annotations, and the URI for its backend.

mod matcher;

use std::{net::IpAddr, sync::Arc};

use hyper::{HeaderMap, StatusCode, Uri};
use quorate_routing::{
    claims::Claim,
    ingress::{
        CookieAffinity, Options,
        hosts::{Ownership, Rank},
    },
};

pub(crate) use self::matcher::Matcher;
use crate::{
    basic_auth::Users, canary::CanaryTarget, client_check::ClientCheck, client_limits::ClientLimiter,
    forward_auth::ForwardAuthenticator, local_response::LocalResponse, outcomes::HostOutcomes, path, redirects,
    request_facts::RequestFacts, upstream::Backend,
};

/// The settings that the routes of an Ingress share.
pub(crate) struct Policy {
    pub options: Options,
    pub users: Option<Arc<Users>>,
    pub forward_auth: Option<ForwardAuthenticator>,
    /// Set on every route of a host with client certificates, whichever Ingress declared them.
    pub client_check: Option<Arc<ClientCheck>>,
    pub limiter: Option<Arc<ClientLimiter>>,
}

impl Policy {
    /// Returns whether the source ranges admit a client.
    pub(crate) fn admits(&self, client: IpAddr) -> bool {
        let Options { allowed_sources, denied_sources, .. } = &self.options;
        (allowed_sources.is_empty() || allowed_sources.iter().any(|range| range.contains(&client)))
            && !denied_sources.iter().any(|range| range.contains(&client))
    }

    /// Returns whether requests must pass access control.
    pub(crate) fn is_restricted(&self) -> bool {
        self.client_check.is_some() || self.options.restricts_access()
    }
}

/// The policy and the backends of a route.
pub(crate) struct Target {
    pub policy: Arc<Policy>,
    /// The name of the Service of `backend`.
    pub service: String,
    pub backend: Arc<Backend>,
    pub canary: Option<CanaryTarget>,
}

/// The backend of one request.
pub(crate) struct Selected<'a> {
    pub backend: &'a Arc<Backend>,
    pub affinity: Option<&'a CookieAffinity>,
}

impl Target {
    /// Chooses between the main backend and the canary's.
    pub(crate) fn select(&self, headers: &HeaderMap) -> Selected<'_> {
        let affinity = self.policy.options.affinity.as_ref();
        match &self.canary {
            Some(canary) if canary.takes(headers, &self.backend, affinity) => {
                Selected { backend: &canary.backend, affinity: canary.affinity.as_ref() }
            }
            _ => Selected { backend: &self.backend, affinity },
        }
    }
}

/// A path and its backend.
pub(crate) struct Route {
    /// The namespace and name of the Ingress, for logs and metrics.
    pub ingress: Arc<str>,
    /// The recent requests for the rule's host.
    pub outcomes: Arc<HostOutcomes>,
    /// The namespace of the Ingress, to which its requests are charged.
    pub namespace: Arc<str>,
    /// The claim of the Ingress to the route's host, or to its place among the default backends.
    pub claim: Claim,
    /// The rule's path as it is written. It is empty for a default backend.
    pub path: String,
    pub matcher: Matcher,
    /// `None` if the rule cannot be served. The route then rejects its requests, which could otherwise
    /// reach the same pods through a route without access control.
    pub target: Option<Target>,
    /// Whether the rule has access control, or may have it among annotations that are invalid.
    pub is_restricted: bool,
    /// Whether a route that the same requests could reach is restricted.
    pub has_restricted_sibling: bool,
    /// Whether the rule is for one token of an HTTP-01 challenge, like those that cert-manager creates.
    pub is_solver: bool,
}

/// Compared in field order. The greatest wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Precedence {
    is_solver: bool,
    is_rule: bool,
    length: usize,
    is_exact: bool,
    tie_break: TieBreak,
}

/// The order of routes whose paths are equally specific.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum TieBreak {
    /// A faulty rule that protects nothing takes no request from its equals.
    Yields,
    Neutral,
    /// A faulty rule protects some unknown paths below its literal start.
    Guards,
}

impl Route {
    /// Returns the route's precedence: the longest path wins, and then an exact one.
    pub(crate) fn precedence(&self) -> Precedence {
        // The text of an invalid expression says nothing about how specific the rule is.
        let known_path = match &self.matcher {
            Matcher::Approximate { prefix, is_over_limit: false, .. } => prefix,
            _ => &self.path,
        };
        let tie_break = if self.target.is_some() {
            TieBreak::Neutral
        } else if !self.is_restricted {
            TieBreak::Yields
        } else if matches!(self.matcher, Matcher::Approximate { is_truncated: true, .. }) {
            TieBreak::Guards
        } else {
            TieBreak::Neutral
        };
        Precedence {
            is_solver: self.is_solver,
            is_rule: !matches!(self.matcher, Matcher::Default),
            length: known_path.trim_end_matches('/').len(),
            is_exact: matches!(self.matcher, Matcher::Exact(_)),
            tie_break,
        }
    }

    /// Returns the namespace of the route's Ingress.
    pub(crate) fn namespace(&self) -> &str {
        self.ingress.split_once('/').map_or("", |(namespace, _)| namespace)
    }

    /// Returns the route's rank on a host, or `None` if the host's owner does not admit it.
    pub(crate) fn rank(&self, ownership: Option<&Ownership>) -> Option<Rank> {
        let Some(ownership) = ownership else { return Some(Rank::Owner) };
        ownership.rank(self.namespace(), self.claim)
    }

    /// Returns whether the rule has opted out of the redirect to HTTPS.
    pub(crate) fn keeps_plain_http(&self) -> bool {
        self.target.as_ref().is_some_and(|target| target.policy.options.ssl_redirect == Some(false))
    }

    /// Returns the default path of an affinity cookie.
    pub(crate) fn cookie_path(&self) -> &str {
        match &self.matcher {
            // A browser would not send a cookie for `/app/` with a request for `/app`.
            Matcher::Segments(prefix) if !prefix.is_empty() => prefix,
            Matcher::Exact(path) | Matcher::Start(path) if !path.is_empty() => path,
            _ => "/",
        }
    }

    /// Returns the response of `app-root`, `permanent-redirect` or `temporal-redirect`.
    pub(crate) fn redirect(&self, policy: &Policy, request: &RequestFacts<'_>) -> Option<LocalResponse> {
        if let Some(root) = &policy.options.app_root
            && request.path == "/"
        {
            return Some(redirects::to_app_root(root, request));
        }
        let redirect = policy.options.redirect.as_ref()?;
        Some(match self.matcher.groups(request.path) {
            Ok(groups) => redirects::to_location(redirect, &groups, request),
            Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into(),
        })
    }

    /// Returns the request target for the backend. `path` is the normalized path of `uri`.
    pub(crate) fn backend_uri(&self, policy: &Policy, uri: &Uri, path: &str) -> Result<Uri, StatusCode> {
        // A default backend has no path that a rewrite could replace.
        let template = policy.options.rewrite_target.as_deref().filter(|_| !matches!(self.matcher, Matcher::Default));
        let mut target = match template {
            Some(template) => self.rewrite(path, template)?,
            None if self.may_forward_unchanged(uri.path(), path) => {
                return uri.path_and_query().cloned().map(Uri::from).ok_or(StatusCode::BAD_REQUEST);
            }
            None => path.to_owned(),
        };
        if template.is_some_and(|template| template.ends_with('?')) {
            // In nginx, a final question mark drops the client's query.
            target.pop();
        } else if let Some(query) = uri.query() {
            target.push(if target.contains('?') { '&' } else { '?' });
            target.push_str(query);
        }
        Uri::try_from(target).map_err(|_| StatusCode::BAD_REQUEST)
    }

    /// Returns whether the backend may get the client's spelling of a path, which a signature may cover.
    fn may_forward_unchanged(&self, sent: &str, normalized: &str) -> bool {
        if sent == normalized {
            return true;
        }
        if path::has_dot_segment(sent) {
            return false;
        }
        // A backend that routes before it decodes would take `/%70ublic` for a part of a protected `/`.
        !self.has_restricted_sibling || matches!(self.matcher.matches(sent), Ok(true))
    }

    /// Expands `$1` to `$9` in a `rewrite-target`. Fails if the result has a dot segment.
    fn rewrite(&self, path: &str, template: &str) -> Result<String, StatusCode> {
        let groups = self.matcher.groups(path).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
        let mut parts = template.split('$');
        let mut rewritten = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            match part.split_at_checked(1).and_then(|(digit, rest)| Some((digit.parse::<usize>().ok()?, rest))) {
                Some((index, rest)) => rewritten.extend([groups.get(index).copied().unwrap_or_default(), rest]),
                None => rewritten.extend(["$", part]),
            }
        }
        if !rewritten.starts_with('/') {
            rewritten.insert(0, '/');
        }
        if path::lenient(rewritten.split('?').next().unwrap_or_default()).is_none() {
            return Err(StatusCode::BAD_REQUEST);
        }
        Ok(rewritten)
    }
}

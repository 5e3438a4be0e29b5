//! The options that the annotations of an Ingress select.
//!
//! The API server refuses an invalid annotation, and a stored one rejects the requests of its Ingress.
//! One in [`OPTIONAL`] is only left out, with a warning.

use std::time::Duration;

use ipnet::IpNet;
use quorate_objects::{
    object::Object,
    settings::{SettingError, invalid},
};

use super::{
    AnnotationError, BasicAuth, Canary, ClientCertificates, ClientLimits, CookieAffinity, Cors, ForwardAuth, Issuer,
    NGINX_PREFIX, Redirect, TLS_ISSUER,
    foreign::{self, Ignoring},
    reader::{Reader, authority_host, flag, header_value, is_switched_off, networks, own_object},
    redirect::{Rewrite, app_root},
};

/// The implemented annotations without which a request must not reach the backend.
const ESSENTIAL: &str = "rewrite-target use-regex ssl-redirect force-ssl-redirect proxy-body-size proxy-read-timeout \
    backend-protocol whitelist-source-range allowlist-source-range denylist-source-range satisfy auth-type \
    auth-secret auth-url auth-method auth-signin auth-signin-redirect-param auth-response-headers \
    auth-request-redirect auth-always-set-cookie auth-proxy-set-headers auth-tls-secret auth-tls-verify-client \
    auth-tls-verify-depth auth-tls-error-page auth-tls-pass-certificate-to-upstream auth-tls-match-cn";

/// The other implemented annotations. Release 0.2 accepted them with any value, so an invalid one is left
/// out: its manifest still applies, and an upgrade does not take its site down.
const OPTIONAL: &str = "auth-secret-type auth-realm proxy-request-buffering upstream-vhost x-forwarded-prefix \
    affinity session-cookie-name session-cookie-path session-cookie-domain session-cookie-samesite \
    session-cookie-secure session-cookie-max-age session-cookie-expires canary canary-weight canary-weight-total \
    canary-by-header canary-by-header-value canary-by-header-pattern canary-by-cookie limit-rps limit-rpm \
    limit-burst-multiplier limit-connections limit-allowlist limit-whitelist enable-cors cors-allow-origin \
    cors-allow-methods cors-allow-headers cors-expose-headers cors-allow-credentials cors-max-age \
    permanent-redirect permanent-redirect-code temporal-redirect temporal-redirect-code app-root \
    from-to-www-redirect";

/// Returns the names of the ingress-nginx annotations that the built-in controller implements.
pub(super) fn implemented() -> impl Iterator<Item = &'static str> {
    ESSENTIAL.split(' ').chain(OPTIONAL.split(' '))
}

fn is_optional(key: &str) -> bool {
    key.strip_prefix(NGINX_PREFIX).is_some_and(|name| OPTIONAL.split(' ').any(|optional| optional == name))
}

/// The protocol between the controller and a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BackendProtocol {
    /// Whether connections use TLS. The backend's certificate is not verified.
    pub tls: bool,
    /// Whether connections use HTTP/2, as gRPC requires.
    pub http2: bool,
}

/// The annotations of an Ingress.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Options {
    /// The path that replaces the request's. It can refer to groups, as in `/$2`.
    pub rewrite_target: Option<String>,
    /// Whether paths are regular expressions.
    pub use_regex: bool,
    /// Whether HTTP is redirected to HTTPS. By default it is for hosts with a TLS entry.
    pub ssl_redirect: Option<bool>,
    /// Whether HTTP is redirected even without a TLS entry.
    pub force_ssl_redirect: bool,
    /// The maximum size of a request body in bytes.
    pub max_body_size: Option<u64>,
    /// Whether a request body of unknown length is read before it is forwarded. By default it is.
    pub request_buffering: Option<bool>,
    /// The time to wait for a backend's response.
    pub read_timeout: Option<Duration>,
    /// The protocol of the backends.
    pub backend_protocol: BackendProtocol,
    /// The required credentials.
    pub basic_auth: Option<BasicAuth>,
    /// The service that decides about each request.
    pub forward_auth: Option<ForwardAuth>,
    /// Whether it suffices to pass one of the source ranges, basic and forward authentication.
    pub satisfy_any: bool,
    /// The required client certificates.
    pub client_certificates: Option<ClientCertificates>,
    /// The only clients that are served. Empty allows all.
    pub allowed_sources: Vec<IpNet>,
    /// The clients that are rejected.
    pub denied_sources: Vec<IpNet>,
    /// The cookie that keeps a client on one endpoint.
    pub affinity: Option<CookieAffinity>,
    /// The requests that this Ingress takes from another.
    pub canary: Option<Canary>,
    /// The limits for each client.
    pub limits: ClientLimits,
    /// The CORS headers.
    pub cors: Option<Cors>,
    /// The redirect that answers every request.
    pub redirect: Option<Redirect>,
    /// The path to which `/` is redirected.
    pub app_root: Option<String>,
    /// Whether each host's counterpart with or without `www.` redirects to it.
    pub from_to_www_redirect: bool,
    /// The `Host` header that backends receive.
    pub upstream_vhost: Option<String>,
    /// The `X-Forwarded-Prefix` header that backends receive.
    pub forwarded_prefix: Option<String>,
    /// The annotations of known controllers that have no effect.
    pub ignored: Vec<String>,
}

/// The valid options of an Ingress, and the keys of its other annotations with their errors.
pub(crate) struct Survey<'a> {
    pub(crate) options: Options,
    /// The errors for which the controller rejects all requests.
    pub(crate) fatal: Vec<(&'a str, AnnotationError)>,
    /// The errors of annotations that the controller leaves out.
    pub(crate) skipped: Vec<(&'a str, AnnotationError)>,
}

/// Returns the sentence about an invalid annotation that the controller leaves out.
pub(crate) fn skipped_warning(key: &str, error: &AnnotationError) -> String {
    format!("annotation `{key}` has no effect, because it {error}")
}

impl Options {
    /// Returns a warning for each annotation without which the built-in controller serves an Ingress.
    #[must_use]
    pub fn warnings(ingress: &Object) -> Vec<String> {
        let survey = Self::survey(ingress);
        let mut warnings: Vec<String> = survey.skipped.iter().map(|(key, error)| skipped_warning(key, error)).collect();
        warnings.extend(survey.options.ignored.iter().map(|key| foreign::ignored_warning(key)));
        warnings
    }

    /// Parses the annotations of an Ingress.
    ///
    /// # Errors
    /// Returns the first invalid annotation that may restrict access, with its error. The controller
    /// does not serve such an Ingress.
    pub fn parse(ingress: &Object) -> Result<Self, (String, AnnotationError)> {
        let survey = Self::survey(ingress);
        match survey.fatal.into_iter().next() {
            Some((key, error)) => Err((key.to_owned(), error)),
            None => Ok(survey.options),
        }
    }

    /// Parses the valid annotations of an Ingress, and collects the errors of all others.
    pub(crate) fn survey(ingress: &Object) -> Survey<'_> {
        Self::survey_with(Reader::new(ingress))
    }

    /// Like [`Self::survey`], but compiles no regular expression. It suits a look at many Ingresses.
    pub(crate) fn outline(ingress: &Object) -> Survey<'_> {
        Self::survey_with(Reader { compiles: false, ..Reader::new(ingress) })
    }

    /// Like [`Self::parse`], but compiles no regular expression, and so overlooks a few faults in them.
    #[must_use]
    pub fn skim(ingress: &Object) -> Option<Self> {
        let outline = Self::outline(ingress);
        outline.fatal.is_empty().then_some(outline.options)
    }

    fn survey_with(mut reader: Reader<'_>) -> Survey<'_> {
        let mut options = Self::read(&mut reader);
        let Reader { unread, mut errors, .. } = reader;
        for (key, value) in unread {
            if key == TLS_ISSUER {
                errors.extend(Issuer::parse(value.trim()).err().map(|error| (key, AnnotationError::from(error))));
                continue;
            }
            match foreign::on_ingress(key, value) {
                Some(Ignoring::Exposes(control)) => errors.push((key, AnnotationError::Unenforced(control))),
                Some(Ignoring::Harmless) => options.ignored.push(key.to_owned()),
                // It is implemented, but belongs to a feature that is not turned on.
                None if key.starts_with(NGINX_PREFIX) && !is_switched_off(value) => {
                    options.ignored.push(key.to_owned());
                }
                None => {}
            }
        }
        errors.sort_by_key(|(key, _)| *key);
        let (skipped, fatal) = errors.into_iter().partition(|(key, _)| is_optional(key));
        Survey { options, fatal, skipped }
    }

    fn read(reader: &mut Reader<'_>) -> Self {
        let mut allowed_sources = reader.read("allowlist-source-range", networks).unwrap_or_default();
        allowed_sources.extend(reader.read("whitelist-source-range", networks).unwrap_or_default());
        let mut options = Self {
            rewrite_target: None,
            use_regex: reader.read("use-regex", flag).unwrap_or(false),
            ssl_redirect: reader.read("ssl-redirect", flag),
            force_ssl_redirect: reader.read("force-ssl-redirect", flag).unwrap_or(false),
            max_body_size: reader.read("proxy-body-size", size).filter(|size| *size > 0),
            request_buffering: reader
                .optional("proxy-request-buffering", |value| flag(value).map_err(|_| invalid("`on` or `off`", value))),
            read_timeout: reader.read("proxy-read-timeout", timeout),
            backend_protocol: reader.read("backend-protocol", backend_protocol).unwrap_or_default(),
            basic_auth: BasicAuth::read(reader),
            forward_auth: ForwardAuth::read(reader),
            satisfy_any: reader.optional("satisfy", satisfy_any).unwrap_or(false),
            client_certificates: ClientCertificates::read(reader),
            allowed_sources,
            denied_sources: reader.read("denylist-source-range", networks).unwrap_or_default(),
            affinity: CookieAffinity::read(reader),
            canary: Canary::read(reader),
            limits: ClientLimits::read(reader),
            cors: Cors::read(reader),
            redirect: Redirect::read(reader),
            app_root: reader.optional("app-root", app_root),
            from_to_www_redirect: reader.is_on("from-to-www-redirect"),
            upstream_vhost: reader.optional("upstream-vhost", virtual_host),
            forwarded_prefix: reader.optional("x-forwarded-prefix", forwarded_prefix),
            ignored: Vec::new(),
        };
        match reader.optional("rewrite-target", Rewrite::parse) {
            Some(Rewrite::Path(path)) => options.rewrite_target = Some(path),
            Some(Rewrite::Redirect(redirect)) => {
                options.use_regex = true;
                options.redirect = Some(redirect);
            }
            None => {}
        }
        options
    }

    /// Returns whether some clients are rejected because of who they are.
    #[must_use]
    pub fn restricts_access(&self) -> bool {
        let has_ranges = !self.allowed_sources.is_empty() || !self.denied_sources.is_empty();
        has_ranges || self.basic_auth.is_some() || self.forward_auth.is_some() || self.client_certificates.is_some()
    }

    /// Returns whether a path of this `pathType` is a regular expression.
    #[must_use]
    pub fn path_is_regex(&self, path_type: &str) -> bool {
        path_type != "Exact" && (self.use_regex || self.rewrite_target.is_some())
    }
}

/// Returns the Secrets of its own namespace that the annotations of an Ingress refer to, even if other
/// annotations are invalid.
#[must_use]
pub fn annotation_secrets(ingress: &Object) -> Vec<String> {
    references(ingress, &["auth-secret", "auth-tls-secret"])
}

/// Returns the ConfigMaps of its own namespace that the annotations of an Ingress refer to, even if
/// other annotations are invalid.
#[must_use]
pub fn annotation_config_maps(ingress: &Object) -> Vec<String> {
    references(ingress, &["auth-proxy-set-headers"])
}

fn references(ingress: &Object, names: &[&str]) -> Vec<String> {
    let reader = Reader::new(ingress);
    names.iter().filter_map(|name| own_object(reader.namespace, reader.peek(name)?).ok()).collect()
}

/// Parses a size in nginx's notation.
fn size(text: &str) -> Result<u64, SettingError> {
    let lower = text.to_ascii_lowercase();
    let units = [('k', 1_u64 << 10), ('m', 1 << 20), ('g', 1 << 30)];
    let scaled = units.into_iter().find_map(|(suffix, unit)| Some((lower.strip_suffix(suffix)?, unit)));
    let (digits, unit) = scaled.unwrap_or((&lower, 1));
    let bytes = digits.parse::<u64>().ok().and_then(|count| count.checked_mul(unit));
    bytes.ok_or_else(|| invalid("a size such as `8m`, or `0` for no limit", text))
}

fn timeout(text: &str) -> Result<Duration, SettingError> {
    let seconds = text.trim_end_matches('s').parse::<u32>().ok().filter(|seconds| *seconds > 0);
    let seconds = seconds.ok_or_else(|| invalid("a positive number of seconds", text))?;
    Ok(Duration::from_secs(seconds.into()))
}

fn backend_protocol(text: &str) -> Result<BackendProtocol, SettingError> {
    match text.to_ascii_uppercase().as_str() {
        "HTTP" => Ok(BackendProtocol { tls: false, http2: false }),
        "HTTPS" => Ok(BackendProtocol { tls: true, http2: false }),
        "GRPC" => Ok(BackendProtocol { tls: false, http2: true }),
        "GRPCS" => Ok(BackendProtocol { tls: true, http2: true }),
        _ => Err(invalid("`HTTP`, `HTTPS`, `GRPC` or `GRPCS`", text)),
    }
}

fn satisfy_any(text: &str) -> Result<bool, SettingError> {
    match text.to_ascii_lowercase().as_str() {
        "any" => Ok(true),
        "all" => Ok(false),
        other if is_switched_off(other) => Ok(false),
        _ => Err(invalid("`all` or `any`", text)),
    }
}

fn virtual_host(text: &str) -> Result<String, SettingError> {
    match authority_host(text) {
        Some(_) => Ok(text.to_owned()),
        None => Err(invalid("a host with an optional port, and without variables", text)),
    }
}

fn forwarded_prefix(text: &str) -> Result<String, SettingError> {
    if text.contains('$') {
        return Err(invalid("free of variables", text));
    }
    header_value(text)
}

#[cfg(test)]
mod tests;

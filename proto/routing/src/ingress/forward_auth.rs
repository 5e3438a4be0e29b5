//! The annotations for forward authentication, in which another service decides about each request.

use quorate_objects::settings::{SettingError, invalid};

use super::{
    Template,
    reader::{Reader, authority_host, own_object, split_port, token, tokens},
    redirect::check_location,
};

/// The headers that every authentication request has, with the nginx variables for their values.
const SENT_HEADERS: [(&str, &[&str]); 7] = [
    ("x-forwarded-host", &["$http_host", "$best_http_host", "$host"]),
    ("x-forwarded-method", &["$request_method"]),
    ("x-forwarded-proto", &["$scheme", "$pass_access_scheme"]),
    ("x-forwarded-uri", &["$request_uri"]),
    ("x-forwarded-for", &["$remote_addr"]),
    ("x-original-method", &["$request_method"]),
    ("x-original-url", &["$scheme://$http_host$request_uri"]),
];

/// The headers that frame or route a request, which are never copied to or from the authentication service.
pub const RESERVED_HEADERS: [&str; 8] =
    ["connection", "content-length", "expect", "host", "keep-alive", "te", "transfer-encoding", "upgrade"];

/// The name for which the certificate of an `https` [`auth-url`](ingress.md#forward-authentication) must be valid.
/// Without it, the certificate is not verified, as in ingress-nginx.
/// Manual: annotations/quorate; on: Ingress
pub const AUTH_SERVER_NAME: &str = "quorate.dev/auth-server-name";

/// Forward authentication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardAuth {
    /// The URL that is asked about each request.
    pub url: AuthUrl,
    /// The value of [`AUTH_SERVER_NAME`].
    pub verified_name: Option<String>,
    /// The method of that request.
    pub method: Option<String>,
    /// The URL to which a client is redirected after a 401.
    pub signin: Option<Template>,
    /// The query parameter of `signin` that gets the original URL.
    pub signin_redirect_param: String,
    /// The headers of the service's response that the backend receives, in lower case.
    pub response_headers: Vec<String>,
    /// The value of `X-Auth-Request-Redirect`.
    pub request_redirect: Option<Template>,
    /// The name of a ConfigMap with further headers for the service. Its values are templates.
    pub proxy_set_headers: Option<String>,
}

/// The URL of an authentication service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthUrl {
    /// Whether the scheme is `https`.
    pub tls: bool,
    /// The host.
    pub host: AuthHost,
    /// The port, or the default of the scheme.
    pub port: u16,
    /// The path and the query. Its expansion starts with `/`.
    pub target: Template,
}

/// The host of an authentication service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthHost {
    /// The host of the client's request.
    Request,
    /// A Service of the cluster.
    Service {
        /// Its namespace.
        namespace: String,
        /// Its name.
        name: String,
    },
    /// Another DNS name in lower case, or an IP address without brackets.
    Name(String),
}

impl ForwardAuth {
    /// Parses the value of an entry in the ConfigMap of `auth-proxy-set-headers`.
    ///
    /// # Errors
    /// Fails if the value is invalid, or if the header may not be set. The service may belong to another
    /// namespace, so the ConfigMap must not make it believe in another client.
    pub fn parse_extra_header(name: &str, value: &str) -> Result<Template, SettingError> {
        let name = token(name)?.to_ascii_lowercase();
        let value = value.trim();
        let normalized = name.replace('_', "-");
        let is_address = normalized == "x-forwarded-for" || normalized == "x-real-ip";
        let is_forged = normalized.starts_with("ssl-client-") || (is_address && value != "$remote_addr");
        if is_forged || RESERVED_HEADERS.contains(&name.as_str()) {
            return Err(invalid("a header that neither identifies the client nor frames the request", &name));
        }
        Template::parse(value)
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        if !reader.is_set("auth-url") {
            // Their author expects authentication, perhaps from a global setting of ingress-nginx.
            reader.refuse_without("auth-url", &["auth-signin", "auth-response-headers"]);
            return None;
        }
        let namespace = reader.namespace;
        let url = reader.read("auth-url", |value| AuthUrl::parse(value, namespace));
        let method = reader.optional("auth-method", |value| token(&value.to_ascii_uppercase()));
        let signin = reader.optional("auth-signin", |value| {
            check_location(value)?;
            Template::parse_without_groups(value)
        });
        let parameter = reader.optional("auth-signin-redirect-param", query_parameter);
        let response_headers = reader.optional("auth-response-headers", response_headers).unwrap_or_default();
        let request_redirect = reader.optional("auth-request-redirect", Template::parse_without_groups);
        // The service's cookies always reach the client, so this value is only validated.
        reader.is_on("auth-always-set-cookie");
        let proxy_set_headers = reader.optional("auth-proxy-set-headers", |value| own_object(namespace, value));
        Some(Self {
            url: url?,
            verified_name: reader.unread.remove(AUTH_SERVER_NAME).map(|name| name.trim().to_owned()),
            method,
            signin,
            signin_redirect_param: parameter.unwrap_or_else(|| "rd".to_owned()),
            response_headers,
            request_redirect,
            proxy_set_headers,
        })
    }
}

impl AuthUrl {
    fn parse(text: &str, own_namespace: &str) -> Result<Self, SettingError> {
        let malformed = || invalid("a URL such as `http://authelia.auth.svc.cluster.local/api/verify`", text);
        let (scheme, rest) = text.split_once("://").ok_or_else(malformed)?;
        let starts = ["/", "?", "$request_uri", "$uri"].into_iter().filter_map(|start| rest.find(start));
        let (authority, target) = rest.split_at(starts.min().unwrap_or(rest.len()));
        if let Some((_, host)) = authority.rsplit_once('@') {
            return Err(invalid("a URL without a user and a password", &format!("{scheme}://…@{host}")));
        }
        let (name, port) = split_port(authority).ok_or_else(malformed)?;
        let host = if ["$host", "${host}", "$http_host", "${http_host}", "$best_http_host"].contains(&name) {
            AuthHost::Request
        } else {
            AuthHost::from_name(authority_host(authority).ok_or_else(malformed)?, own_namespace)
        };
        let tls = match scheme.to_ascii_lowercase().as_str() {
            "http" => false,
            "https" => true,
            // A request to the client's own host is routed inside the controller, whatever its scheme.
            "$scheme" if host == AuthHost::Request => true,
            _ => return Err(malformed()),
        };
        if !target.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"#<>`".contains(&byte)) {
            return Err(invalid("a URL in which spaces and special characters are percent-encoded", text));
        }
        let root = if target.is_empty() || target.starts_with('?') { "/" } else { "" };
        let target = Template::parse_without_groups(&format!("{root}{target}"))?;
        Ok(Self { tls, host, port: port.unwrap_or(if tls { 443 } else { 80 }), target })
    }
}

impl AuthHost {
    fn from_name(host: String, own_namespace: &str) -> Self {
        let labels: Vec<&str> = host.split('.').collect();
        let (name, namespace) = match labels[..] {
            [name] if !name.contains(':') => (name, own_namespace),
            [name, namespace, "svc"] | [name, namespace, "svc", "cluster", "local"] => (name, namespace),
            _ => return Self::Name(host),
        };
        Self::Service { namespace: namespace.to_owned(), name: name.to_owned() }
    }
}

fn query_parameter(text: &str) -> Result<String, SettingError> {
    if text.len() <= 256 && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)) {
        return Ok(text.to_owned());
    }
    Err(invalid("the name of a query parameter, such as `rd`", text))
}

fn response_headers(text: &str) -> Result<Vec<String>, SettingError> {
    let mut names: Vec<String> = Vec::new();
    for name in tokens(&text.to_ascii_lowercase())? {
        if RESERVED_HEADERS.contains(&name.as_str()) {
            return Err(invalid("a list of headers that do not frame or route the request", &name));
        }
        if !names.contains(&name) {
            names.push(name);
        }
    }
    Ok(names)
}

/// Returns whether an `auth-snippet` only sets headers that the controller sends anyway. The
/// instructions of Authelia and Authentik contain such snippets.
pub(super) fn is_redundant_snippet(snippet: &str) -> bool {
    let mut directives = snippet.split(';').map(str::trim).filter(|directive| !directive.is_empty());
    directives.all(|directive| {
        let parts: Vec<&str> = directive.split_whitespace().collect();
        let ["proxy_set_header", name, value] = parts[..] else { return false };
        let value = value.trim_matches('"');
        SENT_HEADERS.iter().any(|(sent, values)| name.eq_ignore_ascii_case(sent) && values.contains(&value))
    })
}

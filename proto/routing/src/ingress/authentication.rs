//! The annotations for basic authentication and for client certificates.

use quorate_objects::settings::{SettingError, invalid};

use super::{
    reader::{Reader, header_value, own_object},
    redirect::fixed_location,
};

/// HTTP basic authentication.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BasicAuth {
    /// The name of the Secret with the password hashes.
    pub secret: String,
    /// Whether each key of the Secret is a user. Otherwise the key `auth` is an htpasswd file.
    pub is_map: bool,
    /// The realm that browsers show.
    pub realm: String,
}

impl BasicAuth {
    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let has_secret = reader.peek("auth-secret").is_some();
        reader.read("auth-type", |value| match value {
            "basic" if has_secret => Ok(()),
            "basic" => Err(invalid("accompanied by an `auth-secret` in the same namespace", "")),
            _ => Err(invalid("`basic`", value)),
        })?;
        let namespace = reader.namespace;
        let secret = reader.read("auth-secret", |value| own_object(namespace, value));
        let is_map = reader.optional("auth-secret-type", |value| match value {
            "auth-map" => Ok(true),
            "auth-file" => Ok(false),
            _ => Err(invalid("`auth-file` or `auth-map`", value)),
        });
        let realm = reader.optional("auth-realm", header_value).unwrap_or_default();
        Some(Self { secret: secret?, is_map: is_map.unwrap_or(false), realm })
    }
}

/// Whether a client must present a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VerifyClient {
    /// It must present a valid one.
    On,
    /// It may present none, but not an invalid one.
    Optional,
}

/// The verification of client certificates, which covers the whole host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientCertificates {
    /// The name of the Secret with `ca.crt` and an optional `ca.crl`, in the namespace of the Ingress.
    pub secret: String,
    /// Whether a certificate is required.
    pub verify: VerifyClient,
    /// The maximum number of intermediate certificates.
    pub depth: u8,
    /// The URL to which a rejected client is redirected.
    pub error_page: Option<String>,
    /// Whether the backend receives the certificate.
    pub pass_certificate: bool,
    /// A regular expression that the certificate's subject must match.
    pub match_cn: Option<String>,
}

impl ClientCertificates {
    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        if reader.peek("auth-tls-verify-client").is_some_and(|value| value.eq_ignore_ascii_case("off")) {
            // nginx would reject every request, since no client has a subject.
            reader.refuse_without("auth-tls-verify-client: on", &["auth-tls-match-cn"]);
            return None;
        }
        if !reader.is_set("auth-tls-secret") {
            reader.refuse_without("auth-tls-secret", &["auth-tls-verify-client", "auth-tls-match-cn"]);
            return None;
        }
        let namespace = reader.namespace;
        let secret = reader.read("auth-tls-secret", |value| own_object(namespace, value));
        let verify = reader.optional("auth-tls-verify-client", verify_client).unwrap_or(VerifyClient::On);
        let depth = reader.optional("auth-tls-verify-depth", |value| {
            value.parse::<u8>().map_err(|_| invalid("a number from 0 to 255", value))
        });
        let error_page = reader.optional("auth-tls-error-page", fixed_location);
        let pass_certificate = reader.is_on("auth-tls-pass-certificate-to-upstream");
        let match_cn = reader.expression("auth-tls-match-cn");
        Some(Self { secret: secret?, verify, depth: depth.unwrap_or(1), error_page, pass_certificate, match_cn })
    }
}

fn verify_client(text: &str) -> Result<VerifyClient, SettingError> {
    match text.to_ascii_lowercase().as_str() {
        "on" => Ok(VerifyClient::On),
        "optional" => Ok(VerifyClient::Optional),
        _ => Err(invalid("`on`, `optional` or `off`", text)),
    }
}

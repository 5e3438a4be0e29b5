//! The reasons why an ID token is refused or the provider gives no usable answer.

use quorate_proto::error::{ApiError, Reason};
use thiserror::Error;

/// Maximum number of characters of foreign text in a message.
const MAX_PRINTED_CHARS: usize = 300;

/// Makes foreign text safe for a terminal, a log or a page. Control characters, and those that
/// reorder or hide text, are replaced.
#[must_use]
pub(crate) fn printable(text: &str) -> String {
    let replace = |letter: char| match letter {
        '\t' | '\n' | '\r' => ' ',
        ' '..='~' => letter,
        _ if letter.is_alphanumeric() => letter,
        _ => char::REPLACEMENT_CHARACTER,
    };
    let mut printed: String = text.chars().take(MAX_PRINTED_CHARS).map(replace).collect();
    if text.chars().nth(MAX_PRINTED_CHARS).is_some() {
        printed.push('…');
    }
    printed
}

/// The reason why a bearer token is not a valid ID token.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum TokenError {
    #[error("the cluster has no identity provider")]
    NoProvider,
    #[error("the bearer token is {size} bytes, the limit is {limit}")]
    TooLarge { size: usize, limit: usize },
    #[error("the bearer token is not a signed JSON Web Token")]
    Malformed,
    #[error("the bearer token was not issued by this cluster or its identity provider: its issuer is `{0}`")]
    Issuer(String),
    #[error(
        "the ID token is signed with `{0}`, not with RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 or EdDSA"
    )]
    Algorithm(String),
    #[error("the ID token requires an extension (`crit`) that is not supported")]
    CriticalExtension,
    #[error("the ID token is not signed by any known key of the identity provider")]
    Signature,
    #[error("the ID token is not meant for the client `{0}`")]
    Audience(String),
    #[error("the bearer token is not an ID token: {0}")]
    NotAnIdToken(String),
    #[error("the ID token was issued to another client: its claim `azp` is `{0}`")]
    AuthorizedParty(String),
    #[error("the ID token has several audiences, but no claim `azp` that names its client")]
    NoAuthorizedParty,
    #[error("the ID token has expired")]
    Expired,
    #[error("the ID token is not valid yet")]
    NotYetValid,
    #[error("the claim `{name}` of the ID token must be {expected}")]
    Claim { name: String, expected: &'static str },
    #[error("the ID token has no claim `{0}`, which holds the user name")]
    NoUsername(String),
    #[error("the ID token lacks the required value of the claim `{0}`")]
    RequiredClaim(String),
    #[error("the identity provider has not verified the user's email address")]
    EmailNotVerified,
    #[error("the user name `{0}` is reserved for the cluster")]
    ReservedName(String),
}

impl From<TokenError> for ApiError {
    fn from(error: TokenError) -> Self {
        let hint = match error {
            TokenError::Expired | TokenError::Issuer(_) | TokenError::Audience(_) | TokenError::Malformed => {
                "run `quorate login`"
            }
            TokenError::Signature => {
                "run `quorate login`; if that fails too, `quorate status` shows whether the cluster can fetch the keys"
            }
            TokenError::NotAnIdToken(_) => "send the `id_token` of the provider's response, or run `quorate login`",
            TokenError::AuthorizedParty(_) | TokenError::NoAuthorizedParty => {
                "request the token as the client in `oidc-client-id`, or run `quorate login`"
            }
            TokenError::EmailNotVerified => {
                "the provider must send `email_verified: true`, for which Authentik needs a scope mapping"
            }
            TokenError::NotYetValid => "compare the clocks of the identity provider and the nodes",
            TokenError::TooLarge { .. } => "have the identity provider put fewer groups into the token",
            TokenError::NoUsername(_) => "an administrator can request its scope with `oidc-extra-scopes`",
            TokenError::ReservedName(_) => "an administrator can keep the names apart with `oidc-username-prefix`",
            _ => "ask an administrator to compare the cluster's `oidc-*` settings with the identity provider's",
        };
        Self::new(Reason::Unauthorized, "Unauthorized", error.to_string()).hint(hint)
    }
}

/// The reason why the identity provider gave no usable answer.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ProviderError {
    /// The connection or the exchange failed, or took too long.
    #[error("no response from {url}: {because}")]
    Unreachable {
        /// The endpoint.
        url: String,
        /// The cause.
        because: String,
    },
    /// The response has an unexpected status, and is not an OAuth error.
    #[error("{url} responded with status {status}")]
    Status {
        /// The endpoint.
        url: String,
        /// The HTTP status code.
        status: u16,
    },
    /// The response is malformed or exceeds a limit.
    #[error("the identity provider's {what} is invalid: {because}")]
    Invalid {
        /// The document or the field.
        what: &'static str,
        /// The defect.
        because: String,
    },
    /// The discovery document names another issuer than the settings.
    #[error("the identity provider calls itself `{0}`, which `oidc-issuer-url` must match exactly")]
    Issuer(String),
    /// The discovery document lacks an endpoint.
    #[error("the identity provider publishes no `{0}`")]
    NoEndpoint(&'static str),
    /// The provider responded with an OAuth error that has no variant of its own.
    #[error("the identity provider refused the request with `{code}`{detail}")]
    Refused {
        /// The error code.
        code: String,
        /// The description after a colon, or nothing.
        detail: String,
    },
    /// The refresh token or the device code is not valid any more.
    #[error("the identity provider has ended the session")]
    InvalidGrant,
    /// The user or the provider's policy refused the login.
    #[error("the login was denied")]
    Denied,
    /// The user did not confirm the code in time.
    #[error("the code expired before it was confirmed")]
    Expired,
    /// The provider granted the request, but only with other tokens.
    #[error("the identity provider returned no ID token")]
    NoIdToken,
}

impl ProviderError {
    pub(super) fn invalid(what: &'static str, because: &dyn std::fmt::Display) -> Self {
        Self::Invalid { what, because: printable(&because.to_string()) }
    }

    /// Converts the fields `error` and `error_description` of a response.
    pub(super) fn from_oauth(code: &str, description: Option<&str>) -> Self {
        match code {
            "access_denied" | "authorization_declined" => Self::Denied,
            "expired_token" => Self::Expired,
            "invalid_grant" => Self::InvalidGrant,
            _ => {
                let detail = description.map(|text| format!(": {}", printable(text))).unwrap_or_default();
                Self::Refused { code: printable(code), detail }
            }
        }
    }

    /// Returns whether the same request may succeed later.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::Status { status: 429 | 500.., .. })
    }

    /// Converts this to a user-facing error with the summary `what`.
    #[must_use]
    pub fn to_api_error(&self, what: &str) -> ApiError {
        let hint = match self {
            _ if self.is_transient() => "check that the identity provider is reachable, and that `oidc-ca` trusts it",
            Self::Denied | Self::Expired | Self::InvalidGrant => "log in again",
            Self::Issuer(_) | Self::Status { status: 300..=399 | 404, .. } => {
                "an administrator sets `oidc-issuer-url` to the `issuer` of the provider's discovery document"
            }
            Self::Refused { code, .. } if code == "invalid_scope" => {
                "the provider must allow the client the scope `openid` and those in `oidc-extra-scopes`"
            }
            _ => {
                "`oidc-client-id` must name a public client that may use the scope `openid`, and the device flow or \
                 that of `quorate login --browser`; Google also needs `oidc-client-secret`"
            }
        };
        let reason = if self.is_transient() { Reason::Unavailable } else { Reason::Unauthorized };
        ApiError::new(reason, what, self.to_string()).hint(hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_names_the_setting_that_is_wrong() {
        let refused = |code: &str| ProviderError::Refused { code: code.to_owned(), detail: String::new() };
        let status = |status| ProviderError::Status { url: "https://id.test".to_owned(), status };
        for (error, setting) in [
            (ProviderError::Issuer("https://id.test/".to_owned()), "`oidc-issuer-url`"),
            (status(404), "`oidc-issuer-url`"),
            (status(302), "`oidc-issuer-url`"),
            (refused("unauthorized_client"), "`oidc-client-id`"),
            (refused("invalid_scope"), "`oidc-extra-scopes`"),
        ] {
            let hint = error.to_api_error("failed to log in").hint.unwrap();
            assert!(hint.contains(setting), "{error}: {hint}");
        }
    }

    #[test]
    fn printable_text_cannot_control_a_terminal() {
        assert_eq!(printable("Zoë's\r\n\u{1b}[2J\u{9b}\u{202e}x"), "Zoë's  \u{fffd}[2J\u{fffd}\u{fffd}x");
        assert_eq!(printable(&"a".repeat(9000)), "a".repeat(MAX_PRINTED_CHARS) + "…");
    }
}

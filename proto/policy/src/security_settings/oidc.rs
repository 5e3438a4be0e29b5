//! The settings of OpenID Connect, named after kube-apiserver's flags.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use quorate_objects::{
    identity::{SYSTEM_PREFIX, to_pem},
    settings::{SettingError, invalid},
};
use quorate_proto::rpc::login::BearerToken;
use url::Url;

use super::unknown_key;

/// The provider's HTTPS URL, exactly as in the claim `iss`, including a trailing slash.
/// Manual: settings/oidc; default: Required
const ISSUER_URL: &str = "oidc-issuer-url";
/// The ID of the cluster's client at the provider. A token's claim `aud` must contain this ID, and its [claim
/// `azp`](security.md#single-sign-on), if present, must equal it.
/// Manual: settings/oidc; default: Required
const CLIENT_ID: &str = "oidc-client-id";
/// A client secret, which Google demands even of a public client. **Anyone who can reach a node can read this value,**
/// so never enter the secret of a confidential client.
/// Manual: settings/oidc; default: None
const CLIENT_SECRET: &str = "oidc-client-secret";
/// The CA certificates, in PEM format, with which the provider is verified.
/// Manual: settings/oidc; default: The machine's trusted roots
const CA: &str = "oidc-ca";
/// The claim that holds the user name. Choose a claim that users cannot edit themselves. If you choose `email`, the
/// cluster refuses a token whose `email_verified` is false.
/// Manual: settings/oidc; default: `sub`
const USERNAME_CLAIM: &str = "oidc-username-claim";
/// The text that the cluster puts before each user name. The value `-` means no prefix.
/// Manual: settings/oidc; default: None if the claim is `email`, or else the issuer followed by `#`
const USERNAME_PREFIX: &str = "oidc-username-prefix";
/// The claim that holds the user's group, or a list of groups.
/// Manual: settings/oidc; default: No groups
const GROUPS_CLAIM: &str = "oidc-groups-claim";
/// The text that the cluster puts before each group name. Without a prefix, a group of the provider gets all roles that
/// are bound to a group of the same name for users with certificates. It needs `oidc-groups-claim`.
/// Manual: settings/oidc; default: None
const GROUPS_PREFIX: &str = "oidc-groups-prefix";
/// Claims that a token must have, as one `CLAIM=VALUE` per line.
/// Manual: settings/oidc; default: None
const REQUIRED_CLAIM: &str = "oidc-required-claim";
/// Scopes that a login requests besides `openid`, separated by commas.
/// Manual: settings/oidc; default: None
const EXTRA_SCOPES: &str = "oidc-extra-scopes";

const KEYS: [&str; 10] = [
    ISSUER_URL,
    CLIENT_ID,
    CLIENT_SECRET,
    CA,
    USERNAME_CLAIM,
    USERNAME_PREFIX,
    GROUPS_CLAIM,
    GROUPS_PREFIX,
    REQUIRED_CLAIM,
    EXTRA_SCOPES,
];

/// The value of `oidc-username-prefix` that selects no prefix.
const NO_PREFIX: &str = "-";

/// Maximum size of `oidc-ca` in bytes. The settings are parsed for each request with an ID token.
const MAX_CA_SIZE: usize = 32 << 10;

/// Maximum size of any other value in bytes.
const MAX_VALUE_SIZE: usize = 1 << 10;

/// The OpenID Connect provider whose ID tokens authenticate users.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OidcSettings {
    /// The tokens that are accepted, and the users that they identify.
    pub rules: ClaimRules,
    /// The certificates, in PEM, that vouch for the provider. Empty for the host's trusted roots.
    pub ca: String,
    /// The scopes that a login requests in addition to `openid`.
    pub extra_scopes: Vec<String>,
    /// The secret that some providers demand even of a native app. Clients without credentials receive it.
    pub client_secret: Option<BearerToken>,
}

/// The rules that map the claims of an ID token to a user.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClaimRules {
    /// The provider's URL, which must equal the claim `iss`.
    pub issuer: String,
    /// The cluster's client ID, which the claim `aud` must contain.
    pub client_id: String,
    /// The claim that holds the user name.
    pub username_claim: String,
    /// The text that is prepended to the user name, with the default applied.
    pub username_prefix: String,
    /// The claim that holds the groups.
    pub groups_claim: Option<String>,
    /// The text that is prepended to each group.
    pub groups_prefix: String,
    /// The claims that a token must have, with their values.
    pub required_claims: BTreeMap<String, String>,
}

impl OidcSettings {
    /// Parses the entries whose keys start with `oidc-`. One invalid entry disables the provider.
    pub(super) fn parse<'a>(entries: &[(&'a str, &str)]) -> Result<Option<Self>, Vec<(&'a str, SettingError)>> {
        let mut settings = Self::default();
        let mut errors: Vec<(&'a str, SettingError)> = Vec::new();
        for &(key, value) in entries {
            if let Err(error) = settings.set(key, value) {
                errors.push((key, error));
            }
        }

        // As with a flag, an empty value selects the default.
        let is_set = |wanted: &str| entries.iter().any(|(key, value)| *key == wanted && !value.is_empty());
        let first_set = KEYS.into_iter().find(|key| is_set(key));
        if let Some(needed_by) = first_set {
            for key in [ISSUER_URL, CLIENT_ID] {
                if !is_set(key) {
                    errors.push((key, SettingError::Missing { needed_by }));
                }
            }
        }
        if is_set(GROUPS_PREFIX) && !is_set(GROUPS_CLAIM) {
            errors.push((GROUPS_CLAIM, SettingError::Missing { needed_by: GROUPS_PREFIX }));
        }
        if !errors.is_empty() {
            return Err(errors);
        }
        settings.rules.apply_defaults();
        Ok(first_set.is_some().then_some(settings))
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), SettingError> {
        if value.is_empty() && KEYS.contains(&key) {
            return Ok(());
        }
        let rules = &mut self.rules;
        match key {
            ISSUER_URL => rules.issuer = issuer(value)?,
            CLIENT_ID => rules.client_id = line(value)?,
            CLIENT_SECRET => self.client_secret = Some(secret(value)?),
            CA => self.ca = certificates(value)?,
            USERNAME_CLAIM => rules.username_claim = line(value)?,
            USERNAME_PREFIX => rules.username_prefix = prefix(value)?,
            GROUPS_CLAIM => rules.groups_claim = Some(line(value)?),
            GROUPS_PREFIX => rules.groups_prefix = prefix(value)?,
            REQUIRED_CLAIM => rules.required_claims = required_claims(value)?,
            EXTRA_SCOPES => self.extra_scopes = scopes(value)?,
            _ => return Err(unknown_key()),
        }
        Ok(())
    }
}

impl ClaimRules {
    fn apply_defaults(&mut self) {
        if self.username_claim.is_empty() {
            "sub".clone_into(&mut self.username_claim);
        }
        if self.username_prefix == NO_PREFIX {
            self.username_prefix.clear();
        } else if self.username_prefix.is_empty() && self.username_claim != "email" {
            self.username_prefix = format!("{}#", self.issuer);
        }
    }
}

fn check_size(text: &str) -> Result<(), SettingError> {
    if text.len() > MAX_VALUE_SIZE { Err(invalid("at most 1024 bytes long", text)) } else { Ok(()) }
}

fn line(text: &str) -> Result<String, SettingError> {
    check_size(text)?;
    if text.contains(char::is_control) {
        return Err(invalid("one line of text", &text.escape_default().to_string()));
    }
    Ok(text.to_owned())
}

/// Like [`line()`], but the error does not quote the value.
fn secret(text: &str) -> Result<BearerToken, SettingError> {
    line(text).map(BearerToken).map_err(|_| invalid("one line of at most 1024 bytes", "(hidden)"))
}

/// Validates the issuer. It is kept as written, because tokens must match it exactly.
fn issuer(text: &str) -> Result<String, SettingError> {
    let issuer = line(text)?;
    let is_plain = |url: Url| {
        url.username().is_empty() && url.password().is_none() && url.query().is_none() && url.fragment().is_none()
    };
    if !text.starts_with("https://") || text.contains(' ') || !Url::parse(text).is_ok_and(is_plain) {
        return Err(invalid("a URL of the form `https://host[:port][/path]`", text));
    }
    if text.ends_with("/.well-known/openid-configuration") {
        return Err(invalid("the URL without `/.well-known/openid-configuration`", text));
    }
    Ok(issuer)
}

fn prefix(text: &str) -> Result<String, SettingError> {
    if text.starts_with(SYSTEM_PREFIX) {
        return Err(invalid("a prefix that does not start with the reserved `system:`", text));
    }
    line(text)
}

/// Parses one `CLAIM=VALUE` per line. A value may contain commas and `#`.
fn required_claims(text: &str) -> Result<BTreeMap<String, String>, SettingError> {
    check_size(text)?;
    let mut claims = BTreeMap::new();
    for entry in text.lines().map(str::trim).filter(|entry| !entry.is_empty()) {
        let pair = entry.split_once('=').filter(|(claim, _)| !claim.is_empty());
        let (claim, value) = pair.ok_or_else(|| invalid("one `CLAIM=VALUE` per line", entry))?;
        // Keeping only one of two values would drop a restriction.
        if claims.insert(claim.trim().to_owned(), value.trim().to_owned()).is_some() {
            return Err(invalid("a list that names each claim once", entry));
        }
    }
    Ok(claims)
}

/// Parses scopes (RFC 6749, section 3.3) that are separated by commas or whitespace.
fn scopes(text: &str) -> Result<Vec<String>, SettingError> {
    check_size(text)?;
    let mut scopes = Vec::new();
    for scope in text.split(|letter: char| letter == ',' || letter.is_whitespace()) {
        if !scope.bytes().all(|byte| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\\')) {
            return Err(invalid("a list of scopes, separated by commas", scope));
        }
        if !scope.is_empty() && scope != "openid" {
            scopes.push(scope.to_owned());
        }
    }
    Ok(scopes)
}

/// Returns the certificates of a PEM bundle without the text around them. Clients without
/// credentials receive the result.
fn certificates(text: &str) -> Result<String, SettingError> {
    const EXPECTED: &str = "certificates in PEM format";
    if text.len() > MAX_CA_SIZE {
        return Err(invalid("at most 32 KiB long", &format!("{} bytes", text.len())));
    }
    let mut bundle = String::new();
    for block in text.split("-----BEGIN ").skip(1) {
        let (label, rest) = block.split_once("-----").unwrap_or_default();
        let (body, _) = rest.split_once("-----END ").unwrap_or_default();
        let encoded: String = body.split_whitespace().collect();
        let is_certificate = label == "CERTIFICATE" && !encoded.is_empty() && BASE64.decode(encoded.as_bytes()).is_ok();
        // The error quotes only the label, because the block may be a private key.
        let malformed = || invalid(EXPECTED, &format!("BEGIN {label} …"));
        bundle.push_str(&to_pem(&encoded).filter(|_| is_certificate).ok_or_else(malformed)?);
    }
    if bundle.is_empty() { Err(invalid(EXPECTED, text)) } else { Ok(bundle) }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{super::tests::parse, *};

    /// Parses a minimal valid configuration with `more` entries.
    fn parse_with(more: &Value) -> (Option<OidcSettings>, Vec<String>) {
        let mut data = json!({ISSUER_URL: "https://id.test/realm/", CLIENT_ID: "quorate"});
        data.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let (settings, errors) = parse(&data);
        (settings.oidc, errors)
    }

    #[test]
    fn username_prefix_has_the_defaults_of_kubernetes() {
        for (claim, prefix, expected) in [
            ("", "", "https://id.test/realm/#"),
            ("preferred_username", "", "https://id.test/realm/#"),
            ("email", "", ""),
            ("email", "oidc:", "oidc:"),
            ("sub", "-", ""),
        ] {
            let rules = parse_with(&json!({USERNAME_CLAIM: claim, USERNAME_PREFIX: prefix})).0.unwrap().rules;
            assert_eq!(rules.username_prefix, expected, "{claim} {prefix}");
            assert_eq!(rules.username_claim, if claim.is_empty() { "sub" } else { claim });
        }
    }

    #[test]
    fn no_entries_or_only_empty_ones_configure_no_provider() {
        for data in [json!({}), json!({ISSUER_URL: "", CLIENT_ID: " "})] {
            let (settings, errors) = parse(&data);
            assert_eq!((settings.oidc, errors), (None, Vec::new()));
        }
    }

    #[test]
    fn lists_and_bundles_are_read_as_people_save_them() {
        let ca = "subject=CN=root\r\n-----BEGIN CERTIFICATE-----\r\nAA\r\nEC\r\n-----END CERTIFICATE-----\r\n\
            \u{feff}-----BEGIN CERTIFICATE-----\n  AQ==\n-----END CERTIFICATE-----";
        let more = json!({CA: ca, EXTRA_SCOPES: "openid, email\r\ngroups", REQUIRED_CLAIM: "hd = a,b#c\r\n\r\nx=y=z"});
        let settings = parse_with(&more).0.unwrap();
        assert_eq!(settings.ca, to_pem("AAEC").unwrap() + &to_pem("AQ==").unwrap());
        assert_eq!(settings.extra_scopes, ["email", "groups"]);
        assert_eq!(json!(settings.rules.required_claims), json!({"hd": "a,b#c", "x": "y=z"}));
    }

    #[test]
    fn one_invalid_entry_is_reported_and_disables_the_provider() {
        let key = "-----BEGIN PRIVATE KEY-----\nU0VDUkVU\n-----END PRIVATE KEY-----";
        for (more, expected) in [
            (json!({ISSUER_URL: "http://id.test"}), "oidc-issuer-url must be a URL of the form `https://host"),
            (json!({ISSUER_URL: "https://id.test/?a=b"}), "oidc-issuer-url must be a URL of the form"),
            (json!({ISSUER_URL: "https://ada@id.test"}), "oidc-issuer-url must be a URL of the form"),
            (json!({ISSUER_URL: "https://id.test/.well-known/openid-configuration"}), "the URL without"),
            (json!({ISSUER_URL: ""}), "oidc-issuer-url is required when `oidc-client-id` is set"),
            (json!({CLIENT_ID: ""}), "oidc-client-id is required when `oidc-issuer-url` is set"),
            (json!({CLIENT_ID: "a\nb"}), "oidc-client-id must be one line of text"),
            (json!({CLIENT_ID: "a".repeat(1025)}), "oidc-client-id must be at most 1024 bytes long"),
            (json!({CLIENT_SECRET: "a\nb"}), "must be one line of at most 1024 bytes, not `(hidden)`"),
            (json!({GROUPS_PREFIX: "sso:"}), "oidc-groups-claim is required when `oidc-groups-prefix` is set"),
            (json!({USERNAME_PREFIX: "system:"}), "does not start with the reserved `system:`"),
            (json!({REQUIRED_CLAIM: "hd"}), "oidc-required-claim must be one `CLAIM=VALUE` per line"),
            (json!({REQUIRED_CLAIM: "hd=a\nhd=b"}), "names each claim once"),
            (json!({EXTRA_SCOPES: "\"email\""}), "oidc-extra-scopes must be a list of scopes"),
            (json!({CA: "/etc/ssl/ca.pem"}), "oidc-ca must be certificates in PEM format, not `/etc/ssl/ca.pem`"),
            (json!({CA: key}), "oidc-ca must be certificates in PEM format, not `BEGIN PRIVATE KEY …`"),
            (json!({CA: "A".repeat(MAX_CA_SIZE + 1)}), "oidc-ca must be at most 32 KiB long"),
            (json!({"oidc-ca-file": ""}), "oidc-ca-file is not a security setting"),
        ] {
            let (settings, errors) = parse_with(&more);
            assert_eq!(settings, None, "{more}");
            assert!(errors.len() == 1 && errors[0].contains(expected), "{more}: {errors:?}");
        }
    }
}

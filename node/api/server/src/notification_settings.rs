//! The receivers of notifications, in the Secret `kube-system/quorate-notifications` (pure).
//!
//! Each key of the Secret is a receiver's name, and its value is a [`Receiver`] as JSON.
//!
//! Invariant: no error quotes a value, because URLs and tokens are secrets.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use data_encoding::BASE64;
use quorate_objects::{kinds::SECRETS, object::Object, settings, snapshot::Snapshot};
use serde::{Deserialize, Serialize};
use serde_json::json;
use thiserror::Error;
use url::Url;

/// The namespace of the Secret.
pub const NAMESPACE: &str = "kube-system";
/// The name of the Secret.
pub const NAME: &str = "quorate-notifications";

/// Maximum number of receivers.
/// Manual: limits/notifications
pub const MAX_RECEIVERS: usize = 8;
/// Maximum size of a CA bundle in bytes, which is the largest setting.
pub const MAX_CA_SIZE: usize = 32 << 10;

const MAX_NAME_LEN: usize = 32;
const MAX_URL_SIZE: usize = 2048;
const MAX_TOKEN_SIZE: usize = 4096;
const MAX_SITE_LEN: usize = 63;
const MAX_TEST_ID_SIZE: usize = 64;
const MIN_INTERVAL_SECONDS: u64 = 5;
const MAX_INTERVAL_SECONDS: u64 = 24 * 3600;
const DEFAULT_MESSAGE_INTERVAL_SECONDS: u64 = 300;
const DEFAULT_HEARTBEAT_INTERVAL_SECONDS: u64 = 60;

/// The requests that a receiver expects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// Problems as JSON objects.
    Json,
    /// Problems as the text of a Slack-compatible incoming webhook.
    Slack,
    /// Problems as a message to an ntfy topic.
    Ntfy,
    /// Problems as an Adaptive Card for a workflow of Microsoft Teams.
    Teams,
    /// Problems as text for a Discord webhook.
    Discord,
    /// Problems as text from a Telegram bot.
    Telegram,
    /// No problems, but a periodic GET for as long as the cluster has a quorum.
    Heartbeat,
}

impl Format {
    /// Returns the name in the settings.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Json => "json",
            Self::Slack => "slack",
            Self::Ntfy => "ntfy",
            Self::Teams => "teams",
            Self::Discord => "discord",
            Self::Telegram => "telegram",
            Self::Heartbeat => "heartbeat",
        }
    }
}

/// A server that is notified. It does not implement `Debug`, so that it cannot reach a log.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Receiver {
    /// The requests that it expects.
    pub format: Format,
    /// The HTTP or HTTPS URL. A user and a password in it are sent as basic authentication.
    pub url: String,
    /// A bearer token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The certificates, in PEM, that vouch for the server instead of the host's trusted roots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// The cluster's name in messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// The interval between heartbeats, or between messages in the long run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval_seconds: Option<u64>,
    /// The ID of a requested test. The leader sends one test message for each new ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub test: Option<String>,
}

/// An invalid receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ReceiverError {
    /// The name is malformed.
    #[error("a receiver's name must have 1 to {MAX_NAME_LEN} lower-case letters, digits and hyphens")]
    Name,
    /// There are too many receivers.
    #[error("a cluster can have at most {MAX_RECEIVERS} receivers")]
    Count,
    /// The value is not the JSON of a receiver.
    #[error(
        "a receiver must be a JSON object with `url` and `format` (json, slack, ntfy, teams, discord, telegram or \
         heartbeat), and optionally `token`, `ca`, `site` and `intervalSeconds`"
    )]
    Syntax,
    /// The URL is malformed.
    #[error("the URL must start with https:// or http://, and have no spaces and at most {MAX_URL_SIZE} bytes")]
    Url,
    /// The URL of an ntfy server has no path.
    #[error("an ntfy URL must end in the topic")]
    Topic,
    /// The URL of a Telegram bot lacks the method or the chat.
    #[error(
        "a Telegram URL must have the form https://api.telegram.org/botTOKEN/sendMessage?chat_id=CHAT, without `parse_mode`"
    )]
    TelegramUrl,
    /// The token is malformed.
    #[error("the token must have 1 to {MAX_TOKEN_SIZE} ASCII characters and no spaces")]
    Token,
    /// Both kinds of authentication are set.
    #[error("a token cannot be combined with a user or a password in the URL")]
    TwoCredentials,
    /// The CA bundle is malformed.
    #[error("the CA bundle must have only certificates in PEM, and at most {MAX_CA_SIZE} bytes")]
    Ca,
    /// A CA bundle is set for plain HTTP.
    #[error("a CA bundle needs an https:// URL")]
    CaWithoutTls,
    /// The site name is malformed.
    #[error("the site name must be one line of 1 to {MAX_SITE_LEN} characters")]
    Site,
    /// The interval is out of range.
    #[error("the interval must be from {MIN_INTERVAL_SECONDS} seconds to 24 hours")]
    Interval,
}

impl Receiver {
    /// Creates a receiver with the default settings.
    #[must_use]
    pub const fn new(format: Format, url: String) -> Self {
        Self { format, url, token: None, ca: None, site: None, interval_seconds: None, test: None }
    }

    /// Parses and validates the decoded value of a key of the Secret.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub fn parse(value: &[u8]) -> Result<Self, ReceiverError> {
        let (text, _, has_invalid_bytes) = encoding_rs::UTF_8.decode(value);
        if has_invalid_bytes {
            return Err(ReceiverError::Syntax);
        }
        // The parser's own message would quote the value.
        let receiver: Self = serde_json::from_str(&text).map_err(|_| ReceiverError::Syntax)?;
        receiver.validate()?;
        Ok(receiver)
    }

    /// Returns the value for the Secret's `data`.
    #[must_use]
    pub fn to_data(&self) -> String {
        BASE64.encode(json!(self).to_string().as_bytes())
    }

    /// Checks the settings.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub fn validate(&self) -> Result<(), ReceiverError> {
        let url = self.parsed_url()?;
        if self.format == Format::Ntfy && url.path() == "/" {
            return Err(ReceiverError::Topic);
        }
        if self.format == Format::Telegram {
            let names_chat = url.path().ends_with("/sendMessage") && has_parameter(&url, "chat_id");
            // With `parse_mode`, Telegram would read a cause as markup.
            if !names_chat || has_parameter(&url, "parse_mode") {
                return Err(ReceiverError::TelegramUrl);
            }
        }
        if let Some(token) = &self.token {
            if !(1..=MAX_TOKEN_SIZE).contains(&token.len()) || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(ReceiverError::Token);
            }
            if has_user_info(&url) {
                return Err(ReceiverError::TwoCredentials);
            }
        }
        if let Some(ca) = &self.ca {
            if ca.len() > MAX_CA_SIZE || !is_certificate_bundle(ca) {
                return Err(ReceiverError::Ca);
            }
            if url.scheme() != "https" {
                return Err(ReceiverError::CaWithoutTls);
            }
        }
        if let Some(site) = &self.site
            && (!(1..=MAX_SITE_LEN).contains(&site.chars().count()) || site.contains(char::is_control))
        {
            return Err(ReceiverError::Site);
        }
        if !(MIN_INTERVAL_SECONDS..=MAX_INTERVAL_SECONDS).contains(&self.interval().as_secs()) {
            return Err(ReceiverError::Interval);
        }
        if self.test.as_ref().is_some_and(|id| id.len() > MAX_TEST_ID_SIZE) {
            return Err(ReceiverError::Syntax);
        }
        Ok(())
    }

    /// Returns the interval between heartbeats, or between messages in the long run.
    #[must_use]
    pub fn interval(&self) -> Duration {
        let default =
            if self.wants_problems() { DEFAULT_MESSAGE_INTERVAL_SECONDS } else { DEFAULT_HEARTBEAT_INTERVAL_SECONDS };
        Duration::from_secs(self.interval_seconds.unwrap_or(default))
    }

    /// Returns whether it is sent problems, as opposed to heartbeats.
    #[must_use]
    pub fn wants_problems(&self) -> bool {
        self.format != Format::Heartbeat
    }

    pub(crate) fn parsed_url(&self) -> Result<Url, ReceiverError> {
        // The parser would drop line breaks, and so join the lines of a file.
        if self.url.len() > MAX_URL_SIZE || self.url.contains(char::is_whitespace) {
            return Err(ReceiverError::Url);
        }
        let mut url = Url::parse(&self.url).map_err(|_| ReceiverError::Url)?;
        // Otherwise Discord reports a success before it has saved the message.
        if self.format == Format::Discord && !has_parameter(&url, "wait") {
            url.query_pairs_mut().append_pair("wait", "true");
        }
        if matches!(url.scheme(), "https" | "http") { Ok(url) } else { Err(ReceiverError::Url) }
    }
}

fn has_parameter(url: &Url, wanted: &str) -> bool {
    url.query_pairs().any(|(name, value)| name == wanted && !value.is_empty())
}

pub(crate) fn has_user_info(url: &Url) -> bool {
    !url.username().is_empty() || url.password().is_some()
}

fn is_certificate_bundle(text: &str) -> bool {
    let Ok(blocks) = pem::parse_many(text) else { return false };
    !blocks.is_empty() && blocks.iter().all(|block| block.tag() == "CERTIFICATE")
}

/// Checks the name of a receiver.
///
/// # Errors
/// Fails if it is malformed.
pub fn check_name(name: &str) -> Result<(), ReceiverError> {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    if (1..=MAX_NAME_LEN).contains(&name.len()) && name.bytes().all(is_allowed) {
        Ok(())
    } else {
        Err(ReceiverError::Name)
    }
}

/// The contents of the Secret.
#[derive(Default)]
pub struct NotificationSettings {
    /// The valid receivers, by name.
    pub receivers: BTreeMap<String, Receiver>,
    /// The keys that are not valid receivers. An earlier release may have stored some.
    pub invalid: BTreeMap<String, ReceiverError>,
}

impl NotificationSettings {
    /// Reads the cluster's settings.
    #[must_use]
    pub fn read(snapshot: &Snapshot) -> Arc<Self> {
        settings::read(snapshot, &SECRETS, NAME, Self::parse)
    }

    /// Parses the Secret.
    #[must_use]
    pub fn parse(secret: &Object) -> Self {
        let mut settings = Self::default();
        for (name, value) in secret.strings(&["data"]) {
            if let Err(error) = settings.add(name, value) {
                settings.invalid.insert(name.to_owned(), error);
            }
        }
        settings
    }

    fn add(&mut self, name: &str, encoded: &str) -> Result<(), ReceiverError> {
        check_name(name)?;
        if self.receivers.len() == MAX_RECEIVERS {
            return Err(ReceiverError::Count);
        }
        let value = BASE64.decode(encoded.as_bytes()).map_err(|_| ReceiverError::Syntax)?;
        self.receivers.insert(name.to_owned(), Receiver::parse(&value)?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};
    use serde_json::Value;

    use super::*;

    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\r\nAAAA\r\n-----END CERTIFICATE-----\r\n";

    fn parse(changes: &Value) -> Option<ReceiverError> {
        let mut value = json!({"format": "json", "url": "https://hooks.test/s3cret"});
        json_patch::merge(&mut value, changes);
        Receiver::parse(format!("\u{feff}{value}\r\n").as_bytes()).err()
    }

    #[test]
    fn invalid_settings_are_rejected_without_quoting_them() {
        let telegram = |rest: &str| json!({"format": "telegram", "url": format!("https://t.test/bot1:s3cret{rest}")});
        for (changes, expected) in [
            (json!({}), None),
            (telegram("/sendMessage?chat_id=-1"), None),
            (telegram("/sendMessage?chat_id="), Some(ReceiverError::TelegramUrl)),
            (telegram("?chat_id=-1"), Some(ReceiverError::TelegramUrl)),
            (telegram("/sendMessage?chat_id=-1&parse_mode=HTML"), Some(ReceiverError::TelegramUrl)),
            (json!({"url": "http://ada:s3cret@[::1]:8080/topic?a=b", "format": "ntfy"}), None),
            (json!({"token": "s3cret", "ca": CERTIFICATE, "site": "Zürich", "intervalSeconds": 5}), None),
            (json!({"format": "s3cret"}), Some(ReceiverError::Syntax)),
            (json!({"s3cret": 1}), Some(ReceiverError::Syntax)),
            (json!({"url": "hooks.test/s3cret"}), Some(ReceiverError::Url)),
            (json!({"url": "file:///s3cret"}), Some(ReceiverError::Url)),
            (json!({"url": "https://hooks.test/\ns3cret"}), Some(ReceiverError::Url)),
            (json!({"url": "https://ntfy.test", "format": "ntfy"}), Some(ReceiverError::Topic)),
            (json!({"token": "s3cret\r\nHost: a"}), Some(ReceiverError::Token)),
            (json!({"token": "s3cret", "url": "https://ada@hooks.test"}), Some(ReceiverError::TwoCredentials)),
            (json!({"ca": "s3cret"}), Some(ReceiverError::Ca)),
            (json!({"ca": CERTIFICATE.replace("CERTIFICATE", "PRIVATE KEY")}), Some(ReceiverError::Ca)),
            (json!({"ca": CERTIFICATE, "url": "http://hooks.test"}), Some(ReceiverError::CaWithoutTls)),
            (json!({"site": "a\nb"}), Some(ReceiverError::Site)),
            (json!({"intervalSeconds": 4}), Some(ReceiverError::Interval)),
        ] {
            let error = parse(&changes);
            assert_eq!(error, expected, "{changes}");
            assert!(error.is_none_or(|error| !error.to_string().contains("s3cret")));
        }
    }

    #[test]
    fn invalid_and_surplus_receivers_do_not_affect_the_others() {
        let value = Receiver::new(Format::Slack, "https://hooks.test/a".to_owned()).to_data();
        let mut data: BTreeMap<String, &str> =
            (0..=MAX_RECEIVERS).map(|number| (format!("r{number}"), value.as_str())).collect();
        data.insert("Upper".to_owned(), &value);
        data.insert("broken".to_owned(), "e30=");
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": NAME}, "data": data});
        let settings = NotificationSettings::parse(&Object::from_value(secret).unwrap());
        assert_eq!(settings.receivers.len(), MAX_RECEIVERS);
        let errors: Vec<ReceiverError> = settings.invalid.into_values().collect();
        assert_eq!(errors, [ReceiverError::Name, ReceiverError::Syntax, ReceiverError::Count]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn stored_receiver_is_read_as_it_was_validated(url in "https?://\\PC{0,20}", site in "\\PC{0,70}") {
            let receiver = Receiver { site: Some(site), ..Receiver::new(Format::Json, url) };
            let read = Receiver::parse(&BASE64.decode(receiver.to_data().as_bytes()).unwrap());
            let expected = receiver.validate().map(|()| receiver.clone());
            prop_assert!(read == expected);
        }
    }
}

//! A context outside the config file: in a line of text, or in the environment of a CI job.
//!
//! The line is `QRC1.` and, in URL-safe base64, a config file that has this one context. Such a config
//! file is accepted too, because `quorate user add -o context` prints one.
//!
//! Invariant: no error quotes the input, which holds a private key.

use std::{env, path::Path};

use data_encoding::BASE64URL_NOPAD;
use quorate_args::Global;
use quorate_proto::error::{ApiError, Reason};
use thiserror::Error;

use crate::config::{Config, Context};

/// The variable gives the CLI an [exported context](security.md#contexts), in place of the current one.
/// Manual: settings/variables
pub const VARIABLE: &str = "QUORATE_CONTEXT_DATA";

/// The name under which the context of [`VARIABLE`] is selected. It is never saved.
pub const ENVIRONMENT_NAME: &str = "(environment)";

/// Maximum size of an exported context in bytes. One with a dozen nodes has about 3 KiB.
pub const MAX_SIZE: usize = 64 << 10;

const PREFIX: &str = "QRC1.";

/// A context with the name that it had.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportedContext {
    /// The name.
    pub name: String,
    /// The context.
    pub context: Context,
}

/// The reason why a text is not an exported context.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum ParseError {
    /// It exceeds [`MAX_SIZE`].
    #[error("it exceeds the limit of {} KiB", MAX_SIZE >> 10)]
    TooLarge,
    /// It has the prefix, but the rest cannot be decoded.
    #[error("it is truncated or damaged")]
    Damaged,
    /// It is something else, such as a kubeconfig or a join token.
    #[error("it is not an exported context, which starts with `{PREFIX}`")]
    Foreign,
    /// It is a config file with no context, or with several.
    #[error("it has {0} contexts instead of one")]
    NotOne(usize),
}

impl ParseError {
    /// Converts this to a user-facing error about the text from `source`.
    pub fn to_api_error(&self, what: &str, source: &str) -> ApiError {
        ApiError::new(Reason::Invalid, what, format!("{source}: {self}"))
            .hint("use the whole output of `quorate context export`, or of `quorate user add -o context`")
    }
}

impl ExportedContext {
    /// Returns the line, without a line break.
    pub fn to_line(self) -> Result<String, toml::ser::Error> {
        let config = Config { current: None, contexts: [(self.name, self.context)].into() };
        Ok(format!("{PREFIX}{}", BASE64URL_NOPAD.encode(toml::to_string(&config)?.as_bytes())))
    }

    /// Parses the line or a config file, also after a mail program has wrapped it or Windows has saved it.
    pub fn parse(bytes: &[u8]) -> Result<Self, ParseError> {
        if bytes.len() > MAX_SIZE {
            return Err(ParseError::TooLarge);
        }
        let text = quorate_mesh::normalize_pem(bytes);
        let config: Config = match text.trim().trim_matches(['"', '\'']).strip_prefix(PREFIX) {
            Some(wrapped) => {
                let encoded: String = wrapped.split_whitespace().collect();
                let decoded = BASE64URL_NOPAD.decode(encoded.as_bytes()).map_err(|_| ParseError::Damaged)?;
                toml::from_slice(&decoded).map_err(|_| ParseError::Damaged)?
            }
            None => toml::from_str(&text).map_err(|_| ParseError::Foreign)?,
        };
        let count = config.contexts.len();
        let only = config.contexts.into_iter().next().filter(|_| count == 1);
        let (name, context) = only.ok_or(ParseError::NotOne(count))?;
        Ok(Self { name, context })
    }
}

/// Returns the contexts that a command selects from: the one in [`VARIABLE`], unless the command names
/// a context, and otherwise those in the file at `path`. `what` is the summary line of errors.
pub fn selectable_contexts(global: &Global, path: &Path, what: &str) -> Result<Config, ApiError> {
    let exported = env::var_os(VARIABLE).filter(|value| !value.is_empty() && global.context().is_none());
    let Some(exported) = exported else { return Config::read(path).map_err(|error| error.to_api_error(what)) };
    let parsed = ExportedContext::parse(exported.as_encoded_bytes());
    let context = parsed.map_err(|error| error.to_api_error(what, VARIABLE))?.context;
    if context.uses_single_sign_on() {
        let because = format!("{VARIABLE} holds a login, which has no credentials of its own");
        return Err(ApiError::new(Reason::Invalid, what, because)
            .hint("create a user for this job with `quorate user add NAME --role edit -n NAMESPACE -o context`"));
    }
    Ok(Config { current: Some(ENVIRONMENT_NAME.to_owned()), contexts: [(ENVIRONMENT_NAME.to_owned(), context)].into() })
}

#[cfg(test)]
mod tests {
    use quorate_proto::{random::Random as _, testing::SeededRandom};

    use super::*;

    fn example() -> ExportedContext {
        let context = Context {
            endpoints: vec!["n1:7443".to_owned(), "[fd00::2]:7443".to_owned()],
            cluster: "0123456789abcdef0123456789abcdef".to_owned(),
            identity: "-----BEGIN PRIVATE KEY-----\nSECRET\n-----END PRIVATE KEY-----\n".to_owned(),
            namespace: Some("shop".to_owned()),
        };
        ExportedContext { name: "shop".to_owned(), context }
    }

    #[test]
    fn line_and_config_file_are_read_as_people_save_them() {
        let line = example().to_line().unwrap();
        let config = Config { current: None, contexts: [(example().name, example().context)].into() };
        let file = toml::to_string_pretty(&config).unwrap();
        let wrapped = format!("{}\r\n  {}\r\n", &line[..70], &line[70..]);
        for text in
            [line.clone(), format!("\u{feff}{line}\r\n"), format!("\"{line}\"\n"), wrapped, file.replace('\n', "\r\n")]
        {
            assert_eq!(ExportedContext::parse(text.as_bytes()), Ok(example()), "{text}");
        }
        let utf16: Vec<u8> = format!("\u{feff}{line}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(ExportedContext::parse(&utf16), Ok(example()));
    }

    #[test]
    fn other_text_is_named() {
        let line = example().to_line().unwrap();
        for (text, error) in [
            (&line[..line.len() / 2], ParseError::Damaged),
            ("apiVersion: v1\nkind: Config\n", ParseError::Foreign),
            ("QRT1.n.abc", ParseError::Foreign),
            ("", ParseError::NotOne(0)),
            (&"x".repeat(MAX_SIZE + 1), ParseError::TooLarge),
        ] {
            assert_eq!(ExportedContext::parse(text.as_bytes()), Err(error));
        }
    }

    #[test]
    fn error_of_a_mutated_line_never_quotes_the_key() {
        let random = SeededRandom::new(1);
        for _ in 0..500 {
            let mut bytes = example().to_line().unwrap().into_bytes();
            let position = usize::try_from(random.number()).unwrap() % bytes.len();
            bytes[position] = random.number().to_le_bytes()[0];
            if let Err(error) = ExportedContext::parse(&bytes) {
                assert!(!error.to_api_error("failed", "file").to_string().contains("SECRET"));
            }
        }
    }
}

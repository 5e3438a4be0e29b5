//! Reads annotations by name, and parses the forms of values that several of them share.

use std::{collections::BTreeMap, net::Ipv6Addr};

use ipnet::IpNet;
use quorate_objects::{
    object::Object,
    settings::{SettingError, domain, invalid, words},
};
use thiserror::Error;

use super::{NGINX_PREFIX, Pattern, PatternError, foreign::AccessControl, pattern::annotation_size};
use crate::network_settings::network;

/// Maximum length of a value that goes into a header, in bytes.
const MAX_HEADER_VALUE: usize = 4096;

/// An annotation that the controller cannot honour.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum AnnotationError {
    /// The value is malformed.
    #[error(transparent)]
    Invalid(#[from] SettingError),
    /// The value is not a supported regular expression.
    #[error("is not a supported regular expression: {0}")]
    Pattern(#[from] PatternError),
    /// The annotation is a part of access control that another annotation must turn on.
    #[error("restricts nothing without `{0}`")]
    Incomplete(&'static str),
    /// The annotation is another controller's access control.
    #[error("{0}, which the built-in ingress controller would not enforce")]
    Unenforced(AccessControl),
}

impl AnnotationError {
    /// Returns a suggested fix.
    #[must_use]
    pub fn hint(&self) -> String {
        match self {
            Self::Invalid(_) | Self::Pattern(_) => "correct or remove the annotation".to_owned(),
            Self::Incomplete(missing) => format!("add `{NGINX_PREFIX}{missing}`, or remove the annotation"),
            Self::Unenforced(control) => control.hint(),
        }
    }
}

/// The annotations of one Ingress. Names are given without the prefix of ingress-nginx.
pub(super) struct Reader<'a> {
    pub(super) namespace: &'a str,
    /// The keys and values that nothing has read yet.
    pub(super) unread: BTreeMap<&'a str, &'a str>,
    pub(super) errors: Vec<(&'a str, AnnotationError)>,
    /// Whether regular expressions are checked by compiling them, and not only by parsing them.
    pub(super) compiles: bool,
}

impl<'a> Reader<'a> {
    pub(super) fn new(ingress: &'a Object) -> Self {
        Self {
            namespace: ingress.namespace().unwrap_or_default(),
            unread: ingress.strings(&["metadata", "annotations"]),
            errors: Vec::new(),
            compiles: true,
        }
    }

    /// Returns the value of an unread annotation, unless it is empty.
    pub(super) fn peek(&self, name: &str) -> Option<&'a str> {
        let value: &'a str = self.unread.get(format!("{NGINX_PREFIX}{name}").as_str()).copied()?;
        Some(trim(value)).filter(|value| !value.is_empty())
    }

    /// Returns whether an unread annotation has a value that does not turn it off.
    pub(super) fn is_set(&self, name: &str) -> bool {
        self.peek(name).is_some_and(|value| !is_switched_off(value))
    }

    /// Parses an annotation. Returns `None` if it is absent, or if it is invalid, which is recorded.
    pub(super) fn read<T, E: Into<AnnotationError>>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&'a str) -> Result<T, E>,
    ) -> Option<T> {
        let (key, value) = self.unread.remove_entry(format!("{NGINX_PREFIX}{name}").as_str())?;
        match parse(trim(value)) {
            Ok(parsed) => Some(parsed),
            Err(error) => {
                self.errors.push((key, error.into()));
                None
            }
        }
    }

    /// Like [`Self::read`], but an empty value counts as absent. Helm charts render unset values so.
    pub(super) fn optional<T, E: Into<AnnotationError>>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&'a str) -> Result<T, E>,
    ) -> Option<T> {
        self.read(name, |value| if value.is_empty() { Ok(None) } else { parse(value).map(Some) }).flatten()
    }

    /// Reads a regular expression that may match anywhere in a text.
    pub(super) fn expression(&mut self, name: &str) -> Option<String> {
        let compiles = self.compiles;
        self.optional(name, |text| {
            let checked = if compiles { Pattern::unanchored(text).map(drop) } else { annotation_size(text).map(drop) };
            checked.map(|()| text.to_owned())
        })
    }

    /// Returns whether an annotation is `true`.
    pub(super) fn is_on(&mut self, name: &str) -> bool {
        self.optional(name, flag).unwrap_or(false)
    }

    /// Records an error for each of `names` that is set, since the annotation `missing` is not.
    pub(super) fn refuse_without(&mut self, missing: &'static str, names: &[&str]) {
        for name in names {
            self.optional(name, |value| {
                let is_off = is_switched_off(value) || flag(value) == Ok(false);
                if is_off { Ok(()) } else { Err(AnnotationError::Incomplete(missing)) }
            });
        }
    }
}

/// Removes what surrounds a value that was read from a file.
pub(super) fn trim(value: &str) -> &str {
    value.trim_start_matches('\u{feff}').trim()
}

/// Returns whether a value turns its annotation off. Release 0.2 accepted these for all access control.
pub(super) fn is_switched_off(value: &str) -> bool {
    ["", "false", "off", "none"].into_iter().any(|word| trim(value).eq_ignore_ascii_case(word))
}

/// Parses the spellings of Go's booleans and of nginx's switches.
pub(super) fn flag(text: &str) -> Result<bool, SettingError> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" | "on" => Ok(true),
        "false" | "f" | "0" | "off" => Ok(false),
        _ => Err(invalid("`true` or `false`", text)),
    }
}

pub(super) fn number(text: &str) -> Result<u32, SettingError> {
    text.parse().map_err(|_| invalid("a whole number from 0 to 4294967295", text))
}

pub(super) fn networks(text: &str) -> Result<Vec<IpNet>, SettingError> {
    words(text).map(network).collect()
}

/// Parses the name of a header, a cookie or a method.
pub(super) fn token(text: &str) -> Result<String, SettingError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    if (1..=256).contains(&text.len()) && text.bytes().all(is_allowed) {
        return Ok(text.to_owned());
    }
    Err(invalid("a name of at most 256 letters, digits and characters such as `-` and `_`", text))
}

/// Parses names that are separated by commas or white space.
pub(super) fn tokens(text: &str) -> Result<Vec<String>, SettingError> {
    if text.len() > MAX_HEADER_VALUE {
        return Err(invalid("a list of at most 4096 bytes", text));
    }
    words(text).map(token).collect()
}

pub(super) fn header_value(text: &str) -> Result<String, SettingError> {
    if text.len() > MAX_HEADER_VALUE || text.contains(char::is_control) {
        return Err(invalid("one line of at most 4096 bytes, without control characters", text));
    }
    Ok(text.to_owned())
}

/// Parses `NAME` or `NAMESPACE/NAME` into the name of an object of the Ingress's own namespace.
pub(super) fn own_object(namespace: &str, text: &str) -> Result<String, SettingError> {
    let name = text.strip_prefix(namespace).and_then(|rest| rest.strip_prefix('/')).unwrap_or(text);
    if name.is_empty() || name.contains('/') {
        return Err(invalid("the name of an object in the namespace of the Ingress", text));
    }
    Ok(name.to_owned())
}

/// Returns the host of `HOST` or `HOST:PORT`: a DNS name in lower case, or an IP address without brackets.
/// Returns `None` if either part is invalid.
pub(super) fn authority_host(text: &str) -> Option<String> {
    let (host, _) = split_port(text)?;
    match host.strip_prefix('[') {
        Some(rest) => Some(rest.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?.to_string()),
        None => domain(host).ok(),
    }
}

/// Splits `HOST` or `HOST:PORT`. Returns `None` if the port is invalid.
pub(super) fn split_port(text: &str) -> Option<(&str, Option<u16>)> {
    match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((host, port)) => {
            let is_digits = port.bytes().all(|byte| byte.is_ascii_digit());
            let port = port.parse::<u16>().ok().filter(|port| is_digits && *port > 0)?;
            Some((host, Some(port)))
        }
        None => Some((text, None)),
    }
}

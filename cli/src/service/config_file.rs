//! The daemon's config file, `/etc/quorate/config.toml`.
//!
//! Each key is the long name of a flag of `quorate up`. Keys, types, defaults and validation are
//! derived from the flag definitions, so a new flag needs no change here. The precedence is the
//! command line, then the environment, then the file. Updates preserve the operator's comments.

use std::{
    collections::BTreeMap,
    error::Error as _,
    ffi::OsString,
    fs::{self, File},
    io::{self, Read as _},
    ops::Range,
    path::{Path, PathBuf},
};

use clap::{Arg, ArgAction, Args as _, Command, FromArgMatches as _};
use quorate_args::{FlagValues, Up};
use quorate_fs::atomic_file;
use quorate_node::daemon::runtime::RuntimeKind;
use quorate_proto::error::{ApiError, Reason};
use thiserror::Error;
use toml::{Spanned, Value};

/// The default path of the file.
pub(crate) const DEFAULT_PATH: &str = quorate_options::paths::CONFIG_FILE;

/// The key of the data directory.
pub(crate) const DATA_DIR: &str = "data-dir";

/// The key of the kubelet directory.
pub(crate) const KUBELET_DIR: &str = "kubelet-dir";

/// The key of the file with the autolock passphrase.
pub(crate) const PASSPHRASE_FILE: &str = "autolock-passphrase-file";

/// The key of the container runtime.
const RUNTIME: &str = "runtime";

/// Maximum file size in bytes.
const MAX_FILE_SIZE: usize = 64 << 10;

const READ_FAILED: &str = "failed to read the daemon's configuration";
const WRITE_FAILED: &str = "failed to write the daemon's configuration";

const TEMPLATE_HEADER: &str = "\
# Configuration of the Quorate daemon. Each key is a flag of `quorate daemon`.
# To apply a change, run `systemctl restart quorate`. Containers keep running.
";

/// A parsed and validated config file.
#[derive(Debug, Clone)]
pub(crate) struct ConfigFile {
    path: PathBuf,
    text: String,
    values: FlagValues,
    /// The position of each key's value in `text`.
    spans: BTreeMap<String, Range<usize>>,
}

impl ConfigFile {
    /// Reads the file at `path`, which must exist, or else the default file, which may be missing.
    ///
    /// # Errors
    /// Fails if the file is unreadable, too large or invalid.
    pub(crate) fn read(path: Option<&Path>) -> Result<Self, ApiError> {
        let (is_optional, path) = (path.is_none(), path.unwrap_or(Path::new(DEFAULT_PATH)));
        let failed =
            |because: String| ApiError::new(Reason::Invalid, READ_FAILED, format!("{}: {because}", path.display()));
        let mut bytes = Vec::new();
        match File::open(path).and_then(|file| file.take(MAX_FILE_SIZE as u64 + 1).read_to_end(&mut bytes)) {
            Err(error) if is_optional && error.kind() == io::ErrorKind::NotFound => Self::parse(path, &template()),
            Err(error) => Err(failed(error.to_string()).hint("check the file's name and permissions")),
            Ok(size) if size > MAX_FILE_SIZE => {
                Err(failed(format!("the file exceeds the limit of {MAX_FILE_SIZE} bytes")).hint("check the file name"))
            }
            Ok(_) => match quorate_client::input::decode(&bytes) {
                Some(text) => Self::parse(path, &text),
                None => Err(failed("the file is not valid UTF-8".to_owned()).hint("save it as UTF-8")),
            },
        }
    }

    fn parse(path: &Path, text: &str) -> Result<Self, ApiError> {
        let invalid = |offset: usize, because: &str| {
            let line = text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
            ApiError::new(Reason::Invalid, READ_FAILED, format!("{}:{line}: {because}", path.display()))
        };
        let table: BTreeMap<Spanned<String>, Spanned<Value>> = toml::from_str(text).map_err(|error| {
            invalid(error.span().map_or(0, |span| span.start), error.message())
                .hint("write each setting as a line of TOML, such as listen = \"0.0.0.0:7443\"")
        })?;
        let mut file =
            Self { path: path.to_owned(), text: text.to_owned(), values: FlagValues::new(), spans: BTreeMap::new() };
        for (key, value) in table {
            let (offset, key) = (key.span().start, key.into_inner());
            let Some(flag) = find_flag(&key) else {
                return Err(invalid(offset, &format!("unknown key `{key}`")).hint(unknown_key_hint(&key)));
            };
            let values = flag_values(&flag, value.get_ref()).map_err(|because| {
                invalid(offset, &format!("invalid value for `{key}`: {because}"))
                    .hint(format!("run `quorate daemon --help` for a description of --{key}"))
            })?;
            file.spans.insert(key.clone(), value.span());
            file.values.insert(key, values);
        }
        Ok(file)
    }

    /// Returns the file's path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the daemon's flags: those in `explicit`, and the file's values for the others.
    ///
    /// # Errors
    /// Fails if the combination is invalid.
    pub(crate) fn resolve(&self, explicit: &FlagValues) -> Result<Up, ApiError> {
        let command = flags().mut_args(|flag| match flag.get_long().and_then(|key| self.values.get(key)) {
            Some(values) => flag.default_values(values.clone()),
            None => flag,
        });
        let words = explicit.iter().filter_map(|(key, values)| Some(command_line(&find_flag(key)?, values))).flatten();
        let parsed = command.try_get_matches_from(words).and_then(|matches| Up::from_arg_matches(&matches));
        parsed.map_err(|error| ApiError::new(Reason::Invalid, READ_FAILED, describe(&error)))
    }

    /// Returns the keys whose value in `explicit` differs from the file's value or the default.
    pub(crate) fn changed_keys<'a>(&self, explicit: &'a FlagValues) -> Vec<&'a str> {
        let is_changed = |key: &str, values: &Vec<OsString>| match self.values.get(key) {
            Some(current) => current != values,
            None => find_flag(key).is_none_or(|flag| default_values(&flag) != *values),
        };
        explicit.iter().filter(|(key, values)| is_changed(key, values)).map(|(key, _)| key.as_str()).collect()
    }

    /// Returns a copy of the file in which the flags in `explicit` are set.
    ///
    /// # Errors
    /// Fails if a value is not valid UTF-8, which TOML requires.
    pub(crate) fn with_flags(&self, explicit: &FlagValues) -> Result<Self, ApiError> {
        let mut file = self.clone();
        for (key, values) in explicit {
            let value = find_flag(key).and_then(|flag| toml_value(&flag, values)).ok_or_else(|| {
                ApiError::new(Reason::Invalid, WRITE_FAILED, format!("the value of --{key} is not valid UTF-8"))
                    .hint("choose another value")
            })?;
            let mut text = file.text;
            if let Some(span) = file.spans.get(key) {
                text.replace_range(span.clone(), &value.to_string());
            } else if let Some(comment) = text.find(&format!("\n# {key} = ")) {
                text.insert_str(comment + 1, &format!("{key} = {value}\n"));
            } else {
                text.push_str(&format!("{}{key} = {value}\n", if text.ends_with('\n') { "" } else { "\n" }));
            }
            file = Self::parse(&self.path, &text)?;
        }
        Ok(file)
    }

    /// Returns the flags in `explicit` that a setup saves, given the runtime that it was asked for.
    ///
    /// The data directory records the runtime, so that key is only updated where the operator has set
    /// it, and would otherwise switch the node back.
    pub(crate) fn flags_to_save(&self, explicit: &FlagValues, runtime: Option<RuntimeKind>) -> FlagValues {
        let mut saved = explicit.clone();
        saved.remove(RUNTIME);
        if let Some(runtime) = runtime.filter(|_| self.values.contains_key(RUNTIME)) {
            saved.insert(RUNTIME.to_owned(), vec![runtime.to_string().into()]);
        }
        saved
    }

    /// Writes the file atomically, unless it already has these contents. It contains no secrets.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(crate) fn write(&self) -> Result<(), ApiError> {
        write_public_file(&self.path, &self.text).map_err(|error| {
            ApiError::new(Reason::Internal, WRITE_FAILED, format!("{}: {error}", self.path.display()))
                .hint("make the directory writable, then run the command again")
        })
    }
}

/// Creates or atomically replaces a world-readable file, unless it already contains `text`. A
/// symbolic link is followed.
pub(super) fn write_public_file(path: &Path, text: &str) -> io::Result<()> {
    if fs::read(path).is_ok_and(|current| current == text.as_bytes()) {
        return Ok(());
    }
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    if let Some(directory) = path.parent() {
        atomic_file::create_directory(directory, 0o777)?;
    }
    atomic_file::write_public(&path, text.as_bytes())
}

/// Returns the definitions of the daemon's flags.
fn flags() -> Command {
    Up::augment_args(Command::new("quorate").no_binary_name(true).disable_help_flag(true))
}

fn find_flag(key: &str) -> Option<Arg> {
    flags().get_arguments().find(|flag| flag.get_long() == Some(key)).cloned()
}

fn default_values(flag: &Arg) -> Vec<OsString> {
    flag.get_default_values().iter().map(|value| value.as_os_str().to_owned()).collect()
}

fn is_switch(flag: &Arg) -> bool {
    !flag.get_action().takes_values()
}

/// Returns whether the flag is a switch, or is on by default and takes `false` as its value.
fn is_boolean(flag: &Arg) -> bool {
    is_switch(flag) || default_values(flag) == ["true"]
}

fn is_list(flag: &Arg) -> bool {
    matches!(flag.get_action(), ArgAction::Append)
}

fn unknown_key_hint(key: &str) -> String {
    let flags = flags();
    let keys: Vec<_> = flags.get_arguments().filter(|flag| !flag.is_hide_set()).filter_map(Arg::get_long).collect();
    match keys.iter().min_by_key(|known| strsim::damerau_levenshtein(known, key)) {
        Some(nearest) if strsim::damerau_levenshtein(nearest, key) <= 2 => format!("did you mean `{nearest}`?"),
        _ => format!("the keys are {}", keys.join(", ")),
    }
}

/// A value in the file that its flag does not accept.
#[derive(Debug, Error)]
enum InvalidValue {
    #[error("expected true or false, found {found}")]
    NotBoolean { found: &'static str },
    #[error("expected a string or an integer, found {found}")]
    NotScalar { found: &'static str },
    #[error("expected an absolute path")]
    RelativePath,
    #[error("{}", describe(.0))]
    Rejected(clap::Error),
}

/// Converts a TOML value to flag values, and validates them with the flag's own parser.
fn flag_values(flag: &Arg, value: &Value) -> Result<Vec<OsString>, InvalidValue> {
    let scalar = |value: &Value| match value {
        Value::Boolean(value) if is_boolean(flag) => Ok(OsString::from(value.to_string())),
        other if is_boolean(flag) => Err(InvalidValue::NotBoolean { found: other.type_str() }),
        Value::String(text) => Ok(text.into()),
        Value::Integer(number) => Ok(number.to_string().into()),
        other => Err(InvalidValue::NotScalar { found: other.type_str() }),
    };
    let values = match value {
        Value::Array(items) if is_list(flag) => items.iter().map(scalar).collect::<Result<_, _>>()?,
        value => vec![scalar(value)?],
    };
    flags().try_get_matches_from(command_line(flag, &values)).map_err(InvalidValue::Rejected)?;
    // The service and the CLI have different working directories.
    if matches!(flag.get_long(), Some(DATA_DIR | KUBELET_DIR | PASSPHRASE_FILE))
        && !values.iter().all(|path| Path::new(path).is_absolute())
    {
        return Err(InvalidValue::RelativePath);
    }
    Ok(values)
}

/// Converts flag values to a TOML value. Returns `None` if one is not valid UTF-8.
fn toml_value(flag: &Arg, values: &[OsString]) -> Option<Value> {
    let texts = values.iter().map(|value| value.to_str()).collect::<Option<Vec<_>>>()?;
    if is_boolean(flag) {
        return Some(Value::Boolean(texts == ["true"]));
    }
    if is_list(flag) {
        return Some(texts.into());
    }
    let text = texts.last().copied().unwrap_or_default();
    let is_numeric = flag.get_default_values().iter().any(|default| default.to_string_lossy().parse::<i64>().is_ok());
    Some(text.parse().ok().filter(|_| is_numeric).map_or_else(|| text.into(), Value::Integer))
}

/// Returns the command-line words that set a flag.
fn command_line(flag: &Arg, values: &[OsString]) -> Vec<OsString> {
    let name = flag.get_long().unwrap_or_default();
    if is_switch(flag) {
        return values.iter().filter(|value| *value == "true").map(|_| format!("--{name}").into()).collect();
    }
    values.iter().map(|value| [OsString::from(format!("--{name}=")), value.clone()].into_iter().collect()).collect()
}

/// Returns the cause of a parse error without clap's usage text.
fn describe(error: &clap::Error) -> String {
    let first_line = || error.to_string().lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned();
    error.source().map_or_else(first_line, ToString::to_string)
}

/// Returns the contents of a new file: every key with its description and default, commented out.
fn template() -> String {
    let mut text = TEMPLATE_HEADER.to_owned();
    for flag in flags().get_arguments().filter(|flag| !flag.is_hide_set()) {
        let help = flag.get_help().map(ToString::to_string).unwrap_or_default();
        if let (Some(key), Some(default)) = (flag.get_long(), toml_value(flag, &default_values(flag))) {
            text.push_str(&format!("\n# {help}\n# {key} = {default}\n"));
        }
    }
    text
}

#[cfg(test)]
mod tests;

//! The site file of `quorate site setup` and `quorate init --site FILE`.
//!
//! Each table is one command, and its keys are that command's flags, so the file has the defaults and the checks of the
//! command line. The key `NAME` gives the contents of the file that the flag `--NAME-file` would name.
//!
//! Invariant: no error quotes a line of the file, which holds credentials.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::File,
    io::{self, Write as _},
    path::Path,
};

use clap::{Command, CommandFactory as _};
use quorate_args::{Arguments, Verb};
use quorate_client::{error::CliError, input::read_limited, session::Session};
use quorate_compose::MAX_FILE_BYTES;
use quorate_proto::error::{ApiError, Reason};
use serde::Deserialize;
use tempfile::NamedTempFile;
use toml::Value;

use super::notify;

type Table = BTreeMap<String, Value>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    /// The site's name in notifications.
    name: Option<String>,
    #[serde(default)]
    notify: Vec<Table>,
    backup: Option<Table>,
    #[serde(default)]
    follow: Vec<Table>,
}

/// A table of the file.
struct Section {
    name: &'static str,
    command: &'static [&'static str],
    /// The key that is the command's argument.
    argument: &'static str,
}

const NOTIFY: Section = Section { name: "notify", command: &["notify", "set"], argument: "name" };
const BACKUP: Section = Section { name: "backup", command: &["backup", "setup"], argument: "location" };
const FOLLOW: Section = Section { name: "follow", command: &["follow"], argument: "url" };

/// The commands of a site file, which have been parsed.
pub struct SiteFile {
    commands: Vec<Arguments>,
    /// The values that the commands read from files.
    values: Vec<NamedTempFile>,
}

impl SiteFile {
    /// Reads a file, and checks its keys.
    pub fn read(path: &Path) -> Result<Self, CliError> {
        let read =
            File::open(path).and_then(|file| read_limited(file, MAX_FILE_BYTES)).map_err(|error| error.to_string());
        let text =
            read.and_then(|bytes| quorate_compose::decode_exactly(&bytes, "it").map_err(|error| error.to_string()));
        text.and_then(|text| Self::parse(&text, path.parent().unwrap_or(path))).map_err(|because| {
            let hint = "docs/reference/follow.md describes the format";
            CliError::usage("failed to read the site file", format!("{}: {because}", path.display()), hint)
        })
    }

    fn parse(text: &str, directory: &Path) -> Result<Self, String> {
        let document: Document = toml::from_str(text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            format!("line {}: {}", before.matches('\n').count() + 1, error.message())
        })?;
        let mut file = Self { commands: Vec::new(), values: Vec::new() };
        // The alerts come first, so that they report a failure of the rest.
        for mut table in document.notify {
            if let Some(name) = &document.name {
                table.entry("site".to_owned()).or_insert_with(|| name.as_str().into());
            }
            file.add(&NOTIFY, table, directory)?;
        }
        if let Some(table) = document.backup {
            if !table.contains_key("password") && !table.contains_key("password-file") {
                return Err("`backup` needs `password`, because a generated one would be lost with the site".to_owned());
            }
            file.add(&BACKUP, table, directory)?;
        }
        for mut table in document.follow {
            // The site may be offline, and then deploys when it no longer is.
            table.entry("no-wait".to_owned()).or_insert(true.into());
            file.add(&FOLLOW, table, directory)?;
        }
        if file.commands.is_empty() {
            return Err("it has none of the tables `follow`, `backup` and `notify`".to_owned());
        }
        Ok(file)
    }

    fn add(&mut self, section: &Section, mut table: Table, directory: &Path) -> Result<(), String> {
        let root = Arguments::command();
        let command = section.command.iter().fold(&root, |parent, name| parent.find_subcommand(name).unwrap_or(parent));
        let Some(Value::String(argument)) = table.remove(section.argument) else {
            return Err(format!("`{}` needs the string `{}`", section.name, section.argument));
        };
        let mut words: Vec<OsString> = ["quorate"].iter().chain(section.command).map(OsString::from).collect();
        for (key, value) in table {
            let flags = self.flags(command, &key, value, directory);
            words.extend(
                flags.map_err(|because| format!("`{}.{key}` {because}", section.name))?.into_iter().map(OsString::from),
            );
        }
        words.extend(["--".into(), argument.into()]);
        let parsed = quorate_args::parse(words).map_err(|error| {
            let message = error.to_string();
            let cause = message.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
            format!("`{}`: {}", section.name, quorate_process::one_line(cause))
        });
        self.commands.push(parsed?);
        Ok(())
    }

    /// Returns the words of the command line for one key.
    fn flags(&mut self, command: &Command, key: &str, value: Value, directory: &Path) -> Result<Vec<String>, String> {
        let has_flag = |name: &str| command.get_arguments().any(|flag| flag.get_long() == Some(name));
        let has_file_flag = has_flag(&format!("{key}-file"));
        if !has_flag(key) && !has_file_flag && key != "namespace" {
            return Err("is not a flag of its command".to_owned());
        }
        match value {
            Value::Boolean(is_set) => Ok(Vec::from_iter(is_set.then(|| format!("--{key}")))),
            Value::Integer(number) if !has_file_flag => Ok(vec![format!("--{key}={number}")]),
            Value::String(text) if has_file_flag => {
                let mut file = NamedTempFile::new().map_err(|error| format!("needs a temporary file: {error}"))?;
                file.write_all(text.as_bytes()).map_err(|error| format!("needs a temporary file: {error}"))?;
                let flag = format!("--{key}-file={}", file.path().display());
                self.values.push(file);
                Ok(vec![flag])
            }
            Value::String(path) if key.ends_with("-file") => {
                Ok(vec![format!("--{key}={}", directory.join(path).display())])
            }
            Value::String(text) => Ok(vec![format!("--{key}={text}")]),
            Value::Table(entries) => {
                let assignment = |(name, value): (String, Value)| match value {
                    Value::String(text) => Ok(format!("--{key}={name}={text}")),
                    _ => Err(format!("needs quotes around the value of `{name}`")),
                };
                entries.into_iter().map(assignment).collect()
            }
            _ => Err("must be a string in quotes".to_owned()),
        }
    }

    /// Runs all commands, also after a failure. Each can be repeated.
    pub async fn apply(self, session: &mut Session<'_>) -> Result<(), CliError> {
        let mut errors = Vec::new();
        for Arguments { global, verb } in self.commands {
            session.named_namespace = global.namespace;
            let result = match verb {
                Verb::Follow(arguments) => quorate_follow::run_command(session, *arguments, &mut io::empty()).await,
                Verb::Notify(arguments) => Box::pin(notify::run(session, arguments, &mut io::empty())).await,
                verb => quorate_commands::run(session, verb, &mut io::empty()).await,
            };
            match result {
                Ok(()) => {}
                Err(CliError::Api(more)) => errors.extend(more),
                Err(CliError::Usage(error)) => errors.push(error),
                Err(error) => errors.push(ApiError::new(Reason::Internal, "failed to set up the site", error.cause())),
            }
        }
        CliError::if_any(errors)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_args::Notify;

    use super::*;

    fn parse(text: &str) -> Result<SiteFile, String> {
        SiteFile::parse(text, Path::new("/etc/quorate"))
    }

    #[test]
    fn tables_become_commands_that_read_their_secrets_from_files() {
        let text = "name = 'Berlin'
            [[follow]]\nurl = 'https://a.test/shop'\ntoken = 'horse'\nca-file = 'ca.pem'\nenv = {TAG = '1.10'}
            [backup]\nlocation = '/srv/backup'\npassword = 'staple'\nkeep = 3
            [[notify]]\nname = 'ops'\nformat = 'ntfy'\nurl = 'https://a.test/topic'";
        let file = parse(text).unwrap();
        let verbs: Vec<&Verb> = file.commands.iter().map(|command| &command.verb).collect();
        let [Verb::Notify(Notify::Set(receiver)), Verb::Backup(_), Verb::Follow(follow)] = verbs[..] else {
            panic!("{verbs:?}")
        };
        assert_eq!(receiver.site.as_deref(), Some("Berlin"));
        assert_eq!(fs::read_to_string(follow.settings.token_file.as_ref().unwrap()).unwrap(), "horse");
        assert_eq!(follow.settings.ca_file.as_deref(), Some(Path::new("/etc/quorate/ca.pem")));
        assert!(follow.settings.env == ["TAG=1.10"] && follow.settings.no_wait);
    }

    #[test]
    fn password_in_another_encoding_is_refused_with_its_line() {
        let file = NamedTempFile::new().unwrap();
        fs::write(&file, b"[backup]\r\nlocation = '/srv'\r\npassword = 'K\xe4se'\r\n").unwrap();
        let cause = SiteFile::read(file.path()).err().unwrap().cause();
        assert!(cause.contains("line 3") && cause.contains("not UTF-8"), "{cause}");
    }

    #[test]
    fn mistakes_are_named_without_their_values() {
        for (text, because) in [
            ("", "it has none of the tables"),
            ("[[follow]]\nurl = 'u'\ntoken = horse", "line 3"),
            ("[[follow]]\nurl = 'u'\ntokn = 'horse'", "`follow.tokn` is not a flag"),
            ("[[follow]]\nurl = 'u'\nenv = {TAG = 1.10}", "needs quotes around the value of `TAG`"),
            ("[[follow]]\nurl = 'u'\ninterval = 'often'", "--interval"),
            ("[[follow]]\ntoken = 'horse'", "needs the string `url`"),
            ("[backup]\nlocation = '/srv'", "needs `password`"),
        ] {
            let error = parse(text).err().unwrap();
            assert!(error.contains(because) && !error.contains("horse"), "{text}: {error}");
        }
    }
}

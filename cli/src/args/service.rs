//! Arguments of the commands that set up, run, check and remove this machine's node.

use std::{collections::BTreeMap, ffi::OsString, path::PathBuf, time::Duration};

use clap::{ArgMatches, Args, Command, Error, FromArgMatches, parser::ValueSource};

use super::{Up, values::duration};

/// Unparsed flag values, by long flag name.
pub(crate) type FlagValues = BTreeMap<String, Vec<OsString>>;

/// Parsed flags, together with those that the command line sets explicitly. Only explicit flags
/// override the daemon's config file or are saved in it.
#[derive(Debug)]
pub(crate) struct WithExplicit<Flags> {
    /// All flags, including defaults.
    pub(crate) parsed: Flags,
    /// The flags on the command line.
    pub(crate) explicit: FlagValues,
}

impl<Flags: Args> FromArgMatches for WithExplicit<Flags> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let mut explicit = FlagValues::new();
        for flag in Flags::augment_args(Command::new("quorate")).get_arguments() {
            let id = flag.get_id().as_str();
            if matches.value_source(id) == Some(ValueSource::CommandLine)
                && let (Some(name), Some(values)) = (flag.get_long(), matches.get_raw(id))
            {
                explicit.insert(name.to_owned(), values.map(ToOwned::to_owned).collect());
            }
        }
        Ok(Self { parsed: Flags::from_arg_matches(matches)?, explicit })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl<Flags: Args> Args for WithExplicit<Flags> {
    fn augment_args(command: Command) -> Command {
        Flags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Flags::augment_args_for_update(command)
    }
}

#[derive(Debug, Args)]
pub(crate) struct Init {
    #[command(flatten)]
    pub(crate) flags: WithExplicit<Up>,
    /// Wait at most this long for the node to become Ready; 0s waits indefinitely
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    pub(crate) timeout: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct Daemon {
    /// Read the daemon's flags from this file [default: /etc/quorate/config.toml]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) flags: WithExplicit<Up>,
}

#[derive(Debug, Args)]
pub(crate) struct Reset {
    /// Do not ask for confirmation; persistent volumes are kept unless --delete-volumes is given
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Delete this machine's persistent volumes without asking
    #[arg(long)]
    pub(crate) delete_volumes: bool,
    /// Do not contact the Docker Engine, for a machine from which it was uninstalled
    #[arg(long)]
    pub(crate) skip_docker: bool,
    /// Remove the node in this directory [default: from the config file, or /var/lib/quorate]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Unmount the CSI volumes in this directory [default: from the config file, or /var/lib/kubelet]
    #[arg(long, value_name = "DIR")]
    pub(crate) kubelet_dir: Option<PathBuf>,
    /// Connect to the Docker Engine at this socket [default: from the config file, or
    /// unix:///var/run/docker.sock]
    #[arg(long, value_name = "URL")]
    pub(crate) docker: Option<String>,
    /// Remove the native runtime's sockets in this directory
    #[arg(long, value_name = "DIR", hide = true)]
    pub(crate) runtime_dir: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct IngressProxy {
    /// The daemon's log filter
    #[arg(long, value_name = "FILTER")]
    pub(crate) log: String,
    /// The daemon's log format
    #[arg(long, value_name = "FORMAT", hide_possible_values = true)]
    pub(crate) log_format: LogFormat,
    /// The directory of the proxy's socket
    pub(crate) directory: PathBuf,
}

/// The format of the daemon's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum LogFormat {
    Text,
    Json,
}

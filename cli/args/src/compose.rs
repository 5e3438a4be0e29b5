//! Arguments of `quorate compose`. The flags match those of `docker compose`.
//!
//! A hidden flag either asks for what happens anyway, or exists so that the command can explain why
//! it is refused.

mod containers;
mod data;
mod inspect;
mod lifecycle;
mod release;
mod up;
mod views;

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

pub(crate) use self::inspect::spell_out_tail;
pub use self::{
    containers::{ComposeCopy, ComposeExec, ComposeRun, ProcessFlags},
    data::{BackupFiles, ComposeBackup, ComposeFailover, ComposeMove, ComposeRestore},
    inspect::{
        ComposeConfig, ComposeConvert, ComposeList, ComposeLogs, ComposePort, ComposePs, ComposeVersion, ConfigFormat,
        ContainerState, ListFormat, Since, Tail,
    },
    lifecycle::{
        ComposeDown, ComposeKill, ComposePause, ComposeRemove, ComposeRestart, ComposeStart, ComposeStop, RemovedImages,
    },
    release::{ComposeHistory, ComposeOperation, ComposeRollback, DataCopyFlag},
    up::{ComposeBuild, ComposeCreate, ComposePull, ComposeScale, ComposeUp, PullFlag, Scale},
    views::{ComposeImages, ComposeStats, ComposeTop, ComposeVolumes},
};

#[derive(Debug, Args)]
pub struct ComposeArgs {
    #[command(flatten)]
    files: ComposeFiles,
    /// Resolve relative paths and find .env in this directory [default: that of the first file]
    #[arg(long, global = true, value_name = "DIRECTORY")]
    pub project_directory: Option<PathBuf>,
    /// Read variables for interpolation from this file instead of .env; may be repeated
    #[arg(long, global = true, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// Enable the services of this profile; may be repeated
    #[arg(long, global = true, value_name = "NAME")]
    pub profile: Vec<String>,
    /// Print what the command would change, and change nothing
    #[arg(long, global = true)]
    pub dry_run: bool,
    /// Also print the Kubernetes objects that the command changes
    #[arg(long, global = true)]
    pub verbose: bool,
    /// Set the style of progress output; plain and quiet draw no bars
    #[arg(long, value_name = "STYLE")]
    progress: Option<ProgressStyle>,
    /// Set when to use control characters; never draws no bars
    #[arg(long, value_name = "WHEN")]
    ansi: Option<Ansi>,
    /// Use no control characters
    #[arg(long, hide = true)]
    no_ansi: bool,
    /// Honour the keys under `deploy`, which is the default
    #[arg(long, hide = true)]
    compatibility: bool,
    #[command(subcommand)]
    pub command: ComposeCommand,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ProgressStyle {
    Auto,
    Tty,
    Plain,
    Quiet,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Ansi {
    Auto,
    Always,
    Never,
}

impl ComposeArgs {
    /// Returns whether the command runs without a cluster.
    pub const fn is_offline(&self) -> bool {
        matches!(self.command, ComposeCommand::Convert(_) | ComposeCommand::Config(_) | ComposeCommand::Version(_))
    }

    /// Returns whether a flag turns progress bars off.
    pub fn hides_progress_bars(&self) -> bool {
        let is_plain = matches!(self.progress, Some(ProgressStyle::Plain | ProgressStyle::Quiet));
        is_plain || self.no_ansi || self.ansi == Some(Ansi::Never)
    }

    /// Returns the files that are named before and after the subcommand.
    pub fn files(&self) -> Vec<PathBuf> {
        let mut files = self.files.file.clone();
        if let Some(after) = self.command.files() {
            files.extend_from_slice(&after.file);
        }
        files
    }

    /// Returns the project's name, if it is given before or after the subcommand.
    pub fn project_name(&self) -> Option<String> {
        let after = match &self.command {
            ComposeCommand::Logs(logs) => logs.project_name.as_ref(),
            command => command.files().and_then(|files| files.project_name.as_ref()),
        };
        after.or(self.files.project_name.as_ref()).cloned()
    }
}

// Not global options, because `logs` and `rm` have another -f, and `run` has another -p.
#[derive(Debug, Default, Args)]
pub struct ComposeFiles {
    /// Read this Compose file, or - for standard input; repeat to merge files [default: compose.yaml
    /// and compose.override.yaml]
    #[arg(short, long, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// Use this project name [default: the file's `name`, or else the name of its directory]
    #[arg(short, long, value_name = "NAME")]
    project_name: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum ComposeCommand {
    /// Create or update the services, wait until they are ready, and delete those that the file no
    /// longer has
    Up(ComposeUp),
    /// Prepare the images, volumes and services, and start nothing
    Create(ComposeCreate),
    /// Set the number of pods of services until the next `up`
    Scale(ComposeScale),
    /// List the project's releases
    History(ComposeHistory),
    /// Return to an earlier release, with or without its data
    Rollback(ComposeRollback),
    /// Watch the project's last release, rollback, restore or move until it ends, or cancel it
    Operation(ComposeOperation),
    /// Delete the services, and keep their volumes
    Down(ComposeDown),
    /// Pull the images of the services, which the next `up` deploys
    Pull(ComposePull),
    /// Build the images of the services, and load them onto the nodes
    Build(ComposeBuild),
    /// Stop services, and keep their definitions and volumes
    Stop(ComposeStop),
    /// Start stopped services, and run finished ones again
    Start(ComposeStart),
    /// Stop services and start them again, without reading changes to the files
    Restart(ComposeRestart),
    /// Stop services without their grace period, or send them a signal
    Kill(ComposeKill),
    /// Freeze the processes of services
    Pause(ComposePause),
    /// Let paused services continue
    Unpause(ComposePause),
    /// Back up the project's volumes, bind mounts and files at one point in time, or read files of a backup
    Backup(ComposeBackup),
    /// Bring the project back from its backup, also on another node
    Restore(ComposeRestore),
    /// Move the project to another node, with its volumes, bind mounts and files
    Move(ComposeMove),
    /// Start the project on its standby
    Failover(ComposeFailover),
    /// Delete stopped services, and the finished pods of `run`
    Rm(ComposeRemove),
    /// Run a command in a running service
    Exec(ComposeExec),
    /// Run a command in a new pod of a service, after starting its dependencies
    Run(Box<ComposeRun>),
    /// Copy files between this machine and a service
    Cp(ComposeCopy),
    /// List the pods of the services and their addresses
    Ps(ComposePs),
    /// List the processes of the services
    Top(ComposeTop),
    /// Show the CPU and memory usage of the services
    Stats(ComposeStats),
    /// List the images of the services
    Images(ComposeImages),
    /// List the project's volumes and bind mounts
    Volumes(ComposeVolumes),
    /// Print the logs of the services
    Logs(ComposeLogs),
    /// Print the address at which a port of a service is published
    Port(ComposePort),
    /// List the projects in the cluster
    Ls(ComposeList),
    /// Print the project as one Compose file with its variables resolved, without a cluster
    Config(ComposeConfig),
    /// Print the project as Kubernetes manifests, without a cluster
    Convert(ComposeConvert),
    /// Print the version of this program
    Version(ComposeVersion),
}

impl ComposeCommand {
    /// Returns the options that select the project, if the subcommand accepts them after its name.
    const fn files(&self) -> Option<&ComposeFiles> {
        match self {
            Self::Up(ComposeUp { files, .. })
            | Self::Down(ComposeDown { files, .. })
            | Self::History(ComposeHistory { files, .. })
            | Self::Operation(ComposeOperation { files, .. })
            | Self::Rollback(ComposeRollback { files, .. })
            | Self::Pull(ComposePull { files, .. })
            | Self::Build(ComposeBuild { files, .. })
            | Self::Stop(ComposeStop { files, .. })
            | Self::Start(ComposeStart { files, .. })
            | Self::Restart(ComposeRestart { files, .. })
            | Self::Kill(ComposeKill { files, .. })
            | Self::Create(ComposeCreate { files, .. })
            | Self::Scale(ComposeScale { files, .. })
            | Self::Pause(ComposePause { files, .. })
            | Self::Unpause(ComposePause { files, .. })
            | Self::Backup(ComposeBackup { files, .. })
            | Self::Restore(ComposeRestore { files, .. })
            | Self::Move(ComposeMove { files, .. })
            | Self::Failover(ComposeFailover { files, .. })
            | Self::Top(ComposeTop { files, .. })
            | Self::Stats(ComposeStats { files, .. })
            | Self::Images(ComposeImages { files, .. })
            | Self::Volumes(ComposeVolumes { files, .. })
            | Self::Exec(ComposeExec { files, .. })
            | Self::Cp(ComposeCopy { files, .. })
            | Self::Ps(ComposePs { files, .. })
            | Self::Port(ComposePort { files, .. })
            | Self::Config(ComposeConfig { files, .. })
            | Self::Convert(ComposeConvert { files, .. }) => Some(files),
            Self::Rm(_) | Self::Run(_) | Self::Logs(_) | Self::Ls(_) | Self::Version(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{parse, verb::Verb};

    /// Parses the words after `quorate compose`, and returns them with the namespace.
    fn parsed(words: &str) -> (ComposeArgs, Option<String>) {
        let arguments = parse(["quorate", "compose"].into_iter().chain(words.split(' '))).unwrap();
        let Verb::Compose(compose) = arguments.verb else { panic!("unexpected verb") };
        (compose, arguments.global.namespace)
    }

    #[test]
    fn short_n_of_logs_is_the_tail_for_a_number_and_otherwise_the_namespace() {
        for (words, tail, namespace, follows) in [
            ("logs -n 5 web", Tail::Lines(5), None, false),
            ("logs -n all", Tail::All, None, false),
            ("logs -fn100", Tail::Lines(100), None, true),
            ("logs -tfn 0", Tail::Lines(0), None, true),
            ("logs -n shop", Tail::All, Some("shop"), false),
            ("logs -n shop --no-color -n=7", Tail::Lines(7), Some("shop"), false),
            ("-n 2024 logs -n 3", Tail::Lines(3), Some("2024"), false),
            ("logs --namespace 2024", Tail::All, Some("2024"), false),
        ] {
            let (arguments, named) = parsed(words);
            let ComposeCommand::Logs(logs) = arguments.command else { panic!("{words}") };
            assert_eq!((logs.tail, named.as_deref(), logs.follow), (tail, namespace, follows), "{words}");
        }
    }

    #[test]
    fn short_n_of_logs_may_still_be_a_namespace_unless_another_is_named() {
        for (words, expected) in [("logs -n 2024", Some("2024")), ("-n shop logs -n 5", None), ("logs --tail 5", None)]
        {
            let ComposeCommand::Logs(logs) = parsed(words).0.command else { panic!("{words}") };
            assert_eq!(logs.ambiguous_namespace.as_deref(), expected, "{words}");
        }
    }

    #[test]
    fn words_after_the_service_belong_to_the_command() {
        let (arguments, namespace) = parsed("exec -it -u app web logs -n 5 -u x --help");
        let ComposeCommand::Exec(exec) = arguments.command else { panic!("unexpected command") };
        assert_eq!(exec.words.join(" "), "web logs -n 5 -u x --help");
        assert_eq!((exec.process.user.as_deref(), exec.process.interactive, namespace), (Some("app"), true, None));
    }

    #[test]
    fn short_p_of_run_publishes_a_port_and_otherwise_names_the_project() {
        let (arguments, _) = parsed("-p shop run --rm --interactive=false -p [::1]:53:54/udp dns -p x");
        assert_eq!(arguments.project_name().as_deref(), Some("shop"));
        let ComposeCommand::Run(run) = arguments.command else { panic!("unexpected command") };
        let port =
            containers::PublishedPort { address: "::1".parse().ok(), published: 53, target: 54, protocol: "UDP" };
        assert_eq!(run.publish, [port]);
        assert_eq!(run.words, ["dns", "-p", "x"]);
        assert!(!run.process.interactive);
        for command in ["up", "down", "ps", "logs", "convert"] {
            assert_eq!(parsed(&format!("{command} -p shop")).0.project_name().as_deref(), Some("shop"));
        }
    }
}

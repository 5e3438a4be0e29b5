//! The root of the command line: the global options and the list of verbs.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Parser, Subcommand};

use crate::{
    Problems,
    backup::{Backup, Recover},
    compose,
    create::Create,
    dashboard,
    dev::{Dev, DevInit},
    drain::{Drain, Label, Leave, Rebalance, Taint},
    edit::{Edit, Patch, Set},
    explain::Explain,
    follow::Follow,
    image::Image,
    keys::{Autolock, Ca, Unlock},
    kv::Kv,
    login,
    network::Address,
    node::{Join, NODE_TIP, NodeCommand, Up},
    notify::Notify,
    objects::{Apply, Check, Delete, Describe, Events, Get, Logs, Scale},
    options::Files,
    output::{Output, StatusOutput},
    restore::RestoreCommand,
    rollout::Rollout,
    service::{Daemon, IngressProxy, Init, Reset, ServeAlone, SetupStep},
    site,
    streaming::{Attach, Copy, Exec, PortForward},
    top::Top,
    upgrade::Upgrade,
    user::User,
    values::{duration, endpoint, output},
    volume,
    wait::Wait,
};

/// Additional help text for `quorate kubeconfig`.
const KUBECONFIG: &str = "--merge writes to $KUBECONFIG or ~/.kube/config, and keeps the other entries and the current context. Under sudo, it writes to the file of the user who ran sudo.\n\nThe kubeconfig contains a private key: anyone who can read it has your permissions in the cluster. After quorate login, it contains no secret and calls quorate for a token instead.";

/// Additional help text for `quorate init`.
const INIT_HELP: &str = "With hosts, the command first checks all machines, and changes none if one fails. It then \
    installs Quorate, creates the cluster, joins the others and saves a context. Repeat it after an interruption, or \
    with a further host to add that one.\n\n  quorate init root@a root@b root@c";

/// Additional help text for `quorate backup`.
const BACKUP_HELP: &str = "`quorate restore` brings back a claim, a namespace or the site, and \
    `quorate compose restore` a project.\n\n`save`, `inspect`, `restore` and `keygen` handle single files that have the cluster's \
    objects, but no volumes.";

/// Additional help text for the commands beside `quorate backup`.
const DATA_HELP: &str = "`quorate backup` and `quorate restore` handle backups.";

/// Run containers on a cluster of equal machines, without masters.
#[derive(Debug, Parser)]
#[command(name = "quorate", version = quorate_host::version::version(), max_term_width = 120, propagate_version = false, subcommand_required = true)]
pub struct Arguments {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub verb: Verb,
}

/// Connection options that apply to every verb.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// Use this context instead of the current one
    //
    // The variable overrides the CLI's current [context](security.md#contexts).
    // Manual: settings/variables; name: `QUORATE_CONTEXT`
    #[arg(long, global = true, value_name = "NAME", env = "QUORATE_CONTEXT", hide_env = true)]
    context: Option<String>,
    /// Connect to this node, HOST:PORT, ssh://USER@HOST or unix:///SOCKET, instead of the context's
    /// nodes; may be repeated
    #[arg(long, global = true, value_name = "NODE", value_parser = endpoint)]
    pub endpoint: Vec<String>,
    /// Use this namespace [default: the context's, or else `default`]
    #[arg(short, long, global = true, value_name = "NAME")]
    pub namespace: Option<String>,
    /// Wait at most this long for a response: 500ms, 30s, 5m
    #[arg(long, global = true, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    pub request_timeout: Duration,
}

impl Global {
    /// Returns the selected context. An empty value counts as unset, as is usual for environment
    /// variables.
    pub fn context(&self) -> Option<&str> {
        self.context.as_deref().filter(|name| !name.is_empty())
    }
}

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Create a cluster on this machine, or on several over SSH
    #[command(after_help = INIT_HELP)]
    Init(Box<Init>),
    /// Join this machine to a cluster as a node
    Join(Join),
    /// Bootstrap a cluster on this machine, or restart its node, in the foreground
    Up(Up),
    /// Run this machine's existing node with the flags in its config file, as the service does
    Daemon(Daemon),
    /// Check this machine's container runtime, cgroups, ports, firewall, clock, MTU and disk
    Doctor(Daemon),
    /// Remove the node, its containers and its service from this machine
    Reset(Reset),
    /// Let this machine's pods serve again although it reaches neither their standby nor a quorum
    ServeAlone(ServeAlone),
    /// Unlock this machine's node with its autolock passphrase
    Unlock(Unlock),
    /// Seal or unseal the keys of this machine's stopped node, or change their passphrase
    #[command(subcommand)]
    Autolock(Autolock),
    /// Rotate the cluster's certificate authority and keys, and show their state
    #[command(subcommand)]
    Ca(Ca),
    /// Upgrade all nodes from packages, one at a time and with automatic rollback
    Upgrade(Upgrade),
    /// Create, list and revoke join tokens
    #[command(subcommand)]
    Token(Token),
    /// Add, list and revoke users
    #[command(subcommand)]
    User(User),
    /// Log in with the cluster's identity provider, and save a context
    Login(login::LoginArgs),
    /// Delete the tokens that `quorate login` saved for a context
    Logout,
    /// Create or update objects from manifests
    Apply(Apply),
    /// Run the services of a Compose file on the cluster
    Compose(compose::ComposeArgs),
    /// Deploy each new commit of a Git branch, which has a Compose project or manifests
    Follow(Box<Follow>),
    /// Create objects that do not exist yet; with `generateName`, create a new one each time
    Create(Create),
    /// Replace objects with the contents of their manifests
    Replace(Apply),
    /// Show what `apply` would change; exit with code 1 if there are differences
    Diff(Files),
    /// Validate manifests offline and report which fields are supported
    Check(Check),
    /// List or show objects
    Get(Get),
    /// Show the details and events of objects
    Describe(Describe),
    /// Diagnose the state of an object, or list the fields of a kind
    Explain(Explain),
    /// List the supported kinds and their names
    #[command(alias = "api-resources")]
    Kinds,
    /// Delete objects
    Delete(Delete),
    /// Wait until objects exist, are deleted or meet a condition
    Wait(Wait),
    /// Set the number of replicas
    Scale(Scale),
    /// Edit objects with the editor set in EDITOR
    Edit(Edit),
    /// Update individual fields of objects
    Patch(Patch),
    /// Set the images, environment variables and resources of containers
    #[command(subcommand)]
    Set(Set),
    /// Watch, pause, restart and undo rollouts
    #[command(subcommand)]
    Rollout(Rollout),
    /// Print the logs of pods
    Logs(Logs),
    /// Run a command in a container
    Exec(Exec),
    /// Attach to the main process of a container
    Attach(Attach),
    /// Copy files and directories to and from containers
    Cp(Copy),
    /// Forward local ports to a pod
    PortForward(PortForward),
    /// Show the current resource usage of pods and nodes
    #[command(subcommand)]
    Top(Top),
    /// Mark nodes as unschedulable
    Cordon(NodeNames),
    /// Mark nodes as schedulable
    Uncordon(NodeNames),
    /// Evict the pods of nodes as fast as disruption budgets allow
    Drain(Drain),
    /// Even out stateless pods across the nodes, within their disruption budgets
    Rebalance(Rebalance),
    /// Set and remove labels
    Label(Label),
    /// Set and remove annotations
    Annotate(Label),
    /// Set and remove node taints
    Taint(Taint),
    /// List events
    Events(Events),
    /// List nodes
    Nodes(Nodes),
    /// Promote workers and demote members
    #[command(subcommand, after_help = NODE_TIP)]
    Node(NodeCommand),
    /// Show the applications, problems, backups and nodes
    #[command(alias = "info")]
    Status {
        /// Set the output format
        #[arg(short, long, value_enum, default_value_t = StatusOutput::Table)]
        output: StatusOutput,
        /// Print one line for the cluster of each context: nodes, problems, commits and last backup
        #[arg(long, conflicts_with = "endpoint")]
        all_contexts: bool,
    },
    /// List everything that is wrong now, with causes and remedies
    Problems(Problems),
    /// Open the web dashboard, signed in with your credentials
    Dashboard(dashboard::DashboardArgs),
    /// Inspect or recover the cluster
    #[command(subcommand)]
    Cluster(Cluster),
    /// Remove a node gracefully: transfer its vote and pods to other nodes, then stop its daemon
    Leave(Leave),
    /// Set up, start, list and verify backups
    #[command(subcommand, after_help = BACKUP_HELP)]
    Backup(Backup),
    /// Restore a claim, a namespace or the whole site from the backup target
    #[command(subcommand)]
    Restore(RestoreCommand),
    /// List, move, import and export persistent volumes
    #[command(subcommand, alias = "volumes", after_help = DATA_HELP)]
    Volume(volume::VolumeCommand),
    /// Set up a site from a file, or list its backups without a cluster
    #[command(subcommand, after_help = DATA_HELP)]
    Site(site::SiteCommand),
    /// Show or set the floating addresses, at which clients reach the cluster whichever node fails
    Address(Address),
    /// Send problems to webhooks, and heartbeats to an outside service
    #[command(subcommand)]
    Notify(Notify),
    /// Load images into the cluster without a registry
    #[command(subcommand)]
    Image(Image),
    /// Store your own keys and values in the cluster, as in etcd
    #[command(subcommand)]
    Kv(Kv),
    /// Run a multi-host cluster on this machine for development and testing
    #[command(subcommand)]
    Dev(Dev),
    /// List this user's cluster contexts and select one
    #[command(subcommand, alias = "config")]
    Context(Context),
    /// Print a kubeconfig that connects kubectl to any node
    #[command(after_help = KUBECONFIG)]
    Kubeconfig {
        /// Add the cluster to your kubeconfig instead of printing it
        #[arg(long)]
        merge: bool,
    },
    /// Print the version of this binary and of the connected node
    Version {
        /// Do not contact the cluster
        #[arg(long)]
        client: bool,
    },
    /// Print a shell completion script
    Completion {
        /// Shell to print the script for
        shell: clap_complete::Shell,
    },
    /// Print the ID token of a context that has a login, as kubectl's credential plugin
    #[command(hide = true)]
    Credential,
    /// Run a step of `quorate init` for the client that is connected to the standard input
    #[command(subcommand, hide = true)]
    SetupStep(SetupStep),
    /// Pass datagrams between a node and the client that is connected to the standard input
    #[command(hide = true)]
    Relay { node: String },
    /// Write the man pages to a directory
    #[command(hide = true)]
    Man { directory: PathBuf },
    /// Run as the init process of a host created by `quorate dev up`
    #[command(hide = true)]
    DevInit(DevInit),
    /// Run the Ingress proxy for the daemon that is connected to the standard input
    #[command(hide = true)]
    IngressProxy(IngressProxy),
    /// Pull an image for the daemon that is connected to the standard input
    #[command(hide = true)]
    PullImage,
    /// Run a source of `quorate follow` for the daemon that is connected to the standard input
    #[command(hide = true)]
    RunSource,
    /// Run an operation on a Compose project for the daemon that is connected to the standard input
    #[command(hide = true)]
    RunOperation,
    /// Run a command of the dashboard for the daemon that is connected to the standard input
    #[command(hide = true)]
    RunDashboardCommand,
    /// Copy files as a container's user for the daemon that is connected to the standard input
    #[command(hide = true)]
    CopyFiles,
    /// Apply a pod's group to a volume for the daemon that is connected to the standard input
    #[command(hide = true)]
    FsGroup {
        /// Change the files even if the root directory already has the group
        #[arg(long)]
        always: bool,
        /// The group ID
        group: u32,
        /// The root directory of the volume
        directory: PathBuf,
    },
    /// Kill the users of this machine's replicated volumes and unmount them, while the daemon is not running
    #[command(hide = true)]
    ReleaseVolumes,
    /// Update the changed blocks of the files that standard input lists, in a copy of a volume
    #[command(hide = true)]
    VolumeBlocks {
        /// The volume
        volume: PathBuf,
        /// Its copy
        copy: PathBuf,
    },
    /// Keep the copy of a standby, or read its volumes, as standard input requests
    #[command(hide = true)]
    StandbyFiles {
        /// Read the volumes, and keep notes in the directory
        #[arg(long)]
        source: bool,
        /// The directory of the copy or of the notes
        directory: PathBuf,
    },
    /// Connect rsync to the daemon's socket, as its remote shell
    #[command(hide = true)]
    VolumeRelay {
        /// The socket
        socket: PathBuf,
        /// The host and the command that rsync appends, which are ignored
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        remote: Vec<String>,
    },
}

#[derive(Debug, Subcommand)]
pub enum Cluster {
    /// Show the cluster's members, voters and current fault tolerance
    Status {
        /// Set the output format
        #[arg(short, long, value_enum, default_value_t = StatusOutput::Table)]
        output: StatusOutput,
    },
    /// Recover from permanent quorum loss by making this machine's node the only member; changes
    /// nothing without --yes
    Recover(Recover),
}

#[derive(Debug, Subcommand)]
pub enum Token {
    /// Create a token and print it; it is shown only once
    Create {
        /// Expire the token after this time: 30m, 24h
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration)]
        ttl: Duration,
        /// Allow this many nodes to join with the token
        #[arg(long, value_name = "NUMBER", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
        uses: u32,
        /// Admit only workers, which hold neither the store nor the cluster's keys
        #[arg(long)]
        worker: bool,
    },
    /// List tokens, without their secrets
    List,
    /// Revoke a token
    Revoke {
        /// The whole token, or its ID as shown by `quorate token list`
        id: String,
    },
}

#[derive(Debug, Args)]
pub struct NodeNames {
    /// Names of the nodes
    #[arg(required = true, value_name = "NODE")]
    pub names: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Nodes {
    /// Set the output format: table, wide, json, yaml, name, jsonpath=TEMPLATE or
    /// custom-columns=HEADING:FIELD,...
    #[arg(short, long, default_value = "wide", value_parser = output)]
    pub output: Output,
    /// Watch for changes
    #[arg(short, long)]
    pub watch: bool,
}

#[derive(Debug, Subcommand)]
pub enum Context {
    /// List the contexts; * marks the current one
    #[command(alias = "get-contexts")]
    List,
    /// Switch to another context
    #[command(alias = "use-context")]
    Use {
        /// Name of the context
        name: String,
    },
    /// Set a context's default namespace with -n, or else replace its nodes with --endpoint
    #[command(alias = "set-context")]
    Set {
        /// Name of the context [default: the current one]
        name: Option<String>,
        /// Select the current context, for compatibility with `kubectl`
        #[arg(long, hide = true, conflicts_with = "name")]
        current: bool,
    },
    /// Delete a context without affecting its cluster
    #[command(alias = "delete-context")]
    Delete {
        /// Name of the context
        name: String,
    },
    /// Print a context with its private key as one line, for `context import` or QUORATE_CONTEXT_DATA
    Export {
        /// Name of the context [default: the current one]
        name: Option<String>,
    },
    /// Save a context from `context export` or `user add -o context`, and switch to it
    Import {
        /// The file that holds it, or - for standard input
        #[arg(default_value = "-")]
        file: PathBuf,
        /// Save it under this name [default: the exported name]
        #[arg(long)]
        name: Option<String>,
    },
    /// Renew this user's credentials from the local node or --endpoint unix:///SOCKET; requires
    /// root but no context
    Renew,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn dry_run_accepts_kubectl_syntax() {
        let is_dry = |flag: &str| {
            let line = ["quorate", "apply", "-f", "-"].into_iter().chain(flag.split_whitespace());
            match Arguments::try_parse_from(line).ok()?.verb {
                Verb::Apply(apply) => Some(apply.trial.dry_run),
                _ => None,
            }
        };
        assert_eq!(["--dry-run", "--dry-run=server", "--dry-run=client"].map(is_dry), [Some(true); 3]);
        assert_eq!(["", "--dry-run=none", "--dry-run=maybe"].map(is_dry), [Some(false), Some(false), None]);
    }

    #[test]
    fn dev_exec_passes_flags_to_host_command() {
        let arguments = Arguments::try_parse_from(["quorate", "dev", "exec", "n2", "ls", "-l", "--all"]).unwrap();
        let Verb::Dev(Dev::Exec { host, command }) = arguments.verb else { panic!("expected `dev exec`") };
        assert_eq!((host.as_str(), command), ("n2", vec!["ls".to_owned(), "-l".to_owned(), "--all".to_owned()]));
    }
}

//! Command-line definition: all verbs with their arguments, defaults and help texts.
//!
//! Verbs and flags match those of `kubectl` wherever it has an equivalent.
//!
//! This module only parses. Invalid input is rejected with exit code 2.

mod backup;
pub(crate) mod compose;
mod create;
pub(crate) mod dashboard;
mod dev;
mod drain;
mod edit;
mod explain;
mod groups;
mod image;
mod keys;
mod kv;
pub(crate) mod login;
mod network;
mod node;
mod notify;
mod parse;
#[cfg(test)]
mod reference;
mod rollout;
mod runtime;
mod service;
pub(crate) mod site;
mod streaming;
mod top;
mod upgrade;
mod user;
mod value_error;
mod values;
pub(crate) mod volume;
mod wait;

use std::{net::Ipv4Addr, path::PathBuf, time::Duration};

use clap::{Args, Parser, Subcommand, ValueEnum};
use ipnet::Ipv4Net;
use quorate_objects::meta::jsonpath::JsonPath;
use quorate_proto::clock::Timestamp;

pub(crate) use self::backup::{Backup, BackupKey, BackupSchedule, Cut, Recover, Restore, SaveBackup};
pub(crate) use self::create::{Create, CreateOptions, DataSources, NewObject, NewSecret};
pub(crate) use self::dev::{Dev, DevInit, DevKill, DevStart, DevTarget, DevUp, HostRuntime};
pub(crate) use self::drain::{Drain, Label, Leave, Rebalance, Taint};
pub(crate) use self::edit::{Edit, Patch, PatchType, ResourceAmount, Set, SetEnv, SetImage, SetResources};
pub(crate) use self::explain::{ClientPod, Explain, ExplainCommand};
#[cfg(test)]
pub(crate) use self::groups::with_grouped_help;
pub(crate) use self::image::{Image, Load};
pub(crate) use self::keys::{Autolock, Ca, Rotate, StoppedNode, Unlock};
pub(crate) use self::kv::{
    KeySelection, Kv, KvDelete, KvGet, KvLease, KvOutput, KvPut, KvQuery, KvWatch, TxnLine, WatchOutput,
};
pub(crate) use self::network::PodNetwork;
pub(crate) use self::node::{Join, Node, NodeCommand, RoleChange, Up, WaitFlags};
pub(crate) use self::notify::{Notify, ReceiverFormat, SetReceiver};
pub(crate) use self::parse::parse;
pub(crate) use self::rollout::{Rollout, RolloutStatus, RolloutTarget};
pub(crate) use self::runtime::RuntimeOptions;
pub(crate) use self::service::{Daemon, FlagValues, IngressProxy, Init, LogFormat, Reset, WithExplicit};
pub(crate) use self::streaming::{Attach, Copy, Exec, ListenAddress, PortForward};
pub(crate) use self::top::{SortResource, Top, TopNodes, TopPods};
pub(crate) use self::upgrade::{Upgrade, UpgradeCommand};
pub(crate) use self::user::{AddUser, CredentialFormat, User};
use self::values::{dry_run, duration, endpoint, field, output, time};
pub(crate) use self::wait::{Wait, WaitCondition};

/// The default service CIDR.
pub(crate) const SERVICES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 213, 0, 0), 16);

/// The default pod CIDR.
pub(crate) const PODS: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 214, 0, 0), 16);

/// Additional help text for `quorate kubeconfig`.
const KUBECONFIG: &str = "To configure kubectl for this cluster only:\n\n  mkdir -p ~/.kube\n  quorate kubeconfig > ~/.kube/config\n\nThe kubeconfig contains a private key: anyone who can read it has your permissions in the cluster. After quorate login, it contains no secret and calls quorate for a token instead.";

/// Run containers on a cluster of equal machines, without masters.
#[derive(Debug, Parser)]
#[command(name = "quorate", version = quorate_node::version(), max_term_width = 120, propagate_version = false, subcommand_required = true)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

/// Connection options that apply to every verb.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// Use this context instead of the current one
    #[arg(long, global = true, value_name = "NAME", env = "QUORATE_CONTEXT", hide_env = true)]
    context: Option<String>,
    /// Connect to this node, HOST:PORT or unix:///SOCKET, instead of the context's nodes; may be
    /// repeated
    #[arg(long, global = true, value_name = "NODE", value_parser = endpoint)]
    pub(crate) endpoint: Vec<String>,
    /// Use this namespace [default: the context's, or else `default`]
    #[arg(short, long, global = true, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    /// Wait at most this long for a response: 500ms, 30s, 5m
    #[arg(long, global = true, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    pub(crate) request_timeout: Duration,
}

impl Global {
    /// Returns the selected context. An empty value counts as unset, as is usual for environment
    /// variables.
    pub(crate) fn context(&self) -> Option<&str> {
        self.context.as_deref().filter(|name| !name.is_empty())
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Create a cluster on this machine, and run its node as a systemd service
    Init(Init),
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
    #[command(subcommand, after_help = parse::NODE_TIP)]
    Node(NodeCommand),
    /// Show the cluster's members, voters and current fault tolerance
    Status {
        /// Set the output format
        #[arg(short, long, value_enum, default_value_t = StatusOutput::Table)]
        output: StatusOutput,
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
    /// Save, schedule, inspect and restore backups
    #[command(subcommand)]
    Backup(Backup),
    /// List, move, back up, restore, import and export persistent volumes
    #[command(subcommand, alias = "volumes")]
    Volume(volume::VolumeCommand),
    /// Back up the whole site to the backup target, or rebuild it from there
    #[command(subcommand)]
    Site(site::SiteCommand),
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
    Kubeconfig,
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
pub(crate) enum Cluster {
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

#[derive(Debug, Args)]
pub(crate) struct Problems {
    /// Include all namespaces, which is the default without -n
    #[arg(short = 'A', long)]
    pub(crate) all_namespaces: bool,
    /// Set the output format
    #[arg(short, long, value_enum, default_value_t = StatusOutput::Table)]
    pub(crate) output: StatusOutput,
}

/// Output format of `quorate status` and `quorate problems`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum StatusOutput {
    Table,
    Json,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Token {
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
        /// ID of the token, as shown by `quorate token list`
        id: String,
    },
}

/// The `--dry-run` option.
#[derive(Debug, Clone, Args)]
pub(crate) struct DryRunArgs {
    /// Validate the request without changing anything; HOW is server, client or none, as in kubectl
    #[arg(long, value_name = "HOW", default_value = "none", hide_default_value = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "server", value_parser = dry_run)]
    pub(crate) dry_run: bool,
}

/// Options that select manifest files.
#[derive(Debug, Clone, Args)]
pub(crate) struct Files {
    /// Read manifests from a file, a directory, or - for standard input; may be repeated
    #[arg(short, long = "filename", value_name = "FILE", required = true)]
    pub(crate) filename: Vec<PathBuf>,
    /// Read directories recursively
    #[arg(short = 'R', long)]
    pub(crate) recursive: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Apply {
    #[command(flatten)]
    pub(crate) files: Files,
    #[command(flatten)]
    pub(crate) trial: DryRunArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Check {
    #[command(flatten)]
    pub(crate) files: Files,
    /// Report every field, including the supported ones
    #[arg(long)]
    pub(crate) all: bool,
}

/// Output format for objects.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Output {
    Table,
    Wide,
    Json,
    Yaml,
    Name,
    /// The result of a JSONPath template.
    Template(JsonPath),
    /// Custom columns, each with its heading.
    Columns(Vec<(String, JsonPath)>),
}

/// Options that select objects of a kind.
#[derive(Debug, Clone, Args)]
pub(crate) struct Selectors {
    /// Include all namespaces
    #[arg(short = 'A', long)]
    pub(crate) all_namespaces: bool,
    /// Filter by labels: app=web,tier!=db
    #[arg(short = 'l', long, value_name = "LABELS", default_value = "", hide_default_value = true)]
    pub(crate) selector: String,
    /// Filter by fields: metadata.name=web
    #[arg(long, value_name = "FIELDS", default_value = "", hide_default_value = true)]
    pub(crate) field_selector: String,
}

#[derive(Debug, Args)]
pub(crate) struct Get {
    /// Objects to show: pods; pods,services; pod web-1; deploy/web; or all
    #[arg(required = true, value_name = "WHAT")]
    pub(crate) what: Vec<String>,
    #[command(flatten)]
    pub(crate) selectors: Selectors,
    /// Set the output format: table, wide, json, yaml, name, jsonpath=TEMPLATE or
    /// custom-columns=HEADING:FIELD,...
    #[arg(short, long, default_value = "table", value_parser = output)]
    pub(crate) output: Output,
    /// Omit table headers
    #[arg(long)]
    pub(crate) no_headers: bool,
    /// Sort by a field: .metadata.creationTimestamp
    #[arg(long, value_name = "FIELD", value_parser = field, conflicts_with = "watch")]
    pub(crate) sort_by: Option<JsonPath>,
    /// Show labels in tables
    #[arg(long, conflicts_with = "watch")]
    pub(crate) show_labels: bool,
    /// Show these labels as table columns: app,tier
    #[arg(short = 'L', long, value_name = "LABELS", value_delimiter = ',', conflicts_with = "watch")]
    pub(crate) label_columns: Vec<String>,
    /// Succeed even if an object is not found
    #[arg(long)]
    pub(crate) ignore_not_found: bool,
    /// Watch for changes, continuing on another node if the connected one is lost
    #[arg(short, long)]
    pub(crate) watch: bool,
    /// Read from the connected node's local state, even if it is partitioned
    #[arg(long)]
    pub(crate) stale: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Describe {
    /// Objects to describe: pod web-1; deploy/web; or nodes, for all of a kind
    #[arg(required = true, value_name = "WHAT")]
    pub(crate) what: Vec<String>,
    #[command(flatten)]
    pub(crate) selectors: Selectors,
}

/// Propagation policy for the dependents of a deleted object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Cascade {
    Background,
    Foreground,
    Orphan,
}

#[derive(Debug, Args)]
pub(crate) struct Delete {
    /// Objects to delete: pod web-1 web-2; deploy/web; or pods, with -l or --all
    #[arg(value_name = "WHAT", required_unless_present = "filename", conflicts_with = "filename")]
    pub(crate) what: Vec<String>,
    /// Delete the objects in these manifests
    #[arg(short, long = "filename", value_name = "FILE", conflicts_with_all = ["all", "all_namespaces", "selector", "field_selector"])]
    pub(crate) filename: Vec<PathBuf>,
    /// Read directories recursively
    #[arg(short = 'R', long, requires = "filename")]
    pub(crate) recursive: bool,
    /// Delete all objects of the kind
    #[arg(long, conflicts_with_all = ["selector", "field_selector"])]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) selectors: Selectors,
    /// Succeed even if an object is not found
    #[arg(long)]
    pub(crate) ignore_not_found: bool,
    /// Give pods this many seconds to stop, at least one
    #[arg(long, value_name = "SECONDS")]
    pub(crate) grace_period: Option<u32>,
    /// Give pods one second to stop
    #[arg(long, conflicts_with_all = ["grace_period", "force"])]
    pub(crate) now: bool,
    /// Act like --now, and also remove pods whose nodes do not confirm termination in time; they
    /// may keep running there. Removes a Ready node without its consent
    #[arg(long)]
    pub(crate) force: bool,
    /// Choose whether dependents are deleted afterwards, deleted first or orphaned
    #[arg(long, value_enum, default_value_t = Cascade::Background)]
    pub(crate) cascade: Cascade,
    /// Wait until the objects are deleted
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) wait: bool,
    /// Wait at most this long; 0s waits indefinitely
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    pub(crate) timeout: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct Scale {
    /// Objects to scale: deploy web; deploy/web
    #[arg(required = true, value_name = "WHAT")]
    pub(crate) what: Vec<String>,
    /// Scale to this number of replicas
    #[arg(long, value_name = "NUMBER")]
    pub(crate) replicas: u32,
}

#[derive(Debug, Args)]
pub(crate) struct NodeNames {
    /// Names of the nodes
    #[arg(required = true, value_name = "NODE")]
    pub(crate) names: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Logs {
    /// Pod as NAME or pod/NAME, or one pod of deploy/NAME, rs/NAME or svc/NAME
    #[arg(value_name = "POD", required_unless_present = "selector", conflicts_with = "selector")]
    pub(crate) pod: Option<String>,
    /// Container name; same as -c
    #[arg(value_name = "CONTAINER", conflicts_with_all = ["container", "all_containers"])]
    pub(crate) inline: Option<String>,
    /// Select all pods with these labels: app=web,tier!=db
    #[arg(short = 'l', long, value_name = "LABELS")]
    pub(crate) selector: Option<String>,
    /// Select this container [default: the one in kubectl.kubernetes.io/default-container, or the
    /// first]
    #[arg(short, long, value_name = "NAME", conflicts_with = "all_containers")]
    pub(crate) container: Option<String>,
    /// Include all containers
    #[arg(long)]
    pub(crate) all_containers: bool,
    /// Include all pods of the workload or service; implies --prefix
    #[arg(long)]
    pub(crate) all_pods: bool,
    /// Prefix each line with its pod and container
    #[arg(long)]
    pub(crate) prefix: bool,
    /// Stream the log until the container exits
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Print the log of the previous container instance
    #[arg(short, long)]
    pub(crate) previous: bool,
    /// Print only this many recent lines per container; -1 for all [default: -1, or 10 with -l]
    #[arg(long, value_name = "LINES", allow_negative_numbers = true, value_parser = clap::value_parser!(i64).range(-1..=i64::from(u32::MAX)))]
    pub(crate) tail: Option<i64>,
    /// Print only lines newer than this duration: 30s, 5m
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) since: Option<Duration>,
    /// Print only lines written since this time: 2027-01-15T08:00:00Z
    #[arg(long, value_name = "TIME", value_parser = time, conflicts_with = "since")]
    pub(crate) since_time: Option<Timestamp>,
    /// Prefix each line with its timestamp
    #[arg(long)]
    pub(crate) timestamps: bool,
    /// Print at most this many bytes per container; 0 for all
    #[arg(long, value_name = "BYTES", default_value_t = 0, hide_default_value = true)]
    pub(crate) limit_bytes: usize,
    /// Follow at most this many containers at once
    #[arg(long, value_name = "NUMBER", default_value_t = 5)]
    pub(crate) max_log_requests: usize,
}

#[derive(Debug, Args)]
pub(crate) struct Events {
    /// Show only the events of one object: KIND/NAME
    #[arg(long = "for", value_name = "KIND/NAME")]
    pub(crate) of: Option<String>,
    /// Show only events of these types: Warning; Normal
    #[arg(long, value_name = "TYPES", value_delimiter = ',')]
    pub(crate) types: Vec<String>,
    /// Include all namespaces
    #[arg(short = 'A', long)]
    pub(crate) all_namespaces: bool,
    /// Watch for new events
    #[arg(short, long)]
    pub(crate) watch: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Nodes {
    /// Set the output format: table, wide, json, yaml, name, jsonpath=TEMPLATE or
    /// custom-columns=HEADING:FIELD,...
    #[arg(short, long, default_value = "wide", value_parser = output)]
    pub(crate) output: Output,
    /// Watch for changes
    #[arg(short, long)]
    pub(crate) watch: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Context {
    /// List the contexts; * marks the current one
    #[command(alias = "get-contexts")]
    List,
    /// Switch to another context
    #[command(alias = "use-context")]
    Use {
        /// Name of the context
        name: String,
    },
    /// Set a context's default namespace to the one given with -n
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

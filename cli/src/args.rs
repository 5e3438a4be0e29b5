//! The command line: every verb, its arguments, their defaults and their help.
//!
//! Words and flags are `kubectl`'s where it has them, so that fingers need not learn anew.
//!
//! Invariant: nothing here acts; what was typed is turned into values, and what makes no sense is refused with exit code 2.

mod backup;
mod create;
mod dev;
mod drain;
mod edit;
mod image;
mod kv;
mod parse;
mod rollout;
mod streaming;
mod top;
mod values;
mod wait;

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use clap::{Args, Parser, Subcommand, ValueEnum};
use ipnet::Ipv4Net;
use quorate_node::cluster_config::MAX_VOTERS;
use quorate_proto::clock::Timestamp;

pub(crate) use self::backup::{Backup, Cut, Recover, Restore};
pub(crate) use self::create::{Create, Entries, Making, New, NewSecret, pair};
pub(crate) use self::dev::{Dev, DevInit, DevUp, DevWhich};
pub(crate) use self::drain::{Drain, Label, Taint};
pub(crate) use self::edit::{Amount, Edit, Patch, PatchType, Set, SetEnv, SetImage, SetResources};
pub(crate) use self::image::{Image, Load};
pub(crate) use self::kv::{
    Keys, Kv, KvDelete, KvGet, KvLease, KvOutput, KvPut, KvQuery, KvRequest, KvWatch, WatchOutput,
};

pub(crate) use self::parse::read;
pub(crate) use self::rollout::{Rollout, RolloutStatus, What};
pub(crate) use self::streaming::{Attach, Copy, Exec, Listen, PortForward};
pub(crate) use self::top::{Measured, Top, TopNodes, TopPods};
use self::values::{dry_run, duration, endpoint, field, output, port, time, voters};
pub(crate) use self::wait::{Awaited, Wait};
use crate::output::jsonpath::JsonPath;

/// Where service addresses come from, if nothing is said.
pub(crate) const SERVICES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 213, 0, 0), 16);

/// Where pod addresses come from, if nothing is said.
pub(crate) const PODS: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 214, 0, 0), 16);

/// What `quorate kubeconfig` is good for.
const KUBECONFIG: &str = "\
To have kubectl know this cluster, and no other:

  mkdir -p ~/.kube
  quorate kubeconfig > ~/.kube/config

It holds a private key: whoever can read it can do in the cluster whatever you can.";

/// Runs containers on a group of equal machines, without masters.
#[derive(Debug, Parser)]
#[command(name = "quorate", version = quorate_node::version(), max_term_width = 120, propagate_version = false, subcommand_required = true)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

/// How to reach the cluster; good for every verb.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// The context to use, instead of the current one
    #[arg(long, global = true, value_name = "NAME", env = "QUORATE_CONTEXT", hide_env = true)]
    context: Option<String>,
    /// Ask this node, HOST:PORT or unix:///SOCKET, instead of those the context names; may be repeated
    #[arg(long, global = true, value_name = "NODE", value_parser = endpoint)]
    pub(crate) endpoint: Vec<String>,
    /// The namespace [default: the context's, or else `default`]
    #[arg(short, long, global = true, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    /// How long to wait for an answer: 500ms, 30s, 5m
    #[arg(long, global = true, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    pub(crate) request_timeout: Duration,
}

impl Global {
    /// The context that was named. As a variable of the environment, an empty one is not set.
    pub(crate) fn context(&self) -> Option<&str> {
        self.context.as_deref().filter(|name| !name.is_empty())
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Found a cluster on this machine, or start its node again
    Up(Up),
    /// Make this machine a node of a cluster
    Join(Join),
    /// Make, list and revoke the tokens with which nodes join
    #[command(subcommand)]
    Token(Token),
    /// Create or change objects to be as their manifests say
    Apply(Apply),
    /// Create objects that are not there yet; with `generateName`, each time another one
    Create(Create),
    /// Have objects say what their manifests say, and nothing else
    Replace(Apply),
    /// Show what `apply` would change; the exit code is 1 if there is a difference
    Diff(Files),
    /// Say of manifests what is done with each field, and what is wrong with them, without a cluster
    Check(Check),
    /// Show objects
    Get(Get),
    /// Show objects with all that matters about them, and their events
    Describe(Describe),
    /// Tell why something is as it is, or which fields a kind has
    Explain(Explain),
    /// List the kinds of objects, and what they are called
    #[command(alias = "api-resources")]
    Kinds,
    /// Delete objects
    Delete(Delete),
    /// Wait until objects are there, are gone, or meet a condition
    Wait(Wait),
    /// Set how many replicas there are to be
    Scale(Scale),
    /// Change objects in the editor that the variable EDITOR names
    Edit(Edit),
    /// Change single fields of objects
    Patch(Patch),
    /// Set images, variables and resources of containers
    #[command(subcommand)]
    Set(Set),
    /// Follow, pause, restart and undo rollouts
    #[command(subcommand)]
    Rollout(Rollout),
    /// Print what pods wrote
    Logs(Logs),
    /// Run a command in a container
    Exec(Exec),
    /// Join the main process of a container
    Attach(Attach),
    /// Copy files and directories to and from containers
    Cp(Copy),
    /// Reach ports of a pod as ports of this machine
    PortForward(PortForward),
    /// Show what pods and nodes use now
    #[command(subcommand)]
    Top(Top),
    /// Keep new pods off nodes
    Cordon(NodeNames),
    /// Let new pods on nodes again
    Uncordon(NodeNames),
    /// Have the pods of nodes replaced elsewhere, as fast as disruption budgets allow
    Drain(Drain),
    /// Set and remove labels
    Label(Label),
    /// Set and remove annotations
    Annotate(Label),
    /// Set and remove taints of nodes
    Taint(Taint),
    /// Show what happened
    Events(Events),
    /// Show the nodes
    Nodes(Nodes),
    /// Show who belongs to the cluster, who votes, and what may be lost now
    Status {
        /// How to print
        #[arg(short, long, value_enum, default_value_t = StatusOutput::Table)]
        output: StatusOutput,
    },
    /// What concerns the cluster as a whole
    #[command(subcommand)]
    Cluster(Cluster),
    /// Have a node leave the cluster: its vote and its pods go to others, then its daemon stops
    Leave(Leave),
    /// Save, inspect and restore the state of a cluster
    #[command(subcommand)]
    Backup(Backup),
    /// Give the cluster images that no registry has
    #[command(subcommand)]
    Image(Image),
    /// Keep keys and values of your own in the cluster's store, as in etcd
    #[command(subcommand)]
    Kv(Kv),
    /// A cluster of several hosts on this machine, to try and to test
    #[command(subcommand)]
    Dev(Dev),
    /// List the clusters this user knows, and choose one
    #[command(subcommand, alias = "config")]
    Context(Context),
    /// Print a kubeconfig, with which kubectl asks any node
    #[command(after_help = KUBECONFIG)]
    Kubeconfig,
    /// The first process of a host that `quorate dev up` makes
    #[command(hide = true)]
    DevInit(DevInit),
}

/// What a node is started with.
#[derive(Debug, Clone, Args)]
pub(crate) struct Node {
    /// Where the node keeps its state
    #[arg(long, value_name = "DIR", default_value = "/var/lib/quorate")]
    pub(crate) data_dir: PathBuf,
    /// Where this node listens, over UDP and TCP
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0:7443")]
    pub(crate) listen: SocketAddr,
    /// Where other nodes reach this one, if not at the addresses of this machine; may be repeated
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) advertise: Vec<SocketAddr>,
    /// Where another node may be, HOST:PORT, if none is found where it was last; may be repeated
    #[arg(long, value_name = "NODE", value_parser = port)]
    pub(crate) peer: Vec<String>,
    /// The node's name, which it keeps once it is one [default: the host's]
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// The Docker Engine's socket
    #[arg(long, value_name = "URL", default_value = "unix:///var/run/docker.sock")]
    pub(crate) docker: String,
    /// Only pretend to run pods; needs no Docker Engine and no root
    #[arg(long)]
    pub(crate) simulated: bool,
    /// What is logged to stderr: error, warn, info, debug, trace, or by part: info,quorate_raft=debug
    #[arg(
        long,
        value_name = "FILTER",
        default_value = "info,openraft=warn,hickory_server=warn",
        env = "QUORATE_LOG",
        hide_env = true
    )]
    pub(crate) log: String,
}

#[derive(Debug, Args)]
pub(crate) struct Up {
    #[command(flatten)]
    pub(crate) node: Node,
    /// Where service addresses come from; only when the cluster is founded
    #[arg(long, value_name = "CIDR", default_value_t = SERVICES)]
    pub(crate) service_range: Ipv4Net,
    /// Where pod addresses come from, a /24 a node; only when the cluster is founded
    #[arg(long, value_name = "CIDR", default_value_t = PODS)]
    pub(crate) pod_range: Ipv4Net,
    /// The most nodes that vote, 1, 3, 5 or 7; only when the cluster is founded
    #[arg(long, value_name = "NUMBER", default_value_t = MAX_VOTERS, value_parser = voters)]
    pub(crate) max_voters: usize,
}

#[derive(Debug, Args)]
pub(crate) struct Join {
    /// What `quorate token create` printed
    #[arg(env = "QUORATE_TOKEN", hide_env_values = true)]
    pub(crate) token: String,
    /// Forget which node this machine was: it joins as a new one
    #[arg(long)]
    pub(crate) fresh: bool,
    #[command(flatten)]
    pub(crate) node: Node,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Cluster {
    /// Show who belongs to the cluster, who votes, and what may be lost now
    Status {
        /// How to print
        #[arg(short, long, value_enum, default_value_t = StatusOutput::Table)]
        output: StatusOutput,
    },
    /// Go on alone with this machine's node, when the quorum is lost for good: shows what it has, changes nothing without --yes
    Recover(Recover),
}

/// How a status is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum StatusOutput {
    Table,
    Json,
}

#[derive(Debug, Args)]
pub(crate) struct Leave {
    /// The node's name
    #[arg(value_name = "NODE")]
    pub(crate) name: String,
    /// Wait until it has left
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) wait: bool,
    /// How long to wait; 0s for ever
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    pub(crate) timeout: Duration,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Token {
    /// Make a token and print it; it is shown only once
    Create {
        /// How long it is good for: 30m, 24h
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration)]
        ttl: Duration,
        /// How many nodes may join with it
        #[arg(long, value_name = "NUMBER", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
        uses: u32,
    },
    /// List tokens, without their secrets
    List,
    /// End a token
    Revoke {
        /// Its id, as `quorate token list` shows it
        id: String,
    },
}

/// Whether a change is only tried.
#[derive(Debug, Clone, Args)]
pub(crate) struct Trial {
    /// Check everything, change nothing
    #[arg(long, value_name = "HOW", default_value = "none", hide_default_value = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "server", value_parser = dry_run)]
    pub(crate) dry_run: bool,
}

/// Where manifests are.
#[derive(Debug, Clone, Args)]
pub(crate) struct Files {
    /// A file, a directory of files, or - for standard input; may be repeated
    #[arg(short, long = "filename", value_name = "FILE", required = true)]
    pub(crate) filename: Vec<PathBuf>,
    /// Look into the directories below a directory, too
    #[arg(short = 'R', long)]
    pub(crate) recursive: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Apply {
    #[command(flatten)]
    pub(crate) files: Files,
    #[command(flatten)]
    pub(crate) trial: Trial,
}

#[derive(Debug, Args)]
pub(crate) struct Check {
    #[command(flatten)]
    pub(crate) files: Files,
    /// Tell of every field, of those that are honoured too
    #[arg(long)]
    pub(crate) all: bool,
}

/// How objects are printed.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Output {
    Table,
    Wide,
    Json,
    Yaml,
    Name,
    /// What a template picks out of them.
    Picked(JsonPath),
    /// As rows of fields that are named, each with its heading.
    Columns(Vec<(String, JsonPath)>),
}

/// Which objects of a kind.
#[derive(Debug, Clone, Args)]
pub(crate) struct Selectors {
    /// In all namespaces
    #[arg(short = 'A', long)]
    pub(crate) all_namespaces: bool,
    /// Only those with these labels: app=web,tier!=db
    #[arg(short = 'l', long, value_name = "LABELS", default_value = "", hide_default_value = true)]
    pub(crate) selector: String,
    /// Only those with these fields: metadata.name=web
    #[arg(long, value_name = "FIELDS", default_value = "", hide_default_value = true)]
    pub(crate) field_selector: String,
}

#[derive(Debug, Args)]
pub(crate) struct Get {
    /// What: pods; pods,services; pod web-1; deploy/web; or all
    #[arg(required = true, value_name = "WHAT")]
    pub(crate) what: Vec<String>,
    #[command(flatten)]
    pub(crate) selectors: Selectors,
    /// How to print: table, wide, json, yaml, name, jsonpath=TEMPLATE or custom-columns=HEADING:FIELD,...
    #[arg(short, long, default_value = "table", value_parser = output)]
    pub(crate) output: Output,
    /// Only the rows of tables, without their headings
    #[arg(long)]
    pub(crate) no_headers: bool,
    /// In the order of a field: .metadata.creationTimestamp
    #[arg(long, value_name = "FIELD", value_parser = field, conflicts_with = "watch")]
    pub(crate) sort_by: Option<JsonPath>,
    /// The rows of tables with their labels
    #[arg(long, conflicts_with = "watch")]
    pub(crate) show_labels: bool,
    /// The rows of tables with these labels, each in a column of its own: app,tier
    #[arg(short = 'L', long, value_name = "LABELS", value_delimiter = ',', conflicts_with = "watch")]
    pub(crate) label_columns: Vec<String>,
    /// What is not there is no failure
    #[arg(long)]
    pub(crate) ignore_not_found: bool,
    /// Go on and show every change, also when the node that is asked is lost
    #[arg(short, long)]
    pub(crate) watch: bool,
    /// Answer from what the asked node has, also when it is cut off
    #[arg(long)]
    pub(crate) stale: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Describe {
    /// What: pod web-1; deploy/web; or nodes, for all of a kind
    #[arg(required = true, value_name = "WHAT")]
    pub(crate) what: Vec<String>,
    #[command(flatten)]
    pub(crate) selectors: Selectors,
}

#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true)]
pub(crate) struct Explain {
    #[command(subcommand)]
    pub(crate) story: Option<Story>,
    /// A kind or one of its fields, to see what is in it: pods; deploy.spec.strategy
    #[arg(value_name = "FIELD", required = true)]
    pub(crate) field: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Story {
    /// Tell why an object waits, restarts or cannot be reached, from what was asked about down to what is to blame
    Why {
        /// What: pod web-1; deploy/web; svc/web; node/n1
        #[arg(required = true, value_name = "WHAT")]
        what: Vec<String>,
    },
}

/// What becomes of what a deleted object owns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Cascade {
    Background,
    Foreground,
    Orphan,
}

#[derive(Debug, Args)]
pub(crate) struct Delete {
    /// What: pod web-1 web-2; deploy/web; or pods, with -l or --all
    #[arg(value_name = "WHAT", required_unless_present = "filename", conflicts_with = "filename")]
    pub(crate) what: Vec<String>,
    /// Delete what these manifests name
    #[arg(short, long = "filename", value_name = "FILE", conflicts_with_all = ["all", "all_namespaces", "selector", "field_selector"])]
    pub(crate) filename: Vec<PathBuf>,
    /// Look into the directories below a directory, too
    #[arg(short = 'R', long, requires = "filename")]
    pub(crate) recursive: bool,
    /// All of the kind
    #[arg(long, conflicts_with_all = ["selector", "field_selector"])]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) selectors: Selectors,
    /// What is not there is no failure
    #[arg(long)]
    pub(crate) ignore_not_found: bool,
    /// Seconds a pod gets to stop, at least one
    #[arg(long, value_name = "SECONDS")]
    pub(crate) grace_period: Option<u32>,
    /// Give pods one second to stop
    #[arg(long, conflicts_with_all = ["grace_period", "force"])]
    pub(crate) now: bool,
    /// The same, and forget pods whose nodes do not say in time that they stopped: they may run on there
    #[arg(long)]
    pub(crate) force: bool,
    /// What becomes of what they own: it goes afterwards, goes first, or stays
    #[arg(long, value_enum, default_value_t = Cascade::Background)]
    pub(crate) cascade: Cascade,
    /// Wait until they are gone
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) wait: bool,
    /// How long to wait; 0s for ever
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    pub(crate) timeout: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct Scale {
    /// What: deploy web; deploy/web
    #[arg(required = true, value_name = "WHAT")]
    pub(crate) what: Vec<String>,
    /// How many replicas there are to be
    #[arg(long, value_name = "NUMBER")]
    pub(crate) replicas: u32,
}

#[derive(Debug, Args)]
pub(crate) struct NodeNames {
    /// Their names
    #[arg(required = true, value_name = "NODE")]
    pub(crate) names: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Logs {
    /// A pod, by NAME or pod/NAME; or one pod of what has several: deploy/NAME, rs/NAME, svc/NAME
    #[arg(value_name = "POD", required_unless_present = "selector", conflicts_with = "selector")]
    pub(crate) pod: Option<String>,
    /// One of its containers, as with -c
    #[arg(value_name = "CONTAINER", conflicts_with_all = ["container", "all_containers"])]
    pub(crate) inline: Option<String>,
    /// All pods with these labels: app=web,tier!=db
    #[arg(short = 'l', long, value_name = "LABELS")]
    pub(crate) selector: Option<String>,
    /// The container [default: as kubectl.kubernetes.io/default-container says, or the first]
    #[arg(short, long, value_name = "NAME", conflicts_with = "all_containers")]
    pub(crate) container: Option<String>,
    /// All containers
    #[arg(long)]
    pub(crate) all_containers: bool,
    /// All pods of what has several, with --prefix
    #[arg(long)]
    pub(crate) all_pods: bool,
    /// Each line with its pod and container
    #[arg(long)]
    pub(crate) prefix: bool,
    /// Go on until the container ends
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// The container before its last restart
    #[arg(short, long)]
    pub(crate) previous: bool,
    /// Only the last lines of each; -1 for all [default: -1, or 10 with -l]
    #[arg(long, value_name = "LINES", allow_negative_numbers = true, value_parser = clap::value_parser!(i64).range(-1..=i64::from(u32::MAX)))]
    pub(crate) tail: Option<i64>,
    /// Only what was written in the last: 30s, 5m
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) since: Option<Duration>,
    /// Only what was written since then: 2027-01-15T08:00:00Z
    #[arg(long, value_name = "TIME", value_parser = time, conflicts_with = "since")]
    pub(crate) since_time: Option<Timestamp>,
    /// Each line with its time
    #[arg(long)]
    pub(crate) timestamps: bool,
    /// Only the first bytes of each; 0 for all
    #[arg(long, value_name = "BYTES", default_value_t = 0, hide_default_value = true)]
    pub(crate) limit_bytes: usize,
    /// How many containers may be followed at once
    #[arg(long, value_name = "NUMBER", default_value_t = 5)]
    pub(crate) max_log_requests: usize,
}

#[derive(Debug, Args)]
pub(crate) struct Events {
    /// Only those of one object: KIND/NAME
    #[arg(long = "for", value_name = "KIND/NAME")]
    pub(crate) of: Option<String>,
    /// Only those of these types: Warning; Normal
    #[arg(long, value_name = "TYPES", value_delimiter = ',')]
    pub(crate) types: Vec<String>,
    /// In all namespaces
    #[arg(short = 'A', long)]
    pub(crate) all_namespaces: bool,
    /// Go on and show new ones
    #[arg(short, long)]
    pub(crate) watch: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Nodes {
    /// How to print: table, wide, json, yaml, name, jsonpath=TEMPLATE or custom-columns=HEADING:FIELD,...
    #[arg(short, long, default_value = "wide", value_parser = output)]
    pub(crate) output: Output,
    /// Go on and show every change
    #[arg(short, long)]
    pub(crate) watch: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Context {
    /// List the contexts; * marks the current one
    #[command(alias = "get-contexts")]
    List,
    /// Make a context the current one
    #[command(alias = "use-context")]
    Use {
        /// Its name
        name: String,
    },
    /// Have a context mean the namespace that -n names, wherever none is named
    #[command(alias = "set-context")]
    Set {
        /// Its name [default: the current one's]
        name: Option<String>,
        /// The current one, as one tells `kubectl`
        #[arg(long, hide = true, conflicts_with = "name")]
        current: bool,
    },
    /// Forget a context; its cluster goes on
    #[command(alias = "delete-context")]
    Delete {
        /// Its name
        name: String,
    },
    /// Have the node of this machine, or of --endpoint unix:///SOCKET, let this user in again: needs no context, but root
    Renew,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_makes_sense() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn a_dry_run_is_asked_for_as_with_kubectl() {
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
    fn what_follows_dev_exec_is_the_hosts_command_with_its_flags() {
        let arguments = Arguments::try_parse_from(["quorate", "dev", "exec", "n2", "ls", "-l", "--all"]).unwrap();
        let Verb::Dev(Dev::Exec { host, command }) = arguments.verb else { panic!("another verb") };
        assert_eq!((host.as_str(), command), ("n2", vec!["ls".to_owned(), "-l".to_owned(), "--all".to_owned()]));
    }
}

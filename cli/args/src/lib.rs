//! Command-line definition: all verbs with their arguments, defaults and help texts.
//!
//! Verbs and flags match those of `kubectl` wherever it has an equivalent.
//!
//! This crate only parses, starting at [`parse()`] and [`Verb`]. Invalid input is rejected with exit
//! code 2.

#![expect(missing_docs, reason = "clap would print the doc comments as help")]

mod backup;
pub mod compose;
mod create;
pub mod dashboard;
mod dev;
mod drain;
mod edit;
mod explain;
mod explicit;
pub mod follow;
mod groups;
mod image;
mod keys;
mod kv;
pub mod login;
mod network;
mod node;
mod notify;
mod objects;
mod options;
mod output;
mod parse;
mod problems;
#[cfg(test)]
mod reference;
pub mod restore;
mod rollout;
mod runtime;
mod service;
pub mod site;
pub mod socket_url;
pub mod ssh_host;
mod streaming;
mod tips;
mod top;
mod upgrade;
mod user;
mod value_error;
mod values;
mod verb;
pub mod volume;
mod wait;

pub use self::{
    backup::{
        Backup, BackupKey, BackupNow, BackupSchedule, BackupSetup, Cut, DeleteBackup, Recover, Restore, SaveBackup,
    },
    create::{Create, CreateOptions, DataSources, NewObject, NewSecret},
    dev::{Dev, DevInit, DevKill, DevStart, DevTarget, DevUp, HostRuntime},
    drain::{Drain, Label, Leave, Rebalance, Taint},
    edit::{Edit, Patch, PatchType, ResourceAmount, Set, SetEnv, SetImage, SetResources},
    explain::{ClientPod, Explain, ExplainCommand},
    explicit::{FlagValues, WithExplicit},
    groups::with_grouped_help,
    image::{Image, Load},
    keys::{Autolock, Ca, Rotate, StoppedNode, Unlock},
    kv::{KeySelection, Kv, KvDelete, KvGet, KvLease, KvLock, KvOutput, KvPut, KvQuery, KvWatch, TxnLine, WatchOutput},
    network::{Address, PODS, PodNetwork, SERVICES},
    node::{Join, LogFormat, Node, NodeCommand, RoleChange, Up, WaitFlags},
    notify::{Notify, ReceiverFormat, SetReceiver},
    objects::{Apply, Cascade, Check, Delete, Describe, Events, Get, Logs, Scale},
    options::{DryRunArgs, Files, Selectors},
    output::{Output, StatusOutput},
    parse::parse,
    problems::{ProblemName, Problems, ProblemsCommand},
    rollout::{Rollout, RolloutStatus, RolloutTarget},
    runtime::{RuntimeName, RuntimeOptions},
    service::{Daemon, IngressProxy, Init, Reset, ServeAlone, SetupStep},
    streaming::{Attach, Copy, Exec, ListenAddress, PortForward},
    top::{SortResource, Top, TopNodes, TopPods},
    upgrade::{Upgrade, UpgradeCommand},
    user::{AddUser, CredentialFormat, User},
    verb::{Arguments, Cluster, Context, Global, NodeNames, Nodes, Token, Verb},
    wait::{Wait, WaitCondition},
};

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
#[cfg(test)]
mod reference;
pub mod restore;
mod rollout;
mod runtime;
mod service;
pub mod site;
pub mod socket_url;
mod streaming;
mod top;
mod upgrade;
mod user;
mod value_error;
mod values;
mod verb;
pub mod volume;
mod wait;

pub use self::backup::{
    Backup, BackupKey, BackupSchedule, BackupSetup, Cut, DeleteBackup, Recover, Restore, SaveBackup,
};
pub use self::create::{Create, CreateOptions, DataSources, NewObject, NewSecret};
pub use self::dev::{Dev, DevInit, DevKill, DevStart, DevTarget, DevUp, HostRuntime};
pub use self::drain::{Drain, Label, Leave, Rebalance, Taint};
pub use self::edit::{Edit, Patch, PatchType, ResourceAmount, Set, SetEnv, SetImage, SetResources};
pub use self::explain::{ClientPod, Explain, ExplainCommand};
pub use self::explicit::{FlagValues, WithExplicit};
pub use self::groups::with_grouped_help;
pub use self::image::{Image, Load};
pub use self::keys::{Autolock, Ca, Rotate, StoppedNode, Unlock};
pub use self::kv::{
    KeySelection, Kv, KvDelete, KvGet, KvLease, KvOutput, KvPut, KvQuery, KvWatch, TxnLine, WatchOutput,
};
pub use self::network::{PODS, PodNetwork, SERVICES};
pub use self::node::{Join, LogFormat, Node, NodeCommand, RoleChange, Up, WaitFlags};
pub use self::notify::{Notify, ReceiverFormat, SetReceiver};
pub use self::objects::{Apply, Cascade, Check, Delete, Describe, Events, Get, Logs, Scale};
pub use self::options::{DryRunArgs, Files, Selectors};
pub use self::output::{Output, StatusOutput};
pub use self::parse::parse;
pub use self::rollout::{Rollout, RolloutStatus, RolloutTarget};
pub use self::runtime::{RuntimeName, RuntimeOptions};
pub use self::service::{Daemon, IngressProxy, Init, Reset};
pub use self::streaming::{Attach, Copy, Exec, ListenAddress, PortForward};
pub use self::top::{SortResource, Top, TopNodes, TopPods};
pub use self::upgrade::{Upgrade, UpgradeCommand};
pub use self::user::{AddUser, CredentialFormat, User};
pub use self::verb::{Arguments, Cluster, Context, Global, NodeNames, Nodes, Problems, Token, Verb};
pub use self::wait::{Wait, WaitCondition};

//! The reasons for which a container gets no configuration.

/// A request that is invalid, or that this host cannot enforce.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// A setting has a value that no host accepts.
    #[error("invalid {setting} {value:?}: {requirement}")]
    Invalid {
        /// What the value was given for.
        setting: &'static str,
        /// The start of the value.
        value: String,
        /// What the value must satisfy.
        requirement: &'static str,
    },
    /// There is nothing to run.
    #[error("no command is specified: set `command`, or use an image with an entrypoint")]
    NoCommand,
    /// The daemon cannot pass on a capability that it does not have.
    #[error("cannot add {0}: the daemon does not have it; remove it from the container or grant it to the daemon")]
    CapabilityUnavailable(&'static str),
    /// An AppArmor profile was requested on a host without AppArmor.
    #[error("Cannot enforce AppArmor: AppArmor is not enabled on the host")]
    AppArmorDisabled,
    /// The kernel does not know the AppArmor profile.
    #[error("Cannot enforce AppArmor: profile {0:?} is not loaded on this node")]
    AppArmorNotLoaded(String),
    /// The kernel cannot make submounts read-only.
    #[error("cannot mount {0:?} recursively read-only: this needs Linux 5.12; use `recursiveReadOnly: IfPossible`")]
    RecursiveReadOnlyUnsupported(String),
    /// A sysctl would change the host.
    #[error("cannot set sysctl {0:?}: it does not belong to a namespace of the pod; set it on the node instead")]
    SysctlNotIsolated(String),
    /// The root of a user namespace has no privileges in the host's other namespaces.
    #[error("`hostUsers: false` cannot be combined with the host's network, IPC or PID namespace")]
    HostNamespaceWithUserNamespace,
    /// A user or group is outside the user namespace.
    #[error("the user or group ID {id} is not available with `hostUsers: false`: use an ID below {size}")]
    UnmappedId {
        /// The requested ID.
        id: u32,
        /// The number of IDs in the namespace.
        size: u32,
    },
    /// A `Localhost` seccomp profile cannot be used.
    #[error("invalid seccomp profile: {0}")]
    SeccompProfile(String),
}

impl ConfigError {
    pub(crate) fn invalid(setting: &'static str, value: &str, requirement: &'static str) -> Self {
        Self::Invalid { setting, value: abbreviate(value), requirement }
    }
}

/// Returns as much of a user's text as a message may quote.
pub(crate) fn abbreviate(text: &str) -> String {
    const MAX_QUOTED_CHARS: usize = 256;
    text.chars().take(MAX_QUOTED_CHARS).collect()
}

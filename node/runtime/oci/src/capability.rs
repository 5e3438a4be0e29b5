//! Linux capabilities, and the set that a container gets.

use crate::error::ConfigError;

/// The names in the order of their numbers in `linux/capability.h`.
const NAMES: [&str; 41] = [
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_DAC_READ_SEARCH",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_SETGID",
    "CAP_SETUID",
    "CAP_SETPCAP",
    "CAP_LINUX_IMMUTABLE",
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_BROADCAST",
    "CAP_NET_ADMIN",
    "CAP_NET_RAW",
    "CAP_IPC_LOCK",
    "CAP_IPC_OWNER",
    "CAP_SYS_MODULE",
    "CAP_SYS_RAWIO",
    "CAP_SYS_CHROOT",
    "CAP_SYS_PTRACE",
    "CAP_SYS_PACCT",
    "CAP_SYS_ADMIN",
    "CAP_SYS_BOOT",
    "CAP_SYS_NICE",
    "CAP_SYS_RESOURCE",
    "CAP_SYS_TIME",
    "CAP_SYS_TTY_CONFIG",
    "CAP_MKNOD",
    "CAP_LEASE",
    "CAP_AUDIT_WRITE",
    "CAP_AUDIT_CONTROL",
    "CAP_SETFCAP",
    "CAP_MAC_OVERRIDE",
    "CAP_MAC_ADMIN",
    "CAP_SYSLOG",
    "CAP_WAKE_ALARM",
    "CAP_BLOCK_SUSPEND",
    "CAP_AUDIT_READ",
    "CAP_PERFMON",
    "CAP_BPF",
    "CAP_CHECKPOINT_RESTORE",
];

/// What images expect of root.
const DEFAULT: &[&str] = &[
    // Package managers and entrypoints install files of any owner, mode and type.
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_SETFCAP",
    "CAP_MKNOD",
    // Servers drop their privileges, and signal the workers that have done so.
    "CAP_SETUID",
    "CAP_SETGID",
    "CAP_SETPCAP",
    "CAP_SYS_CHROOT",
    "CAP_KILL",
    // Ports below 1024, and ping.
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_RAW",
    // Login programs fail if they cannot write an audit record.
    "CAP_AUDIT_WRITE",
];

/// A set of capabilities.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CapabilitySet(u64);

impl CapabilitySet {
    /// Converts a mask such as `CapBnd` in `/proc/self/status`. Capabilities without a known name are
    /// left out.
    #[must_use]
    pub const fn from_mask(mask: u64) -> Self {
        Self(mask & ((1 << NAMES.len()) - 1))
    }

    pub(crate) fn contains(self, name: &str) -> bool {
        bit(name).is_some_and(|bit| self.0 & bit != 0)
    }

    /// Returns the names, such as `CAP_CHOWN`.
    #[must_use]
    pub fn names(self) -> Vec<&'static str> {
        let numbered = NAMES.into_iter().enumerate();
        numbered.filter(|(number, _)| self.0 & (1 << number) != 0).map(|(_, name)| name).collect()
    }
}

/// Changes to the default capabilities. Names are in any case, with or without `CAP_`, or `ALL`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Capabilities {
    /// Capabilities to add.
    pub add: Vec<String>,
    /// Capabilities to drop.
    pub drop: Vec<String>,
}

impl Capabilities {
    /// Returns the set of an unprivileged container. A name takes precedence over `ALL`.
    ///
    /// # Errors
    /// If a name is unknown, or an added capability is not available.
    pub fn resolve(&self, available: CapabilitySet) -> Result<CapabilitySet, ConfigError> {
        let add = Selection::parse(&self.add)?;
        let drop = Selection::parse(&self.drop)?;
        if let Some(missing) = CapabilitySet(add.named & !available.0).names().first() {
            return Err(ConfigError::CapabilityUnavailable(missing));
        }
        let default = DEFAULT.iter().filter_map(|name| bit(name)).fold(0, |mask, bit| mask | bit);
        let mask = if drop.has_all {
            add.named
        } else if add.has_all {
            !drop.named
        } else {
            (default & !drop.named) | add.named
        };
        Ok(CapabilitySet(mask & available.0))
    }
}

/// A parsed list of names.
struct Selection {
    has_all: bool,
    named: u64,
}

impl Selection {
    fn parse(names: &[String]) -> Result<Self, ConfigError> {
        let mut selection = Self { has_all: false, named: 0 };
        for name in names {
            if name.eq_ignore_ascii_case("ALL") {
                selection.has_all = true;
                continue;
            }
            // Ignoring a misspelt name would keep a capability that the user meant to drop.
            let unknown = || ConfigError::invalid("capability", name, "must be ALL or a name from capabilities(7)");
            selection.named |= bit(name).ok_or_else(unknown)?;
        }
        Ok(selection)
    }
}

fn bit(name: &str) -> Option<u64> {
    let is_match =
        |known: &&str| known.eq_ignore_ascii_case(name) || known.trim_start_matches("CAP_").eq_ignore_ascii_case(name);
    NAMES.iter().position(is_match).map(|number| 1 << number)
}

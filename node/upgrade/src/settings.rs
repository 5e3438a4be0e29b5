//! A node's settings for upgrades.

use quorate_launcher::Installation;

/// This machine's part in upgrades.
#[derive(Clone)]
pub struct UpgradeSettings {
    /// The installed and the staged program.
    pub installation: Installation,
    /// Whether the node's configuration lets the cluster change its program.
    pub is_allowed: bool,
    /// The latest format of the store that the running program can open.
    pub store_format: u32,
}

//! The settings of the audit log, named after kube-apiserver's flags.

use std::{ops::RangeInclusive, time::Duration};

use quorate_objects::settings::{SettingError, invalid};

use super::unknown_key;

const MIB: u64 = 1 << 20;
const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

/// The size and the retention of each member's audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuditSettings {
    /// The size in bytes at which a file is rotated.
    pub max_file_size: u64,
    /// The number of rotated files that are kept.
    pub max_backups: u64,
    /// The age at which a rotated file is deleted. `None` keeps it until it is displaced.
    pub max_age: Option<Duration>,
}

impl Default for AuditSettings {
    fn default() -> Self {
        Self { max_file_size: 10 * MIB, max_backups: 4, max_age: None }
    }
}

impl AuditSettings {
    pub(super) fn set(&mut self, key: &str, value: &str) -> Result<(), SettingError> {
        match key {
            // The size in MiB at which the [audit log](security.md#audit-log) is rotated, up to 1024.
            // Manual: settings/security; default: {max_file_size / MIB:code}
            "audit-log-maxsize" => self.max_file_size = number(value, 1..=1024, "a size in MiB from 1 to 1024")? * MIB,
            // The number of rotated audit log files that each member keeps, up to 1000.
            // Manual: settings/security; default: {max_backups:code}
            "audit-log-maxbackup" => self.max_backups = number(value, 1..=1000, "a number of files from 1 to 1000")?,
            // The age in days, up to 3650, at which a member removes events from the rotated files, or 0 for no limit.
            // Manual: settings/security; default: `0`
            "audit-log-maxage" => {
                let days = number(value, 0..=3650, "a number of days from 1 to 3650, or 0 for no limit")?;
                self.max_age = (days > 0).then(|| Duration::from_secs(days * SECONDS_PER_DAY));
            }
            _ => return Err(unknown_key()),
        }
        Ok(())
    }
}

fn number(text: &str, range: RangeInclusive<u64>, expected: &'static str) -> Result<u64, SettingError> {
    text.parse().ok().filter(|number| range.contains(number)).ok_or_else(|| invalid(expected, text))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{super::tests::parse, *};

    #[test]
    fn sizes_are_in_mebibytes_and_ages_in_days() {
        let data = json!({"audit-log-maxsize": "100", "audit-log-maxbackup": "30", "audit-log-maxage": "2"});
        let max_age = Some(Duration::from_secs(2 * SECONDS_PER_DAY));
        assert_eq!(parse(&data).0.audit, AuditSettings { max_file_size: 100 * MIB, max_backups: 30, max_age });
    }

    #[test]
    fn invalid_number_names_the_limits_and_keeps_the_default() {
        let (settings, errors) = parse(&json!({"audit-log-maxsize": "100M"}));
        assert_eq!(errors, ["audit-log-maxsize must be a size in MiB from 1 to 1024, not `100M`"]);
        assert_eq!(settings.audit, AuditSettings::default());
    }
}

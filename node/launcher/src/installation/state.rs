//! The record of which program a machine runs, and its transitions (pure).
//!
//! The installed program reads what newer programs write. Fields may therefore be added only with a
//! default, and phases not at all.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::InstallError;
use crate::package::PackageFormat;

/// Number of times that a trial is started. Only a stop or a power failure leads to another start.
const MAX_ATTEMPTS: u32 = 3;

/// Number of crashes after which a confirmed program is abandoned, however long it has run between them.
const MAX_CRASHES: u32 = 3;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct State {
    /// The version of the installed program. Any other means that an operator has replaced it.
    pub(super) installed_version: String,
    /// The program of a finalised upgrade that could not be installed. It runs instead of the
    /// installed one.
    pub(super) retained: Option<String>,
    pub(super) upgrade: Option<Upgrade>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Upgrade {
    pub(super) id: String,
    /// The name of the new program's directory.
    pub(super) program: String,
    pub(super) version: String,
    pub(super) format: PackageFormat,
    /// The newest store format that the previous version reads.
    pub(super) previous_store_format: u32,
    pub(super) phase: Phase,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    Staged,
    Trial {
        timeout: Duration,
        attempts: u32,
    },
    Confirmed {
        crashes: u32,
    },
    Reverted {
        reason: String,
    },
    /// The installed program may already have been replaced, so there is no way back.
    Finalizing,
    Finalized,
}

/// A start of a staged program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Launch {
    /// The name of the program's directory.
    pub(super) program: String,
    /// The time in which the program must be confirmed, if it is on trial.
    pub trial_timeout: Option<Duration>,
}

/// What the launcher does after its child has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterExit {
    /// It starts the selected program.
    Relaunch,
    /// It exits as the child did.
    Exit,
}

impl Upgrade {
    /// Returns whether the new program is the one to start, although it is not finalised.
    const fn is_selected(&self) -> bool {
        matches!(self.phase, Phase::Trial { .. } | Phase::Confirmed { .. } | Phase::Finalizing)
    }

    fn conflict(&self) -> InstallError {
        let condition = match &self.phase {
            Phase::Staged => "has not started".to_owned(),
            Phase::Trial { .. } => "is on trial".to_owned(),
            Phase::Confirmed { .. } => "is neither finalised nor rolled back".to_owned(),
            Phase::Reverted { reason } => format!("was rolled back: {reason}"),
            Phase::Finalizing => "is being finalised".to_owned(),
            Phase::Finalized => "is finalised".to_owned(),
        };
        InstallError::Conflict(format!("this node's upgrade to {} {condition}", self.version))
    }
}

impl State {
    /// Returns whether the installed program runs, and no upgrade can change that.
    pub(super) fn is_settled(&self) -> bool {
        self.retained.is_none() && self.upgrade.as_ref().is_none_or(|upgrade| upgrade.phase == Phase::Finalized)
    }

    pub(super) fn needs_program(&self, name: &str) -> bool {
        let is_pending = |upgrade: &Upgrade| upgrade.program == name && upgrade.phase != Phase::Finalized;
        self.retained.as_deref() == Some(name) || self.upgrade.as_ref().is_some_and(is_pending)
    }

    pub(super) fn needs_staging(&self, id: &str) -> Result<bool, InstallError> {
        match &self.upgrade {
            Some(upgrade) if upgrade.id == id => Ok(false),
            Some(upgrade) if matches!(upgrade.phase, Phase::Trial { .. }) => Err(upgrade.conflict()),
            _ => Ok(true),
        }
    }

    pub(super) fn stage(&mut self, upgrade: Upgrade, installed_version: Option<&str>) -> Result<(), InstallError> {
        if !self.needs_staging(&upgrade.id)? {
            return Ok(());
        }
        // The node may have missed the end of an earlier upgrade, or have joined another cluster. The
        // program that it runs is the one to go back to.
        if let Some(earlier) = self.upgrade.replace(upgrade).filter(Upgrade::is_selected) {
            self.retained = Some(earlier.program);
        }
        if let Some(version) = installed_version {
            version.clone_into(&mut self.installed_version);
        }
        Ok(())
    }

    fn upgrade_with_id(&mut self, id: &str) -> Result<&mut Upgrade, InstallError> {
        let upgrade = self.upgrade.as_mut().filter(|upgrade| upgrade.id == id);
        upgrade.ok_or_else(|| InstallError::Conflict(format!("upgrade {id} is not staged on this node")))
    }

    pub(super) fn begin_trial(&mut self, id: &str, timeout: Duration) -> Result<(), InstallError> {
        let upgrade = self.upgrade_with_id(id)?;
        match upgrade.phase {
            Phase::Staged => upgrade.phase = Phase::Trial { timeout, attempts: 0 },
            Phase::Reverted { .. } => return Err(upgrade.conflict()),
            Phase::Trial { .. } | Phase::Confirmed { .. } | Phase::Finalizing | Phase::Finalized => {}
        }
        Ok(())
    }

    pub(super) fn confirm(&mut self, id: &str) -> Result<(), InstallError> {
        let upgrade = self.upgrade_with_id(id)?;
        match upgrade.phase {
            Phase::Trial { .. } => upgrade.phase = Phase::Confirmed { crashes: 0 },
            Phase::Staged | Phase::Reverted { .. } => return Err(upgrade.conflict()),
            Phase::Confirmed { .. } | Phase::Finalizing | Phase::Finalized => {}
        }
        Ok(())
    }

    pub(super) fn revert(&mut self, id: &str, reason: &str) -> Result<(), InstallError> {
        // An upgrade that never reached this machine leaves nothing to undo.
        let Ok(upgrade) = self.upgrade_with_id(id) else { return Ok(()) };
        match upgrade.phase {
            Phase::Staged | Phase::Trial { .. } | Phase::Confirmed { .. } => {
                upgrade.phase = Phase::Reverted { reason: reason.to_owned() };
            }
            Phase::Reverted { .. } => {}
            Phase::Finalizing | Phase::Finalized => return Err(upgrade.conflict()),
        }
        Ok(())
    }

    /// Closes the way back. Returns the upgrade unless it is already finalised.
    pub(super) fn begin_finalizing(&mut self, id: &str) -> Result<Option<Upgrade>, InstallError> {
        let upgrade = self.upgrade_with_id(id)?;
        match upgrade.phase {
            Phase::Confirmed { .. } | Phase::Finalizing => upgrade.phase = Phase::Finalizing,
            Phase::Finalized => return Ok(None),
            Phase::Staged | Phase::Trial { .. } | Phase::Reverted { .. } => return Err(upgrade.conflict()),
        }
        Ok(Some(upgrade.clone()))
    }

    pub(super) fn finish_finalizing(&mut self, id: &str, is_installed: bool) -> Result<(), InstallError> {
        let upgrade = self.upgrade_with_id(id)?;
        upgrade.phase = Phase::Finalized;
        let (program, version) = (upgrade.program.clone(), upgrade.version.clone());
        if is_installed {
            self.installed_version = version;
            self.retained = None;
        } else {
            self.retained = Some(program);
        }
        Ok(())
    }

    pub(super) fn discard(&mut self, id: &str) -> Result<(), InstallError> {
        let Ok(upgrade) = self.upgrade_with_id(id) else { return Ok(()) };
        if upgrade.is_selected() {
            return Err(upgrade.conflict());
        }
        self.upgrade = None;
        Ok(())
    }

    /// Checks that a store with this format does not close the way back.
    pub(super) fn check_store_format(&self, format: u32) -> Result<(), InstallError> {
        let Some(upgrade) = &self.upgrade else { return Ok(()) };
        let can_go_back = matches!(upgrade.phase, Phase::Trial { .. } | Phase::Confirmed { .. });
        if can_go_back && format > upgrade.previous_store_format {
            return Err(InstallError::Conflict(format!(
                "this version writes store format {format}, but the previous version reads only formats up to {}, and \
                 the upgrade is not finalised",
                upgrade.previous_store_format
            )));
        }
        Ok(())
    }

    /// Decides which program the installed program of this version starts: `None` for itself.
    pub(super) fn begin_launch(&mut self, installed_version: &str) -> Option<Launch> {
        if self.installed_version != installed_version {
            self.adopt_installed_program(installed_version);
        }
        if let Some(Upgrade { phase: Phase::Trial { attempts: MAX_ATTEMPTS.., .. }, .. }) = self.upgrade {
            self.fail_trial(&format!("was started {MAX_ATTEMPTS} times without becoming Ready"));
        }
        let Some(upgrade) = self.upgrade.as_mut().filter(|upgrade| upgrade.is_selected()) else {
            return self.retained.clone().map(|program| Launch { program, trial_timeout: None });
        };
        let trial_timeout = match &mut upgrade.phase {
            Phase::Trial { timeout, attempts } => {
                *attempts += 1;
                Some(*timeout)
            }
            Phase::Finalizing if upgrade.version == installed_version => return None,
            _ => None,
        };
        Some(Launch { program: upgrade.program.clone(), trial_timeout })
    }

    /// Gives precedence to a program that has replaced the installed one.
    fn adopt_installed_program(&mut self, version: &str) {
        version.clone_into(&mut self.installed_version);
        self.retained = None;
        let Some(upgrade) = &mut self.upgrade else { return };
        let is_new_version = upgrade.version == version;
        match upgrade.phase {
            // The installation was interrupted, and dpkg may have work left.
            Phase::Finalizing if is_new_version => {}
            Phase::Finalizing | Phase::Finalized => upgrade.phase = Phase::Finalized,
            _ if is_new_version => upgrade.phase = Phase::Finalized,
            Phase::Reverted { .. } => {}
            Phase::Staged | Phase::Trial { .. } | Phase::Confirmed { .. } => {
                upgrade.phase = Phase::Reverted { reason: format!("version {version} was installed by hand") };
            }
        }
    }

    /// Reverts an upgrade that is on trial, and returns whether there was one. `how` completes the
    /// sentence "the new version …".
    pub(super) fn fail_trial(&mut self, how: &str) -> bool {
        let on_trial = self.upgrade.as_mut().filter(|upgrade| matches!(upgrade.phase, Phase::Trial { .. }));
        let Some(upgrade) = on_trial else { return false };
        upgrade.phase = Phase::Reverted { reason: format!("the new version {how}") };
        true
    }

    /// Returns the phase of the upgrade whose program a launch runs. A launcher can outlive that
    /// upgrade.
    fn phase_of(&mut self, launch: &Launch) -> Option<&mut Phase> {
        self.upgrade.as_mut().filter(|upgrade| upgrade.program == launch.program).map(|upgrade| &mut upgrade.phase)
    }

    pub(super) fn expire_trial(&mut self, launch: &Launch) -> bool {
        let seconds = launch.trial_timeout.unwrap_or_default().as_secs();
        match self.phase_of(launch) {
            // The program was told to go back, and has not done so.
            Some(Phase::Reverted { .. }) => true,
            Some(_) => self.fail_trial(&format!("did not become Ready within {seconds} s")),
            None => false,
        }
    }

    pub(super) fn record_exit(&mut self, launch: &Launch, how: &str, is_crash: bool) -> AfterExit {
        let Some(phase) = self.phase_of(launch) else { return AfterExit::Exit };
        match *phase {
            Phase::Trial { .. } => *phase = Phase::Reverted { reason: format!("the new version {how}") },
            Phase::Confirmed { crashes } if is_crash && crashes + 1 < MAX_CRASHES => {
                *phase = Phase::Confirmed { crashes: crashes + 1 };
            }
            Phase::Confirmed { .. } if is_crash => {
                let reason = format!("the new version failed {MAX_CRASHES} times, and last {how}");
                *phase = Phase::Reverted { reason };
            }
            Phase::Reverted { .. } => {}
            Phase::Staged | Phase::Confirmed { .. } | Phase::Finalizing | Phase::Finalized => return AfterExit::Exit,
        }
        AfterExit::Relaunch
    }
}

#[cfg(test)]
mod tests;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(300);

fn upgrade(id: &str) -> Upgrade {
    Upgrade {
        id: id.to_owned(),
        program: id.to_owned(),
        version: id.to_owned(),
        format: PackageFormat::Deb,
        previous_store_format: 5,
        phase: Phase::Staged,
    }
}

/// Returns the state of a machine with v1 installed, whose upgrade to v2 is in this phase.
fn in_phase(phase: Phase) -> State {
    State { installed_version: "v1".to_owned(), retained: None, upgrade: Some(Upgrade { phase, ..upgrade("v2") }) }
}

fn trial(attempts: u32) -> Phase {
    Phase::Trial { timeout: TIMEOUT, attempts }
}

fn confirmed(crashes: u32) -> Phase {
    Phase::Confirmed { crashes }
}

fn reverted(reason: &str) -> Phase {
    Phase::Reverted { reason: reason.to_owned() }
}

fn launch() -> Launch {
    Launch { program: "v2".to_owned(), trial_timeout: Some(TIMEOUT) }
}

fn launched(state: &mut State, installed: &str) -> String {
    state.begin_launch(installed).map_or_else(|| "installed".to_owned(), |launch| launch.program)
}

#[test]
fn start_selects_the_program() {
    for (before, installed, program, after) in [
        (Phase::Staged, "v1", "installed", Phase::Staged),
        (trial(0), "v1", "v2", trial(1)),
        (trial(2), "v1", "v2", trial(3)),
        (trial(3), "v1", "installed", reverted("the new version was started 3 times without becoming Ready")),
        (confirmed(1), "v1", "v2", confirmed(1)),
        (reverted("a"), "v1", "installed", reverted("a")),
        // The power fails before and after dpkg has replaced the program.
        (Phase::Finalizing, "v1", "v2", Phase::Finalizing),
        (Phase::Finalizing, "v2", "installed", Phase::Finalizing),
        // An operator installs a version.
        (confirmed(0), "v2", "installed", Phase::Finalized),
        (confirmed(0), "v3", "installed", reverted("version v3 was installed by hand")),
        (Phase::Finalizing, "v3", "installed", Phase::Finalized),
    ] {
        let mut state = in_phase(before.clone());
        assert_eq!(launched(&mut state, installed), program, "{before:?} with {installed}");
        assert_eq!(state.upgrade.unwrap().phase, after, "{before:?} with {installed}");
    }
}

#[test]
fn exit_reverts_a_trial_and_repeated_crashes() {
    let gave_up = reverted("the new version failed 3 times, and last died");
    for (before, is_crash, next, after) in [
        (trial(1), false, AfterExit::Relaunch, reverted("the new version died")),
        (confirmed(0), true, AfterExit::Relaunch, confirmed(1)),
        (confirmed(2), true, AfterExit::Relaunch, gave_up),
        (confirmed(0), false, AfterExit::Exit, confirmed(0)),
        (reverted("a"), true, AfterExit::Relaunch, reverted("a")),
        (Phase::Finalizing, true, AfterExit::Exit, Phase::Finalizing),
    ] {
        let mut state = in_phase(before.clone());
        assert_eq!(state.record_exit(&launch(), "died", is_crash), next, "{before:?}");
        assert_eq!(state, in_phase(after));
    }
}

#[test]
fn either_the_timeout_or_the_confirmation_wins() {
    let mut state = in_phase(trial(1));
    assert!(state.expire_trial(&launch()));
    assert!(state.confirm("v2").unwrap_err().to_string().ends_with("did not become Ready within 300 s"));

    let mut state = in_phase(trial(1));
    state.confirm("v2").unwrap();
    assert!(!state.expire_trial(&launch()));
}

#[test]
fn finalizing_closes_the_rollback_and_allows_new_formats() {
    let mut state = in_phase(confirmed(0));
    assert!(state.check_store_format(5).is_ok() && state.check_store_format(6).is_err());
    assert!(state.discard("v2").is_err());
    assert!(state.begin_finalizing("v2").unwrap().is_some());
    assert!(state.revert("v2", "a").is_err() && state.check_store_format(6).is_ok());
    state.finish_finalizing("v2", true).unwrap();
    assert!(state.begin_finalizing("v2").unwrap().is_none());
    assert!(state.is_settled() && !state.needs_program("v2"));
}

#[test]
fn program_that_was_not_installed_is_the_next_previous_version() {
    let mut finalized = in_phase(Phase::Finalizing);
    finalized.finish_finalizing("v2", false).unwrap();
    for mut state in [finalized, in_phase(confirmed(0))] {
        state.stage(upgrade("v3"), None).unwrap();
        state.begin_trial("v3", TIMEOUT).unwrap();
        assert_eq!(launched(&mut state, "v1"), "v3");
        assert!(state.stage(upgrade("v4"), None).is_err());
        state.revert("v3", "a").unwrap();
        state.discard("v3").unwrap();
        assert_eq!(launched(&mut state, "v1"), "v2");
        assert!(state.needs_program("v2") && !state.needs_program("v3"));
        assert_eq!(launched(&mut state, "v5"), "installed");
    }
}

#[test]
fn stored_state_keeps_its_format() {
    let stored = r#"{"installedVersion": "v1", "retained": null, "later": 1, "upgrade": {
        "id": "v2", "program": "v2", "version": "v2", "format": "Deb", "previousStoreFormat": 5,
        "phase": {"Trial": {"timeout": {"secs": 300, "nanos": 0}, "attempts": 1}}}}"#;
    assert_eq!(serde_json::from_str::<State>(stored).unwrap(), in_phase(trial(1)));
}

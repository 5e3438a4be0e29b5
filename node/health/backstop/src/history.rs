//! The crashes of a process, and what its next run leaves out because of them (pure).
//!
//! A streak is a series of crashes with no clean exit, power cut or stable period between them.
//!
//! Invariant: every streak ends in a skipped object or in safe mode, whose duration doubles each time.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_objects::backstop::Component;
use quorate_proto::limits::backoff::Backoff;
use serde::{Deserialize, Serialize};

use super::site::Site;

/// Number of crashes that start safe mode, unless one of them has led to a skipped object.
const MAX_UNEXPLAINED: u32 = 3;

/// Number of crashes in a streak that start safe mode anyway. A tenant can create objects faster than
/// they are skipped.
const MAX_CRASHES: u32 = 12;

/// Number of crashes in which a component must have been at work for safe mode to pause it. A death
/// without warning also names whatever ran on the other threads.
const CRASHES_BEFORE_PAUSE: u32 = 2;

/// Maximum number of suspected objects, and of skipped ones. The oldest is forgotten first.
const MAX_FAULTS: usize = 64;

/// The durations of successive safe modes.
const SAFE_MODE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_secs(600));

/// The times for which an object is skipped, for the first time and after each retry that has crashed.
const SKIP_BACKOFF: Backoff = Backoff::new(Duration::from_mins(5), Duration::from_hours(24));

/// The way in which a run has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Crash {
    /// Completes the sentence "it crashed with …".
    pub cause: String,
    /// The work that was in progress, as far as it is known.
    pub sites: Vec<Site>,
}

/// The rules that differ between processes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Policy {
    pub crashes_before_skip: u32,
    /// The components that safe mode pauses even if no crash points to them.
    pub always_paused: &'static [Component],
}

/// The crashes at one site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fault {
    pub site: Site,
    /// The cause of the latest one.
    pub cause: String,
    crashes: u32,
    /// The number of times that the object has been skipped and tried again.
    #[serde(default)]
    retries: u32,
}

/// A start with paused components.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SafeMode {
    pub paused: BTreeSet<Component>,
    pub duration: Duration,
    /// The length of the streak.
    pub crashes: u32,
    /// The cause of the latest crash.
    pub cause: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct History {
    streak: Streak,
    /// They outlast a streak, because an object may be worked on only once an hour. One that is being tried
    /// again is skipped after a single crash.
    suspects: Vec<Fault>,
    /// They outlast their objects, because a node that catches up passes through old states.
    skipped: Vec<Fault>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Streak {
    crashes: u32,
    /// The crashes since an object was last skipped.
    unexplained: u32,
    /// The number of those crashes in which each component was at work.
    involved: BTreeMap<Component, u32>,
    safe_modes: u32,
}

impl History {
    pub(super) fn skipped(&self) -> &[Fault] {
        &self.skipped
    }

    pub(super) const fn is_in_streak(&self) -> bool {
        self.streak.crashes > 0
    }

    pub(super) fn end_streak(&mut self) {
        self.streak = Streak::default();
    }

    /// Returns the time after a start at which the skipped objects are tried again, if there are any.
    pub(super) fn retry_delay(&self) -> Option<Duration> {
        self.skipped.iter().map(|fault| SKIP_BACKOFF.delay_after(fault.retries)).min()
    }

    /// Turns the skipped objects into suspects. Their crashes may have had another cause.
    pub(super) fn retry_skipped(&mut self) {
        self.suspects.extend(self.skipped.drain(..).map(|fault| Fault { retries: fault.retries + 1, ..fault }));
        self.suspects.drain(..self.suspects.len().saturating_sub(MAX_FAULTS));
    }

    pub(super) fn forget_suspects(&mut self) {
        self.suspects.clear();
    }

    /// Adds the crash of the previous run, and returns the safe mode in which this one must start.
    pub(super) fn record_crash(&mut self, crash: Crash, policy: Policy) -> Option<SafeMode> {
        let mut has_skipped = false;
        for site in crash.sites.iter().filter(|site| site.object.is_some()) {
            has_skipped |= self.suspect(site, &crash.cause, policy);
        }

        let streak = &mut self.streak;
        streak.crashes += 1;
        streak.unexplained += 1;
        let at_work: BTreeSet<Component> = crash.sites.iter().map(|site| site.component).collect();
        for component in at_work {
            *streak.involved.entry(component).or_default() += 1;
        }
        if has_skipped && streak.crashes < MAX_CRASHES {
            streak.unexplained = 0;
            streak.involved.clear();
        }
        if streak.unexplained < MAX_UNEXPLAINED && streak.crashes < MAX_CRASHES {
            return None;
        }

        let mut paused: BTreeSet<Component> = policy.always_paused.iter().copied().collect();
        for (component, crashes) in &streak.involved {
            if *crashes >= CRASHES_BEFORE_PAUSE {
                paused.insert(*component);
            }
        }
        if paused.is_empty() {
            return None;
        }
        let duration = SAFE_MODE_BACKOFF.delay_after(streak.safe_modes);
        streak.safe_modes += 1;
        Some(SafeMode { paused, duration, crashes: streak.crashes, cause: crash.cause })
    }

    /// Counts a crash against an object, and returns whether that object is now skipped.
    fn suspect(&mut self, site: &Site, cause: &str, policy: Policy) -> bool {
        let earlier = self.suspects.extract_if(.., |suspect| suspect.site == *site).next();
        let crashes = earlier.as_ref().map_or(0, |suspect| suspect.crashes) + 1;
        let retries = earlier.map_or(0, |suspect| suspect.retries);
        let is_skipped = crashes >= policy.crashes_before_skip;
        let list = if is_skipped { &mut self.skipped } else { &mut self.suspects };
        if list.len() == MAX_FAULTS {
            list.remove(0);
        }
        list.push(Fault { site: site.clone(), cause: cause.to_owned(), crashes, retries });
        is_skipped
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::site::tests::agent_on;

    const POLICY: Policy = Policy { crashes_before_skip: 2, always_paused: &[Component::Agent] };

    fn crash(history: &mut History, sites: &[Site]) -> Option<SafeMode> {
        history.record_crash(Crash { cause: "a panic".to_owned(), sites: sites.to_vec() }, POLICY)
    }

    fn skipped(history: &History) -> Vec<Site> {
        history.skipped().iter().map(|fault| fault.site.clone()).collect()
    }

    #[test]
    fn object_is_skipped_at_its_second_crash_and_a_bystander_is_not() {
        let mut history = History::default();
        // The kernel's OOM killer names nothing until the work is traced.
        assert_eq!(crash(&mut history, &[]), None);
        assert_eq!(crash(&mut history, &[agent_on("poison"), agent_on("bystander")]), None);
        assert_eq!(skipped(&history), []);
        assert_eq!(crash(&mut history, &[agent_on("poison")]), None);
        assert_eq!(skipped(&history), [agent_on("poison")]);
        history.end_streak();
        assert_eq!(skipped(&history), [agent_on("poison")]);
    }

    #[test]
    fn retry_that_crashes_doubles_the_delay_and_one_that_does_not_is_forgotten() {
        let mut history = History::default();
        crash(&mut history, &[agent_on("a")]);
        for minutes in [5, 10, 20] {
            crash(&mut history, &[agent_on("a")]);
            assert_eq!(history.retry_delay(), Some(Duration::from_mins(minutes)));
            history.retry_skipped();
            assert_eq!(skipped(&history), []);
        }
        history.forget_suspects();
        crash(&mut history, &[agent_on("a")]);
        assert_eq!(skipped(&history), []);
    }

    #[test]
    fn unexplained_crashes_lead_to_ever_longer_safe_modes() {
        let mut history = History::default();
        let seconds = [(); 9].map(|()| crash(&mut history, &[]).map(|safe_mode| safe_mode.duration.as_secs()));
        assert_eq!(seconds, [None, None, Some(30), Some(60), Some(120), Some(240), Some(480), Some(600), Some(600)]);
        history.end_streak();
        assert_eq!(crash(&mut history, &[]), None);
    }

    #[test]
    fn safe_mode_also_pauses_the_component_that_crashes() {
        let mut history = History::default();
        let zone = Site { component: Component::DnsZone, object: None };
        let last = [(); 3].map(|()| crash(&mut history, std::slice::from_ref(&zone)))[2].take();
        assert_eq!(last.unwrap().paused, [Component::Agent, Component::DnsZone].into());
    }

    #[test]
    fn safe_mode_spares_a_component_that_was_at_work_in_only_one_crash() {
        let mut history = History::default();
        let pass = |component| Site { component, object: None };
        crash(&mut history, &[]);
        crash(&mut history, &[pass(Component::DnsZone), pass(Component::Problems)]);
        let routing_of_one_service = Site { component: Component::Services, ..agent_on("web") };
        let last = crash(&mut history, &[pass(Component::DnsZone), pass(Component::Services), routing_of_one_service]);
        assert_eq!(last.unwrap().paused, [Component::Agent, Component::DnsZone].into());
    }

    #[test]
    fn endless_supply_of_poison_objects_leads_to_safe_mode_and_a_bounded_record() {
        let mut history = History::default();
        let crashes = (0..400).map(|number| crash(&mut history, &[agent_on(&format!("p{}", number / 2))]));
        let is_safe: Vec<bool> = crashes.map(|safe_mode| safe_mode.is_some()).collect();
        let (before, after) = is_safe.split_at(MAX_CRASHES as usize - 1);
        assert!(!before.contains(&true) && !after.contains(&false));
        assert_eq!(history.skipped().len(), MAX_FAULTS);
    }
}

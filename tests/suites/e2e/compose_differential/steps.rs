//! The steps of the differential test, which depend only on its seed.

use std::fmt;

use rand::{
    RngExt as _, SeedableRng as _,
    rngs::StdRng,
    seq::{IndexedRandom as _, SliceRandom as _},
};

use super::files::{FILE_NAMES, File, PROFILE};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Up,
    Down,
    DownWithVolumes,
    Stop,
    Start,
    Restart,
}

impl Action {
    const ALL: [Self; 6] = [Self::Up, Self::Down, Self::DownWithVolumes, Self::Stop, Self::Start, Self::Restart];

    const fn arguments(self) -> &'static str {
        match self {
            Self::Up => "up -d",
            Self::Down => "down",
            Self::DownWithVolumes => "down -v",
            Self::Stop => "stop",
            Self::Start => "start",
            Self::Restart => "restart",
        }
    }
}

/// The files that a command can be given, as positions in [`FILE_NAMES`].
const FILE_CHOICES: [&[usize]; 4] = [&[0], &[0], &[1], &[0, 1]];

/// Some edits, and the command that follows them.
#[derive(Debug)]
pub(super) struct Step {
    edits: Vec<String>,
    /// Both files after the edits.
    pub(super) files: [File; 2],
    /// One of [`FILE_CHOICES`].
    given_files: &'static [usize],
    has_profile: bool,
    pub(super) action: Action,
    removes_orphans: bool,
    service: Option<&'static str>,
}

impl Step {
    /// Returns an `up` of every service.
    fn up_everything(files: [File; 2], edit: &str) -> Self {
        Self {
            edits: vec![edit.to_owned()],
            files,
            given_files: &[0, 1],
            has_profile: true,
            action: Action::Up,
            removes_orphans: false,
            service: None,
        }
    }

    /// Edits `files`, and chooses the arguments of `action`.
    fn random(files: &mut [File; 2], action: Action, random: &mut StdRng) -> Self {
        let mut edits = Vec::new();
        for _ in 0..random.random_range(0..3_u8) {
            let position = usize::from(random.random_ratio(1, 3));
            edits.push(format!("{}: {}", FILE_NAMES[position], files[position].edit(random)));
        }
        let given_files = FILE_CHOICES[random.random_range(0..FILE_CHOICES.len())];
        let is_down = matches!(action, Action::Down | Action::DownWithVolumes);
        let has_profile = random.random_ratio(1, 2);
        let removes_orphans = (is_down || action == Action::Up) && random.random_ratio(1, 6);
        let names_service = !is_down && random.random_ratio(1, 4);
        let service = names_service.then(|| files[given_files[0]].random_service(random));
        Self { edits, files: files.clone(), given_files, has_profile, action, removes_orphans, service }
    }

    /// Returns the arguments of both programs, separated by spaces.
    pub(super) fn arguments(&self) -> String {
        let mut words: Vec<&str> = self.given_files.iter().flat_map(|position| ["-f", FILE_NAMES[*position]]).collect();
        if self.has_profile {
            words.extend(["--profile", PROFILE]);
        }
        words.push(self.action.arguments());
        words.extend(self.removes_orphans.then_some("--remove-orphans"));
        words.extend(self.service);
        words.join(" ")
    }

    /// Returns whether an edit has removed a service from one of the files that the command is given.
    pub(super) fn has_dropped(&self, service: &str) -> bool {
        self.given_files.iter().any(|position| self.files[*position].has_dropped(service))
    }

    pub(super) fn describe_files(&self) -> String {
        let [main, second] = &self.files;
        format!("{}: {}{}: {}", FILE_NAMES[0], main.to_yaml(), FILE_NAMES[1], second.to_yaml())
    }
}

impl fmt::Display for Step {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for edit in &self.edits {
            write!(formatter, "{edit}; ")?;
        }
        write!(formatter, "compose {}", self.arguments())
    }
}

/// Returns `count` steps, and at least two. The first one starts everything, and the last one mounts everything.
pub(super) fn generate(seed: u64, count: usize) -> Vec<Step> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut files = File::initial();
    let mut steps = vec![Step::up_everything(files.clone(), "write both files")];
    let mut actions = round(&mut random).into_iter();
    while steps.len() + 1 < count {
        match actions.next() {
            Some(action) => steps.push(Step::random(&mut files, action, &mut random)),
            None => actions = round(&mut random).into_iter(),
        }
    }
    files[0].add_auditor();
    steps.push(Step::up_everything(files, "add a service that mounts everything"));
    steps
}

/// Returns ten actions that include every kind. Independent choices would leave a short run mostly without containers.
fn round(random: &mut StdRng) -> Vec<Action> {
    use Action::{Down, DownWithVolumes, Restart, Start, Stop, Up};
    let arbitrary = vec![*Action::ALL.choose(random).unwrap(), *Action::ALL.choose(random).unwrap()];
    let mut sequences =
        [vec![Up], vec![Down, Up], vec![DownWithVolumes, Up], vec![Stop, Start], vec![Restart], arbitrary];
    sequences.shuffle(random);
    sequences.concat()
}

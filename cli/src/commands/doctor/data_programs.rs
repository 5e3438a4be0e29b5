//! Checks for the programs that back up and move volumes, and that follow repositories. A node runs pods without them.

use std::io;

use super::finding::Finding;

/// A program that some operations need.
pub(super) struct DataProgram {
    pub(super) name: &'static str,
    /// The argument with which it prints its version and exits.
    pub(super) version_argument: &'static str,
    /// The name of the check.
    check: &'static str,
    /// The Debian package.
    package: &'static str,
    /// The major and the minor number of the oldest release that works.
    oldest: Option<[u32; 2]>,
    /// Completes "this node needs it to".
    ability: &'static str,
}

pub(super) const PROGRAMS: [DataProgram; 4] = [
    DataProgram {
        name: "restic",
        version_argument: "version",
        check: "volumes",
        package: "restic",
        oldest: Some([0, 14]),
        ability: "back up and restore volumes",
    },
    DataProgram {
        name: "rsync",
        version_argument: "--version",
        check: "volumes",
        package: "rsync",
        oldest: Some([3, 1]),
        ability: "move, clone and back up volumes",
    },
    DataProgram {
        name: "ssh",
        version_argument: "-V",
        check: "volumes",
        package: "openssh-client",
        oldest: None,
        ability: "use an SFTP backup target",
    },
    DataProgram {
        name: "git",
        version_argument: "--version",
        check: "follow",
        package: "git",
        oldest: Some([2, 34]),
        ability: "follow a repository",
    },
];

impl DataProgram {
    /// Evaluates what the program has printed as its version.
    pub(super) fn check(&self, outcome: io::Result<String>) -> Finding {
        let Self { name, check, package, ability, .. } = self;
        let cause = match outcome {
            Ok(printed) => {
                let Some(oldest) = self.oldest.filter(|oldest| release(&printed).is_some_and(|found| found < *oldest))
                else {
                    return Finding::ok(check, format!("{name} is installed"));
                };
                let message = format!("{name} is too old, and this node needs it to {ability}");
                return Finding::note(check, message, format!("install {name} {}.{} or later", oldest[0], oldest[1]));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => format!("{name} is missing"),
            Err(error) => format!("{name} does not run ({error})"),
        };
        let message = format!("{cause}, and this node needs it to {ability}");
        Finding::note(check, message, format!("install {package}"))
    }
}

/// Finds the first version number in a program's output.
fn release(printed: &str) -> Option<[u32; 2]> {
    printed.split_whitespace().find_map(|word| {
        let mut numbers = word.trim_start_matches('v').split('.');
        Some([numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?])
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::doctor::finding::Level;

    #[test]
    fn missing_program_is_a_note_that_names_its_package() {
        let ssh = &PROGRAMS[2];
        assert_eq!(ssh.check(Ok(String::new())).level, Level::Ok);
        let missing = ssh.check(Err(io::ErrorKind::NotFound.into()));
        assert_eq!(missing.level, Level::Note);
        assert_eq!(missing.message, "ssh is missing, and this node needs it to use an SFTP backup target");
        assert_eq!(missing.fix.as_deref(), Some("install openssh-client"));
    }

    #[test]
    fn old_release_is_a_note_that_names_the_oldest() {
        let restic = |version: &str| PROGRAMS[0].check(Ok(format!("restic {version} compiled with go1.18.1")));
        assert_eq!(restic("0.12.1").fix.as_deref(), Some("install restic 0.14 or later"));
        assert_eq!(restic("0.14.0").level, Level::Ok);
        assert_eq!(PROGRAMS[1].check(Ok("rsync  version 3.0.9  protocol version 30".to_owned())).level, Level::Note);
    }
}

//! Checks for the programs that back up and move volumes. A node runs pods without them.

use std::io;

use super::finding::Finding;

/// A program that some volume operations need.
pub(super) struct DataProgram {
    pub(super) name: &'static str,
    /// The argument with which it prints its version and exits.
    pub(super) version_argument: &'static str,
    /// The Debian package.
    package: &'static str,
    /// Completes "this node needs it to".
    ability: &'static str,
}

pub(super) const PROGRAMS: [DataProgram; 3] = [
    DataProgram {
        name: "restic",
        version_argument: "version",
        package: "restic",
        ability: "back up and restore volumes",
    },
    DataProgram {
        name: "rsync",
        version_argument: "--version",
        package: "rsync",
        ability: "move, clone and back up volumes",
    },
    DataProgram {
        name: "ssh",
        version_argument: "-V",
        package: "openssh-client",
        ability: "use an SFTP backup target",
    },
];

impl DataProgram {
    /// Evaluates an attempt to run the program.
    pub(super) fn check(&self, outcome: io::Result<()>) -> Finding {
        let Self { name, package, ability, .. } = self;
        let cause = match outcome {
            Ok(()) => return Finding::ok("volumes", format!("{name} is installed")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => format!("{name} is missing"),
            Err(error) => format!("{name} does not run ({error})"),
        };
        let message = format!("{cause}, and this node needs it to {ability}");
        Finding::note("volumes", message, format!("install {package}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::doctor::finding::Level;

    #[test]
    fn missing_program_is_a_note_that_names_its_package() {
        let ssh = &PROGRAMS[2];
        assert_eq!(ssh.check(Ok(())).level, Level::Ok);
        let missing = ssh.check(Err(io::ErrorKind::NotFound.into()));
        assert_eq!(missing.level, Level::Note);
        assert_eq!(missing.message, "ssh is missing, and this node needs it to use an SFTP backup target");
        assert_eq!(missing.fix.as_deref(), Some("install openssh-client"));
    }
}

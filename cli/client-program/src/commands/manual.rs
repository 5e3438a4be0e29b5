//! `quorate completion` and `quorate man`: shell completions and man pages, generated from the
//! command-line definition.

use std::{fs, path::Path};

use clap::CommandFactory as _;
use clap_complete::Shell;
use quorate_args::Arguments;
use quorate_client::{error::CliError, output::Console};
use quorate_proto::error::{ApiError, Reason};

/// Prints the completion script for a shell.
pub(crate) fn completion(shell: Shell, console: &mut Console<'_>) -> Result<(), CliError> {
    // The generator panics on a write error, such as a closed pipe, so it writes to memory.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "quorate", &mut script);
    Ok(console.out.write_all(&script)?)
}

/// Writes one man page per command to `directory`.
pub(crate) fn man(directory: &Path) -> Result<(), CliError> {
    // Omit the build ID, so that the pages are the same for every architecture.
    let command = Arguments::command().version(env!("CARGO_PKG_VERSION"));
    let written = fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(command, directory));
    written.map_err(|error| {
        ApiError::new(Reason::Invalid, "failed to write the man pages", format!("{}: {error}", directory.display()))
            .hint("choose a writable directory")
            .into()
    })
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;
    use quorate_client::output::Escaping;

    use super::*;

    #[test]
    fn every_shell_completes_the_commands() {
        for shell in Shell::value_variants() {
            let (mut out, mut err) = (Vec::new(), Vec::new());
            completion(*shell, &mut Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) })
                .unwrap();
            let script = String::from_utf8(out).unwrap();
            assert!(script.contains("port-forward") && script.contains("delete-volumes"), "{shell}");
        }
    }

    #[test]
    fn man_pages_cover_the_visible_commands() {
        let directory = tempfile::tempdir().unwrap();
        let pages = directory.path().join("man1");
        man(&pages).unwrap();
        let exists = |name: &str| pages.join(name).exists();
        assert_eq!(["quorate.1", "quorate-token-create.1", "quorate-man.1"].map(exists), [true, true, false]);
        assert!(fs::read_to_string(pages.join("quorate-init.1")).unwrap().contains("advertise"));
    }
}

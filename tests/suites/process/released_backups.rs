//! The backups that the releases have written. `UPDATE=1 make test-upgrade` records one of each release.

use std::{fs, path::Path, process::Command};

use quorate_proto::version::Version;
use quorate_tests::released_site;

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn backup_of_every_release_restores() {
    let unreleased_minor: u32 = env!("CARGO_PKG_VERSION_MINOR").parse().unwrap();
    for minor in 1..unreleased_minor {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("golden/0.{minor}/site.backup.gz"));
        let unpacked = Command::new("gzip").arg("-dc").arg(&golden).output().unwrap();
        assert!(unpacked.status.success(), "{}: {unpacked:?}", golden.display());
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, unpacked.stdout).unwrap();

        let restored = released_site::restore(&file.path().display().to_string());
        released_site::assert_complete(&restored, Version::new(0, minor, 0));
    }
}

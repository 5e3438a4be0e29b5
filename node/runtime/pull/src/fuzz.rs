//! The fuzz target for the settings of registries, and for their challenges and tokens.

use std::path::Path;

use quorate_proto::rpc::image::ImageName;

use crate::{
    settings::{Settings, SettingsError, Transport},
    token::{self, Challenge},
};

/// Parses the input as a challenge, a token and a settings file.
///
/// # Panics
/// If a realm is longer than its challenge, an error names a line that the file lacks, a mirror's host
/// has other parts of a URL, or a registry that the file does not name loses its verification.
pub fn target(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    assert!(Challenge::parse(&text).is_none_or(|challenge| challenge.realm.len() < text.len()));
    assert!(!token::is_registry_token(&text) || text.contains('.'));

    let settings = match Settings::parse(Path::new("/registries.toml"), bytes) {
        Ok(settings) => settings,
        Err(error) => {
            assert!(matches!(error, SettingsError::Invalid { line, .. } if line <= bytes.len() + 1), "{error}");
            return;
        }
    };
    for image in ["web", "a.example/web"].into_iter().flat_map(str::parse::<ImageName>) {
        for mirror in settings.mirrors(&image) {
            assert!(mirror.is_mirror && !mirror.host.contains(['/', '@', '?', '#']), "{mirror:?}");
            assert!(mirror.repository.ends_with(image.repository()), "{mirror:?}");
        }
    }
    // A short input cannot name this host.
    let unnamed = format!("{}.example/web", "a".repeat(200)).parse::<ImageName>();
    if let (Ok(image), true) = (unnamed, bytes.len() < 200) {
        assert_eq!(settings.origin(&image).transport, Transport::Https);
    }
}

/// Returns valid inputs.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let mirrors = "[default-registry]\nmirrors = [\"a.example\", \"http://[::1]:5000/v2/hub\"]\n";
    let transports = "\u{feff}[\"a.example\"]\r\nca_file = 'ca.pem'\r\n[\"b.example:5000\"]\r\nplain_http = true\r\n";
    let challenge = r#"Basic realm="a", Bearer realm="https://a.example/token",service=a"#;
    let token = "e30.eyJhY2Nlc3MiOltdfQ.c2ln";
    vec![mirrors.into(), transports.into(), challenge.into(), token.into()]
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::Index, test_runner::RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn target_survives_seeds_and_mutations(seed: Index, edits in vec(any::<(Index, u8)>(), 0..3)) {
            let mut bytes = seed.get(&seeds()).clone();
            for (at, byte) in edits {
                *at.get_mut(&mut bytes) = byte;
            }
            target(&bytes);
        }
    }
}

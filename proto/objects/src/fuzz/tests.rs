//! Runs the fuzz targets on their seeds, on seeded mutations of them, and on the regression corpus.

use std::{fs, path::Path};

use proptest::{prelude::*, sample::Index, test_runner::TestRunner};

use super::*;

/// Runs `target` on 256 mutations of each seed, and on the saved inputs of the target `name`.
fn exercise(name: &str, target: fn(&[u8]), seeds: Vec<Vec<u8>>) {
    let byte = prop_oneof![any::<u8>(), prop::sample::select(&b" \t\r\n#\"'\\-:,[]{}&*!|>%?=0."[..])];
    let edits = prop::collection::vec((any::<Index>(), 0..3_usize, prop::collection::vec(byte, 0..3)), 0..4);
    for seed in seeds {
        target(&seed);
        let property = |edits: Vec<(Index, usize, Vec<u8>)>| {
            let mut bytes = seed.clone();
            for (index, removed, inserted) in edits {
                let start = index.index(bytes.len().max(1));
                bytes.splice(start..bytes.len().min(start + removed), inserted);
            }
            target(&bytes);
            Ok(())
        };
        TestRunner::deterministic().run(&edits, property).unwrap();
    }
    let found = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/found").join(name);
    for file in fs::read_dir(found).into_iter().flatten() {
        target(&fs::read(file.unwrap().path()).unwrap());
    }
}

#[test]
fn manifest_reader_survives_mutations() {
    for seed in manifest_seeds() {
        assert_eq!(manifest::read(&seed, "seed").unwrap().len(), 2);
    }
    exercise("manifests", read_manifest, manifest_seeds());
}

#[test]
fn env_file_reader_survives_mutations() {
    for seed in env_file_seeds() {
        assert_eq!(env_file::parse(&seed).unwrap().len(), 3);
    }
    exercise("envfiles", read_env_file, env_file_seeds());
}

#[test]
fn backup_annotation_reader_survives_mutations() {
    exercise("schedules", read_backup_annotation, backup_annotation_seeds());
}

#[test]
fn version_reader_survives_mutations() {
    exercise("versions", read_version, version_seeds());
}

#[test]
fn container_options_reader_survives_mutations() {
    for seed in container_options_seeds() {
        assert!(PodOptions::parse(Some(str::from_utf8(&seed).unwrap())).unwrap().stays_completed("web"));
    }
    exercise("podoptions", read_container_options, container_options_seeds());
}

#[test]
fn portal_reader_survives_mutations() {
    for seed in portal_seeds() {
        assert!(Portal::parse(str::from_utf8(&seed).unwrap()).is_some());
    }
    exercise("portals", read_portal, portal_seeds());
}

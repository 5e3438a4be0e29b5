//! Validation of the example manifests, which must apply unchanged and without warnings.
//!
//! `tests/suites/e2e/compose.rs` runs the Compose example.

use std::{
    fs,
    path::{Path, PathBuf},
};

use quorate_manifest::manifest;

fn collect_manifests(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let extension = path.extension().and_then(|extension| extension.to_str());
        if path.is_dir() {
            collect_manifests(&path, found);
        } else if matches!(extension, Some("yaml" | "json")) && !path.ends_with("compose.yaml") {
            // The `.yml` files configure Prometheus.
            found.push(path);
        }
    }
}

#[test]
fn examples_validate_without_warnings() {
    let mut found = Vec::new();
    collect_manifests(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples"), &mut found);
    found.sort();
    assert!(!found.is_empty(), "no examples found");
    for path in found {
        let file = path.display().to_string();
        let objects = manifest::read(&fs::read_to_string(&path).unwrap(), &file)
            .unwrap_or_else(|error| panic!("{}", error.to_api_error("apply")));
        assert!(!objects.is_empty(), "{file} contains no objects");
        for object in objects {
            assert_eq!(object.warnings, [], "{file}");
        }
    }
}

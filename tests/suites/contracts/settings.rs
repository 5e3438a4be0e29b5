//! Checks that the reference lists exactly the keys of the ConfigMaps with settings.

use std::collections::BTreeSet;

use quorate_objects::{object::Object, settings::SettingError};
use quorate_policy::security_settings::SecuritySettings;
use quorate_repo::pages::names_in_column;
use quorate_routing::network_settings::NetworkSettings;
use serde_json::json;

fn config_map_with_unknown_key() -> Object {
    let value = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"unknown": "a"}});
    Object::from_value(value).unwrap()
}

/// Returns the keys that the error for an unknown key offers.
fn offered_keys(errors: &[(&str, SettingError)]) -> BTreeSet<String> {
    let [(_, SettingError::UnknownKey { keys, .. })] = errors else { panic!("unexpected errors: {errors:?}") };
    keys.split(", ").map(str::to_owned).collect()
}

#[test]
fn settings_page_lists_every_network_setting() {
    let config_map = config_map_with_unknown_key();
    let (_, errors) = NetworkSettings::parse(&config_map);
    assert_eq!(names_in_column("settings.md", "Network", 0), offered_keys(&errors));
}

#[test]
fn settings_page_lists_every_security_setting() {
    let config_map = config_map_with_unknown_key();
    let (_, errors) = SecuritySettings::parse(&config_map);
    assert_eq!(names_in_column("settings.md", "Security", 0), offered_keys(&errors));
}

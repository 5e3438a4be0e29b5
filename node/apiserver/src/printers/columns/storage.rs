//! The cells of persistent volumes, their claims and their classes.

use quorate_objects::{object::Object, persistent_volume::DEFAULT_CLASS};
use serde_json::Value;

/// The name of a class, and whether claims get it that name none.
pub(super) fn class_name(class: &Object) -> String {
    let default = class.annotation(DEFAULT_CLASS) == Some("true");
    format!("{}{}", class.name(), if default { " (default)" } else { "" })
}

/// Who may use a volume at once, in Kubernetes' short words.
pub(super) fn access_modes(object: &Object, part: &str) -> String {
    let modes = object.items(&[part, "accessModes"]).iter();
    let short = modes.filter_map(Value::as_str).map(|mode| match mode {
        "ReadWriteOnce" => "RWO",
        "ReadOnlyMany" => "ROX",
        "ReadWriteMany" => "RWX",
        "ReadWriteOncePod" => "RWOP",
        other => other,
    });
    short.collect::<Vec<_>>().join(",")
}

/// How a claim or a volume is, in a word.
pub(super) fn status(object: &Object) -> &str {
    match object.deletion_timestamp() {
        Some(_) => "Terminating",
        None => object.text(&["status", "phase"]).unwrap_or("Pending"),
    }
}

/// Who holds a volume.
pub(super) fn claim(volume: &Object) -> String {
    let text = |field: &str| volume.text(&["spec", "claimRef", field]);
    text("name").map_or_else(String::new, |name| format!("{}/{name}", text("namespace").unwrap_or_default()))
}

//! The storage class and the size of a project's claims.
//!
//! Invariant: an existing claim keeps its class and never shrinks, because only a new claim, without the
//! data, could differ in these.

use quorate_objects::meta::resource_list::ResourceList;
use quorate_storage::replicated_volume;
use serde_json::{Value, json};

use super::context::Context;
use crate::{diagnostic::Result, node::Node, units};

/// The requested size of a claim that has none in the file. The default storage class does not enforce it.
pub(super) const DEFAULT_SIZE: &str = quorate_objects::compose::DEFAULT_SIZE;

/// Returns the size of a top-level volume if it has `driver: replicated`.
pub(super) fn replicated_size(definition: &Node) -> Result<Option<String>> {
    let Some(driver) = definition.get("driver") else { return Ok(None) };
    match driver.text()? {
        "local" => return Ok(None),
        replicated_volume::CLASS => {}
        _ => {
            let error = driver.problem("must be `local` or `replicated`");
            return Err(error.hint("create a claim yourself, and mark the volume `external`"));
        }
    }
    let Some(size) = definition.at(&["driver_opts", "size"]) else {
        let error = driver.report("a replicated volume needs a size, which is allocated on two nodes");
        return Err(error.hint("add `driver_opts: {size: 5g}`"));
    };
    // Kubernetes writes `5Gi` for Docker's `5g` or `5GiB`.
    let parse = |text: &str| units::parse_size(text.strip_suffix('i').unwrap_or(text)).filter(|size| size != "0");
    size.parse("a size such as `512m` or `5g`", parse).map(Some)
}

/// Returns the spec of a claim that one node mounts at a time. `definition` is its place in the file.
pub(super) fn spec(context: &mut Context<'_>, name: &str, replicated_size: Option<&str>, definition: &Node) -> Value {
    let site = context.site;
    let existing = site.claim(name);
    let class = match existing {
        Some(existing) => existing.replicated_class.as_deref(),
        None => replicated_size.map(|_| replicated_volume::CLASS),
    };
    if replicated_size.is_some() && class.is_none() {
        let warning = definition.report(format!("the volume `{name}` exists, so it keeps its class and its one copy"));
        let hint = format!("run `quorate volume migrate {name} -n {}` to replicate it", context.id.namespace);
        context.warn(warning.hint(hint));
    }

    let wanted = replicated_size.unwrap_or(DEFAULT_SIZE);
    let size = match existing.and_then(|claim| claim.size.as_deref()) {
        Some(current) if bytes(current) > bytes(wanted) => {
            if replicated_size.is_some() {
                context.warn(definition.report(format!("the volume `{name}` cannot shrink, and keeps its {current}")));
            }
            current
        }
        // The default would allocate space that the file does not ask for.
        Some(current) if class.is_some() && replicated_size.is_none() => current,
        _ => wanted,
    };
    let mut spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}});
    if let Some(class) = class {
        spec["storageClassName"] = json!(class);
    }
    spec
}

fn bytes(quantity: &str) -> Option<i64> {
    ResourceList::from_quantities(Some(&json!({"storage": quantity}))).get("storage")
}

//! Injected crashes, with which tests exercise the backstop. Release builds do not contain them.
//!
//! If [`VARIABLE`] is set, an object with the label `fault.test/COMPONENT` crashes that component,
//! in the way that the label's value names. `COMPONENT` is the name of a variant, such as `DnsZone`.
//! If the variable's value is such a name, every pass of that component panics.

use std::{env, hint::black_box, panic::panic_any, sync::LazyLock};

use quorate_objects::backstop::Work;

use super::activity::Activity;

/// It lacks the prefix `QUORATE_`, because such variables do not reach the Ingress proxy.
const VARIABLE: &str = "INJECT_QUORATE_FAULTS";

/// The prefix of a fault that strikes between two objects.
const UNNAMED: &str = "unnamed-";

static SETTING: LazyLock<Option<String>> = LazyLock::new(|| env::var(VARIABLE).ok());

/// Crashes if the variable or the object of this thread's work asks for it.
pub(super) fn fail_if_requested(activity: &Activity) {
    let Some(setting) = SETTING.as_ref() else { return };
    let Some(Work { component, object }) = activity.current() else { return };
    let Some(stored) = object else {
        if *setting == format!("{component:?}") {
            panic_any("injected fault");
        }
        return;
    };
    let object = stored.object.unparsed();
    let Some(mut fault) = object.label(&format!("fault.test/{component:?}")) else { return };
    if let Some(unnamed) = fault.strip_prefix(UNNAMED) {
        activity.end();
        fault = unnamed;
    }
    match fault {
        "memory" => leak_memory(),
        "allocation" => drop(black_box(Vec::<u8>::with_capacity(1 << 62))),
        "stack" => _ = recurse(0),
        _ => panic_any("injected fault"),
    }
}

fn leak_memory() -> ! {
    loop {
        black_box(vec![1_u8; 1 << 20].leak());
    }
}

fn recurse(depth: u64) -> u64 {
    if black_box(true) { black_box(recurse(depth + 1)) } else { depth }
}

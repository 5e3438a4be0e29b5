//! Decides whose events a full audit log loses (pure).
//!
//! The space is shared max-min fairly between the tenants, and each tenant's share between its
//! actions. A flood therefore displaces only events like itself, so a tenant's loop of reads does not
//! erase its own `exec` either.
//!
//! Invariant: a category loses nothing while its tenant has less than an equal share of the space.

use std::collections::BTreeMap;

use quorate_apiserver::Tenant;

use super::record::{Category, CategoryCounts};

/// No tenant is cut to less than one part in this many of the space. Beyond that, the caller removes
/// the oldest events of all. Otherwise the tenants of past years would crowd out the present ones.
const MIN_SHARE_DIVISOR: u64 = 32;

/// Maximum number of actions that one summary lists.
const MAX_LISTED_ACTIONS: usize = 16;

/// Returns the bytes that each category has beyond its share of `capacity`.
pub(super) fn excess(sizes: &CategoryCounts, capacity: u64) -> CategoryCounts {
    let tenants = group_by_tenant(sizes);
    let totals = tenants.values().map(|own| own.iter().map(|(_, size)| size).sum::<u64>());
    let tenant_limit = fair_limit(totals.collect(), capacity).max(capacity / MIN_SHARE_DIVISOR);
    let mut excess = CategoryCounts::new();
    for own in tenants.values() {
        let limit = fair_limit(own.iter().map(|(_, size)| *size).collect(), tenant_limit);
        for &(category, size) in own {
            if size > limit {
                excess.insert(category.clone(), size - limit);
            }
        }
    }
    excess
}

/// Returns one message for each tenant that has lost events. `removed` counts the events.
pub(super) fn describe_removal(removed: &CategoryCounts) -> Vec<String> {
    let mut messages = Vec::new();
    for (tenant, own) in group_by_tenant(removed) {
        let total: u64 = own.iter().map(|(_, count)| count).sum();
        let listed = own.iter().take(MAX_LISTED_ACTIONS);
        let mut actions: Vec<String> = listed.map(|(category, count)| format!("{count} {}", category.action)).collect();
        if own.len() > MAX_LISTED_ACTIONS {
            actions.push("and others".to_owned());
        }
        let actions = actions.join(", ");
        messages.push(format!("removed {total} old events of {tenant}, whose share of the log was full: {actions}"));
    }
    messages
}

fn group_by_tenant(counts: &CategoryCounts) -> BTreeMap<&Tenant, Vec<(&Category, u64)>> {
    let mut tenants: BTreeMap<&Tenant, Vec<(&Category, u64)>> = BTreeMap::new();
    for (category, count) in counts {
        tenants.entry(&category.tenant).or_default().push((category, *count));
    }
    tenants
}

/// Returns the largest limit at which `sizes`, each cut to it, fit in `capacity`.
fn fair_limit(mut sizes: Vec<u64>, capacity: u64) -> u64 {
    sizes.sort_unstable();
    let mut remaining = capacity;
    for (position, &size) in sizes.iter().enumerate() {
        let equal_share = remaining / (sizes.len() - position) as u64;
        if size > equal_share {
            return equal_share;
        }
        remaining -= size;
    }
    u64::MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(rows: &[(&str, &str, u64)]) -> CategoryCounts {
        let mut counts = CategoryCounts::new();
        for &(user, action, count) in rows {
            counts.insert(Category { tenant: Tenant::User(user.into()), action: action.to_owned() }, count);
        }
        counts
    }

    #[test]
    fn nothing_is_removed_while_everything_fits() {
        assert_eq!(excess(&counts(&[("ada", "a", 900), ("bob", "a", 100)]), 1000), counts(&[]));
    }

    #[test]
    fn flood_displaces_neither_other_tenants_nor_other_actions_of_its_own() {
        let sizes = counts(&[("ada", "get secrets", 400), ("eve", "get secrets", 9000), ("eve", "create pods", 10)]);
        assert_eq!(excess(&sizes, 1000), counts(&[("eve", "get secrets", 9000 - 590)]));
    }

    #[test]
    fn several_floods_share_what_the_others_leave() {
        let sizes = counts(&[("ada", "a", 200), ("eve", "refused", 1000), ("mal", "a", 3000), ("mal", "b", 1000)]);
        assert_eq!(excess(&sizes, 1000), counts(&[("eve", "refused", 600), ("mal", "a", 2800), ("mal", "b", 800)]));
    }

    #[test]
    fn many_small_tenants_do_not_shrink_a_share_to_nothing() {
        let names: Vec<String> = (0..400).map(|number| format!("ci-{number}")).collect();
        let mut rows: Vec<_> = names.iter().map(|name| (name.as_str(), "a", 10)).collect();
        rows.push(("ada", "a", 150));
        assert_eq!(excess(&counts(&rows), 3200), counts(&[("ada", "a", 50)]));
    }

    #[test]
    fn summary_names_the_tenant_and_its_actions() {
        assert_eq!(
            describe_removal(&counts(&[("eve", "refused", 7), ("eve", "get secrets", 2)])),
            ["removed 9 old events of user `eve`, whose share of the log was full: 2 get secrets, 7 refused"]
        );
    }
}

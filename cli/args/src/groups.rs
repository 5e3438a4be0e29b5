//! The commands of `quorate --help`, grouped by task.
//!
//! clap lists all subcommands under one heading, so the top-level help is assembled from one
//! rendering per group. Completions and man pages use the plain definition.
//!
//! Invariant: every visible command is in exactly one group.

use clap::Command;

/// The commands for one task.
pub(crate) struct Group {
    pub(crate) heading: &'static str,
    /// The names of the commands, in the order in which they are listed.
    pub(crate) commands: &'static [&'static str],
}

/// The groups, in the order in which they are listed.
pub(crate) const GROUPS: &[Group] = &[
    Group {
        heading: "Set up this machine",
        commands: &["init", "join", "up", "daemon", "doctor", "unlock", "autolock", "reset"],
    },
    Group {
        heading: "Deploy applications",
        commands: &["apply", "compose", "follow", "create", "replace", "delete", "diff", "check", "image"],
    },
    Group {
        heading: "Change applications",
        commands: &["scale", "rollout", "set", "edit", "patch", "label", "annotate"],
    },
    Group {
        heading: "Inspect objects",
        commands: &["get", "describe", "explain", "events", "top", "wait", "kinds", "dashboard"],
    },
    Group { heading: "Debug containers", commands: &["logs", "exec", "attach", "cp", "port-forward"] },
    Group {
        heading: "Manage nodes",
        commands: &["nodes", "node", "cordon", "uncordon", "drain", "taint", "rebalance", "leave"],
    },
    Group {
        heading: "Operate the cluster",
        commands: &["status", "problems", "notify", "cluster", "backup", "restore", "volume", "site", "ca", "upgrade"],
    },
    Group { heading: "Manage access", commands: &["login", "logout", "token", "user", "context", "kubeconfig"] },
    Group { heading: "Other commands", commands: &["kv", "dev", "version", "completion", "help"] },
];

/// Returns `root` with a help text that lists its commands by group.
pub fn with_grouped_help(root: Command) -> Command {
    let mut listing = root.clone();
    // The first rendering also makes clap add the `help` command, which the groups include.
    let mut sections = vec![render(&mut listing, "{about-with-newline}\n{usage-heading} {usage}")];

    // clap aligns only the commands that it lists together. Padded names align all groups.
    let width = GROUPS.iter().flat_map(|group| group.commands).map(|name| name.len()).max().unwrap_or(0);
    listing = listing.mut_subcommands(|command| {
        let padded = format!("{:width$}", command.get_name());
        command.name(padded)
    });
    for group in GROUPS {
        listing = show_only(listing, group.commands);
        sections.push(render(&mut listing, &format!("{}:\n{{subcommands}}", group.heading)));
    }

    // Without visible commands, `all-args` is the options under their headings.
    listing = show_only(listing, &[]);
    sections.push(render(&mut listing, "{all-args}"));
    root.override_help(sections.join("\n"))
}

/// Hides all commands but `names`, and lists these in the given order.
fn show_only(listing: Command, names: &[&str]) -> Command {
    listing.mut_subcommands(|command| match names.iter().position(|name| *name == command.get_name().trim_end()) {
        Some(position) => command.hide(false).display_order(position),
        None => command.hide(true),
    })
}

fn render(listing: &mut Command, template: &str) -> String {
    *listing = std::mem::take(listing).help_template(template.to_owned());
    listing.render_help().to_string()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::{parse, verb::Arguments};

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let mut root = Arguments::command();
        root.build();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut defined: Vec<_> = visible.map(Command::get_name).collect();
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|group| group.commands).copied().collect();
        defined.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, defined);
    }

    #[test]
    fn each_request_for_help_lists_the_groups() {
        let expected = with_grouped_help(Arguments::command()).render_help().to_string();
        assert!(GROUPS.iter().all(|group| expected.contains(&format!("\n\n{}:\n", group.heading))), "{expected}");
        for (line, exit_code) in [("quorate --help", 0), ("quorate -h", 0), ("quorate help", 0), ("quorate", 2)] {
            let error = parse(line.split(' ')).unwrap_err();
            assert_eq!(error.to_string(), expected, "{line}");
            assert_eq!(error.exit_code(), exit_code, "{line}");
        }
    }

    #[test]
    fn help_of_a_command_is_not_affected() {
        for line in ["quorate help get", "quorate help kv lease", "quorate rollout", "quorate token -h"] {
            let plain = Arguments::command().try_get_matches_from(line.split(' ')).unwrap_err();
            let error = parse(line.split(' ')).unwrap_err();
            assert_eq!(error.to_string(), plain.to_string(), "{line}");
            assert_eq!(error.exit_code(), plain.exit_code(), "{line}");
        }
    }
}

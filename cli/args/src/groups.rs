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
        commands: &["init", "join", "up", "daemon", "doctor", "unlock", "autolock", "serve-alone", "reset"],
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
        commands: &["nodes", "node", "address", "cordon", "uncordon", "drain", "taint", "rebalance", "leave"],
    },
    Group {
        heading: "Operate the cluster",
        commands: &["status", "problems", "notify", "cluster", "backup", "restore", "volume", "site", "ca", "upgrade"],
    },
    Group { heading: "Manage access", commands: &["login", "logout", "token", "user", "context", "kubeconfig"] },
    Group { heading: "Other commands", commands: &["kv", "dev", "version", "completion", "help"] },
];

/// The commands that most people need, which fit one screen.
const COMMON: &[Group] = &[
    Group { heading: "Set up and deploy", commands: &["init", "compose", "follow", "apply", "image"] },
    Group { heading: "See what is going on", commands: &["status", "problems", "dashboard", "get", "logs", "exec"] },
    Group { heading: "Keep your data", commands: &["backup", "restore", "volume"] },
    Group { heading: "Run the cluster", commands: &["nodes", "upgrade", "notify", "doctor", "user", "context"] },
];

const COMMON_FOOTER: &str =
    "`quorate help --all` lists all commands and the global options, and --help after a command explains it.\n";

/// Returns `root` with a help text that lists the common commands.
pub(crate) fn with_short_help(root: Command) -> Command {
    let sections = render_groups(&root, COMMON);
    root.override_help(format!("{}\n{COMMON_FOOTER}", sections.join("\n")))
}

/// Returns `root` with a help text that lists all its commands by group, and its options.
pub fn with_grouped_help(root: Command) -> Command {
    let mut sections = render_groups(&root, GROUPS);
    // Without visible commands, `all-args` is the options under their headings.
    let mut options = root.clone();
    options.build();
    sections.push(render(&mut show_only(options, &[]), "{all-args}"));
    root.override_help(sections.join("\n"))
}

/// Returns the usage, and a section for each group.
fn render_groups(root: &Command, groups: &[Group]) -> Vec<String> {
    let mut listing = root.clone();
    // The first rendering also makes clap add the `help` command, which the groups include.
    let mut sections = vec![render(&mut listing, "{about-with-newline}\n{usage-heading} {usage}")];

    // clap aligns only the commands that it lists together. Padded names align all groups.
    let width = groups.iter().flat_map(|group| group.commands).map(|name| name.len()).max().unwrap_or(0);
    listing = listing.mut_subcommands(|command| {
        let padded = format!("{:width$}", command.get_name());
        command.name(padded)
    });
    for group in groups {
        listing = show_only(listing, group.commands);
        sections.push(render(&mut listing, &format!("{}:\n{{subcommands}}", group.heading)));
    }

    sections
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
        let all = parse(["quorate", "help", "--all"]).unwrap_err().to_string();
        assert!(GROUPS.iter().all(|group| all.contains(&format!("\n\n{}:\n", group.heading))), "{all}");
        let expected = with_short_help(Arguments::command()).render_help().to_string();
        for name in COMMON.iter().flat_map(|group| group.commands) {
            assert!(expected.contains(&format!("\n  {name} ")), "{expected}");
        }
        assert!(expected.lines().count() <= 36, "{expected}");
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

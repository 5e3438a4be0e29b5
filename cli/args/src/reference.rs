//! Generator and freshness test for `docs/reference/cli.md`. `UPDATE=1` rewrites the page.

use std::{env, fmt::Write as _, fs, path::Path};

use clap::{
    Arg, Command, CommandFactory as _,
    builder::{PossibleValue, StyledStr},
};

use crate::{
    groups::{GROUPS, Group},
    verb::Arguments,
};

const INTRODUCTION: &str = "\
# CLI reference

<!-- Generated from cli/args/. To update: UPDATE=1 make check CRATE=args -->

Every command prints the same information with `--help`.
";

const MISSING_HELP: &str = "(undocumented)";

fn render_page() -> String {
    let mut root = Arguments::command().disable_help_subcommand(true);
    root.build();
    let mut page = INTRODUCTION.to_owned();
    for group in GROUPS {
        write!(page, "\n| {} | |\n|---|---|\n", group.heading).unwrap();
        for command in commands_of(&root, group) {
            writeln!(page, "| [{0}](#quorate-{0}) | {1} |", command.get_name(), summary(command)).unwrap();
        }
    }
    page.push_str("\n## Global options\n");
    render_arguments(&mut page, root.get_arguments().filter(|argument| argument.is_global_set()));
    for command in GROUPS.iter().flat_map(|group| commands_of(&root, group)) {
        render_command(&mut page, command, &root, "##");
    }
    page
}

/// Iterates over the commands of a group, except `help`, which the page omits.
fn commands_of<'a>(root: &'a Command, group: &'a Group) -> impl Iterator<Item = &'a Command> {
    group.commands.iter().filter_map(|name| root.find_subcommand(name))
}

fn render_command(page: &mut String, command: &Command, parent: &Command, heading: &str) {
    write!(page, "\n{heading} {}\n\n{}.", command.get_bin_name().unwrap(), summary(command)).unwrap();
    for alias in command.get_all_aliases() {
        write!(page, " Alias: `{alias}`.").unwrap();
    }
    page.push('\n');
    // A command that only groups subcommands has no usage of its own.
    if !command.is_subcommand_required_set() {
        let usage = command.clone().render_usage().to_string();
        let usage: Vec<_> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
        writeln!(page, "\n```text\n{}\n```", usage.join("\n")).unwrap();
    }
    // A global argument is listed once, for the command that declares it.
    let is_inherited = |argument: &Arg| {
        argument.is_global_set() && parent.get_arguments().any(|other| other.is_global_set() && other == argument)
    };
    let own = command.get_arguments().filter(|argument| !is_inherited(argument));
    let (positional, options): (Vec<_>, Vec<_>) = own.partition(|argument| argument.is_positional());
    render_arguments(page, positional.into_iter().chain(options));
    if let Some(notes) = command.get_after_help() {
        page.push('\n');
        for line in notes.to_string().lines() {
            // Help text indents examples by two spaces, and Markdown needs four.
            let line = if line.starts_with("  ") { format!("  {line}") } else { escape(line) };
            writeln!(page, "{line}").unwrap();
        }
    }
    // Older spellings are hidden from the help, but are still part of the interface.
    for subcommand in command.get_subcommands() {
        render_command(page, subcommand, command, "###");
    }
}

fn render_arguments<'a>(page: &mut String, arguments: impl Iterator<Item = &'a Arg>) {
    let mut visible = arguments.filter(|argument| !argument.is_hide_set() && argument.get_id() != "help").peekable();
    if visible.peek().is_some() {
        page.push_str("\n| Argument | Description |\n|---|---|\n");
    }
    for argument in visible {
        let short = argument.get_short().filter(|_| argument.get_long().is_some());
        let short = short.map(|short| format!("-{short}, ")).unwrap_or_default();
        writeln!(page, "| `{short}{argument}` | {} |", describe(argument)).unwrap();
    }
}

/// Returns an argument's help line with its values, default and environment variable.
fn describe(argument: &Arg) -> String {
    let mut text = render_help(argument.get_help());
    if argument.get_action().takes_values() {
        let values: Vec<_> = argument.get_possible_values().iter().map(render_value).collect();
        if !values.is_empty() {
            write!(text, " [values: {}]", values.join(", ")).unwrap();
        }
        for default in argument.get_default_values().iter().filter(|_| !argument.is_hide_default_value_set()) {
            write!(text, " [default: `{}`]", default.display()).unwrap();
        }
    }
    if let Some(variable) = argument.get_env() {
        write!(text, " [env: `{}`]", variable.display()).unwrap();
    }
    text
}

fn summary(command: &Command) -> String {
    render_help(command.get_about())
}

fn render_help(help: Option<&StyledStr>) -> String {
    help.map_or_else(|| MISSING_HELP.to_owned(), |help| escape(&help.to_string()))
}

fn render_value(value: &PossibleValue) -> String {
    match value.get_help() {
        Some(help) => format!("`{}` ({})", value.get_name(), render_help(Some(help))),
        None => format!("`{}`", value.get_name()),
    }
}

/// Escapes the characters that Markdown would read as markup.
fn escape(text: &str) -> String {
    text.replace('|', "\\|").replace('*', "\\*").replace('<', "&lt;")
}

#[test]
fn cli_reference_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/cli.md");
    let page = render_page();
    if env::var_os("UPDATE").is_some() {
        fs::write(&path, &page).unwrap();
    }
    assert!(!page.contains(MISSING_HELP), "every command and argument needs a help line");
    assert!(fs::read_to_string(&path).unwrap() == page, "docs/reference/cli.md is out of date: rerun with UPDATE=1");
}

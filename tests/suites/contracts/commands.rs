//! Checks that the commands and flags which messages and comments name exist.

use quorate_repo::sources::{assert_no_violations, files, non_test_lines, strip_comment};

/// Returns whether the CLI accepts this command line, with any placeholders as object names.
fn is_command(words: &str) -> bool {
    let Err(error) = quorate_args::parse(words.split_whitespace().chain(["--help"])) else { return true };
    let output = error.to_string();
    // A placeholder need not be a valid value for its flag.
    let is_placeholder = |word: &&str| word.starts_with('{') || word.chars().all(|letter| letter.is_ascii_uppercase());
    let rejects_placeholder = |output: &str| {
        words.split(' ').filter(is_placeholder).any(|word| output.contains(&format!("invalid value '{word}'")))
    };
    !output.starts_with("error:") || rejects_placeholder(&output)
}

#[test]
fn referenced_commands_and_flags_exist() {
    let sources = files(".rs");
    let arguments = sources.iter().filter(|(path, _)| path.starts_with("cli/args/src/")).map(|(_, text)| text.as_str());
    let arguments: String = arguments.collect();
    let is_flag = |flag: &str| {
        let [field, name] = [format!(" {}:", flag.replace('-', "_")), format!("\"{flag}\"")];
        // `cfg` is a flag of rustc, `dport` of iptables, and `no-install-recommends` of apt.
        ["help", "version", "cfg", "dport", "no-install-recommends"].contains(&flag)
            || arguments.contains(&field)
            || arguments.contains(&name)
    };
    let mut violations = Vec::new();
    for (path, number, line) in non_test_lines(&sources) {
        let quoted = line.split('`').skip(1).step_by(2);
        let commands = quoted.filter(|words| words.starts_with("quorate ") && !is_command(words));
        violations.extend(commands.map(|command| format!("{path}:{number}: `{command}`")));
        // A literal without spaces is an argument for another program.
        let sentences = strip_comment(line).split('"').skip(1).step_by(2).filter(|text| text.contains(' '));
        let words = sentences
            .flat_map(|text| text.split(|letter: char| letter != '-' && !matches!(letter, 'a'..='z' | '0'..='9')));
        let flags = words.filter_map(|word| word.strip_prefix("--"));
        let flags = flags.filter(|flag| flag.starts_with(char::is_alphanumeric) && !is_flag(flag));
        violations.extend(flags.map(|flag| format!("{path}:{number}: --{flag}")));
    }
    assert_no_violations("a referenced command or flag does not exist", &violations);
}

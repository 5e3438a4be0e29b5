//! Property tests with a fixed seed.

use proptest::{
    collection::vec,
    prelude::*,
    sample::{Index, select},
    test_runner::{Config, RngSeed},
};
use serde_json::json;

use super::*;
use crate::{dns_label, fuzz, names::is_host_name};

/// Text with the characters that YAML, shells, Compose and Kubernetes interpret.
const TEXT: &str = r#"[aA1 $(){}:#'"\\\n=é-]{0,12}"#;

/// Insertions for mutated files.
const FRAGMENTS: [&str; 16] =
    ["", "\n", ": ", "- ", "[", "{", "${", "$$", "&a ", "*a", "<<: ", "!reset ", "é", "/", "-1", "99999999999"];

/// Expands text as the kubelet does. `variables` are written as `NAME=VALUE`, and any other is defined too.
fn expand(text: &str, variables: &[String]) -> String {
    let (mut expanded, mut letters) = (String::new(), text.chars().peekable());
    while let Some(letter) = letters.next() {
        match (letter, letters.peek()) {
            ('$', Some('$')) => expanded.extend(letters.next()),
            ('$', Some('(')) => {
                let name: String = letters.by_ref().skip(1).take_while(|letter| *letter != ')').collect();
                let value = variables.iter().find_map(|variable| variable.strip_prefix(&format!("{name}=")));
                expanded.push_str(value.unwrap_or("<variable>"));
            }
            _ => expanded.push(letter),
        }
    }
    expanded
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn text_reaches_the_container_unchanged(text in TEXT) {
        let literal = json!(text.replace('$', "$$"));
        let quoted = text.replace('\\', r"\\").replace('"', "\\\"").replace('$', r"\$");
        let compose = web(&format!("command: [{literal}, $FROM_FILE]\nenvironment: {{A: {literal}}}"));
        let files = [("compose.yaml", compose.as_str()), (".env", &format!("FROM_FILE=\"{quoted}\""))];
        let project = convert_files(&options(), &files).unwrap();
        let variables = environment(&project);
        let plain = variables.iter().find_map(|variable| variable.strip_prefix("A=")).unwrap();
        prop_assert_eq!(&expand(plain, &[]), &text);
        for pointer in ["/args/0", "/args/1"] {
            prop_assert_eq!(&expand(container(&project).pointer(pointer).unwrap().as_str().unwrap(), &variables), &text);
        }
    }

    #[test]
    fn any_name_becomes_a_stable_dns_label(name in "[aZ1._é-]{0,80}") {
        let label = dns_label(&name);
        prop_assert!(is_host_name(&label) && label.starts_with(|first: char| first.is_ascii_lowercase()));
        prop_assert_eq!(dns_label(&label), label);
    }

    #[test]
    fn mutated_projects_convert_or_fail_with_a_message(
        mut bytes in select(fuzz::seeds()),
        edits in vec((any::<Index>(), 0..12_usize, select(FRAGMENTS.as_slice())), 0..4),
    ) {
        for (position, removed, inserted) in edits {
            let start = position.index(bytes.len());
            bytes.splice(start..(start + removed).min(bytes.len()), inserted.bytes());
        }
        fuzz::convert_project(&bytes);
    }
}

//! Tests of file discovery, interpolation, env files, merging and limits.

use serde_json::json;

use super::*;
use crate::{identify, is_compose_file};

#[test]
fn interpolation_supports_every_operator() {
    for (template, expected) in [
        ("$SET ${SET} a${SET}b $SET.c", "value value avalueb value.c"),
        ("${UNSET:-d} ${EMPTY:-d} ${SET:-d}", "d d value"),
        ("${UNSET-d} [${EMPTY-d}]", "d []"),
        ("[${UNSET+r}] [${EMPTY+r}] [${EMPTY:+r}] [${SET:+r}]", "[] [r] [] [r]"),
        ("${SET:?} [${EMPTY?}]", "value []"),
        ("${UNSET:-${EMPTY:-$SET}}", "value"),
        ("${SET:-${UNSET:?}}", "value"),
        ("${UNSET:-{a:{b}}}!", "{a:{b}}!"),
        ("$$SET $${SET} $1 5$ $", "$SET ${SET} $1 5$ $"),
    ] {
        let project = project(&web(&format!("environment: {{A: '{template}'}}")));
        assert_eq!((environment(&project), warnings(&project)), (vec![format!("A={expected}")], vec![]));
    }
}

#[test]
fn unset_variables_are_reported_without_leaking_values() {
    let project = project(&web("environment:\n  A: ${UNSET}\n  PASSWORD: pa$sword"));
    assert_eq!(
        warnings(&project),
        [
            "compose.yaml:5: the variable `UNSET` is not set, so it is empty",
            "compose.yaml:6: a `$` starts a variable that is not set, so it is empty",
        ]
    );
    assert_eq!(
        error(&web("user: ${EMPTY:?choose one}")),
        "compose.yaml:4: the required variable `EMPTY` has no value: choose one"
    );
    for keys in
        ["environment: [A=se${cret]", "environment: {A: !secret b}", "command: a 'secret", "environment: [A: secret]"]
    {
        let message = error(&web(keys));
        assert!(message.starts_with("compose.yaml:4: ") && !message.contains("cret"), "{message}");
    }
}

#[test]
fn env_file_follows_the_compose_format() {
    let text = "# comment\n\nexport A = plain # comment\nB=\"two\nlines\\t\\$A $A \\\"q\\\"\" # comment\nC='$A \\n it\\'s'\n\
        D=a#b\nE: yaml\nSET=ignored\nF=$SET\nG=\nUNSET\n";
    let compose = web("environment: [A, B, C, D, E, F, G, SET, UNSET]");
    let project = convert_files(&options(), &[("compose.yaml", &compose), (".env", text)]).unwrap();
    let expected = "A=plain|B=two\nlines\t$A plain \"q\"|C=$A \\n it's|D=a#b|E=yaml|F=value|G=|SET=value";
    assert_eq!(environment(&project).join("|"), expected);
    for (text, expected) in [
        ("A='1\n2'\nnot a secret", ".env:3: the line must have the form NAME=VALUE"),
        ("\nA=\"secret", ".env:2: the quoted value is not closed"),
    ] {
        assert_eq!(convert_files(&options(), &[("compose.yaml", &compose), (".env", text)]).unwrap_err(), expected);
    }
}

#[test]
fn env_files_become_a_secret_below_the_environment() {
    let compose =
        web("env_file: [a.env, {path: b.env, format: raw}, {path: c.env, required: false}]\nenvironment: {A: x}");
    let files = [("compose.yaml", compose.as_str()), ("a.env", "A=1\nB=2\nC=$B"), ("b.env", "B='$A'")];
    let project = convert_files(&options(), &files).unwrap();
    assert_eq!(object(&project, "Secret", "web-env")["data"], json!({"B": "JyRBJw==", "C": "Mg=="}));
    assert_eq!(environment(&project), ["A=x"]);
    assert!(error(&web("env_file: missing.env")).starts_with("compose.yaml:4: failed to read missing.env: "));
}

#[test]
fn override_file_merges_by_key_type() {
    let base =
        web("command: [a, b]\nenvironment: [A=1, B=2]\nports: [80]\nvolumes: [/a:/data]\ncap_add: [A]\nuser: '1'");
    let overlay = "services: {web: {command: [c], environment: {B: 3}, ports: [80, 81], volumes: ['/b:/data'], \
        cap_add: !override [B], user: !reset null}}";
    let project = convert_files(&options(), &[("compose.yaml", &base), ("compose.override.yaml", overlay)]).unwrap();
    assert_eq!(container(&project)["args"], json!(["c"]));
    assert_eq!(environment(&project), ["A=1", "B=3"]);
    assert_eq!(container(&project)["securityContext"], json!({"capabilities": {"add": ["B"]}}));
    assert_eq!(pod(&project, "web")["volumes"][0]["hostPath"]["path"], "/b");
    assert_eq!(object(&project, "Service", "web")["spec"]["ports"].as_array().unwrap().len(), 2);
}

#[test]
fn explicit_keys_override_merge_keys_in_any_order() {
    let text = "x-a: &a {A: 1, B: 1}\nx-b: &b {B: 2, C: 2}\n".to_owned() + &web("environment: {A: 0, <<: [*a, *b]}");
    assert_eq!(environment(&project(&text)), ["A=0", "B=1", "C=2"]);
    assert_eq!(error(&web("user: '1'\nuser: '2'")), "compose.yaml:5: `user` is already defined on line 4");
}

#[test]
fn extends_and_include_resolve_paths_in_their_own_directory() {
    let compose =
        "include: [db/compose.yaml]\nservices: {web: {extends: {file: lib/base.yaml, service: b}, user: '2'}}";
    let files = [
        ("compose.yaml", compose),
        ("lib/base.yaml", "services:\n  a: {build: ., user: '1', cpu_shares: 10}\n  b: {extends: a}"),
        ("db/compose.yaml", "services: {db: {image: $IMAGE, build: .}}"),
        ("db/.env", "IMAGE=postgres"),
    ];
    let project = convert_files(&options(), &files).unwrap();
    let builds = project.services.iter().map(|it| format!("{} {}", it.builds[0].image, it.builds[0].context.display()));
    assert_eq!(builds.collect::<Vec<_>>(), ["postgres /shop/db", "shop-web /shop/lib"]);
    assert_eq!(container(&project)["securityContext"]["runAsUser"], 2);
    assert_eq!(warnings(&project), ["lib/base.yaml:2: `cpu_shares` is not supported and is ignored"]);
}

#[test]
fn project_name_follows_the_order_of_precedence() {
    let name = |options: &Options, files: &[(&str, &str)]| {
        let files = MemoryFiles::new(files.iter().map(|(path, text)| (*path, text.as_bytes())));
        identify(options, &files).unwrap().namespace
    };
    let (plain, named) = (("docker-compose.yml", "services: {}"), ("compose.yaml", "name: My_$SET"));
    assert_eq!(name(&Options { working_directory: "/shop/src".into(), ..options() }, &[plain]), "shop");
    assert_eq!(name(&options(), &[plain, named]), "my-value");
    assert_eq!(name(&options(), &[named, (".env", "COMPOSE_PROJECT_NAME=env")]), "env");
    assert_eq!(name(&Options { project_name: Some("flag".into()), ..options() }, &[]), "flag");
    assert_eq!(name(&Options { namespace: Some("other".into()), ..options() }, &[plain]), "other");
}

#[test]
fn profiles_and_names_select_services_with_their_dependencies() {
    let text = "services: {a: {image: i}, b: {image: i, profiles: [p], depends_on: [c]}, c: {image: i, profiles: [q]}}";
    let skipped = |options: Options| {
        let project = convert_files(&options, &[("compose.yaml", text)]).unwrap();
        ["a", "b", "c"].into_iter().filter(|name| project.is_skipped(name)).collect::<String>()
    };
    assert_eq!(skipped(options()), "bc");
    assert_eq!(skipped(Options { profiles: vec!["p".into()], ..options() }), "");
    assert_eq!(skipped(Options { services: vec!["b".into()], ..options() }), "a");
}

#[test]
fn unknown_keys_are_errors_and_unused_keys_are_warnings() {
    assert_eq!(error(&web("enviroment: {}")), "compose.yaml:4: unknown key `enviroment`");
    assert!(error(&web("deploy: {resources: big}")).contains("`deploy.resources` is not supported"));
    let keys =
        "x-own: 1\nlogging: {driver: syslog}\ndeploy:\n  replicas: 1\n  rollback_config: {delay: 1s}\nnetworks: [n]";
    assert_eq!(
        warnings(&project(&(web(keys) + "networks:\n  n: {ipam: {driver: a}}\n  unused: {driver: macvlan}"))),
        [
            "compose.yaml:5: `logging` is ignored: each node stores and rotates the logs, and sends them nowhere",
            "compose.yaml:8: `deploy.rollback_config` is not supported and is ignored",
            "compose.yaml:11: `networks.n.ipam` is not supported and is ignored",
        ]
    );
}

#[test]
fn limits_and_cycles_are_named() {
    let aliases: String = (1..12).map(|n| format!("x-{n}: &a{n} [{}]\n", format!("*a{},", n - 1).repeat(9))).collect();
    let variables: String = (1..40).map(|n| format!("A{n}=$A{0}$A{0}\n", n - 1)).collect();
    let chain: String = (0..20).map(|n| format!("  s{n}: {{extends: s{}}}\n", n + 1)).collect();
    for (compose, env, expected) in [
        (format!("x-0: &a0 [a]\n{aliases}"), String::new(), "expands beyond the limit of 64 MiB"),
        (web(""), format!("A0=ab\n{variables}"), "expands beyond the limit of 64 MiB"),
        ("#".repeat(5 << 20), String::new(), "compose.yaml exceeds the limit of 4 MiB"),
        (format!("x: {}{}", "[".repeat(100), "]".repeat(100)), String::new(), "nested more than 64 levels"),
        (web(&format!("user: '{}{}'", "${A:-".repeat(20), "}".repeat(20))), String::new(), "more than 16 levels"),
        (format!("services:\n{chain}"), String::new(), "`extends` exceeds the limit of 16 levels"),
        (web("extends: web"), String::new(), "`extends` forms a cycle: compose.yaml:web → compose.yaml:web"),
        ("include: [compose.yaml]".to_owned(), String::new(), "`include` forms a cycle"),
        (web("depends_on: [web2]") + "  web2: {image: i, links: [web]}", String::new(), "of web, web2 form a cycle"),
        (web("ports: ['1-65535:1-65535']"), String::new(), "exceeds the limit of 17408 ports"),
    ] {
        let message = convert_files(&options(), &[("compose.yaml", &compose), (".env", &env)]).unwrap_err();
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn encodings_and_line_endings_give_the_same_objects() {
    let objects = |encode: &dyn Fn(&str) -> Vec<u8>| {
        let (compose, env) = (encode(SHOP), encode("NGINX_VERSION=é\n"));
        let files = MemoryFiles::new([("compose.yaml", compose.as_slice()), (".env", env.as_slice())]);
        let project = convert(&options(), &files).map_err(|error| error.to_string())?;
        Ok::<_, String>(project.resources().map(|resource| resource.object.clone()).collect::<Vec<_>>())
    };
    let windows = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let expected = objects(&|text| text.into());
    assert!(expected.is_ok());
    assert_eq!(objects(&|text| windows(text).into()), expected);
    assert_eq!(objects(&|text| windows(text).encode_utf16().flat_map(u16::to_le_bytes).collect()), expected);
    assert_eq!(objects(&|text| windows(text).encode_utf16().flat_map(u16::to_be_bytes).collect()), expected);
    assert_eq!(objects(&|text| [b"# caf\xe9\n", text.as_bytes()].concat()), expected);
    let latin1 = objects(&|text| text.chars().map(|letter| letter as u8).collect());
    assert_eq!(latin1.unwrap_err(), ".env:1: the value contains bytes that are not UTF-8");
}

#[test]
fn compose_files_are_distinguished_from_manifests() {
    for text in [SHOP, "include: [a.yaml]", r#"{"services": {"a": {}}}"#, "services:\n  a: [unclosed"] {
        assert!(is_compose_file(text.as_bytes()), "{text}");
    }
    for text in ["kind: A\nservices: {a: 1}", r#"{"kind": "A", "services": {}}"#, "spec: {services: [a]}", ""] {
        assert!(!is_compose_file(text.as_bytes()), "{text}");
    }
}

#[test]
fn syntax_error_points_out_a_no_break_space() {
    let hint = |text: &str| {
        let files = MemoryFiles::new([("compose.yaml", text.as_bytes())]);
        convert(&options(), &files).unwrap_err().hint
    };
    let expected = "replace the no-break space (U+00A0) on line 1 with a space";
    assert_eq!(hint("name:\u{a0}shop\nservices: {}").as_deref(), Some(expected));
    assert_eq!(hint("name shop\nservices: {}"), None);
}

#[test]
fn only_the_shell_variables_that_a_file_takes_are_stored() {
    let names = ["BARE", "DERIVED", "ESCAPED", "LISTED", "LITERAL", "NOTED", "NULL", "SECRET", "USED", "WORD"];
    let mut options = options();
    options.environment = names.iter().map(|name| ((*name).to_owned(), "x".to_owned())).collect();
    let text = "# CI logs in with $NOTED\n\
        services:\n  a: {image: i, command: 'trap exit WORD $$ESCAPED ${UNSET:-$USED}', environment: [LISTED]}\n  \
        b: {image: i, environment: {LITERAL: test, 'NULL': }, env_file: b.env, secrets: [s]}\n\
        secrets: {s: {environment: SECRET}}\n";
    let files = [("compose.yaml", text), ("b.env", "# $NOTED\nA=$DERIVED\nBARE\n")];
    let stored = convert_files(&options, &files).unwrap().sources.environment;
    assert_eq!(Vec::from_iter(stored.keys()), ["BARE", "DERIVED", "LISTED", "NULL", "SECRET", "USED"]);
}

use clap::CommandFactory as _;
use quorate_args::{Arguments, Verb};
use quorate_proto::{random::Random as _, testing::SeededRandom};

use super::*;

fn parse(text: &str) -> Result<ConfigFile, ApiError> {
    ConfigFile::parse(Path::new("config.toml"), text)
}

/// Parses the flags of `quorate daemon`.
fn daemon_flags(words: &[&str]) -> quorate_args::WithExplicit<Up> {
    match quorate_args::parse(["quorate", "daemon"].iter().chain(words)).unwrap().verb {
        Verb::Daemon(daemon) => daemon.flags,
        verb => panic!("unexpected verb: {verb:?}"),
    }
}

#[test]
fn every_daemon_flag_has_a_key() {
    // These select the file or control one command, and do not configure the daemon.
    let one_time = ["config", "fresh", "witness", "service", "timeout", "from", "site", "cluster-address"];
    let (root, template) = (Arguments::command(), template());
    let mut checked = 0;
    for name in ["up", "join", "init", "daemon"] {
        let command = root.find_subcommand(name).unwrap();
        let documented = command.get_arguments().filter(|flag| !flag.is_hide_set());
        for key in documented.filter_map(Arg::get_long).filter(|key| !one_time.contains(key)) {
            let line = template.lines().find(|line| line.starts_with(&format!("# {key} = ")));
            let line = line.unwrap_or_else(|| panic!("--{key} of `quorate {name}` is not in the template"));
            // A flag without a default has an empty placeholder, which its parser may reject.
            match parse(&line[2..]) {
                Ok(file) => assert!(file.values.contains_key(key)),
                Err(error) => assert!(line.ends_with("\"\"") && error.because.contains("invalid value"), "{error}"),
            }
            checked += 1;
        }
    }
    assert!(checked > 40, "only {checked} flags were found");
}

#[test]
fn saved_flags_resolve_to_the_same_settings() {
    let line = "--data-dir /srv/q --listen 10.0.0.1:1 --advertise 10.0.0.2:2 --advertise 10.0.0.3:3 --peer a:4 \
        --name 007 --docker unix:///d --simulated --log debug --service-range 10.1.0.0/16 --pod-range 10.2.0.0/16 \
        --ipv6-service-range fd00:1::/112 --ipv6-pod-range fd00:2::/112 \
        --allowed-unsafe-sysctls net.core.*,kernel.sem --max-voters 3 --runtime native \
        --oci-runtime runc --runtime-handler kata=/opt/kata";
    let flags = daemon_flags(&line.split(' ').collect::<Vec<_>>());
    let file = parse(&template()).unwrap().with_flags(&flags.explicit).unwrap();
    assert!(file.text.contains("\nmax-voters = 3\n") && file.text.contains("\nname = \"007\"\n"), "{}", file.text);
    assert_eq!(format!("{:?}", file.resolve(&FlagValues::new()).unwrap()), format!("{:?}", flags.parsed));
    assert!(file.changed_keys(&flags.explicit).is_empty());
}

#[test]
fn explicit_flags_override_the_file() {
    let file = parse("listen = '10.0.0.1:1'\npeer = ['a:1', 'b:2']\nmax-voters = 3\nsimulated = false").unwrap();
    let explicit = daemon_flags(&["--listen", "[::]:7443", "--peer", "c:3", "--simulated"]).explicit;
    let up = file.resolve(&explicit).unwrap();
    assert_eq!(up.node.listen.to_string(), "[::]:7443", "an explicit default value also overrides the file");
    assert_eq!((up.node.peer, up.node.simulated, up.max_voters), (vec!["c:3".to_owned()], true, 3));
    assert_eq!(file.changed_keys(&explicit), ["listen", "peer", "simulated"]);
    assert!(file.changed_keys(&daemon_flags(&["--data-dir", "/var/lib/quorate"]).explicit).is_empty());
}

#[test]
fn setup_adds_no_runtime_key_but_updates_the_operators() {
    let saved = |text: &str, words: &[&str], runtime| {
        let file = parse(text).unwrap();
        file.with_flags(&file.flags_to_save(&daemon_flags(words).explicit, Some(runtime))).unwrap().text
    };
    assert_eq!(saved("log = 'warn'", &["--runtime", "docker"], RuntimeKind::Docker), "log = 'warn'");
    // The request may also come from the environment.
    assert_eq!(saved("runtime = 'docker'", &[], RuntimeKind::Native), "runtime = \"native\"");
}

#[test]
fn upgrades_are_allowed_unless_the_file_opts_out() {
    let is_allowed = |text: &str| parse(text).unwrap().resolve(&FlagValues::new()).unwrap().node.allow_upgrades;
    assert!(is_allowed("") && is_allowed("allow-upgrades = true") && !is_allowed("allow-upgrades = false"));
    let saved = parse("").unwrap().with_flags(&daemon_flags(&["--allow-upgrades=false"]).explicit).unwrap();
    assert_eq!(saved.text.trim(), "allow-upgrades = false");
}

#[test]
fn byte_order_mark_and_crlf_are_accepted() {
    let file = parse("\u{feff}# From Notepad\r\nname = \"n1\"\r\npeer = [\r\n  \"a:1\",\r\n]\r\n").unwrap();
    let up = file.resolve(&FlagValues::new()).unwrap();
    assert_eq!((up.node.name.as_deref(), up.node.peer), (Some("n1"), vec!["a:1".to_owned()]));
}

#[test]
fn updates_preserve_comments() {
    let file = parse("# Rack 4\nname = 'old' # as on the label\nlog = 'warn'").unwrap();
    let updated = file.with_flags(&daemon_flags(&["--name", "new", "--peer", "a:1"]).explicit).unwrap();
    assert_eq!(updated.text, "# Rack 4\nname = \"new\" # as on the label\nlog = 'warn'\npeer = [\"a:1\"]\n");
}

#[test]
fn errors_name_the_line_and_the_key() {
    for (text, because, hint) in [
        ("\ndata_dir = '/a'", "config.toml:2: unknown key `data_dir`", "did you mean `data-dir`?"),
        ("[server]\nname = 'a'", "config.toml:1: unknown key `server`", "the keys are data-dir, kubelet-dir, listen,"),
        ("listen = 'here'", "config.toml:1: invalid value for `listen`: invalid socket address syntax", "--listen"),
        ("simulated = 'yes'", "expected true or false, found string", "--simulated"),
        ("name = ['a']", "expected a string or an integer, found array", "--name"),
        ("max-voters = 4", "invalid value for `max-voters`", "--max-voters"),
        ("data-dir = 'data'", "expected an absolute path", "--data-dir"),
        ("kubelet-dir = 'kubelet'", "expected an absolute path", "--kubelet-dir"),
        ("name = 'a'\nname = 'b'", "config.toml:2: duplicate key", "a line of TOML"),
        ("listen: 0.0.0.0:1", "config.toml:1: ", "a line of TOML"),
    ] {
        let error = parse(text).unwrap_err();
        assert!(error.because.contains(because) && error.hint.as_ref().unwrap().contains(hint), "{text}: {error}");
    }
}

#[test]
fn unreadable_files_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("config.toml");
    let because = || ConfigFile::read(Some(&path)).unwrap_err().because;
    assert!(because().contains("No such file"));
    fs::write(&path, b"name = 'caf\xe9'").unwrap();
    assert!(because().ends_with("the file is not valid UTF-8"));
    fs::write(&path, vec![b'#'; MAX_FILE_SIZE + 1]).unwrap();
    assert!(because().ends_with("exceeds the limit of 65536 bytes"));
}

#[test]
fn arbitrary_text_round_trips_and_never_panics() {
    let parts = ["\"", "'", "\\", "\n", "\r", "#", " = ", "é", "\u{feff}", "\t", "[", "]", "name", "-", "1", "log"];
    for seed in 0..300 {
        let mut picks = [0; 8];
        SeededRandom::new(seed).fill(&mut picks);
        let text: String = picks.iter().map(|pick| parts[usize::from(*pick) % parts.len()]).collect();
        if let Err(error) = parse(&text) {
            assert!(error.because.starts_with("config.toml:"), "seed {seed}: {error}");
        }
        let explicit = FlagValues::from([("name".to_owned(), vec![text.clone().into()])]);
        let file = parse(&template()).unwrap().with_flags(&explicit).unwrap().with_flags(&explicit).unwrap();
        assert_eq!(file.values, explicit, "seed {seed}");
        assert_eq!(file.resolve(&FlagValues::new()).unwrap().node.name, Some(text), "seed {seed}");
    }
}

//! The flags of `quorate init` that are passed on to each machine.

use std::{collections::BTreeSet, net::SocketAddr};

use quorate_args::Init;
use quorate_client::error::CliError;

use super::FAILED;

/// The flags whose value suits only one machine.
const OF_ONE_MACHINE: [&str; 2] = ["name", "advertise"];

/// The flags that `join` lacks.
const OF_THE_CLUSTER: [&str; 5] = ["service-range", "pod-range", "ipv6-service-range", "ipv6-pod-range", "max-voters"];

pub(super) struct Flags {
    of_node: Vec<String>,
    of_cluster: Vec<String>,
    timeout: String,
}

impl Flags {
    pub(super) fn new(arguments: &Init) -> Result<Self, CliError> {
        let mut hosts = BTreeSet::new();
        if let Some(repeated) = arguments.hosts.iter().chain(&arguments.witness).find(|host| !hosts.insert(*host)) {
            return Err(CliError::usage(FAILED, format!("{repeated} is named twice"), "name each machine once"));
        }
        let node = &arguments.flags.parsed.node;
        if node.autolock && node.autolock_passphrase_file.as_ref().is_none_or(|file| !file.is_absolute()) {
            let hint =
                "name a file on the machines with --autolock-passphrase-file, or run `quorate autolock` there later";
            return Err(CliError::usage(FAILED, "the machines cannot ask for a passphrase", hint));
        }
        let timeout = format!("--timeout={}s", arguments.timeout.as_secs());
        let mut flags = Self { of_node: Vec::new(), of_cluster: Vec::new(), timeout };
        for (name, values) in &arguments.flags.explicit {
            if hosts.len() > 1 && OF_ONE_MACHINE.contains(&name.as_str()) {
                let hint = "run `quorate init` and `quorate join --service` on the machines that need it";
                return Err(CliError::usage(FAILED, format!("--{name} cannot apply to several machines"), hint));
            }
            let list = if OF_THE_CLUSTER.contains(&name.as_str()) { &mut flags.of_cluster } else { &mut flags.of_node };
            list.extend(values.iter().map(|value| format!("--{name}={}", value.display())));
        }
        Ok(flags)
    }

    pub(super) fn for_check(&self, is_witness: bool, is_before_package: bool) -> Vec<String> {
        let mut words = self.command(&["setup-step", "check"], &[]);
        words.extend(self.of_cluster.iter().cloned());
        words.extend(is_witness.then(|| "--witness".to_owned()));
        words.extend(is_before_package.then(|| "--before-package".to_owned()));
        words
    }

    pub(super) fn for_init(&self, advertised: &[SocketAddr], creates_cluster: bool) -> Vec<String> {
        let mut words = self.command(&["init", &self.timeout], advertised);
        if creates_cluster {
            words.push("--no-token".to_owned());
            words.extend(self.of_cluster.iter().cloned());
        }
        words
    }

    pub(super) fn for_join(&self, advertised: &[SocketAddr], is_witness: bool) -> Vec<String> {
        let mut words = self.command(&["join", "--service", &self.timeout], advertised);
        words.extend(is_witness.then(|| "--witness".to_owned()));
        words
    }

    fn command(&self, start: &[&str], advertised: &[SocketAddr]) -> Vec<String> {
        let start = start.iter().map(|word| (*word).to_owned());
        let advertised = advertised.iter().map(|address| format!("--advertise={address}"));
        start.chain(self.of_node.iter().cloned()).chain(advertised).collect()
    }
}

#[cfg(test)]
mod tests {
    use quorate_args::Verb;

    use super::*;

    fn flags(line: &str) -> Result<Flags, String> {
        let Verb::Init(init) = quorate_args::parse(line.split(' ')).unwrap().verb else { panic!("unexpected verb") };
        Flags::new(&init).map_err(|error| error.cause())
    }

    #[test]
    fn each_machine_gets_a_valid_command() {
        let flags =
            flags("quorate init a b --simulated --max-voters 3 --peer a:1 --peer b:1 --allow-upgrades false").unwrap();
        let advertised = ["192.0.2.1:7443".parse().unwrap()];
        for words in [
            flags.for_check(true, true),
            flags.for_init(&advertised, true),
            [flags.for_join(&advertised, true), vec!["TOKEN".to_owned()]].concat(),
        ] {
            assert!(words.contains(&"--peer=b:1".to_owned()), "{words:?}");
            quorate_args::parse(["quorate".to_owned()].into_iter().chain(words)).unwrap();
        }
    }

    #[test]
    fn flags_that_cannot_work_on_all_machines_are_refused() {
        for (line, because) in [("a b --name x", "--name"), ("a --witness a", "twice"), ("a --autolock", "passphrase")]
        {
            assert!(flags(&format!("quorate init {line}")).err().unwrap().contains(because), "{line}");
        }
    }
}

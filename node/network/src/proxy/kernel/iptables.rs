//! The firewall's rules that lead connections to pods of other nodes to this one, and those that let pods reach services. They are made with `iptables`, as the Docker Engine's are.
//!
//! What was made is remembered as the program lists it, and compared with what it lists later: how it writes rules is its own affair.
//!
//! Invariant: rules of others stay as they are, and ours are replaced in one transaction: there is no moment without them.

use std::{env, io, net::SocketAddrV4, process::Stdio, time::Duration};

use ipnet::Ipv4Net;
use tokio::{io::AsyncWriteExt as _, process::Command, time::timeout};

use crate::proxy::kernel::redirect::{CaptureError, PodNetwork};

/// The chain that holds them; the kernel's own ones lead there.
const CHAIN: &str = "QUORATE-PODS";

/// The tables that have rules of ours: one leads connections elsewhere, the other lets them in.
const NAT: &str = "nat";
const FILTER: &str = "filter";

/// What changes rules. Others may hold the lock that it waits for.
const CHANGE: (&str, &[&str]) = ("iptables-restore", &["-w", "--noflush"]);

/// Where both are. Debian's `su` leaves a `PATH` without it.
const PLACES: &str = "/usr/sbin:/sbin";

/// How long each may take.
const PATIENCE: Duration = Duration::from_secs(10);

/// The rules, as they were listed when they had been made.
#[derive(Debug, Default)]
pub(crate) struct Rules {
    nat: Option<Vec<String>>,
    filter: Option<Vec<String>>,
}

impl Rules {
    /// Makes those that lead connections here, or makes them anew if they are not as they were.
    pub(crate) async fn keep(&mut self, network: &PodNetwork, to: SocketAddrV4) -> Result<(), CaptureError> {
        keep(&mut self.nat, NAT, |there| made(there, network, to)).await
    }

    /// Likewise those that let pods reach services, whatever else the firewall refuses.
    pub(crate) async fn admit(&mut self, network: &PodNetwork) -> Result<(), CaptureError> {
        keep(&mut self.filter, FILTER, |there| admitting(there, network)).await
    }
}

async fn keep(
    before: &mut Option<Vec<String>>,
    table: &str,
    make: impl Fn(&[String]) -> String,
) -> Result<(), CaptureError> {
    let there = listed(table).await?;
    if before.as_ref() == Some(&there) {
        return Ok(());
    }
    if before.is_some() {
        tracing::info!(table, "the firewall has lost the rules for connections of pods: they are made anew");
    }
    run(CHANGE, &make(&there)).await?;
    *before = Some(listed(table).await?);
    Ok(())
}

/// Removes them, if there are any.
pub(crate) async fn remove() -> Result<(), CaptureError> {
    for table in [NAT, FILTER] {
        let there = listed(table).await?;
        if !there.is_empty() {
            run(CHANGE, &removed(table, &there)).await?;
        }
    }
    Ok(())
}

/// Removes them if another node left them here: they would lead connections to this one's own pods away.
pub(crate) async fn remove_strange(own: Ipv4Net) -> Result<(), CaptureError> {
    if are_strange(&listed(NAT).await?, own) { remove().await } else { Ok(()) }
}

/// Whether there are rules, and none that leaves connections to these pods alone.
fn are_strange(there: &[String], own: Ipv4Net) -> bool {
    let spares = format!("-A {CHAIN} -d {own} -j RETURN");
    !there.is_empty() && !there.contains(&spares)
}

/// The transaction that puts ours in place of those that are there.
fn made(there: &[String], network: &PodNetwork, to: SocketAddrV4) -> String {
    let PodNetwork { range, own, bridge, .. } = network;
    let (jumps, captured) = (without_jumps(there), format!("-d {range} -p tcp -j {CHAIN}"));
    // To name the chain here makes or empties it.
    format!(
        "*nat\n\
         :{CHAIN} - [0:0]\n\
         {jumps}\
         -I PREROUTING -i {bridge} {captured}\n\
         -I OUTPUT {captured}\n\
         -A {CHAIN} -d {own} -j RETURN\n\
         -A {CHAIN} -p tcp -j DNAT --to-destination {to}\n\
         COMMIT\n"
    )
}

/// The transaction that puts those in place that let pods reach services, and refuse what is not carried to pods of other nodes: it would leave
/// by the default route and vanish.
fn admitting(there: &[String], network: &PodNetwork) -> String {
    let PodNetwork { range, own, services, bridge, .. } = network;
    let jumps = without_jumps(there);
    format!(
        "*filter\n\
         :{CHAIN} - [0:0]\n\
         {jumps}\
         -I INPUT -i {bridge} -j {CHAIN}\n\
         -I FORWARD -i {bridge} -j {CHAIN}\n\
         -A {CHAIN} -d {services} -j ACCEPT\n\
         -A {CHAIN} -d {own} -j RETURN\n\
         -A {CHAIN} -d {range} ! -p tcp -j REJECT\n\
         COMMIT\n"
    )
}

fn removed(table: &str, there: &[String]) -> String {
    format!("*{table}\n:{CHAIN} - [0:0]\n{}-X {CHAIN}\nCOMMIT\n", without_jumps(there))
}

/// Removes what leads from the kernel's chains to ours.
fn without_jumps(there: &[String]) -> String {
    let jumps = there.iter().filter_map(|rule| rule.strip_prefix("-A "));
    let jumps = jumps.filter(|rule| rule.split(' ').next() != Some(CHAIN));
    jumps.map(|rule| format!("-D {rule}\n")).collect()
}

async fn listed(table: &str) -> Result<Vec<String>, CaptureError> {
    Ok(ours(&run(("iptables", &["-w", "-t", table, "-S"]), "").await?))
}

/// Those rules of all that are in our chain, or lead there, and the line that says that there is one.
fn ours(all: &str) -> Vec<String> {
    let is_ours = |rule: &&str| {
        let words: Vec<&str> = rule.split(' ').collect();
        words.windows(2).any(|pair| matches!(pair[0], "-N" | "-A" | "-j") && pair[1] == CHAIN)
    };
    all.lines().filter(is_ours).map(str::to_owned).collect()
}

async fn run((program, words): (&'static str, &[&str]), input: &str) -> Result<String, CaptureError> {
    let mut command = Command::new(program);
    command.env("PATH", env::var("PATH").map_or_else(|_| PLACES.to_owned(), |path| format!("{path}:{PLACES}")));
    command.args(words).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let talk = async {
        let mut child = command.spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            // One that fails may read nothing. It says why.
            stdin.write_all(input.as_bytes()).await.unwrap_or_default();
        }
        child.wait_with_output().await
    };
    let output = timeout(PATIENCE, talk).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let output = output.map_err(|source| CaptureError::Program { program, source })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    let said = said.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>().join("; ");
    Err(CaptureError::Refused { program, said })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTED: &str = "\
-P PREROUTING ACCEPT
-N DOCKER
-N QUORATE-PODS
-N QUORATE-PODS-OF-MINE
-A PREROUTING -d 10.9.0.0/16 -i quorate0 -p tcp -j QUORATE-PODS
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A OUTPUT -d 10.9.0.0/16 -p tcp -j QUORATE-PODS
-A QUORATE-PODS -d 10.9.1.0/24 -j RETURN
-A QUORATE-PODS -p tcp -j DNAT --to-destination 10.213.0.10:40000
-A QUORATE-PODS-OF-MINE -j RETURN
";

    #[test]
    fn rules_take_the_place_of_earlier_ones_and_of_no_others() {
        let network = PodNetwork {
            range: "10.214.0.0/16".parse().unwrap(),
            own: "10.214.1.0/24".parse().unwrap(),
            services: "10.213.0.0/16".parse().unwrap(),
            bridge: "quorate0".to_owned(),
            through: "10.213.0.10".parse().unwrap(),
        };
        let earlier = "\
*nat
:QUORATE-PODS - [0:0]
-D PREROUTING -d 10.9.0.0/16 -i quorate0 -p tcp -j QUORATE-PODS
-D OUTPUT -d 10.9.0.0/16 -p tcp -j QUORATE-PODS
";
        let new = "\
-I PREROUTING -i quorate0 -d 10.214.0.0/16 -p tcp -j QUORATE-PODS
-I OUTPUT -d 10.214.0.0/16 -p tcp -j QUORATE-PODS
-A QUORATE-PODS -d 10.214.1.0/24 -j RETURN
-A QUORATE-PODS -p tcp -j DNAT --to-destination 10.213.0.10:40001
COMMIT
";
        let there = ours(LISTED);
        assert_eq!(there.len(), 5, "{there:#?}");
        assert_eq!(made(&there, &network, "10.213.0.10:40001".parse().unwrap()), [earlier, new].concat());
        assert_eq!(removed(NAT, &there), [earlier, "-X QUORATE-PODS\nCOMMIT\n"].concat());
    }

    #[test]
    fn rules_are_strange_to_a_node_whose_own_pods_they_lead_away() {
        let there = ours(LISTED);
        assert!(!are_strange(&there, "10.9.1.0/24".parse().unwrap()));
        assert!(are_strange(&there, "10.9.2.0/24".parse().unwrap()));
        assert!(!are_strange(&[], "10.9.2.0/24".parse().unwrap()), "there is nothing to remove");
    }
}

//! The machines that commands reach with `ssh`.
//!
//! Invariant: no part of one can be read as an option or by a shell.

use std::{fmt, net::Ipv6Addr, str::FromStr};

use thiserror::Error;

/// The URL scheme of the endpoints that lead through SSH.
pub const SCHEME: &str = "ssh://";

/// The node of an endpoint that names none.
const OWN_NODE: &str = "127.0.0.1:7443";

/// `[ssh://][USER@]HOST[:PORT]`. The user's SSH configuration supplies what is left out.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SshHost {
    pub user: Option<String>,
    /// A name, an alias, or an address without brackets.
    pub host: String,
    pub port: Option<u16>,
}

#[derive(Debug, Error)]
#[error("expected [USER@]HOST[:PORT], such as root@192.0.2.1")]
pub struct InvalidSshHost;

impl FromStr for SshHost {
    type Err = InvalidSshHost;

    fn from_str(text: &str) -> Result<Self, InvalidSshHost> {
        let text = text.strip_prefix(SCHEME).unwrap_or(text);
        let (user, server) = text.rsplit_once('@').map_or((None, text), |(user, server)| (Some(user), server));
        let is_ipv6 = |host: &str| host.parse::<Ipv6Addr>().is_ok();
        let (host, port) = match server.rsplit_once(':').filter(|_| !is_ipv6(server) && !server.ends_with(']')) {
            Some((host, port)) => (host, Some(port.parse().map_err(|_| InvalidSshHost)?)),
            None => (server, None),
        };
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        if !(is_name(host) || is_ipv6(host)) || user.is_some_and(|user| !user.split('@').all(is_name)) {
            return Err(InvalidSshHost);
        }
        Ok(Self { user: user.map(str::to_owned), host: host.to_owned(), port })
    }
}

fn is_name(text: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    !text.is_empty() && !text.starts_with('-') && text.bytes().all(is_valid)
}

impl fmt::Display for SshHost {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(user) = &self.user {
            write!(formatter, "{user}@")?;
        }
        if self.host.contains(':') {
            write!(formatter, "[{}]", self.host)?;
        } else {
            formatter.write_str(&self.host)?;
        }
        self.port.map_or(Ok(()), |port| write!(formatter, ":{port}"))
    }
}

/// An endpoint `ssh://[USER@]HOST[:PORT][/NODE]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SshEndpoint {
    pub host: SshHost,
    /// The node's `HOST:PORT`, as that machine reaches it.
    pub node: String,
}

impl SshEndpoint {
    pub fn parse(url: &str) -> Option<Self> {
        let rest = url.strip_prefix(SCHEME)?.trim_end_matches('/');
        let (host, node) = rest.split_once('/').unwrap_or((rest, OWN_NODE));
        // It has the same form, but needs its port.
        node.parse::<SshHost>().ok().filter(|node| node.user.is_none() && node.port.is_some())?;
        Some(Self { host: host.parse().ok()?, node: node.to_owned() })
    }
}

impl fmt::Display for SshEndpoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{SCHEME}{}", self.host)?;
        if self.node == OWN_NODE { Ok(()) } else { write!(formatter, "/{}", self.node) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn hosts_are_read_as_ssh_reads_them() {
        let parts = |text: &str| text.parse::<SshHost>().map(|it| (it.user, it.host, it.port)).ok();
        assert_eq!(parts("nas"), Some((None, "nas".to_owned(), None)));
        assert_eq!(parts("ssh://a@b.org@[::1]:22"), Some((Some("a@b.org".to_owned()), "::1".to_owned(), Some(22))));
        assert_eq!(parts("fd00::2"), Some((None, "fd00::2".to_owned(), None)));
        for text in ["", "root@", "-oProxyCommand=x", "-l@a", "a b", "a:b", "a:70000", "$(x)@a", "a,b"] {
            assert_eq!(parts(text), None, "{text}");
        }
        for url in ["ssh://root@a", "ssh://[::1]:2222/10.0.0.1:7000"] {
            assert_eq!(SshEndpoint::parse(url).unwrap().to_string(), url);
        }
        assert_eq!(SshEndpoint::parse("ssh://a/path"), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn accepted_host_survives_printing(text in "[-a1@:\\[\\] ']{0,9}") {
            if let Ok(host) = text.parse::<SshHost>() {
                prop_assert_eq!(host.to_string().parse::<SshHost>().ok(), Some(host));
            }
        }
    }
}

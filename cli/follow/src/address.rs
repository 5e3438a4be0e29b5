//! The address of a repository, its branch and the path inside it (pure).
//!
//! Invariant: no accepted part can pass for an option of `git` or `ssh`, or select another transport.

use std::{net::IpAddr, str::FromStr};

use quorate_objects::compose::dns_label;
use thiserror::Error;
use url::Url;

/// Maximum length of an address, a branch and a path in bytes.
const MAX_LEN: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Https,
    Ssh,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) transport: Transport,
    /// Without the brackets of an IPv6 address.
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) user: Option<String>,
    /// The address for `git`. For HTTPS it has no user name, because the user name is sent in the token's header.
    pub(crate) url: String,
}

/// The reason why an address, a branch or a path is refused. No message repeats the input, which may contain a
/// password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(crate) enum AddressError {
    #[error("the address must be https://HOST/PATH, ssh://USER@HOST/PATH or USER@HOST:PATH")]
    Syntax,
    #[error("the address has a password, which every viewer could read; pass it with --token-file")]
    Password,
    #[error("the branch must be a name such as `main` or `release/stable`")]
    Branch,
    #[error("the path must be a directory inside the repository, such as `deploy`")]
    Path,
    #[error("the address, the branch or the path exceeds the limit of {MAX_LEN} bytes")]
    Length,
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        check_length(text)?;
        if text.contains(|letter: char| letter.is_whitespace() || letter.is_control() || "?#\\".contains(letter)) {
            return Err(AddressError::Syntax);
        }
        let address = if text.contains("://") { parse_url(text)? } else { parse_scp_form(text)? };
        let is_host = is_word(&address.host, ".-_") || address.host.parse::<IpAddr>().is_ok();
        // Deploy tokens and cloud accounts have user names with these characters.
        let is_user = address.user.as_deref().is_none_or(|user| is_word(user, ".-_+@"));
        if is_host && is_user { Ok(address) } else { Err(AddressError::Syntax) }
    }
}

fn parse_url(text: &str) -> Result<Address, AddressError> {
    let mut url = Url::parse(text).map_err(|_| AddressError::Syntax)?;
    if url.password().is_some() {
        return Err(AddressError::Password);
    }
    let (transport, default_port) = match url.scheme() {
        "https" => (Transport::Https, 443),
        "ssh" => (Transport::Ssh, 22),
        _ => return Err(AddressError::Syntax),
    };
    let user = Some(url.username().replace("%40", "@")).filter(|user| !user.is_empty());
    if transport == Transport::Https {
        url.set_username("").map_err(|()| AddressError::Syntax)?;
    }
    let host = url.host_str().filter(|_| url.path().len() > 1).ok_or(AddressError::Syntax)?;
    let host = host.trim_matches(['[', ']']).to_owned();
    Ok(Address { transport, host, port: url.port().unwrap_or(default_port), user, url: url.into() })
}

fn parse_scp_form(text: &str) -> Result<Address, AddressError> {
    let (login, path) = text.split_once(':').ok_or(AddressError::Syntax)?;
    let (user, host) = login.split_once('@').ok_or(AddressError::Syntax)?;
    // Git takes `NAME::` for the program of a transport, and brackets for another host.
    if path.is_empty() || path.starts_with(['-', ':']) || path.contains(['[', ']']) {
        return Err(AddressError::Syntax);
    }
    let (host, user) = (host.to_owned(), Some(user.to_owned()));
    Ok(Address { transport: Transport::Ssh, host, port: 22, user, url: text.to_owned() })
}

impl Address {
    /// Returns the name of the repository, as a project's name.
    pub(crate) fn name(&self) -> String {
        let last = self.url.trim_end_matches('/').rsplit(['/', ':']).next().unwrap_or_default();
        dns_label(last.trim_end_matches(".git"))
    }

    /// Returns the name under which `known_hosts` lists the server.
    pub(crate) fn known_name(&self) -> String {
        let host = self.host.to_ascii_lowercase();
        if self.port == 22 { host } else { format!("[{host}]:{}", self.port) }
    }
}

pub(crate) fn check_branch(branch: &str) -> Result<(), AddressError> {
    check_length(branch)?;
    let is_special = |letter: char| letter.is_whitespace() || letter.is_control() || "~^:?*[\\".contains(letter);
    let is_valid = !branch.is_empty() && !branch.starts_with('-') && !branch.contains(is_special);
    if is_valid { Ok(()) } else { Err(AddressError::Branch) }
}

/// Returns a path without `.` and redundant slashes, which is empty for the root.
pub(crate) fn normalize_path(path: &str) -> Result<String, AddressError> {
    check_length(path)?;
    let parts: Vec<&str> = path.split(['/', '\\']).filter(|part| !matches!(*part, "" | ".")).collect();
    if parts.contains(&"..") { Err(AddressError::Path) } else { Ok(parts.join("/")) }
}

const fn check_length(text: &str) -> Result<(), AddressError> {
    if text.len() > MAX_LEN { Err(AddressError::Length) } else { Ok(()) }
}

fn is_word(text: &str, punctuation: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || punctuation.contains(letter))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn forms_that_servers_show_are_accepted() {
        for (text, known_name, name) in [
            ("https://git.example.com/acme/Shop.git", "[git.example.com]:443", "shop"),
            ("https://gitlab+deploy-token-1@git.example.com:8443/acme/my_shop/", "[git.example.com]:8443", "my-shop"),
            ("git@Git.example.com:shop.git", "git.example.com", "shop"),
            ("ssh://git@[2001:db8::1]:2222/acme/shop", "[2001:db8::1]:2222", "shop"),
        ] {
            let address: Address = text.parse().unwrap();
            assert_eq!((address.known_name().as_str(), address.name().as_str()), (known_name, name), "{text}");
        }
        assert_eq!("https://ann@a.test/b".parse::<Address>().unwrap().url, "https://a.test/b");
        let with_mail: Address = "https://ann%40example.com@a.test/b".parse().unwrap();
        assert_eq!(with_mail.user.as_deref(), Some("ann@example.com"));
        assert_eq!(normalize_path("./deploy\\shop/").as_deref(), Ok("deploy/shop"));
    }

    #[test]
    fn other_transports_and_options_are_refused() {
        for text in [
            "/var/lib/repo",
            "file:///etc",
            "http://a.test/b",
            "git://a.test/b",
            "ext::sh",
            "a@ext::sh",
            "-oProxyCommand=x@a:b",
            "git@-oProxyCommand=x:b",
            "ssh://git@a'b/c",
            "git@a.test:-b",
            "https://a.test",
        ] {
            assert_eq!(text.parse::<Address>(), Err(AddressError::Syntax), "{text}");
        }
        assert_eq!("https://ann:horse@a.test/b".parse::<Address>(), Err(AddressError::Password));
        assert!(["", "-b", "a:b", "*"].into_iter().all(|branch| check_branch(branch).is_err()));
        assert_eq!(normalize_path("a/../.."), Err(AddressError::Path));
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn accepted_address_is_safe_in_a_command(text in "(https://|ssh://)?[-a'@:%.\\[\\]$]{0,3}a?@?[-a1'.$]{1,3}[:/][-a/:']{0,4}") {
            if let Ok(address) = text.parse::<Address>() {
                prop_assert!(!address.url.starts_with('-') && !address.known_name().contains(['\'', '$', ' ']));
                prop_assert_eq!(address.url.parse::<Address>().map(|again| again.host), Ok(address.host));
            }
        }
    }
}

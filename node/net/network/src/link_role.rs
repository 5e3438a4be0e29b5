//! The interfaces that container engines and hypervisors create, recognised by their names (pure).

const CONTAINER_PREFIXES: [&str; 4] = ["docker", "veth", "quorate", "cni"];
const GUEST_PREFIXES: [&str; 8] = ["virbr", "vnet", "lxcbr", "lxdbr", "incusbr", "podman", "vboxnet", "vmnet"];

/// The number of hexadecimal digits after `br-` in the name of a Docker network's bridge.
const DOCKER_ID_LENGTH: usize = 12;

/// Where an interface probably leads. Its routes, where they say otherwise, are better evidence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkRole {
    /// To other machines.
    Uplink,
    /// To this machine's own virtual machines or system containers. Many machines have the same address there.
    Guests,
    /// To pods, or to Docker's containers.
    Containers,
}

impl LinkRole {
    /// Classifies an interface by its name.
    #[must_use]
    pub fn of(name: &str) -> Self {
        let has_prefix = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
        let is_docker_id = |id: &str| id.len() == DOCKER_ID_LENGTH && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        if has_prefix(&CONTAINER_PREFIXES) || name.strip_prefix("br-").is_some_and(is_docker_id) {
            Self::Containers
        } else if has_prefix(&GUEST_PREFIXES) {
            Self::Guests
        } else {
            Self::Uplink
        }
    }
}

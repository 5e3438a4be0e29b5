//! The patterns that say which images a login is for, as in the kubelet: `registry.example.com`,
//! `*.example.com` or `registry.example.com/team` (pure).

/// Host names of Docker Hub, the default registry.
pub const DOCKER_HUB_HOSTS: [&str; 3] = ["docker.io", "index.docker.io", "registry-1.docker.io"];

/// Returns the length of the repository prefix that `pattern` matches, or `None` if it does not
/// match the image.
#[must_use]
pub fn match_len(pattern: &str, registry: &str, repository: &str) -> Option<usize> {
    let pattern = pattern.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
    let (host, path) = pattern.split_once('/').unwrap_or((pattern, ""));
    // `docker login` may record the URL of the registry's API, whose path is not a repository.
    let prefix = if matches!(path, "v1" | "v2") { "" } else { path };
    let same_host = if DOCKER_HUB_HOSTS.contains(&host) {
        DOCKER_HUB_HOSTS.contains(&registry)
    } else {
        host_matches(host, registry)
    };
    (same_host && repository.starts_with(prefix)).then_some(prefix.len())
}

/// Returns whether `host` matches `pattern`, which may contain one `*` in each label.
fn host_matches(pattern: &str, host: &str) -> bool {
    // A `*` never spans a dot, so `*.example.com` does not match `a.b.example.com`.
    if pattern.split('.').count() != host.split('.').count() {
        return false;
    }
    pattern.split('.').zip(host.split('.')).all(|(pattern, label)| label_matches(pattern, label))
}

fn label_matches(pattern: &str, label: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => label.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => pattern == label,
    }
}

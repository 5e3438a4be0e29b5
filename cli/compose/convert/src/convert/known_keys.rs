//! Detection of misspelt keys.

use crate::{diagnostic::Result, node::Node};

const TOP_LEVEL_KEYS: &str = "configs include models name networks secrets services version volumes";

/// The service keys of the Compose Specification and of the older formats 2 and 3.
pub(crate) const SERVICE_KEYS: &str = "annotations attach blkio_config build cap_add cap_drop cgroup cgroup_parent command \
    configs container_name cpu_count cpu_percent cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares cpus \
    cpuset credential_spec depends_on deploy develop device_cgroup_rules devices dns dns_opt dns_search domainname \
    entrypoint env_file environment expose extends external_links extra_hosts gpus group_add healthcheck hostname \
    image init ipc isolation label_file labels links logging mac_address mem_limit mem_reservation mem_swappiness \
    memswap_limit models network_mode networks oom_kill_disable oom_score_adj pid pids_limit platform ports \
    post_start pre_stop privileged profiles provider pull_policy pull_refresh_after read_only restart runtime scale \
    secrets security_opt shm_size stdin_open stop_grace_period stop_signal storage_opt sysctls tmpfs tty ulimits \
    use_api_socket user userns_mode uts volume_driver volumes volumes_from working_dir";

/// Rejects unknown keys at the top level and in services, as Compose does.
pub(super) fn check(root: &Node) -> Result<()> {
    check_map(root, TOP_LEVEL_KEYS)?;
    let services = root.entries_of("services")?;
    if services.is_empty() {
        return Err(root.report("the file defines no `services`"));
    }
    services.iter().try_for_each(|(_, service)| check_map(service, SERVICE_KEYS))
}

pub(super) fn check_map(map: &Node, known: &str) -> Result<()> {
    let known = known.split(' ');
    for (key, node) in map.entries()? {
        if !key.starts_with("x-") && !known.clone().any(|known| known == key) {
            let error = node.report(format!("unknown key `{key}`"));
            let closest = known.map(|known| (strsim::damerau_levenshtein(known, key), known)).min();
            return Err(match closest.filter(|(distance, _)| *distance <= 2) {
                Some((_, known)) => error.hint(format!("did you mean `{known}`?")),
                None => error.hint("check its indentation, or prefix an extension with `x-`"),
            });
        }
    }
    Ok(())
}

//! `quorate address`: show and set the floating addresses. Also the advice for a domain that leads to only one machine.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use futures_util::future::join_all;
use quorate_args::Address;
use quorate_client::{
    error::CliError,
    output::progress::Progress,
    session::{Filter, Session},
};
use quorate_objects::{
    kinds::{CONFIGMAPS, NODES},
    node_role,
    object::Object,
    settings::NAMESPACE,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Document,
    rpc::{
        Reference,
        write::{Patch, PatchType, WriteOperation},
    },
};
use quorate_routing::{
    address_conflict::UNUSED_CLUSTER_ADDRESS,
    network_settings::{NAME, NetworkSettings},
};
use serde_json::{Map, Value, json};
use tokio::{
    net::lookup_host,
    time::{sleep, timeout},
};

const FAILED: &str = "failed to set the floating addresses";

const UNUSED_HINT: &str = "use unused addresses of the nodes' LAN";

/// The time for the nodes to report that another machine has an address. They confirm that for 4 s.
const PROBE_SECONDS: u32 = 8;

const CLUSTER_ADDRESS: &str = "cluster-address";
const ADDRESS_POOL: &str = "address-pool";

/// The time for a lookup. Advice is not worth a wait.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of domains that are looked up at once.
const MAX_DOMAINS: usize = 20;

/// Valid new settings, as the entries of a merge patch.
pub struct AddressChange(Map<String, Value>);

impl AddressChange {
    /// Checks the settings that are given. The value `none` removes one.
    ///
    /// # Errors
    /// Fails if the nodes would not accept a value.
    pub fn new(address: Option<&str>, pool: Option<&str>) -> Result<Self, CliError> {
        if [address, pool].contains(&Some("")) {
            return Err(CliError::usage(FAILED, "a value is empty", "to remove a setting, give `none`"));
        }
        let given = [(CLUSTER_ADDRESS, address), (ADDRESS_POOL, pool)];
        let entry =
            |(key, text): (&str, Option<&str>)| Some((key.to_owned(), json!(Some(text?).filter(|it| *it != "none"))));
        let change = Self(given.into_iter().filter_map(entry).collect());
        let refused = |because: String| CliError::usage(FAILED, because, UNUSED_HINT);
        let config_map = Object::from_value(change.config_map()).map_err(|error| refused(error.to_string()))?;
        match NetworkSettings::parse(&config_map).1.first() {
            Some((key, error)) => Err(refused(format!("the `{key}` {error}"))),
            None => Ok(change),
        }
    }

    /// Stores the settings, and leaves all others as they are.
    ///
    /// # Errors
    /// Fails if the user may not write the cluster's settings, or if the address is in use. The earlier settings then stay.
    pub async fn apply(&self, session: &mut Session<'_>) -> Result<(), CliError> {
        if self.0.is_empty() {
            return Ok(());
        }
        let stored = match session.find_by_reference(reference(session)).await? {
            Some(stored) => stored,
            None => session.create(&Self(Map::new()).config_map()).await?,
        };
        self.check_address(session).await?;
        let warnings = self.write(session, false).await?;
        if self.0.get(CLUSTER_ADDRESS).is_some_and(Value::is_string)
            && let Err(error) = self.await_probes(session).await
        {
            let earlier = self.0.keys().map(|key| (key.clone(), json!(stored.text(&["data", key]))));
            Self(earlier.collect()).write(session, false).await?;
            return Err(error.into());
        }
        Ok(session.warn(&warnings)?)
    }

    /// Fails as soon as the nodes find the address in use. The nodes probe an address only once it is set.
    async fn await_probes(&self, session: &Session<'_>) -> Result<(), ApiError> {
        let _progress = Progress::spinner("Checking that no other machine has the address");
        for _ in 0..PROBE_SECONDS {
            sleep(Duration::from_secs(1)).await;
            self.check_address(session).await?;
        }
        Ok(())
    }

    /// Fails if the cluster knows that a new address is in use.
    async fn check_address(&self, session: &Session<'_>) -> Result<(), ApiError> {
        let warnings = self.write(session, true).await?;
        let conflict = warnings.iter().find_map(|warning| warning.strip_prefix(UNUSED_CLUSTER_ADDRESS));
        let Some(conflict) = conflict.filter(|_| self.0.contains_key(CLUSTER_ADDRESS)) else { return Ok(()) };
        Err(ApiError::new(Reason::Conflict, FAILED, conflict).hint(UNUSED_HINT))
    }

    /// Returns the server's warnings.
    async fn write(&self, session: &Session<'_>, is_trial: bool) -> Result<Vec<String>, ApiError> {
        let mut body = json!({"data": self.0});
        if is_trial {
            // A write that changes nothing gets no warnings.
            body["metadata"] = json!({"annotations": {"trial": session.client.request_id().to_string()}});
        }
        let patch = Patch::new(PatchType::Merge, Document(body.to_string().into()));
        Ok(session.write(WriteOperation::Patch(reference(session), patch), is_trial).await?.warnings)
    }

    fn config_map(&self) -> Value {
        let mut data = self.0.clone();
        data.retain(|_, value| !value.is_null());
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME, "namespace": NAMESPACE}, "data": data})
    }
}

fn reference(session: &Session<'_>) -> Reference {
    Reference { namespace: Some(NAMESPACE.to_owned()), ..session.reference(&CONFIGMAPS, NAME) }
}

pub(crate) async fn run(session: &mut Session<'_>, Address { address, pool }: &Address) -> Result<(), CliError> {
    AddressChange::new(address.as_deref(), pool.as_deref())?.apply(session).await?;
    let stored = session.find_by_reference(reference(session)).await?;
    let setting = |key: &str| stored.as_ref().and_then(|it| it.text(&["data", key])).filter(|text| !text.is_empty());
    let no_address = "none, so clients use the address of one machine; set it with `quorate address ADDRESS`";
    writeln!(session.console.out, "Address:  {}", setting(CLUSTER_ADDRESS).unwrap_or(no_address))?;
    writeln!(session.console.out, "Pool:     {}", setting(ADDRESS_POOL).unwrap_or("none"))?;
    if pool.is_some() && setting(ADDRESS_POOL).is_some() {
        let note =
            "published ports move from the nodes and the address to the pool; `quorate get services -A` shows where";
        writeln!(session.console.err, "note: {note}")?;
    }
    Ok(())
}

/// Returns a line for each domain of some Ingresses that, as this machine resolves it, leads to one node of several.
///
/// # Errors
/// Fails if no node answers.
pub async fn advise_on_domains(session: &Session<'_>, ingresses: &[Object]) -> Result<Vec<String>, ApiError> {
    let hosts = ingresses.iter().flat_map(|it| it.items(&["spec", "rules"])).filter_map(|rule| rule["host"].as_str());
    let domains: BTreeSet<&str> = hosts.filter(|host| !host.starts_with('*')).collect();
    if domains.is_empty() {
        return Ok(Vec::new());
    }
    let entries = ingresses.iter().flat_map(|ingress| ingress.items(&["status", "loadBalancer", "ingress"]));
    let published: BTreeSet<IpAddr> = entries.filter_map(|entry| entry["ip"].as_str()?.parse().ok()).collect();
    let machines: Vec<Vec<IpAddr>> = match session.list(&NODES, &Filter { stale: true, ..Filter::default() }).await {
        Ok(nodes) => {
            let serving = nodes.iter().filter(|node| node_role::serves_ingress(node));
            serving.map(|node| node.as_node().addresses().collect()).collect()
        }
        // Without a floating address, an Ingress has one address of each node.
        Err(error) if error.reason == Reason::Forbidden => published.iter().map(|address| vec![*address]).collect(),
        Err(error) => return Err(error),
    };
    let floating = published.iter().copied().find(|address| !machines.iter().any(|machine| machine.contains(address)));
    let lookups = domains.into_iter().take(MAX_DOMAINS).filter(|_| machines.len() > 1).map(async |domain| {
        // A domain without a record depends on no machine.
        let resolved = timeout(LOOKUP_TIMEOUT, lookup_host((domain, 0))).await.ok()?.ok()?;
        advice(domain, &resolved.map(|address| address.ip()).collect::<Vec<_>>(), &machines, floating)
    });
    Ok(join_all(lookups).await.into_iter().flatten().collect())
}

fn advice(domain: &str, resolved: &[IpAddr], machines: &[Vec<IpAddr>], floating: Option<IpAddr>) -> Option<String> {
    let first = resolved.first()?;
    machines.iter().find(|machine| resolved.iter().all(|address| machine.contains(address)))?;
    let remedy = match floating {
        Some(address) => format!("point it to the cluster's address {address}, which has published ports only for a project with a standby"),
        None => "on a LAN, run `quorate address ADDRESS` and point it there; at a hosting provider, put its load balancer in \
            front of all nodes, or add a DNS record for each"
            .to_owned(),
    };
    Some(format!("{domain} resolves only to the machine {first}, and is down whenever that is: {remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_domain_of_one_machine_gets_advice() {
        let ip = |last: u8| IpAddr::from([10, 0, 0, last]);
        let machines = [vec![ip(1), ip(11)], vec![ip(2)]];
        let advise = |resolved: &[IpAddr], floating| advice("shop.test", resolved, &machines, floating);
        assert!(advise(&[ip(1), ip(11)], None).unwrap().contains("`quorate address ADDRESS`"));
        assert!(advise(&[ip(2)], Some(ip(9))).unwrap().contains("the cluster's address 10.0.0.9"));
        for resolved in [&[ip(1), ip(2)][..], &[ip(9)], &[]] {
            assert_eq!(advise(resolved, Some(ip(9))), None);
        }
    }

    #[test]
    fn a_change_has_only_valid_settings_that_were_given() {
        let change = AddressChange::new(Some("none"), None).unwrap();
        assert_eq!(json!(change.0), json!({"cluster-address": null}));
        assert!(AddressChange::new(Some("10.0.0.9"), Some("10.0.0.20-10.0.0.29")).is_ok());
        for (address, pool) in
            [(Some("shop.test"), None), (Some("127.0.0.1"), None), (Some(""), None), (None, Some("10.0.0.9-"))]
        {
            assert!(AddressChange::new(address, pool).is_err());
        }
    }
}

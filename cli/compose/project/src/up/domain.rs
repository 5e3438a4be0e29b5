//! The check that a service's domain works, from this machine.

use std::{sync::Arc, time::Duration};

use quorate_client::{error::CliError, output::progress::Progress, session::Session};
use quorate_commands::{
    address,
    compose_state::inventory::{self, POLL_INTERVAL, service_of},
};
use quorate_compose::Service;
use quorate_mesh::connect_outbound;
use quorate_objects::{
    kinds::{INGRESSES, SECRETS},
    object::Object,
    secret::secret_value,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, lookup_host},
    time::{Instant, sleep, timeout},
};

/// The time that all domains of a project get for their certificates. Let's Encrypt usually takes under ten seconds.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout for a lookup or a request.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

const HTTPS_PORT: u16 = 443;

/// What keeps a domain from working.
enum DomainFault {
    /// A fault that waiting does not mend.
    Permanent(String),
    Transient(String),
}

/// Prints the address of each domain that has answered a request, and warns of the others.
pub(super) async fn check_all(session: &mut Session<'_>, project: &str, services: &[&Service]) -> Result<(), CliError> {
    let deadline = Instant::now() + CERTIFICATE_TIMEOUT;
    for service in services {
        // A wildcard has no address.
        for domain in service.domains.iter().filter(|domain| !domain.starts_with('*')) {
            let progress = Progress::spinner(&format!("Waiting for https://{domain}"));
            let result = loop {
                match Box::pin(check(session, project, &service.name, domain)).await? {
                    Err(DomainFault::Transient(_)) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                    result => break result,
                }
            };
            drop(progress);
            match result {
                Ok(()) => writeln!(session.console.out, "{}: https://{domain}/", service.name)?,
                Err(DomainFault::Permanent(cause) | DomainFault::Transient(cause)) => {
                    session.warn(&[format!("{domain} does not reach service {} yet: {cause}", service.name)])?;
                }
            }
        }
    }
    Ok(())
}

/// Notes each domain that leads to only one machine.
pub(super) async fn advise(session: &mut Session<'_>, project: &str, services: &[&Service]) -> Result<(), CliError> {
    if services.iter().any(|service| !service.domains.is_empty()) {
        let ingresses = inventory::list(session, project, &[&INGRESSES]).await?;
        for advice in Box::pin(address::advise_on_domains(session, &ingresses)).await? {
            writeln!(session.console.err, "note: {advice}")?;
        }
    }
    Ok(())
}

async fn check(
    session: &Session<'_>,
    project: &str,
    service: &str,
    domain: &str,
) -> Result<Result<(), DomainFault>, CliError> {
    let ingresses = inventory::list(session, project, &[&INGRESSES]).await?;
    let has_domain = |ingress: &&Object| ingress.items(&["spec", "tls"]).iter().any(|it| it["hosts"][0] == domain);
    let Some(ingress) = ingresses.iter().filter(|it| service_of(it) == Some(service)).find(has_domain) else {
        return Ok(Err(DomainFault::Permanent("its Ingress was deleted".to_owned())));
    };
    let addresses = ingress.items(&["status", "loadBalancer", "ingress"]).iter().filter_map(|it| it["ip"].as_str());
    let addresses = addresses.collect::<Vec<_>>().join(" or ");
    let nodes = if addresses.is_empty() { "a node" } else { addresses.as_str() };
    if !matches!(timeout(ATTEMPT_TIMEOUT, lookup_host((domain, HTTPS_PORT))).await, Ok(Ok(_))) {
        return Ok(Err(DomainFault::Permanent(format!("it has no DNS record; add one that leads to {nodes}"))));
    }
    let name = ingress.items(&["spec", "tls"])[0]["secretName"].as_str().unwrap_or_default();
    let Some(secret) = session.find(&SECRETS, name).await? else {
        let cause = format!(
            "it has no certificate so far, and the cluster keeps trying; {}",
            inventory::explain(session, ingress)
        );
        return Ok(Err(DomainFault::Transient(cause)));
    };
    // Without a CA of its own, the certificate must pass with this machine's roots, as in a browser.
    let authority = secret_value(&secret, "ca.crt").unwrap_or_default();
    let cause = match timeout(ATTEMPT_TIMEOUT, Box::pin(request(session, domain, &authority))).await {
        Ok(Ok(status)) if status < 500 => return Ok(Ok(())),
        Ok(Ok(status)) => format!("it answers with status {status}; check `x-quorate.port` and the service's logs"),
        Ok(Err(error)) => format!("{error}; check that its DNS record and port {HTTPS_PORT} lead to {nodes}"),
        Err(_) => format!("the request timed out; check that its DNS record and port {HTTPS_PORT} lead to {nodes}"),
    };
    Ok(Err(DomainFault::Transient(cause)))
}

/// Requests a domain's front page, and returns the status.
async fn request(session: &Session<'_>, domain: &str, authority: &[u8]) -> std::io::Result<u16> {
    let stream = TcpStream::connect((domain, HTTPS_PORT)).await?;
    let mut stream =
        connect_outbound(stream, domain.to_owned(), Some(authority), None, Arc::clone(&session.clock)).await?;
    stream.write_all(format!("GET / HTTP/1.1\r\nHost: {domain}\r\nConnection: close\r\n\r\n").as_bytes()).await?;
    stream.flush().await?;
    let mut start = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut start).await?;
    let status = String::from_utf8_lossy(&start).split_once(' ').and_then(|(_, status)| status.parse().ok());
    status.ok_or_else(|| std::io::Error::other("the response is not HTTP"))
}

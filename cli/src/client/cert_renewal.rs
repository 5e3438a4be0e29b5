//! Certificates of users: any node signs them, for a key that is made here and stays here.
//!
//! One that is in use is renewed long before it ends, by whatever command comes next; afterwards no node listens to it, but root on one may
//! have another made.
//!
//! Invariant: a renewed certificate takes the place of the one that it was renewed from, and of no other.

use std::path::Path;

use quorate_mesh::{IdentityError, PrivateKey, UserIdentity};
use quorate_proto::{
    clock::Timestamp,
    error::{Reason, Refusal, chain},
    rpc::{Answer, Request},
};

use crate::{
    client::{Client, endpoints::Chosen, unexpected},
    config::{Config, ConfigError},
};

/// A certificate with fewer seconds left than this is renewed: half of its year.
const LEFT: i64 = 182 * 24 * 3600;

/// Renews the certificate of the context that a command uses, if it is time.
///
/// # Errors
/// If the contexts cannot be written. That nobody signs is none: nodes of earlier versions do not know how, and there is half a year to try.
pub(crate) async fn renew(
    client: &Client,
    contexts: &Path,
    chosen: &Chosen<'_>,
    wall: Timestamp,
) -> Result<(), ConfigError> {
    let Some((name, context)) = chosen.name.zip(chosen.context) else { return Ok(()) };
    let Ok(old) = UserIdentity::from_pem(&context.identity) else { return Ok(()) };
    if old.credentials.not_after.as_second().saturating_sub(wall.as_second()) > LEFT {
        return Ok(());
    }
    let Ok(renewed) = certify(client, old.credentials.key, wall).await else { return Ok(()) };
    Config::update(contexts, |config| {
        if let Some(known) = config.contexts.get_mut(name).filter(|known| known.identity == context.identity) {
            known.identity = renewed.to_pem().to_string();
        }
    })
}

/// Has a certificate made for a new key. It names whoever asks.
///
/// # Errors
/// If nobody signs it.
pub(crate) async fn anew(client: &Client, wall: Timestamp) -> Result<UserIdentity, Refusal> {
    certify(client, PrivateKey::generate().map_err(|error| refusal(&error))?, wall).await
}

async fn certify(client: &Client, key: PrivateKey, wall: Timestamp) -> Result<UserIdentity, Refusal> {
    let signing_request = key.signing_request().map_err(|error| refusal(&error))?;
    let request = Request::Certify { signing_request };
    match client.ask(request.clone()).await? {
        Answer::Certified { leaf, authority } => {
            UserIdentity::assemble(key, leaf, vec![authority], wall).map_err(|error| refusal(&error))
        }
        answer => Err(unexpected(&request, &answer)),
    }
}

fn refusal(error: &IdentityError) -> Refusal {
    Refusal::new(Reason::Internal, "no certificate was made", chain(error))
        .hint("compare the clocks of this machine and the node's with `date -u`")
}

#[cfg(test)]
pub(crate) mod tests {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering},
        },
        time::Duration,
    };

    use async_trait::async_trait;
    use futures_util::{StreamExt as _, stream};
    use quorate_mesh::ClusterAuthority;
    use quorate_node::clock::SystemRandom;
    use quorate_proto::ids::ClusterId;

    use super::*;
    use crate::{
        client::{Answers, Speech, Transport},
        config::Context,
    };

    /// A node that does nothing but sign; one of an earlier version does not know how.
    pub(crate) struct Signer {
        authority: ClusterAuthority,
        knows_how: bool,
        signed: AtomicUsize,
    }

    /// Some day in 2027, and so many days later.
    pub(crate) fn day(day: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + day * 86_400).unwrap()
    }

    impl Signer {
        pub(crate) fn new(knows_how: bool) -> Arc<Self> {
            let authority = ClusterAuthority::generate(ClusterId(7), day(0), &SystemRandom).unwrap();
            Arc::new(Self { authority, knows_how, signed: AtomicUsize::new(0) })
        }

        pub(crate) fn client(self: &Arc<Self>) -> Client {
            let transport = Arc::clone(self) as Arc<dyn Transport>;
            Client::new(transport, Arc::new(SystemRandom), Duration::from_secs(5))
        }

        /// A context whose certificate was made on the first day.
        pub(crate) fn context(&self) -> Context {
            let user = UserIdentity::issue(&self.authority, "ada", day(0), &SystemRandom).unwrap();
            Context {
                endpoints: vec!["n1:7443".to_owned()],
                cluster: user.cluster.to_string(),
                identity: user.to_pem().to_string(),
                namespace: Some("shop".to_owned()),
            }
        }
    }

    #[async_trait]
    impl Transport for Signer {
        async fn ask(&self, request: &Request) -> Result<Answers, Refusal> {
            let answer = match request {
                Request::Certify { signing_request } if self.knows_how => {
                    // Every certificate is made a day after the one before.
                    let signed = self.signed.fetch_add(1, Ordering::SeqCst);
                    let wall = day(200 + i64::try_from(signed).unwrap());
                    let leaf = self.authority.issue_user(signing_request, "ada", wall, &SystemRandom).unwrap();
                    Answer::Certified { leaf, authority: self.authority.certificate().clone() }
                }
                Request::Endpoints => Answer::Endpoints(vec!["n2:7443".to_owned()]),
                _ => Answer::Refused(Refusal::new(Reason::BadRequest, "the request was not understood", "malformed")),
            };
            Ok(stream::iter([Ok(answer)]).boxed())
        }

        async fn connect(&self, _request: &Request) -> Result<(Speech, Answers), Refusal> {
            Err(Refusal::new(Reason::BadRequest, "nobody was connected with", "there is no pod"))
        }

        fn learn(&self, _endpoints: &[String]) -> Option<String> {
            None
        }
    }

    /// What a context holds after a command was given on some day, beside another that had read the same.
    async fn used(signer: &Arc<Signer>, on: i64) -> (UserIdentity, UserIdentity) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.toml");
        let context = signer.context();
        Config { current: None, contexts: [("dev".to_owned(), context.clone())].into() }.write(&path).unwrap();
        let chosen = Chosen { context: Some(&context), name: Some("dev"), endpoints: Vec::new() };
        for client in [signer.client(), signer.client()] {
            renew(&client, &path, &chosen, day(on)).await.unwrap();
        }
        let mut written = Config::read(&path).unwrap();
        let after = written.contexts.remove("dev").unwrap();
        assert_eq!(
            Context { identity: context.identity.clone(), ..after.clone() },
            context,
            "nothing else has changed"
        );
        [context, after].map(|context| UserIdentity::from_pem(&context.identity).unwrap()).into()
    }

    #[tokio::test]
    async fn a_certificate_in_use_is_renewed_in_the_second_half_of_its_year_for_the_same_key() {
        let signer = Signer::new(true);
        let (before, after) = used(&signer, 180).await;
        assert_eq!((before, signer.signed.load(Ordering::SeqCst)), (after, 0), "there is time");

        let (before, after) = used(&signer, 200).await;
        assert_eq!(after.credentials.key, before.credentials.key);
        // Of two commands at once, the first one's stays.
        assert_eq!((after.credentials.not_after, signer.signed.load(Ordering::SeqCst)), (day(565), 2));
    }

    #[tokio::test]
    async fn a_node_that_does_not_know_how_to_renew_does_no_harm() {
        let (before, after) = used(&Signer::new(false), 200).await;
        assert_eq!(before, after);
    }
}

//! Test fixtures: keys that sign ID tokens, and a provider with scripted responses.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    process::Command,
    sync::{Arc, LazyLock},
};

use async_trait::async_trait;
use bytes::Bytes;
use data_encoding::BASE64URL_NOPAD;
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, Response, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use ring::{
    rand::SystemRandom,
    signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaEncoding, RsaKeyPair, RsaPublicKeyComponents},
};
use serde_json::{Value, json};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use super::{
    Dialer, Provider,
    keys::{SigningKey, parse_key_set},
};
use crate::{
    backend::{Connection, Destination},
    testing::wall,
};

pub(crate) const ISSUER: &str = "https://id.test";

/// ring cannot generate RSA keys.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
static RSA_KEY: LazyLock<RsaKeyPair> = LazyLock::new(|| {
    let generated = Command::new("openssl").args(["genpkey", "-algorithm", "RSA"]).output();
    let generated = generated.expect("the Debian package openssl is needed");
    RsaKeyPair::from_pkcs8(pem::parse(generated.stdout).unwrap().contents()).unwrap()
});

/// Returns the claims of a valid token of `ada@example.org`, with the merge patch `changes`.
pub(crate) fn claims(changes: &Value) -> Value {
    let now = wall().as_second();
    let mut claims =
        json!({"iss": ISSUER, "aud": "quorate", "sub": "7", "email": "ada@example.org", "iat": now, "exp": now + 600});
    json_patch::merge(&mut claims, changes);
    claims
}

/// Encodes the header or the claims of a token.
pub(crate) fn encode(part: &Value) -> String {
    BASE64URL_NOPAD.encode(part.to_string().as_bytes())
}

enum PrivateKey {
    Rsa(&'static dyn RsaEncoding),
    Ecdsa(Box<EcdsaKeyPair>),
    Ed25519(Box<Ed25519KeyPair>),
}

/// A provider's key for one algorithm.
pub(crate) struct TestSigner {
    algorithm: &'static str,
    key: PrivateKey,
    /// The public key as the provider publishes it.
    pub(crate) jwk: Value,
}

impl TestSigner {
    pub(crate) fn generate(algorithm: &'static str) -> Self {
        let random = SystemRandom::new();
        let base64 = |bytes: &[u8]| BASE64URL_NOPAD.encode(bytes);
        let rsa = |padding: &'static dyn RsaEncoding| {
            let public = RsaPublicKeyComponents::<Vec<u8>>::from(RSA_KEY.public());
            (PrivateKey::Rsa(padding), json!({"kty": "RSA", "n": base64(&public.n), "e": base64(&public.e)}))
        };
        let ecdsa = |curve: &str, scheme: &'static signature::EcdsaSigningAlgorithm| {
            let der = EcdsaKeyPair::generate_pkcs8(scheme, &random).unwrap();
            let key = EcdsaKeyPair::from_pkcs8(scheme, der.as_ref(), &random).unwrap();
            let coordinates = key.public_key().as_ref()[1..].to_vec();
            let (x, y) = coordinates.split_at(coordinates.len() / 2);
            (PrivateKey::Ecdsa(Box::new(key)), json!({"kty": "EC", "crv": curve, "x": base64(x), "y": base64(y)}))
        };
        let (key, mut jwk) = match algorithm {
            "RS256" => rsa(&signature::RSA_PKCS1_SHA256),
            "RS384" => rsa(&signature::RSA_PKCS1_SHA384),
            "RS512" => rsa(&signature::RSA_PKCS1_SHA512),
            "PS256" => rsa(&signature::RSA_PSS_SHA256),
            "PS384" => rsa(&signature::RSA_PSS_SHA384),
            "PS512" => rsa(&signature::RSA_PSS_SHA512),
            "ES256" => ecdsa("P-256", &signature::ECDSA_P256_SHA256_FIXED_SIGNING),
            "ES384" => ecdsa("P-384", &signature::ECDSA_P384_SHA384_FIXED_SIGNING),
            _ => {
                let key = Ed25519KeyPair::from_pkcs8(Ed25519KeyPair::generate_pkcs8(&random).unwrap().as_ref());
                let key = key.unwrap();
                let jwk = json!({"kty": "OKP", "crv": "Ed25519", "x": base64(key.public_key().as_ref())});
                (PrivateKey::Ed25519(Box::new(key)), jwk)
            }
        };
        jwk["kid"] = json!("k1");
        Self { algorithm, key, jwk }
    }

    pub(crate) fn keys(&self) -> Vec<SigningKey> {
        parse_key_set(json!({"keys": [self.jwk]}).to_string().as_bytes()).unwrap()
    }

    pub(crate) fn sign(&self, claims: &Value) -> String {
        self.sign_with_header(&json!({"alg": self.algorithm, "kid": "k1", "typ": "JWT"}), claims)
    }

    pub(crate) fn sign_with_header(&self, header: &Value, claims: &Value) -> String {
        let (message, random) = (format!("{}.{}", encode(header), encode(claims)), SystemRandom::new());
        let signature = match &self.key {
            PrivateKey::Rsa(padding) => {
                let mut signature = vec![0; RSA_KEY.public().modulus_len()];
                RSA_KEY.sign(*padding, &random, message.as_bytes(), &mut signature).unwrap();
                signature
            }
            PrivateKey::Ecdsa(key) => key.sign(&random, message.as_bytes()).unwrap().as_ref().to_vec(),
            PrivateKey::Ed25519(key) => key.sign(message.as_bytes()).as_ref().to_vec(),
        };
        format!("{message}.{}", BASE64URL_NOPAD.encode(&signature))
    }
}

/// A request that a [`ScriptedProvider`] has received.
#[derive(Debug, Clone)]
pub(crate) struct Received {
    pub(crate) at: Instant,
    /// The `Host` header and the path.
    pub(crate) target: String,
    pub(crate) body: String,
}

/// A provider that sends the given status codes and bodies in order, and then never responds.
pub(crate) struct ScriptedProvider {
    responses: Mutex<VecDeque<(u16, String)>>,
    received: Arc<Mutex<Vec<Received>>>,
}

impl ScriptedProvider {
    pub(crate) fn new(responses: impl IntoIterator<Item = (u16, Value)>) -> Self {
        let responses = responses.into_iter().map(|(status, body)| (status, body.to_string())).collect();
        Self { responses: Mutex::new(responses), received: Arc::default() }
    }

    pub(crate) fn client(&self) -> Provider<'_> {
        Provider { dialer: self, ca: "", client_id: "quorate", client_secret: None }
    }

    pub(crate) fn received(&self) -> Vec<Received> {
        self.received.lock().clone()
    }
}

#[async_trait]
impl Dialer for ScriptedProvider {
    async fn dial(&self, _destination: &Destination) -> io::Result<Pin<Box<dyn Connection>>> {
        let next = self.responses.lock().pop_front();
        let Some((status, text)) = next else { return std::future::pending().await };
        let received = Arc::clone(&self.received);
        let service = service_fn(move |request: Request<Incoming>| {
            let (received, text) = (Arc::clone(&received), text.clone());
            async move {
                let target = format!("{}{}", request.headers()["host"].to_str().unwrap(), request.uri());
                let body = request.into_body().collect().await.unwrap().to_bytes();
                let body = String::from_utf8(body.to_vec()).unwrap();
                received.lock().push(Received { at: Instant::now(), target, body });
                Response::builder().status(status).body(Full::new(Bytes::from(text)))
            }
        });
        let (near, far) = tokio::io::duplex(4096);
        TaskTracker::new().spawn(http1::Builder::new().serve_connection(TokioIo::new(far), service));
        Ok(Box::pin(near))
    }
}

//! The cluster's certificate authority (CA), which issues node, user and serving certificates.
//!
//! The CA is self-signed, uses ECDSA P-256 and is valid for ten years. It takes
//! only the public key from a signing request and sets the names, usages, CA flag and lifetime
//! itself. Its key must be sealed with [`crate::ClusterKey`] wherever it is stored.
//!
//! Invariant: a user certificate is valid only for client authentication, so it cannot be used as a
//! node certificate.

use bytes::Bytes;
use data_encoding::HEXLOWER;
use quorate_proto::{
    clock::Timestamp,
    ids::{ClusterId, NodeId},
    random::Random,
    rpc::cluster::NodeRole,
};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKey, PublicKeyData,
    SanType, SerialNumber,
};
use ring::{
    rand::SystemRandom,
    signature::{
        ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _, UnparsedPublicKey,
    },
};
use rustls_pki_types::{CertificateDer, CertificateSigningRequestDer, DnsName, PrivatePkcs8KeyDer};
use time::{Duration, OffsetDateTime};

use crate::pki::{
    certificate::{
        ANY_NODE, RegisteredAt, Subject, authority_uri, is_user_name, pin, read_authority, read_common_name, role_name,
        server_name, uri,
    },
    identity::{Credentials, IdentityError, PrivateKey},
};

/// Lifetime of a front proxy certificate, which serves one connection. It allows for clock skew.
const FRONT_PROXY_LIFETIME: Duration = Duration::hours(1);

/// Lifetime of the CA certificate.
pub const AUTHORITY_LIFETIME: Duration = Duration::days(3650);
/// Lifetime of a node certificate. It should be renewed at half its lifetime.
const NODE_LIFETIME: Duration = Duration::days(30);
/// Lifetime of a user certificate.
const USER_LIFETIME: Duration = Duration::days(365);
/// The backdating of `notBefore` in a certificate with a requested lifetime, as in Kubernetes.
const BACKDATING: Duration = Duration::minutes(5);
/// The `notBefore` of all other certificates. A machine without a clock battery boots in the past, and
/// the issuer's clock may be ahead. Rejecting a certificate for that would disconnect members
/// without stopping any attacker.
const NOT_BEFORE: OffsetDateTime = OffsetDateTime::UNIX_EPOCH;
/// Maximum number of rotations across which a client with an old CA can still verify a node.
pub const MAX_BRIDGES: u8 = 4;
/// Maximum size of a signing request in bytes.
const MAX_REQUEST: usize = 4096;

/// The certificate authority of a cluster, with its key.
#[derive(Debug)]
pub struct ClusterAuthority {
    cluster: ClusterId,
    certificate: Bytes,
    key: PrivateKey,
}

impl ClusterAuthority {
    /// Generates the CA of a new cluster. The key comes from ring's generator and the serial number
    /// from `random`.
    ///
    /// # Errors
    /// Fails if `wall` is out of range for a certificate.
    pub fn generate(cluster: ClusterId, wall: Timestamp, random: &dyn Random) -> Result<Self, IdentityError> {
        let params = authority_params(cluster, format!("quorate {cluster}"), wall, random)?;
        Self::self_signed(cluster, &params)
    }

    /// Generates the CA that replaces this one. Also returns the bridge: the new CA's certificate as
    /// signed by this one, with which those who trust only this CA verify the new one's certificates.
    ///
    /// # Errors
    /// Fails if `wall` is out of range for a certificate.
    pub fn successor(&self, wall: Timestamp, random: &dyn Random) -> Result<(Self, Bytes), IdentityError> {
        let name = format!("quorate {} {:016x}", self.cluster, random.number());
        let mut params = authority_params(self.cluster, name, wall, random)?;
        let next = Self::self_signed(self.cluster, &params)?;
        params.use_authority_key_identifier_extension = true;
        let bridge = Bytes::copy_from_slice(params.signed_by(next.issuer()?.key(), &self.issuer()?)?.der());
        Ok((next, bridge))
    }

    /// Returns a new certificate of this CA in DER. It has the same key and name, so either certificate
    /// verifies what the CA has issued or will issue.
    ///
    /// # Errors
    /// Fails if `wall` is out of range for a certificate.
    pub fn renewed_certificate(&self, wall: Timestamp, random: &dyn Random) -> Result<Bytes, IdentityError> {
        let params = authority_params(self.cluster, read_common_name(&self.certificate)?, wall, random)?;
        Ok(Bytes::copy_from_slice(params.self_signed(self.issuer()?.key())?.der()))
    }

    fn self_signed(cluster: ClusterId, params: &CertificateParams) -> Result<Self, IdentityError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = Bytes::copy_from_slice(params.self_signed(&key)?.der());
        Ok(Self { cluster, certificate, key: PrivateKey::new(key.serialize_der()) })
    }

    /// Loads a CA from the DER certificate and PKCS #8 key returned by [`Self::certificate`] and
    /// [`Self::key`].
    ///
    /// # Errors
    /// Fails if the certificate is not a cluster CA or the key does not match it.
    pub fn from_parts(certificate: Bytes, key: PrivateKey) -> Result<Self, IdentityError> {
        let authority = Self { cluster: read_authority(&certificate)?, certificate, key };
        let public = authority.issuer()?.key().subject_public_key_info();
        if ring::digest::digest(&ring::digest::SHA256, &public).as_ref() == authority.pin()? {
            Ok(authority)
        } else {
            Err(IdentityError::KeyMismatch)
        }
    }

    /// Returns the CA's cluster.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Its certificate, in DER.
    #[must_use]
    pub const fn certificate(&self) -> &Bytes {
        &self.certificate
    }

    /// Returns the CA's key, which must be sealed before it is stored.
    #[must_use]
    pub const fn key(&self) -> &PrivateKey {
        &self.key
    }

    /// Returns the SHA-256 of the CA's public key (SPKI), for join tokens.
    ///
    /// # Errors
    /// Does not fail for a CA that was generated or loaded successfully.
    pub fn pin(&self) -> Result<[u8; 32], IdentityError> {
        pin(&self.certificate)
    }

    /// Signs a node's certificate (30 days) for the public key of a signing request (PKCS #10, DER). Returns the leaf, in DER.
    ///
    /// # Errors
    /// If the request is malformed, not signed by its own key, or its key is not ECDSA P-256.
    pub fn issue_node(
        &self,
        request: &[u8],
        (node, role): (NodeId, NodeRole),
        wall: Timestamp,
        random: &dyn Random,
    ) -> Result<Bytes, IdentityError> {
        self.sign_node(request, (node, role), None, wall, random)
    }

    /// Like [`Self::issue_node`], for a node that the cluster's state lists at `registered_at`.
    ///
    /// # Errors
    /// As [`Self::issue_node`].
    pub fn issue_registered_node(
        &self,
        request: &[u8],
        (node, role): (NodeId, NodeRole),
        registered_at: RegisteredAt,
        wall: Timestamp,
        random: &dyn Random,
    ) -> Result<Bytes, IdentityError> {
        self.sign_node(request, (node, role), Some(registered_at), wall, random)
    }

    fn sign_node(
        &self,
        request: &[u8],
        (node, role): (NodeId, NodeRole),
        registered_at: Option<RegisteredAt>,
        wall: Timestamp,
        random: &dyn Random,
    ) -> Result<Bytes, IdentityError> {
        let mut names = vec![
            uri_name(uri(self.cluster, &Subject::Node(node)))?,
            dns_name(server_name(self.cluster, node))?,
            dns_name(role_name(role).to_owned())?,
        ];
        if let Some(registered_at) = registered_at {
            names.push(dns_name(registered_at.to_dns_name())?);
        }
        let usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(request, &format!("quorate node {node}"), names, usages, wall, random)
    }

    /// Signs an administrator's certificate (a year, client only) for the public key of a signing request. Returns the leaf, in DER.
    ///
    /// # Errors
    /// As [`Self::issue_node`], and if the name is longer than 64 bytes or has other characters than letters, digits and `-._@`.
    pub fn issue_user(
        &self,
        request: &[u8],
        name: &str,
        wall: Timestamp,
        random: &dyn Random,
    ) -> Result<Bytes, IdentityError> {
        if !is_user_name(name) {
            return Err(IdentityError::UserName(name.chars().take(64).collect()));
        }
        let params =
            params(vec![uri_name(uri(self.cluster, &Subject::User(name.to_owned())))?], wall, USER_LIFETIME, random)?;
        self.sign_client(&p256_key(request)?, name, params)
    }

    /// Signs a registered user's certificate, like [`Self::issue_user`], for a key of any algorithm
    /// that TLS clients use. `id` is the credential ID, and `lifetime` can shorten the validity.
    ///
    /// # Errors
    /// As [`Self::issue_user`].
    pub fn issue_registered_user(
        &self,
        request: &[u8],
        (name, id): (&str, &str),
        lifetime: Option<std::time::Duration>,
        wall: Timestamp,
        random: &dyn Random,
    ) -> Result<Bytes, IdentityError> {
        if let Some(invalid) = [name, id].into_iter().find(|part| !is_user_name(part)) {
            return Err(IdentityError::UserName(invalid.chars().take(64).collect()));
        }
        let subject = Subject::Registered { name: name.to_owned(), id: id.to_owned() };
        let requested: Option<Duration> = lifetime.and_then(|lifetime| lifetime.try_into().ok());
        let lifetime = requested.unwrap_or(USER_LIFETIME).min(USER_LIFETIME);
        let mut params = params(vec![uri_name(uri(self.cluster, &subject))?], wall, lifetime, random)?;
        // Programs that request a lifetime renew after a fraction of the validity period. Nodes check only its end.
        if requested.is_some() {
            params.not_before = params.not_after - lifetime - BACKDATING;
        }
        self.sign_client(&requested_key(request)?, name, params)
    }

    /// Generates a key and an HTTPS serving certificate (30 days) for DNS names and IP addresses.
    /// The certificate has no URI name, so it identifies neither a node nor a user.
    ///
    /// # Errors
    /// Fails if a name is invalid.
    pub fn issue_serving(
        &self,
        names: &[String],
        wall: Timestamp,
        random: &dyn Random,
    ) -> Result<Credentials, IdentityError> {
        let names = names.iter().map(String::as_str).chain([ANY_NODE]).map(serving_name).collect::<Result<_, _>>()?;
        let (key, usages) = (PrivateKey::generate()?, vec![ExtendedKeyUsagePurpose::ServerAuth]);
        let leaf = self.issue(&key.signing_request()?, "quorate server", names, usages, wall, random)?;
        let not_after = wall.checked_add(NODE_LIFETIME.unsigned_abs()).map_err(|_| IdentityError::Time)?;
        Ok(Credentials { key, leaf, authorities: vec![self.certificate.clone()], not_after })
    }

    /// Generates a key and a client certificate (an hour) for connections to aggregated API servers,
    /// which check its common name. That name must not be a valid user name.
    ///
    /// # Errors
    /// Fails if no key can be generated.
    pub fn issue_front_proxy(
        &self,
        common_name: &str,
        wall: Timestamp,
        random: &dyn Random,
    ) -> Result<Credentials, IdentityError> {
        let (key, params) = (PrivateKey::generate()?, params(Vec::new(), wall, FRONT_PROXY_LIFETIME, random)?);
        let leaf = self.sign_client(&p256_key(&key.signing_request()?)?, common_name, params)?;
        let not_after = wall.checked_add(FRONT_PROXY_LIFETIME.unsigned_abs()).map_err(|_| IdentityError::Time)?;
        Ok(Credentials { key, leaf, authorities: vec![self.certificate.clone()], not_after })
    }

    /// Returns the signer of service account tokens, which uses the CA's key.
    ///
    /// # Errors
    /// Does not fail for a CA that was generated or loaded successfully.
    pub fn token_signer(&self) -> Result<TokenSigner, IdentityError> {
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, self.key.der(), &SystemRandom::new());
        key.map(TokenSigner).map_err(|_| IdentityError::Algorithm)
    }

    /// Signs a server's certificate (30 days), whose subject is the organizational unit `unit`.
    ///
    /// Some clients, such as kdig, reject an empty subject. The subject has no common name, because an
    /// aggregated API server would accept that as the name of a user.
    fn issue(
        &self,
        request: &[u8],
        unit: &str,
        names: Vec<SanType>,
        usages: Vec<ExtendedKeyUsagePurpose>,
        wall: Timestamp,
        random: &dyn Random,
    ) -> Result<Bytes, IdentityError> {
        let mut params = params(names, wall, NODE_LIFETIME, random)?;
        params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
        self.sign(&p256_key(request)?, params, usages)
    }

    /// Signs a client certificate. Nodes ignore its common name, but other programs read it.
    fn sign_client(&self, key: &PublicKey, name: &str, mut params: CertificateParams) -> Result<Bytes, IdentityError> {
        params.distinguished_name.push(DnType::CommonName, name);
        self.sign(key, params, vec![ExtendedKeyUsagePurpose::ClientAuth])
    }

    fn sign(
        &self,
        public_key: &PublicKey,
        mut params: CertificateParams,
        usages: Vec<ExtendedKeyUsagePurpose>,
    ) -> Result<Bytes, IdentityError> {
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        Ok(Bytes::copy_from_slice(params.signed_by(public_key, &self.issuer()?)?.der()))
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>, IdentityError> {
        let key =
            KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(self.key.der()), &PKCS_ECDSA_P256_SHA256)?;
        Ok(Issuer::from_ca_cert_der(&CertificateDer::from(self.certificate.as_ref()), key)?)
    }
}

/// Signs JSON Web Tokens with ES256.
#[derive(Debug)]
pub struct TokenSigner(EcdsaKeyPair);

impl TokenSigner {
    /// Signs the encoded header and claims of a token.
    ///
    /// # Errors
    /// Fails unless the message starts like a JSON Web Token. A certificate starts with a DER
    /// sequence, so this function cannot be made to sign one.
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, IdentityError> {
        if !message.starts_with(b"eyJ") {
            return Err(IdentityError::Malformed("token"));
        }
        let signature = self.0.sign(&SystemRandom::new(), message).map_err(|_| IdentityError::Signature)?;
        Ok(signature.as_ref().to_vec())
    }

    /// Returns the public key as an uncompressed point.
    #[must_use]
    pub fn public_key(&self) -> &[u8] {
        self.0.public_key().as_ref()
    }
}

/// Checks that `name` can be in a serving certificate: an IP address, or a DNS name that may start
/// with `*.`.
///
/// # Errors
/// Fails for any other text.
pub fn check_serving_name(name: &str) -> Result<(), IdentityError> {
    serving_name(name).map(drop)
}

fn serving_name(name: &str) -> Result<SanType, IdentityError> {
    if let Ok(address) = name.parse() {
        return Ok(SanType::IpAddress(address));
    }
    match DnsName::try_from(name.strip_prefix("*.").unwrap_or(name)) {
        Ok(_) => dns_name(name.to_owned()),
        Err(_) => Err(IdentityError::ServingName(name.chars().take(253).collect())),
    }
}

/// Verifies a signing request's own signature, and returns its key.
fn requested_key(request: &[u8]) -> Result<PublicKey, IdentityError> {
    if request.len() > MAX_REQUEST {
        return Err(IdentityError::TooLarge { what: "signing request", length: request.len(), limit: MAX_REQUEST });
    }
    Ok(CertificateSigningRequestParams::from_der(&CertificateSigningRequestDer::from(request))?.public_key)
}

/// Returns the fingerprint of the key in a signing request, which equals that of its certificates.
///
/// # Errors
/// Fails like [`ClusterAuthority::issue_node`].
pub fn request_fingerprint(request: &[u8]) -> Result<String, IdentityError> {
    let key = p256_key(request)?.subject_public_key_info();
    Ok(HEXLOWER.encode(ring::digest::digest(&ring::digest::SHA256, &key).as_ref()))
}

/// Verifies a signature of [`PrivateKey::sign`] with the key in a signing request.
pub(crate) fn verify_with_request(request: &[u8], message: &[u8], signature: &[u8]) -> Result<(), IdentityError> {
    let key = p256_key(request)?;
    let verified = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key.der_bytes()).verify(message, signature);
    verified.map_err(|_| IdentityError::KeyMismatch)
}

fn authority_params(
    cluster: ClusterId,
    common_name: String,
    wall: Timestamp,
    random: &dyn Random,
) -> Result<CertificateParams, IdentityError> {
    let mut params = params(vec![uri_name(authority_uri(cluster))?], wall, AUTHORITY_LIFETIME, random)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(MAX_BRIDGES));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.distinguished_name.push(DnType::CommonName, common_name);
    Ok(params)
}

fn p256_key(request: &[u8]) -> Result<PublicKey, IdentityError> {
    Some(requested_key(request)?)
        .filter(|key| key.algorithm() == &PKCS_ECDSA_P256_SHA256)
        .ok_or(IdentityError::Algorithm)
}

fn params(
    names: Vec<SanType>,
    wall: Timestamp,
    lifetime: Duration,
    random: &dyn Random,
) -> Result<CertificateParams, IdentityError> {
    let now = OffsetDateTime::from_unix_timestamp(wall.as_second()).map_err(|_| IdentityError::Time)?;
    let mut params = CertificateParams::default();
    params.not_before = NOT_BEFORE;
    params.not_after = now.checked_add(lifetime).ok_or(IdentityError::Time)?;
    // RFC 5280 §4.1.2.2: positive, at most 20 bytes.
    params.serial_number = Some(SerialNumber::from((random.id() >> 1).to_be_bytes().to_vec()));
    params.subject_alt_names = names;
    params.distinguished_name = DistinguishedName::new();
    Ok(params)
}

fn uri_name(uri: String) -> Result<SanType, IdentityError> {
    Ok(SanType::URI(uri.try_into()?))
}

fn dns_name(name: String) -> Result<SanType, IdentityError> {
    Ok(SanType::DnsName(name.try_into()?))
}

#[cfg(test)]
mod tests;

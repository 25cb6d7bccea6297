//! A certificate authority, stored as `tls.crt` and `tls.key`.

use anyhow::{Context, ensure};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PublicKeyData, SignatureAlgorithm, SigningKey,
};
use rustls::SignatureScheme;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, Signer};
use stoa_env::transport::revocation::serial_number;
use stoa_env::{Credentials, WallTime};
use time::OffsetDateTime;

use super::Subject;
use crate::state::Data;
use crate::units::Seconds;

const CA_VALIDITY: Seconds = Seconds(10 * 365 * 86_400);
/// Certificates are backdated, because the clocks of machines differ.
const BACKDATE_S: i64 = 300;

pub struct Authority {
    /// The start of its SHA-256 fingerprint.
    pub id: String,
    /// Only its own certificate, even if it is an intermediate CA. Trusting the root would admit every certificate of
    /// the organization.
    pub pem: String,
    /// The intermediate CAs that a server presents after its certificate. Empty for a root CA.
    pub chain: String,
    /// The CAs above it, from the rest of `tls.crt` and from `ca.crt`.
    pub parents: String,
    pub valid_from: i64,
    pub expires_at: i64,
    issuer: Issuer<'static, Key>,
}

impl Authority {
    pub fn generate(now: i64) -> anyhow::Result<Data> {
        let (mut params, key) = (
            params(&format!("Stoa CA {now}"), &[], now, CA_VALIDITY)?,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        );
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(Data::from([("tls.crt".into(), params.self_signed(&key)?.pem()), ("tls.key".into(), key.serialize_pem())]))
    }

    pub fn decode(data: &Data) -> anyhow::Result<Self> {
        let get = |key: &str| data.get(key).map(String::as_bytes).with_context(|| format!("{key} is missing"));
        let der = CertificateDer::from_pem_slice(get("tls.crt")?).context("tls.crt has no PEM certificate")?;
        let key = PrivateKeyDer::from_pem_slice(get("tls.key")?).context("tls.key has no unencrypted PEM key")?;
        let (_, certificate) = x509_parser::parse_x509_certificate(&der).context("tls.crt is malformed")?;
        ensure!(certificate.is_ca(), "tls.crt is not a CA certificate; in cert-manager, set isCA: true");
        let pair = CertifiedKey::from_der(vec![der.clone()], key, &stoa_env::transport::quic::web_provider())
            .context("tls.key does not belong to tls.crt, or is not an RSA, P-256, P-384 or Ed25519 key")?;
        let schemes = [
            (SignatureScheme::ECDSA_NISTP256_SHA256, &rcgen::PKCS_ECDSA_P256_SHA256),
            (SignatureScheme::ECDSA_NISTP384_SHA384, &rcgen::PKCS_ECDSA_P384_SHA384),
            (SignatureScheme::ED25519, &rcgen::PKCS_ED25519),
            (SignatureScheme::RSA_PKCS1_SHA256, &rcgen::PKCS_RSA_SHA256),
        ];
        let key = schemes.into_iter().find_map(|(scheme, algorithm)| {
            let public = certificate.public_key().subject_public_key.data.to_vec();
            Some(Key { signer: pair.key.choose_scheme(&[scheme])?, algorithm, public })
        });
        let fingerprint = ring::digest::digest(&ring::digest::SHA256, &der);
        let (mut chain, mut parents) = (String::new(), String::new());
        let files = ["tls.crt", "ca.crt"].into_iter().filter_map(|key| data.get(key));
        for each in files.flat_map(|file| CertificateDer::pem_slice_iter(file.as_bytes()).map_while(Result::ok)) {
            let Ok((_, parsed)) = x509_parser::parse_x509_certificate(&each) else { continue };
            let pem = encode(&each);
            if parsed.subject().as_raw() != parsed.issuer().as_raw() && !chain.contains(&pem) {
                chain += &pem;
            }
            if each != der && !parents.contains(&pem) {
                parents += &pem;
            }
        }
        Ok(Self {
            id: fingerprint.as_ref()[..8].iter().map(|byte| format!("{byte:02x}")).collect(),
            pem: encode(&der),
            chain,
            parents,
            valid_from: certificate.validity().not_before.timestamp(),
            expires_at: certificate.validity().not_after.timestamp(),
            issuer: Issuer::from_ca_cert_der(&der, key.context("tls.key has an unsupported type")?)?,
        })
    }

    /// Returns a certificate and its key, after checking them as a node would.
    pub fn issue(&self, subject: &Subject, now: i64, validity: Seconds) -> anyhow::Result<[String; 2]> {
        let (mut params, key) = (
            params(&subject.common_name, &subject.hosts, now, validity)?,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        );
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.extended_key_usages.extend(subject.is_server.then_some(ExtendedKeyUsagePurpose::ServerAuth));
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(serial_number(WallTime(now * 1_000_000), key.public_key_raw()).into());
        let (cert, key) = (params.signed_by(&key, &self.issuer)?.pem(), key.serialize_pem());
        Credentials::from_pem(&self.pem, &cert, &key, WallTime(now * 1_000_000))
            .with_context(|| format!("Stoa would reject {}", subject.file))?;
        Ok([cert, key])
    }
}

fn encode(der: &[u8]) -> String {
    pem::encode(&pem::Pem::new("CERTIFICATE", der.to_vec())).replace('\r', "")
}

fn params(name: &str, hosts: &[String], now: i64, validity: Seconds) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = OffsetDateTime::from_unix_timestamp(now - BACKDATE_S)?;
    params.not_after = OffsetDateTime::from_unix_timestamp(now + validity.0)?;
    Ok(params)
}

/// rcgen reads only PKCS #8 keys, but cert-manager writes PKCS #1 and SEC1 by default.
struct Key {
    signer: Box<dyn Signer>,
    algorithm: &'static SignatureAlgorithm,
    public: Vec<u8>,
}

impl PublicKeyData for Key {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

impl SigningKey for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signer.sign(message).map_err(|_| rcgen::Error::RemoteKeyError)
    }
}

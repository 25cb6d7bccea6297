//! CA bundles, intermediate certificates, and clients that reload their files.

use super::*;

fn in_days(days: i64) -> WallTime {
    WallTime(RealClock.wall().0 + days * 86_400_000_000)
}

/// A root CA, or an intermediate under `parent`, that expires in `days`.
fn authority(name: &str, days: i64, parent: Option<&Ca>) -> Ca {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_micros(in_days(days).0 as u64);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate = match parent {
        Some(parent) => params.signed_by(&key, &parent.issuer),
        None => params.self_signed(&key),
    };
    Ca { pem: certificate.unwrap().pem(), issuer: Issuer::new(params, key) }
}

fn assert_expires_in(credentials: &Credentials, days: i64) {
    let end = credentials.validity().1;
    assert!(in_days(days - 1) < end && end <= in_days(days), "{end:?}");
}

fn assert_error(outcome: Result<Credentials, CredentialsError>, text: &str) {
    let error = outcome.unwrap_err().to_string();
    assert!(error.contains(text), "{error}");
}

#[tokio::test]
async fn an_expired_ca_is_skipped_unless_the_chain_needs_it() {
    let [old, unused, new] = [("old", 1), ("unused", 4), ("new", 6)].map(|(name, days)| authority(name, days, None));
    let bundle = format!("{}{}{}", old.pem, unused.pem, new.pem);
    let load = |ca: &Ca| {
        let (cert, key) = ca.issue(&Leaf::client("anna"));
        Credentials::from_pem(&bundle, &cert, &key, in_days(2))
    };
    assert_error(load(&old), "the CA (CA certificate CN=old): the certificate expired");
    let credentials = load(&new).unwrap();
    assert_expires_in(&credentials, 6);
    let (anna, old_node, new_node) = (client(credentials), node(&old, 1), node(&new, 2));
    assert_eq!(send_request(&anna, new_node.peer, "e").await.unwrap(), "e");
    assert_untrusted(send_request(&anna, old_node.peer, "e").await, "the certificate is not signed");
}

#[test]
fn an_intermediate_counts_for_expiry() {
    let root = authority("root", 100, None);
    let middle = authority("middle", 3, Some(&root));
    let (cert, key) = middle.issue(&Leaf::node(1));
    let load = |days| Credentials::from_pem(&root.pem, &format!("{cert}{}", middle.pem), &key, in_days(days));
    assert_expires_in(&load(0).unwrap(), 3);
    assert_error(load(4), "the certificate (CA certificate CN=middle): the certificate expired");
}

#[test]
fn an_unsupported_ca_key_is_named() {
    // ring cannot sign with P-521. Any signature will do, because the algorithm is checked first.
    let (cert, key) = Ca::new("p521").issue(&Leaf { days: (-1, 9_000), ..Leaf::node(1) });
    let outcome = Credentials::from_pem(include_str!("p521-ca.crt"), &cert, &key, in_days(8_000));
    assert_error(outcome, "unsupported signature algorithm (ecdsa-with-SHA256 by CN=p521, key type secp521r1)");
}

#[tokio::test]
async fn a_client_reports_its_expired_certificate_and_reloads_the_renewed_one() {
    let scenario = async |over| {
        let (ca, dir) = (Ca::new("one"), tempfile::tempdir().unwrap());
        let node = node(&ca, 1);
        let [ca_file, cert_file, key_file] = ["ca", "cert", "key"].map(|name| dir.path().join(name));
        let write = |(cert, key): (String, String)| {
            std::fs::write(&cert_file, cert).unwrap();
            std::fs::write(&key_file, key).unwrap();
        };
        std::fs::write(&ca_file, &ca.pem).unwrap();
        write(ca.issue(&Leaf { days: (-9, -1), ..Leaf::client("anna") }));
        let expired = Credentials::from_pem_files(&ca_file, &cert_file, &key_file, in_days(-5)).unwrap();
        let anna = QuicTransport::client_only(expired, QuicOptions { over, ..QuicOptions::default() }).unwrap();
        let error = async || send_request(&anna, node.peer, "e").await.unwrap_err().to_string();
        let fails = async |text: &str| eventually(text, async || error().await.contains(text).then_some(())).await;
        fails("our certificate chain has expired").await;
        write(ca.issue(&Leaf::client("bert")));
        fails("it was issued to Client(\"bert\")").await;
        let renewed = ca.issue(&Leaf::client("anna"));
        std::fs::write(&cert_file, &renewed.0).unwrap();
        fails("this private key does not match").await;
        write(renewed);
        eventually("the renewed certificate is used", async || send_request(&anna, node.peer, "e").await.ok()).await;
    };
    futures_util::future::join(scenario(ClientProtocol::Tcp), scenario(ClientProtocol::Quic)).await;
}

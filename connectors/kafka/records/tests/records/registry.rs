//! Outages, credentials and TLS.

use std::net::TcpListener;
use std::sync::Arc;

use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use serde_json::json;
use stoa_protocol::source::RecordFormat::Avro;
use stoa_protocol::source::SourceDefinition;
use stoa_records::Registry;

use crate::avro::{ITEM, items};
use crate::mock::Mock;
use crate::support::*;

fn registry(urls: &str, properties: &[(&str, &str)]) -> Result<Registry, String> {
    Registry::new(urls, &properties.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect::<Vec<_>>())
}

fn read(urls: &str, properties: &[(&str, &str)]) -> String {
    let registry = Arc::new(registry(urls, properties).unwrap());
    Reader::with_registry(&source(Avro), items(), Some(registry)).value(fixture("avro"))
}

#[test]
fn outages_are_not_cached() {
    let mock = Mock::start();
    let mut reader = mock.reader(&source(Avro), items());
    for (status, body) in [
        (0, ""),
        (500, r#"{"error_code":40403}"#),
        (401, ""),
        (403, ""),
        (429, ""),
        (302, ""),
        (404, "<html>"),
        (404, r#"{"error_code":0}"#),
        (200, "<html>"),
        (200, r#"{"schema":"{\"ty"#),
        (200, "{}"),
    ] {
        mock.state().forced = Some((status, body.to_owned()));
        assert_has(&reader.value(fixture("avro")), "unavailable", &mock.url);
    }
    mock.state().forced = None;
    assert_eq!(reader.value(fixture("avro")), ITEM);
    assert_has(&read(&mock.url.replace("/ccompat", ""), &[]), "unavailable", "check the URL");
}

#[test]
fn a_server_that_never_answers_times_out() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    assert_has(&read(&format!("http://{}", silent.local_addr().unwrap()), &[]), "unavailable", "timeout");
}

#[test]
fn an_unknown_schema_is_unusable_and_remembered() {
    let mock = Mock::start();
    let mut reader = mock.reader(&source(Avro), items());
    for _ in 0..100 {
        assert_unusable(&reader.value(b"\0\0\0\x03\xe7x"), "no schema 999");
    }
    assert!(mock.state().requests.len() < 100);
}

#[test]
fn another_server_takes_over() {
    let (first, second) = (Mock::start(), Mock::start());
    for failure in [(503, ""), (404, r#"{"error_code":40403}"#)] {
        first.state().forced = Some((failure.0, failure.1.to_owned()));
        assert_eq!(read(&format!("{}, {}/", first.url, second.url), &[]), ITEM);
    }
}

#[test]
fn a_schema_is_unknown_only_if_every_server_says_so() {
    let (down, lagging) = (Mock::start(), Mock::start());
    down.state().forced = Some((503, String::new()));
    lagging.state().forced = Some((404, r#"{"error_code":40403}"#.to_owned()));
    assert_has(&read(&format!("{},{}", down.url, lagging.url), &[]), "unavailable", "503");
}

#[test]
fn credentials_are_sent_and_never_shown() {
    let mock = Mock::start();
    mock.state().forced = Some((401, "s3cret".to_owned()));
    let with_password = mock.url.replace("://", "://me:s3cret%40@");
    for (url, properties, header) in [
        (&with_password, &[][..], "Basic bWU6czNjcmV0QA=="),
        (&mock.url, &[("basic.auth.user.info", "me:s3cret@")], "Basic bWU6czNjcmV0QA=="),
        (&mock.url, &[("schema.registry.bearer.auth.token", "s3cret")], "Bearer s3cret"),
    ] {
        let shown = format!("{} {:?}", read(url, properties), registry(url, properties));
        assert!(shown.contains("401") && !shown.contains("s3cret") && !shown.contains("bWU6"), "{shown}");
        assert!(mock.state().requests.pop().unwrap().contains(header));
    }
    for (url, properties) in [
        (with_password.replace("http", "ftp"), &[][..]),
        ("http://127.0.0.1:s3cret".to_owned(), &[]),
        (mock.url.clone(), &[("basic.auth.user.info", "s3cret")]),
        (mock.url.clone(), &[("schema.registry.ssl.key.password", "s3cret")]),
    ] {
        assert!(!registry(&url, properties).unwrap_err().contains("s3cret"));
    }
}

#[test]
#[allow(deprecated, reason = "ring is the only provider in this build")]
fn tls_verifies_both_sides() {
    let [server, client] = [(); 2].map(|()| rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap());
    let mut clients = RootCertStore::empty();
    clients.add(client.cert.der().clone()).unwrap();
    let config = ServerConfig::builder()
        .with_client_cert_verifier(WebPkiClientVerifier::builder(clients.into()).build().unwrap())
        .with_single_cert(
            vec![server.cert.der().clone()],
            PrivatePkcs8KeyDer::from(server.signing_key.serialize_der()).into(),
        );
    let mock = Mock::with_tls(Some(Arc::new(config.unwrap())));
    let file = |name: &str, pem: String| {
        let path = format!("{}/registry-{}-{name}.pem", env!("CARGO_TARGET_TMPDIR"), std::process::id());
        std::fs::write(&path, pem).unwrap();
        path
    };
    let files = [
        file("ca", server.cert.pem()),
        file("cert", client.cert.pem()),
        file("key", client.signing_key.serialize_pem()),
    ];
    let ca = ("schema.registry.ssl.ca.location", files[0].as_str());
    let certificate = ("schema.registry.ssl.certificate.location", files[1].as_str());
    let key = ("schema.registry.ssl.key.location", files[2].as_str());
    assert_eq!(read(&mock.url, &[ca, certificate, key]), ITEM);
    assert_has(&read(&mock.url, &[certificate, key]), "unavailable", "certificate");
    assert_has(&read(&mock.url, &[ca]), "unavailable", "");
    assert!(registry(&mock.url, &[(certificate.0, ca.1), key]).unwrap_err().contains("cannot be used"));
    files.iter().for_each(|path| std::fs::remove_file(path).unwrap());
}

#[test]
fn an_id_and_its_references_are_resolved_in_the_context_of_the_topic() {
    let record = |names: [&str; 3]| {
        let fields = names.map(|name| json!({"name": name, "type": "long"}));
        json!({"schema": json!({"type": "record", "name": "R", "fields": fields}).to_string()}).to_string()
    };
    let references = json!([{"name": "R", "subject": "r", "version": 1}]);
    let referring = |subject| json!({"subject": subject, "schema": "\"R\"", "references": references}).to_string();
    let mock = Mock::start();
    mock.state().responses.extend([
        ("/schemas/ids/1?subject=us-value", referring("us-value")),
        ("/schemas/ids/1?subject=eu-value", referring(":.eu:eu-value")),
        ("/subjects/r/versions/1?deleted=true", record(["id", "a", "b"])),
        ("/subjects/%3A.eu%3Ar/versions/1?deleted=true", record(["id", "b", "a"])),
    ]);
    let registry = Arc::new(registry(&mock.url, &[]).unwrap());
    for (topic, expected) in [("us", "1 a=2 b=3"), ("eu", "1 a=3 b=2")] {
        let source = SourceDefinition { topic: topic.into(), ..source(Avro) };
        let mut reader = Reader::with_registry(&source, group("id:Int64", "a:Int64 b:Int64"), Some(registry.clone()));
        assert_eq!(reader.value(b"\0\0\0\0\x01\x02\x04\x06"), expected);
    }
}

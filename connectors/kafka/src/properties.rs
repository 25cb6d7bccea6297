//! Kafka client properties: the file format, and the translation of Java client settings for librdkafka.

use std::collections::BTreeMap;

use anyhow::{Context, bail};

pub type Properties = BTreeMap<String, String>;

/// Settings of Java clients and of producers that do not apply to a worker.
const IGNORED: &[&str] = &[
    "auto.register.schemas",
    "buffer.memory",
    "default.api.timeout.ms",
    "exclude.internal.topics",
    "interceptor.classes",
    "key.deserializer",
    "key.serializer",
    "max.block.ms",
    "max.poll.records",
    "max.request.size",
    "metric.reporters",
    "receive.buffer.bytes",
    "send.buffer.bytes",
    "specific.avro.reader",
    "ssl.enabled.protocols",
    "ssl.protocol",
    "transactional.id",
    "use.latest.version",
    "value.deserializer",
    "value.serializer",
];

const RENAMED: &[(&str, &str)] = &[
    ("fetch.max.wait.ms", "fetch.wait.max.ms"),
    ("metadata.broker.list", "bootstrap.servers"),
    ("sasl.oauthbearer.client.credentials.client.id", "sasl.oauthbearer.client.id"),
    ("sasl.oauthbearer.client.credentials.client.secret", "sasl.oauthbearer.client.secret"),
    ("ssl.keystore.certificate.chain", "ssl.certificate.pem"),
    ("ssl.keystore.key", "ssl.key.pem"),
    ("ssl.truststore.certificates", "ssl.ca.pem"),
];

/// The JAAS login modules that use tokens, and the properties for their options.
const TOKEN_MODULES: &[&str] = &["OAuthBearerLoginModule", "IAMLoginModule"];
const TOKEN_OPTIONS: &[(&str, &str)] = &[
    ("awsRoleArn", "aws.role.arn"),
    ("awsRoleExternalId", "aws.role.external.id"),
    ("awsRoleSessionName", "aws.role.session.name"),
    ("awsStsRegion", "aws.sts.region"),
    ("clientId", "sasl.oauthbearer.client.id"),
    ("clientSecret", "sasl.oauthbearer.client.secret"),
    ("scope", "sasl.oauthbearer.scope"),
    ("ssl.truststore.location", "https.ca.location"),
];
const IGNORED_TOKEN_OPTIONS: &[&str] =
    &["awsDebugCreds", "awsMaxBackOffTimeMs", "awsMaxRetries", "ssl.truststore.type"];

/// Parses a Java properties file.
pub fn parse(bytes: &[u8]) -> anyhow::Result<Properties> {
    if bytes.contains(&0) {
        bail!("the file is binary or UTF-16; save it as UTF-8");
    }
    // Java's default encoding for these files is Latin-1.
    let text = String::from_utf8(bytes.to_vec()).unwrap_or_else(|_| bytes.iter().copied().map(char::from).collect());
    let (mut properties, mut entry) = (Properties::new(), String::new());
    for line in text.trim_start_matches('\u{feff}').lines().map(str::trim).chain([""]) {
        if entry.is_empty() && (line.is_empty() || line.starts_with(['#', '!'])) {
            continue;
        }
        entry.push_str(line);
        if line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1 {
            entry.pop();
            continue;
        }
        let (key, rest) = entry.split_at(entry.find(['=', ':', ' ', '\t']).unwrap_or(entry.len()));
        let rest = rest.trim_start();
        properties.insert(key.to_owned(), unescape(rest.strip_prefix(['=', ':']).unwrap_or(rest).trim()));
        entry.clear();
    }
    Ok(properties)
}

fn unescape(text: &str) -> String {
    let (mut out, mut chars) = (String::new(), text.chars());
    while let Some(c) = chars.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }
        match chars.next() {
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('t') => out.push('\t'),
            Some('u') => {
                let digits: String = chars.by_ref().take(4).collect();
                out.extend(u32::from_str_radix(&digits, 16).ok().and_then(char::from_u32));
            }
            other => out.extend(other),
        }
    }
    out
}

/// Replaces Java client settings with their librdkafka equivalents.
pub fn translate(properties: &mut Properties) -> anyhow::Result<()> {
    properties.retain(|key, _| !IGNORED.contains(&key.as_str()));
    for (java, native) in RENAMED {
        if let Some(value) = properties.remove(*java) {
            let value = if native.ends_with(".pem") { restore_pem_lines(&value) } else { value };
            properties.entry((*native).to_owned()).or_insert(value);
        }
    }
    if let Some(algorithm) = properties.get_mut("ssl.endpoint.identification.algorithm").filter(|name| name.is_empty())
    {
        "none".clone_into(algorithm);
    }
    // Of the two names, librdkafka would get this one last.
    if let Some(mechanism) = properties.remove("sasl.mechanisms") {
        properties.insert("sasl.mechanism".into(), mechanism);
    }
    translate_login(properties)?;
    translate_stores(properties)
}

fn translate_login(properties: &mut Properties) -> anyhow::Result<()> {
    for key in ["sasl.login.callback.handler.class", "sasl.client.callback.handler.class"] {
        match properties.remove(key).as_deref().and_then(|class| class.rsplit('.').next()) {
            None | Some("OAuthBearerLoginCallbackHandler") => {}
            Some("IAMClientCallbackHandler" | "IAMOAuthBearerLoginCallbackHandler") => {
                properties.insert("sasl.mechanism".into(), "AWS_MSK_IAM".into());
            }
            Some(_) => bail!("unsupported {key}; only Kafka's OAuth handler and Amazon's IAM handlers are supported"),
        }
    }
    let Some(jaas) = properties.remove("sasl.jaas.config") else { return Ok(()) };
    if jaas.split_whitespace().next().is_some_and(|module| TOKEN_MODULES.iter().any(|name| module.ends_with(name))) {
        return translate_token_options(&jaas, properties);
    }
    for option in ["username", "password"] {
        let (_, value) = jaas_options(&jaas).find(|(name, _)| *name == option).with_context(|| {
            format!("sasl.jaas.config has no {option}; only OAuth, MSK IAM, PLAIN and SCRAM logins are supported")
        })?;
        properties.entry(format!("sasl.{option}")).or_insert(value);
    }
    Ok(())
}

fn translate_token_options(jaas: &str, properties: &mut Properties) -> anyhow::Result<()> {
    let mut extensions = Vec::new();
    for (name, value) in jaas_options(jaas).filter(|(name, _)| !IGNORED_TOKEN_OPTIONS.contains(name)) {
        if let Some(name) = name.strip_prefix("extension_") {
            extensions.push(format!("{name}={value}"));
            continue;
        }
        // With a misplaced quote, the name may be part of a secret.
        let (_, key) = TOKEN_OPTIONS.iter().find(|(java, _)| *java == name).with_context(|| {
            let supported = Vec::from_iter(TOKEN_OPTIONS.iter().map(|(java, _)| *java)).join(", ");
            format!("sasl.jaas.config has an unsupported option; the supported ones are {supported} and extension_*")
        })?;
        properties.entry((*key).to_owned()).or_insert(value);
    }
    if !extensions.is_empty() {
        properties.entry("sasl.oauthbearer.extensions".into()).or_insert(extensions.join(","));
    }
    Ok(())
}

fn translate_stores(properties: &mut Properties) -> anyhow::Result<()> {
    properties
        .retain(|key, _| !["ssl.truststore.type", "ssl.truststore.password", "ssl.keystore.type"].contains(&&**key));
    if let Some(path) = properties.remove("ssl.truststore.location") {
        if store_type("ssl.truststore.location", &path)? != StoreType::Pem {
            bail!(
                "ssl.truststore.location must be a PEM file. To convert a JKS or PKCS12 trust store: \
                 keytool -list -rfc -keystore {path} > ca.pem"
            );
        }
        properties.insert("ssl.ca.location".into(), path);
    }
    let Some(path) = properties.get("ssl.keystore.location").cloned() else { return Ok(()) };
    match store_type("ssl.keystore.location", &path)? {
        StoreType::Pkcs12 => {}
        StoreType::Pem => {
            properties.retain(|key, _| !key.starts_with("ssl.keystore."));
            properties.extend(["ssl.certificate.location", "ssl.key.location"].map(|key| (key.into(), path.clone())));
        }
        StoreType::Jks => bail!(
            "ssl.keystore.location must be a PEM or PKCS12 file. To convert a JKS key store: \
             keytool -importkeystore -srckeystore {path} -destkeystore client.p12 -deststoretype PKCS12"
        ),
    }
    Ok(())
}

#[derive(PartialEq, Eq)]
enum StoreType {
    Pem,
    Pkcs12,
    Jks,
}

fn store_type(key: &str, path: &str) -> anyhow::Result<StoreType> {
    let bytes = std::fs::read(path).with_context(|| format!("reading {path} ({key})"))?;
    Ok(match bytes.as_slice() {
        [0xfe, 0xed, 0xfe, 0xed, ..] => StoreType::Jks,
        _ if String::from_utf8_lossy(&bytes).contains("-----BEGIN ") => StoreType::Pem,
        _ => StoreType::Pkcs12,
    })
}

/// Continuation lines join a PEM block into one line, which Java accepts and OpenSSL does not.
fn restore_pem_lines(text: &str) -> String {
    let mut out = String::new();
    for (at, part) in text.split("-----").enumerate() {
        if at % 2 == 1 {
            out += &format!("-----{part}-----\n");
            continue;
        }
        for line in Vec::from_iter(part.chars().filter(|c| !c.is_whitespace())).chunks(64) {
            out.extend(line.iter().chain(['\n'].iter()));
        }
    }
    out
}

/// The `name="value"` pairs of a JAAS configuration.
fn jaas_options(jaas: &str) -> impl Iterator<Item = (&str, String)> {
    let mut rest = jaas;
    std::iter::from_fn(move || {
        let (before, after) = rest.split_once('=')?;
        let mut chars = after.trim_start().chars();
        let quote = chars.clone().next().filter(|c| matches!(c, '"' | '\'')).inspect(|_| _ = chars.next());
        let mut value = String::new();
        while let Some(c) = chars.next() {
            match quote {
                Some(_) if c == '\\' => value.extend(chars.next()),
                Some(quote) if c == quote => break,
                None if c == ';' || c.is_whitespace() => break,
                _ => value.push(c),
            }
        }
        rest = chars.as_str();
        Some((before.split_whitespace().next_back().unwrap_or_default(), value))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn translated(text: &str) -> anyhow::Result<Vec<String>> {
        let mut properties = parse(text.as_bytes())?;
        translate(&mut properties)?;
        Ok(properties.iter().map(|(key, value)| format!("{key}={value}")).collect())
    }

    #[test]
    fn files_follow_the_java_syntax() {
        let text = "\u{feff}# note \\\r\n ! note\r\na = 1 \r\n\r\nb: x=y\\:z\nc one, \\\n   two\nd=\\u00e9\\\\\ne\\";
        assert_eq!(translated(text).unwrap(), ["a=1", "b=x=y:z", "c=one, two", "d=é\\", "e="]);
        assert_eq!(parse(b"a=\xe9").unwrap()["a"], "é");
        assert!(parse(b"\xff\xfea\0=\0").unwrap_err().to_string().contains("UTF-16"));
    }

    #[test]
    fn a_java_login_becomes_a_username_and_password() {
        let text = r#"key.serializer=x
sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
  password = "a username=b;\\"c" username='svc';"#;
        assert_eq!(translated(text).unwrap(), ["sasl.password=a username=b;\"c", "sasl.username=svc"]);
        let error = translated("sasl.jaas.config=Krb5LoginModule required keyTab=\"secret\";").unwrap_err().to_string();
        assert!(error.contains("PLAIN and SCRAM") && !error.contains("secret"), "{error}");
    }

    #[test]
    fn an_iam_login_keeps_its_role_and_refuses_a_profile() {
        let text = "sasl.mechanism=OAUTHBEARER
            sasl.login.callback.handler.class=software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler
            sasl.jaas.config=OAuthBearerLoginModule required awsDebugCreds=true awsRoleArn='a';";
        assert_eq!(translated(text).unwrap(), ["aws.role.arn=a", "sasl.mechanism=AWS_MSK_IAM"]);
        let error = translated(&text.replace("awsRoleArn", "awsProfileName")).unwrap_err().to_string();
        assert!(error.contains("unsupported option"), "{error}");
    }

    #[test]
    fn inline_certificates_get_their_lines_back() {
        let text =
            "ssl.truststore.certificates=-----BEGIN CERTIFICATE----- \\\n AB \\\n CD \\\n -----END CERTIFICATE-----";
        assert_eq!(
            translated(text).unwrap(),
            ["ssl.ca.pem=-----BEGIN CERTIFICATE-----\nABCD\n-----END CERTIFICATE-----\n"]
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn no_file_panics(text in r#"(sasl\.jaas\.config|ssl\.keystore\.key|username|-----|[ué0=:;#"' \\\n]){0,20}"#) {
            _ = translated(&text);
        }
    }
}

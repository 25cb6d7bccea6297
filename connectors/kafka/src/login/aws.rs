//! AWS credentials, and the I/O and cryptography that `reqsign` needs.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use reqsign_aws_v4::{
    AssumeRoleCredentialProvider, AssumeRoleWithWebIdentityCredentialProvider, Credential, ECSCredentialProvider,
    EnvCredentialProvider, IMDSv2CredentialProvider, RequestSigner,
};
use reqsign_core::crypto::CryptoProvider;
use reqsign_core::{Context, Error, FileRead, HttpSend, ProvideCredential, ProvideCredentialDyn, Signer, StaticEnv};
use ring::{digest, hmac};
use ureq::http::{Request, Response};

use super::http::Http;
use super::take;
use crate::properties::Properties;

/// The variables that select a source, in the order of AWS's SDKs. A source that fails does not fall back to the next,
/// which would be another identity.
const SOURCES: &[(&str, &str)] = &[
    ("AWS_ACCESS_KEY_ID", "environment"),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", "web_identity"),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "container"),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "container"),
];

type Provider = Arc<dyn ProvideCredentialDyn<Credential = Credential>>;

pub struct Aws {
    pub context: Context,
    source: String,
    provider: Provider,
    failures: Receiver<String>,
}

impl Aws {
    pub fn new(properties: &mut Properties, region: &str) -> anyhow::Result<Self> {
        let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        let envs = names.filter_map(|name| variable(&name).map(|value| (name, value))).collect();
        let (failed, failures) = mpsc::channel();
        let io = Io { http: Http::new(variable("AWS_CA_BUNDLE")).context("the CAs of AWS")?, failed };
        let context = Context::new()
            .with_env(StaticEnv { home_dir: None, envs })
            .with_http_send(io.clone())
            .with_file_read(io)
            .with_crypto(Ring);
        let detected = || detect_source(|name| variable(name).is_some()).map(str::to_owned);
        let source = take(properties, "aws.credentials.source").or_else(detected).context(
            "no AWS credentials are configured; give the pod an IAM role, set AWS_ACCESS_KEY_ID and \
             AWS_SECRET_ACCESS_KEY, or set the Kafka property aws.credentials.source=instance to use the role of an \
             EC2 instance. Profiles in ~/.aws are not read",
        )?;
        // The name is part of the principal, which must not change when a connection authenticates again.
        let session = take(properties, "aws.role.session.name").or_else(|| variable("AWS_ROLE_SESSION_NAME"));
        let session = session.unwrap_or_else(|| "stoa-ingest".into());
        let region = take(properties, "aws.sts.region").or_else(|| variable("AWS_REGION")).unwrap_or(region.into());
        let mut provider: Provider = match source.as_str() {
            "environment" => Arc::new(EnvCredentialProvider::new()),
            "web_identity" => Arc::new(
                AssumeRoleWithWebIdentityCredentialProvider::new()
                    .with_role_session_name(session.clone())
                    .with_region(region.clone())
                    .with_regional_sts_endpoint(),
            ),
            "container" => Arc::new(ECSCredentialProvider::new()),
            "instance" => Arc::new(IMDSv2CredentialProvider::new()),
            _ => bail!("aws.credentials.source must be environment, web_identity, container or instance"),
        };
        if let Some(arn) = take(properties, "aws.role.arn") {
            let signer = Signer::new(context.clone(), provider, RequestSigner::new("sts", &region));
            let mut role = AssumeRoleCredentialProvider::new(arn, signer).with_role_session_name(session);
            if let Some(id) = take(properties, "aws.role.external.id") {
                role = role.with_external_id(id);
            }
            provider = Arc::new(role.with_region(region).with_regional_sts_endpoint());
        }
        Ok(Self { context, source, provider, failures })
    }

    pub fn credential(&self) -> anyhow::Result<Credential> {
        self.run(self.provider.provide_credential(&self.context))?
            .with_context(|| format!("the AWS_* variables for {} credentials are incomplete", self.source))
    }

    /// Runs a call of `reqsign`. It drops the causes of some errors, and those of others can quote a response, so the
    /// cause is taken from `Io`.
    pub fn run<T>(&self, call: impl Future<Output = Result<T, Error>>) -> anyhow::Result<T> {
        let result = tokio::runtime::Builder::new_current_thread().build()?.block_on(call);
        let cause = self.failures.try_iter().last().map(|cause| format!(": {cause}")).unwrap_or_default();
        result.map_err(|error| anyhow!("{error}{cause}"))
    }
}

/// Empty variables count as unset. Values are trimmed, since secrets from files often end in a newline.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

fn detect_source(is_set: impl Fn(&str) -> bool) -> Option<&'static str> {
    SOURCES.iter().find(|(name, _)| is_set(name)).map(|(_, source)| *source)
}

#[derive(Debug, Clone)]
struct Io {
    http: Http,
    failed: Sender<String>,
}

impl Io {
    fn fail(&self, cause: String) -> Error {
        _ = self.failed.send(cause);
        Error::unexpected("I/O error")
    }
}

impl HttpSend for Io {
    async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Error> {
        Ok(self.http.send(request.map(Vec::from)).map_err(|error| self.fail(error.to_string()))?.map(Bytes::from))
    }
}

impl FileRead for Io {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>, Error> {
        std::fs::read(path).map_err(|error| self.fail(format!("{path}: {error}")))
    }
}

#[derive(Debug)]
struct Ring;

impl CryptoProvider for Ring {
    fn sha256(&self, input: &[u8]) -> Result<[u8; 32], Error> {
        Ok(digest::digest(&digest::SHA256, input).as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> Result<[u8; 32], Error> {
        Ok(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), input)
            .as_ref()
            .try_into()
            .expect("SHA-256 has 32 bytes"))
    }

    fn sha1(&self, _: &[u8]) -> Result<[u8; 20], Error> {
        Err(Error::unexpected("Signature Version 4 does not use SHA-1"))
    }

    fn hmac_sha1(&self, _: &[u8], input: &[u8]) -> Result<[u8; 20], Error> {
        self.sha1(input)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variables_of_eks_select_a_source_and_the_instance_is_never_a_default() {
        let source = |names: &[&str]| detect_source(|name| names.contains(&name));
        assert_eq!(source(&["AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE"]), Some("web_identity"));
        assert_eq!(source(&["AWS_CONTAINER_CREDENTIALS_FULL_URI"]), Some("container"));
        assert_eq!(source(&["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ACCESS_KEY_ID"]), Some("environment"));
        assert_eq!(source(&["AWS_REGION"]), None);
    }
}

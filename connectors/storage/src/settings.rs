//! S3 settings from environment variables.

use std::collections::BTreeMap;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::{Certificate, ClientOptions, RetryConfig};

use crate::error::root_cause;

/// Long enough for a storage server to restart.
const RETRY_SECONDS: u32 = 30;
/// The longest wait for a response or for more of its body. It includes the time to upload the request.
const READ_TIMEOUT: Duration = Duration::from_secs(120);

/// The relevant variables. Not `Debug`, because they include secrets.
pub(crate) struct Settings(BTreeMap<String, String>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Credentials {
    Anonymous,
    Static,
    WebIdentity,
    Container,
    Instance,
}

/// Validates the S3 settings among environment variables, and returns them as the storage options of delta-rs, which
/// accesses history tables with its own client. The result contains secrets.
pub fn s3_options(variables: impl Iterator<Item = (String, String)>) -> Result<BTreeMap<&'static str, String>, String> {
    let settings = Settings::new(variables);
    settings.check_headers()?;
    let region = settings.get("AWS_REGION").or(settings.get("AWS_DEFAULT_REGION")).unwrap_or("us-east-1");
    let retry = format!("{}s", settings.retry_time()?.as_secs());
    let mut options = vec![("AWS_REGION", region), ("conditional_put", "etag"), ("retry_timeout", &retry)];
    // Only the time limits the retries. The default of 10 would end them after about 3 seconds.
    options.extend([("max_retries", "1000000"), ("backoff_config.max_backoff", "2s")]);
    // As in `Settings::client`.
    options.push(("aws_disable_bulk_delete", "true"));
    if let Some(endpoint) = settings.endpoint()? {
        let allow_http = if endpoint.starts_with("http://") { "true" } else { "false" };
        options.extend([("AWS_ENDPOINT_URL", endpoint), ("allow_http", allow_http)]);
    }
    options.extend(settings.get("AWS_CA_BUNDLE").map(|path| ("certificate_path", path)));
    options.extend(settings.checksum()?.map(|algorithm| ("AWS_CHECKSUM_ALGORITHM", algorithm)));
    match settings.credentials().or_else(|error| settings.delta_role().ok_or(error))? {
        Credentials::Anonymous => options.push(("AWS_SKIP_SIGNATURE", "true")),
        Credentials::Static => {
            let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
            options.extend(names.into_iter().filter_map(|name| Some((name, settings.get(name)?))));
        }
        // delta-rs reads the variables of a role itself.
        Credentials::WebIdentity | Credentials::Container => options.push(("AWS_EC2_METADATA_DISABLED", "true")),
        Credentials::Instance => {}
    }
    Ok(options.into_iter().map(|(name, value)| (name, value.to_owned())).collect())
}

impl Settings {
    pub fn from_env() -> Self {
        Self::new(std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())))
    }

    /// Empty variables count as unset. Values are trimmed, since secrets from files often end in a newline.
    pub fn new(variables: impl Iterator<Item = (String, String)>) -> Self {
        let relevant = variables.filter(|(name, _)| name.starts_with("AWS_") || name.starts_with("STOA_S3_"));
        let trimmed = relevant.map(|(name, value)| (name, value.trim().to_owned()));
        Self(trimmed.filter(|(_, value)| !value.is_empty()).collect())
    }

    /// A client that makes one attempt per request.
    pub fn client(&self, bucket: &str) -> Result<AmazonS3, String> {
        self.check_headers()?;
        #[allow(deprecated, reason = "rustls deprecates ring for its lack of post-quantum key exchange")]
        let _already_installed = rustls::crypto::ring::default_provider().install_default();
        // Not every compatible server has bulk deletes.
        let mut builder = AmazonS3Builder::new().with_client_options(self.options()?).with_disable_bulk_delete(true);
        for (name, value) in &self.0 {
            if let Ok(key) = name.to_ascii_lowercase().parse() {
                builder = builder.with_config(key, value);
            }
        }
        if let Some(algorithm) = self.checksum()? {
            builder = builder.with_config(AmazonS3ConfigKey::Checksum, algorithm);
        }
        let builder = builder.with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        builder.with_bucket_name(bucket).build().map_err(|error| match root_cause(&error) {
            cause if cause.contains("CA certificates") => format!("{cause}; install them or set AWS_CA_BUNDLE"),
            cause => format!("invalid AWS_* setting: {cause}"),
        })
    }

    /// The servers that a request depends on, for messages.
    pub fn servers(&self) -> Result<String, String> {
        let endpoint = self.endpoint()?.unwrap_or("Amazon S3");
        Ok(match self.credentials()? {
            Credentials::Anonymous | Credentials::Static => endpoint.to_owned(),
            _ => format!("{endpoint} or the credential service"),
        })
    }

    /// How long to retry a request after its first failure.
    pub fn retry_time(&self) -> Result<Duration, String> {
        let seconds = self.get("STOA_S3_RETRY_SECONDS").map_or(Ok(RETRY_SECONDS), str::parse);
        let seconds = seconds.map_err(|_| "STOA_S3_RETRY_SECONDS must be a whole number of seconds")?;
        Ok(Duration::from_secs(seconds.into()))
    }

    /// The checksum of uploads. Object Lock requires one, but some compatible servers reject it.
    fn checksum(&self) -> Result<Option<&str>, String> {
        let url = self.endpoint()?.and_then(|endpoint| reqwest::Url::parse(endpoint).ok());
        let host = url.as_ref().and_then(|url| url.host_str());
        // Other servers can be behind an AWS host name, such as that of a load balancer.
        let is_amazon = host.is_none_or(|host| {
            host.trim_end_matches(".cn").ends_with(".amazonaws.com")
                && host.split('.').any(|label| label == "s3" || label.starts_with("s3-"))
        });
        Ok(self.get("AWS_CHECKSUM_ALGORITHM").or(is_amazon.then_some("sha256")))
    }

    /// These values are sent in HTTP headers.
    fn check_headers(&self) -> Result<(), String> {
        for name in ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION"] {
            if self.get(name).is_some_and(|value| !value.bytes().all(|byte| byte.is_ascii_graphic())) {
                return Err(format!("{name} contains whitespace or non-ASCII characters"));
            }
        }
        Ok(())
    }

    fn options(&self) -> Result<ClientOptions, String> {
        let is_http = self.endpoint()?.is_some_and(|endpoint| endpoint.starts_with("http://"));
        let needs_tls = matches!(self.credentials()?, Credentials::WebIdentity) || !is_http;
        let options = ClientOptions::new().with_allow_http(is_http);
        let options = options.with_timeout_disabled().with_read_timeout(READ_TIMEOUT);
        let Some(path) = self.get("AWS_CA_BUNDLE").filter(|_| needs_tls) else {
            return Ok(options.with_no_system_certificates(!needs_tls));
        };
        let pem = std::fs::read(path).map_err(|error| format!("cannot read AWS_CA_BUNDLE {path}: {error}"))?;
        let roots = Certificate::from_pem_bundle(&pem).ok().filter(|roots| !roots.is_empty());
        let roots = roots.ok_or_else(|| format!("AWS_CA_BUNDLE {path} contains no PEM certificates"))?;
        Ok(roots.into_iter().fold(options.with_no_system_certificates(true), ClientOptions::with_root_certificate))
    }

    fn endpoint(&self) -> Result<Option<&str>, String> {
        let mut names = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"].into_iter();
        let Some((name, url)) = names.find_map(|name| Some((name, self.get(name)?))) else { return Ok(None) };
        let has_scheme = url.starts_with("http://") || url.starts_with("https://");
        match has_scheme && reqwest::Url::parse(url).is_ok() && !url.contains(['@', '?', '#', ' ']) {
            true => Ok(Some(url)),
            false => Err(format!("{name} must have the form https://HOST[:PORT] or http://HOST[:PORT]")),
        }
    }

    /// The source that `object_store` will choose. It falls back to the instance metadata service whenever the other
    /// sources are incomplete, so these conditions must be at least as strict as its own.
    fn credentials(&self) -> Result<Credentials, String> {
        let has_both = |a, b| match (self.get(a), self.get(b)) {
            (Some(_), None) => Err(format!("{a} is set, but {b} is not")),
            (None, Some(_)) => Err(format!("{b} is set, but {a} is not")),
            (value, _) => Ok(value.is_some()),
        };
        if self.is_on("AWS_SKIP_SIGNATURE") {
            Ok(Credentials::Anonymous)
        } else if has_both("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")? {
            Ok(Credentials::Static)
        } else if has_both("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN")? {
            Ok(Credentials::WebIdentity)
        } else if self.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI").is_some()
            || has_both("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")?
        {
            Ok(Credentials::Container)
        } else if self.is_on("STOA_S3_INSTANCE_CREDENTIALS") {
            Ok(Credentials::Instance)
        } else {
            Err("no S3 credentials are configured; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
                 AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN, or STOA_S3_INSTANCE_CREDENTIALS=true to use the role \
                 of an EC2 instance. Profiles in ~/.aws are not read"
                .into())
        }
    }

    /// delta-rs can use roles whose settings are incomplete for `object_store`.
    fn delta_role(&self) -> Option<Credentials> {
        let is_container = ["RELATIVE", "FULL"]
            .iter()
            .any(|kind| self.get(&format!("AWS_CONTAINER_CREDENTIALS_{kind}_URI")).is_some());
        let instance = self.is_on("STOA_S3_INSTANCE_CREDENTIALS").then_some(Credentials::Instance);
        instance.or(is_container.then_some(Credentials::Container))
    }

    fn is_on(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value == "1" || value.eq_ignore_ascii_case("true"))
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(text: &str) -> Settings {
        Settings::new(text.split(' ').filter_map(|pair| pair.split_once('=')).map(|(a, b)| (a.into(), b.into())))
    }

    #[test]
    fn instance_credentials_are_used_only_on_request() {
        for (variables, source) in [
            ("AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b STOA_S3_INSTANCE_CREDENTIALS=true", Credentials::Static),
            ("AWS_WEB_IDENTITY_TOKEN_FILE=a AWS_ROLE_ARN=b", Credentials::WebIdentity),
            ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI=a", Credentials::Container),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI=a AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=b", Credentials::Container),
            ("AWS_SKIP_SIGNATURE=true", Credentials::Anonymous),
            ("STOA_S3_INSTANCE_CREDENTIALS=true", Credentials::Instance),
        ] {
            assert_eq!(settings(variables).credentials(), Ok(source));
        }
        for (variables, cause) in [
            ("", "set AWS_ACCESS_KEY_ID"),
            ("AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY= AWS_PROFILE=a", "no S3 credentials"),
            ("STOA_S3_INSTANCE_CREDENTIALS=false AWS_SKIP_SIGNATURE=false", "no S3 credentials"),
            ("AWS_ACCESS_KEY_ID=a", "AWS_SECRET_ACCESS_KEY is not"),
            ("AWS_ROLE_ARN=a", "AWS_WEB_IDENTITY_TOKEN_FILE is not"),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI=a", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE is not"),
        ] {
            assert!(settings(variables).credentials().unwrap_err().contains(cause), "{variables}");
        }
    }

    #[test]
    fn the_s3_endpoint_takes_precedence_and_invalid_values_name_their_variable() {
        assert_eq!(settings("AWS_ENDPOINT_URL=http://a AWS_ENDPOINT_URL_S3=http://b").endpoint(), Ok(Some("http://b")));
        for url in ["host:9000", "http://", "https://user:secret@host"] {
            let message = settings(&format!("AWS_ENDPOINT_URL={url}")).endpoint().unwrap_err();
            assert!(message.starts_with("AWS_ENDPOINT_URL must"));
        }
        assert!(settings("STOA_S3_RETRY_SECONDS=1m").retry_time().unwrap_err().contains("STOA_S3_RETRY_SECONDS"));
    }

    #[test]
    fn uploads_have_a_checksum_by_default_only_on_amazon_s3() {
        for (variables, expected) in [
            ("", Some("sha256")),
            ("AWS_ENDPOINT_URL=https://bucket.vpce-1.s3.eu-north-1.vpce.amazonaws.com", Some("sha256")),
            ("AWS_ENDPOINT_URL=https://minio.elb.eu-north-1.amazonaws.com", None),
            ("AWS_ENDPOINT_URL=https://s3.example.com", None),
            ("AWS_ENDPOINT_URL=https://s3.example.com AWS_CHECKSUM_ALGORITHM=sha256", Some("sha256")),
        ] {
            let options = s3_options(settings(&format!("AWS_SKIP_SIGNATURE=true {variables}")).0.into_iter()).unwrap();
            assert_eq!(options.get("AWS_CHECKSUM_ALGORITHM").map(String::as_str), expected, "{variables}");
        }
    }

    #[test]
    fn history_accepts_container_credentials_without_a_token_file() {
        let options = s3_options(settings("AWS_CONTAINER_CREDENTIALS_FULL_URI=http://127.0.0.1:1").0.into_iter());
        assert_eq!(options.unwrap()["AWS_EC2_METADATA_DISABLED"], "true");
    }
}

//! The console's blocking requests to the issuer: discovery and the token endpoint.

use anyhow::{Context, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;
use ureq::http::Uri;

use crate::config::{ClientAuthMethod, LoginConfig, OidcConfig};

pub(super) struct OidcClient {
    oidc: OidcConfig,
    pub login: LoginConfig,
    discovery: Value,
}

pub(super) struct Tokens {
    pub id: String,
    pub refresh: Option<String>,
}

/// A failure that a retry will not fix.
#[derive(Debug, thiserror::Error)]
#[error("the issuer rejected the sign-in: {0:.500}")]
pub(super) struct Rejected(String);

impl Rejected {
    pub fn new(error: &str, description: Option<&str>) -> Self {
        Self(description.map_or_else(|| error.to_owned(), |description| format!("{error}: {description}")))
    }
}

impl OidcClient {
    pub fn discover(oidc: OidcConfig, login: LoginConfig) -> anyhow::Result<Self> {
        let url = secure_url(&format!("{}/.well-known/openid-configuration", oidc.issuer.trim_end_matches('/')))?;
        let body = crate::web::agent(&url, oidc.ca.as_deref())?.get(url).call()?.body_mut().read_to_vec()?;
        Ok(Self { oidc, login, discovery: serde_json::from_slice(&body)? })
    }

    pub fn id(&self) -> &str {
        self.login.client_id.as_ref().unwrap_or(&self.oidc.audience)
    }

    pub fn endpoint(&self, name: &str) -> anyhow::Result<Uri> {
        secure_url(self.discovery[name].as_str().with_context(|| format!("the response is missing {name}"))?)
    }

    /// Exchanges an authorization code or a refresh token.
    pub fn tokens(&self, grant: &[(&str, &str)]) -> anyhow::Result<Tokens> {
        let url = self.endpoint("token_endpoint")?;
        let agent = crate::web::agent(&url, self.oidc.ca.as_deref())?;
        let mut request = agent.post(url).config().http_status_as_error(false).build();
        let secret = self.login.secret_file.as_ref().map(std::fs::read_to_string).transpose();
        let secret = secret.context("reading http.login.secret_file")?;
        let mut form = grant.to_vec();
        match (secret.as_deref().map(str::trim), self.auth_method()) {
            (None, _) => form.push(("client_id", self.id())),
            (Some(secret), ClientAuthMethod::ClientSecretPost) => {
                form.extend([("client_id", self.id()), ("client_secret", secret)])
            }
            (Some(secret), ClientAuthMethod::ClientSecretBasic) => {
                let both = [self.id(), secret]
                    .map(|text| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>());
                request = request.header("authorization", format!("Basic {}", BASE64_STANDARD.encode(both.join(":"))));
            }
        }
        let mut response = request.send_form(form)?;
        let status = response.status();
        let body: Value = serde_json::from_slice(&response.body_mut().read_to_vec()?).unwrap_or_default();
        let error = body["error"].as_str().map(|error| Rejected::new(error, body["error_description"].as_str()));
        match (status.as_u16(), body["id_token"].as_str(), error) {
            (200..300, Some(id), _) => {
                Ok(Tokens { id: id.to_owned(), refresh: body["refresh_token"].as_str().map(str::to_owned) })
            }
            (200..300 | 400..=403, _, Some(error)) => Err(error.into()),
            (200..300, None, None) => Err(Rejected::new("the response is missing id_token", None).into()),
            (_, _, Some(Rejected(reason))) => bail!("{status}: {reason:.500}"),
            (_, _, None) => bail!("{status}"),
        }
    }

    fn auth_method(&self) -> ClientAuthMethod {
        let methods = self.discovery["token_endpoint_auth_methods_supported"].as_array();
        let offers = |method: &str| methods.into_iter().flatten().any(|offered| offered == method);
        self.login.auth_method.unwrap_or(match offers("client_secret_post") && !offers("client_secret_basic") {
            true => ClientAuthMethod::ClientSecretPost,
            false => ClientAuthMethod::ClientSecretBasic,
        })
    }
}

fn secure_url(text: &str) -> anyhow::Result<Uri> {
    let url: Uri = text.parse()?;
    ensure!(url.scheme_str() == Some("https") || crate::web::is_local(&url), "{url} is not an https:// URL");
    Ok(url)
}

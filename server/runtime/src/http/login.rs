//! Single sign-on with the OpenID Connect authorization code flow and PKCE (RFC 7636).
//!
//! 1. `/login` stores a secret in a cookie and redirects to the issuer, with the secret's hash as both challenge and
//!    state.
//! 2. `/login/done` accepts a code only if the state matches that cookie. It exchanges the code and secret for a token,
//!    which the browser never sees.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, Uri, header};
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use axum::routing::get;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde::Deserialize;
use stoa_protocol::ErrorCode;
use stoa_protocol::access::TOKEN_MARK;

use super::extract::With;
use super::oidc_client::{OidcClient, Rejected};
use super::problem::Problem;
use super::sessions::{SECRET_LETTERS, cookie};
use super::{Door, digest};
use crate::blocking::apart;
use crate::config::LoginConfig;

/// The number of concurrent requests to the issuer. Each uses a thread.
pub(super) const AT_ONCE_MAX: usize = 8;
const COOKIE: &str = "stoa_login";
/// The lifetime of a login attempt, enough to enter a password and a second factor.
const LASTS: Duration = Duration::from_mins(10);

pub(super) fn routes() -> Router<Arc<Door>> {
    Router::new().route("/login", get(begin)).route("/login/done", get(end))
}

async fn begin(State(door): State<Arc<Door>>, headers: HeaderMap) -> Result<Response, Problem> {
    let secret = crate::api_key::letters(SECRET_LETTERS);
    let challenge = challenge_of(&secret);
    let url = at_issuer(&door, move |client| {
        let url = client.endpoint("authorization_endpoint")?;
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs([
                ("response_type", "code"),
                ("client_id", client.id()),
                ("redirect_uri", &way_back(&client.login)),
                ("scope", client.login.scope.as_deref().unwrap_or("openid email profile")),
                ("state", &challenge),
                ("code_challenge", &challenge),
                ("code_challenge_method", "S256"),
            ])
            .finish();
        Ok(format!("{url}{}{query}", if url.query().is_some() { '&' } else { '?' }))
    });
    let prefix = configured_prefix(&door);
    let cookie = door.set_cookie(&format!("{COOKIE}={secret}; Path={prefix}/login; SameSite=Lax"), LASTS, &headers);
    Ok(([(header::SET_COOKIE, cookie)], Redirect::to(&url.await?)).into_response())
}

#[derive(Deserialize)]
struct Back {
    state: String,
    code: Option<String>,
    #[serde(default)]
    error: String,
    error_description: Option<String>,
}

async fn end(State(door): State<Arc<Door>>, With(back): With<Back>, headers: HeaderMap) -> Result<Response, Problem> {
    let prefix = configured_prefix(&door);
    let secret = cookie(&headers, COOKIE).filter(|secret| challenge_of(secret) == back.state).map(str::to_owned);
    let secret = secret.ok_or_else(|| {
        Problem::unknown_caller(format!(
            "this sign-in has expired or was not started here; start again at {prefix}/login"
        ))
    })?;
    let code = back
        .code
        .ok_or_else(|| Problem::unknown_caller(Rejected::new(&back.error, back.error_description.as_deref())))?;
    let exchange = move |client: &OidcClient| {
        client.tokens(&[
            ("grant_type", "authorization_code"),
            ("code", &code),
            ("redirect_uri", &way_back(&client.login)),
            ("code_verifier", &secret),
        ])
    };
    let tokens = at_issuer(&door, exchange).await?;
    let session = door.sign_in(format!("{TOKEN_MARK}{}", tokens.id), tokens.refresh, &headers).await?;
    let used = door.set_cookie(&format!("{COOKIE}=; Path={prefix}/login"), Duration::ZERO, &headers);
    let home = Redirect::to(&format!("{prefix}/"));
    Ok((AppendHeaders([(header::SET_COOKIE, session), (header::SET_COOKIE, used)]), home).into_response())
}

pub(super) async fn at_issuer<V: Send + 'static>(
    door: &Door,
    ask: impl FnOnce(&OidcClient) -> anyhow::Result<V> + Send + 'static,
) -> Result<V, Problem> {
    let none = || {
        Problem::new(
            ErrorCode::NotFound,
            "`http.login` is not configured on this node; sign in with an API key or a token",
        )
    };
    let (oidc, login) = door.config.oidc.clone().zip(door.http.login.clone()).ok_or_else(none)?;
    let turn = door.logins.clone().acquire_owned().await;
    let answer = apart("login", move || (OidcClient::discover(oidc, login).and_then(|client| ask(&client)), turn).0)
        .await
        .unwrap_or_else(|error| Err(error.into()));
    answer.map_err(|error| match error.is::<Rejected>() {
        true => Problem::unknown_caller(error),
        false => Problem::new(ErrorCode::NotReady, format!("request to the issuer failed: {error:#}")),
    })
}

fn challenge_of(secret: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(digest(secret))
}

/// The path of `http.login.url`, without a trailing slash. The issuer redirects there, whatever a request header says.
fn configured_prefix(door: &Door) -> String {
    let url = door.http.login.as_ref().and_then(|login| login.url.0.parse::<Uri>().ok());
    url.map(|url| url.path().trim_end_matches('/').to_owned()).unwrap_or_default()
}

fn way_back(login: &LoginConfig) -> String {
    format!("{}/login/done", login.url.0)
}

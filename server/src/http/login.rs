//! Signing in at an issuer: the authorization code flow of OpenID Connect, with PKCE (RFC 7636).
//!
//! 1. `/login` gives the browser a secret in a cookie, and sends it to the issuer with the secret's hash as challenge and as state.
//! 2. `/login/done` takes a code only with the state of that cookie, and trades both for a token, which the browser never sees.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, Uri, header};
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use axum::routing::get;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use serde::Deserialize;
use stoa_protocol::ErrorCode;
use stoa_protocol::access::TOKEN_MARK;

use super::input::With;
use super::problem::Problem;
use super::sessions::{SECRET_LETTERS, cookie};
use super::{Door, digest};
use crate::config::{LoginConfig, OidcConfig};

/// Questions to the issuer that are under way; each has a thread.
pub(super) const AT_ONCE_MAX: usize = 8;
const COOKIE: &str = "stoa_login";
/// For a password and a second factor.
const LASTS: Duration = Duration::from_mins(10);

pub(super) fn routes() -> Router<Arc<Door>> {
    Router::new().route("/login", get(begin)).route("/login/done", get(end))
}

async fn begin(State(door): State<Arc<Door>>, headers: HeaderMap) -> Result<Response, Problem> {
    let secret = crate::api_key::letters(SECRET_LETTERS);
    let challenge = challenge_of(&secret);
    let url = at_issuer(&door, move |oidc, login| {
        let url = endpoint(oidc, "authorization_endpoint")?;
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs([
                ("response_type", "code"),
                ("client_id", &oidc.audience),
                ("redirect_uri", &way_back(login)),
                ("scope", login.scope.as_deref().unwrap_or("openid email profile")),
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
}

async fn end(State(door): State<Arc<Door>>, With(back): With<Back>, headers: HeaderMap) -> Result<Response, Problem> {
    let prefix = configured_prefix(&door);
    let secret = cookie(&headers, COOKIE).filter(|secret| challenge_of(secret) == back.state).map(str::to_owned);
    let secret = secret.ok_or_else(|| {
        Problem::unknown_caller(format!(
            "this sign-in has expired or was not started here; start again at {prefix}/login"
        ))
    })?;
    let code =
        back.code.ok_or_else(|| Problem::unknown_caller(format!("the issuer rejected the sign-in: {}", back.error)))?;
    let token = at_issuer(&door, move |oidc, login| trade(oidc, login, &code, &secret)).await?;
    let session = door.sign_in(format!("{TOKEN_MARK}{token}"), &headers).await?;
    let used = door.set_cookie(&format!("{COOKIE}=; Path={prefix}/login"), Duration::ZERO, &headers);
    let home = Redirect::to(&format!("{prefix}/"));
    Ok((AppendHeaders([(header::SET_COOKIE, session), (header::SET_COOKIE, used)]), home).into_response())
}

fn trade(oidc: &OidcConfig, login: &LoginConfig, code: &str, verifier: &str) -> anyhow::Result<String> {
    let url = endpoint(oidc, "token_endpoint")?;
    let mut request = crate::web::agent(&url, oidc.ca.as_deref())?.post(url);
    let back = way_back(login);
    let mut form = vec![
        ("grant_type", "authorization_code"),
        ("code", code),
        ("redirect_uri", &back),
        ("code_verifier", verifier),
    ];
    if let Some(file) = &login.secret_file {
        let secret = std::fs::read_to_string(file).context("reading http.login.secret_file")?;
        let both = [&oidc.audience, secret.trim()]
            .map(|text| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>());
        request = request.header("authorization", format!("Basic {}", BASE64_STANDARD.encode(both.join(":"))));
    } else {
        form.push(("client_id", &oidc.audience));
    }
    field(request.send_form(form)?.body_mut(), "id_token")
}

/// An address that the issuer tells of itself.
fn endpoint(oidc: &OidcConfig, name: &str) -> anyhow::Result<Uri> {
    let guarded = |text: String| {
        let url: Uri = text.parse()?;
        ensure!(url.scheme_str() == Some("https") || crate::web::is_local(&url), "{url} is not an https:// URL");
        Ok(url)
    };
    let url = guarded(format!("{}/.well-known/openid-configuration", oidc.issuer.trim_end_matches('/')))?;
    guarded(field(crate::web::agent(&url, oidc.ca.as_deref())?.get(url).call()?.body_mut(), name)?)
}

fn field(body: &mut ureq::Body, name: &str) -> anyhow::Result<String> {
    let json: serde_json::Value = serde_json::from_slice(&body.read_to_vec()?)?;
    json[name].as_str().map(str::to_owned).with_context(|| format!("the response is missing {name}"))
}

async fn at_issuer(
    door: &Door,
    ask: impl FnOnce(&OidcConfig, &LoginConfig) -> anyhow::Result<String> + Send + 'static,
) -> Result<String, Problem> {
    let none = || {
        Problem::new(
            ErrorCode::NotFound,
            "`http.login` is not configured on this node; sign in with an API key or a token",
        )
    };
    let (oidc, login) = door.config.oidc.clone().zip(door.http.login.clone()).ok_or_else(none)?;
    let turn = door.logins.clone().acquire_owned().await;
    let answer = crate::machine::apart("login", move || (ask(&oidc, &login), turn).0)
        .await
        .unwrap_or_else(|error| Err(error.into()));
    answer.map_err(|error| Problem::new(ErrorCode::NotReady, format!("request to the issuer failed: {error:#}")))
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

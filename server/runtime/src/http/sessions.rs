//! Console sessions. The cookie holds only a random ID; the API key or token stays in this node's memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::{HeaderMap, header};
use stoa_env::{BootTime, Clock, RealClock};
use stoa_protocol::ErrorCode;

use super::extract::text;
use super::middleware::forwarded_prefix;
use super::problem::Problem;
use super::session_token::SessionToken;
use super::{ServerState, digest, lock};

const COOKIE: &str = "stoa_session";
/// A working day. A session ends earlier with its key, or with a token that cannot be renewed.
const SESSION_TTL: Duration = Duration::from_hours(12);
/// At this limit, a new session evicts the same user's oldest session, or else the oldest of all.
const SESSIONS_MAX: usize = 4_096;
/// The length of a session ID. With 62 possible characters, it has 256 bits of entropy.
pub(super) const SECRET_LENGTH: usize = 43;

#[derive(Default)]
pub(super) struct Sessions(Mutex<BTreeMap<[u8; 32], Session>>);

struct Session {
    who: String,
    token: SessionToken,
    expires_at: BootTime,
}

impl Sessions {
    /// The key or token of a request's session.
    pub fn token(&self, headers: &HeaderMap) -> Option<SessionToken> {
        let key = digest(cookie(headers, COOKIE)?);
        lock(&self.0)
            .get(&key)
            .filter(|session| RealClock.boot() < session.expires_at)
            .map(|session| session.token.clone())
    }
}

impl ServerState {
    /// The current key or token of a request's session. The session ends if the issuer refuses to renew it.
    pub(super) async fn session_principal(self: &Arc<Self>, headers: &HeaderMap) -> Result<Option<String>, Problem> {
        let Some(token) = self.sessions.token(headers) else { return Ok(None) };
        token.principal(self).await.map(Some).inspect_err(|problem| {
            if problem.error.code == ErrorCode::Forbidden {
                self.sign_out(headers);
            }
        })
    }

    /// Authenticates `principal` and starts a session, replacing the request's current one. Returns the `Set-Cookie`
    /// value.
    pub(super) async fn sign_in(
        &self,
        principal: String,
        refresh_token: Option<String>,
        headers: &HeaderMap,
    ) -> Result<String, Problem> {
        let who = self.identities.find(self.node()?, principal.clone()).await?.who.to_string();
        self.sign_out(headers);
        let (secret, now, mut all) = (crate::api_key::letters(SECRET_LENGTH), RealClock.boot(), lock(&self.sessions.0));
        all.retain(|_, session| now < session.expires_at);
        if all.len() >= SESSIONS_MAX
            && let Some((&oldest, _)) = all.iter().min_by_key(|(_, of)| (of.who != who, of.expires_at))
        {
            all.remove(&oldest);
        }
        let token = SessionToken::new(who.clone(), principal, refresh_token);
        all.insert(digest(&secret), Session { who, token, expires_at: now.plus(SESSION_TTL) });
        Ok(self.session_cookie(&secret, SESSION_TTL, headers))
    }

    /// Ends the request's session. Returns the `Set-Cookie` value.
    pub(super) fn sign_out(&self, headers: &HeaderMap) -> String {
        if let Some(secret) = cookie(headers, COOKIE) {
            lock(&self.sessions.0).remove(&digest(secret));
        }
        self.session_cookie("", Duration::ZERO, headers)
    }

    /// Limited to the proxy's sub-path, so that other applications on the host neither receive nor replace it.
    fn session_cookie(&self, secret: &str, max_age: Duration, headers: &HeaderMap) -> String {
        let path = forwarded_prefix(headers).unwrap_or("/");
        self.set_cookie(&format!("{COOKIE}={secret}; Path={path}; SameSite=Strict"), max_age, headers)
    }

    pub(super) fn set_cookie(&self, cookie: &str, max_age: Duration, headers: &HeaderMap) -> String {
        // TLS may end at a proxy.
        let seen_at = text(headers, header::ORIGIN).or(self.http.login.as_ref().map(|login| login.url.0.as_str()));
        let is_secure = self.http.has_tls() || seen_at.is_some_and(|url| url.starts_with("https:"));
        format!("{cookie}; Max-Age={}; HttpOnly{}", max_age.as_secs(), if is_secure { "; Secure" } else { "" })
    }
}

pub(super) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let all = headers.get_all(header::COOKIE).into_iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    all.filter_map(|one| std::str::from_utf8(one).ok()?.trim().split_once('='))
        .find(|(known, _)| *known == name)
        .map(|(_, value)| value)
}

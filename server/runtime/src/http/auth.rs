//! Authenticates requests. The identity behind a key, token or certificate is cached for one second, or until the
//! catalog changes.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use axum::extract::{FromRequestParts, MatchedPath};
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use stoa_catalog::Who;
use stoa_client::{Client, ReadError, ReadOptions, Rows, View, ViewAnswer};
use stoa_env::{BootTime, Clock, RealClock};
use stoa_protocol::access::{KEY_MARK, TOKEN_MARK};
use stoa_protocol::message::Caller;
use stoa_protocol::{ErrorBody, ErrorCode, MapVersion};

use super::api::OpenViews;
use super::extract::text;
use super::middleware::Call;
use super::node_handle::{Inside, Way};
use super::problem::Problem;
use super::{Door, digest};

/// The principal of callers without credentials, if `http.guests` admits them.
pub(super) const GUEST: &str = "guest";
/// The cache is cleared when it reaches this size.
const VISITORS_MAX: usize = 16_384;
/// How long an authentication is cached. An expired key or token can browse the catalog for this long, but nodes
/// authorize every read, write and change.
const PROOF_LASTS: Duration = Duration::from_secs(1);
/// A caller's cached views are dropped after this long without a request.
const KEPT: Duration = Duration::from_secs(60);
/// Covers the pause between two fetches of the issuer's keys, and one fetch.
const KEY_WAIT_MAX: Duration = Duration::from_secs(2);

/// The identities by digest, each with the expiry of its authentication, and the time of the next sweep for idle
/// entries.
#[derive(Default)]
pub(super) struct Visitors(RwLock<(BTreeMap<[u8; 32], Proven>, BootTime)>);

type Proven = (Arc<Visitor>, BootTime);

/// An authenticated caller, valid for one catalog version.
pub(super) struct Visitor {
    pub who: Who,
    pub caller: Caller,
    pub client: Client<Way>,
    pub views: OpenViews,
    version: MapVersion,
}

impl Visitors {
    /// Returns the cached identity, or authenticates. `principal` has the format of [`Caller`]'s field.
    pub async fn find(&self, inside: &Inside, principal: String) -> Result<Arc<Visitor>, Problem> {
        let (key, now, version) = (digest(&principal), RealClock.boot(), inside.host().map_version());
        let known = self
            .0
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .0
            .get(&key)
            .filter(|(known, _)| known.version == version)
            .cloned();
        let known = match known {
            Some((known, until)) if now < until => return Ok(known),
            other => other.map(|(known, _)| known),
        };
        let caller = Caller { project: String::new(), principal };
        let who = authenticate(inside, &caller).await.map_err(|error| match error.code {
            ErrorCode::Forbidden => Problem::unknown_caller(error.message),
            _ => error.into(),
        })?;
        let visitor = match known {
            Some(known) => known,
            None => Arc::new(Visitor {
                who,
                client: Box::pin(inside.client(caller.clone())).await?,
                caller,
                views: OpenViews::default(),
                version,
            }),
        };
        let (all, sweep_at) = &mut *self.0.write().unwrap_or_else(PoisonError::into_inner);
        let has_room = all.len() < VISITORS_MAX;
        if !has_room || now >= *sweep_at {
            *sweep_at = now.plus(PROOF_LASTS);
            all.retain(|_, (_, until)| has_room && now < until.plus(KEPT));
        }
        all.insert(key, (visitor.clone(), now.plus(PROOF_LASTS)));
        Ok(visitor)
    }
}

/// Waits briefly if the node is fetching a token's signing key: browsers and many HTTP clients do not retry.
async fn authenticate(inside: &Inside, caller: &Caller) -> Result<Who, ErrorBody> {
    let until = RealClock.boot().plus(KEY_WAIT_MAX);
    loop {
        match inside.host().who(caller) {
            Err(error) if error.retry_after_ms > 0 && RealClock.boot() < until => {
                tokio::time::sleep(Duration::from_millis(error.retry_after_ms.into())).await;
            }
            result => return result,
        }
    }
}

/// The extractor that authenticates a request.
pub(super) struct Asker {
    door: Arc<Door>,
    visitor: Arc<Visitor>,
    pub call: Arc<Call>,
}

impl Asker {
    pub fn inside(&self) -> &Inside {
        self.door.inside.get().expect("the node has said who asks")
    }

    /// Reads a view. If a node knows that it was replaced, waits until this node does too.
    pub async fn get(&self, view: &View<Way>, rows: &Rows, options: &ReadOptions) -> Result<ViewAnswer, Problem> {
        let result = view.get(rows, options).await;
        if let Err(ReadError::Rejected { error, .. }) = &result
            && error.code == ErrorCode::NotFound
        {
            Box::pin(self.inside().wait_until(|state| state.map.version >= error.map_version)).await;
        }
        Ok(result?)
    }

    /// Closes the open views if the catalog has changed, and returns whether it has.
    pub fn refresh(&mut self) -> bool {
        let version = self.inside().state().map.version;
        let has_changed = version != self.version;
        if has_changed {
            let (who, caller, client) = (self.who.clone(), self.caller.clone(), self.client.clone());
            self.visitor = Arc::new(Visitor { who, caller, client, views: OpenViews::default(), version });
        }
        has_changed
    }
}

/// Awaits a read, and repeats it if it failed while the catalog changed: a feature group may have switched generations.
macro_rules! across_switches {
    ($asker:expr, $read:expr) => {{
        let mut retries = 0..2;
        loop {
            let result = $read.await;
            if result.is_ok() || retries.next().is_none() || !$asker.refresh() {
                break result;
            }
        }
    }};
}
pub(super) use across_switches;

impl std::ops::Deref for Asker {
    type Target = Visitor;

    fn deref(&self) -> &Visitor {
        &self.visitor
    }
}

impl FromRequestParts<Arc<Door>> for Asker {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, door: &Arc<Door>) -> Result<Self, Problem> {
        let call: Arc<Call> = parts.extensions.get().cloned().expect("every request has passed the front");
        let secret = match bearer(&parts.headers)? {
            None => door.session_principal(&parts.headers).await?,
            given => given,
        };
        let principal = secret
            .or_else(|| call.principal.as_deref().filter(|name| !name.is_empty()).map(str::to_owned))
            .or_else(|| (door.http.guests && names_this_machine(&parts.headers)).then(|| GUEST.to_owned()))
            .ok_or_else(|| {
                Problem::unknown_caller(
                    "authentication required: send `Authorization: Bearer KEY`; create an API key with `stoa key \
                     create`",
                )
            })?;
        let visitor = door.visitors.find(door.inside()?, principal).await?;
        // Monitoring must go on at the connection limit.
        if !door.connections.prove(&call.connection) && parts.uri.path() != "/metrics" {
            return Err(door.connections.refuse(&call.connection));
        }
        if let Some(route) = parts.extensions.get::<MatchedPath>() {
            call.route.get_or_init(|| route.clone());
        }
        Ok(Self { door: door.clone(), visitor, call })
    }
}

/// The API key or token in `Authorization`. The result always has a marker prefix, because nodes would trust a bare
/// name as a principal.
pub(super) fn bearer(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let Some(given) = headers.get(header::AUTHORIZATION) else { return Ok(None) };
    let parts = given.to_str().ok().and_then(|given| given.split_once(' '));
    match parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map(|(_, secret)| secret.trim()) {
        Some(key) if key.starts_with(KEY_MARK) => Ok(Some(key.to_owned())),
        Some(token) if token.contains('.') => Ok(Some(format!("{TOKEN_MARK}{token}"))),
        _ => Err(Problem::unknown_caller(format!(
            "Authorization must be `Bearer` followed by an API key (starting with {KEY_MARK}) or a token"
        ))),
    }
}

/// Whether the `Host` header names this machine. This prevents DNS rebinding, in which another site points its name at
/// loopback to become same-origin.
pub(super) fn names_this_machine(headers: &HeaderMap) -> bool {
    text(headers, header::HOST).and_then(|host| host.parse().ok()).is_some_and(|host| crate::web::is_local(&host))
}

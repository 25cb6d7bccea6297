//! Authenticates requests. The identity behind a key, token or certificate is cached for one second, or until the
//! catalog changes.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use stoa_catalog::Principal;
use stoa_client::{Client, ReadError, ReadOptions, Rows, ViewAnswer};
use stoa_env::{BootTime, Clock, RealClock};
use stoa_protocol::access::{KEY_MARK, TOKEN_MARK};
use stoa_protocol::message::Caller;
use stoa_protocol::{ErrorBody, ErrorCode, MapVersion};

use super::admission::Work;
use super::api::ViewCache;
use super::api::lookup::OpenView;
use super::context::RequestContext;
use super::digest;
use super::extract::text;
use super::node_handle::{NodeHandle, ProxyTransport};
use super::problem::Problem;

/// The principal of callers without credentials, if `http.guests` admits them.
pub(super) const GUEST: &str = "guest";
/// The cache is cleared when it reaches this size.
const IDENTITIES_MAX: usize = 16_384;
/// How long an authentication is cached. An expired key or token can browse the catalog for this long, but nodes
/// authorize every read, write and change.
const AUTHENTICATION_TTL: Duration = Duration::from_secs(1);
/// A caller's cached views are dropped after this long without a request.
const IDLE_TTL: Duration = Duration::from_secs(60);
/// Covers the pause between two fetches of the issuer's keys, and one fetch.
const KEY_WAIT_MAX: Duration = Duration::from_secs(2);
/// The time to find a caller's role in one project.
const ROLE_NS: usize = 500;
/// The cost of expressions is an upper bound, and usually at least this many times their CPU time.
const EXPRESSION_COST_DIVISOR: usize = 3;

/// The identities by digest, each with the expiry of its authentication, and the time of the next sweep for idle
/// entries.
#[derive(Default)]
pub(super) struct IdentityCache(RwLock<(BTreeMap<[u8; 32], Entry>, BootTime)>);

type Entry = (Arc<Identity>, BootTime);

/// An authenticated caller, valid for one catalog version.
pub(super) struct Identity {
    pub who: Principal,
    pub caller: Caller,
    pub client: Client<ProxyTransport>,
    pub views: ViewCache,
    has_any_role: OnceLock<bool>,
    version: MapVersion,
}

impl IdentityCache {
    /// Returns the cached identity, or authenticates. `principal` has the format of [`Caller`]'s field.
    pub async fn find(&self, node: &NodeHandle, principal: String) -> Result<Arc<Identity>, Problem> {
        let (key, now, version) = (digest(&principal), RealClock.boot(), node.host().map_version());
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
        let who = authenticate(node, &caller).await.map_err(|error| match error.code {
            ErrorCode::Forbidden => Problem::unauthenticated(error.message),
            _ => error.into(),
        })?;
        let identity = match known {
            Some(known) => known,
            None => Arc::new(Identity {
                who,
                client: Box::pin(node.client(caller.clone())).await?,
                caller,
                views: ViewCache::default(),
                has_any_role: OnceLock::new(),
                version,
            }),
        };
        let (all, sweep_at) = &mut *self.0.write().unwrap_or_else(PoisonError::into_inner);
        let has_capacity = all.len() < IDENTITIES_MAX;
        if !has_capacity || now >= *sweep_at {
            *sweep_at = now.plus(AUTHENTICATION_TTL);
            all.retain(|_, (_, until)| has_capacity && now < until.plus(IDLE_TTL));
        }
        all.insert(key, (identity.clone(), now.plus(AUTHENTICATION_TTL)));
        Ok(identity)
    }
}

/// Waits briefly if the node is fetching a token's signing key: browsers and many HTTP clients do not retry.
async fn authenticate(node: &NodeHandle, caller: &Caller) -> Result<Principal, ErrorBody> {
    let until = RealClock.boot().plus(KEY_WAIT_MAX);
    loop {
        match node.host().who(caller) {
            Err(error) if error.retry_after_ms > 0 && RealClock.boot() < until => {
                tokio::time::sleep(Duration::from_millis(error.retry_after_ms.into())).await;
            }
            result => return result,
        }
    }
}

/// The authenticated caller of a request.
pub(super) struct ApiCaller {
    identity: Arc<Identity>,
    pub context: Arc<RequestContext>,
}

impl ApiCaller {
    pub fn node(&self) -> &NodeHandle {
        self.context.server.node.get().expect("the node has authenticated the caller")
    }

    /// Refuses and audits a request if this node's copy of the catalog denies it. Other errors mean that the copy is
    /// behind, and are left to the nodes that serve the request.
    pub fn check(&self, operation: &str, permitted: Result<(), ErrorBody>) -> Result<(), Problem> {
        match permitted {
            Err(error) if error.code == ErrorCode::Forbidden => {
                Err(self.node().host().deny(&self.caller, &self.who, operation, error).into())
            }
            _ => Ok(()),
        }
    }

    /// Whether the caller has a role in any project. Only the first call for a catalog version searches them.
    pub async fn has_any_role(&self) -> Result<bool, Problem> {
        if let Some(known) = self.has_any_role.get() {
            return Ok(*known);
        }
        let state = self.node().state();
        self.context.admit(Work::cpu(ROLE_NS * state.catalog.projects().size_hint().0)).await?;
        let has_any = state.catalog.projects().any(|project| state.catalog.role(&self.who, &project.name).is_some());
        Ok(*self.has_any_role.get_or_init(|| has_any))
    }

    /// Reads a view. If a node knows that it was replaced, waits until this node does too.
    pub async fn get(&self, open: &OpenView, rows: &Rows, options: &ReadOptions) -> Result<ViewAnswer, Problem> {
        if let Some(deprecation) = &open.deprecation {
            self.context.deprecation.get_or_init(|| deprecation.clone());
        }
        let result = open.view.get_stored(rows, options).await;
        if let Err(ReadError::Rejected { error, .. }) = &result
            && error.code == ErrorCode::NotFound
        {
            Box::pin(self.node().wait_until(|state| state.map.version >= error.map_version)).await;
        }
        let fetched = result?;
        if open.view.on_demand().is_some() {
            if !fetched.stored().is_complete() {
                self.context.allow_late_response();
            }
            let cost = fetched.cost(rows);
            let cpu_ns = usize::try_from(cost.cpu.as_nanos()).unwrap_or(usize::MAX) / EXPRESSION_COST_DIVISOR;
            self.context.admit(Work { memory: cost.bytes, cpu_ns }).await?;
        }
        Ok(fetched.evaluate(rows, self.context.offload.interrupt())?)
    }

    /// Closes the open views if the catalog has changed, and returns whether it has.
    pub fn refresh(&mut self) -> bool {
        let version = self.node().state().map.version;
        let has_changed = version != self.version;
        if has_changed {
            let (who, caller, client) = (self.who.clone(), self.caller.clone(), self.client.clone());
            let (views, has_any_role) = Default::default();
            self.identity = Arc::new(Identity { who, caller, client, views, has_any_role, version });
        }
        has_changed
    }
}

/// Awaits a read, and repeats it if it failed while the catalog changed: a feature group may have switched generations.
macro_rules! retry_on_catalog_change {
    ($caller:expr, $read:expr) => {{
        let (mut retries, needed) = (0..2, $caller.context.memory.needed());
        loop {
            let result = $read.await;
            if result.is_ok() || retries.next().is_none() || !$caller.refresh() {
                break result;
            }
            $caller.context.memory.set_needed(needed);
        }
    }};
}
pub(super) use retry_on_catalog_change;

impl std::ops::Deref for ApiCaller {
    type Target = Identity;

    fn deref(&self) -> &Identity {
        &self.identity
    }
}

impl<S: Sync> FromRequestParts<S> for ApiCaller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let context = RequestContext::of(&parts.extensions);
        Ok(Self { identity: context.identity()?.clone(), context: context.clone() })
    }
}

/// Authenticates a request by its first credential.
pub(super) async fn identify(context: &RequestContext, headers: &HeaderMap) -> Result<Arc<Identity>, Problem> {
    let server = &context.server;
    let secret = match bearer(headers)? {
        None => server.session_principal(headers).await?,
        given => given,
    };
    let principal = secret
        .or_else(|| context.principal.as_deref().filter(|name| !name.is_empty()).map(str::to_owned))
        .or_else(|| (server.http.guests && is_local_host(headers)).then(|| GUEST.to_owned()))
        .ok_or_else(|| {
            Problem::unauthenticated(
                "authentication required: send `Authorization: Bearer KEY`; create an API key with `stoa key create`",
            )
        })?;
    let node = server.node()?;
    let identity = server.identities.find(node, principal).await?;
    let tenant = || node.host().gate().tenant(&node.state().catalog, &identity.who, "").name().to_owned();
    // Monitoring must go on at the connection limit.
    if !server.connections.mark_authenticated(&context.connection, tenant) && context.uri.path() != "/metrics" {
        return Err(server.connections.refuse(&context.connection));
    }
    Ok(identity)
}

/// The API key or token in `Authorization`. The result always has a marker prefix, because nodes would trust a bare
/// name as a principal.
pub(super) fn bearer(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let Some(given) = headers.get(header::AUTHORIZATION) else { return Ok(None) };
    let parts = given.to_str().ok().and_then(|given| given.split_once(' '));
    match parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map(|(_, secret)| secret.trim()) {
        Some(key) if key.starts_with(KEY_MARK) => Ok(Some(key.to_owned())),
        Some(token) if token.contains('.') => Ok(Some(format!("{TOKEN_MARK}{token}"))),
        _ => Err(Problem::unauthenticated(format!(
            "Authorization must be `Bearer` followed by an API key (starting with {KEY_MARK}) or a token"
        ))),
    }
}

/// Whether the `Host` header names this machine. This prevents DNS rebinding, in which another site points its name at
/// loopback to become same-origin.
pub(super) fn is_local_host(headers: &HeaderMap) -> bool {
    text(headers, header::HOST).and_then(|host| host.parse().ok()).is_some_and(|host| crate::web::is_local(&host))
}

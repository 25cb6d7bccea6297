//! The state of one request: its caller, its deadline, and what it has been charged.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use axum::extract::MatchedPath;
use axum::http::{Extensions, HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use stoa_env::{BootTime, Clock, RealClock};
use stoa_node::admission::Tenant;
use stoa_protocol::ErrorCode;
use stoa_protocol::cost::Cost;

use super::admission::offload::Offload;
use super::admission::{RequestMemory, Work};
use super::auth::{self, Identity};
use super::connections::Connection;
use super::deprecation::DeprecationHeaders;
use super::problem::Problem;
use super::{ServerState, lock, rondb};

/// The default deadline, which outlasts an election and the change that waits for it.
pub(super) const DEADLINE_DEFAULT: Duration = Duration::from_secs(30);
/// The time after the deadline to encode rows that were fetched in time, so that a read can return partial results.
pub(super) const LATE_RESPONSE_LIMIT: Duration = Duration::from_secs(1);
/// How long a step waits for memory or for its CPU rate, if the caller set no deadline.
const WAIT_DEFAULT: Duration = Duration::from_secs(1);
/// With a deadline, it waits for half of the remaining time, up to this.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The time to decode one byte of a node's response other than rows, and to encode it again as JSON or YAML.
const RESPONSE_NS_PER_BYTE: usize = 20;

tokio::task_local!(static CURRENT: Arc<RequestContext>);

/// The memory that the responses of nodes take in a handler, in bytes per byte received.
#[derive(Clone, Copy)]
pub(super) enum Expansion {
    /// They are small, or each replaces the one before.
    None = 0,
    /// They are read in place.
    Rows = 1,
    /// They are decoded and summarized.
    Samples = 2,
    /// They are decoded, and encoded again as JSON or YAML.
    Definitions = 6,
}

pub(super) struct RequestContext {
    pub server: Arc<ServerState>,
    pub connection: Arc<Connection>,
    /// The principal in the connection's client certificate.
    pub principal: Option<Arc<str>>,
    pub uri: Uri,
    /// The route pattern. It is set once a request is authenticated.
    pub route: OnceLock<MatchedPath>,
    /// The notice of the first deprecated view or feature group that the request reads or writes.
    pub deprecation: OnceLock<DeprecationHeaders>,
    pub received_at: BootTime,
    pub memory: RequestMemory,
    pub offload: Offload,
    deadline: Option<Duration>,
    identity: OnceLock<Result<Arc<Identity>, Box<Problem>>>,
    tenant: OnceLock<Tenant>,
    /// An [`Expansion`].
    expansion: AtomicUsize,
    may_finish_late: AtomicBool,
    may_have_written: Mutex<Option<bool>>,
}

impl RequestContext {
    pub fn new(
        server: Arc<ServerState>,
        connection: Arc<Connection>,
        principal: Option<Arc<str>>,
        uri: Uri,
        deadline: Option<Duration>,
    ) -> Self {
        Self {
            server,
            connection,
            principal,
            uri,
            route: OnceLock::new(),
            deprecation: OnceLock::new(),
            received_at: RealClock.boot(),
            memory: RequestMemory::default(),
            offload: Offload::default(),
            deadline,
            identity: OnceLock::new(),
            tenant: OnceLock::new(),
            expansion: AtomicUsize::new(Expansion::None as usize),
            may_finish_late: AtomicBool::new(false),
            may_have_written: Mutex::new(None),
        }
    }

    pub fn of(extensions: &Extensions) -> &Arc<Self> {
        extensions.get().expect("the middleware adds it to every request")
    }

    /// Runs a poll of the handler, so that [`Self::admit_response`] finds this request.
    pub fn scope<V>(self: &Arc<Self>, poll: impl FnOnce() -> V) -> V {
        CURRENT.sync_scope(self.clone(), poll)
    }

    /// The time until the caller's deadline, or `default` if the caller set none.
    pub fn time_left(&self, default: Duration) -> Result<Duration, Problem> {
        let left = self.deadline.map_or(default, |deadline| self.received_at.plus(deadline).since(RealClock.boot()));
        if left.is_zero() { Err(deadline_exceeded()) } else { Ok(left) }
    }

    /// An upper bound on the time until the handler is cancelled.
    pub fn time_to_finish(&self) -> Duration {
        self.time_left(DEADLINE_DEFAULT).unwrap_or_default() + LATE_RESPONSE_LIMIT
    }

    /// Gives the handler [`LATE_RESPONSE_LIMIT`] more time.
    pub fn allow_late_response(&self) {
        self.may_finish_late.store(true, Relaxed);
    }

    pub fn may_finish_late(&self) -> bool {
        self.may_finish_late.load(Relaxed)
    }

    /// Fails if nobody waits for the response any more.
    pub fn check_interrupt(&self) -> Result<(), Problem> {
        if self.offload.interrupt().is_set() { Err(deadline_exceeded()) } else { Ok(()) }
    }

    /// Authenticates the caller, and keeps the result for [`Self::identity`].
    pub async fn authenticate(&self, headers: &HeaderMap) -> Result<(), Problem> {
        let found = auth::identify(self, headers).await.map_err(Box::new);
        self.identity.get_or_init(|| found);
        self.identity().map(drop)
    }

    pub fn identity(&self) -> Result<&Arc<Identity>, Problem> {
        let found = self.identity.get().expect("only a route that is not public asks for its caller");
        found.as_ref().map_err(|problem| Problem::clone(problem))
    }

    /// Whom the request is charged to. It fails while the node starts.
    pub fn tenant(&self) -> Result<&Tenant, Problem> {
        let node = self.server.node()?;
        Ok(self.tenant.get_or_init(|| match self.identity.get() {
            Some(Ok(identity)) => {
                let tenant = node.host().gate().tenant(&node.state().catalog, &identity.who, self.project());
                // Logging must take nothing from the project's reads.
                let is_logging = self.route.get().is_some_and(|route| route.as_str().ends_with("{name}/log"));
                if is_logging { tenant.of_logs() } else { tenant }
            }
            _ => node.host().gate().unauthenticated_tenant(),
        }))
    }

    /// Charges the fixed cost of a route. Nodes charge the operations that its handler sends them.
    pub async fn charge_route(&self, cost: Cost) -> Result<(), Problem> {
        self.set_expansion(match cost {
            Cost::Rows => Expansion::Rows,
            Cost::Inspection => Expansion::Samples,
            Cost::Catalog => Expansion::Definitions,
            _ => Expansion::None,
        });
        // Metrics are served while the node starts.
        let Some(estimate) = cost.estimate(0).filter(|_| self.server.node.get().is_some()) else { return Ok(()) };
        Box::pin(async {
            self.tenant()?.charge(cost, estimate.cpu, self.wait_limit()).await?;
            self.admit_ahead(Work::memory(estimate.memory as usize)).await
        })
        .await
    }

    /// Reserves the memory of the next step. If the request has become long, also moves the handler to a thread for
    /// computation until it next waits.
    #[inline]
    pub async fn admit(&self, work: Work) -> Result<(), Problem> {
        if self.memory.add(work.memory) && self.server.node.get().is_some() {
            Box::pin(self.memory.reserve_within(self.tenant()?, self.wait_limit())).await?;
        }
        if self.offload.add(work.cpu_ns) && self.server.node.get().is_some() {
            self.offload.enter(work.cpu_ns).await;
        }
        Ok(())
    }

    /// As [`Self::admit`], for memory that later steps or the responses of nodes will use and count themselves.
    pub async fn admit_ahead(&self, work: Work) -> Result<(), Problem> {
        self.admit(work).await?;
        self.memory.release(work.memory);
        Ok(())
    }

    /// Reserves memory within a step, which cannot wait.
    pub fn reserve_now(&self, bytes: usize) -> Result<(), Problem> {
        if self.memory.add(bytes) && self.server.node.get().is_some() {
            self.memory.reserve(self.tenant()?)?;
        }
        Ok(())
    }

    pub fn set_expansion(&self, expansion: Expansion) {
        self.expansion.store(expansion as usize, Relaxed);
    }

    /// Admits the response of a node before the current request, if there is one, decodes it. A refusal ends that
    /// request at once, because the cluster client would take an error for a failure of the node.
    pub async fn admit_response(bytes: usize) {
        let unadmitted = CURRENT.try_with(|context| match context.expansion.load(Relaxed) {
            0 => None,
            // Waiting would count as the node's latency.
            1 => context.reserve_now(bytes).err().map(|problem| (context.clone(), Err(Box::new(problem)))),
            factor => Some((context.clone(), Ok(factor))),
        });
        let Ok(Some((context, factor))) = unadmitted else { return };
        Box::pin(async move {
            let admitted = match factor {
                Ok(factor) => {
                    context.admit(Work { memory: factor * bytes, cpu_ns: RESPONSE_NS_PER_BYTE * bytes }).await
                }
                Err(problem) => Err(*problem),
            };
            if let Err(problem) = admitted {
                context.offload.abort::<()>(problem).await;
            }
        })
        .await;
    }

    /// Sets what the errors of a write say about its outcome, unless they know it themselves.
    pub fn set_may_have_written(&self, may_have_written: Option<bool>) {
        *lock(&self.may_have_written) = may_have_written;
    }

    /// An error in the format of the request's route.
    pub fn refuse(&self, mut problem: Problem) -> Response {
        problem.may_have_written = problem.may_have_written.or(*lock(&self.may_have_written));
        if rondb::serves(self.uri.path()) { rondb::refuse(problem) } else { problem.into_response() }
    }

    fn wait_limit(&self) -> Duration {
        (self.time_left(2 * WAIT_DEFAULT).unwrap_or_default() / 2).min(WAIT_MAX)
    }

    /// The project that the path names, or an empty string.
    fn project(&self) -> &str {
        let mut segments = self.uri.path().split('/').skip(1);
        match [(); 4].map(|()| segments.next().unwrap_or_default()) {
            ["v1", "views" | "groups" | "sources" | "projects", project, _] | ["0.1.0", project, _, "pk-read"] => {
                project
            }
            _ => "",
        }
    }
}

pub(super) fn deadline_exceeded() -> Problem {
    Problem::new(
        ErrorCode::DeadlineExceeded,
        "deadline exceeded; any requested change may or may not have been applied",
    )
}

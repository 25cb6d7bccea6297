//! Following a view that is dropped and defined again under the same name, or whose project moves to another cluster.
//!
//! 1. A view that was opened by name asks nodes to reject its reads once it is dropped. Until then it costs nothing.
//! 2. After a `NotFound`, the name is looked up. A new definition with the same keys and columns serves this read and
//!    all later ones. Any other definition is an error, because a model would get columns that it does not expect.
//! 3. While the name is undefined, the dropped definition stays readable as long as its feature groups exist. Nodes
//!    cannot tell when the name is reused, so it is looked up again whenever a response shows newer metadata.
//! 4. Newer metadata also makes a task check the project's cluster. It connects to a new one before reads go there;
//!    until then the old cluster serves them as a mirror.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use stoa_env::{BootTime, TaskGroup, Transport};
use stoa_protocol::catalog::parse_full_name;
use stoa_protocol::message::{Kind, ViewAnswer as ViewDefinition, ViewRequest};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::widen::widens;
use stoa_protocol::{ErrorBody, ErrorCode, MapVersion};
use tokio::sync::{Mutex, oneshot, watch};

use crate::cluster::client::{Client, Inner, OPEN_DEADLINE};
use crate::cluster::locate::AsOf;
use crate::error::{CallError, ReadError};
use crate::read::answer::ViewAnswer;
use crate::read::open::view_not_opened;
use crate::read::plan::{ColumnPlan, ViewPlan};
use crate::read::rows::Rows;
use crate::read::view::{Binding, ReadOptions, View};

/// The pause before a project's cluster is checked. It doubles after each failure, up to the maximum.
const CHECK_PAUSE: Duration = Duration::from_millis(200);
const CHECK_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Tracks the current definition of a view's name. All clones of the view share it.
pub(crate) struct Redefinition<T: Transport> {
    /// Unset until the first lookup, so that reads of a view that was never dropped take no lock.
    latest: OnceLock<watch::Sender<Arc<Lookup<T>>>>,
    /// Held during a lookup: concurrent reads share one.
    looking_up: Arc<Mutex<()>>,
    /// What the caller expects of any later definition.
    opened: Arc<ViewPlan>,
    tasks: TaskGroup,
}

struct Lookup<T: Transport> {
    /// The lookup reflects at least this version of the cluster metadata.
    version: MapVersion,
    /// The definition that reads use.
    view: View<T>,
    /// Whether the name has a definition that cannot be followed.
    is_incompatible: bool,
}

impl<T: Transport> Lookup<T> {
    fn is_in_cluster_of(&self, view: &View<T>) -> bool {
        self.view.inner.shared.cluster == view.inner.shared.cluster
    }
}

impl<T: Transport> Redefinition<T> {
    pub(crate) fn start(view: View<T>, opened: Arc<ViewPlan>) -> Arc<Self> {
        let this =
            Arc::new(Self { latest: OnceLock::new(), looking_up: Arc::default(), opened, tasks: TaskGroup::new() });
        if view.inner.shared.transport.reaches_other_clusters() {
            this.tasks.spawn("view relocation watcher", Self::follow_project(Arc::downgrade(&this), view));
        }
        this
    }

    /// The client that serves reads. `None` before the first lookup.
    pub(crate) fn client(&self) -> Option<Arc<Inner<T>>> {
        self.latest().map(|previous| previous.view.inner.clone())
    }

    async fn follow_project(this: Weak<Self>, opened: View<T>) {
        let mut pause = CHECK_PAUSE;
        loop {
            stoa_env::sleep(pause).await;
            let Some(this) = this.upgrade() else { return };
            let current = this.latest().map_or_else(|| opened.clone(), |previous| previous.view.clone());
            let (shared, client) = (current.inner.shared.clone(), Client { inner: current.inner.clone() });
            let version = shared.routes().map().version;
            pause = CHECK_PAUSE_MAX.min(pause * 2);
            let Ok(found) = client.find_project(&opened.plan().name, AsOf::Seen).await else { continue };
            if found.inner.shared.cluster == shared.cluster {
                drop(this);
                // A read may switch clusters meanwhile, so this cluster's changes are not awaited forever.
                _ = stoa_env::timeout(CHECK_PAUSE_MAX, shared.routes_after(version)).await;
                pause = CHECK_PAUSE;
                continue;
            }
            // This also opens the connections.
            found.wait_for_nodes(shared.now().plus(OPEN_DEADLINE)).await;
            let _guard = this.looking_up.lock().await;
            if let Ok(lookup) = look_up(current, &this.opened).await
                && lookup.view.inner.shared.cluster != shared.cluster
            {
                this.set(&Arc::new(lookup));
            }
        }
    }

    fn set(&self, found: &Arc<Lookup<T>>) {
        self.latest.get_or_init(|| watch::Sender::new(found.clone())).send_replace(found.clone());
    }

    /// Reads through the current definition of the name under which `opened` was opened.
    pub(crate) async fn get(
        self: &Arc<Self>,
        opened: &View<T>,
        rows: &Rows,
        options: &ReadOptions,
        started: BootTime,
    ) -> Result<ViewAnswer, ReadError> {
        let previous = self.latest();
        let view = previous.as_ref().map_or(opened, |previous| &previous.view);
        let result = view.get_once(rows, options, started).await;
        let may_be_redefined = match &result {
            Ok(_) => {
                view.binding == Binding::Detached
                    && previous.as_ref().is_some_and(|previous| previous.version != view.inner.shared.newest_seen())
            }
            Err(error) => {
                matches!(error.code(), Some(ErrorCode::NotFound | ErrorCode::WrongCluster))
                    || view.inner.shared.is_outdated()
            }
        };
        if !may_be_redefined {
            return result;
        }
        Box::pin(self.get_again(view, result, rows, options, started)).await
    }

    fn latest(&self) -> Option<Arc<Lookup<T>>> {
        self.latest.get().map(|latest| latest.borrow().clone())
    }

    /// Looks the name up after `used` gave `result`, and reads again if reads now use another definition.
    async fn get_again(
        self: &Arc<Self>,
        used: &View<T>,
        result: Result<ViewAnswer, ReadError>,
        rows: &Rows,
        options: &ReadOptions,
        started: BootTime,
    ) -> Result<ViewAnswer, ReadError> {
        let left = started.plus(options.deadline).since(used.inner.shared.now());
        let found = stoa_env::timeout(left, self.refresh(used)).await.ok().flatten();
        let name = &used.plan().name;
        match found {
            Some(Ok(found)) if found.is_incompatible => {
                let message = "the view was redefined with different keys or columns; open it again";
                Err(ReadError::Rejected { view: name.clone(), error: ErrorBody::new(ErrorCode::NotFound, message) })
            }
            Some(Ok(found))
                if (found.view.id, found.view.binding) == (used.id, used.binding)
                    && found.is_in_cluster_of(used)
                    && !used.inner.shared.is_outdated() =>
            {
                result
            }
            Some(Ok(found)) => found.view.get_once(rows, options, started).await,
            Some(Err(error @ ReadError::Unreachable { .. })) => result.map_err(|_| error),
            Some(Err(error)) => Err(error),
            None => result.map_err(|_| {
                let message = "the view or its feature groups were dropped, and the deadline expired during the lookup";
                ReadError::Rejected { view: name.clone(), error: ErrorBody::new(ErrorCode::NotReady, message) }
            }),
        }
    }

    /// A lookup that reflects all metadata that the client has seen. `None` if the runtime is shutting down.
    async fn refresh(self: &Arc<Self>, used: &View<T>) -> Option<Result<Arc<Lookup<T>>, ReadError>> {
        let version = used.inner.shared.newest_seen();
        let guard = self.looking_up.clone().lock_owned().await;
        let previous = self.latest();
        if let Some(previous) = previous.as_ref().filter(|previous| {
            used.inner.shared.is_current_at(previous.version, version) || !previous.is_in_cluster_of(used)
        }) {
            return Some(Ok(previous.clone()));
        }
        let (this, current) = (self.clone(), previous.as_ref().map_or(used, |previous| &previous.view).clone());
        let (sender, receiver) = oneshot::channel();
        // Spawn a task, so that a lookup that outlasts the deadline of one read still serves the next.
        used.inner.tasks.spawn("look up a dropped view", async move {
            let found = look_up(current, &this.opened).await.map(Arc::new);
            if let Ok(found) = &found {
                this.set(found);
            }
            drop(guard);
            _ = sender.send(found);
        });
        receiver.await.ok()
    }
}

async fn look_up<T: Transport>(current: View<T>, opened: &ViewPlan) -> Result<Lookup<T>, ReadError> {
    let (client, name) = (Client { inner: current.inner.clone() }, &current.plan().name);
    let (project, short, version) = parse_full_name("the name of a view", name)?;
    let request = ViewRequest { project, name: short, version };
    let version = client.inner.shared.newest_seen();
    let client = match Box::pin(client.find_project(name, AsOf::Seen)).await {
        Ok(found) => found,
        // This cluster may still serve the view as a mirror.
        Err(_) => client,
    };
    let found_version = client.inner.shared.newest_seen();
    // Any node can answer, so this works without the metadata group.
    let found: Result<Tagged<ViewDefinition>, CallError> = client.fetch_no_sync(Kind::View, &request).await;
    let definition = match found {
        Ok(definition) => definition,
        Err(error) if error.refusal().is_some_and(|refusal| refusal.code == ErrorCode::NotFound) => {
            return Ok(Lookup { version, view: current.bound(Binding::Detached), is_incompatible: false });
        }
        Err(error) => return Err(view_not_opened(name, error)),
    };
    let new = client.open_view(&definition).await?;
    let is_incompatible = !can_replace(opened, new.plan()) || !new.has_signature_of(&current);
    // Nodes reject the dropped definition, and their responses tell the client when to look again.
    let (view, version) = if is_incompatible { (current, version) } else { (new, found_version) };
    Ok(Lookup { version, view: view.bound(Binding::Catalog), is_incompatible })
}

/// Whether code that was written for `old` reads `new` correctly. Statuses are per feature group, so the columns must
/// be grouped in the same way. Types may be wider, as after a schema change.
fn can_replace(old: &ViewPlan, new: &ViewPlan) -> bool {
    let fits = |(old, new): (&ColumnPlan, &ColumnPlan)| {
        (&old.name, old.group) == (&new.name, new.group) && (old.ty == new.ty || widens(old.ty, new.ty))
    };
    old.keys == new.keys
        && old.groups.len() == new.groups.len()
        && old.columns.len() == new.columns.len()
        && old.columns.iter().zip(&new.columns).all(fits)
}

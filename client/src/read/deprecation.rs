//! Keeps the deprecation notice of an open view current. A service usually opens a view long before it is deprecated.
//!
//! A task fetches the view's definition again after the catalog has changed, so reads do no extra work.

use std::sync::{Arc, Weak};
use std::time::Duration;

use stoa_env::{TaskGroup, Transport};
use stoa_protocol::about::{DEPRECATED, Deprecated, FullName, Subject};
use stoa_protocol::message::{Kind, ViewAnswer as ViewDefinition, ViewRequest};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ErrorClass, MapVersion};
use tokio::sync::watch;

use crate::cluster::client::Client;
use crate::error::CallError;
use crate::read::view::View;

/// All clients see a change at about the same time, so their requests are spread over this long.
const JITTER_MS_MAX: u64 = 5_000;
/// The least time between two requests for one view. Removal dates are days away, and the catalog may change often.
const CHECK_PAUSE: Duration = Duration::from_secs(300);

/// The notice of a view that was opened by name. The task ends with the view's last clone.
pub(crate) struct DeprecationWatch {
    name: FullName,
    notice: watch::Sender<Option<Deprecated>>,
    tasks: TaskGroup,
}

impl DeprecationWatch {
    /// `notice` is at least as new as `version`.
    pub(crate) fn start<T: Transport>(
        view: View<T>,
        name: FullName,
        notice: Option<Deprecated>,
        version: MapVersion,
    ) -> Arc<Self> {
        let this = Arc::new(Self { name, notice: watch::Sender::new(None), tasks: TaskGroup::new() });
        this.set(&view.current_client(), notice);
        this.tasks.spawn("view deprecation watcher", Self::follow(Arc::downgrade(&this), view, version));
        this
    }

    pub(crate) fn notice(&self) -> Option<Deprecated> {
        self.notice.borrow().clone()
    }

    fn set<T: Transport>(&self, client: &Client<T>, notice: Option<Deprecated>) {
        if let Some(notice) = &notice {
            client.inner.shared.deprecations.warn_once(Subject::View(self.name.clone()), notice);
        }
        self.notice.send_replace(notice);
    }

    async fn follow<T: Transport>(this: Weak<Self>, view: View<T>, version: MapVersion) {
        let mut checked = (view.inner.shared.cluster, version);
        loop {
            let client = view.current_client();
            let shared = &client.inner.shared;
            let current = (shared.cluster, shared.newest_seen());
            if current == checked {
                // The view may move to another cluster meanwhile, so this cluster's changes are not awaited forever.
                _ = stoa_env::timeout(CHECK_PAUSE, shared.routes_after(checked.1)).await;
                continue;
            }
            stoa_env::sleep(Duration::from_millis(shared.entropy.next_u64() % JITTER_MS_MAX)).await;
            let Some(FullName { project, name, version }) = this.upgrade().map(|this| this.name.clone()) else {
                return;
            };
            let (current, request) = ((shared.cluster, shared.newest_seen()), ViewRequest { project, name, version });
            let found: Result<Tagged<ViewDefinition>, CallError> = client.fetch_no_sync(Kind::View, &request).await;
            match (found, this.upgrade()) {
                (Ok(found), Some(this)) => {
                    this.set(&client, found.fields.value(DEPRECATED).unwrap_or_default());
                    checked = current;
                }
                // A view that was dropped keeps its last notice.
                (Err(error), _) if error.class() == ErrorClass::Reject => checked = current,
                _ => {}
            }
            stoa_env::sleep(CHECK_PAUSE).await;
        }
    }
}

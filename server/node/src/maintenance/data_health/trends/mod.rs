//! Keeps the past results of drift checks on the nodes of the metadata group, outside the metadata.
//!
//! After each check, the leader exchanges the view's trends with the other members, and each side keeps the union. A
//! member that was down or has lost its disk thus catches up with the next check.

mod files;
mod series;

use std::collections::BTreeSet;
use std::time::Duration;

use stoa_catalog::{Catalog, Principal};
use stoa_protocol::about::FullName;
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::message::ViewRequest;
use stoa_protocol::trends::{TrendsRequest, ViewTrends, level};
use stoa_protocol::versions::TRENDS_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureView};

pub(super) use self::files::TrendFiles;
use super::{DataHealthMonitor, NODE_TIMEOUT};

impl DataHealthMonitor {
    /// Adds the points of a check that has just ended, and sets their time.
    pub(crate) async fn record_trends(&self, mut check: ViewTrends) -> Result<(), ErrorBody> {
        let (state, now_us) = (self.ctx.state(), self.clock.cluster_time_us());
        if state.cluster_version < TRENDS_VERSION {
            return Ok(());
        }
        check.features.iter_mut().flat_map(|trend| &mut trend.points).for_each(|point| point.at_us = now_us);
        let own = self.merge_trends(check).await?;
        let members = Vec::from_iter(state.map.metadata_nodes().map(|node| node.id));
        let kind = AnyKind::Added(AddedKind::MergeTrends);
        let responses = self.ctx.broadcast::<ViewTrends>(&members, kind, &own, NODE_TIMEOUT).await;
        let different: Vec<ViewTrends> = responses.into_values().flatten().filter(|theirs| *theirs != own).collect();
        for theirs in different {
            self.merge_trends(theirs).await?;
        }
        Ok(())
    }

    /// Adds points to this node's trends of a view, and returns the result.
    pub(crate) async fn merge_trends(&self, added: ViewTrends) -> Result<ViewTrends, ErrorBody> {
        self.trends.merge(added, self.clock.cluster_time_us()).await.map_err(disk_error)
    }

    /// Removes the trends of dropped views from this node.
    pub(super) async fn remove_dropped_trends(&self) {
        let state = self.ctx.state();
        if let Err(error) = self.trends.remove_where(|view| state.was_view_dropped(view)).await {
            tracing::warn!(%error, "cannot remove the trends of a dropped view");
        }
    }

    /// The requested trends that the caller may read.
    pub(crate) async fn report_trends(
        &self,
        (who, request): (Principal, TrendsRequest),
        timeout: Duration,
    ) -> Result<ViewTrends, ErrorBody> {
        let state = self.metadata.read_metadata(timeout, |machine| machine.state().clone()).await?;
        let FullName { project, name, version } = request.view.clone();
        let view = state.catalog.open_view(&who, &ViewRequest { project, name, version })?.view;
        let shown = readable(&state.catalog, &who, &view, &request.features)?;
        let mut found = self.trends.read(view.id, &request.view).await.map_err(disk_error)?;
        found.features.retain(|trend| shown.contains(trend.name.as_str()));
        series::expire(&mut found, self.clock.cluster_time_us());
        // As in live statistics, a comparison with a training set needs permission to read its whole view.
        if state.catalog.may_read_view(&who, &view).is_err() {
            for point in found.features.iter_mut().flat_map(|trend| &mut trend.points) {
                (point.level, point.is_ignored, point.psi) = (level::UNKNOWN, false, None);
            }
        }
        Ok(found)
    }
}

/// Those of the `wanted` features, or of all, that the caller may read. It is an error if that leaves none.
fn readable<'a>(
    catalog: &Catalog,
    who: &Principal,
    view: &'a FeatureView,
    wanted: &[String],
) -> Result<BTreeSet<&'a str>, ErrorBody> {
    let wanted = BTreeSet::from_iter(wanted.iter().map(String::as_str));
    let known = BTreeSet::from_iter(view.features.iter().map(|feature| feature.name.as_str()));
    if let Some(unknown) = wanted.difference(&known).next() {
        let message = format!("view {} has no stored feature {unknown:?}", view.full_name());
        return Err(ErrorBody::new(ErrorCode::NotFound, message));
    }
    let permitted = catalog.groups_of(view).flat_map(|group| {
        let id = group.id;
        catalog.readable(who, id).into_iter().map(move |at| (id, at))
    });
    let permitted = BTreeSet::from_iter(permitted);
    let selected = view.features.iter().filter(|feature| wanted.is_empty() || wanted.contains(feature.name.as_str()));
    let (shown, withheld): (Vec<_>, Vec<_>) = selected.partition(|of| permitted.contains(&(of.group, of.feature)));
    if let (None, Some(first)) = (shown.first(), withheld.first()) {
        catalog.may_read(who, first.group, &[first.feature])?;
    }
    Ok(shown.into_iter().map(|feature| feature.name.as_str()).collect())
}

fn disk_error(error: std::io::Error) -> ErrorBody {
    ErrorBody::new(ErrorCode::NotReady, format!("cannot access the file with the view's trends: {error}"))
}

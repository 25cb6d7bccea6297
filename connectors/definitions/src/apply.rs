//! Plans and applies definitions.

use std::collections::BTreeMap;
use std::time::Duration;

use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::MapVersion;
use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::consequence::Consequence;
use stoa_protocol::extension::Extended;
use stoa_protocol::versions::CATALOG_VERSION;

use crate::fan_out::FanOut;
use crate::memory::memory_warnings;
use crate::{Changes, Delete, Loss, REVIEW_DEADLINE, plan_rebuilds, review_changes};

/// Long enough for a leader election on a busy machine.
const APPLY_DEADLINE: Duration = Duration::from_secs(30);

/// The result of [`plan`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Planned {
    /// What [`apply`] would change.
    pub changes: Changes,
    /// What it would destroy or break.
    pub consequences: Vec<Consequence>,
    /// Messages for the user.
    pub warnings: Vec<String>,
}

/// The result of [`apply`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Applied {
    /// The number of definitions created or changed.
    pub defined: usize,
    /// The number that the catalog already had.
    pub unchanged: usize,
    /// The number deleted.
    pub deleted: usize,
    /// The feature groups and views among those.
    pub dropped: Vec<Subject>,
    /// The rows and checkpoints deleted, by the name of their definition.
    pub losses: BTreeMap<String, Loss>,
    /// What was destroyed or broken.
    pub consequences: Vec<Consequence>,
    /// The resulting catalog version.
    pub version: MapVersion,
    /// Messages for the user.
    pub warnings: Vec<String>,
}

impl Applied {
    fn nothing(unchanged: usize, version: MapVersion) -> Self {
        Self {
            defined: 0,
            unchanged,
            deleted: 0,
            dropped: Vec::new(),
            losses: BTreeMap::new(),
            consequences: Vec::new(),
            version,
            warnings: Vec::new(),
        }
    }
}

/// Finds what [`apply`] would change. Fails if the catalog would reject the change, apart from what awaits a rebuild.
pub async fn plan(
    client: &Client<impl Transport>,
    wanted: Extended<Vec<Definition>>,
    delete: Delete,
) -> anyhow::Result<Planned> {
    let mut changes = Changes::find_extended(client, wanted, delete).await?;
    Box::pin(plan_rebuilds(client, &mut changes)).await?;
    let assessment = review_changes(client, &mut changes, REVIEW_DEADLINE).await;
    let mut warnings = Vec::new();
    if !changes.is_empty() {
        let request = changes.request_extended();
        client.plan_extended(&request).await?;
        warnings.extend(erasure_warnings(client, &request.base.definitions).await);
        warnings.extend(rebuild_warnings(client, &changes).await);
        warnings.extend(memory_warnings(client, &changes, &request.extensions).await);
        changes.fan_outs = Box::pin(FanOut::of_views(client, &changes)).await;
        warnings.extend(changes.fan_outs.iter().filter_map(|(view, fan_out)| fan_out.warning(view)));
    }
    let consequences = changes.consequences().cloned().collect();
    warnings.extend(assessment.review.warnings);
    Ok(Planned { changes, consequences, warnings })
}

/// Applies definitions atomically, unless that has consequences which `client` does not [accept](Client::accepting).
/// [`crate::confirm_nodes`] waits for the change to reach every node.
pub async fn apply(
    client: &Client<impl Transport>,
    wanted: Extended<Vec<Definition>>,
    delete: Delete,
) -> anyhow::Result<Applied> {
    let is_plain = delete == Delete::Nothing && wanted.extensions.is_empty() && wanted.omissions.is_empty();
    if is_plain && !supports_changes(client).await {
        let answer = client.apply(wanted.base, APPLY_DEADLINE).await?;
        let (defined, unchanged) = (answer.created as usize, answer.unchanged as usize);
        return Ok(Applied { defined, ..Applied::nothing(unchanged, answer.version) });
    }
    let mut changes = Changes::find_extended(client, wanted, delete).await?;
    let [created, changed, deleted, unchanged] = changes.counts();
    let assessment = review_changes(client, &mut changes, REVIEW_DEADLINE).await;
    assessment.check()?;
    let consequences = assessment.consequences().cloned().collect();
    let mut warnings = assessment.review.warnings;
    if changes.is_empty() {
        return Ok(Applied { warnings, ..Applied::nothing(unchanged, client.catalog_version()) });
    }
    let request = changes.request_extended();
    warnings.extend(memory_warnings(client, &changes, &request.extensions).await);
    let version = client.change_extended(&request, APPLY_DEADLINE).await?.version;
    warnings.extend(erasure_warnings(client, &request.base.definitions).await);
    warnings.extend(rebuild_warnings(client, &changes).await);
    let dropped = request.base.gone.iter().filter_map(|id| match id {
        DefinitionId::Of(subject @ (Subject::Group(_) | Subject::View(_))) => Some(subject.clone()),
        _ => None,
    });
    Ok(Applied {
        defined: created + changed,
        unchanged,
        deleted,
        dropped: dropped.collect(),
        losses: changes.losses(),
        consequences,
        version,
        warnings,
    })
}

/// Whether the cluster version allows change requests. It may not during an upgrade, or just after bootstrap.
async fn supports_changes(client: &Client<impl Transport>) -> bool {
    for node in &client.map().nodes {
        if let Ok(status) = client.status(node.id, Duration::from_secs(1)).await {
            return status.cluster_version >= CATALOG_VERSION;
        }
    }
    false
}

/// A warning for each changed source that feeds aggregates. A failed check is ignored.
async fn rebuild_warnings(client: &Client<impl Transport>, changes: &Changes) -> Vec<String> {
    let mut warnings = Vec::new();
    for source in changes.corrected_sources() {
        let found = client.definitions(&[DefinitionId::Of(Subject::Group(source.group.clone()))]).await;
        if found.is_ok_and(|found| found.iter().any(Definition::has_aggregates)) {
            warnings.push(format!(
                "the change to source {} applies only to new records; to correct earlier ones, run `stoa rebuild {}` after applying it",
                source.full_name(),
                source.group
            ));
        }
    }
    warnings
}

/// A warning for each entity among the definitions that an erasure list applies to. A failed check is ignored.
async fn erasure_warnings(client: &Client<impl Transport>, definitions: &[Definition]) -> Vec<String> {
    if !definitions.iter().any(|definition| matches!(definition, Definition::Entity(_))) {
        return Vec::new();
    }
    let scopes = client.erasure_scopes().await.unwrap_or_default();
    let warnings = definitions.iter().filter_map(|definition| {
        let Definition::Entity(entity) = definition else { return None };
        let scope = scopes.iter().find(|scope| scope.positions(entity).is_some())?;
        let columns = Vec::from_iter(scope.columns.iter().map(|column| column.name.as_str())).join(", ");
        Some(format!(
            "`stoa forget` has erased keys by {columns}, and entity {} drops old rows of these keys too; rename its \
             key column if it identifies something else",
            entity.name
        ))
    });
    warnings.collect()
}

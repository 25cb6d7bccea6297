//! Finds the changes that need a rebuild, and their consequences. The rebuild itself runs in Python.

use serde_json::{Value, json};
use stoa_catalog::needs_rebuild;
use stoa_client::{AdminError, Client};
use stoa_env::Transport;
use stoa_protocol::Wire;
use stoa_protocol::about::FullName;
use stoa_protocol::catalog::Definition;
use stoa_protocol::consequence::{Accepted, Consequence, ConsequenceKind};
use stoa_protocol::extension::Extended;
use stoa_protocol::generation::GenerationCommand;
use stoa_protocol::rebuild::{RebuildCommand, Redefinition};

use crate::{Changes, Delete};

/// The [jobs](rebuild_job) that must run before [`crate::apply`] can take these definitions.
///
/// # Errors
/// If there are any, and the rest of the change is rejected or any of its consequences is not accepted.
pub async fn rebuilds_before_apply(
    client: &Client<impl Transport>,
    wanted: &Extended<Vec<Definition>>,
    delete: Delete,
    accepted: Accepted,
) -> anyhow::Result<Vec<Value>> {
    if !wanted.base.iter().any(Definition::has_aggregates) {
        return Ok(Vec::new());
    }
    let changes = Changes::find_extended(client, wanted.clone(), Delete::Nothing).await?;
    if !changes.changed_groups().any(|(old, new)| needs_rebuild(old, new)) {
        return Ok(Vec::new());
    }
    let crate::Planned { changes, consequences, .. } = Box::pin(crate::plan(client, wanted.clone(), delete)).await?;
    accepted.check(&consequences).map_err(AdminError::from)?;
    Ok(changes.rebuilds().iter().map(|group| rebuild_job(group, &changes.redefinition(group), accepted)).collect())
}

/// What `python/package/stoa/offline/_repair/rebuild.py` needs to know, apart from its options.
pub fn rebuild_job(group: &FullName, change: &Redefinition, accepted: Accepted) -> Value {
    json!({
        "group": group.to_string(),
        "change": String::from_iter(change.to_bytes().iter().map(|byte| format!("{byte:02x}"))),
        "changes_sources": change.sources().next().is_some(),
        "accept": Vec::from_iter(accepted.kinds().map(ConsequenceKind::name)),
    })
}

/// What a rebuild with this change would destroy or break.
pub async fn assess_rebuild(
    client: &Client<impl Transport>,
    group: &FullName,
    change: Redefinition,
) -> Result<Vec<Consequence>, AdminError> {
    let step = (client.generations(&group.to_string()).await?.current.id, RebuildCommand::Stage((0, change)));
    client.assess_generation(GenerationCommand::Rebuild(step.into())).await
}

/// Adds the rebuilds and their consequences to `changes`, whose request then leaves out what must wait for them.
pub async fn plan_rebuilds(client: &Client<impl Transport>, changes: &mut Changes) -> Result<(), AdminError> {
    let mut found = Vec::new();
    for (old, _) in changes.changed_groups().filter(|(old, new)| needs_rebuild(old, new)) {
        // The catalog explains how to rebuild a feature group of another cluster.
        if client.for_project(&old.project).await?.map().cluster != client.map().cluster {
            continue;
        }
        let name = FullName { project: old.project.clone(), name: old.name.clone(), version: old.version };
        let message = format!("rebuilds its aggregates, as `stoa rebuild {name} -f FILE` does");
        let mut consequences = vec![Consequence {
            kind: ConsequenceKind::Rebuild,
            subject: format!("group {name}"),
            count: None,
            message,
        }];
        let assessed = assess_rebuild(client, &name, changes.redefinition(&name)).await?;
        // The other kinds show in the definitions, and so the review of the whole change finds them.
        consequences.extend(assessed.into_iter().filter(|one| one.kind == ConsequenceKind::ChangeModelInputs));
        found.push((name, consequences));
    }
    found.into_iter().for_each(|(name, consequences)| changes.add_rebuild(name, consequences));
    Ok(())
}

//! What a planned move of a project destroys. Only the rows that are served move, and nothing that could undo a change.

use stoa_client::Client;
use stoa_env::QuicTransport;
use stoa_erasure::count;
use stoa_federation::is_flushed;
use stoa_protocol::about::Subject;
use stoa_protocol::consequence::Consequence;
use stoa_protocol::consequence::ConsequenceKind::{DeleteRows, DeleteTrainingSets, ExpireRows};
use stoa_runtime::operator::REQUEST_LIMIT;

use super::force::EXPIRED_ROWS;

/// The loss of offline-only rows that exist nowhere else.
pub(super) async fn lost_rows(home: &Client<QuicTransport>, project: &str) -> anyhow::Result<Vec<Consequence>> {
    let (old, mut all) = (home.for_project(project).await?, Vec::new());
    for history in old.histories(REQUEST_LIMIT).await?.iter().filter(|history| history.group.project == project) {
        let name = history.group.to_string();
        if old.unserved(&name).await?.is_some() && !is_flushed(history.group_id, &old).await {
            let message = "loses the offline-only rows that are not archived yet, unless you start its archiver first";
            all.push(Consequence {
                kind: DeleteRows,
                subject: format!("group {name}"),
                count: None,
                message: message.into(),
            });
        }
    }
    Ok(all)
}

/// The loss of what could undo a change. Leaves out the consequences that affect nothing.
pub(super) async fn lost_undos(home: &Client<QuicTransport>, project: &str) -> anyhow::Result<Vec<Consequence>> {
    let (old, mut all) = (home.for_project(project).await?, Vec::new());
    let mut add = |kind, subject, count, message| all.push(Consequence { kind, subject, count, message });
    for group in old.all_generations(REQUEST_LIMIT).await?.iter().filter(|group| group.name.project == project) {
        let subject = format!("group {}", group.name);
        if let Some(previous) = &group.previous {
            let rows = old.fence_generation(&group.name.to_string(), previous.id).await.ok().map(|fenced| fenced.rows);
            let size = rows.map(|rows| format!(" of {}", count(rows, "row"))).unwrap_or_default();
            let message = format!("deletes the previous generation{size}, which a rollback would bring back");
            add(DeleteRows, subject.clone(), rows, message);
        }
        if group.staged.is_some() {
            add(DeleteRows, subject, None, "deletes the rows of an unfinished replacement or restore".into());
        }
    }
    for kept in old.kept_drops(Some(project), REQUEST_LIMIT).await? {
        let (subject, sets) = (kept.subject.to_string(), u64::from(kept.training_sets));
        let (kind, number, what) = match kept.subject {
            Subject::Group(_) => (DeleteRows, None, "rows".to_owned()),
            _ => (DeleteTrainingSets, Some(sets), count(sets, "named training set")),
        };
        add(kind, subject, number, format!("deletes the {what} that an undo of its drop would bring back"));
    }
    // A cluster that rejects the request is too old to have grace periods.
    for group in home.shortened_ttls(project).await.unwrap_or_default() {
        add(ExpireRows, format!("group {group}"), None, format!("its TTL {EXPIRED_ROWS}"));
    }
    all.retain(|consequence| !consequence.is_harmless());
    Ok(all)
}

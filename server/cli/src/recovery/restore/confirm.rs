//! The questions that `stoa restore` asks between its plan and its first change.

use anyhow::ensure;
use stoa_backup::{Error, GroupOutcome, Manifest, RestoreReport, TakeoverDecision};
use stoa_erasure::count;
use stoa_protocol::consequence::{Accepted, Consequence, ConsequenceKind};

use crate::common::accept;
use crate::common::format::time;
use crate::common::takeover;
use crate::common::terminal::{agrees, note, print_text, read_answer};

/// Where the answers come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Answers {
    /// `--yes`.
    Yes,
    Terminal,
    /// A script, which agrees to nothing.
    Defaults,
}

/// Fails unless empty nodes are to form a cluster, as `plan` describes.
pub(super) fn new_cluster(plan: &str, answers: Answers) -> anyhow::Result<()> {
    note(plan);
    ensure!(
        answers == Answers::Yes || (answers == Answers::Terminal && agrees("Continue?")?),
        "nothing was restored: the nodes have not formed a cluster. To replace a lost cluster, pass --yes. For a copy of \
         one that is still in use, run `stoa init` first"
    );
    Ok(())
}

pub(super) fn consequences(plan: &RestoreReport) -> Vec<Consequence> {
    let rows = plan.groups.iter().filter(|group| group.deletes_rows_first()).map(deleted_rows);
    let sets = plan.deleted_training_sets.iter().map(|(view, sets)| Consequence {
        kind: ConsequenceKind::DeleteTrainingSets,
        subject: format!("view {view}"),
        count: Some(*sets),
        message: format!("deletes {}, because the backup has other features", count(*sets, "named training set")),
    });
    rows.chain(sets).collect()
}

/// Fails if the restore deletes something that no rollback brings back, unless that is accepted.
pub(super) fn deletion(plan: &RestoreReport, accepted: Accepted, answers: Answers) -> Result<(), Error> {
    match accepted.check(&consequences(plan)) {
        Err(refusal) if answers == Answers::Terminal && accept::ask(refusal.clone()).is_ok() => Ok(()),
        checked => Ok(checked?),
    }
}

/// Asks in a terminal whether the archiver takes over the history tables. Neither answer is safe as a default.
pub(super) fn takeover(plan: &RestoreReport, manifest: &Manifest, answers: Answers) -> Result<TakeoverDecision, Error> {
    let ask = |steps| {
        print_text(&format!("The archiver can:\n{steps}"))?;
        read_answer("Answer no for a copy of a cluster that is still in use. Take over the history? [y/n]")
    };
    match (answers, describe_takeover(plan, manifest)) {
        (Answers::Terminal, Some(steps)) => match ask(steps).map(|answer| answer.to_lowercase()).as_deref() {
            Ok("y" | "yes") => Ok(TakeoverDecision::Confirmed),
            Ok("n" | "no") => Ok(TakeoverDecision::Declined),
            Ok(_) => Ok(TakeoverDecision::Undecided),
            Err(error) => Err(Error::Refused(format!("nothing was restored: {error:#}"))),
        },
        _ => Ok(TakeoverDecision::Undecided),
    }
}

/// `None` if the restore interrupts no history.
pub(super) fn describe_takeover(plan: &RestoreReport, manifest: &Manifest) -> Option<String> {
    let groups = Vec::from_iter(plan.takeovers.iter().map(|of| (&of.takeover.group, of.has_aggregates)));
    let saved = plan.takeovers.iter().find(|of| of.takeover.generation.is_some()).or(plan.takeovers.first())?;
    let gap = format!("between the backup of {} and now", time(manifest.started_us));
    Some(takeover::describe(&groups, &saved.takeover.cluster.to_string(), &gap))
}

fn deleted_rows(group: &GroupOutcome) -> Consequence {
    let rows = group.replaced.filter(|(_, is_exact)| *is_exact).map(|(rows, _)| rows);
    let deleted = rows.map_or("its current rows".to_owned(), |rows| count(rows, "current row"));
    Consequence {
        kind: ConsequenceKind::DeleteRows,
        subject: format!("group {}", group.name),
        count: rows,
        message: format!(
            "deletes {deleted} first, so reads fail until the restore ends and no rollback can undo it (more memory, or \
             fewer feature groups at a time with --group, may avoid that)"
        ),
    }
}

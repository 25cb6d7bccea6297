//! Each operation that changes something states the consequences that a caller must accept, or why it has none.

use std::collections::BTreeSet;

use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::consequence::ConsequenceKind::{self, *};
use stoa_protocol::cost::Cost;
use stoa_protocol::message::Kind;
use stoa_tests::repository;

enum Statement {
    Has(&'static [ConsequenceKind]),
    Harmless(#[expect(dead_code, reason = "it is for the reader")] &'static str),
}
use Statement::{Harmless, Has};

const OF_DEFINITIONS: Statement =
    Has(&[DeleteRows, ExpireRows, ClearFeatures, DeleteCheckpoints, BreakReaders, DeleteTrainingSets]);
/// Joining and leaving need a confirmation of their own.
const OF_MOVES: Statement = Has(&[DeleteRows, ExpireRows, DeleteTrainingSets]);
const BOOKKEEPING: Statement = Harmless("it records progress or waits for writes, and changes no row or definition");
const ERASURE: Statement = Harmless("it is a step of an erasure, whose request names the keys to delete");
const ACCESS: Statement = Harmless("access must change at once, and no data is lost");
const PLACEMENT: Statement = Harmless("it moves or adds replicas, which keep their rows");
const OWN_CONFIRMATION: Statement = Harmless("its command lists the losses, and needs a confirmation of its own");

#[test]
fn every_operation_that_changes_something_states_its_consequences() {
    let missing = Vec::from_iter(changing_kinds().filter(|kind| statement(*kind).is_none()));
    assert!(missing.is_empty(), "add {missing:?} to `statement` in {}, and to docs/guides/consequences.md", file!());
}

#[test]
fn every_kind_of_consequence_has_an_operation_and_a_row_in_the_manual() -> anyhow::Result<()> {
    let stated = changing_kinds().filter_map(statement).flat_map(|of| if let Has(kinds) = of { kinds } else { &[] });
    let stated = BTreeSet::from_iter(stated.map(|kind| kind.name()));
    let manual = std::fs::read_to_string(repository("docs/guides/consequences.md"))?;
    let rows = manual.lines().filter_map(|line| Some(line.strip_prefix("| `")?.split_once('`')?.0));
    assert_eq!(stated, BTreeSet::from_iter(rows));
    assert_eq!(stated, BTreeSet::from_iter(ConsequenceKind::ALL.iter().map(|kind| kind.name())));
    Ok(())
}

fn changing_kinds() -> impl Iterator<Item = AnyKind> {
    let all = Kind::ALL.iter().copied().map(AnyKind::Base).chain(AddedKind::ALL.iter().copied().map(AnyKind::Added));
    all.filter(|kind| matches!(kind.cost(), Cost::Change | Cost::Report | Cost::Rows) && *kind != Kind::Read)
}

fn statement(kind: AnyKind) -> Option<Statement> {
    match kind {
        AnyKind::Base(kind) => base_statement(kind),
        AnyKind::Added(kind) => added_statement(kind),
    }
}

fn base_statement(kind: Kind) -> Option<Statement> {
    use Kind as K;
    Some(match kind {
        K::Apply | K::Change => OF_DEFINITIONS,
        K::Drop => Has(&[DeleteRows, BreakReaders, DeleteTrainingSets]),
        // A load of a table's changes can delete most rows, and a load of events can repeat earlier ones.
        K::Write => Has(&[DeleteRows, CountTwice]),
        K::Backup => Has(&[DeleteRows, DeleteTrainingSets]),
        K::ChangeTraining => Has(&[LabelLeak, CountTwice]),
        K::Restore => Harmless("it merges rows by event time"),
        K::Replace => Harmless("it writes a mirror, which its source can fill again"),
        K::Register => Harmless("it names the one consumer that it changes"),
        K::ControlSource => Harmless("it pauses a source, or moves it to the position that it names"),
        K::Erase | K::Purge | K::PurgeMirror => ERASURE,
        K::Keys => ACCESS,
        K::Placement | K::Repartition | K::Lifecycle => PLACEMENT,
        K::Federate => OF_MOVES,
        K::Recover => OWN_CONFIRMATION,
        K::ReportSources | K::ReportHistory | K::FlushHistory | K::Sync | K::Progress | K::Fence => BOOKKEEPING,
        _ => return None,
    })
}

fn added_statement(kind: AddedKind) -> Option<Statement> {
    use AddedKind as K;
    Some(match kind {
        K::ChangeExtended => OF_DEFINITIONS,
        K::BackupExtended => Has(&[DeleteRows, DeleteTrainingSets]),
        K::ChangeKeptDrop => Has(&[DeleteRows]),
        K::ChangeGeneration => Has(&[DeleteRows, ExpireRows, ClearFeatures, UndoWrites, Rebuild, ChangeModelInputs]),
        K::FederateExtended => OF_MOVES,
        K::Failover | K::AcceptClocks => OWN_CONFIRMATION,
        K::Initialize => Harmless("it forms a cluster of empty nodes"),
        K::SetDefaultQuota => Harmless("it applies only to later projects"),
        K::FinishRefill => Harmless("it lets a feature group serve reads"),
        K::MergeRevocations | K::RevokeCertificates | K::MergeRevokedCertificates => ACCESS,
        K::StartPurge | K::RepeatPurge | K::UpdateErasures | K::ScanErasedRows => ERASURE,
        K::HoldGroups | K::FenceGeneration | K::AddBackupDestination | K::MergeTrends => BOOKKEEPING,
        K::RecordLoad | K::ReportChecks | K::SetTablePosition => BOOKKEEPING,
        _ => return None,
    })
}

#![allow(clippy::unwrap_used)] // a test's helper may fail loudly, as the test itself

#[allow(dead_code)] // a part of it is used here
#[path = "../../../../client/tests/support/mod.rs"]
mod support;

use std::io::Write;

use stoa_env::{Clock, RealClock};
use stoa_protocol::message::Kind;
use support::{Cluster, NodeBehavior, product};

use super::*;
use crate::{LoadSession, Silent};

const ROWS: u64 = 100;

fn file(rows: impl Iterator<Item = String>) -> tempfile::NamedTempFile {
    let mut file = tempfile::Builder::new().suffix(".csv").tempfile().unwrap();
    writeln!(file, "product_id,p_units").unwrap();
    rows.for_each(|row| writeln!(file, "{row}").unwrap());
    file
}

fn whole_file() -> tempfile::NamedTempFile {
    file((0..ROWS).map(|id| format!("{id},{}", id + 7)))
}

fn request(file: &tempfile::NamedTempFile, on_bad: OnBad) -> LoadRequest {
    LoadRequest {
        group: "test/product@1".into(),
        file: file.path().to_owned(),
        name: Some("daily".into()),
        on_bad,
        unknown_columns: UnknownColumns::Refuse,
        map: Vec::new(),
        text: TextOptions::default(),
        rows_per_batch: 2,
        at_us: None,
    }
}

/// A reader that sends the first `after` batches of a file, and then calls `then`.
fn reader(after: usize, then: fn() -> Result<(), ReadEnd>) -> impl FnOnce(&mut Output) -> Result<(), ReadEnd> + Send {
    let file = whole_file();
    let source = SourceFile::open(file.path(), &product(), LoadOptions::new(5)).unwrap();
    let set = Cluster::new().map().sets.remove(0);
    let mut batcher = Batcher::new(&product(), &source.features(), &set, 2).unwrap();
    let rows = source.column_chunks().unwrap().next().unwrap().unwrap();
    let batches: Vec<_> = batcher.push(&rows).into_iter().take(after).collect();
    move |send| {
        batches.into_iter().try_for_each(|batch| send.batch(batch))?;
        then()
    }
}

async fn carry(
    cluster: &Cluster,
    read: impl FnOnce(&mut Output) -> Result<(), ReadEnd> + Send + 'static,
) -> Result<LoadReport, LoadFailure> {
    let session = LoadSession { id: 9, is_known: false, now_us: 9 };
    let group = cluster.client().await.group("test/product@1").await.unwrap();
    let sender = BatchSender::new(group.clone(), session, Arc::new(Silent), None);
    transfer(
        read_on_a_thread(read).unwrap(),
        sender,
        (&EvictionCheck::default(), &group, session.id),
        None,
        LoadReport::default(),
    )
    .await
}

#[tokio::test]
async fn a_reader_panic_is_not_the_end_of_the_file() {
    let failure = carry(&Cluster::new(), reader(10, || panic!("as the test wants"))).await.unwrap_err();
    let LoadFailure::Interrupted { error: LoadError::Stopped { .. }, report } = failure else { panic!("{failure}") };
    assert_eq!(report.rows_acknowledged, 20);
    assert_eq!(report.acknowledged.values().map(|done| done.rows).sum::<u64>(), 20);
}

#[tokio::test]
async fn what_was_acknowledged_before_the_file_could_not_be_read_is_reported() {
    let fail = || Err(LoadError::Changed { path: "x".into() }.into());
    let failure = carry(&Cluster::new(), reader(10, fail)).await.unwrap_err();
    assert!(failure.to_string().contains("20 rows were acknowledged"), "{failure}");
    assert_eq!(failure.report().unwrap().rows_acknowledged, 20);
}

struct Panics;

impl Progress for Panics {
    fn checked(&self, _rows: u64, _total: Option<u64>) {}
    fn acknowledged(&self, _rows: u64, _total: Option<u64>) {
        panic!("as the test wants")
    }
}

#[tokio::test]
async fn a_writer_panic_fails_the_load_and_its_batches_are_reported() {
    let (cluster, file) = (Cluster::new(), whole_file());
    let client = cluster.client().await;
    let failure = load(&client, &request(&file, OnBad::Skip), Arc::new(Panics)).await.unwrap_err();
    let LoadFailure::Write { sequence, report, .. } = &failure else { panic!("{failure}") };
    assert_eq!(*sequence, 2);
    assert_eq!(report.rows_acknowledged, 2 * cluster.state().batches as u64);
}

#[tokio::test]
async fn a_failed_load_resumes_and_reports_the_earlier_rows() {
    let (cluster, file) = (Cluster::new(), whole_file());
    let client = cluster.client().await;
    let whole = request(&file, OnBad::Abort);
    cluster.set(1, NodeBehavior::Healthy);
    cluster.state().refuse_after = Some(9);
    let failure = load(&client, &whole, Arc::new(Silent)).await.unwrap_err();
    assert!(matches!(failure, LoadFailure::Write { .. }), "{failure}");
    let before = failure.report().unwrap().rows_acknowledged;
    assert_eq!((before, failure.report().unwrap().rows_read), (18, ROWS));
    cluster.state().refuse_after = None;
    let report = load(&client, &whole, Arc::new(Silent)).await.unwrap();
    assert_eq!((report.rows_read, report.rows_acknowledged, report.rows_before), (ROWS, ROWS, before));
    cluster.asked(Kind::Write);
    let again = load(&client, &whole, Arc::new(Silent)).await.unwrap();
    assert_eq!((again.rows_acknowledged, again.rows_before), (ROWS, ROWS));
    assert!(cluster.asked(Kind::Write).is_empty(), "nothing is sent twice");
    assert_eq!((report.was_loaded_before(), again.was_loaded_before()), (false, true));
    assert_eq!((report.fates.written, report.fates.unchanged), (ROWS - before, before));
    assert_eq!((again.fates.written, again.fates.unchanged), (0, ROWS));
}

#[tokio::test]
async fn a_load_that_reached_one_partition_before_it_died_keeps_the_time_of_its_beginning() {
    let (cluster, file) = (Cluster::new(), whole_file());
    let whole = request(&file, OnBad::Abort);
    (cluster.state().time_us, cluster.state().refuse_after) = (1_000, Some(1));
    load(&cluster.client().await, &whole, Arc::new(Silent)).await.unwrap_err();
    (cluster.state().time_us, cluster.state().refuse_after) = (2_000, None);
    let report = load(&cluster.client().await, &whole, Arc::new(Silent)).await.unwrap();
    assert_eq!((report.rows_before, report.began_us), (2, Some(1_000)));
    assert_eq!(cluster.state().event_times, [1_000].into(), "rows without event times have that of the beginning");
    // A load with another name writes the same rows with a newer time.
    let other = LoadRequest { name: Some("restore".into()), ..whole.clone() };
    let report = load(&cluster.client().await, &other, Arc::new(Silent)).await.unwrap();
    assert_eq!((report.rows_before, report.began_us), (0, Some(2_000)));
    assert_eq!(cluster.state().event_times, [1_000, 2_000].into());
}

#[tokio::test]
async fn a_time_that_was_given_holds_for_all_runs_of_a_load_and_another_one_makes_another_load() {
    let (cluster, file) = (Cluster::new(), whole_file());
    let client = cluster.client().await;
    let at = |at_us| LoadRequest { at_us: Some(at_us), ..request(&file, OnBad::Abort) };
    for (at_us, is_again) in [(-7, false), (5, false), (-7, true)] {
        let report = load(&client, &at(at_us), Arc::new(Silent)).await.unwrap();
        assert_eq!((report.was_loaded_before(), report.began_us), (is_again, None), "{at_us}");
    }
    assert_eq!(cluster.state().event_times, [-7, 5].into());
}

#[tokio::test]
async fn a_load_into_an_earlier_release_uses_the_local_clock() {
    let (cluster, file) = (Cluster::new(), whole_file());
    (cluster.state().is_early, cluster.state().time_us) = (true, 1_000);
    let before_us = RealClock.wall().0;
    let report = load(&cluster.client().await, &request(&file, OnBad::Abort), Arc::new(Silent)).await.unwrap();
    assert!(report.began_us.unwrap() >= before_us, "{report:?}");
    assert_eq!(report.fates.written, ROWS);
}

#[tokio::test]
async fn bad_rows_are_reported_by_line_and_abort_the_load_or_are_skipped() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    let file = file(["1,1", "2,many", "3,3", "4,4,4", "5,5"].into_iter().map(str::to_owned));
    let failure = load(&client, &request(&file, OnBad::Abort), Arc::new(Silent)).await.unwrap_err();
    assert!(matches!(failure, LoadFailure::BadRows(_)), "{failure}");
    assert_eq!(cluster.state().batches, 0, "nothing was written");
    let report = load(&client, &request(&file, OnBad::Skip), Arc::new(Silent)).await.unwrap();
    assert_eq!((report.rows_read, report.rows_acknowledged, report.rows_bad), (5, 3, 2));
    assert_eq!(report.bad.iter().map(|bad| bad.line).collect::<Vec<_>>(), [3, 5]);
    assert!(report.bad[0].reason.contains("p_units"), "{}", report.bad[0].reason);
}

/// Loads 20 batches into one partition, whose node applies these behaviors to successive writes. Returns the number of
/// writes sent and the elapsed time.
async fn load_one_partition(behaviors: Vec<NodeBehavior>) -> (usize, std::time::Duration) {
    let (cluster, file) = (Cluster::new(), file((0..400).map(|id| format!("{id},7"))));
    let source = SourceFile::open(file.path(), &product(), LoadOptions::new(5)).unwrap();
    let mut batcher = Batcher::new(&product(), &source.features(), &cluster.map().sets[0], 1).unwrap();
    let batches = batcher.push(&source.column_chunks().unwrap().next().unwrap().unwrap());
    let group = cluster.client().await.group("test/product@1").await.unwrap();
    cluster.state().write_behaviors = behaviors.into();
    let mut sender = BatchSender::new(group, LoadSession { id: 9, is_known: false, now_us: 9 }, Arc::new(Silent), None);
    #[allow(clippy::disallowed_methods)] // the test's own time, which is paused
    let (start, mut report) = (tokio::time::Instant::now(), LoadReport::default());
    for batch in batches.into_iter().filter(|batch| batch.partition == PartitionId(2)).take(20) {
        assert!(sender.send(batch).await);
    }
    assert_eq!(sender.finish(&mut report).await, None);
    assert_eq!((report.rows_acknowledged, report.fates.written, cluster.state().batches), (20, 20, 20));
    #[allow(clippy::disallowed_methods)] // the same
    (cluster.asked(Kind::Write).len(), start.elapsed())
}

#[tokio::test(start_paused = true)]
async fn batches_of_one_partition_do_not_wait_for_each_other() {
    let commit = std::time::Duration::from_millis(50);
    let (writes, took) = load_one_partition(vec![NodeBehavior::Slow(commit); 20]).await;
    assert_eq!((writes, took.div_duration_f32(commit) as u32), (20, 7), "1, 2, and then 4 at a time");
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_is_lost_or_whose_answer_is_lost_is_applied_once_though_others_have_passed_it() {
    for lost in [NodeBehavior::Silent, NodeBehavior::LosingResponses] {
        for at in 0..20 {
            let behaviors = std::iter::repeat_n(NodeBehavior::Healthy, at).chain([lost.clone()]);
            assert!(load_one_partition(behaviors.collect()).await.0 > 20, "{lost:?} at {at}");
        }
    }
}

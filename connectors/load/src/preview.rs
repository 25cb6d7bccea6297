//! Dry runs, which read and validate the whole input but write nothing. They need only the feature group's definition
//! from the cluster.

use std::sync::Arc;

use stoa_env::{Clock, RealClock};
use stoa_files::{OrderCheck, Remote, SourceColumn, TableRead};
use stoa_protocol::checks::Checker;
use stoa_protocol::{FeatureGroup, FeatureType, Storage, Value};

use super::reading::run_blocking;
use super::removals::MissingFeatures;
use super::sync::{TableSync, with_table_results};
use super::{Frame, LoadError, LoadReport, LoadRequest, LoadRow, OnBad, Progress, SourceFile, TableInput};

/// The number of sample rows, which is enough to see whether the columns were interpreted correctly.
const ROWS_SHOWN: usize = 3;

/// What a load would do.
#[derive(Debug, Clone)]
pub struct Preview {
    /// The columns that are read: the keys, the event time, and then the features in value order.
    pub columns: Vec<SourceColumn>,
    /// The first valid rows, with their values as reads would return them.
    pub rows: Vec<LoadRow>,
    /// The report that a load into an empty feature group would produce.
    pub report: LoadReport,
}

/// Reads a file as this request would, without starting a load.
///
/// # Errors
/// If the file as a whole cannot be loaded. Invalid rows are only counted in the report.
pub async fn preview(
    group: &FeatureGroup,
    request: &LoadRequest,
    progress: Arc<dyn Progress>,
) -> Result<Preview, LoadError> {
    preview_from(None, group, request, progress).await
}

/// Like [`preview`]. With `remote`, the file of the request is a URL in that storage.
///
/// # Errors
/// As [`preview`].
pub async fn preview_from(
    remote: Option<&Remote>,
    group: &FeatureGroup,
    request: &LoadRequest,
    progress: Arc<dyn Progress>,
) -> Result<Preview, LoadError> {
    Ok(preview_checked(PreviewInput::File(remote.cloned()), group, Arc::default(), request, progress).await?.0)
}

/// What a preview reads.
#[non_exhaustive]
pub enum PreviewInput {
    /// The file of the request, with its storage unless it is local.
    File(Option<Remote>),
    /// Rows in memory.
    Frame(Frame),
    /// The table at the path of the request.
    Table(Box<TableInput>),
}

/// Like [`preview`], with [checks](super::load_checker). Their results go to `progress`.
///
/// # Errors
/// As [`preview`].
pub async fn preview_checked(
    input: PreviewInput,
    group: &FeatureGroup,
    checker: Arc<Checker>,
    request: &LoadRequest,
    progress: Arc<dyn Progress>,
) -> Result<(Preview, Option<TableRead>), LoadError> {
    super::run::check_load_time(group, request.at_us)?;
    let now_us = RealClock.wall().0;
    let options = request.options(request.at_us.unwrap_or(now_us));
    let (request, group) = (request.clone(), group.clone());
    let read = move || {
        let mut source = match &input {
            PreviewInput::File(remote) => SourceFile::open_from(remote.as_ref(), &request.file, &group, options)?,
            PreviewInput::Frame(frame) => SourceFile::of_frame(frame.clone(), &request.file, &group, options)?,
            PreviewInput::Table(table) => table.open(&request, &group, options)?,
        };
        source.set_checker(checker.clone());
        // Only the stored rows tell whether such keys get nulls, so the report must not say that they do.
        if matches!(&input, PreviewInput::Table(table) if MissingFeatures::of(table, &source, &group).is_some()) {
            source.delete_removed_keys();
        }
        let mut order = source.order_check()?;
        let mut preview = read_all(&source, &mut order, &group, now_us, &*progress)?;
        if preview.report.rows_bad == 0 || request.on_bad == OnBad::Skip {
            order.finish()?;
        }
        let mut results = source.check_results();
        if let PreviewInput::Table(input) = &input {
            let table = TableSync { input, source: &source, group: &group, request: &request, checker: &checker };
            results = with_table_results(results, &table.table_results(Some(preview.report.rows_bad))?);
            if preview.report.rows_bad == 0 || request.on_bad == OnBad::Skip {
                preview.report.notes.extend(table.outcome(preview.report.rows_bad, results.clone())?.1);
            }
        }
        progress.check_results(&results);
        Ok((preview, source.table()))
    };
    run_blocking("check the file", read).await?
}

fn read_all(
    source: &SourceFile,
    order: &mut OrderCheck<'_>,
    group: &FeatureGroup,
    now_us: i64,
    progress: &dyn Progress,
) -> Result<Preview, LoadError> {
    let mut report = LoadReport::of(source);
    let mut rows = Vec::new();
    let expired_before_us = group.expired_before(now_us);
    for chunk in source.column_chunks()?.take_while(|_| !progress.is_cancelled()) {
        let chunk = chunk?;
        order.add(&chunk);
        progress.bad_rows(&chunk.bad);
        report.add_event_times(&chunk.rows.event_times, expired_before_us);
        rows.extend((0..chunk.lines.len().min(ROWS_SHOWN - rows.len())).map(|at| chunk.row(at)));
        report.add_rows(chunk.len() as u64, chunk.bad.len() as u64, chunk.bad);
        progress.checked(report.rows_read, source.rows_total());
    }
    let features: Vec<_> = source.features().into_iter().map(|at| &group.features[usize::from(at)]).collect();
    for row in &mut rows {
        for (value, feature) in row.values.iter_mut().zip(&features) {
            if let Some(storage) = feature.storage {
                *value = as_read(value, feature.ty, storage);
            }
        }
    }
    Ok(Preview { columns: source.columns(), rows, report })
}

/// Rounds a value to the precision of its storage format.
fn as_read(value: &Value, ty: FeatureType, storage: Storage) -> Value {
    let mut bytes = Vec::new();
    match value {
        Value::Null => Value::Null,
        value => {
            value.encode(ty, &mut bytes).expect("the rows of a chunk have values of their types");
            Value::decode(ty, &storage.as_read(&bytes)).expect("what is widened has the width of the type")
        }
    }
}

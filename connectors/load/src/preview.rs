//! What a load would do: the whole file is read and checked, and nothing is written. Of the cluster it needs the group's definition alone.

use std::sync::Arc;

use stoa_env::{Clock, RealClock};
use stoa_files::{Remote, SourceColumn, TableRead};
use stoa_protocol::checks::Checker;
use stoa_protocol::{FeatureGroup, FeatureType, Storage, Value};

use super::reading::apart;
use super::{Frame, LoadError, LoadReport, LoadRequest, LoadRow, Progress, SourceFile, TableInput};

/// Rows of a chunk.
const CHUNK_ROWS: usize = 4_096;
/// Rows that are shown: enough to see whether columns were taken for what they are.
const ROWS_SHOWN: usize = 3;

/// What a load would do.
#[derive(Debug, Clone)]
pub struct Preview {
    /// The columns that are read, the key's first; features in the order of the values of rows.
    pub columns: Vec<SourceColumn>,
    /// The first rows that can be written, with their values as reads would show them.
    pub rows: Vec<LoadRow>,
    /// As that of a load into an empty group: "written" is what it would write.
    pub report: LoadReport,
}

/// Reads a file as a load of this request would, and begins none.
///
/// # Errors
/// If the file cannot be loaded whatever its rows are.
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
    let now_us = RealClock.wall().0;
    let options = request.options(request.at_us.unwrap_or(now_us));
    let (request, group) = (request.clone(), group.clone());
    let read = move || {
        let mut source = match input {
            PreviewInput::File(remote) => SourceFile::open_from(remote.as_ref(), &request.file, &group, options)?,
            PreviewInput::Frame(frame) => SourceFile::of_frame(frame, &request.file, &group, options)?,
            PreviewInput::Table(table) => table.open(&request, &group, options)?,
        };
        source.set_checker(checker);
        let preview = read_all(&source, &group, now_us, &*progress)?;
        progress.check_results(&source.check_results());
        Ok((preview, source.table()))
    };
    apart("check the file", read).await?
}

fn read_all(
    source: &SourceFile,
    group: &FeatureGroup,
    now_us: i64,
    progress: &dyn Progress,
) -> Result<Preview, LoadError> {
    let mut report = LoadReport::of(source);
    let mut rows = Vec::new();
    let expired_before_us = group.expired_before(now_us);
    for chunk in source.chunks(CHUNK_ROWS)?.take_while(|_| !progress.is_cancelled()) {
        let chunk = chunk?;
        progress.bad_rows(&chunk.bad);
        report.note_rows(chunk.len() as u64, chunk.bad.len() as u64, chunk.bad);
        let expired = chunk.rows.iter().filter(|row| row.event_time < expired_before_us).count();
        report.fates.expired += expired as u64;
        report.fates.written += (chunk.rows.len() - expired) as u64;
        let room = ROWS_SHOWN - rows.len();
        rows.extend(chunk.rows.into_iter().take(room));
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

/// A value that has been narrowed and widened.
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

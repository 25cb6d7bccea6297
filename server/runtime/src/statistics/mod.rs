//! Feature statistics and drift, as the CLI and the HTTP API report them.
//!
//! | File | Purpose |
//! |---|---|
//! | `live.rs` | Merges the nodes' samples of a feature |
//! | `logged.rs` | Takes the sample from a view's log instead |
//! | `profile.rs` | Reads a training set's profile |
//! | `histogram.rs` | Chooses the bins that are displayed |
//! | `drift.rs` | Chooses the comparisons for a feature |
//! | `cause.rs` | The outcome of a comparison |
//! | `distribution.rs` | The population stability index |
//! | `rare.rs` | Finds rare values that have disappeared |
//! | `codes.rs`, `vectors.rs`, `rows.rs` | Compare strings and IDs, directions, and row counts |
//! | `trends.rs` | The figures that are kept over time |

mod cause;
mod codes;
mod distribution;
mod drift;
mod histogram;
mod live;
mod logged;
mod profile;
mod rare;
mod rows;
mod trends;
mod vectors;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;
use stoa_client::plan::ViewPlan;
use stoa_client::{AdminError, Client, ReadError, Sample, WriteError};
use stoa_env::Transport;
use stoa_protocol::about::{DefinitionId, FullName, Subject};
use stoa_protocol::aggregate::Function;
use stoa_protocol::drift::IgnoreDrift;
use stoa_protocol::sample::{DETAILED_FEATURES_MAX, SAMPLE_FEATURES_MAX, SAMPLE_ROWS_MAX, category_hash};
use stoa_protocol::{ErrorCode, FeatureGroup, FeatureGroupId, FeatureType};
use utoipa::ToSchema;

pub use self::cause::DriftCause;
pub use self::drift::{Drift, DriftLevel};
pub use self::histogram::Bin;
use self::live::{Live, Sampled};
pub use self::logged::LogSample;
use self::profile::Baseline;
pub(crate) use self::trends::Trends;

/// The quantiles in a [`Summary`], in percent.
pub const PERCENTILES: [usize; 7] = [1, 5, 25, 50, 75, 95, 99];
/// Values that are sampled for one report. With more than 512 features, each gets fewer rows.
const VALUES_MAX: usize = 2 << 20;
/// A rare value that a sample lacks is counted in up to this many samples of different partitions. The live rows are
/// then as many as a profile's keys, so more would add little.
const SAMPLES_MAX: usize = 8;
/// The most features for which that is done in one report.
const RESAMPLED_MAX: usize = VALUES_MAX / SAMPLES_MAX / SAMPLE_ROWS_MAX as usize;
const TRAINING_SET_LIMIT: Duration = Duration::from_secs(10);
const NO_ROW_COUNT: &str = "Lost rows may go unnoticed, because the training set's profile lacks a count of online rows; \
                            save a new training set with the current Python package.";

/// The statistics of a feature group's or view's features, with the causes of drift.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Statistics)]
#[non_exhaustive]
pub struct Report {
    /// The feature group or view.
    pub name: String,
    /// The training set that the features are compared with.
    pub training_set: Option<String>,
    /// Whether all partitions were sampled.
    pub complete: bool,
    /// The requested features that the caller may read.
    pub features: Vec<FeatureReport>,
    /// The names of the other requested features.
    pub withheld: Vec<String>,
    /// What is left out: hidden features, and comparisons that the training set's profile does not allow.
    #[schema(required = false)]
    pub notes: Vec<String>,
}

/// The statistics of one feature, with the cause of its drift.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = FeatureStatistics)]
#[non_exhaustive]
pub struct FeatureReport {
    /// The statistics.
    #[serde(flatten)]
    #[schema(inline)]
    pub statistics: FeatureStatistics,
    /// Null if `drift` is null or its level is `none`.
    pub drift_cause: Option<DriftCause>,
    /// Whether it is listed in `ignore_drift`.
    #[serde(skip)]
    pub(crate) is_ignored: bool,
    /// The mean that may be kept after an erasure.
    #[serde(skip)]
    clipped_mean: Option<f64>,
}

/// A [`Report`] without causes and notes.
#[derive(Debug, Serialize, ToSchema)]
pub struct Statistics {
    /// The feature group or view.
    pub name: String,
    /// The training set that the features are compared with.
    pub training_set: Option<String>,
    /// Whether all partitions were sampled.
    pub complete: bool,
    /// The requested features that the caller may read.
    pub features: Vec<FeatureStatistics>,
    /// The names of the other requested features.
    pub withheld: Vec<String>,
}

/// The statistics of one feature.
#[derive(Debug, Serialize, ToSchema)]
pub struct FeatureStatistics {
    /// Its name in the feature group or view.
    pub name: String,
    /// Its type.
    pub r#type: String,
    /// What the numbers measure.
    pub kind: Measure,
    /// The rows of its feature group.
    pub stored: u64,
    /// Rows that were drawn and left out of the sample, because they have expired and have no values.
    pub expired: u64,
    /// A random sample of the online rows.
    pub live: Summary,
    /// The training set, with one row per entity key. Null if it has no profile of this feature.
    pub training: Option<Summary>,
    /// Empty for categories.
    pub histogram: Vec<Bin>,
    /// The most frequent values of a category, followed by all others together.
    pub values: Vec<Frequency>,
    /// Null if `training` is null.
    pub drift: Option<Drift>,
}

/// `number`: the value. `date` and `timestamp`: days and microseconds since 1970-01-01T00:00:00Z. `length`: the items of
/// an array, or the bytes of a JSON or binary value. `category`: a Bool or String, which has no numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "OpenAPI shows only the type's comment")]
pub enum Measure {
    Number,
    Date,
    Timestamp,
    Length,
    Category,
}

/// A summary of a sample. Its numbers cover the finite values, and are null if there are none.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
pub struct Summary {
    /// The sample size, including nulls.
    pub sampled: u64,
    /// Rows without a value.
    pub nulls: u64,
    /// NaN and infinite values.
    pub non_finite: u64,
    /// The smallest value.
    pub min: Option<f64>,
    /// The largest value.
    pub max: Option<f64>,
    /// The arithmetic mean.
    pub mean: Option<f64>,
    /// The 1st, 5th, 25th, 50th, 75th, 95th and 99th percentiles by nearest rank, or none.
    pub quantiles: Vec<f64>,
}

/// How often a value occurs.
#[derive(Debug, Serialize, ToSchema)]
pub struct Frequency {
    /// Its first 64 characters. Null for all other values together.
    pub value: Option<String>,
    /// Occurrences in the live sample.
    pub count: u64,
    /// Its share of the training set's non-null values. Null if the profile does not list it.
    pub training_share: Option<f64>,
}

/// What to compute statistics of.
#[derive(Clone, Copy)]
pub enum Target<'a> {
    /// A feature group.
    Group(&'a FeatureGroup),
    /// A feature view.
    View(&'a ViewPlan),
}

/// Why there are no statistics.
#[derive(Debug, thiserror::Error)]
pub enum StatisticsError {
    /// A request to the cluster failed.
    #[error(transparent)]
    Request(#[from] AdminError),
    /// One of a view's feature groups could not be looked up.
    #[error(transparent)]
    Group(#[from] WriteError),
    /// The training set's view could not be looked up.
    #[error(transparent)]
    View(#[from] ReadError),
    /// The features or the training set do not fit the target.
    #[error("{0}")]
    Invalid(String),
}

/// [`report`] without causes and notes.
///
/// # Errors
/// As for [`report`].
pub async fn statistics<T: Transport>(
    client: &Client<T>,
    target: Target<'_>,
    names: &[String],
    against: Option<&str>,
) -> Result<Statistics, StatisticsError> {
    let Report { name, training_set, complete, features, withheld, .. } =
        report(client, target, names, against).await?;
    let features = features.into_iter().map(|feature| feature.statistics).collect();
    Ok(Statistics { name, training_set, complete, features, withheld })
}

/// Samples the features with these names, or all if there are none, and compares them with the training set `against`.
///
/// # Errors
/// [`StatisticsError`], in particular if the caller may read none of the features.
pub async fn report<T: Transport>(
    client: &Client<T>,
    target: Target<'_>,
    names: &[String],
    against: Option<&str>,
) -> Result<Report, StatisticsError> {
    let (name, mut columns) = match target {
        Target::Group(group) => (group.full_name(), Column::of_group(group)),
        Target::View(view) => (view.name.clone(), Column::of_view(view)),
    };
    let baselines = match against {
        Some(training_set) => baselines(client, training_set, &name, &columns).await?,
        None => BTreeMap::new(),
    };
    if !names.is_empty() {
        let wanted: BTreeSet<&String> = names.iter().collect();
        columns.retain(|column| wanted.contains(&column.name));
        let known: BTreeSet<&String> = columns.iter().map(|column| &column.name).collect();
        if let Some(unknown) = wanted.difference(&known).next() {
            return Err(StatisticsError::Invalid(format!("{name} has no feature {unknown:?}")));
        }
    }
    let ignored = match (target, against) {
        (Target::View(_), Some(_)) => ignored_by(client, Subject::View, &name).await?,
        _ => Vec::new(),
    };
    let (samples, complete) = sample(client, target, &columns, &baselines, 1).await?;
    let unconfirmed = columns.iter().filter(|column| {
        let found = samples.get(&column.source).zip(baselines.get(&column.name));
        found.is_some_and(|(sampled, baseline)| needs_more_rows(column.ty, sampled, baseline))
    });
    let unconfirmed = Vec::from_iter(unconfirmed.take(RESAMPLED_MAX).cloned());
    let (larger, _) = sample(client, target, &unconfirmed, &baselines, SAMPLES_MAX).await?;
    let (mut features, mut withheld, mut lacks_counts) = (Vec::new(), Vec::new(), false);
    for column in columns {
        let Some(sampled) = samples.get(&column.source) else {
            withheld.push(column.name);
            continue;
        };
        let baseline = baselines.get(&column.name);
        lacks_counts |= baseline.is_some_and(|baseline| baseline.online_rows.is_none());
        let assess = |baseline| drift::assess(column.ty, sampled, larger.get(&column.source), baseline);
        let (drift, cause) = baseline.map(assess).unzip();
        let statistics = FeatureStatistics::new(&column.name, column.ty, &sampled.live, baseline, drift);
        let is_ignored = sampled.is_ignored || ignored.contains(&column.name);
        features.push(FeatureReport::new(statistics, &sampled.live, cause.flatten(), is_ignored));
        tokio::task::yield_now().await;
    }
    let mut notes = Vec::from_iter(lacks_counts.then(|| NO_ROW_COUNT.to_owned()));
    if let (Target::View(view), []) = (target, names) {
        notes.extend(hidden_note(view));
    }
    Ok(Report { name, training_set: against.map(Into::into), complete, features, withheld, notes })
}

/// Whether a larger sample could tell if rare values have disappeared.
fn needs_more_rows(ty: FeatureType, sampled: &Sampled, baseline: &Baseline) -> bool {
    let Live { stored, sampled: rows, expired, .. } = sampled.live;
    let factor = (stored as f64 / (rows + expired).max(1) as f64).min(SAMPLES_MAX as f64);
    factor > 1.0 && drift::losses(ty, sampled, baseline).iter().any(|loss| loss.needs_more_rows(factor))
}

/// Says where to find the statistics of a view's hidden features, if it has any.
fn hidden_note(view: &ViewPlan) -> Option<String> {
    let returned = |group| view.columns.iter().filter(|column| column.group == group).count();
    let groups = view.groups.iter().enumerate().filter(|(at, group)| returned(*at) < group.features.len());
    let names = Vec::from_iter(BTreeSet::from_iter(groups.map(|(_, group)| group.name.as_str()))).join(", ");
    (!names.is_empty()).then(|| format!("Hidden features are left out; see the statistics of {names}."))
}

/// The `ignore_drift` of a view or feature group.
async fn ignored_by<T: Transport>(
    client: &Client<T>,
    kind: fn(FullName) -> Subject,
    name: &str,
) -> Result<Vec<String>, AdminError> {
    let subject = kind(FullName::parse("a view or feature group", name)?);
    let mut found = client.definitions_extended(&[DefinitionId::Of(subject.clone())]).await?;
    Ok(found.extensions.remove(&subject).unwrap_or_default().value::<IgnoreDrift>()?.unwrap_or_default().features)
}

/// A feature group and a position in it.
type Source = (FeatureGroupId, u16);

#[derive(Clone)]
struct Column {
    name: String,
    ty: FeatureType,
    source: Source,
}

impl Column {
    fn of_group(group: &FeatureGroup) -> Vec<Self> {
        group
            .live_features()
            .map(|(at, of)| Self { name: of.name.clone(), ty: of.ty, source: (group.id, at) })
            .collect()
    }

    fn of_view(view: &ViewPlan) -> Vec<Self> {
        let columns = view.columns.iter().map(|column| {
            let group = &view.groups[column.group];
            Self { name: column.name.clone(), ty: column.ty, source: (group.id, group.features[column.place]) }
        });
        columns.collect()
    }
}

/// The training set's distribution for each of the columns that it has, by name. For the training set's own view, those
/// of the inputs and on-demand features are included.
async fn baselines<T: Transport>(
    client: &Client<T>,
    training_set: &str,
    target: &str,
    columns: &[Column],
) -> Result<BTreeMap<String, Baseline>, StatisticsError> {
    let set = client.training_set(training_set, TRAINING_SET_LIMIT).await?;
    let profiled = profile::parse(&set.profile).map_err(|why| {
        StatisticsError::Invalid(format!("cannot read the profile of training set {training_set}: {why}"))
    })?;
    let view = client.view(&set.view.to_string()).await?;
    let mut names: BTreeMap<Source, Vec<String>> = BTreeMap::new();
    for column in Column::of_view(view.plan_with_hidden()) {
        names.entry(column.source).or_default().push(column.name);
    }
    if !columns.is_empty() && !columns.iter().any(|column| names.contains_key(&column.source)) {
        let message =
            format!("training set {training_set} is of view {}, which shares no feature with {target}", set.view);
        return Err(StatisticsError::Invalid(message));
    }
    let baseline = |column: &Column| {
        // A view can have one feature in several roles.
        let names = names.get(&column.source)?;
        let name = names.iter().find(|name| **name == column.name).or(names.first())?;
        Some((column.name.clone(), profiled.get(name)?.clone()))
    };
    let mut found: BTreeMap<_, _> = columns.iter().filter_map(baseline).collect();
    if set.view.to_string() == target {
        let stored = BTreeSet::from_iter(names.values().flatten().chain(columns.iter().map(|column| &column.name)));
        found.extend(profiled.into_iter().filter(|(name, _)| !stored.contains(name)));
    }
    Ok(found)
}

/// The samples of the columns that the caller may read, and whether they cover all partitions. Each consists of up to
/// `parts` samples of the usual size.
async fn sample<T: Transport>(
    client: &Client<T>,
    target: Target<'_>,
    columns: &[Column],
    baselines: &BTreeMap<String, Baseline>,
    parts: usize,
) -> Result<(BTreeMap<Source, Sampled>, bool), StatisticsError> {
    let rows = (VALUES_MAX / columns.len().max(1)).min(SAMPLE_ROWS_MAX as usize) as u32;
    let sources: Vec<Source> = BTreeSet::from_iter(columns.iter().map(|column| column.source)).into_iter().collect();
    let (mut samples, mut complete, mut denial) = (BTreeMap::<Source, Sampled>::new(), true, None);
    let detailed = columns.iter().filter(|column| baselines.get(&column.name).is_some_and(Baseline::has_details));
    let detailed: BTreeSet<Source> = detailed.map(|column| column.source).collect();
    let batch_size = if detailed.len() > DETAILED_FEATURES_MAX { DETAILED_FEATURES_MAX } else { SAMPLE_FEATURES_MAX };
    for sources in sources.chunk_by(|one, other| one.0 == other.0) {
        let group = match target {
            Target::Group(group) => group.clone(),
            Target::View(view) => {
                let plan =
                    view.groups.iter().find(|group| group.id == sources[0].0).expect("the columns are the view's");
                client.group(&plan.name).await?.definition().clone()
            }
        };
        for batch in sources.chunks(batch_size) {
            let positions: Vec<u16> = batch.iter().map(|(_, position)| *position).collect();
            let wanted = positions.iter().copied().filter(|at| detailed.contains(&(group.id, *at))).collect();
            match client.sample_in_parts(&group, &positions, rows, wanted, parts).await {
                Ok(sample) => {
                    complete &= sample.partitions_missing.is_empty();
                    merge(&mut samples, &group, &sample);
                }
                Err(error) if is_denial(&error) => denial = Some(error),
                Err(error) => return Err(error.into()),
            }
        }
    }
    match denial {
        Some(error) if samples.is_empty() => Err(error.into()),
        _ => Ok((samples, complete)),
    }
}

/// The positions of the lifetime counts, sums and maximums.
fn totals_of(group: &FeatureGroup) -> Vec<u16> {
    let grows = |function| matches!(function, Function::Count | Function::Sum | Function::Max);
    let totals = group.aggregates().filter(|(_, of)| of.is_lifetime() && grows(of.function));
    totals.map(|(at, _)| at).collect()
}

fn merge(samples: &mut BTreeMap<Source, Sampled>, group: &FeatureGroup, sample: &Sample) {
    let totals = totals_of(group);
    for (part, feature) in sample.parts.iter().flat_map(|part| part.features.iter().map(move |of| (part, of))) {
        let at = feature.feature;
        let sampled = samples.entry((group.id, at)).or_insert_with(|| Sampled {
            live: Live { is_partial: !sample.partitions_missing.is_empty(), ..Live::default() },
            lacks_details: sample.details.len() < sample.parts.len(),
            storage: group.features.get(usize::from(at)).and_then(|of| of.storage),
            is_total: totals.contains(&at),
            is_ignored: sample.details.iter().any(|details| details.ignored.contains(&at)),
            ..Sampled::default()
        });
        sampled.live.add(part, feature);
    }
    for details in sample.details.iter().flat_map(|part| &part.features) {
        samples.entry((group.id, details.feature)).and_modify(|sampled| sampled.details.add(details));
    }
}

fn is_denial(error: &AdminError) -> bool {
    matches!(error, AdminError::Rejected { error, .. } if error.to_body().code == ErrorCode::Forbidden)
}

impl FeatureReport {
    fn new(statistics: FeatureStatistics, live: &Live, cause: Option<DriftCause>, is_ignored: bool) -> Self {
        let drift_cause = cause.map(|cause| DriftCause { ignored: cause.ignored || is_ignored, ..cause });
        Self { statistics, drift_cause, is_ignored, clipped_mean: live.clipped_mean() }
    }
}

impl Measure {
    fn of(ty: FeatureType) -> Self {
        match ty {
            FeatureType::Bool | FeatureType::String => Self::Category,
            FeatureType::Date => Self::Date,
            FeatureType::Timestamp => Self::Timestamp,
            FeatureType::Binary | FeatureType::Json | FeatureType::Array(_) | FeatureType::FixedArray { .. } => {
                Self::Length
            }
            _ => Self::Number,
        }
    }
}

impl FeatureStatistics {
    fn new(name: &str, ty: FeatureType, live: &Live, baseline: Option<&Baseline>, drift: Option<Drift>) -> Self {
        let kind = Measure::of(ty);
        Self {
            name: name.into(),
            r#type: ty.to_string(),
            kind,
            stored: live.stored,
            expired: live.expired,
            live: live.summary(),
            training: baseline.map(|baseline| baseline.summary.clone()),
            histogram: histogram::bins(ty, live, baseline),
            values: if kind == Measure::Category { frequencies(live, baseline) } else { Vec::new() },
            drift,
        }
    }
}

/// The frequent values of the live sample and of the training set, and then the rest.
fn frequencies(live: &Live, baseline: Option<&Baseline>) -> Vec<Frequency> {
    let listed = baseline.map_or(&[][..], |baseline| &baseline.values);
    let share = |text: &str| listed.iter().find(|(value, _)| value == text).map(|(_, share)| *share);
    let only_live = live.frequent().into_iter().map(|(text, _)| text).filter(|text| share(text).is_none());
    let texts = listed.iter().map(|(text, _)| text.as_str()).chain(only_live);
    let frequency = |text: &str| Frequency {
        value: Some(text.into()),
        count: live.count_of(category_hash(text)),
        training_share: share(text),
    };
    let mut all: Vec<_> = texts.map(frequency).collect();
    all.sort_by_key(|frequency| std::cmp::Reverse(frequency.count));
    let count = live.values().saturating_sub(all.iter().map(|frequency| frequency.count).sum());
    let training_share = baseline.map(Baseline::other_share);
    if count > 0 || training_share.is_some_and(|share| share > 0.0) {
        all.push(Frequency { value: None, count, training_share });
    }
    all
}

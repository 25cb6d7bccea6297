//! Statistics and drift of a view's logged requests. The Python package draws the sample, because logs are in history.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use stoa_client::Client;
use stoa_client::plan::ViewPlan;
use stoa_env::Transport;
use stoa_protocol::FeatureType;
use stoa_protocol::about::Subject;
use stoa_protocol::sample::SampleAnswer;
use stoa_protocol::value::check_value;

use super::live::Sampled;
use super::{
    Column, FeatureReport, FeatureStatistics, Report, StatisticsError, baselines, drift, ignored_by, totals_of,
};

const NOT_PROFILED: &str = "Inputs and on-demand features are compared only with a training set of the same view \
                            version that the current Python package has saved.";

/// Values of logged rows, as `python/package/stoa/offline/_logs/sample.py` writes them.
#[derive(Debug, Deserialize)]
pub struct LogSample {
    columns: Vec<LoggedColumn>,
    notes: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct LoggedColumn {
    name: String,
    r#type: String,
    /// The number of rows or keys that the sample was drawn from.
    population: u64,
    /// The encoded values, in Base64.
    values: Vec<Option<String>>,
}

impl LogSample {
    /// Summarizes the sample, and compares it with the training set `against`. `view` includes the hidden features.
    ///
    /// # Errors
    /// [`StatisticsError`], in particular if the training set shares no feature with the view.
    pub async fn report<T: Transport>(
        self,
        client: &Client<T>,
        view: &ViewPlan,
        against: Option<&str>,
    ) -> Result<Report, StatisticsError> {
        let Self { columns, mut notes } = self;
        let stored = Column::of_view(view);
        let (mut profiled, mut sources, mut ignored) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        if let Some(training_set) = against {
            profiled = baselines(client, training_set, &view.name, &stored).await?;
            ignored = ignored_by(client, Subject::View, &view.name).await?;
            sources = stored_features(client, view, &stored).await?;
        }
        let mut features = Vec::new();
        for column in &columns {
            let (name, mut sampled) = (&column.name, sources.remove(&column.name).unwrap_or_default());
            let ty = column.measure(&mut sampled).map_err(|why| {
                StatisticsError::Invalid(format!("cannot read the sample of logged column {name}: {why}"))
            })?;
            let baseline = profiled.get(name);
            let (drift, cause) = baseline.map(|baseline| drift::assess(ty, &sampled, None, baseline)).unzip();
            let statistics = FeatureStatistics::new(name, ty, &sampled.live, baseline, drift);
            let is_ignored = sampled.is_ignored || ignored.contains(name);
            features.push(FeatureReport::new(statistics, &sampled.live, cause.flatten(), is_ignored));
        }
        let lacks_baseline = |name: &String| !profiled.contains_key(name) && stored.iter().all(|of| of.name != *name);
        if against.is_some() && columns.iter().any(|column| lacks_baseline(&column.name)) {
            notes.push(NOT_PROFILED.into());
        }
        let (name, training_set) = (view.name.clone(), against.map(Into::into));
        Ok(Report { name, training_set, complete: true, features, withheld: Vec::new(), notes })
    }
}

impl LoggedColumn {
    /// Adds the values to `sampled`, and returns their type.
    fn measure(&self, sampled: &mut Sampled) -> anyhow::Result<FeatureType> {
        let (ty, mut values) = (FeatureType::parse(&self.r#type)?, Vec::new());
        for text in &self.values {
            let value = text.as_ref().map(|text| BASE64_STANDARD.decode(text)).transpose()?;
            value.iter().try_for_each(|bytes| check_value(ty, bytes))?;
            values.push(value);
        }
        let (sample, details) = stoa_node::measure_values(ty, values.iter().map(Option::as_deref));
        sampled.live.add(&SampleAnswer { stored: self.population, ..SampleAnswer::default() }, &sample);
        sampled.details.add(&details);
        sampled.is_logged = true;
        Ok(ty)
    }
}

/// An empty sample for each stored feature, with what its feature group's definition says about it.
async fn stored_features<T: Transport>(
    client: &Client<T>,
    view: &ViewPlan,
    columns: &[Column],
) -> Result<BTreeMap<String, Sampled>, StatisticsError> {
    let mut found = BTreeMap::new();
    for name in BTreeSet::from_iter(view.groups.iter().map(|group| &group.name)) {
        let group = client.group(name).await?.definition().clone();
        let (totals, ignored) = (totals_of(&group), ignored_by(client, Subject::Group, name).await?);
        for Column { name, source: (_, at), .. } in columns.iter().filter(|column| column.source.0 == group.id) {
            let Some(feature) = group.features.get(usize::from(*at)) else { continue };
            let is_ignored = feature.aliases.iter().chain([&feature.name]).any(|name| ignored.contains(name));
            let (storage, is_total) = (feature.storage, totals.contains(at));
            found.insert(name.clone(), Sampled { storage, is_total, is_ignored, ..Sampled::default() });
        }
    }
    Ok(found)
}

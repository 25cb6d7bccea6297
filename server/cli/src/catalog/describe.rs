//! `stoa describe`: shows the definition and current statistics of a feature group, view or source.

mod usage;

use anyhow::{Context, bail};
use clap::Args;
use stoa_client::plan::ViewPlan;
use stoa_client::{AdminError, Client, Statistics, View, WriteError};
use stoa_definitions::{write_aggregate_as, write_definition, write_event_id, write_extensions};
use stoa_env::{Clock, QuicTransport, RealClock};
use stoa_protocol::about::{DefinitionId, FullName, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::checks::Checks;
use stoa_protocol::drift::{DriftInterval, IgnoreDrift};
use stoa_protocol::escape;
use stoa_protocol::expression::Program;
use stoa_protocol::extension::{Extension, Extensions};
use stoa_protocol::logging::{LOG_ENTITY, Logging, log_name};
use stoa_protocol::on_demand::OnDemand;
use stoa_protocol::statistics::RowStatistics;
use stoa_protocol::{ErrorCode, Feature, FeatureGroup, FeatureView, OnExpired, Storage, Value};
use stoa_runtime::operator::REQUEST_LIMIT;
use stoa_runtime::operator::checks::CheckDefinition;
use stoa_runtime::operator::source_counts::CountedSource;

use crate::common::format::{duration, new_table};
use crate::common::options::Options;
use crate::common::terminal::{note, print_text};
use crate::common::{locate, values};
use crate::kafka::source::{NOT_A_SOURCE, is_source_name};
use crate::offline::history;

const HISTORY_DEADLINE: std::time::Duration = std::time::Duration::from_secs(2);

/// Show the features, row count, freshness and readers of a feature group or view, or the definition of a source.
#[derive(Debug, Args)]
pub struct DescribeCommand {
    /// Feature group or view, as PROJECT/NAME@VERSION, or a source, as PROJECT/NAME.
    name: String,
    /// Show the view if a feature group has the same name.
    #[arg(long = "as-view", alias = "view")]
    view: bool,
    #[command(flatten)]
    options: Options,
}

impl DescribeCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let client = locate::client_or_local(&self.options.connect, &self.name).await?;
        if self.view {
            return self.show_view(&client, &client.view(&self.name).await?).await;
        }
        if is_source_name(&self.name) {
            return self.show_source(&client).await;
        }
        let of_group = match client.group(&self.name).await {
            Ok(group) => return self.show_group(&client, group.definition(), group.checker().checks()).await,
            Err(error) => error,
        };
        if !matches!(&of_group, WriteError::Group { error, .. } if error.code == ErrorCode::NotFound) {
            return Err(of_group.into());
        }
        match client.view(&self.name).await {
            Ok(view) => self.show_view(&client, &view).await,
            Err(of_view) => bail!("{of_group}\n{of_view}"),
        }
    }

    async fn show_group(
        &self,
        client: &Client<QuicTransport>,
        group: &FeatureGroup,
        checks: &Checks,
    ) -> anyhow::Result<u8> {
        let (mut as_text, mut as_json) = (text(group, &RowStatistics::default()), json(group));
        let targets = stoa_runtime::operator::data_health::freshness(client, group);
        let (found, targets) = futures_util::future::join(client.group_statistics(group), targets).await;
        if let Some(found) = or_warn(found) {
            let now_us = RealClock.wall().0;
            as_text = [
                text(group, &found.rows),
                usage::about(&found, Some(group)),
                usage::rows(&found, targets.as_deref(), now_us),
                usage::readers(&found),
            ]
            .concat();
            usage::add_json(&mut as_json, &found);
            usage::add_rows_json(&mut as_json, &found, targets.as_deref(), now_us);
        }
        for check in &checks.all {
            let mostly = check.mostly.map(|share| format!(" (mostly: {share})")).unwrap_or_default();
            let (expression, warns) =
                (check.expression.trim().replace(char::is_control, " "), if check.warns { " (warns)" } else { "" });
            as_text += &usage::line("check", &format!("{}: {expression}{mostly}{warns}", check.name));
        }
        if !checks.all.is_empty() {
            as_json["checks"] = serde_json::json!(CheckDefinition::all(checks));
        }
        if let Ok(Some(why)) = client.unserved(&group.full_name()).await {
            let reason = if group.is_log() { "a log is offline-only".into() } else { why.explain(&group.full_name()) };
            as_text += &usage::line("not served", &reason);
            as_json["unserved"] = why.name().into();
        }
        // Show the definition even without history status, which an older cluster or one without a metadata leader
        // cannot provide.
        let histories = client.histories(HISTORY_DEADLINE).await.unwrap_or_default();
        if let Some(found) = histories.iter().find(|history| history.group_id == group.id) {
            as_text += &usage::line("history", &history::status::summary(found));
            as_json["history"] = history::status::json(found);
        }
        let subject = Subject::Group(FullName::parse("a feature group", &group.full_name())?);
        add_drift_options(client, subject, &mut as_text, &mut as_json).await;
        self.print(client, as_text, as_json).await
    }

    async fn print(
        &self,
        client: &Client<QuicTransport>,
        mut text: String,
        mut json: serde_json::Value,
    ) -> anyhow::Result<u8> {
        if let Some(cluster) = locate::cluster_of(client, &self.name).await {
            text += &usage::line("cluster", &cluster);
            json["cluster"] = cluster.into();
        }
        self.options.print(&json, &text).map(|()| 0)
    }

    async fn show_source(&self, client: &Client<QuicTransport>) -> anyhow::Result<u8> {
        let details = client.source_details(Some(&self.name), REQUEST_LIMIT).await.context(NOT_A_SOURCE)?;
        for source in &details.answer.sources {
            let definition = write_definition(&Definition::Source(source.definition.clone()), None)
                + &write_extensions(&details.extensions(source));
            let mut json = serde_json::to_value(CountedSource::new(&details, source))?;
            json["definition"] = definition.trim_end().into();
            print_text(&if self.options.json { json.to_string() } else { definition.trim_end().to_owned() })?;
        }
        Ok(0)
    }

    async fn show_view(&self, client: &Client<QuicTransport>, view: &View<QuicTransport>) -> anyhow::Result<u8> {
        let definition = view.fetch_definition().await?.view;
        let (on_demand, stored, view) = (view.on_demand(), view.plan_with_hidden(), view.plan());
        let features = view
            .columns
            .iter()
            .map(|column| [column.name.clone(), column.ty.to_string(), view.groups[column.group].name.clone()]);
        let mut table = new_table(["feature", "type", "group"]);
        table.add_rows(features.clone());
        let keys: Vec<String> = view.keys.iter().map(|key| format!("{} {}", key.name, key.ty)).collect();
        let mut as_text = format!("view {}\nkeys         {}", view.name, keys.join(", "));
        as_text.extend((!view.columns.is_empty()).then(|| format!("\n{table}")));
        let keys = view.keys.iter().map(|key| serde_json::json!({"name": key.name, "type": key.ty.to_string()}));
        let features = features.map(|[name, ty, group]| serde_json::json!({"name": name, "type": ty, "group": group}));
        let mut as_json =
            serde_json::json!({"view": view.name, "keys": Vec::from_iter(keys), "features": Vec::from_iter(features)});
        add_hidden(stored, view, &mut as_text, &mut as_json);
        add_links(&definition, &mut as_text, &mut as_json);
        if let Some(program) = on_demand {
            add_on_demand(program, &mut as_text, &mut as_json);
        }
        if let Some(found) = or_warn(client.view_statistics(FullName::parse("a view", &view.name)?).await) {
            as_text += &(usage::about(&found, None) + &usage::readers(&found));
            usage::add_json(&mut as_json, &found);
        }
        let name = FullName::parse("a view", &view.name)?;
        add_log(client, &name, &mut as_text, &mut as_json).await;
        add_drift_options(client, Subject::View(name), &mut as_text, &mut as_json).await;
        self.print(client, as_text, as_json).await
    }
}

async fn add_log(
    client: &Client<QuicTransport>,
    view: &FullName,
    as_text: &mut String,
    as_json: &mut serde_json::Value,
) {
    let (log, subject) = (log_name(view), Subject::View(view.clone()));
    let ids = [Subject::Group(log.clone()), subject.clone()].map(DefinitionId::Of);
    let found = client.definitions_extended(&ids).await.unwrap_or_default();
    if found.base.iter().any(|of| matches!(of, Definition::Group(group) if group.entity == LOG_ENTITY)) {
        let is_on = found.extensions.get(&subject).is_some_and(Extensions::has::<Logging>);
        *as_text += &usage::line("log", &format!("{log}{}", if is_on { "" } else { " (logging is off)" }));
        as_json["log"] = serde_json::json!({"group": log.to_string(), "logging": is_on});
    }
}

async fn add_drift_options(
    client: &Client<QuicTransport>,
    of: Subject,
    as_text: &mut String,
    as_json: &mut serde_json::Value,
) {
    let found = client.definitions_extended(&[DefinitionId::Of(of)]).await.unwrap_or_default();
    let options = found.extensions.values().flat_map(|all| all.fields());
    for (name, value) in options.filter(|(name, _)| [IgnoreDrift::NAME, DriftInterval::NAME].contains(&name.as_str())) {
        *as_text += &usage::line(&name, &value.replace(['[', ']', '"'], ""));
        as_json[name] = serde_json::from_str(&value).unwrap_or_default();
    }
}

fn add_hidden(stored: &ViewPlan, returned: &ViewPlan, as_text: &mut String, as_json: &mut serde_json::Value) {
    if stored.columns.len() == returned.columns.len() {
        return;
    }
    let hidden = stored.columns.iter().filter(|column| !returned.columns.contains(column));
    let rows =
        hidden.map(|column| [column.name.clone(), column.ty.to_string(), stored.groups[column.group].name.clone()]);
    *as_text += &format!("\n{}", new_table(["hidden feature", "type", "group"]).add_rows(rows.clone()));
    as_json["hidden"] =
        rows.map(|[name, ty, group]| serde_json::json!({"name": name, "type": ty, "group": group})).collect();
}

fn add_links(view: &FeatureView, as_text: &mut String, as_json: &mut serde_json::Value) {
    let mut links = Vec::new();
    for role in &view.roles {
        for (key, feature) in role.keys.iter().filter_map(|key| Some((&key.key, key.link()?))) {
            *as_text += &usage::line("link", &format!("{}.{key} from feature {feature}", role.name));
            links.push(serde_json::json!({"entity": role.name, "key": key, "feature": feature}));
        }
    }
    if !links.is_empty() {
        as_json["links"] = links.into();
    }
}

fn add_on_demand(program: &Program, as_text: &mut String, as_json: &mut serde_json::Value) {
    let inputs = &program.definition().inputs;
    if !inputs.is_empty() {
        let names: Vec<_> = inputs.iter().map(|input| format!("{} {}", input.name, input.ty)).collect();
        *as_text += &usage::line("inputs", &names.join(", "));
    }
    as_json["inputs"] =
        inputs.iter().map(|of| serde_json::json!({"name": of.name, "type": of.ty.to_string()})).collect();

    let features = program.definition().returned().cloned().zip(program.outputs());
    let rows = features.map(|(of, output)| [of.name, output.ty.to_string(), of.expression, of.description]);
    let mut table = new_table(["on-demand feature", "type", "expression", "description"]);
    *as_text += &format!("\n{}", table.add_rows(rows.clone()));
    let fields = ["name", "type", "expression", "description"];
    as_json["on_demand"] = rows.map(|row| serde_json::Value::from_iter(fields.into_iter().zip(row))).collect();
    add_encoders(program.definition(), as_text, as_json);
}

fn add_encoders(definition: &OnDemand, as_text: &mut String, as_json: &mut serde_json::Value) {
    for feature in definition.expressions().filter(|feature| feature.is_hidden()) {
        *as_text += &usage::line("hidden", &format!("{} = {}", feature.plain_name(), feature.expression));
        as_json["hidden_on_demand"][feature.plain_name()] = feature.expression.as_str().into();
    }
    for table in definition.tables().unwrap_or_default() {
        *as_text += &usage::line("table", &format!("{}, length {}", table.name(), table.values().len()));
        as_json["tables"][table.name()] = table.values().iter().map(stoa_definitions::constant_as_json).collect();
    }
    if let Some(fit) = definition.fitted_on() {
        *as_text += &usage::line("fitted on", &format!("{} rows of training set {}", fit.rows, fit.training_set));
        as_json["fitted_on"] =
            serde_json::json!({"training_set": fit.training_set, "rows": fit.rows, "values_of": fit.values_of});
    }
}

/// Older nodes have no statistics, so a failure only prints a warning and the definition is still shown.
fn or_warn(stats: Result<Statistics, AdminError>) -> Option<Statistics> {
    stats.inspect_err(|error| note(&format!("stoa: row and reader statistics are unavailable: {error}"))).ok()
}

fn text(group: &FeatureGroup, rows: &RowStatistics) -> String {
    let keys: Vec<String> = group.entity.keys.iter().map(|key| format!("{} {}", key.name, key.ty)).collect();
    let event_time = escape::line(group.event_time.as_deref().unwrap_or("none (uses the load time)"));
    let ttl_text = match group.ttl {
        None => "none".to_owned(),
        Some(ttl) => format!("{} after the event time, then {}", duration(ttl.after_us), on_expired(ttl.on_expired)),
    };
    let mut table = new_table(["feature", "type", "default", "storage", "description", "nulls"]);
    for (at, feature) in group.features.iter().enumerate().filter(|(_, feature)| !feature.is_aggregate_state()) {
        let nulls = rows.null_share(at).map_or_else(String::new, |share| format!("{:.1} %", share * 100.0));
        let storage = feature.storage.map_or_else(String::new, |storage| storage.to_string());
        let default =
            default_of(feature).map_or_else(String::new, |default| stoa_protocol::text::value(feature.ty, &default));
        table.add_row([&feature.name, &feature.ty.to_string(), &default, &storage, &feature.description, &nulls]);
    }
    let is_used = |storage: &Storage| group.features.iter().any(|feature| feature.storage == Some(*storage));
    let used = [Storage::Float16, Storage::Int8Scaled].into_iter().filter(is_used);
    let options = stoa_protocol::aggregate::Options::of(&group.features);
    let mut aggregates = String::from_iter(group.aggregates().enumerate().map(|(number, (at, aggregate))| {
        let fields = write_aggregate_as(&aggregate, options.variant(number), &group.features);
        format!("\n{}: {{{fields}}}", group.features[usize::from(at)].name)
    }));
    aggregates.extend(options.event_id.map(|id| format!("\nevent_id: {}", write_event_id(&id, &group.features))));
    let errors: String = used.map(|storage| format!("\n{storage}: {}", storage.error())).collect();
    format!(
        "{} schema {}: {}\nentity       {} ({})\nevent time   {event_time}\nttl          {ttl_text}\nlate horizon {}\n{table}{errors}{aggregates}",
        group.full_name(),
        group.schema_version,
        escape::message(&group.description),
        group.entity.name,
        keys.join(", "),
        duration(group.late_horizon_us),
    )
}

/// The value of the feature in rows that were written without it.
fn default_of(feature: &Feature) -> Option<Value> {
    feature.default_as_read().and_then(|bytes| Value::decode(feature.ty, &bytes).ok())
}

fn on_expired(policy: OnExpired) -> &'static str {
    match policy {
        OnExpired::Expire => "expire",
        OnExpired::ServeLast => "serve_last",
    }
}

fn json(group: &FeatureGroup) -> serde_json::Value {
    let features = group.features.iter().filter(|feature| !feature.is_aggregate_state()).map(|feature| {
        serde_json::json!({
            "name": feature.name,
            "type": feature.ty.to_string(),
            "default": default_of(feature).map(|default| values::json(feature.ty, &default)),
            "storage": feature.storage.map(|storage| storage.to_string()),
            "storage_error": feature.storage.map(Storage::error),
            "description": feature.description,
        })
    });
    let keys = group.entity.keys.iter().map(|key| serde_json::json!({"name": key.name, "type": key.ty.to_string()}));
    serde_json::json!({
        "group": group.full_name(),
        "schema_version": group.schema_version,
        "description": group.description,
        "entity": group.entity.name,
        "keys": keys.collect::<Vec<_>>(),
        "event_time": group.event_time,
        "ttl_us": group.ttl.map(|ttl| ttl.after_us),
        "on_expired": group.ttl.map(|ttl| on_expired(ttl.on_expired)),
        "late_horizon_us": group.late_horizon_us,
        "features": features.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use stoa_protocol::{FeatureType, KeyType, Ttl};

    use super::*;

    #[test]
    fn a_description_shows_the_ttl_storage_and_defaults() {
        let text = |group: &FeatureGroup| text(group, &RowStatistics::default());
        let mut group = FeatureGroup::simple(1, "sales", &[("id", KeyType::Int64)], &[("units", FeatureType::Int32)]);
        assert!(text(&group).contains("ttl          none\nlate horizon 7d"), "{}", text(&group));
        assert_eq!(json(&group)["ttl_us"], serde_json::Value::Null);
        group.ttl = Some(Ttl { after_us: 5_400_000_000, on_expired: OnExpired::ServeLast });
        assert!(text(&group).contains("ttl          90m after the event time, then serve_last"), "{}", text(&group));
        assert_eq!(
            (&json(&group)["ttl_us"], &json(&group)["on_expired"]),
            (&5_400_000_000_i64.into(), &"serve_last".into())
        );
        let taste = Feature::new("taste", FeatureType::FixedArray { items: 8 });
        group.features.push(Feature { storage: Some(Storage::Int8Scaled), ..taste });
        let shown = text(&group);
        assert!(shown.contains("\nint8_scaled: within half a scale") && !shown.contains("float16"), "{shown}");
        let price = FeatureType::Decimal128 { scale: 2 };
        let default = Some(1_999_i128.to_le_bytes().to_vec());
        group.features.push(Feature { default, ..Feature::new("price", price) });
        assert!(text(&group).contains(" 19.99 "), "{}", text(&group));
        assert_eq!(json(&group)["features"][2]["default"], "19.99");
        let feature = |at: usize| json(&group)["features"][at]["storage"].clone();
        assert_eq!((feature(0), feature(1)), (serde_json::Value::Null, "int8_scaled".into()));
        assert_eq!([0, 1, 1_000_000, 86_400_000_000].map(duration), ["0d", "1 us", "1s", "1d"]);
    }
}

//! The commands that change [`Records`](stoa_catalog::Records). They never raise the version.

use stoa_protocol::history::HistoryReport;
use stoa_protocol::loads::{Load, TablePosition};
use stoa_protocol::training::TrainingChange;
use stoa_protocol::versions::GENERATIONS_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId, Wire};

use crate::{ClusterMetadata, reject};

/// A change of the records, with what the leader adds to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// When the leader received it, in microseconds since 1970.
    pub now_us: i64,
    /// The client's request ID.
    pub request: Option<u128>,
    /// The change.
    pub change: RecordChange,
}
stoa_protocol::wire_struct!(Record { now_us, request, change });

/// What a [`Record`] changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordChange {
    /// Stores an archiver's report.
    Report((FeatureGroupId, HistoryReport)),
    /// Issues a flush ticket.
    Flush(FeatureGroupId),
    /// Changes training sets or exports.
    Training(TrainingChange),
    /// Stores the progress of the federation agent.
    Federation(stoa_protocol::federation::ProgressRequest),
    /// Adds or updates a load.
    Load(std::sync::Arc<Load>),
    /// Sets the position in a Delta table.
    Table(TablePosition),
    /// Changes the records of erasures.
    Erasure(std::sync::Arc<crate::erasures::ErasureCommand>),
    /// Gives the record's time to the kept drops that have none.
    DateDrops,
}
stoa_protocol::wire_enum!(RecordChange {
    1 => Report(x), 2 => Flush(x), 3 => Training(x), 4 => Federation(x), 5 => Load(x), 6 => Table(x), 116 => Erasure(x),
    171 => DateDrops,
});

impl ClusterMetadata {
    /// Applies a change and returns the response. It changes only unversioned state, and nothing if it fails.
    pub fn record(&mut self, Record { now_us, request, change }: &Record) -> Result<Vec<u8>, ErrorBody> {
        match change {
            RecordChange::Report((group, report)) => {
                // Before a move, the mirror is told where the table is. No archiver runs there yet.
                let is_handover = self.cluster_version >= GENERATIONS_VERSION && report.archiver.is_empty();
                if !is_handover || self.catalog.history(*group).is_none() {
                    self.require_history(*group)?;
                }
                self.track_table(*group, &report.location)?;
                self.records.report(*group, report, *now_us);
                if !report.archiver.is_empty() {
                    self.end_handover(*group);
                }
            }
            RecordChange::Flush(group) => {
                self.require_history(*group)?;
                return Ok(self.records.request_flush(*group, *now_us).to_bytes());
            }
            RecordChange::Erasure(command) => return Ok(self.update_erasures(command, *now_us)?.to_bytes()),
            RecordChange::Federation(request) => self.record_federation(request)?,
            RecordChange::Load(load) => self.loads.record(load, &self.catalog)?,
            RecordChange::Table(position) => self.loads.set_table(position, &self.catalog)?,
            RecordChange::Training(change) => {
                self.records.change(change, *request, &self.catalog, self.cluster_version)?;
                if let TrainingChange::Save(set) = change {
                    self.drop_records.forget_set(&set.name);
                }
            }
            RecordChange::DateDrops => self.drop_records.date(*now_us),
        }
        Ok(Vec::new())
    }

    fn require_history(&self, group: FeatureGroupId) -> Result<(), ErrorBody> {
        if let Some(history) = self.catalog.history(group) {
            return self.catalog.check_primary(&history.definition.group.project);
        }
        let name = self.catalog.group(group).map_or_else(|| group.to_string(), |known| known.group.full_name());
        reject(
            ErrorCode::NotFound,
            format!("feature group {name} has no history; set `history: true` in its definition"),
        )
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::about::FullName;
    use stoa_protocol::backup::{BackupCommand, CatalogEntry, RestoreCatalog};
    use stoa_protocol::catalog::{Definition, ViewDefinition, ViewEntity, ViewFeatureDefinition};
    use stoa_protocol::change::ChangeRequest;
    use stoa_protocol::change_stream::{GROUP_CONSUMERS_MAX, RETAINED_BYTES_MAX, RegisterRequest};
    use stoa_protocol::history::{HISTORY_CONSUMER, HistoryDefinition, HistorySetting};
    use stoa_protocol::source::StartPosition;
    use stoa_protocol::training::{EXPORTS_MAX, PROFILE_BYTES_MAX, PROFILES_BYTES_MAX, TrainingExport, TrainingSet};
    use stoa_protocol::versions::HISTORY_VERSION;

    use super::*;
    use crate::MetadataCommand;
    use crate::command::Definitions;
    use crate::consumers::Register;
    use crate::diff::{Patch, pieces};
    use crate::sources::tests::with_source;

    fn name() -> FullName {
        FullName::parse("", "shop/prices@1").unwrap()
    }

    fn history(setting: HistorySetting) -> Definition {
        Definition::History(HistoryDefinition { group: name(), setting })
    }

    fn define(definition: Definition) -> MetadataCommand {
        MetadataCommand::Define(Definitions { definitions: vec![definition] })
    }

    fn restore(definition: Definition) -> MetadataCommand {
        let entries = vec![CatalogEntry { definition, group: None, about: None, grants: vec![], keys: vec![] }];
        MetadataCommand::Backup(BackupCommand::RestoreCatalog(RestoreCatalog { backup: 1, overwrite: true, entries }))
    }

    fn view(alias: &str) -> Definition {
        let FullName { project, name, version } = name();
        let (group, feature, alias) = (name.clone(), "a".into(), Some(alias.into()));
        let features =
            vec![ViewFeatureDefinition { project: project.clone(), group, version, feature, alias, of: None }];
        let entities = vec![ViewEntity { entity: name.clone(), role: None, keys: vec![] }];
        Definition::View(ViewDefinition { project, name, version, entities, features, description: String::new() })
    }

    fn register(group: FeatureGroupId, name: &str, hold_bytes: Option<u64>) -> MetadataCommand {
        let request = RegisterRequest { group, name: name.into(), hold_bytes };
        MetadataCommand::Register(Register { request, by: "anna".into(), owns_project: true })
    }

    /// A cluster with the feature group and the view `shop/prices@1`.
    fn cluster() -> (ClusterMetadata, FeatureGroupId) {
        let mut state = ClusterMetadata { cluster_version: HISTORY_VERSION, ..with_source(StartPosition::Earliest) };
        state.apply(&define(view("x"))).unwrap();
        let group = state.catalog.groups().next().unwrap().group.id;
        (state, group)
    }

    fn record(state: &mut ClusterMetadata, now_us: i64, change: RecordChange) -> Result<Vec<u8>, ErrorBody> {
        state.record(&Record { now_us, request: Some(now_us as u128), change })
    }

    fn save(name: &str, profile_bytes: usize) -> RecordChange {
        RecordChange::Training(TrainingChange::Save(TrainingSet {
            name: format!("shop/{name}"),
            view: self::name(),
            location: "/sets".into(),
            rows: 1,
            as_served: false,
            profile: " ".repeat(profile_bytes),
            created_us: 0,
            created_by: "anna".into(),
        }))
    }

    fn export(project: &str, path: usize, created_us: i64) -> RecordChange {
        let (view, path, created_by) =
            (FullName { project: project.into(), ..name() }, path.to_string(), "anna".into());
        let export = TrainingExport { view, path, training_set: None, entities: vec![], created_us, created_by };
        RecordChange::Training(TrainingChange::Export(export))
    }

    #[test]
    fn every_command_that_names_a_history_needs_its_cluster_version() {
        let on = history(HistorySetting::On);
        let change = |definitions, gone| MetadataCommand::Change(ChangeRequest { definitions, gone, seen: vec![] });
        let flush = Record { now_us: 0, request: None, change: RecordChange::Flush(FeatureGroupId(1)) };
        for command in [
            define(on.clone()),
            change(vec![on.clone()], vec![]),
            change(vec![], vec![on.id()]),
            restore(on),
            MetadataCommand::Record(flush),
        ] {
            assert_eq!(command.version(), HISTORY_VERSION, "{command:?}");
        }
    }

    #[test]
    fn the_consumer_comes_and_goes_with_the_history_and_is_reserved() {
        let (mut state, group) = cluster();
        let refused = |state: &ClusterMetadata, command| state.clone().apply(&command).unwrap_err().message;
        assert!(refused(&state, register(group, HISTORY_CONSUMER, Some(1))).contains("reserved"));
        state.apply(&define(history(HistorySetting::On))).unwrap();
        let consumers =
            |state: &ClusterMetadata| Vec::from_iter(state.followers.iter().map(|of| (of.group, of.hold_bytes)));
        assert_eq!(consumers(&state), [(group, RETAINED_BYTES_MAX)]);
        assert!(refused(&state, register(group, HISTORY_CONSUMER, None)).contains("reserved"));

        let definition = state.catalog.group(group).unwrap().definition.clone();
        state.apply(&restore(Definition::Group(definition))).unwrap();
        let replaced = state.catalog.histories().next().unwrap().clone();
        assert!(replaced.group != group && !replaced.from_creation);
        assert_eq!(consumers(&state), [(replaced.group, RETAINED_BYTES_MAX)]);
        state.apply(&define(history(HistorySetting::Off))).unwrap();
        assert_eq!(consumers(&state), []);

        for number in 0..GROUP_CONSUMERS_MAX {
            state.apply(&register(replaced.group, &format!("c{number}"), Some(1))).unwrap();
        }
        assert!(refused(&state, define(history(HistorySetting::On))).contains("stoa_history: too many consumers"));
    }

    #[test]
    fn an_older_consumer_with_the_reserved_name_stays_its_owners() {
        let (mut state, group) = cluster();
        state.cluster_version -= 1;
        state.apply(&register(group, HISTORY_CONSUMER, Some(1))).unwrap();
        state.cluster_version += 1;
        state.apply(&define(view("x"))).unwrap();
        state.apply(&register(group, HISTORY_CONSUMER, Some(2))).unwrap();
        let on = define(history(HistorySetting::On));
        assert!(state.clone().apply(&on).unwrap_err().message.contains("anna has a consumer with that name"));
        state.apply(&register(group, HISTORY_CONSUMER, None)).unwrap();
        state.apply(&on).unwrap();
    }

    #[test]
    fn a_report_completes_only_tickets_that_its_archiver_saw() {
        let (mut state, group) = cluster();
        let flush =
            |state: &mut _, now_us| u64::from_bytes(&record(state, now_us, RecordChange::Flush(group)).unwrap());
        let report = |state: &mut ClusterMetadata, flush_done| {
            record(state, 0, RecordChange::Report((group, HistoryReport { flush_done, ..Default::default() })))
                .unwrap();
            state.records.status(state.catalog.history(group).unwrap(), 0).report.flush_done
        };
        state.apply(&define(history(HistorySetting::On))).unwrap();
        assert_eq!([100, 50].map(|now_us| flush(&mut state, now_us)), [Ok(100), Ok(101)]);
        assert_eq!([100, 0, u64::MAX].map(|done| report(&mut state, done)), [100, 100, 101]);
        state.apply(&define(history(HistorySetting::Off))).unwrap();
        assert_eq!(state.records, stoa_catalog::Records::default());
        state.apply(&define(history(HistorySetting::On))).unwrap();
        assert!(flush(&mut state, 200).unwrap() > report(&mut state, 101));
    }

    #[test]
    fn records_are_in_snapshots_and_settings_also_in_differences() {
        let (mut state, group) = cluster();
        let before = state.versioned();
        assert_eq!(state.to_bytes()[..2], [6, 0], "the previous release can read it");
        state.apply(&define(history(HistorySetting::Retain(5_000_000)))).unwrap();
        for change in [RecordChange::Flush(group), save("a", 9), export("shop", 1, 1)] {
            record(&mut state, 1, change).unwrap();
        }
        assert_eq!(ClusterMetadata::from_bytes(&state.to_bytes()).unwrap(), state);
        for (from, to) in [(&before, &state), (&state.versioned(), &before)] {
            let difference: Vec<u8> = pieces(from, to).flatten().collect();
            assert_eq!(Patch::new(from, &difference).unwrap().step(), Ok(Some(to.versioned())));
        }
        assert_eq!(state.versioned().records, before.records);
    }

    #[test]
    fn training_sets_are_bounded_and_only_a_retry_may_repeat_a_name() {
        let (mut state, _) = cluster();
        for number in 0..PROFILES_BYTES_MAX / PROFILE_BYTES_MAX {
            record(&mut state, 1, save(&format!("s{number}"), PROFILE_BYTES_MAX)).unwrap();
        }
        assert_eq!(record(&mut state, 1, save("s0", 1)), Ok(vec![]));
        assert_eq!(record(&mut state, 2, save("s0", 1)).unwrap_err().code, ErrorCode::Conflict);
        assert_eq!(record(&mut state, 2, save("more", 1)).unwrap_err().code, ErrorCode::TooLarge);
        let drop = |created_us| RecordChange::Training(TrainingChange::Drop(("shop/s0".into(), created_us)));
        record(&mut state, 2, drop(-1)).unwrap();
        assert!(state.records.training_set("shop/s0").is_some(), "an earlier one with its name was meant");
        record(&mut state, 2, drop(0)).unwrap();
        record(&mut state, 2, save("more", 1)).unwrap();

        state.apply(&restore(view("x"))).unwrap();
        assert!(state.records.training_set("shop/more").is_some());
        state.apply(&restore(view("other"))).unwrap();
        assert_eq!(state.records.training_sets(None).count(), 0);
    }

    #[test]
    fn exports_are_replaced_by_path_and_the_oldest_of_the_largest_project_are_discarded() {
        let (mut state, _) = cluster();
        record(&mut state, 0, export("small", 2, -1)).unwrap();
        for (created_us, path) in (0..).zip((0..EXPORTS_MAX - 1).chain([0, EXPORTS_MAX])) {
            record(&mut state, 0, export("shop", path, created_us)).unwrap();
        }
        let has = |path| state.records.exports(None).any(|export| export.path == path);
        assert_eq!((["0", "1", "2"].map(has), state.records.exports_dropped()), ([true, false, true], 1));
    }
}

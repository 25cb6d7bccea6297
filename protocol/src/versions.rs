//! What belongs to which cluster version: commands, definitions and messages that programs of before cannot read. A cluster comes to a
//! version when all of its nodes speak it, and never goes back.

/// The cluster version that every cluster begins with.
pub const FIRST_VERSION: u32 = 1;
/// From this cluster version on replicas move: commands and state have moves.
pub const MOVES_VERSION: u32 = 2;
/// From this cluster version on rows expire: definitions may have a time to live, and the logs of partitions stamps and
/// sweeps.
pub const EXPIRY_VERSION: u32 = 3;
/// From this cluster version on schemas change by more than features at the end of a group: features have defaults, aliases
/// and earlier types, and are dropped.
pub const EVOLUTION_VERSION: u32 = 3;
/// From this cluster version on leaders may be asked to confirm that they lead by their next heartbeat.
pub const HEARTBEAT_VERSION: u32 = 4;
/// From this cluster version on features may have a storage.
pub const STORAGE_VERSION: u32 = 4;
/// From this cluster version on each value has a time of its own, so that late partial rows add what they know.
pub const VALUE_TIMES_VERSION: u32 = 5;
/// From this cluster version on the entities of views have roles, and one that nothing is read by is refused.
pub const ROLES_VERSION: u32 = 5;
/// From this cluster version on definitions say how files name columns and count times.
pub const FILE_COLUMNS_VERSION: u32 = 5;
/// From this cluster version on groups have up to 3,600 features, views 4,096.
pub const WIDE_VERSION: u32 = 5;
/// From this cluster version on views, groups and grants leave the catalog.
pub const DROP_VERSION: u32 = 5;
/// From this cluster version on a catalog holds ten times as much.
pub const CATALOG_VERSION: u32 = 6;
/// From this cluster version on snapshots may have deltas, and logs are held back for those who follow changes.
pub const WRITES_VERSION: u32 = 7;
/// From this cluster version on partitions split and merge.
pub const REPARTITION_VERSION: u32 = 8;
/// From this cluster version on nodes can be drained and removed, metadata replicas move, the planner runs, and
/// administrative commands are deduplicated.
pub const PLACEMENT_VERSION: u32 = 9;
/// From this cluster version on backups are recorded and restored, and a lost quorum can be recovered.
pub const BACKUP_VERSION: u32 = 10;
/// From this cluster version on the catalog has Kafka sources, and the metadata group stores their checkpoints.
pub const SOURCES_VERSION: u32 = 11;
/// From this cluster version on feature groups may have history, and the metadata group stores training sets and erasures.
pub const HISTORY_VERSION: u32 = 12;
/// From this cluster version on views may have on-demand features.
pub const EXPRESSIONS_VERSION: u32 = 13;
/// From this cluster version on clusters can form a federation and mirror rows.
pub const FEDERATION_VERSION: u32 = 13;
/// From this cluster version on feature groups may have window aggregates.
pub const AGGREGATES_VERSION: u32 = 13;
/// From this cluster version on definitions may have [extensions](crate::extension).
pub const EXTENSIONS_VERSION: u32 = 14;
/// From this cluster version on feature groups have generations, and clusters detect rebuilds and rollbacks.
pub const GENERATIONS_VERSION: u32 = 15;
/// From this cluster version on loads are recorded and can replace all rows, and feature groups can be offline-only.
pub const LOADS_VERSION: u32 = 16;
/// From this cluster version on events can have IDs, sources can filter and reshape records, and aggregates can be rebuilt.
pub const STREAMS_VERSION: u32 = 17;
/// From this cluster version on projects can have memory quotas, feature groups can have checks, and erasures are purged.
pub const QUALITY_VERSION: u32 = 18;
/// From this cluster version on views can have chained lookups, hidden features and more expression functions.
pub const RANKING_VERSION: u32 = 19;
/// From this cluster version on leaders can pack several batches into one log entry.
pub const PACKING_VERSION: u32 = 20;
/// From this cluster version on a rollback in a federation member keeps the definitions from the home cluster, and a
/// mirror keeps the grace period of its TTL when it switches generations.
pub const MEMBER_ROLLBACK_VERSION: u32 = 21;
/// The cluster versions that this program speaks, the lowest and the highest.
pub const SPOKEN_VERSIONS: (u32, u32) = (FIRST_VERSION, MEMBER_ROLLBACK_VERSION);

//! Cluster versions, which gate the commands, definitions and messages that older releases cannot decode. A cluster
//! advances to a version once all of its nodes support it, and never goes back.

/// The cluster version that every cluster begins with.
pub const FIRST_VERSION: u32 = 1;
/// From this cluster version on, replicas can move, and commands and metadata can describe moves.
pub const MOVES_VERSION: u32 = 2;
/// From this cluster version on, rows can expire: definitions may have a TTL, and partition logs have timestamp and
/// sweep commands.
pub const EXPIRY_VERSION: u32 = 3;
/// From this cluster version on, features can have defaults, aliases and earlier types, and can be dropped. Before it,
/// features could only be appended.
pub const EVOLUTION_VERSION: u32 = 3;
/// From this cluster version on, a leader can be asked to confirm its leadership with its next heartbeat.
pub const HEARTBEAT_VERSION: u32 = 4;
/// From this cluster version on, features can be quantized.
pub const STORAGE_VERSION: u32 = 4;
/// From this cluster version on, each value has its own event time, so that a late partial row can still update some
/// features.
pub const VALUE_TIMES_VERSION: u32 = 5;
/// From this cluster version on, the entities of views can have roles, and a view with an unused entity is rejected.
pub const ROLES_VERSION: u32 = 5;
/// From this cluster version on, definitions can specify the column names and time units of input files.
pub const FILE_COLUMNS_VERSION: u32 = 5;
/// From this cluster version on, feature groups can have up to 3,600 features, and views up to 4,096.
pub const WIDE_VERSION: u32 = 5;
/// From this cluster version on, views, feature groups and grants can be dropped.
pub const DROP_VERSION: u32 = 5;
/// From this cluster version on, the catalog's limits are ten times as high.
pub const CATALOG_VERSION: u32 = 6;
/// From this cluster version on, snapshots can have deltas, and logs are retained for change stream consumers.
pub const WRITES_VERSION: u32 = 7;
/// From this cluster version on, partitions can split and merge.
pub const REPARTITION_VERSION: u32 = 8;
/// From this cluster version on, nodes can be drained and removed, metadata replicas move, the planner runs, and
/// administrative commands are deduplicated.
pub const PLACEMENT_VERSION: u32 = 9;
/// From this cluster version on, backups are recorded and restored, and a lost quorum can be recovered.
pub const BACKUP_VERSION: u32 = 10;
/// From this cluster version on, the catalog has Kafka sources, and the metadata group stores their checkpoints.
pub const SOURCES_VERSION: u32 = 11;
/// From this cluster version on, feature groups may have history, and the metadata group stores training sets and
/// erasures.
pub const HISTORY_VERSION: u32 = 12;
/// From this cluster version on, views may have on-demand features.
pub const EXPRESSIONS_VERSION: u32 = 13;
/// From this cluster version on, clusters can form a federation and mirror rows.
pub const FEDERATION_VERSION: u32 = 13;
/// From this cluster version on, feature groups may have window aggregates.
pub const AGGREGATES_VERSION: u32 = 13;
/// From this cluster version on, definitions may have [extensions](crate::extension).
pub const EXTENSIONS_VERSION: u32 = 14;
/// From this cluster version on, feature groups have generations, and clusters detect rebuilds and rollbacks.
pub const GENERATIONS_VERSION: u32 = 15;
/// From this cluster version on, loads are recorded and can replace all rows, and feature groups can be offline-only.
pub const LOADS_VERSION: u32 = 16;
/// From this cluster version on, events can have IDs, sources can filter and reshape records, and aggregates can be
/// rebuilt.
pub const STREAMS_VERSION: u32 = 17;
/// From this cluster version on, projects can have memory quotas, feature groups can have checks, and erasures are
/// purged.
pub const QUALITY_VERSION: u32 = 18;
/// From this cluster version on, views can have chained lookups, hidden features and more expression functions.
pub const RANKING_VERSION: u32 = 19;
/// From this cluster version on, leaders can pack several batches into one log entry.
pub const PACKING_VERSION: u32 = 20;
/// From this cluster version on, a rollback in a federation member keeps the definitions from the home cluster, and a
/// mirror keeps the grace period of its TTL when it switches generations.
pub const MEMBER_ROLLBACK_VERSION: u32 = 21;
/// From this cluster version on, certificates can be revoked, grants that are in use can be withdrawn, new projects can
/// have a default quota, and cluster-wide counts have room above the maximum of one project.
pub const ISOLATION_VERSION: u32 = 22;
/// From this cluster version on, a cluster compares itself with its records in object storage after a full restart, and
/// projects have their own writer sessions.
pub const RECOVERY_VERSION: u32 = 23;
/// From this cluster version on, views can have constant tables, hidden on-demand features and the functions of
/// [encoders](crate::encoders).
pub const ENCODERS_VERSION: u32 = 24;
/// From this cluster version on, views can have [logs](crate::logging), and nodes accept the rows of offline-only
/// feature groups.
pub const LOGGING_VERSION: u32 = 24;
/// From this cluster version on, the results of drift checks are kept as [trends](crate::trends).
pub const TRENDS_VERSION: u32 = 24;
/// From this cluster version on, the filters of aggregates compare decimals exactly, and a sum can recover from an
/// overflow.
pub const EXACT_VERSION: u32 = 25;
/// From this cluster version on, a recovery records the [takeovers](crate::restore_step) that nobody has decided on.
pub const UNDECIDED_TAKEOVERS_VERSION: u32 = 25;
/// From this cluster version on, the aggregates of an offline-only feature group can [change](crate::rebuild).
pub const OFFLINE_REBUILD_VERSION: u32 = 25;
/// The lowest and highest cluster version that this release supports.
pub const SUPPORTED_VERSIONS: (u32, u32) = (FIRST_VERSION, EXACT_VERSION);

// The types from /openapi.json that the console uses. Only the type checker reads this file; it is not served.

type Child = Node | string | number | null | undefined | false | Child[];
type Maybe = number | null;
type Row = Record<string, unknown>;
type Kind = "group" | "view";
type Health = "serves" | "troubled" | "down";
type Key = { name: string; type: string };
type About = { name: string; description: string; owner: string; tags: string[]; cluster?: string };
type Session = { who: string | null; roles: Record<string, string>; signed_in: boolean; has_login: boolean; cluster?: string };
type Found = About & { kind: string; type: string; entity: string; readers: number; deprecated: string };
type Finds = { found: Found[]; total: number };
type Aggregate = Record<"of" | "filter" | "align", string | null> &
  Record<"window_us" | "hop_us" | "limit" | "among", Maybe> & { function: string };
type Feature = About & {
  type: string;
  group: string;
  feature: string;
  personal: boolean;
  may_read: boolean;
  aggregate: Aggregate | null;
};
type Description = About & {
  deprecated: string;
  entity: string | null;
  keys: Key[];
  features: Feature[];
  hidden: Feature[];
  links: { entity: string; key: string; feature: string }[];
  inputs: Key[];
  on_demand: (Key & { expression: string; description: string })[];
  event_id: { columns: string[]; horizon_us: Maybe; limit: number } | null;
  checks: Check[];
  ttl_us: Maybe;
  history: boolean;
  unserved: string | null;
  granted_views?: string[];
  drift_interval_s?: Maybe;
  may_change: boolean;
};
type ReadRequest = { rows: Row[]; inputs?: Record<string, string | null> };
type Reader = { who: string; view: string; reads_per_s: number; idle_us: number };
type Facts = {
  complete: boolean;
  rows: Maybe;
  fresh: boolean | null;
  freshness?: Freshness[];
  freshness_us: Maybe;
  last_write_us: Maybe;
  newest_event_us: Maybe;
  null_shares: Record<string, number>;
  reads_per_s: number;
  readers: Reader[];
};
type Link = { from: string; to: string };
type Lineage = Gathered & { name: string; above: Link[]; below: Link[]; clusters?: Record<string, string> };
type ReadAnswer = { complete: boolean; rows: { values: Row; status: Record<string, string> }[] };
type Consequence = { kind: string; subject: string; count: Maybe; message: string };
type Plan = { changes: { action: string; name: string }[]; text: string; warnings?: string[] };
type KeptDrop = { id: string; kind: string; name: string; definition: string; dropped: string };
type ApiKey = { name: string; prefix: string; role: string; expires: string | null; secret: string | null };
type Member = { node: number; health: Health; trouble: string | null; rows: Maybe };
type ClusterNode = Member & {
  zone: string;
  pool: string;
  address: string;
  version: string | null;
  memory_used_bytes: Maybe;
  memory_limit_bytes: Maybe;
};
type Partition = { partition: number; leader: Maybe; replicas: (Member & { lag: Maybe })[] };
type Cluster = {
  name: string;
  asked: number;
  nodes: ClusterNode[];
  partitions: Partition[];
  findings: { what: string; advice: string; critical: boolean }[];
  moves: { partition: number; from: number; to: number; stage: string }[];
};
type Gathered = { unreachable_clusters?: { cluster: string; reason: string }[] };
type Mirror = {
  group: string;
  source: string;
  state: "unused" | "copying" | "streaming" | "stalled";
  lag_seconds: Maybe;
  scanned_percent: number;
  problem: string | null;
};
type FederatedCluster = {
  name: string;
  role: string;
  health: "healthy" | "unhealthy" | "unreachable" | "no_access";
  problem: string | null;
  projects: string[];
  catalog: { connected: boolean; age_seconds: Maybe; problems: string[] } | null;
  mirrors: Mirror[];
  denied: string[];
};
type RecentChange = Record<"cluster" | "time" | "who" | "what" | "details", string>;
type Progress = { lag: number; delay_seconds: number };
type Source = Progress & {
  name: string;
  topic: string;
  group: string;
  state: "running" | "paused" | "stopped" | "stalled" | "no_worker";
  problem: string | null;
  records: number;
  dead_letters: number;
  dead_letter_topic: string;
  filtered: number;
  skipped: number;
  already_counted: number;
  duplicates: number;
  outdated: number;
  warnings: string[];
  fields: { column: string; path: string; rows: number; match_rate: number | null; rows_since_match: number }[];
  workers: { name: string; problem: string | null }[];
  partitions: (Progress & { partition: number; offset: number; end_offset: number; worker: string })[];
};
type Point = { end_us: number; [measure: string]: Maybe };
type Traffic = { interval_s: number; points: Point[]; nodes_missing: number[] };
type Schema = {
  $ref?: string;
  allOf?: Schema[];
  type?: string | string[];
  description?: string;
  enum?: string[];
  items?: Schema;
  properties?: Record<string, Schema>;
  required?: string[];
  example?: unknown;
  examples?: unknown[];
};
type Content = Record<string, { schema?: Schema; example?: unknown }>;
type Parameter = { name: string; in: string; required?: boolean; description?: string; example?: string; schema: Schema };
type Operation = {
  summary: string;
  description?: string;
  tags: string[];
  parameters?: Parameter[];
  requestBody?: { content: Content };
  responses: Record<string, { description: string; content?: Content; "x-binary-media-types"?: string[] }>;
};
type OpenApi = { paths: Record<string, Record<string, Operation>>; components: { schemas: Record<string, Schema> } };
type Measure = "number" | "date" | "timestamp" | "length" | "category";
type Summary = { sampled: number; nulls: number; non_finite: number; min: Maybe; max: Maybe; mean: Maybe; quantiles: number[] };
type Bin = { from: Maybe; to: Maybe; count: number; training_share: Maybe };
type Frequency = { value: string | null; count: number; training_share: Maybe };
type Drift = { psi: Maybe; level: "none" | "moderate" | "major" | "inconclusive" };
type FeatureStatistics = {
  name: string;
  type: string;
  kind: Measure;
  stored: number;
  expired: number;
  live: Summary;
  training: Summary | null;
  histogram: Bin[];
  values: Frequency[];
  drift: Drift | null;
  drift_cause?: { code: string; message: string; ignored: boolean } | null;
};
type Statistics = { complete: boolean; features: FeatureStatistics[]; notes?: string[] };
type TrendPoint = { at_us: number; level: Drift["level"] | null; ignored: boolean; psi: Maybe; null_share: Maybe; mean: Maybe };
type Trend = { name: string; kind: Measure; points: TrendPoint[] };
type TrainingSet = {
  name: string;
  view: string;
  rows: number;
  as_served: boolean;
  created_us: number;
  created_by: string;
  may_read: boolean;
};
type GroupHistory = {
  group: string;
  state: "archiving" | "stalled" | "no_archiver";
  problem: string | null;
  retention_us: Maybe;
  location: string | null;
  archiver: string | null;
  report_age_seconds: Maybe;
  rows: number;
  open_gaps: number;
};
type ViewOverview = {
  name: string;
  description: string;
  deprecated: boolean;
  features: number;
  models: string[];
  training_sets: number;
};
type ProjectOverview = {
  name: string;
  description: string;
  owner: string;
  cluster?: string;
  view_count: number;
  group_count: number;
  views: ViewOverview[];
  groups: { name: string; features: number; history: GroupHistory | null }[];
};
type Overview = Gathered & {
  complete: boolean;
  totals: Record<"projects" | "views" | "groups" | "features" | "training_sets", number>;
  projects: ProjectOverview[];
  next: string | null;
};

interface Load {
  started: string;
  ended: string | null;
  outcome: string;
  mode: string;
  principal: string;
  input: string;
  name: string | null;
  checks: CheckResult[];
  counts: Record<string, number>;
}
type Check = { name: string; expression: string; mostly: Maybe; on_failure: "reject" | "warn" };
type CheckResult = { name: string; checked: number; failed: number; outcome: "passed" | "warned" | "failed" | "skipped" };
type DataProblem = Record<"kind" | "reason" | "severity" | "subject" | "project" | "owner" | "cause" | "remedy", string> &
  Partial<Record<"group" | "feature" | "view" | "check" | "source" | "training_set" | "cluster", string>>;
type OfGroup = { group: string; cluster?: string };
type Freshness = OfGroup & { feature: string | null; freshness_us: number; share: number; as_of_us: Maybe; fresh: boolean };
type Coverage = OfGroup & Record<"found" | "missing" | "expired", number> & { view: string; usual_share: Maybe; risen: boolean };
type DataHealth = {
  status: "healthy" | "unhealthy" | "unknown";
  evaluated_us: number;
  problems: DataProblem[];
  notices?: DataProblem[];
  totals: Record<string, number>;
  evaluated: Record<string, number>;
  unknown: { kind: string; subject: string; reason: string }[];
  freshness?: Freshness[];
  coverage?: Coverage[];
};
type ProjectMemory = {
  limit_bytes: Maybe;
  used_bytes: number;
  node: Maybe;
  blocked: boolean;
  complete: boolean;
  groups: { group: string; bytes: number; hidden_bytes: number; mirror: boolean }[];
};

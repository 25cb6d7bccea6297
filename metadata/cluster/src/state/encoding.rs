//! The encoding of the cluster metadata in snapshots and diffs.

use stoa_catalog::{Catalog, DropRecords, ErasureLog, Erasures, LoadRecords, Records, SourceProgress};
use stoa_protocol::ClusterId;
use stoa_protocol::codec::{DecodeError, Reader, Wire, get_list, put_list};
use stoa_protocol::versions::{CATALOG_VERSION, MOVES_VERSION};

use super::ClusterMetadata;
use crate::backups::BACKUPS;
use crate::lifecycle::PLACEMENT;
use crate::outcomes::OUTCOMES;

/// The newest format number.
const FORMAT: u16 = 7;
/// This format has no histories, training sets or exports.
const FORMAT_WITHOUT_HISTORIES: u16 = 6;
/// This format has no sources.
const FORMAT_WITHOUT_SOURCES: u16 = 5;
/// This format has no splits and merges.
const FORMAT_WITHOUT_REPARTITIONS: u16 = 4;
/// This format has no change stream consumers.
const FORMAT_WITHOUT_FOLLOWERS: u16 = 3;
/// This format has no pools, and no catalog annotations (`About`).
const FORMAT_WITHOUT_ABOUTS: u16 = 2;
/// This format has no moves.
pub(super) const FORMAT_WITHOUT_MOVES: u16 = 1;
/// Set in the format number if the records of erasures directly precede the catalog.
const HAS_ERASURE_LOG: u16 = 1 << 7;
/// Set in the format number if the erasure lists come before the catalog.
const HAS_ERASURES: u16 = 1 << 8;
/// Set in the format number if the state of the federation follows the catalog.
const HAS_FEDERATION: u16 = 1 << 9;
/// Set in the format number if the extensions of definitions follow the catalog and the federation.
const HAS_EXTENSIONS: u16 = 1 << 10;
/// Set in the format number if the generations of feature groups follow the extensions.
const HAS_GENERATIONS: u16 = 1 << 11;
/// Set in the format number if the revocation list directly follows the definitions and API keys.
const HAS_REVOCATIONS: u16 = 1 << 12;
/// Set in the format number if the load records follow the generations.
const HAS_LOADS: u16 = 1 << 13;
/// Set in the format number if the kept drops and their records follow the load records.
const HAS_DROPS: u16 = 1 << 14;
/// Set in the format number if the counters of sources follow their checkpoints.
const HAS_SOURCE_COUNTS: u16 = 1 << 15;

impl ClusterMetadata {
    /// Encodes the state in small pieces, so that the caller can yield between them. Encoding a large catalog at once
    /// would block the thread for too long.
    pub fn pieces(self) -> impl Iterator<Item = Vec<u8>> + Send {
        let (mut head, mut tail) = (Vec::new(), Vec::new());
        self.put_head_and_tail(&mut head, &mut tail);
        let format = self.format();
        let with_abouts = format > FORMAT_WITHOUT_ABOUTS;
        let counts = self.progress.count_chunks();
        let drops = self.has_drops().then(|| self.catalog.clone().drop_chunks().chain(self.drop_records.chunks()));
        let sources = (format > FORMAT_WITHOUT_SOURCES)
            .then(|| self.catalog.clone().source_chunks().chain(self.progress.chunks()));
        let histories = (format > FORMAT_WITHOUT_HISTORIES)
            .then(|| self.catalog.clone().history_chunks().chain(self.records.chunks()));
        let federation = self
            .catalog
            .federation()
            .map(|_| self.catalog.clone().federation_chunks().chain([self.mirroring.to_bytes()]));
        let extensions = self.catalog.has_extensions().then(|| self.catalog.clone().extension_chunks());
        let generations = self.catalog.all_generations().next().map(|_| self.catalog.clone().generation_chunks());
        let revocations = self.catalog.has_revocations().then(|| self.catalog.clone().revocation_chunks());
        let catalog = self.catalog.chunks(with_abouts).chain(revocations.into_iter().flatten());
        let catalog = catalog.chain(sources.into_iter().flatten()).chain(counts.into_iter().flatten());
        let catalog = catalog.chain(histories.into_iter().flatten()).chain(federation.into_iter().flatten());
        let catalog = catalog.chain(extensions.into_iter().flatten()).chain(generations.into_iter().flatten());
        let catalog = catalog.chain((!self.loads.is_empty()).then(|| self.loads.chunks()).into_iter().flatten());
        let catalog = catalog.chain(drops.into_iter().flatten());
        let erasures = (!self.erasures.is_empty()).then(|| self.erasures.chunks()).into_iter().flatten();
        let log = (self.erasure_log != ErasureLog::default()).then(|| self.erasure_log.chunks()).into_iter().flatten();
        std::iter::once(head).chain(erasures).chain(log).chain(catalog).chain(std::iter::once(tail))
    }

    fn has_drops(&self) -> bool {
        self.catalog.kept_drops().next().is_some() || !self.drop_records.is_empty()
    }

    /// The oldest format that can represent this state, so that older releases can read it for as long as they may be
    /// in the cluster.
    fn format(&self) -> u16 {
        let moved = !(self.moves.is_empty() && self.retired.is_empty() && self.root_gone.is_empty());
        match self.cluster_version {
            _ if self.catalog.histories().next().is_some() || self.records != Records::default() => FORMAT,
            _ if self.catalog.sources().next().is_some() => FORMAT_WITHOUT_HISTORIES,
            _ if !self.repartitions.is_empty() => FORMAT_WITHOUT_SOURCES,
            _ if !self.followers.is_empty() => FORMAT_WITHOUT_REPARTITIONS,
            CATALOG_VERSION.. => FORMAT_WITHOUT_FOLLOWERS,
            MOVES_VERSION.. => FORMAT_WITHOUT_ABOUTS,
            _ if moved => FORMAT_WITHOUT_ABOUTS,
            _ => FORMAT_WITHOUT_MOVES,
        }
    }

    /// Encodes the fields that precede the catalog into `out`, and those that follow it into `tail`.
    fn put_head_and_tail(&self, out: &mut Vec<u8>, tail: &mut Vec<u8>) {
        let format = self.format();
        let federation = self.catalog.federation().map_or(0, |_| HAS_FEDERATION);
        let extensions = if self.catalog.has_extensions() { HAS_EXTENSIONS } else { 0 };
        let generations = self.catalog.all_generations().next().map_or(0, |_| HAS_GENERATIONS);
        let revocations = if self.catalog.has_revocations() { HAS_REVOCATIONS } else { 0 };
        let loads = if self.loads.is_empty() { 0 } else { HAS_LOADS };
        (format
            | self.progress.count_chunks().map_or(0, |_| HAS_SOURCE_COUNTS)
            | loads
            | if self.has_drops() { HAS_DROPS } else { 0 }
            | federation
            | revocations
            | if self.erasure_log == ErasureLog::default() { 0 } else { HAS_ERASURE_LOG }
            | extensions
            | generations
            | if self.erasures.is_empty() { 0 } else { HAS_ERASURES })
        .put(out);
        self.map.put(out);
        self.cluster_version.put(out);
        put_list(&self.versions, out);
        put_list(&self.seeds, tail);
        self.next_id.put(tail);
        if format != FORMAT_WITHOUT_MOVES {
            put_list(&self.moves, tail);
            put_list(&self.retired, tail);
            put_list(&self.root_gone, tail);
        }
        if format > FORMAT_WITHOUT_ABOUTS {
            put_list(&Vec::from_iter(self.pools.clone()), tail);
        }
        if format > FORMAT_WITHOUT_FOLLOWERS {
            put_list(&self.followers, tail);
        }
        if format > FORMAT_WITHOUT_REPARTITIONS {
            put_list(&self.repartitions, tail);
        }
        self.fields.put(tail);
    }
}

impl Wire for ClusterMetadata {
    fn put(&self, out: &mut Vec<u8>) {
        self.clone().pieces().for_each(|piece| out.extend_from_slice(&piece));
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let format = u16::get(input)?;
        let (format, has_counts) = (format & !HAS_SOURCE_COUNTS, format & HAS_SOURCE_COUNTS != 0);
        let (format, has_drops) = (format & !HAS_DROPS, format & HAS_DROPS != 0);
        let (format, has_loads) = (format & !HAS_LOADS, format & HAS_LOADS != 0);
        let (format, has_generations) = (format & !HAS_GENERATIONS, format & HAS_GENERATIONS != 0);
        let (format, has_extensions) = (format & !HAS_EXTENSIONS, format & HAS_EXTENSIONS != 0);
        let (format, has_federation) = (format & !HAS_FEDERATION, format & HAS_FEDERATION != 0);
        let (format, has_erasures) = (format & !HAS_ERASURES, format & HAS_ERASURES != 0);
        let (format, has_erasure_log) = (format & !HAS_ERASURE_LOG, format & HAS_ERASURE_LOG != 0);
        let (format, has_revocations) = (format & !HAS_REVOCATIONS, format & HAS_REVOCATIONS != 0);
        if !(FORMAT_WITHOUT_MOVES..=FORMAT).contains(&format) {
            return Err(DecodeError::invalid("the cluster metadata format", format, format_args!("up to {FORMAT}")));
        }
        let (map, cluster_version, versions) = (Wire::get(input)?, Wire::get(input)?, get_list(input, "versions")?);
        // A part that the format lacks stays empty.
        let mut state = Self { map, cluster_version, versions, ..Self::new(ClusterId(0)) };
        if has_erasures {
            state.erasures = Erasures::read(input)?;
        }
        if has_erasure_log {
            state.erasure_log = ErasureLog::read(input)?;
        }
        state.catalog = Catalog::read(input, format > FORMAT_WITHOUT_ABOUTS)?;
        if has_revocations {
            state.catalog.read_revocations(input)?;
        }
        if format > FORMAT_WITHOUT_SOURCES {
            state.catalog.read_sources(input)?;
            state.progress = SourceProgress::read(input)?;
        }
        if has_counts {
            state.progress.read_counts(input)?;
        }
        if format > FORMAT_WITHOUT_HISTORIES {
            state.catalog.read_histories(input)?;
            state.records = Records::read(input)?;
        }
        if has_federation {
            state.catalog.read_federation(input)?;
            state.mirroring = Wire::get(input)?;
        }
        if has_extensions {
            state.catalog.read_extensions(input)?;
        }
        if has_generations {
            state.catalog.read_generations(input)?;
        }
        if has_loads {
            state.loads = LoadRecords::read(input)?;
        }
        if has_drops {
            state.catalog.read_drops(input)?;
            state.drop_records = DropRecords::read(input)?;
        }
        state.seeds = get_list(input, "seeds")?;
        state.next_id = Wire::get(input)?;
        if format != FORMAT_WITHOUT_MOVES {
            state.moves = get_list(input, "moves")?;
            state.retired = get_list(input, "retired")?;
            state.root_gone = get_list(input, "replicas that are gone")?;
        }
        if format > FORMAT_WITHOUT_ABOUTS {
            state.pools = get_list(input, "pools")?.into_iter().collect();
        }
        if format > FORMAT_WITHOUT_FOLLOWERS {
            state.followers = get_list(input, "followers")?;
        }
        if format > FORMAT_WITHOUT_REPARTITIONS {
            state.repartitions = get_list(input, "repartitions")?;
        }
        state.fields = Wire::get(input)?;
        state.fields.value(PLACEMENT)?;
        state.fields.value(crate::sizing::LARGE_PARTITIONS)?;
        state.fields.value(OUTCOMES)?;
        state.fields.value(crate::recovery::RECOVERIES)?;
        state.fields.value(crate::ttl_grace::TTL_GRACES)?;
        state.fields.value(stoa_protocol::timeline::TIMELINES)?;
        state.fields.value(crate::member_checks::MEMBER_CHECKS)?;
        state.fields.value(crate::pruned_grants::PRUNED_GRANTS)?;
        state.fields.value(crate::rebuilds::REBUILDS)?;
        state.fields.value(crate::restore_steps::TAKEOVERS)?;
        state.fields.value(crate::restore_steps::UNDECIDED_TAKEOVERS)?;
        state.fields.value(crate::restore_steps::KEPT_TAKEOVERS)?;
        state.fields.value(crate::restore_steps::PAUSED_SOURCES)?;
        state.fields.value(crate::restore_steps::SKIPPED_REBUILDS)?;
        state.fields.value(crate::corrections::CORRECTIONS)?;
        state.fields.value(BACKUPS)?;
        state.fields.value(crate::backups::DESTINATIONS)?;
        state.fields.value(crate::external_record::RECORD_DESTINATIONS)?;
        state.fields.value(crate::history_starts::LOG_MARKS)?;
        state.fields.value(crate::offline::TRANSITIONS)?;
        state.fields.value(crate::default_quota::QUOTA_DEFAULTS)?;
        state.fields.value(crate::shares::CONTRIBUTIONS)?;
        Ok(state)
    }
}

//! Decides whether a load starts a new writer session, or continues that of an earlier run and skips its batches.

use stoa_client::{AdminError, Client, Group};
use stoa_env::{Clock, RealClock, Transport};
use stoa_protocol::generation::{Cause, FILL_SCHEMA, Generations};
use stoa_protocol::loads::LoadOutcome;
use stoa_protocol::map::PartitionSet;
use stoa_protocol::recent_writes::RecentWrites;
use stoa_protocol::{ErrorCode, FeatureGroup};

use super::agreement::Proposal;
use super::identity::{Found, Schema, find_under, prefix_of};
use super::job::{failed, refused};
use super::{Job, LoadFailure, LoadIdentity, LoadSession};

/// Loads that apply once treat higher schema versions as this one, which bounds the search for their sessions.
const VERSION_MAX: u32 = 64;

/// When a load is written again.
#[derive(Clone, Copy)]
pub(super) enum Repeat<'a> {
    Always,
    /// Unless that would change nothing. It has the upper session halves of the later inputs of the same command.
    IfChanged(&'a [u64]),
    /// Only after a rollback or restore has undone it. It has the identity of the load's records.
    IfUndone(u64),
    /// Never within this generation.
    Never,
}

/// What to do with the newest session of a load.
enum Decision {
    Continue(Found),
    /// There is none, or it cannot be continued.
    Restart(Found),
}

impl Repeat<'_> {
    /// The schema that a new session is hashed with. Earlier releases take a session's start for the load time, so
    /// they must not find that of a load with an explicit time.
    pub fn schema(self, LoadIdentity { group, at_us, .. }: &LoadIdentity<'_>) -> Schema {
        let version = match self {
            Self::Always | Self::IfChanged(_) => group.schema_version | u32::from(at_us.is_some()) << 31,
            _ if at_us.is_some() => 0,
            _ => group.schema_version.min(VERSION_MAX),
        };
        (group.id, version)
    }

    /// The session in which a job writes an input.
    pub async fn session<T: Transport>(self, job: &Job<T>, identity: &LoadIdentity<'_>) -> Result<Found, LoadFailure> {
        job.end_preparation().await;
        let (group, mut agreement) = (job.target(), None::<(Proposal, u128)>);
        // This goes round more than twice only if another run has written a whole session in the meantime.
        loop {
            let found = match self.decide(group, identity).await? {
                Decision::Continue(found) => return Ok(found),
                Decision::Restart(found) => found,
            };
            let previous = found.session.is_known.then_some(found.session.id);
            let own = found.restarted(identity, self.schema(identity));
            match agreement {
                _ if matches!(self, Self::Always) || !job.needs_rows() => return Ok(own),
                Some((proposal, id)) if proposal.previous == previous => {
                    let (session, is_of_other_run) = (LoadSession { id, ..own.session }, id != proposal.session);
                    let agreed = Found { session, set: own.set.clone(), is_of_other_run, ..own };
                    return Ok(match self {
                        Self::IfChanged(later)
                            if is_of_other_run && !is_unchanged(group, identity, &agreed, later).await =>
                        {
                            own
                        }
                        _ => agreed,
                    });
                }
                _ => {
                    let proposal = Proposal { input: identity.input_hash(), session: own.session.id, previous };
                    agreement = Some((proposal, Box::pin(job.agree_on_session(proposal)).await?));
                }
            }
        }
    }

    async fn decide<T: Transport>(
        self,
        group: &Group<T>,
        identity: &LoadIdentity<'_>,
    ) -> Result<Decision, LoadFailure> {
        let (client, own) = (group.client(), self.schema(identity));
        let (mut schemas, mut generations) = (vec![own], None);
        if let Self::IfUndone(_) = self {
            generations = generations_of(client, identity.group).await?;
            schemas.extend(earlier_schemas(identity, generations.as_ref()).into_iter().filter(|of| *of != own));
        }
        let (found, is_kept) = find_kept(client, identity, schemas.clone(), generations.as_ref()).await?;
        let mut doubt = None;
        if identity.group.has_aggregates() {
            if is_kept && found.set.partitions.iter().any(|partition| client.is_retired(partition.id)) {
                doubt = doubt.or(Some("its partitions were split or merged since then"));
            }
            // A recovery raises the incarnation, which gives the same load a new session.
            for incarnation in 0..identity.set.incarnation {
                let earlier = LoadIdentity { set: &PartitionSet { incarnation, ..identity.set.clone() }, ..*identity };
                if find_kept(client, &earlier, schemas.clone(), generations.as_ref()).await?.1 {
                    doubt = doubt.or(Some("its partitions were recovered since then"));
                }
            }
        }
        let continues = match self {
            Self::Always => false,
            Self::IfChanged(later) => is_kept && is_unchanged(group, identity, &found, later).await,
            Self::IfUndone(load) if found.session.is_known && identity.group.schema_version > 1 => {
                let runs = Runs::of(group, load, &found, generations.as_ref()).await?;
                if identity.group.has_aggregates() && runs.is_partly_undone {
                    doubt = doubt.or(Some("a rollback or restore has undone only part of it"));
                }
                let is_replaced =
                    is_kept && runs.is_unfinished && replaced_since(generations.as_ref(), found.session.at_us());
                if identity.group.has_aggregates() && is_replaced {
                    doubt = doubt.or(Some("its rows were replaced before it finished"));
                }
                // Under another schema, the remaining batches may start at other rows.
                let may_shift = runs.is_unfinished && found.schema != own && !identity.group.has_aggregates();
                is_kept && !runs.is_partly_undone && !may_shift && !is_replaced
            }
            Self::IfUndone(_) | Self::Never => is_kept,
        };
        if let Some(because) = doubt.filter(|_| !can_repeat_by_id(identity.group)) {
            return Err(unsafe_repeat(identity.group, because));
        }
        let found = Found { is_incomplete: doubt.is_some(), ..found };
        Ok(if continues { Decision::Continue(found) } else { Decision::Restart(found) })
    }
}

/// Whether a load that applies once has a session that was not undone.
pub(super) async fn has_kept_session<T: Transport>(
    group: &Group<T>,
    identity: &LoadIdentity<'_>,
) -> Result<bool, LoadFailure> {
    let generations = generations_of(group.client(), identity.group).await?;
    let schemas = earlier_schemas(identity, generations.as_ref());
    Ok(find_kept(group.client(), identity, schemas, generations.as_ref()).await?.1)
}

/// The start of a recorded run that finished and was not undone, and whether a replacement followed it.
///
/// Records outlast sessions, which the loads of all feature groups evict. Without one, the sessions decide.
pub(super) async fn finished_run<T: Transport>(group: &Group<T>, identity: u64) -> Option<(i64, bool)> {
    let (client, definition) = (group.client(), group.definition());
    // A recovery may have lost its rows.
    if client.map().set(definition.set)?.incarnation > 0 {
        return None;
    }
    let loads = client.loads(&definition.full_name()).await.ok()?.loads;
    let run = loads.into_iter().find(|run| run.identity == identity && run.outcome == LoadOutcome::Finished)?;
    let generations = generations_of(client, definition).await.ok()?;
    let keeps = |time_us| generations.as_ref().is_none_or(|of| of.keeps(run.generation, time_us));
    (keeps(run.started_us) && keeps(run.updated_us))
        .then(|| (run.started_us, replaced_since(generations.as_ref(), run.updated_us)))
}

pub(super) fn replaced_since(generations: Option<&Generations>, time_us: i64) -> bool {
    generations.is_some_and(|of| {
        let mut later = of.switches.iter().filter(|switch| switch.fill.started_us > time_us);
        later.any(|switch| switch.fill.cause == Cause::Replace && of.keeps(switch.to, switch.at_us))
    })
}

/// Whether a repeat would extend the life of the rows.
pub(super) fn renews_ttl(group: &FeatureGroup, at_us: Option<i64>) -> bool {
    group.ttl.is_some() && group.event_time.is_none() && at_us.is_none()
}

/// Whether rows can be sent again without a session. Partitions then refuse the events whose IDs they cannot check,
/// which they tell by the event time.
pub(super) fn can_repeat_by_id(group: &FeatureGroup) -> bool {
    group.has_event_id() && group.event_time.is_some()
}

/// Whether a row that is written twice counts twice.
pub(super) fn counts_repeats(group: &FeatureGroup) -> bool {
    group.has_aggregates() && !can_repeat_by_id(group)
}

pub(super) fn unsafe_repeat(group: &FeatureGroup, because: &str) -> LoadFailure {
    let remedy = "If events are missing, load all events with --replace";
    refused(
        group,
        format!("this load has run before, and {because}, so its aggregates could count events twice. {remedy}"),
    )
}

/// What the load records say about the runs of a session.
struct Runs {
    is_unfinished: bool,
    is_partly_undone: bool,
}

impl Runs {
    async fn of<T: Transport>(
        group: &Group<T>,
        identity: u64,
        found: &Found,
        generations: Option<&Generations>,
    ) -> Result<Self, LoadFailure> {
        let (definition, began_us) = (group.definition(), found.session.at_us());
        let mut runs = group.client().loads(&definition.full_name()).await.map_err(failed(definition))?.loads;
        runs.retain(|run| run.identity == identity && run.updated_us >= began_us);
        let has_finished = runs.iter().any(|run| matches!(run.outcome, LoadOutcome::Finished | LoadOutcome::Skipped));
        let is_unfinished = !has_finished && runs.iter().any(|run| run.started_us <= began_us);
        let keeps = |time_us| generations.is_none_or(|of| of.keeps(found.schema.0, time_us));
        let is_partly_undone =
            runs.iter().any(|run| run.counts.written > 0 && keeps(run.updated_us) != keeps(began_us));
        Ok(Self { is_unfinished, is_partly_undone })
    }
}

/// The newest session that was not undone, and true. Otherwise the newest of all, or an unknown one.
async fn find_kept<T: Transport>(
    client: &Client<T>,
    identity: &LoadIdentity<'_>,
    mut schemas: Vec<Schema>,
    generations: Option<&Generations>,
) -> Result<(Found, bool), LoadFailure> {
    let (now_us, mut newest) = (RealClock.wall().0, None);
    loop {
        let found = find_under(client, identity, &schemas, now_us).await.map_err(LoadFailure::Session)?;
        if found.session.is_known && generations.is_none_or(|of| of.keeps(found.schema.0, found.session.at_us())) {
            return Ok((found, true));
        }
        schemas.retain(|schema| *schema != found.schema);
        if !found.session.is_known || schemas.is_empty() {
            return Ok((newest.unwrap_or(found), false));
        }
        newest.get_or_insert(found);
    }
}

pub(super) async fn generations_of<T: Transport>(
    client: &Client<T>,
    group: &FeatureGroup,
) -> Result<Option<Generations>, LoadFailure> {
    // Every switch leads to a higher version. Other loads need no metadata quorum.
    if group.schema_version <= FILL_SCHEMA {
        return Ok(None);
    }
    match client.generations(&group.full_name()).await {
        Err(AdminError::Rejected { error, .. }) if error.to_body().code == ErrorCode::WrongVersion => Ok(None),
        found => found.map(Some).map_err(failed(group)),
    }
}

fn earlier_schemas(
    LoadIdentity { group, at_us, .. }: &LoadIdentity<'_>,
    generations: Option<&Generations>,
) -> Vec<Schema> {
    let retired = generations.iter().flat_map(|of| &of.switches).map(|switch| (switch.from, VERSION_MAX));
    let all = retired.chain([(group.id, group.schema_version)]);
    all.flat_map(|(id, last)| (u32::from(at_us.is_none())..=last).map(move |version| (id, version))).collect()
}

/// Whether continuing a session leaves the same values as writing all rows now.
async fn is_unchanged<T: Transport>(
    group: &Group<T>,
    identity: &LoadIdentity<'_>,
    found: &Found,
    later: &[u64],
) -> bool {
    let has_fixed_times = identity.group.event_time.is_some() || identity.at_us.is_some();
    let is_unchanged = |recent: &RecentWrites| match recent.sessions.iter().position(|id| *id == found.session.id) {
        Some(at) => recent.sessions[at + 1..].iter().all(|id| later.contains(&prefix_of(*id))),
        None => !recent.has_session && (has_fixed_times || recent.written_us < found.session.at_us()),
    };
    !renews_ttl(identity.group, identity.at_us)
        && !found.set.partitions.iter().any(|partition| group.client().is_retired(partition.id))
        && group.recent_writes(found.session.id).await.is_some_and(|all| all.iter().all(is_unchanged))
}

//! Decides which state a rollback returns to.

use anyhow::{Context, bail, ensure};
use stoa_load::details;
use stoa_protocol::generation::{Cause, Generations, Switch, in_effect};
use stoa_protocol::loads::{Load, LoadMode, LoadOutcome};
use stoa_protocol::text::timestamp;

use crate::common::format::time;
use crate::common::time::parse_time;

const EXPECTED: &str =
    "expected `previous`, a time such as 2027-03-01T02:00:00Z or \"2027-03-01 02:00\", or \"2h ago\"";
/// Loads of the same input within this time are attempts at one load. It is shorter than the interval of a nightly job.
const RETRY_WITHIN_US: i64 = 12 * 3_600_000_000;

/// The value of `--to`, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Previous,
    At(i64),
    Ago(i64),
}

impl Target {
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        match text.trim() {
            "previous" => Ok(Self::Previous),
            text => parse_age(text).map(Self::Ago).or_else(|| parse_time(text).map(Self::At)).ok_or(EXPECTED),
        }
    }

    /// `None` for the previous generation.
    pub fn time_us(self, now_us: i64) -> anyhow::Result<Option<i64>> {
        match self {
            Self::Previous => Ok(None),
            Self::Ago(us) => Ok(Some(now_us.saturating_sub(us).max(0))),
            Self::At(us) if us <= now_us => Ok(Some(us)),
            Self::At(us) => {
                bail!("{} is in the future: it is {} now. A time without an offset is UTC", time(us), time(now_us))
            }
        }
    }
}

/// What a rollback without `--to` undoes: the first attempt at the last load, or else the last switch.
///
/// Fails if the user's intent is ambiguous. `loads` are newest first.
pub fn last_load<'a>(generations: &Generations, loads: &'a [Load]) -> anyhow::Result<Option<&'a Load>> {
    let switches = in_effect(&generations.switches);
    let (name, switched_us) = (&generations.name, switches.last().map_or(i64::MIN, |switch| switch.at_us));
    let recent = Vec::from_iter(loads.iter().filter(|load| {
        // A replacement of an offline-only feature group switches no generation.
        let has_switched = load.mode == LoadMode::Replace
            && load.generation == generations.current.id
            && load.started_us <= switched_us;
        load.updated_us > switched_us
            && !has_switched
            && generations.keeps(load.generation, load.updated_us)
            && !records_rollback(load)
            && !matches!(load.outcome, LoadOutcome::Skipped | LoadOutcome::RolledBack)
    }));
    let Some(last) = recent.first() else { return check_not_repeated(generations, &switches).map(|()| None) };
    let input = &last.input;
    ensure!(last.outcome != LoadOutcome::Running, "the load of {input} is still running; stop it, or wait for it");
    let attempts = recent.iter().take_while(|load| {
        let is_retry = last.identity != 0 && load.identity == last.identity;
        load.id == last.id || (is_retry && last.started_us - load.updated_us < RETRY_WITHIN_US)
    });
    let first = attempts.filter(|load| may_have_written(load)).last().with_context(|| {
        let earlier = recent.iter().find(|load| may_have_written(load)).map(|load| timestamp(load.started_us));
        let earlier = earlier.or_else(|| match previous_undoes_last(generations, &switches) {
            true => switches.last().map(|_| "previous".to_owned()),
            false => before_last_switch(&switches).map(timestamp),
        });
        let hint = earlier.map(|to| format!("; to undo the change before it, run `stoa rollback {name} --to {to}`"));
        format!("the last load, of {input}, did not change the served rows{}", hint.unwrap_or_default())
    })?;
    Ok(Some(*first))
}

/// False if a later rollback from history has displaced the generation that the last of `switches` retired.
pub fn previous_undoes_last(generations: &Generations, switches: &[Switch]) -> bool {
    let mut later = generations.switches.iter().rev().take_while(|switch| Some(*switch) != switches.last());
    later.all(|switch| switch.fill.cause == Cause::Rollback)
}

/// The time just before the last switch, or before the first attempt if that was a repeated replacement.
pub fn before_last_switch(switches: &[Switch]) -> Option<i64> {
    let last = switches.last().filter(|switch| switch.from != switch.to)?;
    let attempts = switches.iter().rev().take_while(|switch| {
        (switch.fill.cause, switch.fill.input) == (Cause::Replace, last.fill.input)
            && last.at_us - switch.at_us < RETRY_WITHIN_US
    });
    Some(attempts.last().unwrap_or(last).at_us - 1)
}

pub fn noun(switch: &Switch) -> &'static str {
    match switch.fill.cause {
        Cause::Replace => "replacement",
        Cause::History => "rollback",
        cause => cause.name(),
    }
}

/// A retry must not bring a bad load back. The rollback of a restore alternates, and scripts may rely on that.
fn check_not_repeated(generations: &Generations, in_effect: &[Switch]) -> anyhow::Result<()> {
    let Generations { name, switches, .. } = generations;
    let filled = switches.iter().rfind(|switch| switch.fill.cause != Cause::Rollback);
    if let Some(last) = in_effect.last().filter(|last| last.is_rollback())
        && filled.is_some_and(|switch| switch.fill.cause.is_load())
    {
        let to =
            if previous_undoes_last(generations, in_effect) { "previous".into() } else { timestamp(last.at_us - 1) };
        bail!(
            "{name} was already rolled back at {}, so nothing was changed. To undo that rollback, run \
             `stoa rollback {name} --to {to}`. To go further back, pass --to with a time from `stoa loads {name}`",
            time(last.at_us)
        );
    }
    Ok(())
}

/// Earlier releases set no tag, and only describe the input.
fn records_rollback(load: &Load) -> bool {
    details::get(load, details::ROLLBACK_TO).is_some()
        || (load.mode == LoadMode::Replace
            && load.outcome != LoadOutcome::Finished
            && load.input.starts_with("history at "))
}

/// Only a finished load has complete counts. One that invalid rows have stopped wrote nothing.
fn may_have_written(load @ Load { mode, outcome, counts, .. }: &Load) -> bool {
    let has_rows = match outcome {
        LoadOutcome::Finished => counts.read > counts.bad || counts.removed > 0,
        _ if details::get(load, details::WROTE_NOTHING).is_some() => false,
        LoadOutcome::Failed => counts.bad == 0 || counts.written > 0,
        _ => true,
    };
    (has_rows && matches!(mode, LoadMode::Merge | LoadMode::Changes))
        || matches!((mode, outcome), (LoadMode::Replace, LoadOutcome::Finished))
}

fn parse_age(text: &str) -> Option<i64> {
    let text = text.strip_suffix("ago").unwrap_or(text);
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let seconds = match unit.trim() {
        "s" | "second" | "seconds" => 1,
        "m" | "min" | "minute" | "minutes" => 60,
        "h" | "hour" | "hours" => 3_600,
        "d" | "day" | "days" => 86_400,
        _ => return None,
    };
    number.parse::<i64>().ok()?.checked_mul(seconds * 1_000_000)
}

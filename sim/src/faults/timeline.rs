//! Schedules faults. Each kind in the plan has its own timeline and random stream, so faults can overlap, and removing
//! one kind from a plan does not change the others' choices.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use super::{Step, injector};
use crate::cluster::world::World;
use crate::environment::clock::now;
use crate::plan::FaultKind;
use crate::rng::Rng;

/// How often each kind of fault has taken effect.
pub type FaultCounts = BTreeMap<FaultKind, u64>;

/// The schedule of one kind of fault.
struct Timeline {
    kind: FaultKind,
    rng: Rng,
    /// The longest pause between two injections.
    pause: Duration,
    /// When the next injection or step is due.
    at: Instant,
    /// The remaining steps of the active injection. Empty between injections.
    steps: VecDeque<Step>,
    /// For a passive fault, its effect count at the start of the active injection.
    effect: Option<u64>,
    /// Whether a step of the active injection was postponed. The phase then lasts until the remaining steps are done.
    is_postponed: bool,
}

/// While clients have done too little, the phase is extended by this much at a time. Faults continue for up to
/// [`DURATION_FACTOR_MAX`] times the planned duration.
const EXTENSION: Duration = Duration::from_secs(5);
const DURATION_FACTOR_MAX: u32 = 4;
/// After that, no new faults start, and clients have this long to reach their minimum.
const FAULT_FREE_EXTENSION: Duration = Duration::from_secs(60);

/// Runs the fault phase for the planned time, and longer until `enough` returns true; the last extension has no new
/// faults. Faults may still be active afterwards, so the caller must heal the world.
pub(crate) async fn run_faults(world: &mut World, enough: &dyn Fn() -> bool) -> FaultCounts {
    let latest = now() + world.plan.chaos * DURATION_FACTOR_MAX;
    let mut end = now() + world.plan.chaos;
    let mut counts = FaultCounts::new();
    if world.plan.faults.contains(&FaultKind::Replay) {
        world.net.keep_requests();
    }
    let mut timelines: Vec<Timeline> = world.plan.faults.iter().map(|kind| Timeline::new(*kind, world)).collect();
    // If two faults are due at the same time, the first in the plan goes first.
    loop {
        let next = timelines.iter().map(|timeline| timeline.at).min().filter(|at| *at < end).unwrap_or(end);
        world.pass(next.saturating_duration_since(now())).await;
        if next == end {
            if enough() && timelines.iter().all(|timeline| !timeline.is_postponed)
                || end >= latest + FAULT_FREE_EXTENSION
            {
                break;
            }
            end += EXTENSION;
            continue;
        }
        let active = timelines.iter().filter(|timeline| timeline.is_limited() && !timeline.steps.is_empty()).count();
        let timeline = timelines.iter_mut().find(|timeline| timeline.at == next).expect("it was found above");
        match timeline.steps.is_empty() {
            true if (active < world.plan.overlap || !timeline.is_limited()) && now() < latest => {
                timeline.begin(world, &mut counts)
            }
            true => timeline.schedule_next_injection(),
            false => timeline.step(world, &mut counts),
        }
    }
    timelines.iter_mut().for_each(|timeline| timeline.count_effect(world, &mut counts));
    counts
}

impl Timeline {
    fn new(kind: FaultKind, world: &World) -> Self {
        let rng = Rng::new(world.plan.seed, &format!("fault {kind:?}"));
        let pause = world.plan.pause_of(kind);
        let at = now() + rng.between(Duration::from_millis(100), pause);
        Self { kind, rng, pause, at, steps: VecDeque::new(), effect: None, is_postponed: false }
    }

    /// Whether the plan's overlap limit applies. The faults of placement runs come on top of the others: they are too
    /// rare to wait for a turn, and too long to take one.
    fn is_limited(&self) -> bool {
        self.kind.spec().drawn
    }

    /// Injects the fault if it finds a target.
    fn begin(&mut self, world: &mut World, counts: &mut FaultCounts) {
        let spec = self.kind.spec();
        let (min, max) = spec.duration_ms;
        let duration = self.rng.between(Duration::from_millis(min), Duration::from_millis(max));
        world.trace.note(format_args!("fault {:?} for {duration:?}", self.kind));
        let (inject, effect) = injector(self.kind);
        self.effect = effect.map(|effect| effect(world, self.kind));
        match inject(world, self.kind, &self.rng, duration) {
            Some(steps) => {
                if self.effect.is_none() {
                    *counts.entry(self.kind).or_default() += 1;
                }
                self.steps = steps.into();
                self.schedule_next_step(world, counts);
            }
            None => {
                world.trace.note(format_args!("fault {:?} finds nothing to strike", self.kind));
                self.effect = None;
                self.schedule_next_injection();
            }
        }
    }

    fn step(&mut self, world: &mut World, counts: &mut FaultCounts) {
        if self.steps.front_mut().is_some_and(|step| (step.waits)(world)) {
            self.is_postponed = true;
            return self.schedule_next_step(world, counts);
        }
        let step = self.steps.pop_front().expect("asked before");
        world.trace.note(format_args!("fault {:?} goes on, {} steps left", self.kind, self.steps.len()));
        (step.act)(world);
        self.schedule_next_step(world, counts);
    }

    fn schedule_next_step(&mut self, world: &World, counts: &mut FaultCounts) {
        match self.steps.front() {
            Some(step) => self.at = now() + step.after,
            None => {
                self.is_postponed = false;
                self.count_effect(world, counts);
                self.schedule_next_injection();
            }
        }
    }

    /// Counts the injection of a passive fault if it affected anything.
    fn count_effect(&mut self, world: &World, counts: &mut FaultCounts) {
        let (Some(before), Some(effect)) = (self.effect.take(), injector(self.kind).1) else { return };
        if effect(world, self.kind) > before {
            *counts.entry(self.kind).or_default() += 1;
        }
    }

    fn schedule_next_injection(&mut self) {
        self.at = now() + self.rng.between(Duration::from_millis(100), self.pause);
    }
}

//! Schedules faults. Each kind in the plan has its own timeline and random stream, so faults can overlap, and removing
//! one kind from a plan does not change the others' choices.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use super::{Step, injector};
use crate::cluster::world::World;
use crate::environment::clock::now;
use crate::plan::FaultKind;
use crate::rng::Chance;

/// How often each kind of fault has taken effect.
pub type Strikes = BTreeMap<FaultKind, u64>;

/// The schedule of one kind of fault.
struct Line {
    kind: FaultKind,
    chance: Chance,
    /// The longest pause between two injections.
    pause: Duration,
    /// When the next injection or step is due.
    at: Instant,
    /// The remaining steps of the active injection. Empty between injections.
    steps: VecDeque<Step>,
    /// For a passive fault, its effect count at the start of the active injection.
    effect: Option<u64>,
    /// Whether a step of the active injection was postponed. The phase then lasts until the remaining steps are done.
    is_late: bool,
}

/// While clients have done too little, the phase is extended by this much at a time. Faults continue for up to
/// [`DURATION_FACTOR_MAX`] times the planned duration.
const LONGER: Duration = Duration::from_secs(5);
const LONGEST: u32 = 4;
/// After that, no new faults start, and clients have this long to reach their minimum.
const REST: Duration = Duration::from_secs(60);

/// Runs the fault phase for the planned time, and longer until `enough` returns true; the last extension has no new
/// faults. Faults may still be active afterwards, so the caller must heal the world.
pub(crate) async fn strike(world: &mut World, enough: &dyn Fn() -> bool) -> Strikes {
    let latest = now() + world.plan.chaos * LONGEST;
    let mut end = now() + world.plan.chaos;
    let mut strikes = Strikes::new();
    if world.plan.faults.contains(&FaultKind::Replay) {
        world.net.keep_requests();
    }
    let mut lines: Vec<Line> = world.plan.faults.iter().map(|kind| Line::new(*kind, world)).collect();
    // If two faults are due at the same time, the first in the plan goes first.
    loop {
        let next = lines.iter().map(|line| line.at).min().filter(|at| *at < end).unwrap_or(end);
        world.pass(next.saturating_duration_since(now())).await;
        if next == end {
            if enough() && lines.iter().all(|line| !line.is_late) || end >= latest + REST {
                break;
            }
            end += LONGER;
            continue;
        }
        let active = lines.iter().filter(|line| line.is_limited() && !line.steps.is_empty()).count();
        let line = lines.iter_mut().find(|line| line.at == next).expect("it was found above");
        match line.steps.is_empty() {
            true if (active < world.plan.overlap || !line.is_limited()) && now() < latest => {
                line.begin(world, &mut strikes)
            }
            true => line.rest(),
            false => line.step(world, &mut strikes),
        }
    }
    lines.iter_mut().for_each(|line| line.reckon(world, &mut strikes));
    strikes
}

impl Line {
    fn new(kind: FaultKind, world: &World) -> Self {
        let chance = Chance::new(world.plan.seed, &format!("fault {kind:?}"));
        let pause = world.plan.pause_of(kind);
        let at = now() + chance.between(Duration::from_millis(100), pause);
        Self { kind, chance, pause, at, steps: VecDeque::new(), effect: None, is_late: false }
    }

    /// Whether the plan's overlap limit applies. The faults of placement runs come on top of the others: they are too
    /// rare to wait for a turn, and too long to take one.
    fn is_limited(&self) -> bool {
        self.kind.entry().drawn
    }

    /// Injects the fault if it finds a target.
    fn begin(&mut self, world: &mut World, strikes: &mut Strikes) {
        let entry = self.kind.entry();
        let (min, max) = entry.lasts_ms;
        let lasts = self.chance.between(Duration::from_millis(min), Duration::from_millis(max));
        world.trace.note(format_args!("fault {:?} for {lasts:?}", self.kind));
        let (inject, effect) = injector(self.kind);
        self.effect = effect.map(|effect| effect(world, self.kind));
        match inject(world, self.kind, &self.chance, lasts) {
            Some(steps) => {
                if self.effect.is_none() {
                    *strikes.entry(self.kind).or_default() += 1;
                }
                self.steps = steps.into();
                self.aim(world, strikes);
            }
            None => {
                world.trace.note(format_args!("fault {:?} finds nothing to strike", self.kind));
                self.effect = None;
                self.rest();
            }
        }
    }

    fn step(&mut self, world: &mut World, strikes: &mut Strikes) {
        if self.steps.front_mut().is_some_and(|step| (step.waits)(world)) {
            self.is_late = true;
            return self.aim(world, strikes);
        }
        let step = self.steps.pop_front().expect("asked before");
        world.trace.note(format_args!("fault {:?} goes on, {} steps left", self.kind, self.steps.len()));
        (step.act)(world);
        self.aim(world, strikes);
    }

    fn aim(&mut self, world: &World, strikes: &mut Strikes) {
        match self.steps.front() {
            Some(step) => self.at = now() + step.after,
            None => {
                self.is_late = false;
                self.reckon(world, strikes);
                self.rest();
            }
        }
    }

    /// Counts the injection of a passive fault if it affected anything.
    fn reckon(&mut self, world: &World, strikes: &mut Strikes) {
        let (Some(before), Some(effect)) = (self.effect.take(), injector(self.kind).1) else { return };
        if effect(world, self.kind) > before {
            *strikes.entry(self.kind).or_default() += 1;
        }
    }

    fn rest(&mut self) {
        self.at = now() + self.chance.between(Duration::from_millis(100), self.pause);
    }
}

//! Network faults: partitions, and loss, delay, duplication and corruption of messages. Each adds link rules and
//! removes them later.

use std::time::Duration;

use super::Step;
use super::process::random_machine;
use crate::cluster::machine::Machine;
use crate::cluster::world::{World, ZONES};
use crate::environment::links::{Effect, Rule, Selector};
use crate::plan::FaultKind;
use crate::rng::Rng;

/// Half the period of a flapping link.
const FLAP: Duration = Duration::from_millis(100);
/// The maximum extra delay of a reordered message.
const REORDER_DELAY_MAX: Duration = Duration::from_millis(50);
const REPLAYED_MAX: u64 = 40;

/// How many messages this kind of fault has affected.
pub fn hits(world: &World, kind: FaultKind) -> u64 {
    world.net.links(|links| links.hits(kind))
}

pub fn cut_zone(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let zone = *rng.pick(&ZONES);
    let others = ZONES.into_iter().filter(|other| *other != zone);
    let rules = others.flat_map(|other| both_ways(kind, &zone_of(zone), &zone_of(other)));
    Some(add_rules(world, duration, rules.collect()))
}

pub fn cut_one_way(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let from = *rng.pick(&ZONES);
    let others: Vec<&str> = ZONES.into_iter().filter(|other| *other != from).collect();
    let to = *rng.pick(&others);
    Some(add_rules(world, duration, vec![cut(kind, zone_of(from), zone_of(to))]))
}

pub fn deaf_node(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let index = leader(world, rng).or_else(|| random_machine(world, rng, Machine::runs))?;
    let node = process(world, index);
    Some(add_rules(world, duration, vec![cut(kind, Selector::Any, node)]))
}

pub fn cut_pair(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let (one, other) = pair(world, rng);
    Some(add_rules(world, duration, both_ways(kind, &one, &other).to_vec()))
}

/// Cuts the link between two followers of a partition. Raft does not use that link until the next election.
pub fn cut_followers(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let node = world.machines[leader(world, rng)?].node()?;
    let voters = node.all_hosted().iter().find(|hosted| hosted.replica.is_leader())?.replica.voters();
    let mut followers = voters
        .iter()
        .filter(|(_, voter_node)| *voter_node != node.info().id)
        .map(|(_, voter_node)| Selector::Process(format!("n{voter_node}")));
    Some(add_rules(world, duration, both_ways(kind, &followers.next()?, &followers.next()?).to_vec()))
}

pub fn bridge(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let mut nodes = shuffled(in_use(world), rng);
    // The node that stays connected to both halves.
    nodes.pop();
    let (left, right) = nodes.split_at(nodes.len() / 2);
    let links: Vec<(usize, usize)> =
        left.iter().flat_map(|one| right.iter().map(move |other| (*one, *other))).collect();
    let cut_at_once = links.into_iter().map(|link| cut_link(world, kind, link)).collect();
    Some(heal_one_by_one(shuffled(cut_at_once, rng), duration))
}

pub fn swizzle(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let count = world.machines.len();
    let all: Vec<(usize, usize)> = (0..count).flat_map(|one| (0..one).map(move |other| (one, other))).collect();
    let chosen: Vec<_> = all.into_iter().filter(|_| rng.bernoulli_ppm(600_000)).collect();
    let pause = duration / (2 * chosen.len() as u32 + 1);
    // Rules get their IDs when they are added, so the steps that remove them must look the IDs up.
    let rule_ids = std::rc::Rc::new(std::cell::RefCell::new(std::collections::BTreeMap::new()));
    let cut = shuffled(chosen.clone(), rng).into_iter().map(|link| {
        let rule_ids = rule_ids.clone();
        Step::new(pause, move |world: &mut World| drop(rule_ids.borrow_mut().insert(link, cut_link(world, kind, link))))
    });
    let heal = shuffled(chosen, rng).into_iter().map(|link| {
        let rule_ids = rule_ids.clone();
        Step::new(pause, move |world: &mut World| {
            remove_rules(world, rule_ids.borrow_mut().remove(&link).expect("every link was cut before any is healed"));
        })
    });
    Some(cut.chain(heal).collect())
}

pub fn flapping(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let (one, other) = pair(world, rng);
    let rounds = (duration.as_millis() / (2 * FLAP).as_millis()).max(1);
    let round = |_| {
        let rules = both_ways(kind, &one, &other).to_vec();
        let rule_ids = std::rc::Rc::new(std::cell::Cell::new([0; 2]));
        let added_ids = rule_ids.clone();
        let down = Step::new(FLAP, move |world: &mut World| {
            let numbers = world.net.links(|links| rules.iter().map(|rule| links.add(rule.clone())).collect::<Vec<_>>());
            rule_ids.set([numbers[0], numbers[1]]);
        });
        let up = Step::new(FLAP, move |world: &mut World| remove_rules(world, added_ids.get().to_vec()));
        [down, up]
    };
    Some((0..rounds).flat_map(round).collect())
}

pub fn clients_off_leader(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let node = process(world, leader(world, rng)?);
    Some(add_rules(world, duration, both_ways(kind, &node, &Selector::Clients).to_vec()))
}

pub fn loss(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    Some(add_rules(world, duration, everywhere(kind, Effect::Loss(10_000 + rng.below(290_000)))))
}

pub fn spikes(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let up_to = *rng.pick(&[Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(5)]);
    Some(add_rules(world, duration, everywhere(kind, Effect::Late(10_000 + rng.below(190_000), up_to))))
}

pub fn reorder(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    Some(add_rules(world, duration, everywhere(kind, Effect::Late(100_000 + rng.below(900_000), REORDER_DELAY_MAX))))
}

pub fn duplicates(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let effect = Effect::Twice(1_000 + rng.below(500_000), Duration::from_millis(500));
    Some(add_rules(world, duration, everywhere(kind, effect)))
}

pub fn replay(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let replayed = world.net.replay(1 + rng.below(REPLAYED_MAX), duration);
    (replayed > 0).then(|| {
        world.net.links(|links| links.hit(kind));
        vec![Step::new(duration, |_| {})]
    })
}

pub fn flipped_bits(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    Some(add_rules(world, duration, everywhere(kind, Effect::Flip(1_000 + rng.below(100_000)))))
}

pub fn broken_connections(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    Some(add_rules(world, duration, everywhere(kind, Effect::Break(1_000 + rng.below(100_000)))))
}

fn zone_of(zone: &str) -> Selector {
    Selector::Zone(zone.to_owned())
}

fn process(world: &World, index: usize) -> Selector {
    Selector::Process(format!("n{}", world.machines[index].id()))
}

/// A random machine that leads a partition, if there is one.
fn leader(world: &World, rng: &Rng) -> Option<usize> {
    random_machine(world, rng, |machine| {
        machine.runs() && machine.node().is_some_and(|node| node.all_hosted().iter().any(|h| h.replica.is_leader()))
    })
}

/// Two different random nodes.
fn pair(world: &World, rng: &Rng) -> (Selector, Selector) {
    let nodes = shuffled(in_use(world), rng);
    (process(world, nodes[0]), process(world, nodes[1]))
}

/// The machines that are not switched off.
fn in_use(world: &World) -> Vec<usize> {
    (0..world.machines.len()).filter(|index| !world.machines[*index].is_off()).collect()
}

fn shuffled<T>(mut all: Vec<T>, rng: &Rng) -> Vec<T> {
    for position in (1..all.len()).rev() {
        all.swap(position, rng.below(position as u64 + 1) as usize);
    }
    all
}

fn cut(fault: FaultKind, from: Selector, to: Selector) -> Rule {
    Rule { fault, from, to, effect: Effect::Cut }
}

fn both_ways(fault: FaultKind, one: &Selector, other: &Selector) -> [Rule; 2] {
    [cut(fault, one.clone(), other.clone()), cut(fault, other.clone(), one.clone())]
}

fn everywhere(fault: FaultKind, effect: Effect) -> Vec<Rule> {
    vec![Rule { fault, from: Selector::Any, to: Selector::Any, effect }]
}

/// Adds the rules now, and returns the step that removes them after `duration`.
fn add_rules(world: &mut World, duration: Duration, rules: Vec<Rule>) -> Vec<Step> {
    let rule_ids: Vec<u64> = world.net.links(|links| rules.into_iter().map(|rule| links.add(rule)).collect());
    vec![Step::new(duration, move |world| remove_rules(world, rule_ids))]
}

/// Cuts one link in both directions, and returns the IDs of the rules.
fn cut_link(world: &World, kind: FaultKind, (one, other): (usize, usize)) -> Vec<u64> {
    let rules = both_ways(kind, &process(world, one), &process(world, other));
    world.net.links(|links| rules.into_iter().map(|rule| links.add(rule)).collect())
}

fn remove_rules(world: &World, rule_ids: Vec<u64>) {
    world.net.links(|links| rule_ids.iter().for_each(|rule| links.remove(*rule)));
}

/// All links stay cut for the first half of `duration`, and recover one by one in the second half.
fn heal_one_by_one(links: Vec<Vec<u64>>, duration: Duration) -> Vec<Step> {
    let (first, then) = (duration / 2, duration / 2 / links.len().max(1) as u32);
    let heal = |(position, rule_ids): (usize, Vec<u64>)| {
        Step::new(if position == 0 { first } else { then }, move |world: &mut World| remove_rules(world, rule_ids))
    };
    links.into_iter().enumerate().map(heal).collect()
}

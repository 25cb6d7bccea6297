//! Decides what happens to each message. Every link has a base delay, and faults add and remove rules for selected
//! endpoints. This module is pure: the result depends only on the rules and the random stream.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::plan::FaultKind;
use crate::rng::Rng;

/// The minimum and maximum one-way delay within a zone.
const DELAY_IN_ZONE: (Duration, Duration) = (Duration::from_micros(100), Duration::from_micros(600));
const DELAY_BETWEEN_ZONES: (Duration, Duration) = (Duration::from_micros(400), Duration::from_micros(2_500));

/// What happens to a message. The `Debug` output is part of the trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// It arrives after this delay.
    Arrives(Duration),
    /// It is lost.
    Lost,
    /// It is lost because the link is cut.
    Cut,
    /// It is lost, and the caller learns after this delay that the connection broke.
    Broken(Duration),
}

/// The sender or receiver of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Endpoint<'a> {
    /// The name of the process, such as `n1` or `c0`.
    pub name: &'a str,
    /// The zone.
    pub zone: &'a str,
}

/// Selects the senders or receivers that a rule applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selector {
    /// Every process.
    Any,
    /// Every process in a zone.
    Zone(String),
    /// The process with this name.
    Process(String),
    /// Every client.
    Clients,
    /// Every node.
    Nodes,
}

impl Selector {
    fn matches(&self, end: Endpoint<'_>) -> bool {
        match self {
            Self::Any => true,
            Self::Zone(zone) => zone == end.zone,
            Self::Process(name) => name == end.name,
            Self::Clients => end.name.starts_with('c'),
            Self::Nodes => end.name.starts_with('n'),
        }
    }
}

/// What a rule does. Each `u64` is a probability in parts per million.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Drops all messages.
    Cut,
    /// Drops some messages.
    Loss(u64),
    /// Delays some messages by up to the given duration.
    Late(u64, Duration),
    /// Breaks the connection of some messages, as QUIC does when it can no longer trust the peer.
    Break(u64),
    /// Flips bits in some messages without the transport noticing.
    Flip(u64),
    /// Delivers some requests between nodes a second time, up to the given duration later.
    Twice(u64, Duration),
}

/// The effect of a fault on messages in one direction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The fault that added the rule.
    pub fault: FaultKind,
    /// The affected senders.
    pub from: Selector,
    /// The affected receivers.
    pub to: Selector,
    /// The effect on their messages.
    pub effect: Effect,
}

impl Rule {
    fn applies_to(&self, from: Endpoint<'_>, to: Endpoint<'_>) -> bool {
        self.from.matches(from) && self.to.matches(to)
    }
}

/// The current rules of all links.
#[derive(Debug, Default)]
pub struct Links {
    rules: BTreeMap<u64, Rule>,
    next: u64,
    hits: BTreeMap<FaultKind, u64>,
}

impl Links {
    /// Adds a rule and returns its ID.
    pub fn add(&mut self, rule: Rule) -> u64 {
        self.next += 1;
        self.rules.insert(self.next, rule);
        self.next
    }

    /// Removes a rule, if it still exists.
    pub fn remove(&mut self, rule: u64) {
        self.rules.remove(&rule);
    }

    /// Removes all rules.
    pub fn heal(&mut self) {
        self.rules.clear();
    }

    /// Counts a message that a fault has affected without a rule.
    pub fn hit(&mut self, kind: FaultKind) {
        self.count_hit(Some(kind));
    }

    /// How many messages this kind of fault has affected.
    pub fn hits(&self, kind: FaultKind) -> u64 {
        self.hits.get(&kind).copied().unwrap_or_default()
    }

    /// Whether no message gets through in this direction.
    pub fn is_cut(&self, from: Endpoint<'_>, to: Endpoint<'_>) -> bool {
        self.rules.values().any(|rule| rule.effect == Effect::Cut && rule.applies_to(from, to))
    }

    /// Decides whether and when a message arrives.
    pub fn delivery(&mut self, from: Endpoint<'_>, to: Endpoint<'_>, rng: &Rng) -> Delivery {
        let (min, max) = if from.zone == to.zone { DELAY_IN_ZONE } else { DELAY_BETWEEN_ZONES };
        let mut delay = rng.between(min, max);
        for rule in self.rules.values().filter(|rule| rule.applies_to(from, to)) {
            let delivery = match rule.effect {
                Effect::Cut => Some(Delivery::Cut),
                Effect::Loss(ppm) if rng.bernoulli_ppm(ppm) => Some(Delivery::Lost),
                Effect::Late(ppm, up_to) if rng.bernoulli_ppm(ppm) => {
                    delay += rng.between(Duration::ZERO, up_to);
                    None
                }
                Effect::Break(ppm) if rng.bernoulli_ppm(ppm) => Some(Delivery::Broken(delay)),
                _ => continue,
            };
            *self.hits.entry(rule.fault).or_default() += 1;
            if let Some(outcome) = delivery {
                return outcome;
            }
        }
        Delivery::Arrives(delay)
    }

    /// Decides whether bits flip in a message that arrives.
    pub fn flips(&mut self, from: Endpoint<'_>, to: Endpoint<'_>, rng: &Rng) -> bool {
        let flips = |rule: &&Rule| match rule.effect {
            Effect::Flip(ppm) => rule.applies_to(from, to) && rng.bernoulli_ppm(ppm),
            _ => false,
        };
        let hit = self.rules.values().find(flips).map(|rule| rule.fault);
        self.count_hit(hit)
    }

    /// Decides whether a request between nodes is duplicated, and returns the extra delay of the copy.
    pub fn duplicate(&mut self, from: Endpoint<'_>, to: Endpoint<'_>, rng: &Rng) -> Option<Duration> {
        let duplicates = |rule: &Rule| match rule.effect {
            Effect::Twice(ppm, up_to) if rule.applies_to(from, to) && rng.bernoulli_ppm(ppm) => {
                Some((rule.fault, up_to))
            }
            _ => None,
        };
        let (fault, up_to) = self.rules.values().find_map(duplicates)?;
        self.count_hit(Some(fault));
        Some(rng.between(Duration::ZERO, up_to))
    }

    fn count_hit(&mut self, kind: Option<FaultKind>) -> bool {
        kind.is_some_and(|kind| {
            *self.hits.entry(kind).or_default() += 1;
            true
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_affects_only_its_endpoints_and_direction_until_it_is_removed() {
        let rng = Rng::new(1, "links");
        let (one, two, client) = (
            Endpoint { name: "n1", zone: "a" },
            Endpoint { name: "n2", zone: "b" },
            Endpoint { name: "c0", zone: "a" },
        );
        let mut links = Links::default();
        let rule = |from, to| Rule { fault: FaultKind::CutOneWay, from, to, effect: Effect::Cut };
        let by_name = links.add(rule(Selector::Process("n1".into()), Selector::Process("n2".into())));
        let by_zone = links.add(rule(Selector::Zone("b".into()), Selector::Clients));
        assert_eq!(links.delivery(one, two, &rng), Delivery::Cut);
        assert!(matches!(links.delivery(two, one, &rng), Delivery::Arrives(_)), "the other way is open");
        assert!(
            matches!(links.delivery(client, two, &rng), Delivery::Arrives(_)),
            "of the same zone as n1, and not n1"
        );
        assert_eq!(links.delivery(two, client, &rng), Delivery::Cut);
        links.remove(by_name);
        links.remove(by_zone);
        assert!(matches!(links.delivery(one, two, &rng), Delivery::Arrives(_)));
        assert_eq!(links.hits(FaultKind::CutOneWay), 2);
    }
}

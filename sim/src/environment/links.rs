//! Decides what happens to each message. Every link has a base delay, and faults add and remove rules for selected
//! endpoints. This module is pure: the result depends only on the rules and the random stream.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::plan::FaultKind;
use crate::rng::Chance;

/// The minimum and maximum one-way delay within a zone.
const DELAY_IN_ZONE: (Duration, Duration) = (Duration::from_micros(100), Duration::from_micros(600));
const DELAY_BETWEEN_ZONES: (Duration, Duration) = (Duration::from_micros(400), Duration::from_micros(2_500));

/// What happens to a message. The `Debug` output is part of the trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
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
pub struct End<'a> {
    /// The name of the process, such as `n1` or `c0`.
    pub name: &'a str,
    /// The zone.
    pub zone: &'a str,
}

/// Selects the senders or receivers that a rule applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ends {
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

impl Ends {
    fn means(&self, end: End<'_>) -> bool {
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
    pub of: FaultKind,
    /// The affected senders.
    pub from: Ends,
    /// The affected receivers.
    pub to: Ends,
    /// The effect on their messages.
    pub effect: Effect,
}

impl Rule {
    fn meets(&self, from: End<'_>, to: End<'_>) -> bool {
        self.from.means(from) && self.to.means(to)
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
        self.hits_of(Some(kind));
    }

    /// How many messages this kind of fault has affected.
    pub fn hits(&self, kind: FaultKind) -> u64 {
        self.hits.get(&kind).copied().unwrap_or_default()
    }

    /// Whether no message gets through in this direction.
    pub fn is_cut(&self, from: End<'_>, to: End<'_>) -> bool {
        self.rules.values().any(|rule| rule.effect == Effect::Cut && rule.meets(from, to))
    }

    /// Decides whether and when a message arrives.
    pub fn fate(&mut self, from: End<'_>, to: End<'_>, chance: &Chance) -> Fate {
        let (min, max) = if from.zone == to.zone { DELAY_IN_ZONE } else { DELAY_BETWEEN_ZONES };
        let mut delay = chance.between(min, max);
        for rule in self.rules.values().filter(|rule| rule.meets(from, to)) {
            let end = match rule.effect {
                Effect::Cut => Some(Fate::Cut),
                Effect::Loss(ppm) if chance.hits(ppm) => Some(Fate::Lost),
                Effect::Late(ppm, up_to) if chance.hits(ppm) => {
                    delay += chance.between(Duration::ZERO, up_to);
                    None
                }
                Effect::Break(ppm) if chance.hits(ppm) => Some(Fate::Broken(delay)),
                _ => continue,
            };
            *self.hits.entry(rule.of).or_default() += 1;
            if let Some(fate) = end {
                return fate;
            }
        }
        Fate::Arrives(delay)
    }

    /// Decides whether bits flip in a message that arrives.
    pub fn flips(&mut self, from: End<'_>, to: End<'_>, chance: &Chance) -> bool {
        let flips = |rule: &&Rule| matches!(rule.effect, Effect::Flip(ppm) if rule.meets(from, to) && chance.hits(ppm));
        let hit = self.rules.values().find(flips).map(|rule| rule.of);
        self.hits_of(hit)
    }

    /// Decides whether a request between nodes is duplicated, and returns the extra delay of the copy.
    pub fn again(&mut self, from: End<'_>, to: End<'_>, chance: &Chance) -> Option<Duration> {
        let twice = |rule: &Rule| match rule.effect {
            Effect::Twice(ppm, up_to) if rule.meets(from, to) && chance.hits(ppm) => Some((rule.of, up_to)),
            _ => None,
        };
        let (of, up_to) = self.rules.values().find_map(twice)?;
        self.hits_of(Some(of));
        Some(chance.between(Duration::ZERO, up_to))
    }

    fn hits_of(&mut self, kind: Option<FaultKind>) -> bool {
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
    fn a_rule_meets_its_own_ends_alone_one_way_and_until_it_is_taken_away() {
        let chance = Chance::new(1, "links");
        let (one, two, client) =
            (End { name: "n1", zone: "a" }, End { name: "n2", zone: "b" }, End { name: "c0", zone: "a" });
        let mut links = Links::default();
        let rule = |from, to| Rule { of: FaultKind::CutOneWay, from, to, effect: Effect::Cut };
        let by_name = links.add(rule(Ends::Process("n1".into()), Ends::Process("n2".into())));
        let by_zone = links.add(rule(Ends::Zone("b".into()), Ends::Clients));
        assert_eq!(links.fate(one, two, &chance), Fate::Cut);
        assert!(matches!(links.fate(two, one, &chance), Fate::Arrives(_)), "the other way is open");
        assert!(matches!(links.fate(client, two, &chance), Fate::Arrives(_)), "of the same zone as n1, and not n1");
        assert_eq!(links.fate(two, client, &chance), Fate::Cut);
        links.remove(by_name);
        links.remove(by_zone);
        assert!(matches!(links.fate(one, two, &chance), Fate::Arrives(_)));
        assert_eq!(links.hits(FaultKind::CutOneWay), 2);
    }
}

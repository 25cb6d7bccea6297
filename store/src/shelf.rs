//! Reads of keys of any partitions. The way to a partition's rows leads over a dozen cold pages, and a read has a key or two in each. So a
//! thread goes each way once for many reads, and keeps what it has found side by side on a [`Shelf`].
//!
//! A partition is read as of when it came onto the shelf or was [renewed](Shelf::renew), or later.

use std::cell::OnceCell;

use stoa_protocol::key::KeyRange;
use stoa_protocol::read::{Projection, SectionHead};
use stoa_protocol::row_block::{AnswerWriter, BlockWriter};
use stoa_protocol::{FeatureGroupId, LogIndex};

use crate::gather::{self, Target};
use crate::groups::{Groups, Listed};
use crate::lanes::{Epochs, Guard};
use crate::projector;
use crate::reader::{PartitionReader, THREAD, bring_near, check_projection};
use crate::shared::Shared;

/// A thread's stay in partitions, each from when it comes onto a shelf. They reuse no memory meanwhile, so it lasts milliseconds.
pub struct Stay<'a> {
    partitions: usize,
    guards: OnceCell<Box<[OnceCell<Guard<'a>>]>>,
}

/// A partition that comes onto a shelf.
#[derive(Clone, Copy)]
pub struct Newcomer<'a> {
    /// The partition.
    pub reader: &'a PartitionReader,
    /// Its number in the [`Stay`]: the same on all shelves, and that of no other.
    pub number: usize,
    /// Its time, by which rows expire; microseconds since 1970-01-01T00:00:00Z.
    pub time_us: i64,
}

impl<'a> Stay<'a> {
    /// In up to so many partitions.
    pub fn new(partitions: usize) -> Self {
        Self { partitions, guards: OnceCell::new() }
    }

    fn place(&self, of: &Newcomer<'a>) -> &OnceCell<Guard<'a>> {
        &self.guards.get_or_init(|| (0..self.partitions).map(|_| OnceCell::new()).collect())[of.number]
    }

    /// Enters those that it is not in; `None` if one has no place for this thread.
    fn enter(&self, all: &[Newcomer<'a>]) -> Option<()> {
        let (new, thread) = (all.iter().filter(|one| self.place(one).get().is_none()), THREAD.with(|thread| *thread));
        let epochs = new.clone().map(|one| &*one.reader.shared.epochs);
        epochs.clone().for_each(|epochs| epochs.prefetch(thread * 2));
        for (one, guard) in new.zip(Epochs::pin_kept(epochs, thread)?) {
            self.place(one).get_or_init(|| guard);
        }
        Some(())
    }

    fn guard(&self, of: &Newcomer<'a>) -> &Guard<'a> {
        let guard = self.place(of).get().filter(|guard| guard.is_of(&of.reader.shared.epochs));
        guard.expect("a partition has a number of its own, and was entered")
    }
}

/// One group in some partitions, which are numbered from 0 in the order in which they came.
pub struct Shelf<'g> {
    group: FeatureGroupId,
    /// The group once for each lane plan, and how many partitions have that: one plan, unless replicas have other histories. All are of one schema.
    plans: Vec<(&'g Listed, usize)>,
    incarnation: Option<u32>,
    /// For each partition that has the group.
    places: Vec<Option<Place>>,
    targets: Vec<Target<'g>>,
    /// For each partition: what tells whether it has come to other definitions.
    schemas: Vec<(&'g Shared, &'g Guard<'g>, &'g Groups)>,
}

/// The numbers of a partition's target and plan.
#[derive(Clone, Copy)]
struct Place {
    target: u16,
    plan: u16,
}

impl<'g> Shelf<'g> {
    /// An empty one.
    pub fn new(group: FeatureGroupId) -> Self {
        Self {
            group,
            plans: Vec::new(),
            incarnation: None,
            places: Vec::new(),
            targets: Vec::new(),
            schemas: Vec::new(),
        }
    }

    /// Adds partitions. `None`, after which it is of no use, if one has another schema than the others, or no place for a reader.
    pub fn add<'a: 'g>(&mut self, stay: &'g Stay<'a>, new: &[Newcomer<'a>]) -> Option<()> {
        stay.enter(new)?;
        if new.len() > 1 {
            bring_near(new.iter().map(|one| (&*one.reader.shared, stay.guard(one))), self.group);
        }
        self.targets.reserve(new.len());
        self.schemas.reserve(new.len());
        self.places.reserve(new.len());
        for one in new {
            let (shared, guard) = (&*one.reader.shared, stay.guard(one));
            let groups = shared.groups.load(guard);
            self.schemas.push((shared, guard, groups));
            let Some(listed) = groups.listed(&self.group) else {
                self.places.push(None);
                continue;
            };
            let schema_version = self.plans.first().map_or(listed, |(first, _)| first).schema_version;
            let incarnation = *self.incarnation.get_or_insert(shared.incarnation);
            if (schema_version, incarnation) != (listed.schema_version, shared.incarnation) {
                return None;
            }
            let plan =
                self.plans.iter().position(|(of, _)| of.fingerprint == listed.fingerprint).unwrap_or_else(|| {
                    self.plans.push((listed, 0));
                    self.plans.len() - 1
                });
            self.plans[plan].1 += 1;
            self.places.push(Some(Place { target: self.targets.len().try_into().ok()?, plan: plan as u16 }));
            self.targets.push(Target::new(shared, listed, guard, one.time_us, 0));
        }
        Some(())
    }

    /// Reads a partition as of now from here on, or later; false if it has other definitions by now, and needs a new shelf.
    pub fn renew(&mut self, partition: u16) -> bool {
        if let Some(target) = self.target(partition) {
            target.index = target.group.index.view(target.guard);
        }
        self.is_as_defined(partition)
    }

    /// Has the rows of a partition expire by this time from here on.
    pub fn set_time(&mut self, partition: u16, time_us: i64) {
        if let Some(Target { expiry: Some(expiry), group, .. }) = self.target(partition) {
            *expiry = crate::expiry::Expiry::at(&group.definition, time_us);
        }
    }

    /// Whether the rows on it expire.
    pub fn expires(&self) -> bool {
        self.plans.first().is_some_and(|(listed, _)| listed.expires)
    }

    fn target(&mut self, partition: u16) -> Option<&mut Target<'g>> {
        self.places[usize::from(partition)].map(|at| &mut self.targets[usize::from(at.target)])
    }

    fn is_as_defined(&self, partition: u16) -> bool {
        let (shared, guard, groups) = self.schemas[usize::from(partition)];
        std::ptr::eq(shared.groups.load(guard), groups)
    }

    /// Whether some partition on it has learnt the group.
    pub fn has_group(&self) -> bool {
        !self.plans.is_empty()
    }

    /// Reads keys, each in the partition of its number in `partitions`, into a block of the answer, in their order; one that has not learnt the
    /// group has no rows. `touched` has each of these numbers once. Index and age in the head are the caller's to say.
    ///
    /// `None`, and an answer that is of no use, where [`read_sections`](crate::read_sections) may do better or would say what is wrong.
    pub fn read(
        &self,
        projection: &Projection,
        (keys, partitions): (KeyRange<'_>, &[u16]),
        touched: &[u16],
        answer: &mut AnswerWriter,
    ) -> Option<SectionHead> {
        assert_eq!((projection.group, keys.len()), (self.group, partitions.len()));
        let (usual, (model, _)) = self.plans.iter().enumerate().max_by_key(|(_, (_, partitions))| *partitions)?;
        check_projection(projection, &model.group).ok()?;
        keys.check(&model.group.key_types).ok()?;
        let projector = projector::compiled(&model.group.plan, &projection.features);
        gather::check_answer_bytes(projector.layout.block_bytes(keys.len())).ok()?;
        let (number, mut block) = answer.block(&projector.layout, keys.len());
        let failed = gather::gather(&self.targets, self.keys_of(usual, (keys, partitions)), 1, &projector, &mut block);
        for plan in (0..self.plans.len()).filter(|plan| *plan != usual && failed.is_empty()) {
            self.read_unusual(plan, projection, (keys, partitions), &mut block)?;
        }
        block.finish();
        // Whoever finds a row of a new schema finds that schema, too.
        (failed.is_empty() && touched.iter().all(|partition| self.is_as_defined(*partition))).then_some(SectionHead {
            schema_version: model.schema_version,
            applied: LogIndex(0),
            incarnation: self.incarnation?,
            age: None,
            stale: false,
            block: number,
            first_row: 0,
            rows: keys.len() as u32,
        })
    }

    /// The keys whose partitions have a plan, each between its target and its place among all.
    fn keys_of<'k>(
        &'k self,
        plan: usize,
        (keys, partitions): (KeyRange<'k>, &'k [u16]),
    ) -> impl Iterator<Item = (&'k Target<'k>, &'k [u8], usize)> {
        keys.iter().zip(partitions).enumerate().filter_map(move |(to, (key, partition))| {
            let place = self.places[usize::from(*partition)].filter(|place| usize::from(place.plan) == plan)?;
            Some((&self.targets[usize::from(place.target)], key, to))
        })
    }

    /// Reads the keys of a plan into a block of their own, and copies them value by value into one that is laid out for another.
    fn read_unusual(
        &self,
        plan: usize,
        projection: &Projection,
        keys: (KeyRange<'_>, &[u16]),
        block: &mut BlockWriter<'_>,
    ) -> Option<()> {
        let keys: Vec<_> = self.keys_of(plan, keys).collect();
        if keys.is_empty() {
            return Some(());
        }
        let projector = projector::compiled(&self.plans[plan].0.group.plan, &projection.features);
        let mut apart = AnswerWriter::default();
        let (_, mut own) = apart.block(&projector.layout, keys.len());
        let in_order = keys.iter().enumerate().map(|(to, (target, key, _))| (*target, *key, to));
        gather::gather(&self.targets, in_order, 1, &projector, &mut own).is_empty().then_some(())?;
        gather::check_answer_bytes(block.heap_bytes() + own.heap_bytes()).ok()?;
        keys.iter().enumerate().for_each(|(from, (.., to))| block.copy_row(*to, (&own, from)));
        Some(())
    }
}

//! The erasure lists, and the permissions to use them. Like the catalog, they use persistent maps, so a clone is cheap.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use stoa_protocol::codec::{DecodeError, Reader, Wire, get_list};
use stoa_protocol::erasure::{Erasure, ErasureChange, ErasureScope, KeyHash, ListId, ListPage, ListPageRequest, Salt};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup};

use crate::access::permissions::{ADMINISTRATOR, Principal};
use crate::error::reject;
use crate::shared_limit::SharedLimit;
use crate::state::Catalog;

/// Records that are examined for one page, or encoded at a time: about a millisecond of work.
const PAGE_RECORDS: usize = 16_384;

/// All erasure lists of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Erasures {
    lists: OrdMap<Salt, ErasureList>,
}

/// The erased keys of one scope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErasureList {
    id: Arc<ListId>,
    revision: u64,
    /// Each with the revision that last changed it.
    records: OrdMap<KeyHash, (Erasure, u64)>,
}

impl Erasures {
    /// Whether no key was ever erased.
    pub fn is_empty(&self) -> bool {
        self.lists.is_empty()
    }

    /// The lists.
    pub fn lists(&self) -> impl Iterator<Item = &ErasureList> {
        self.lists.values()
    }

    /// The number of keys in all lists.
    pub fn key_count(&self) -> usize {
        self.lists().map(|list| list.records.len()).sum()
    }

    /// The list with this salt.
    ///
    /// # Errors
    /// [`ErrorCode::NotReady`]: lists are never removed, so this copy is behind.
    pub fn list(&self, salt: Salt) -> Result<&ErasureList, ErrorBody> {
        let behind = || ErrorBody::new(ErrorCode::NotReady, "this node does not have the erasure list yet");
        self.lists.get(&salt).ok_or_else(behind)
    }

    /// Applies a change, and returns the number of records that changed.
    ///
    /// # Errors
    /// [`ErrorCode::TooLarge`] beyond a limit, or [`ErrorCode::Conflict`] if the salt belongs to another scope.
    pub fn apply(&mut self, change: &ErasureChange, cluster_version: u32) -> Result<u32, ErrorBody> {
        let new = || ErasureList { id: change.list.clone().into(), revision: 0, records: OrdMap::new() };
        let mut list = self.lists.get(&change.list.salt).cloned().unwrap_or_else(new);
        if *list.id != change.list {
            return reject(ErrorCode::Conflict, "an erasure list with this salt exists for other key columns");
        }
        let before = list.records.len();
        list.revision += 1;
        let mut changed = change.erased.iter().filter(|(hash, erasure)| list.merge(*hash, *erasure)).count();
        for hash in &change.lifted {
            let lifted = list.get(*hash).map(|known| Erasure { lifted: true, ..known });
            changed += usize::from(lifted.is_some_and(|lifted| list.merge(*hash, lifted)));
        }
        if changed == 0 {
            return Ok(0);
        }
        let (held, added) = (self.key_count(), list.records.len() - before);
        let keys_max = SharedLimit::ERASED_KEYS.cluster_max(cluster_version);
        if held + added > keys_max {
            let message = format!(
                "the erasure list holds {held} keys and has no room for {added} more; the limit is {keys_max}. \
                 `stoa delete` still removes rows, but does not block replays after the late horizon"
            );
            return reject(ErrorCode::TooLarge, message);
        }
        if before == 0 {
            SharedLimit::ERASURE_LISTS.check_total(self.lists.len() + 1, cluster_version)?;
        }
        self.lists.insert(change.list.salt, list);
        Ok(changed as u32)
    }

    /// Gives a list a new revision with the same records.
    pub fn raise_revision(&mut self, salt: Salt) {
        self.lists.get_mut(&salt).into_iter().for_each(|list| list.revision += 1);
    }

    /// The revisions of the lists that cover a feature group.
    pub fn revisions_for(&self, group: &FeatureGroup) -> Vec<(Salt, u64)> {
        self.lists().filter(|list| list.id.hasher(group).is_some()).map(|list| (list.id.salt, list.revision)).collect()
    }

    /// Checks a change by a project owner. A quarter of each limit is reserved for operators, so that one project
    /// cannot block erasure for all others.
    ///
    /// # Errors
    /// [`ErrorCode::TooLarge`] if the change would use the reserve.
    pub fn check_reserve(&self, change: &ErasureChange, cluster_version: u32) -> Result<(), ErrorBody> {
        let [keys_max, lists_max] = [SharedLimit::ERASED_KEYS, SharedLimit::ERASURE_LISTS]
            .map(|limit| limit.without_reserve().cluster_max(cluster_version));
        let list = self.lists.get(&change.list.salt);
        let added = change.erased.iter().filter(|(hash, _)| list.is_none_or(|list| list.get(*hash).is_none())).count();
        let held = self.key_count();
        if added > 0 && (held + added > keys_max || (list.is_none() && self.lists.len() >= lists_max)) {
            let message = format!(
                "the cluster has {held} erased keys in {} lists; beyond {keys_max} keys or {lists_max} lists, only \
                 {ADMINISTRATOR} may erase",
                self.lists.len()
            );
            return reject(ErrorCode::TooLarge, message);
        }
        Ok(())
    }

    /// Only the records that differ from those of an earlier state.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        let changes = |list: &ErasureList| {
            let Some(known) = before.lists.get(&list.id.salt) else { return list.clone() };
            let changed = known.records.diff(&list.records).filter_map(|item| match item {
                DiffItem::Add(hash, record) | DiffItem::Update { new: (hash, record), .. } => Some((*hash, *record)),
                DiffItem::Remove(..) => None,
            });
            ErasureList { records: changed.collect(), ..list.clone() }
        };
        let is_raised = |list: &ErasureList| before.list(list.id.salt).is_ok_and(|of| of.revision != list.revision);
        let lists = self.lists().map(changes).filter(|list| !list.records.is_empty() || is_raised(list));
        Self { lists: lists.map(|list| (list.id.salt, list)).collect() }
    }

    /// This state with the result of [`Self::since`] applied.
    #[must_use]
    pub fn with(mut self, changes: Self) -> Self {
        for (salt, mut list) in changes.lists {
            if let Some(known) = self.lists.get(&salt) {
                let changed = std::mem::replace(&mut list.records, known.records.clone());
                list.records.extend(changed);
            }
            self.lists.insert(salt, list);
        }
        self
    }

    /// The encoding, a few records at a time.
    pub fn chunks(self) -> impl Iterator<Item = Vec<u8>> + Send {
        let count = (self.lists.len() as u32).to_bytes();
        std::iter::once(count).chain(self.lists.into_iter().flat_map(|(_, list)| list.chunks()))
    }

    /// Decodes the bytes of [`Self::chunks`].
    ///
    /// # Errors
    /// If they are malformed.
    pub fn read(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut lists = OrdMap::new();
        for _ in 0..input.count(1, "erasure lists")? {
            let (id, revision): (Arc<ListId>, u64) = Wire::get(input)?;
            let records = get_list::<(KeyHash, (Erasure, u64))>(input, "erasures")?.into_iter().collect();
            lists.insert(id.salt, ErasureList { id, revision, records });
        }
        Ok(Self { lists })
    }
}

impl ErasureList {
    /// Its salt and scope.
    pub fn id(&self) -> &ListId {
        &self.id
    }

    /// Increases with every change.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The erasure of a key, if any.
    pub fn get(&self, hash: KeyHash) -> Option<Erasure> {
        self.records.get(&hash).map(|(erasure, _)| *erasure)
    }

    /// Whether a key was listed or changed after a revision.
    pub fn has_changed_since(&self, hash: KeyHash, revision: u64) -> bool {
        self.records.get(&hash).is_some_and(|(_, changed)| *changed > revision)
    }

    /// Whether an [exclusion](Salt::exclusion) exempts an entity from the erasure of a key.
    pub fn is_excluded(&self, entity: &str, erasure: Erasure) -> bool {
        self.id.salt.is_excluded(entity, erasure, |hashes| self.records.range(hashes).map(|(_, (entry, _))| *entry))
    }

    /// The time of the last erasure. It examines every record.
    pub fn last_erased_us(&self) -> Option<i64> {
        self.records.values().map(|(erasure, _)| erasure.erased_us).max()
    }

    /// A page of the records that changed after a revision.
    pub fn page(&self, request: &ListPageRequest) -> ListPage {
        let mut records = self.records.range(request.from..);
        let changed = records.by_ref().take(PAGE_RECORDS).filter(|(_, (_, revision))| *revision > request.since);
        let erased = changed.map(|(hash, (erasure, _))| (*hash, *erasure)).collect();
        ListPage { erased, next: records.next().map(|(hash, _)| *hash) }
    }

    /// Returns whether the record changed.
    fn merge(&mut self, hash: KeyHash, erasure: Erasure) -> bool {
        let known = self.get(hash);
        let merged = known.map_or(erasure, |known| known.merge(erasure));
        if known != Some(merged) {
            self.records.insert(hash, (merged, self.revision));
        }
        known != Some(merged)
    }

    fn chunks(self) -> impl Iterator<Item = Vec<u8>> + Send {
        let head = ((self.id, self.revision), self.records.len() as u32).to_bytes();
        let mut records = self.records.into_iter().fuse();
        std::iter::once(head).chain(std::iter::from_fn(move || {
            let mut chunk = Vec::new();
            records.by_ref().take(PAGE_RECORDS).for_each(|record| record.put(&mut chunk));
            (!chunk.is_empty()).then_some(chunk)
        }))
    }
}

impl Catalog {
    /// The feature groups that an erasure applies to.
    pub fn groups_in<'a>(&'a self, scope: &'a ErasureScope) -> impl Iterator<Item = &'a FeatureGroup> {
        self.groups().map(|known| &known.group).filter(|group| scope.covers(group))
    }

    /// The dropped feature groups that an erasure applies to, wherever their rows are kept.
    pub fn kept_groups_in<'a>(&'a self, scope: &'a ErasureScope) -> impl Iterator<Item = &'a FeatureGroup> {
        let groups = self.kept_drops().filter_map(|dropped| Some(&dropped.group()?.known.group));
        groups.filter(|group| !group.is_log() && scope.covers(group))
    }

    /// The entities whose keys an erasure applies to in feature groups. Of dropped ones, only those with exactly the
    /// scope's key columns count, because the caller must say whether they identify the same people.
    pub fn entities_in(&self, scope: &ErasureScope) -> BTreeSet<String> {
        let held = self.groups().flat_map(|known| scope.held_keys(&known.group.erasable_columns()));
        let kept = self.kept_groups_in(scope).flat_map(|group| scope.held_keys(&group.entity));
        held.chain(kept.filter(|key| key.is_whole)).map(|key| key.entity).collect()
    }

    /// Checks the permission to erase keys.
    ///
    /// # Errors
    /// [`ErrorCode::Forbidden`], unless the caller is an operator or owns every project in the scope.
    pub fn may_erase(&self, principal: &Principal, scope: &ErasureScope) -> Result<(), ErrorBody> {
        let mut groups = self.groups_in(scope).chain(self.kept_groups_in(scope)).peekable();
        let owns_all =
            groups.peek().is_some() && groups.all(|group| self.may_define(principal, &group.project).is_ok());
        if owns_all || self.may_operate(principal).is_ok() {
            return Ok(());
        }
        let columns: Vec<&str> = scope.columns.iter().map(|column| column.name.as_str()).collect();
        let message = format!(
            "{principal} may not erase by {}; only {ADMINISTRATOR} may, or an owner of every project that has feature groups \
             with that key",
            columns.join(", ")
        );
        reject(ErrorCode::Forbidden, message)
    }

    /// Whether the caller may download an erasure list, as archivers, backups and member clusters do.
    pub fn may_see_erasures(&self, principal: &Principal, scope: &ErasureScope) -> bool {
        let is_home = self.federation().is_some_and(|federation| federation.is_home());
        let has_all_keys = |group: &FeatureGroup| {
            self.role(principal, &group.project).is_some()
                || self.is_moving_to(principal, &group.project)
                || (is_home && self.may_mirror(principal, group))
        };
        self.may_operate(principal).is_ok() || self.groups_in(scope).chain(self.kept_groups_in(scope)).any(has_all_keys)
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::erasure::ERASURES_MAX;
    use stoa_protocol::versions::QUALITY_VERSION;
    use stoa_protocol::{KeyColumn, KeyType};

    use super::*;

    fn change(salt: u128, keys: std::ops::Range<u64>, at_us: i64) -> ErasureChange {
        let scope =
            ErasureScope { columns: vec![KeyColumn { name: "id".into(), ty: KeyType::Int64 }], excluded: vec![] };
        let erasure = Erasure { erased_us: at_us, until_us: at_us, lifted: false };
        // Ascending hashes keep the test of the limit quick.
        let erased = keys.map(|key| (KeyHash::from_bytes(&(key, 0_u64).to_bytes()).unwrap(), erasure)).collect();
        ErasureChange { list: ListId { salt: Salt { bits: salt }, scope }, erased, lifted: vec![] }
    }

    #[test]
    fn differences_and_pages_reproduce_the_lists_and_older_records_change_nothing() {
        let (mut erasures, many) = (Erasures::default(), PAGE_RECORDS as u64 + 5);
        let mut states = vec![erasures.clone()];
        for (change, changed) in [(change(1, 0..many, 10), many), (change(2, 0..2, 10), 2), (change(1, 3..5, 20), 2)] {
            assert_eq!(erasures.apply(&change, QUALITY_VERSION), Ok(changed as u32));
            states.push(erasures.clone());
        }
        assert_eq!(erasures.apply(&change(1, 0..9, 5), QUALITY_VERSION), Ok(0));
        for before in &states {
            let bytes: Vec<u8> = erasures.since(before).chunks().flatten().collect();
            assert_eq!(before.clone().with(Erasures::read(&mut Reader::new(&bytes)).unwrap()), erasures);
        }
        assert!(erasures.since(&states[2]).chunks().flatten().count() < 200);

        let salt = Salt { bits: 1 };
        let page = |since, from| erasures.list(salt).unwrap().page(&ListPageRequest { salt, since, from });
        let first = page(0, KeyHash::default());
        assert_eq!([first.erased, page(0, first.next.unwrap()).erased].concat().len() as u64, many);
        assert_eq!(page(1, KeyHash::default()).erased, change(1, 3..5, 20).erased);
    }

    #[test]
    fn owners_cannot_use_the_last_quarter_of_either_limit() {
        for (lists, keys, allowed, refused) in [
            (192, 1, change(0, 0..2, 2), change(999, 0..1, 2)),
            (150, 10_000, change(0, 0..2, 2), change(0, 0..10_001, 2)),
        ] {
            let mut erasures = Erasures::default();
            erasures.apply(&change(0, 0..keys, 1), QUALITY_VERSION).unwrap();
            let first = erasures.lists[&Salt { bits: 0 }].clone();
            erasures.lists.extend((1..lists).map(|bits| (Salt { bits }, first.clone())));
            assert_eq!(erasures.check_reserve(&allowed, QUALITY_VERSION), Ok(()));
            assert_eq!(erasures.check_reserve(&refused, QUALITY_VERSION).unwrap_err().code, ErrorCode::TooLarge);
            assert!(erasures.apply(&refused, QUALITY_VERSION).is_ok());
        }
    }

    #[test]
    fn a_full_list_refuses_new_keys_and_accepts_known_ones() {
        let mut erasures = Erasures::default();
        let share = ERASURES_MAX / 200;
        erasures.apply(&change(0, 0..share, 1), QUALITY_VERSION).unwrap();
        let first = erasures.lists[&Salt { bits: 0 }].clone();
        erasures.lists.extend((1..200).map(|bits| (Salt { bits }, first.clone())));
        let error = erasures.apply(&change(0, 0..share + 1, 2), QUALITY_VERSION).unwrap_err();
        assert!(error.message.contains("holds 2000000 keys and has no room for 1 more"), "{error}");
        assert_eq!(erasures.apply(&change(0, 0..3, 2), QUALITY_VERSION), Ok(3));
    }
}

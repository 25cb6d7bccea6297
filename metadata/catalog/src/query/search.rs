//! Full-text search of the catalog, with prefix matching and typo tolerance.
//!
//! Each project, entity, source, feature group, view and feature is a document with the words of its name, tags, owner
//! and description. An inverted index maps words to documents. A query word matches the words that it equals or is a
//! prefix of, or else those within one or two edits. Documents are ranked by the rarity of the matched words and by the
//! field that contains them. The index is updated incrementally from catalog differences.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stoa_protocol::about::{About, Subject};
use stoa_protocol::search::{FOUND_MAX, Found, FoundKind, SEARCH_TEXT_BYTES_MAX, SearchAnswer, SearchRequest};
use stoa_protocol::{ErrorBody, FeatureGroup, FeatureType, FeatureView};

use crate::access::permissions::{Principal, Visibility};
use crate::error::bad_request;
use crate::state::{Catalog, Change, Item, ItemId, KnownGroup, subject_of, subject_of_view};

/// The weight of a word by its field. The context is the owner, project, entity and similar.
const NAME_WEIGHT: u8 = 8;
const TAG_WEIGHT: u8 = 5;
const CONTEXT_WEIGHT: u8 = 2;
const DESCRIPTION_WEIGHT: u8 = 2;

/// Score factors for a prefix match and for a match with typos.
const PREFIX_FACTOR: f32 = 0.7;
const TYPO_FACTOR: f32 = 0.5;

/// Further words of a query are ignored.
const WORDS_MAX: usize = 16;

/// This many of the best text matches are reranked by usage and deprecation.
const RERANKED_MAX: usize = 256;

/// A search result: a subject, or the feature at a position of a feature group.
#[derive(Debug)]
struct Document {
    of: Arc<Indexed>,
    feature: Option<u16>,
}

/// The data that the documents of one subject share. It is cached here because a search examines thousands of
/// documents. The documents of a subject have consecutive IDs.
#[derive(Debug)]
struct Indexed {
    subject: Arc<Subject>,
    group: Option<Arc<KnownGroup>>,
    about: Option<Arc<About>>,
}

/// A document that matches some query words: its score, a bit mask of those words, and its ID.
type Match = (f32, u32, u32);

/// A search index over a catalog.
#[derive(Debug, Default)]
pub struct SearchIndex {
    catalog: Catalog,
    /// Indexed by document ID. Removed documents leave `None`.
    documents: Vec<Option<Document>>,
    removed: usize,
    of_subject: BTreeMap<Arc<Subject>, Vec<u32>>,
    /// For each word, the documents that contain it and its weight in each.
    words: BTreeMap<String, Vec<(u32, u8)>>,
}

impl SearchIndex {
    /// Updates the index to match `catalog`, reindexing only what has changed.
    pub fn update(&mut self, catalog: &Catalog) {
        if self.removed > self.documents.len() / 2 {
            *self = Self::default();
        }
        let before = std::mem::replace(&mut self.catalog, catalog.clone());
        let mut changed = BTreeSet::new();
        for change in catalog.diff_since(&before) {
            changed.insert(match change {
                Change::Put(Item::Project(project)) => Subject::Project(project.name.clone()),
                Change::Put(Item::Entity(entity)) => Subject::Entity(entity.name.clone()),
                Change::Put(Item::Group(known)) => subject_of(&known.group),
                Change::Put(Item::View(known)) => subject_of_view(&known.view),
                Change::Put(Item::Source(known)) => Subject::Source(known.definition.full_name()),
                Change::Remove(ItemId::Source(name)) => Subject::Source(name),
                Change::Put(Item::About(about)) => about.subject.clone(),
                Change::Remove(ItemId::Project(name)) => Subject::Project(name),
                Change::Remove(ItemId::Entity(name)) => Subject::Entity(name),
                Change::Remove(ItemId::About(subject)) => subject,
                Change::Remove(ItemId::Group(id)) => match before.group(id) {
                    Some(known) => subject_of(&known.group),
                    None => continue,
                },
                Change::Remove(ItemId::View(id)) => match before.view(id) {
                    Some(known) => subject_of_view(&known.view),
                    None => continue,
                },
                Change::Put(
                    Item::Grant(_) | Item::Key(_) | Item::History(_) | Item::Location(_) | Item::Federation(_),
                )
                | Change::Put(Item::Extensions(_) | Item::Generations(_) | Item::Revocation(_))
                | Change::Put(Item::Dropped(_))
                | Change::Remove(ItemId::Dropped(_))
                | Change::Remove(ItemId::Extensions(_) | ItemId::Generations(_) | ItemId::Revocation(_))
                | Change::Remove(ItemId::Grant(_) | ItemId::Key(_) | ItemId::History(_) | ItemId::Location(_)) => {
                    continue;
                }
            });
        }
        changed.into_iter().for_each(|subject| self.index(&Arc::new(subject)));
    }

    fn index(&mut self, subject: &Arc<Subject>) {
        for id in self.of_subject.remove(subject).unwrap_or_default() {
            self.documents[id as usize] = None;
            self.removed += 1;
        }
        let catalog = self.catalog.clone();
        let group = match subject.as_ref() {
            Subject::Group(name) => catalog.group_named(&name.project, &name.name, name.version),
            _ => None,
        };
        let group = group.and_then(|known| catalog.groups.get(&known.group.id)).cloned();
        let of = &Arc::new(Indexed {
            subject: subject.clone(),
            group,
            about: catalog.annotations.get(subject.as_ref()).cloned(),
        });
        let nothing = About::nothing(subject.as_ref().clone());
        let about = of.about.as_deref().unwrap_or(&nothing);
        let fields = |name: &str, context: &[&str], description: &str| {
            let mut text = vec![(NAME_WEIGHT, name.to_owned()), (CONTEXT_WEIGHT, about.owner.clone())];
            text.extend(about.tags.iter().map(|tag| (TAG_WEIGHT, tag.clone())));
            text.extend(about.sources.iter().chain(&about.models).map(|source| (CONTEXT_WEIGHT, source.clone())));
            text.extend(context.iter().map(|word| (CONTEXT_WEIGHT, (*word).to_owned())));
            text.push((DESCRIPTION_WEIGHT, description.to_owned()));
            text
        };
        match subject.as_ref() {
            Subject::Project(name) => {
                let Some(project) = catalog.project(name) else { return };
                self.add(of, None, &fields(name, &[], &project.description));
            }
            Subject::Entity(name) => {
                let Some(entity) = catalog.entity(name) else { return };
                let keys: Vec<&str> = entity.keys.iter().map(|key| key.name.as_str()).collect();
                self.add(of, None, &fields(name, &keys, &entity.description));
            }
            Subject::View(name) => {
                let Some(known) = catalog.view_named(&name.project, &name.name, name.version) else { return };
                let mut text = fields(&name.name, &[&name.project], &known.view.description);
                for feature in known.on_demand.iter().flat_map(|on_demand| on_demand.returned()) {
                    text.extend([
                        (TAG_WEIGHT, feature.name.clone()),
                        (DESCRIPTION_WEIGHT, feature.description.clone()),
                    ]);
                }
                self.add(of, None, &text);
            }
            Subject::Source(name) => {
                let Some(source) = catalog.source(name).map(|known| &known.definition) else { return };
                let context = [&source.project, &source.topic, &source.group.name].map(String::as_str);
                self.add(of, None, &fields(&source.name, &context, &source.description));
            }
            Subject::Group(name) => {
                let Some(known) = &of.group else { return };
                let group = &known.group;
                let text = fields(&name.name, &[&name.project, &group.entity.name], &group.description);
                self.add(of, None, &text);
                let annotations = BTreeMap::from_iter(about.features.iter().map(|of| (of.name.as_str(), of)));
                for (position, feature) in group.live_features() {
                    let mut text: Vec<_> = feature.names().map(|name| (NAME_WEIGHT, name.to_owned())).collect();
                    text.extend([
                        (DESCRIPTION_WEIGHT, feature.description.clone()),
                        (CONTEXT_WEIGHT, name.name.clone()),
                    ]);
                    text.push((CONTEXT_WEIGHT, name.project.clone()));
                    if let Some(annotation) = annotations.get(feature.name.as_str()) {
                        text.push((CONTEXT_WEIGHT, annotation.owner.clone()));
                        text.extend(annotation.tags.iter().map(|tag| (TAG_WEIGHT, tag.clone())));
                    }
                    self.add(of, Some(position), &text);
                }
            }
        }
    }

    fn add(&mut self, of: &Arc<Indexed>, feature: Option<u16>, text: &[(u8, String)]) {
        let id = self.documents.len() as u32;
        let mut weights: BTreeMap<String, u8> = BTreeMap::new();
        for (weight, text) in text {
            for word in words(text) {
                let known = weights.entry(word).or_default();
                *known = (*known).max(*weight);
            }
        }
        weights.into_iter().for_each(|(word, weight)| self.words.entry(word).or_default().push((id, weight)));
        self.documents.push(Some(Document { of: of.clone(), feature }));
        self.of_subject.entry(of.subject.clone()).or_default().push(id);
    }

    /// The best matches that the caller may see.
    ///
    /// # Errors
    /// If the query is too long.
    pub fn search(&self, request: &SearchRequest, principal: &Principal) -> Result<SearchAnswer, ErrorBody> {
        if request.text.len() > SEARCH_TEXT_BYTES_MAX {
            return bad_request(format!(
                "the search query is {} bytes long; the limit is {SEARCH_TEXT_BYTES_MAX}",
                request.text.len()
            ));
        }
        if [&request.owner, &request.tag, &request.project, &request.ty]
            .iter()
            .any(|filter| filter.as_ref().is_some_and(|text| text.len() > SEARCH_TEXT_BYTES_MAX))
        {
            return bad_request(format!("a search filter is longer than {SEARCH_TEXT_BYTES_MAX} bytes"));
        }
        let mut wanted = words(&request.text);
        wanted.dedup();
        wanted.truncate(WORDS_MAX);
        let scored = self.scores(&wanted);
        // Return the documents that match all words, or else those that match some. Documents that the caller may not
        // see must not affect that choice.
        let every = (1_u32 << wanted.len()) - 1;
        let mut matches = self.visible_matches(scored.iter().filter(|(_, has, _)| *has == every), request, principal);
        if matches.is_empty() {
            matches = self.visible_matches(scored.iter().filter(|(_, has, _)| *has != every), request, principal);
        }
        let total = matches.len() as u32;
        let limit = request.limit.min(FOUND_MAX) as usize;
        let better = |a: &(f32, u32), b: &(f32, u32)| b.0.total_cmp(&a.0).then(a.1.cmp(&b.1));
        let first = limit.max(RERANKED_MAX);
        if matches.len() > first {
            matches.select_nth_unstable_by(first, better);
            matches.truncate(first);
        }
        let mut found: Vec<(f32, u32, Found)> = Vec::with_capacity(matches.len());
        for (score, id) in matches {
            let Some(one) = self.documents[id as usize].as_ref().and_then(|document| self.found(document)) else {
                continue;
            };
            // Prefer results that are widely used, and demote deprecated ones.
            let usage_factor = 1.0 + (one.readers as f32).ln_1p() / 4.0;
            let deprecation_factor = if one.deprecated.is_empty() { 1.0 } else { 0.4 };
            found.push((score * usage_factor * deprecation_factor, id, one));
        }
        found.sort_by(|a, b| better(&(a.0, a.1), &(b.0, b.1)));
        Ok(SearchAnswer { found: found.into_iter().take(limit).map(|(_, _, found)| found).collect(), total })
    }

    /// Scores the documents that match any of the words. Without words, all documents match.
    fn scores(&self, wanted: &[String]) -> Vec<Match> {
        let all = || (0..).zip(&self.documents).filter(|(_, document)| document.is_some()).map(|(id, _)| id);
        if wanted.is_empty() {
            return all().map(|id| (1.0, 0, id)).collect();
        }
        let mut scores = vec![(0_f32, 0_u32); self.documents.len()];
        for (at, word) in wanted.iter().enumerate() {
            let mut best = vec![0_f32; self.documents.len()];
            for (factor, postings) in self.matching_words(word) {
                let idf = (1.0 + self.documents.len() as f32 / postings.len() as f32).ln();
                for (id, weight) in postings {
                    let known = &mut best[*id as usize];
                    *known = known.max(factor * idf * f32::from(*weight));
                }
            }
            for ((sum, has), score) in scores.iter_mut().zip(best).filter(|(_, score)| *score > 0.0) {
                (*sum, *has) = (*sum + score, *has | 1 << at);
            }
        }
        let scored = all().map(|id| (scores[id as usize].0, scores[id as usize].1, id));
        scored.filter(|(_, has, _)| *has != 0).collect()
    }

    /// The score factor and postings of each indexed word that matches: exact and prefix matches, or else matches with
    /// typos.
    fn matching_words(&self, word: &str) -> Vec<(f32, &Vec<(u32, u8)>)> {
        // A word stays in the index after its documents are removed.
        let is_live = |all: &[(u32, u8)]| all.iter().any(|(id, _)| self.documents[*id as usize].is_some());
        let prefixed = self.words.range(word.to_owned()..).take_while(|(known, _)| known.starts_with(word));
        let prefixed = prefixed.filter(|(_, all)| is_live(all));
        let same: Vec<_> =
            prefixed.map(|(known, all)| (if known == word { 1.0 } else { PREFIX_FACTOR }, all)).collect();
        let letters = word.chars().count();
        let typos_max = match letters {
            0..=3 => 0,
            4..=7 => 1,
            _ => 2,
        };
        if !same.is_empty() || typos_max == 0 {
            return same;
        }
        let is_near =
            |known: &str| known.chars().count().abs_diff(letters) <= typos_max && is_within(typos_max, known, word);
        self.words
            .iter()
            .filter(|(known, all)| is_near(known) && is_live(all))
            .map(|(_, all)| (TYPO_FACTOR, all))
            .collect()
    }

    /// The scores and IDs of the matches that pass the filters and are visible to the caller.
    fn visible_matches<'a>(
        &self,
        matches: impl Iterator<Item = &'a Match>,
        request: &SearchRequest,
        principal: &Principal,
    ) -> Vec<(f32, u32)> {
        let mut filter = Filter::new(request);
        let mut last: Option<(&Arc<Indexed>, Visibility)> = None;
        let is_visible = |(_, _, id): &&Match| {
            let Some(document) = self.documents[*id as usize].as_ref().filter(|document| filter.passes(document))
            else {
                return false;
            };
            last.take_if(|(of, _)| !Arc::ptr_eq(of, &document.of));
            match (
                &last.get_or_insert_with(|| (&document.of, self.visibility(&document.of, principal))).1,
                document.feature,
            ) {
                (Visibility::All, _) | (Visibility::Some(_), None) => true,
                (Visibility::Some(positions), Some(position)) => positions.contains(&position),
                (Visibility::Nothing, _) => false,
            }
        };
        matches.filter(is_visible).map(|(score, _, id)| (*score, *id)).collect()
    }

    fn visibility(&self, of: &Indexed, principal: &Principal) -> Visibility {
        match &of.group {
            Some(known) => self.catalog.visibility(principal, &known.group),
            None if self.catalog.may_see(principal, &of.subject) => Visibility::All,
            None => Visibility::Nothing,
        }
    }

    fn found(&self, document: &Document) -> Option<Found> {
        let (catalog, subject, about) = (&self.catalog, &document.of.subject, document.of.about.as_deref());
        let found = |kind, name: String, description: &str, entity: &str, readers: usize| Found {
            kind,
            name,
            ty: String::new(),
            description: description.to_owned(),
            owner: about.map_or_else(String::new, |about| about.owner.clone()),
            tags: about.map_or_else(Vec::new, |about| about.tags.clone()),
            entity: entity.to_owned(),
            readers: readers as u32,
            deprecated: about.and_then(|about| about.deprecated.as_ref()).map_or_else(String::new, ToString::to_string),
        };
        Some(match subject.as_ref() {
            Subject::Project(name) => {
                found(FoundKind::Project, name.clone(), &catalog.project(name)?.description, "", 0)
            }
            Subject::Entity(name) => {
                found(FoundKind::Entity, name.clone(), &catalog.entity(name)?.description, name, 0)
            }
            Subject::View(name) => {
                let view: &FeatureView = &catalog.view_named(&name.project, &name.name, name.version)?.view;
                let models = about.map_or(0, |about| about.models.len());
                found(FoundKind::View, name.to_string(), &view.description, "", models)
            }
            Subject::Source(name) => {
                found(FoundKind::Source, name.clone(), &catalog.source(name)?.definition.description, "", 0)
            }
            Subject::Group(name) => {
                let group: &FeatureGroup = &document.of.group.as_ref()?.group;
                let readers = || catalog.readers(group.id).map(|known| &known.view);
                let entity = &group.entity.name;
                let Some(position) = document.feature else {
                    return Some(found(
                        FoundKind::Group,
                        name.to_string(),
                        &group.description,
                        entity,
                        readers().count(),
                    ));
                };
                let feature = group.features.get(usize::from(position))?;
                let reads = |view: &&FeatureView| {
                    view.features.iter().any(|read| (read.group, read.feature) == (group.id, position))
                };
                let name = format!("{name}.{}", feature.name);
                let count = readers().filter(reads).count();
                let mut one = found(FoundKind::Feature, name, &feature.description, entity, count);
                one.ty = feature.ty.to_string();
                if let Some(annotation) = about.and_then(|about| about.features.iter().find(|f| f.name == feature.name))
                {
                    one.tags.extend(annotation.tags.iter().cloned());
                    if !annotation.owner.is_empty() {
                        one.owner.clone_from(&annotation.owner);
                    }
                }
                one
            }
        })
    }
}

/// The filters of a search request.
struct Filter<'a> {
    request: &'a SearchRequest,
    /// The last owner and type that were tested, with the results. Consecutive documents usually share them.
    owner: Option<(&'a str, bool)>,
    ty: Option<(FeatureType, bool)>,
}

impl<'a> Filter<'a> {
    fn new(request: &'a SearchRequest) -> Self {
        Self { request, owner: None, ty: None }
    }

    fn passes(&mut self, Document { of, feature }: &'a Document) -> bool {
        let SearchRequest { kind, project, owner, tag, entity, ty, .. } = self.request;
        let (group, about) = (of.group.as_ref().map(|known| &known.group), of.about.as_deref());
        let feature = group.zip(*feature).map(|(group, position)| &group.features[usize::from(position)]);
        let annotation =
            || about?.features.iter().find(|annotation| feature.is_some_and(|feature| feature.name == annotation.name));
        let (its_kind, its_entity) = match of.subject.as_ref() {
            Subject::Project(_) => (FoundKind::Project, None),
            Subject::Entity(name) => (FoundKind::Entity, Some(name)),
            Subject::View(_) => (FoundKind::View, None),
            Subject::Source(_) => (FoundKind::Source, None),
            Subject::Group(_) => {
                (feature.map_or(FoundKind::Group, |_| FoundKind::Feature), group.map(|group| &group.entity.name))
            }
        };
        let tags = || {
            about
                .into_iter()
                .flat_map(|about| &about.tags)
                .chain(annotation().into_iter().flat_map(|annotation| &annotation.tags))
        };
        let its_owner = || {
            annotation()
                .map(|annotation| &annotation.owner)
                .filter(|owner| !owner.is_empty())
                .or(about.map(|about| &about.owner))
        };
        kind.is_none_or(|kind| kind == its_kind)
            && project.as_deref().is_none_or(|project| of.subject.project() == Some(project))
            && entity.as_ref().is_none_or(|entity| its_entity == Some(entity))
            && tag.as_ref().is_none_or(|tag| tags().any(|known| known.eq_ignore_ascii_case(tag)))
            && owner.as_ref().is_none_or(|part| {
                let has = |owner: &str| owner.to_lowercase().contains(&part.to_lowercase());
                memoized(&mut self.owner, its_owner().map_or("", String::as_str), has)
            })
            && ty.as_ref().is_none_or(|name| {
                feature.is_some_and(|feature| {
                    memoized(&mut self.ty, feature.ty, |ty| ty.to_string().eq_ignore_ascii_case(name))
                })
            })
    }
}

fn memoized<K: Copy + PartialEq>(last: &mut Option<(K, bool)>, key: K, compute: impl FnOnce(K) -> bool) -> bool {
    last.take_if(|(known, _)| *known != key);
    last.get_or_insert_with(|| (key, compute(key))).1
}

/// Whether at most `edits` insertions, deletions, substitutions or swaps of adjacent letters turn one word into the
/// other. It stops at the first differences, whereas computing the distance is quadratic in the length of the words.
fn is_within(edits: usize, mut a: &str, mut b: &str) -> bool {
    loop {
        let (mut rest_a, mut rest_b) = (a.chars(), b.chars());
        let (first_a, first_b) = (rest_a.next(), rest_b.next());
        let (next_a, next_b) = (rest_a.as_str(), rest_b.as_str());
        if first_a != first_b {
            let Some(left) = edits.checked_sub(1) else { return false };
            let is_swap = rest_a.next() == first_b && rest_b.next() == first_a;
            return is_within(left, next_a, next_b)
                || is_within(left, next_a, b)
                || is_within(left, a, next_b)
                || (is_swap && is_within(left, rest_a.as_str(), rest_b.as_str()));
        }
        if first_a.is_none() {
            return true;
        }
        (a, b) = (next_a, next_b);
    }
}

/// Splits text into lowercase alphanumeric words.
fn words(text: &str) -> Vec<String> {
    let words = text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
    words.map(str::to_lowercase).collect()
}

#[cfg(test)]
mod tests {
    use stoa_protocol::about::FullName;
    use stoa_protocol::catalog::Definition;

    use super::*;
    use crate::test_support::{TestCatalog, define, group, state};

    fn shop() -> TestCatalog {
        let mut state = state();
        let mut baskets = group(&["basket_size", "basket_value", "returns_7d"]);
        baskets.name = "baskets".into();
        baskets.features[0].description = "Articles in a basket, on average".into();
        let mut profile = group(&["age", "shoe_size"]);
        profile.description = "What customers say of themselves".into();
        let subject = Subject::Group(FullName::parse("", "crm/baskets@1").unwrap());
        let tags = vec!["checkout".into(), "money".into()];
        let about = About { owner: "Team Checkout".into(), tags, ..About::nothing(subject) };
        define(&mut state, &[Definition::Group(baskets), Definition::Group(profile), Definition::About(about)])
            .unwrap();
        state
    }

    fn names(index: &SearchIndex, request: &SearchRequest) -> Vec<String> {
        let answer = index.search(&SearchRequest { limit: 10, ..request.clone() }, &Principal::Node).unwrap();
        answer.found.into_iter().map(|found| found.name).collect()
    }

    fn text(text: &str) -> SearchRequest {
        SearchRequest { text: text.into(), ..SearchRequest::default() }
    }

    #[test]
    fn features_are_found_by_words_in_any_order_and_with_a_typo() {
        let state = shop();
        let mut index = SearchIndex::default();
        index.update(&state.catalog);
        for query in ["basket size", "size basket", "Basket_Size", "baskte size", "bask siz", "size of a basket"] {
            let request = text(query);
            assert_eq!(names(&index, &request)[0], "crm/baskets@1.basket_size", "{request:?}");
        }
        assert!(names(&index, &text("themselves")) == ["crm/profile@1"]);
        assert!(names(&index, &text("zebra")).is_empty());
        let size = text("size");
        assert_eq!(names(&index, &size).len(), 2);
        assert_eq!(names(&index, &SearchRequest { tag: Some("money".into()), ..size.clone() }).len(), 1);
        assert_eq!(names(&index, &SearchRequest { owner: Some("checkout".into()), ..size.clone() }).len(), 1);
        assert!(names(&index, &SearchRequest { project: Some("shop".into()), ..size.clone() }).is_empty());
        assert!(names(&index, &SearchRequest { ty: Some("String".into()), ..size }).is_empty());
        let groups = SearchRequest { kind: Some(FoundKind::Group), ..text("") };
        assert_eq!(names(&index, &groups).len(), 2);
        assert!(index.search(&text(&"x".repeat(SEARCH_TEXT_BYTES_MAX + 1)), &Principal::Node).is_err());
    }

    #[test]
    fn typos_are_counted_as_by_the_optimal_string_alignment_distance() {
        let word = |number: usize| String::from_iter((0..4).map(|at| ["", "a", "b", "é"][number >> (2 * at) & 3]));
        for (a, b) in (0..256).flat_map(|a| (0..256).map(move |b| (word(a), word(b)))) {
            let distance = strsim::osa_distance(&a, &b);
            assert_eq!([1, 2].map(|edits| is_within(edits, &a, &b)), [distance <= 1, distance <= 2], "{a} and {b}");
        }
    }

    #[test]
    fn an_updated_index_finds_the_same_as_a_new_one() {
        let mut state = shop();
        let mut index = SearchIndex::default();
        index.update(&state.catalog);
        for round in 0..20 {
            let mut changed = group(&["age", "shoe_size"]);
            changed.description = format!("Round {round}");
            define(&mut state, &[Definition::Group(changed)]).unwrap();
            index.update(&state.catalog);
            let mut new = SearchIndex::default();
            new.update(&state.catalog);
            for query in ["size", "round", &round.to_string(), "", "customers"] {
                let mut both = [&index, &new].map(|index| names(index, &text(query)));
                both.iter_mut().for_each(|names| names.sort());
                assert_eq!(both[0], both[1], "{query:?} in round {round}");
            }
        }
        assert!(index.documents.len() < 40, "what is gone leaves no trace in the end");
    }
}

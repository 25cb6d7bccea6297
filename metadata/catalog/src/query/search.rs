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

use crate::access::permissions::{Sight, Who};
use crate::error::bad;
use crate::state::catalog::Catalog;
use crate::state::diff::{Change, Item, ItemId};
use crate::state::entries::KnownGroup;
use crate::state::names::{subject_of, subject_of_view};

/// The weight of a word by its field. The context is the owner, project, entity and similar.
const IN_NAME: u8 = 8;
const IN_TAGS: u8 = 5;
const IN_PLACE: u8 = 2;
const IN_DESCRIPTION: u8 = 2;

/// Score factors for a prefix match and for a match with typos.
const BEGINS: f32 = 0.7;
const MISSPELT: f32 = 0.5;

/// Further words of a query are ignored.
const WORDS_MAX: usize = 16;

/// This many of the best text matches are reranked by usage and deprecation.
const RANKED_AGAIN: usize = 256;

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
type Fit = (f32, u32, u32);

/// A search index over a catalog.
#[derive(Debug, Default)]
pub struct SearchIndex {
    catalog: Catalog,
    /// Indexed by document ID. Removed documents leave `None`.
    documents: Vec<Option<Document>>,
    gone: usize,
    of_subject: BTreeMap<Arc<Subject>, Vec<u32>>,
    /// For each word, the documents that contain it and its weight in each.
    words: BTreeMap<String, Vec<(u32, u8)>>,
}

impl SearchIndex {
    /// Updates the index to match `catalog`, reindexing only what has changed.
    pub fn follow(&mut self, catalog: &Catalog) {
        if self.gone > self.documents.len() / 2 {
            *self = Self::default();
        }
        let before = std::mem::replace(&mut self.catalog, catalog.clone());
        let mut changed = BTreeSet::new();
        for change in catalog.changes_since(&before) {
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
                | Change::Remove(ItemId::Extensions(_) | ItemId::Generations(_) | ItemId::Revocation(_))
                | Change::Remove(ItemId::Grant(_) | ItemId::Key(_) | ItemId::History(_) | ItemId::Location(_)) => {
                    continue;
                }
            });
        }
        changed.into_iter().for_each(|subject| self.index(&Arc::new(subject)));
    }

    fn index(&mut self, subject: &Arc<Subject>) {
        for number in self.of_subject.remove(subject).unwrap_or_default() {
            self.documents[number as usize] = None;
            self.gone += 1;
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
            about: catalog.abouts.get(subject.as_ref()).cloned(),
        });
        let nothing = About::nothing(subject.as_ref().clone());
        let about = of.about.as_deref().unwrap_or(&nothing);
        let said = |name: &str, place: &[&str], description: &str| {
            let mut text = vec![(IN_NAME, name.to_owned()), (IN_PLACE, about.owner.clone())];
            text.extend(about.tags.iter().map(|tag| (IN_TAGS, tag.clone())));
            text.extend(about.sources.iter().chain(&about.models).map(|source| (IN_PLACE, source.clone())));
            text.extend(place.iter().map(|place| (IN_PLACE, (*place).to_owned())));
            text.push((IN_DESCRIPTION, description.to_owned()));
            text
        };
        match subject.as_ref() {
            Subject::Project(name) => {
                let Some(project) = catalog.project(name) else { return };
                self.add(of, None, &said(name, &[], &project.description));
            }
            Subject::Entity(name) => {
                let Some(entity) = catalog.entity(name) else { return };
                let keys: Vec<&str> = entity.keys.iter().map(|key| key.name.as_str()).collect();
                self.add(of, None, &said(name, &keys, &entity.description));
            }
            Subject::View(name) => {
                let Some(known) = catalog.view_named(&name.project, &name.name, name.version) else { return };
                let mut text = said(&name.name, &[&name.project], &known.view.description);
                for feature in known.on_demand.iter().flat_map(|on_demand| &on_demand.features) {
                    text.extend([(IN_TAGS, feature.name.clone()), (IN_DESCRIPTION, feature.description.clone())]);
                }
                self.add(of, None, &text);
            }
            Subject::Source(name) => {
                let Some(source) = catalog.source(name).map(|known| &known.definition) else { return };
                let place = [&source.project, &source.topic, &source.group.name].map(String::as_str);
                self.add(of, None, &said(&source.name, &place, &source.description));
            }
            Subject::Group(name) => {
                let Some(known) = &of.group else { return };
                let group = &known.group;
                let text = said(&name.name, &[&name.project, &group.entity.name], &group.description);
                self.add(of, None, &text);
                for (place, feature) in group.live_features() {
                    let mut text: Vec<_> = feature.names().map(|name| (IN_NAME, name.to_owned())).collect();
                    text.extend([(IN_DESCRIPTION, feature.description.clone()), (IN_PLACE, name.name.clone())]);
                    text.push((IN_PLACE, name.project.clone()));
                    if let Some(more) = about.features.iter().find(|more| more.name == feature.name) {
                        text.push((IN_PLACE, more.owner.clone()));
                        text.extend(more.tags.iter().map(|tag| (IN_TAGS, tag.clone())));
                    }
                    self.add(of, Some(place), &text);
                }
            }
        }
    }

    fn add(&mut self, of: &Arc<Indexed>, feature: Option<u16>, text: &[(u8, String)]) {
        let number = self.documents.len() as u32;
        let mut counts: BTreeMap<String, u8> = BTreeMap::new();
        for (count, text) in text {
            for word in words(text) {
                let known = counts.entry(word).or_default();
                *known = (*known).max(*count);
            }
        }
        counts.into_iter().for_each(|(word, count)| self.words.entry(word).or_default().push((number, count)));
        self.documents.push(Some(Document { of: of.clone(), feature }));
        self.of_subject.entry(of.subject.clone()).or_default().push(number);
    }

    /// The best matches that the caller may see.
    ///
    /// # Errors
    /// If the query is too long.
    pub fn search(&self, asked: &SearchRequest, who: &Who) -> Result<SearchAnswer, ErrorBody> {
        if asked.text.len() > SEARCH_TEXT_BYTES_MAX {
            return bad(format!(
                "the search query is {} bytes long; the limit is {SEARCH_TEXT_BYTES_MAX}",
                asked.text.len()
            ));
        }
        let mut wanted = words(&asked.text);
        wanted.dedup();
        wanted.truncate(WORDS_MAX);
        let scored = self.scores(&wanted);
        // Return the documents that match all words, or else those that match some. Documents that the caller may not
        // see must not affect that choice.
        let every = (1_u32 << wanted.len()) - 1;
        let mut fits = self.shown(scored.iter().filter(|(_, has, _)| *has == every), asked, who);
        if fits.is_empty() {
            fits = self.shown(scored.iter().filter(|(_, has, _)| *has != every), asked, who);
        }
        let total = fits.len() as u32;
        let limit = asked.limit.min(FOUND_MAX) as usize;
        let better = |a: &(f32, u32), b: &(f32, u32)| b.0.total_cmp(&a.0).then(a.1.cmp(&b.1));
        let first = limit.max(RANKED_AGAIN);
        if fits.len() > first {
            fits.select_nth_unstable_by(first, better);
            fits.truncate(first);
        }
        let mut found: Vec<(f32, u32, Found)> = Vec::with_capacity(fits.len());
        for (score, number) in fits {
            let Some(one) = self.documents[number as usize].as_ref().and_then(|document| self.found(document)) else {
                continue;
            };
            // Prefer results that are widely used, and demote deprecated ones.
            let use_of = 1.0 + (one.readers as f32).ln_1p() / 4.0;
            let stays = if one.deprecated.is_empty() { 1.0 } else { 0.4 };
            found.push((score * use_of * stays, number, one));
        }
        found.sort_by(|a, b| better(&(a.0, a.1), &(b.0, b.1)));
        Ok(SearchAnswer { found: found.into_iter().take(limit).map(|(_, _, found)| found).collect(), total })
    }

    /// Scores the documents that match any of the words. Without words, all documents match.
    fn scores(&self, wanted: &[String]) -> Vec<Fit> {
        let all = || (0..).zip(&self.documents).filter(|(_, document)| document.is_some()).map(|(number, _)| number);
        if wanted.is_empty() {
            return all().map(|number| (1.0, 0, number)).collect();
        }
        let mut scores = vec![(0_f32, 0_u32); self.documents.len()];
        for (at, word) in wanted.iter().enumerate() {
            let mut best = vec![0_f32; self.documents.len()];
            for (nearness, postings) in self.like(word) {
                let rare = (1.0 + self.documents.len() as f32 / postings.len() as f32).ln();
                for (number, count) in postings {
                    let known = &mut best[*number as usize];
                    *known = known.max(nearness * rare * f32::from(*count));
                }
            }
            for ((sum, has), score) in scores.iter_mut().zip(best).filter(|(_, score)| *score > 0.0) {
                (*sum, *has) = (*sum + score, *has | 1 << at);
            }
        }
        let scored = all().map(|number| (scores[number as usize].0, scores[number as usize].1, number));
        scored.filter(|(_, has, _)| *has != 0).collect()
    }

    /// The score factor and postings of each indexed word that matches: exact and prefix matches, or else matches with
    /// typos.
    fn like(&self, word: &str) -> Vec<(f32, &Vec<(u32, u8)>)> {
        // A word stays in the index after its documents are removed.
        let is_there = |all: &[(u32, u8)]| all.iter().any(|(number, _)| self.documents[*number as usize].is_some());
        let begin = self.words.range(word.to_owned()..).take_while(|(known, _)| known.starts_with(word));
        let begin = begin.filter(|(_, all)| is_there(all));
        let same: Vec<_> = begin.map(|(known, all)| (if known == word { 1.0 } else { BEGINS }, all)).collect();
        let letters = word.chars().count();
        let mistakes = match letters {
            0..=3 => 0,
            4..=7 => 1,
            _ => 2,
        };
        if !same.is_empty() || mistakes == 0 {
            return same;
        }
        let is_near = |known: &str| {
            known.chars().count().abs_diff(letters) <= mistakes
                && known.chars().filter(|letter| !word.contains(*letter)).count() <= mistakes
                && strsim::osa_distance(known, word) <= mistakes
        };
        self.words
            .iter()
            .filter(|(known, all)| is_near(known) && is_there(all))
            .map(|(_, all)| (MISSPELT, all))
            .collect()
    }

    /// The scores and IDs of the matches that pass the filters and are visible to the caller.
    fn shown<'a>(&self, fits: impl Iterator<Item = &'a Fit>, asked: &SearchRequest, who: &Who) -> Vec<(f32, u32)> {
        let mut filter = Filter::new(asked);
        let mut last: Option<(&Arc<Indexed>, Sight)> = None;
        let is_shown = |(_, _, number): &&Fit| {
            let Some(document) = self.documents[*number as usize].as_ref().filter(|document| filter.passes(document))
            else {
                return false;
            };
            last.take_if(|(of, _)| !Arc::ptr_eq(of, &document.of));
            match (&last.get_or_insert_with(|| (&document.of, self.sight(&document.of, who))).1, document.feature) {
                (Sight::All, _) | (Sight::Some(_), None) => true,
                (Sight::Some(places), Some(place)) => places.contains(&place),
                (Sight::Nothing, _) => false,
            }
        };
        fits.filter(is_shown).map(|(score, _, number)| (*score, *number)).collect()
    }

    fn sight(&self, of: &Indexed, who: &Who) -> Sight {
        match &of.group {
            Some(known) => self.catalog.sight(who, &known.group),
            None if self.catalog.sees(who, &of.subject) => Sight::All,
            None => Sight::Nothing,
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
                let Some(place) = document.feature else {
                    return Some(found(
                        FoundKind::Group,
                        name.to_string(),
                        &group.description,
                        entity,
                        readers().count(),
                    ));
                };
                let feature = group.features.get(usize::from(place))?;
                let reads = |view: &&FeatureView| {
                    view.features.iter().any(|read| (read.group, read.feature) == (group.id, place))
                };
                let name = format!("{name}.{}", feature.name);
                let count = readers().filter(reads).count();
                let mut one = found(FoundKind::Feature, name, &feature.description, entity, count);
                one.ty = feature.ty.to_string();
                if let Some(more) = about.and_then(|about| about.features.iter().find(|f| f.name == feature.name)) {
                    one.tags.extend(more.tags.iter().cloned());
                    if !more.owner.is_empty() {
                        one.owner.clone_from(&more.owner);
                    }
                }
                one
            }
        })
    }
}

/// The filters of a search request.
struct Filter<'a> {
    asked: &'a SearchRequest,
    /// The last owner and type that were tested, with the results. Consecutive documents usually share them.
    owner: Option<(&'a str, bool)>,
    ty: Option<(FeatureType, bool)>,
}

impl<'a> Filter<'a> {
    fn new(asked: &'a SearchRequest) -> Self {
        Self { asked, owner: None, ty: None }
    }

    fn passes(&mut self, Document { of, feature }: &'a Document) -> bool {
        let SearchRequest { kind, project, owner, tag, entity, ty, .. } = self.asked;
        let (group, about) = (of.group.as_ref().map(|known| &known.group), of.about.as_deref());
        let feature = group.zip(*feature).map(|(group, place)| &group.features[usize::from(place)]);
        let more = || about?.features.iter().find(|more| feature.is_some_and(|feature| feature.name == more.name));
        let (its_kind, its_entity) = match of.subject.as_ref() {
            Subject::Project(_) => (FoundKind::Project, None),
            Subject::Entity(name) => (FoundKind::Entity, Some(name)),
            Subject::View(_) => (FoundKind::View, None),
            Subject::Source(_) => (FoundKind::Source, None),
            Subject::Group(_) => {
                (feature.map_or(FoundKind::Group, |_| FoundKind::Feature), group.map(|group| &group.entity.name))
            }
        };
        let tags =
            || about.into_iter().flat_map(|about| &about.tags).chain(more().into_iter().flat_map(|more| &more.tags));
        let its_owner =
            || more().map(|more| &more.owner).filter(|owner| !owner.is_empty()).or(about.map(|about| &about.owner));
        kind.is_none_or(|kind| kind == its_kind)
            && project.as_deref().is_none_or(|project| of.subject.project() == Some(project))
            && entity.as_ref().is_none_or(|entity| its_entity == Some(entity))
            && tag.as_ref().is_none_or(|tag| tags().any(|known| known.eq_ignore_ascii_case(tag)))
            && owner.as_ref().is_none_or(|part| {
                let has = |owner: &str| owner.to_lowercase().contains(&part.to_lowercase());
                remembered(&mut self.owner, its_owner().map_or("", String::as_str), has)
            })
            && ty.as_ref().is_none_or(|name| {
                feature.is_some_and(|feature| {
                    remembered(&mut self.ty, feature.ty, |ty| ty.to_string().eq_ignore_ascii_case(name))
                })
            })
    }
}

fn remembered<K: Copy + PartialEq>(last: &mut Option<(K, bool)>, key: K, find_out: impl FnOnce(K) -> bool) -> bool {
    last.take_if(|(known, _)| *known != key);
    last.get_or_insert_with(|| (key, find_out(key))).1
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
    use crate::test_support::{Shop, define, group, state};

    fn shop() -> Shop {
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

    fn names(index: &SearchIndex, asked: &SearchRequest) -> Vec<String> {
        let answer = index.search(&SearchRequest { limit: 10, ..asked.clone() }, &Who::Node).unwrap();
        answer.found.into_iter().map(|found| found.name).collect()
    }

    fn text(text: &str) -> SearchRequest {
        SearchRequest { text: text.into(), ..SearchRequest::default() }
    }

    #[test]
    fn features_are_found_by_words_in_any_order_and_with_a_mistake() {
        let state = shop();
        let mut index = SearchIndex::default();
        index.follow(&state.catalog);
        for asked in ["basket size", "size basket", "Basket_Size", "baskte size", "bask siz", "size of a basket"] {
            let asked = text(asked);
            assert_eq!(names(&index, &asked)[0], "crm/baskets@1.basket_size", "{asked:?}");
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
        assert!(index.search(&text(&"x".repeat(SEARCH_TEXT_BYTES_MAX + 1)), &Who::Node).is_err());
    }

    #[test]
    fn the_index_follows_the_catalog_and_finds_what_a_new_one_finds() {
        let mut state = shop();
        let mut index = SearchIndex::default();
        index.follow(&state.catalog);
        for round in 0..20 {
            let mut changed = group(&["age", "shoe_size"]);
            changed.description = format!("Round {round}");
            define(&mut state, &[Definition::Group(changed)]).unwrap();
            index.follow(&state.catalog);
            let mut new = SearchIndex::default();
            new.follow(&state.catalog);
            for asked in ["size", "round", &round.to_string(), "", "customers"] {
                let mut both = [&index, &new].map(|index| names(index, &text(asked)));
                both.iter_mut().for_each(|names| names.sort());
                assert_eq!(both[0], both[1], "{asked:?} in round {round}");
            }
        }
        assert!(index.documents.len() < 40, "what is gone leaves no trace in the end");
    }
}

//! Annotations of catalog objects (owners, tags, lineage, access rules and quotas), and the IDs of definitions.
//! Annotations stay in the catalog and never reach a partition.

use std::collections::BTreeSet;
use std::fmt;

use crate::model::catalog::{Definition, GrantDefinition, parse_full_name};
use crate::model::permissions::{Access, PRINCIPALS_MAX};
use crate::model::quota::Quota;
use crate::topology::map::SHARED_POOL;
use crate::values::text;
use crate::wire::codec::{DecodeError, Wire, check_name};
use crate::wire::tagged::Tag;

/// Maximum size of an owner, source or model name.
pub const ABOUT_TEXT_BYTES_MAX: usize = 256;
/// Maximum size of a tag.
pub const TAG_BYTES_MAX: usize = 64;
/// Maximum number of tags of one object. The same limit applies to its sources.
pub const TAGS_MAX: usize = 32;
/// Maximum number of models listed for one view.
pub const MODELS_MAX: usize = 256;
/// In a `View` or `Group` response, the deprecation notice of that view or feature group.
pub const DEPRECATED: Tag<Deprecated> = Tag::new(194);

/// Names one version of a feature group or view: `project/name@version`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FullName {
    /// The project that owns it.
    pub project: String,
    /// Its name.
    pub name: String,
    /// Its version.
    pub version: u32,
}
crate::wire_struct!(FullName { project, name, version });

impl FullName {
    /// Parses `project/name@version`. `what` describes the input in the error message.
    pub fn parse(what: &'static str, text: &str) -> Result<Self, DecodeError> {
        let (project, name, version) = parse_full_name(what, text)?;
        Ok(Self { project, name, version })
    }
}

impl fmt::Display for FullName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}@{}", self.project, self.name, self.version)
    }
}

/// A named object in the catalog.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    /// A project.
    Project(String),
    /// An entity.
    Entity(String),
    /// A version of a feature group.
    Group(FullName),
    /// A version of a feature view.
    View(FullName),
    /// A source, as `project/name`.
    Source(String),
}
crate::wire_enum!(Subject { 1 => Project(x), 2 => Entity(x), 3 => Group(x), 4 => View(x), 5 => Source(x) });

impl Subject {
    /// The project that owns the object. Entities are shared by all projects, so they have none.
    pub fn project(&self) -> Option<&str> {
        match self {
            Self::Project(name) => Some(name),
            Self::Entity(_) => None,
            Self::Group(name) | Self::View(name) => Some(&name.project),
            Self::Source(name) => name.split('/').next(),
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Project(name) => write!(f, "project {name}"),
            Self::Entity(name) => write!(f, "entity {name}"),
            Self::Group(name) => write!(f, "group {name}"),
            Self::View(name) => write!(f, "view {name}"),
            Self::Source(name) => write!(f, "source {name}"),
        }
    }
}

/// A deprecation notice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deprecated {
    /// The day on which the object is retired, in days since 1970-01-01.
    pub on: i32,
    /// A free-text hint on what to use instead. It may be empty.
    pub instead: String,
}
crate::wire_struct!(Deprecated { on, instead });

impl Deprecated {
    /// The warning for those who use `subject`.
    pub fn warning(&self, subject: &Subject) -> String {
        format!("{subject} is {self}")
    }
}

impl fmt::Display for Deprecated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "deprecated, ends on {}", text::date(self.on))?;
        if self.instead.is_empty() { Ok(()) } else { write!(f, "; use {}", self.instead) }
    }
}

/// The annotations of one feature in a feature group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AboutFeature {
    /// The feature's canonical name.
    pub name: String,
    /// The feature's owner, or empty if the feature group's owner applies.
    pub owner: String,
    /// Search tags.
    pub tags: Vec<String>,
    /// Whether the feature holds personal data. `None` keeps the current setting, so the mark can only be removed
    /// explicitly.
    pub personal: Option<bool>,
}
crate::wire_struct!(AboutFeature { name, owner, tags: list, personal });

impl AboutFeature {
    /// Annotations that only mark a feature as personal.
    pub fn personal(name: &str) -> Self {
        Self { name: name.to_owned(), owner: String::new(), tags: Vec::new(), personal: Some(true) }
    }
}

/// The annotations of a catalog object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct About {
    /// The annotated object.
    pub subject: Subject,
    /// The owning team or person. It may be empty.
    pub owner: String,
    /// Search tags.
    pub tags: Vec<String>,
    /// The upstream systems that a feature group's rows come from.
    pub sources: Vec<String>,
    /// The models that read a view, each with its version.
    pub models: Vec<String>,
    /// A feature group's freshness target: the maximum age of its newest row, in microseconds.
    pub fresh_us: Option<i64>,
    /// The deprecation notice, if the object is being retired.
    pub deprecated: Option<Deprecated>,
    /// The features that have annotations of their own.
    pub features: Vec<AboutFeature>,
    /// A project's access rules. Without them, every principal has every permission.
    pub access: Option<Access>,
    /// A project's quota on each node. `None` means unlimited.
    pub quota: Option<Quota>,
    /// The node pool that stores a project's rows. `None` means the shared pool.
    pub pool: Option<String>,
}
crate::wire_struct!(About {
    subject,
    owner,
    tags: list,
    sources: list,
    models: list,
    fresh_us,
    deprecated,
    features: list,
    access,
    quota,
    pool,
});

impl About {
    /// Empty annotations for an object.
    pub fn empty(subject: Subject) -> Self {
        Self {
            subject,
            owner: String::new(),
            tags: Vec::new(),
            sources: Vec::new(),
            models: Vec::new(),
            fresh_us: None,
            deprecated: None,
            features: Vec::new(),
            access: None,
            quota: None,
            pool: None,
        }
    }

    /// Whether no annotation is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::empty(self.subject.clone())
    }

    /// Returns the annotations that result when `self` replaces `current`.
    ///
    /// Omitting a restriction does not remove it: access rules, the quota, the pool and personal marks are kept unless
    /// `self` sets them.
    #[must_use]
    pub fn replacing(&self, current: Option<&Self>) -> Self {
        let mut merged = self.clone();
        if let Some(current) = current {
            merged.access = merged.access.or_else(|| current.access.clone());
            merged.quota = merged.quota.or(current.quota);
            merged.pool = merged.pool.or_else(|| current.pool.clone());
            for personal in current.features.iter().filter(|feature| feature.personal == Some(true)) {
                match merged.features.iter_mut().find(|feature| feature.name == personal.name) {
                    Some(feature) => feature.personal = feature.personal.or(Some(true)),
                    None => merged.features.push(AboutFeature::personal(&personal.name)),
                }
            }
        }
        merged.quota = merged.quota.filter(|quota| !quota.is_empty());
        merged.pool = merged.pool.filter(|pool| pool != SHARED_POOL);
        merged.features.iter_mut().for_each(|feature| feature.personal = feature.personal.filter(|personal| *personal));
        merged
            .features
            .retain(|feature| feature.personal.is_some() || !(feature.owner.is_empty() && feature.tags.is_empty()));
        merged.features.sort_by(|one, other| one.name.cmp(&other.name));
        merged
    }

    /// Checks lengths and counts, and that each annotation applies to this kind of object.
    pub fn check(&self) -> Result<(), DecodeError> {
        if matches!(self.subject, Subject::Source(_)) {
            return Err(DecodeError::invalid("the metadata", format!("for {}", self.subject), "none on a source"));
        }
        check_texts("an owner", [&self.owner], 0, ABOUT_TEXT_BYTES_MAX, 1)?;
        check_texts("a tag", &self.tags, 1, TAG_BYTES_MAX, TAGS_MAX)?;
        check_texts("a source", &self.sources, 1, ABOUT_TEXT_BYTES_MAX, TAGS_MAX)?;
        check_texts("a model", &self.models, 1, ABOUT_TEXT_BYTES_MAX, MODELS_MAX)?;
        let instead = self.deprecated.iter().map(|deprecated| &deprecated.instead);
        check_texts("the replacement", instead, 0, ABOUT_TEXT_BYTES_MAX, 1)?;
        let is_group = matches!(self.subject, Subject::Group(_));
        if !is_group && (!self.sources.is_empty() || self.fresh_us.is_some() || !self.features.is_empty()) {
            let what = "sources, freshness or features";
            return Err(DecodeError::invalid(
                "the metadata",
                format!("{what} of {}", self.subject),
                "these only on a feature group",
            ));
        }
        if !self.models.is_empty() && !matches!(self.subject, Subject::View(_)) {
            return Err(DecodeError::invalid(
                "the metadata",
                format!("models of {}", self.subject),
                "models only on a view",
            ));
        }
        self.pool.iter().try_for_each(|pool| check_name("the name of a pool", pool))?;
        if (self.quota.is_some() || self.pool.is_some()) && !matches!(self.subject, Subject::Project(_)) {
            let what = format!("a quota or pool of {}", self.subject);
            return Err(DecodeError::invalid("the metadata", what, "these only on a project"));
        }
        if let Some(access) = &self.access {
            if !matches!(self.subject, Subject::Project(_)) {
                let what = format!("access to {}", self.subject);
                return Err(DecodeError::invalid("the metadata", what, "access rules only on a project"));
            }
            for principals in [&access.owners, &access.writers, &access.readers, &access.personal] {
                check_texts("a principal", principals, 1, ABOUT_TEXT_BYTES_MAX, PRINCIPALS_MAX)?;
            }
        }
        if let Some(fresh) = self.fresh_us.filter(|fresh| *fresh <= 0) {
            return Err(DecodeError::invalid("the freshness", fresh, "at least 1 us"));
        }
        let mut names = BTreeSet::new();
        for feature in &self.features {
            check_name("the name of a feature", &feature.name)?;
            if !names.insert(&feature.name) {
                return Err(DecodeError::invalid("an annotated feature", &feature.name, "a unique name"));
            }
            check_texts("an owner", [&feature.owner], 0, ABOUT_TEXT_BYTES_MAX, 1)?;
            check_texts("a tag", &feature.tags, 1, TAG_BYTES_MAX, TAGS_MAX)?;
        }
        Ok(())
    }
}

fn check_texts<'a>(
    what: &'static str,
    texts: impl IntoIterator<Item = &'a String>,
    min: usize,
    max: usize,
    count_max: usize,
) -> Result<(), DecodeError> {
    for (at, text) in texts.into_iter().enumerate() {
        if at >= count_max {
            return Err(DecodeError::invalid(what, format!("specified more than {count_max} times"), "fewer entries"));
        }
        if text.trim().len() < min || text.len() > max || text.chars().any(char::is_control) {
            let allowed = format!("a single-line string of {min} to {max} bytes");
            return Err(DecodeError::invalid(what, format!("{text:?}"), allowed));
        }
    }
    Ok(())
}

/// Identifies a definition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum DefinitionId {
    /// The definition of a named object.
    Of(Subject),
    /// A grant. It has no name, so its contents identify it.
    Grant(GrantDefinition),
    /// The annotations of an object.
    About(Subject),
    /// The history setting of a feature group.
    History(FullName),
    /// The location of a project.
    Location(String),
}
crate::wire_enum!(DefinitionId { 1 => Of(x), 2 => Grant(x), 3 => About(x), 4 => History(x), 5 => Location(x) });

impl DefinitionId {
    /// The definition in whose YAML document this one is written.
    #[must_use]
    pub fn document(self) -> Self {
        match self {
            Self::About(subject) => Self::Of(subject),
            Self::History(group) => Self::Of(Subject::Group(group)),
            Self::Location(project) => Self::Of(Subject::Project(project)),
            Self::Of(_) | Self::Grant(_) => self,
        }
    }

    /// Whether it is a history setting, which releases before cluster version 12 cannot decode.
    pub fn is_history(&self) -> bool {
        matches!(self, Self::History(_))
    }

    /// Whether it is a location, which releases before cluster version 13 cannot decode.
    pub fn is_location(&self) -> bool {
        matches!(self, Self::Location(_))
    }

    /// Whether it refers to a source, which releases before cluster version 11 cannot decode.
    pub fn is_source(&self) -> bool {
        matches!(self, Self::Of(Subject::Source(_)) | Self::About(Subject::Source(_)))
    }
}

impl fmt::Display for DefinitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Of(subject) => subject.fmt(f),
            Self::Grant(grant) => {
                let GrantDefinition { project, group, version, features, to } = grant;
                write!(f, "grant of {project}/{group}@{version} to {to}: {}", features.join(", "))
            }
            Self::About(subject) => write!(f, "metadata of {subject}"),
            Self::History(group) => write!(f, "history of group {group}"),
            Self::Location(project) => write!(f, "location of project {project}"),
        }
    }
}

impl Definition {
    /// The ID of this definition.
    pub fn id(&self) -> DefinitionId {
        let name = |project: &String, name: &String, version| FullName {
            project: project.clone(),
            name: name.clone(),
            version,
        };
        DefinitionId::Of(match self {
            Self::Project(x) => Subject::Project(x.name.clone()),
            Self::Entity(x) => Subject::Entity(x.name.clone()),
            Self::Group(x) => Subject::Group(name(&x.project, &x.name, x.version)),
            Self::View(x) => Subject::View(name(&x.project, &x.name, x.version)),
            Self::OnDemandView(x) => Subject::View(name(&x.view.project, &x.view.name, x.view.version)),
            Self::Source(x) => Subject::Source(x.full_name()),
            Self::Grant(grant) => return DefinitionId::Grant(grant.clone()),
            Self::About(about) => return DefinitionId::About(about.subject.clone()),
            Self::History(history) => return DefinitionId::History(history.group.clone()),
            Self::Location(location) => return DefinitionId::Location(location.project.clone()),
        })
    }

    /// A hash of the definition, for detecting concurrent changes. It is never 0.
    pub fn fingerprint(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&self.to_bytes()).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group() -> Subject {
        Subject::Group(FullName::parse("", "shop/row@1").unwrap())
    }

    #[test]
    fn annotations_round_trip_keep_restrictions_and_must_fit_their_subject() {
        let mut about = About::empty(group());
        assert!(about.is_empty());
        about.owner = "team checkout".into();
        about.tags = vec!["web".into()];
        about.sources = vec!["kafka:orders".into()];
        about.fresh_us = Some(60_000_000);
        about.deprecated = Some(Deprecated { on: 20_820, instead: "shop/row@2".into() });
        let tags = vec!["money".into()];
        about.features = vec![AboutFeature { name: "price".into(), owner: String::new(), tags, personal: Some(true) }];
        assert_eq!((about.check(), about.is_empty()), (Ok(()), false));
        let definition = Definition::About(about.clone());
        assert_eq!(Definition::from_bytes(&definition.to_bytes()), Ok(definition));
        assert_eq!(about.deprecated.as_ref().unwrap().to_string(), "deprecated, ends on 2027-01-02; use shop/row@2");
        let omitted = About::empty(group()).replacing(Some(&about));
        assert_eq!(omitted.features, [AboutFeature::personal("price")], "a restriction is kept");
        let mut open = about.clone();
        open.features[0].personal = Some(false);
        assert_eq!(open.replacing(Some(&about)).features[0].personal, None);
        let access = Some(Access { owners: vec!["anna".into()], ..Access::default() });
        let closed = About { access, ..About::empty(Subject::Project("shop".into())) };
        assert_eq!(About::empty(closed.subject.clone()).replacing(Some(&closed)), closed);
        for wrong in [
            About { subject: Subject::Project("shop".into()), ..about.clone() },
            About { models: vec!["ranker@1".into()], ..about.clone() },
            About { tags: vec![" ".into()], ..about.clone() },
            About { owner: "a\nb".into(), ..about.clone() },
            About { sources: vec!["s".into(); TAGS_MAX + 1], ..about.clone() },
        ] {
            assert!(wrong.check().is_err(), "{wrong:?}");
        }
    }
}

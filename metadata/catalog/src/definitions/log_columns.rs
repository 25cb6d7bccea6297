//! Derives the columns of a view's [log](stoa_protocol::logging).

use std::collections::BTreeSet;

use stoa_protocol::expression::Source;
use stoa_protocol::logging::{HIDDEN_KEY, LoggedKey, Logging, MODEL, NOW, POSITION, REQUEST_ID, STATUSES, TIME};
use stoa_protocol::on_demand::RequestInput;
use stoa_protocol::{ErrorBody, Feature, FeatureType, FeatureView, KeyColumn};

use crate::error::bad_request;
use crate::state::{Catalog, KnownView};

/// A column of a log.
pub(crate) struct LogColumn {
    pub feature: Feature,
    /// The projects whose personal features it has values of.
    pub personal: BTreeSet<String>,
}

/// A hidden link that is the key of a feature.
pub(crate) struct HiddenKey {
    pub feature: String,
    pub link: String,
    /// See [`HIDDEN_KEY`].
    pub alias: String,
}

impl LogColumn {
    fn new(name: &str, ty: FeatureType) -> Self {
        Self { feature: Feature::new(name, ty), personal: BTreeSet::new() }
    }

    fn of_key(key: &KeyColumn) -> Self {
        Self::new(&key.name, key.ty.as_feature_type())
    }

    fn of_input(input: &RequestInput) -> Self {
        Self::new(&input.name, input.ty)
    }
}

impl Catalog {
    /// The columns in order: keys, inputs, values, predictions, and those that every log has.
    pub(crate) fn log_columns(&self, known: &KnownView, logging: &Logging) -> Result<Vec<LogColumn>, ErrorBody> {
        let mut columns = Vec::from_iter(known.view.keys.iter().map(LogColumn::of_key));
        let key_count = columns.len();
        columns.extend(known.on_demand.iter().flat_map(|of| &of.inputs).map(LogColumn::of_input));
        let mut from_view = BTreeSet::from_iter(known.view.keys.iter().map(|key| key.name.clone()));
        columns.extend(self.served_columns(known).into_iter().inspect(|of| {
            from_view.insert(of.feature.name.clone());
        }));
        for entity in &known.definition.entities {
            for key in &self.require_entity(&entity.entity)?.keys {
                let given = entity.keys.iter().find(|given| given.key == key.name);
                let name = given.map_or(key.name.as_str(), |given| given.link().unwrap_or(&given.given));
                let alias = LoggedKey::new(entity.name(), &entity.entity, &key.name).to_alias();
                // A hidden link has no column.
                let column = columns.iter_mut().find(|column| column.feature.name == name);
                column.into_iter().for_each(|column| column.feature.aliases.push(alias.clone()));
            }
        }
        let mut added = key_count;
        for entity in &logging.entities {
            for key in &self.require_entity(entity)?.keys {
                let at = columns.iter().position(|column| column.feature.name == key.name).unwrap_or_else(|| {
                    columns.insert(added, LogColumn::of_key(key));
                    added += 1;
                    added - 1
                });
                let (aliases, alias) = (&mut columns[at].feature.aliases, LoggedKey::new(entity, entity, &key.name));
                let suffix = format!("/{entity}.{}", key.name);
                if from_view.contains(&key.name) && !aliases.iter().any(|alias| alias.ends_with(&suffix)) {
                    return bad_request(format!(
                        "its log cannot hold the key of {entity}, because the view has another column named {}; rename \
                         that column, or remove {entity} from the `entities` of `logging`",
                        key.name
                    ));
                }
                aliases.extend(Some(alias.to_alias()).filter(|alias| !aliases.contains(alias)));
            }
        }
        columns.extend(logging.predictions.iter().map(LogColumn::of_input));
        columns.extend([MODEL, STATUSES].map(|name| LogColumn::new(name, FeatureType::String)));
        let program = self.program(&known.view);
        if program.iter().flat_map(|of| of.outputs()).any(|output| output.sources.contains(&Source::Now)) {
            columns.push(LogColumn::new(NOW, FeatureType::Timestamp));
        }
        let mut names = BTreeSet::from([REQUEST_ID, POSITION, TIME]);
        if let Some(LogColumn { feature, .. }) = columns.iter().find(|column| !names.insert(&column.feature.name)) {
            let name = &feature.name;
            return bad_request(format!(
                "its log would have two columns named {name}; rename the feature or prediction"
            ));
        }
        Ok(columns)
    }

    /// The columns for the values that a view returns.
    pub(crate) fn served_columns(&self, known: &KnownView) -> Vec<LogColumn> {
        let view = &known.view;
        let personal = BTreeSet::from_iter(self.personal_in_view(view).names);
        let column = |name: &str, ty, sources: &[usize]| {
            let links = self.links_behind(view, sources.iter().copied()).into_iter().map(|(link, _)| link);
            let used = sources.iter().copied().chain(links).map(|at| &view.features[at]);
            let groups = used.filter(|of| personal.contains(&of.name)).filter_map(|of| self.group(of.group));
            LogColumn { personal: groups.map(|of| of.group.project.clone()).collect(), ..LogColumn::new(name, ty) }
        };
        let (hidden, program) = (known.definition.hidden(), self.program(view));
        let stored = (0..view.features.len()).filter(|at| !hidden.contains(*at));
        let stored = stored.filter_map(|at| Some(column(&view.features[at].name, self.type_in(view, at)?, &[at])));
        let computed = program.iter().flat_map(|of| of.outputs()).map(|output| {
            let stored = |source: &Source| if let Source::Stored(at) = source { Some(*at) } else { None };
            column(&output.name, output.ty, &Vec::from_iter(output.sources.iter().filter_map(stored)))
        });
        stored.chain(computed).collect()
    }

    /// Refuses a view that finds personal features through a hidden link. An erasure could not find their rows.
    pub(crate) fn check_erasable(&self, known: &KnownView) -> Result<(), ErrorBody> {
        self.hidden_keys(known).first().map_or(Ok(()), |HiddenKey { feature, link, .. }| {
            bad_request(format!(
                "an erasure could not find the personal feature {feature} in the log, because its key {link} is \
                 hidden; remove `hidden` from {link} in a new version"
            ))
        })
    }

    /// The hidden links through which a view finds personal features.
    pub(crate) fn hidden_keys(&self, known: &KnownView) -> Vec<HiddenKey> {
        let personal = BTreeSet::from_iter(self.personal_in_view(&known.view).names);
        self.hidden_keys_of(known, |feature| personal.contains(feature))
    }

    /// The hidden links through which a view finds the features whose names match `filter`.
    pub(crate) fn hidden_keys_of(&self, known: &KnownView, filter: impl Fn(&str) -> bool) -> Vec<HiddenKey> {
        let (view, hidden, mut found) = (&known.view, known.definition.hidden(), Vec::new());
        let is_hidden =
            |link: &str| view.features.iter().position(|of| of.name == link).is_some_and(|at| hidden.contains(at));
        for (feature, role) in view.features.iter().zip(view.roles_by_feature()) {
            let Some(source) = self.group(feature.group).filter(|_| filter(&feature.name)) else { continue };
            for key in role.into_iter().flat_map(|role| &role.keys) {
                if let Some(link) = key.link().filter(|link| is_hidden(link)) {
                    let alias = format!("{HIDDEN_KEY}{}.{}", source.group.entity.name, key.key);
                    found.push(HiddenKey { feature: feature.name.clone(), link: link.to_owned(), alias });
                }
            }
        }
        found
    }

    fn type_in(&self, view: &FeatureView, at: usize) -> Option<FeatureType> {
        let of = &view.features[at];
        Some(self.group(of.group)?.group.features.get(usize::from(of.feature))?.ty)
    }
}

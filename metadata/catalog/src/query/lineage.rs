//! Lineage: the data flow from sources through feature groups and views to models.

use std::collections::BTreeSet;

use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::expression::{Output, Program, Source};
use stoa_protocol::message::{GroupRequest, ViewRequest};
use stoa_protocol::on_demand::OnDemand;
use stoa_protocol::search::{LineageAnswer, LineageRequest, Link};
use stoa_protocol::view::ViewFeature;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureView};

use crate::access::permissions::Principal;
use crate::error::{no_feature, reject};
use crate::state::{Catalog, KnownSource, subject_of, subject_of_view};

impl Catalog {
    /// The upstream and downstream links of a source, feature group or view, or of a single feature.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`], with a list of similar names, or [`ErrorCode::Forbidden`].
    pub fn lineage(&self, request: &LineageRequest, principal: &Principal) -> Result<LineageAnswer, ErrorBody> {
        match &request.of {
            Subject::Group(name) => {
                let FullName { project, name, version } = name.clone();
                let group = self.open_group(principal, &GroupRequest { project, name, version })?;
                self.group_lineage(&group, request.feature.as_deref(), principal)
            }
            Subject::View(name) => {
                let FullName { project, name, version } = name.clone();
                let view = self.open_view(principal, &ViewRequest { project, name, version })?.view;
                self.view_lineage(&view, request.feature.as_deref(), principal)
            }
            Subject::Source(name) => {
                let source = self.open_source(principal, name)?;
                let group = &source.definition.group;
                let group = self.find_group(&group.project, &group.name, group.version)?;
                let [from_topic, to_group] = source_links(source);
                let below = [to_group].into_iter().chain(self.group_lineage(group, None, principal)?.below).collect();
                Ok(LineageAnswer { name: from_topic.to.clone(), above: vec![from_topic], below })
            }
            other => reject(ErrorCode::BadRequest, format!("{other} is not a feature group, view or source")),
        }
    }

    fn group_lineage(
        &self,
        group: &FeatureGroup,
        feature: Option<&str>,
        principal: &Principal,
    ) -> Result<LineageAnswer, ErrorBody> {
        let position = match feature {
            None => None,
            Some(feature) => Some(group.feature(feature).map_or_else(|| no_feature(group, feature), Ok)?),
        };
        let name = position.map_or_else(|| group_name(group), |position| feature_name(group, position));
        let mut above = self.origins_of(group, principal);
        above.extend(position.map(|_| Link { from: group_name(group), to: name.clone() }));
        // A grant does not reveal the other features.
        if principal.is_administrator() || self.role(principal, &group.project).is_some() {
            let inputs =
                group.aggregate_inputs().filter(|(at, _)| position == Some(*at)).flat_map(|(_, inputs)| inputs);
            above.extend(
                BTreeSet::from_iter(inputs)
                    .into_iter()
                    .map(|at| Link { from: feature_name(group, at), to: name.clone() }),
            );
        }
        let derived = group.aggregate_inputs().filter(|(_, inputs)| position.is_some_and(|at| inputs.contains(&at)));
        let derived = BTreeSet::from_iter(derived.map(|(at, _)| at));
        let is_selected = |read: &ViewFeature| {
            read.group == group.id
                && position.is_none_or(|position| read.feature == position || derived.contains(&read.feature))
        };
        let reads = |view: &FeatureView| view.features.iter().any(is_selected);
        let mut below = Vec::new();
        for view in self
            .readers(group.id)
            .map(|known| &known.view)
            .filter(|view| reads(view) && self.may_see_view(principal, view))
        {
            below.push(Link { from: name.clone(), to: view_name(view) });
            below.extend(self.links_to_outputs(&name, view, is_selected));
            let links = self.links_behind(view, 0..view.features.len()).into_iter();
            let roles =
                BTreeSet::from_iter(links.filter(|(at, _)| is_selected(&view.features[*at])).map(|(_, role)| role));
            below.extend(roles.into_iter().flat_map(|role| through_lookup(name.clone(), view, role)));
            below.extend(self.models_of(view));
        }
        Ok(LineageAnswer { name, above, below })
    }

    fn view_lineage(
        &self,
        view: &FeatureView,
        feature: Option<&str>,
        principal: &Principal,
    ) -> Result<LineageAnswer, ErrorBody> {
        let program = self.program(view);
        let outputs = program.iter().flat_map(Program::outputs);
        let names = view.features.iter().map(|of| of.name.as_str()).chain(outputs.clone().map(|of| of.name.as_str()));
        if let Some(missing) = feature.filter(|name| !names.clone().any(|known| known == *name)) {
            let known = crate::error::name_list(names);
            let message = format!("view {} has no feature {missing}; it has: {known}", view.full_name());
            return reject(ErrorCode::NotFound, message);
        }
        let is_selected = |name: &str| feature.is_none_or(|feature| feature == name);
        let outputs = outputs.filter(|output| is_selected(&output.name));
        let mut above: BTreeSet<_> = outputs.clone().flat_map(|output| self.links_of_output(view, output)).collect();
        let is_used = |at| outputs.clone().any(|output| output.sources.contains(&Source::Stored(at)));
        let selected = (0..view.features.len()).filter(|at| is_selected(&view.features[*at].name) || is_used(*at));
        let links = self.links_behind(view, selected.clone()).into_iter().map(|(at, role)| (at, Some(role)));
        for (at, role) in selected.map(|at| (at, None)).chain(links) {
            let read = &view.features[at];
            let Some(group) = self.group(read.group).map(|known| &known.group) else { continue };
            let from = feature_name(group, read.feature);
            above.extend(self.origins_of(group, principal));
            above.insert(Link { from: group_name(group), to: from.clone() });
            match role {
                Some(role) => above.extend(through_lookup(from, view, role)),
                None => above.extend(is_selected(&read.name).then(|| Link { from, to: view_name(view) })),
            }
        }
        if let Some(fit) =
            self.on_demand(view).and_then(OnDemand::fitted_on).filter(|_| outputs.clone().next().is_some())
        {
            above.insert(Link { from: format!("fitted on training set {}", fit.training_set), to: view_name(view) });
        }
        let above = above.into_iter().collect();
        Ok(LineageAnswer { name: view_name(view), above, below: self.models_of(view) })
    }

    /// The links from the sources of an on-demand feature to the feature, and from there to its view.
    fn links_of_output(&self, view: &FeatureView, output: &Output) -> Vec<Link> {
        let name_of = |source: &Source| match *source {
            Source::Stored(at) => {
                let stored = &view.features[at];
                Some(feature_name(&self.group(stored.group)?.group, stored.feature))
            }
            Source::Input(at) => {
                let inputs = self.on_demand(view)?.inputs.iter().map(|input| &input.name);
                let name = inputs.chain(view.keys.iter().map(|key| &key.name)).nth(at)?;
                Some(format!("input {}.{name}", view.full_name()))
            }
            Source::Now => None,
        };
        links_through(view, output, output.sources.iter().filter_map(name_of))
    }

    /// The links from `from` to a view, through the on-demand features that use one of the selected stored features.
    fn links_to_outputs(
        &self,
        from: &str,
        view: &FeatureView,
        is_selected: impl Fn(&ViewFeature) -> bool,
    ) -> Vec<Link> {
        let Some(program) = self.program(view) else { return Vec::new() };
        let is_selected = |source: &Source| matches!(source, Source::Stored(at) if is_selected(&view.features[*at]));
        let outputs = program.outputs().iter().filter(|output| output.sources.iter().any(is_selected));
        outputs.flat_map(|output| links_through(view, output, [from.to_owned()])).collect()
    }

    fn origins_of(&self, group: &FeatureGroup, principal: &Principal) -> Vec<Link> {
        let sources = self.about(&subject_of(group)).map_or(&[][..], |about| &about.sources);
        let annotated = sources.iter().map(|source| Link { from: format!("source {source}"), to: group_name(group) });
        let defined = self.sources_of(group.id).filter(|source| self.may_see_source(principal, source));
        annotated.chain(defined.flat_map(source_links)).collect()
    }

    fn models_of(&self, view: &FeatureView) -> Vec<Link> {
        let models = self.about(&subject_of_view(view)).map_or(&[][..], |about| &about.models);
        models.iter().map(|model| Link { from: view_name(view), to: format!("model {model}") }).collect()
    }
}

fn source_links(KnownSource { definition, .. }: &KnownSource) -> [Link; 2] {
    let name = format!("source {}", definition.full_name());
    [
        Link { from: format!("topic {}", definition.topic), to: name.clone() },
        Link { from: name, to: format!("group {}", definition.group) },
    ]
}

fn group_name(group: &FeatureGroup) -> String {
    format!("group {}", group.full_name())
}

fn feature_name(group: &FeatureGroup, position: u16) -> String {
    format!("feature {}.{}", group.full_name(), group.features[usize::from(position)].name)
}

fn view_name(view: &FeatureView) -> String {
    format!("view {}", view.full_name())
}

fn links_through(view: &FeatureView, output: &Output, sources: impl IntoIterator<Item = String>) -> Vec<Link> {
    let name = format!("expression {}.{}", view.full_name(), output.name);
    let incoming = sources.into_iter().map(|from| Link { from, to: name.clone() });
    incoming.chain([Link { from: name.clone(), to: view_name(view) }]).collect()
}

/// The lineage from a link to its view.
fn through_lookup(from: String, view: &FeatureView, role: &str) -> [Link; 2] {
    let name = format!("lookup {}.{role}", view.full_name());
    [Link { from, to: name.clone() }, Link { from: name, to: view_name(view) }]
}

#[cfg(test)]
mod tests {
    use stoa_protocol::about::About;
    use stoa_protocol::catalog::Definition;

    use super::*;
    use crate::test_support::{define, group, state, view};

    #[test]
    fn a_feature_is_followed_from_its_source_to_the_models() {
        let mut state = state();
        let mut read = view("age");
        read.project = "crm".into();
        let group_id = Subject::Group(FullName::parse("", "crm/profile@1").unwrap());
        let view_id = Subject::View(FullName::parse("", "crm/rank@1").unwrap());
        let fed = About { sources: vec!["kafka:people".into()], ..About::nothing(group_id.clone()) };
        let ranked = About { models: vec!["ranker@3".into()], ..About::nothing(view_id.clone()) };
        let all = [
            Definition::Group(group(&["age", "income"])),
            Definition::View(read),
            Definition::About(fed),
            Definition::About(ranked),
        ];
        define(&mut state, &all).unwrap();
        let links =
            |links: &[Link]| links.iter().map(|link| format!("{} > {}", link.from, link.to)).collect::<Vec<_>>();
        let ask = |of: &Subject, feature: Option<&str>| {
            state
                .catalog
                .lineage(&LineageRequest { of: of.clone(), feature: feature.map(Into::into) }, &Principal::Node)
        };
        let age = ask(&group_id, Some("age")).unwrap();
        let fed = "source kafka:people > group crm/profile@1";
        assert_eq!(links(&age.above), [fed, "group crm/profile@1 > feature crm/profile@1.age"]);
        let read = ["feature crm/profile@1.age > view crm/rank@1", "view crm/rank@1 > model ranker@3"];
        assert_eq!(links(&age.below), read);
        assert!(ask(&group_id, Some("income")).unwrap().below.is_empty());
        assert_eq!(ask(&group_id, None).unwrap().below.len(), 2);
        let view = ask(&view_id, None).unwrap();
        assert_eq!(links(&view.below), read[1..]);
        assert_eq!(view.above.len(), 3);
        for (of, feature) in [(&group_id, "agee"), (&view_id, "income")] {
            assert_eq!(ask(of, Some(feature)).unwrap_err().code, ErrorCode::NotFound);
        }
    }
}

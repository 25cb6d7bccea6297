//! Applies `--exclude` and `--as` to the catalog of a backup, before the restore is planned.

use stoa_protocol::about::{About, DefinitionId, FullName, Subject};
use stoa_protocol::backup::{CatalogEntry, CatalogExport};
use stoa_protocol::catalog::Definition;
use stoa_protocol::logging::LOG_ENTITY;

use super::{RestoreOptions, Selection};
use crate::Error;
use crate::manifest::{EXTENSIONS, SavedCatalog, TRAINING};

/// Removes the excluded projects and feature groups, and the sources and views that use them. Returns their IDs.
pub(super) fn exclude(saved: &mut SavedCatalog, options: &RestoreOptions) -> Result<Vec<DefinitionId>, Error> {
    let mut removed = Vec::new();
    if let Some(unknown) =
        options.exclude.iter().find(|of| !saved.entries.iter().any(|entry| of.includes(&entry.definition.id())))
    {
        return Err(Error::Refused(format!("nothing was restored: the backup has no {unknown} to exclude")));
    }
    for excluded in &options.exclude {
        let has = |name| excluded.includes(&DefinitionId::Of(Subject::Group(name)));
        let is_excluded = |entry: &mut CatalogEntry| {
            let mut read = entry.definition.view().into_iter().flat_map(|view| &view.features);
            excluded.includes(&entry.definition.id())
                || matches!(&entry.definition, Definition::Source(source) if has(source.group.clone()))
                || read.any(|of| {
                    has(FullName { project: of.project.clone(), name: of.group.clone(), version: of.version })
                })
        };
        removed.extend(saved.entries.extract_if(.., is_excluded).map(|entry| entry.definition.id()));
        if let Ok(Some(mut training)) = saved.fields.value(TRAINING) {
            training.exports.retain(|of| !excluded.includes(&DefinitionId::Of(Subject::View(of.view.clone()))));
            saved.fields.set(TRAINING, Some(&training));
        }
    }
    removed.retain(|id| options.selection.includes(id));
    Ok(removed)
}

/// Gives the selected feature group its new name, without its grants, sources and history. Returns the new selection.
pub(super) fn rename(
    saved: &mut SavedCatalog,
    target: &CatalogExport,
    options: &RestoreOptions,
) -> Result<Selection, Error> {
    let Some(new) = &options.rename else { return Ok(options.selection.clone()) };
    let old = match &options.selection {
        Selection::Group(old) if old.project == new.project => Subject::Group(old.clone()),
        _ => {
            return Err(Error::Refused(
                "--as needs --group, and a name in the same project, whose access rules protect the rows".into(),
            ));
        }
    };
    let is_old = |entry: &&CatalogEntry| entry.definition.id() == DefinitionId::Of(old.clone());
    // The plan lists what the backup has instead.
    let Some(mut entry) = saved.entries.iter().find(is_old).cloned() else { return Ok(options.selection.clone()) };
    let Definition::Group(group) = &mut entry.definition else { unreachable!("its subject is a feature group") };
    if group.entity == LOG_ENTITY {
        return Err(Error::Refused(format!("{old} is a log, whose rows are only in history; use `stoa history read`")));
    }
    (group.name, group.version) = (new.name.clone(), new.version);

    // A feature that was marked as personal after the backup is personal in the copy too.
    let live = target.entries.iter().find(is_old).and_then(|live| live.about.as_ref());
    let (subject, about) = (Subject::Group(new.clone()), entry.about.take().unwrap_or(About::nothing(old.clone())));
    let mut about = About { subject: subject.clone(), ..about.over(live) };
    about.features.retain(|marked| group.features.iter().any(|feature| feature.name == marked.name));
    (entry.about, entry.grants) = (Some(about), Vec::new());

    let mut extensions = saved.extensions();
    let own = extensions.remove(&old).unwrap_or_default();
    extensions.insert(subject, own);
    extensions.retain(|_, of| !of.is_empty());
    saved.fields.set(EXTENSIONS, Some(&extensions));
    saved.entries.retain(|of| matches!(of.definition, Definition::Project(_) | Definition::Entity(_)));
    saved.entries.push(entry);
    Ok(Selection::Group(new.clone()))
}

impl std::fmt::Display for Selection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::All => f.write_str("definition"),
            Self::Project(name) => write!(f, "project {name}"),
            Self::Group(name) => write!(f, "feature group {name}"),
        }
    }
}

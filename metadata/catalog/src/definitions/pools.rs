//! Node pools, which determine where a project's rows are stored. All feature groups of a project are in one pool, and
//! rows never move between pools.

use std::collections::BTreeMap;

use stoa_protocol::about::{About, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::map::SHARED_POOL;
use stoa_protocol::{ErrorBody, ErrorCode};

use crate::context::ApplyContext;
use crate::error::{name_list, reject};
use crate::state::Catalog;

/// The pools that `definitions` assign, by project.
pub fn assigned_pools(definitions: &[Definition]) -> BTreeMap<&str, &str> {
    let pools = definitions.iter().filter_map(|definition| match definition {
        Definition::About(About { subject: Subject::Project(project), pool: Some(pool), .. }) => {
            Some((project.as_str(), pool.as_str()))
        }
        _ => None,
    });
    pools.collect()
}

impl Catalog {
    /// The pool of a project.
    pub fn pool_of(&self, project: &str) -> &str {
        let about = self.about(&Subject::Project(project.to_owned()));
        about.and_then(|about| about.pool.as_deref()).unwrap_or(SHARED_POOL)
    }

    /// Fails if the project has a feature group outside its pool.
    pub(crate) fn check_in_pool(&self, project: &str, context: &ApplyContext<'_>) -> Result<(), ErrorBody> {
        let pool = self.pool_of(project);
        let set = context.sets.get(pool).copied();
        let groups = self.groups().map(|known| &known.group).filter(|group| group.project == project);
        let outside: Vec<String> =
            groups.filter(|group| Some(group.set) != set).map(|group| group.full_name()).collect();
        if outside.is_empty() {
            return Ok(());
        }
        let outside = name_list(outside.iter().map(String::as_str));
        let message = format!(
            "cannot move project {project} to pool {pool}: it contains {outside}, and rows cannot move \
             between pools; define a new project in that pool and load the data into it"
        );
        reject(ErrorCode::Conflict, message)
    }
}

//! The definition that assigns a project to clusters of a federation.

use crate::wire::codec::{DecodeError, check_name};

/// Maximum size of a cluster's name, which must fit in the names of its change stream consumers.
const CLUSTER_NAME_BYTES_MAX: usize = 48;

/// Checks the name of a cluster in a federation.
pub fn check_cluster_name(name: &str) -> Result<(), DecodeError> {
    const WHAT: &str = "the name of a cluster";
    check_name(WHAT, name)?;
    match name.len() <= CLUSTER_NAME_BYTES_MAX {
        true => Ok(()),
        false => Err(DecodeError::invalid(WHAT, name, format!("at most {CLUSTER_NAME_BYTES_MAX} characters"))),
    }
}

/// The clusters that hold a project's rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocationDefinition {
    /// The project.
    pub project: String,
    /// The primary: the only cluster that accepts writes.
    pub cluster: String,
    /// Clusters with a read-only copy of the whole project, in ascending order.
    pub mirrors: Vec<String>,
}
crate::wire_struct!(LocationDefinition { project, cluster, mirrors: list });

impl LocationDefinition {
    /// A project without mirrors.
    pub fn new(project: &str, cluster: &str) -> Self {
        Self { project: project.to_owned(), cluster: cluster.to_owned(), mirrors: Vec::new() }
    }

    /// The primary, then the mirrors.
    pub fn clusters(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.cluster).chain(&self.mirrors).map(String::as_str)
    }

    /// Checks that the names are valid and distinct.
    pub fn check(&self) -> Result<(), DecodeError> {
        self.clusters().try_for_each(check_cluster_name)?;
        if self.mirrors.contains(&self.cluster) || !self.mirrors.is_sorted_by(|a, b| a < b) {
            let allowed = format!("distinct clusters other than {}", self.cluster);
            return Err(DecodeError::invalid("the list of mirrors", self.mirrors.join(", "), allowed));
        }
        Ok(())
    }
}

//! Undoes the drop of a name in each cluster that has kept it. In a federation, the project's cluster keeps the rows, and
//! the home the definition.

use stoa_env::Transport;
use stoa_protocol::about::Subject;
use stoa_protocol::consequence::{Accepted, Consequence};
use stoa_protocol::kept_drop::KeptDrop;

use crate::admin::backup::RETRY_LIMIT;
use crate::admin::definitions::CONFIRM_LIMIT;
use crate::cluster::client::Client;
use crate::error::AdminError;

/// The undo of a drop, from [`Client::plan_undo`].
pub struct UndoPlan<T: Transport> {
    /// The drop.
    pub kept: KeptDrop,
    /// The loss of the rows of a feature group that has taken the name.
    pub consequences: Vec<Consequence>,
    steps: Vec<(Client<T>, KeptDrop)>,
}

impl<T: Transport> UndoPlan<T> {
    /// Undoes the drop. After a failure, a new plan has the steps that are left.
    ///
    /// # Errors
    /// As for [`Client::undo_drop`].
    pub async fn run(&self, accepted: Accepted) -> Result<(), AdminError> {
        accepted.check(&self.consequences)?;
        for (client, kept) in &self.steps {
            Box::pin(client.accepting(accepted).undo_drop(kept)).await?;
        }
        Ok(())
    }
}

impl<T: Transport> Client<T> {
    /// Plans to undo the last drop of a feature group or view, or the first one after a time in microseconds since 1970.
    /// `None` if no such drop is kept.
    ///
    /// # Errors
    /// [`AdminError`]: in a federation, also if the home or the project's cluster is unavailable.
    pub async fn plan_undo(&self, subject: &Subject, after_us: Option<i64>) -> Result<Option<UndoPlan<T>>, AdminError> {
        let (own, home) = (self.for_project(subject.project().unwrap_or_default()).await?, self.home().await?);
        let at_home = match home.map().cluster == own.map().cluster {
            true => None,
            false => home.find_drop(subject, after_us).await?.filter(|kept| kept.undo.replaces.is_none()),
        };
        let mut is_half_done = false;
        if let (Subject::Group(name), Some(_)) = (subject, &at_home)
            && own.generations(&name.to_string()).await.is_ok()
        {
            // The member has the feature group and its home does not. Unless the member is only behind, an earlier
            // attempt has failed between the two steps.
            _ = home.unconfirmed_clusters(CONFIRM_LIMIT).await;
            is_half_done = own.generations(&name.to_string()).await.is_ok();
        }
        let found = if is_half_done { at_home.clone() } else { own.find_drop(subject, after_us).await? };
        let Some(kept) = found else { return Ok(None) };
        let consequences = own.assess_undo(&kept).await;
        let mut steps = Vec::from_iter(at_home.map(|kept| (home, kept)));
        if !is_half_done {
            // A member keeps a feature group that its home lacks, but removes such a view.
            steps.insert(if matches!(subject, Subject::Group(_)) { 0 } else { steps.len() }, (own, kept.clone()));
        }
        Ok(Some(UndoPlan { kept, consequences, steps }))
    }

    /// A client of the cluster that changes definitions: the federation's home, or else this one.
    ///
    /// # Errors
    /// As for [`Client::for_cluster`].
    pub async fn home(&self) -> Result<Self, AdminError> {
        let federation = self.federation().await?;
        match federation.clusters.iter().find(|of| of.name == federation.home && !federation.is_home()) {
            Some(home) => self.for_cluster(home).await,
            None => Ok(self.clone()),
        }
    }

    async fn find_drop(&self, subject: &Subject, after_us: Option<i64>) -> Result<Option<KeptDrop>, AdminError> {
        let all = self.kept_drops(subject.project(), RETRY_LIMIT).await?;
        let mut found = all.into_iter().filter(|kept| kept.subject == *subject);
        Ok(match after_us {
            None => found.next(),
            Some(us) => found.rfind(|kept| kept.dropped_us > us),
        })
    }
}

//! An open feature group, and writing one batch to its partition's leader.

use std::sync::Arc;
use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::about::{DEPRECATED, Deprecated, FullName, Subject};
use stoa_protocol::checks::{Checker, GROUP_CHECKS};
use stoa_protocol::message::{GroupRequest, Kind, SessionSequence, WriteAnswer, WriteRequest};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ErrorClass, ErrorCode, FeatureGroup, KeyValue, PartitionId, RowBatch, RowBatchBuilder};

use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::cluster::leader_call::Resend;
use crate::error::{RowsError, WriteError};

/// What to do when the response to a write is lost, so that it may have been applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnLostAnswer {
    /// Resend it if it belongs to a writer session, which applies it only once. Otherwise report
    /// [`WriteError::OutcomeUnknown`].
    #[default]
    Report,
    /// Always resend it. That is safe if no other writer's rows can come in between, because the second copy has the
    /// same event times and changes nothing. Aggregates would count it twice, so a [`GroupWriter`](crate::GroupWriter)
    /// never resends events without a session, an origin or an ID. It always resends events with IDs.
    Resend,
}

/// The settings of a write.
#[derive(Debug, Clone, Copy)]
pub struct WriteOptions {
    /// The time allowed for the write: 5 s by default, up to 60 s.
    pub deadline: Duration,
    /// The batch's writer session and sequence number, if it has them.
    pub step: Option<SessionSequence>,
    /// What to do when the response is lost.
    pub on_lost_answer: OnLostAnswer,
}

impl Default for WriteOptions {
    fn default() -> Self {
        Self { deadline: Duration::from_secs(5), step: None, on_lost_answer: OnLostAnswer::Report }
    }
}

/// A feature group, opened for writing. Cheap to clone.
pub struct Group<T: Transport> {
    pub(crate) client: Client<T>,
    definition: Arc<FeatureGroup>,
    pub(crate) checker: Arc<Checker>,
    /// Whether its writers look the name up again when the ID is gone.
    pub(crate) follows_name: bool,
    deprecation: Option<Arc<Deprecated>>,
}

impl<T: Transport> Clone for Group<T> {
    fn clone(&self) -> Self {
        Self {
            client: self.client.clone(),
            definition: self.definition.clone(),
            checker: self.checker.clone(),
            follows_name: self.follows_name,
            deprecation: self.deprecation.clone(),
        }
    }
}

impl<T: Transport> Group<T> {
    pub(crate) fn new(client: Client<T>, definition: FeatureGroup) -> Self {
        Self {
            client: client.pinned_to_catalog(),
            definition: Arc::new(definition),
            checker: Arc::default(),
            follows_name: false,
            deprecation: None,
        }
    }

    pub(crate) fn following_name(self) -> Self {
        Self { follows_name: true, ..self }
    }

    /// The client that it was opened with.
    pub fn client(&self) -> &Client<T> {
        &self.client
    }

    /// The group's definition.
    pub fn definition(&self) -> &FeatureGroup {
        &self.definition
    }

    /// The deprecation notice of a feature group from [`Client::group`], as of when it was opened.
    pub fn deprecation(&self) -> Option<&Deprecated> {
        self.deprecation.as_deref()
    }

    /// Opens the feature group that has this name now. Writes that cannot follow the name fail with
    /// [`ErrorCode::NotFound`]; reopen it then, and create new writers.
    ///
    /// # Errors
    /// As for [`Client::group`].
    pub async fn reopen(&self) -> Result<Self, WriteError> {
        self.client.group(&self.definition().full_name()).await
    }

    /// The event time for a delete that should supersede everything written so far: cluster time, or the local time if
    /// that is later and writers supply the event times.
    pub async fn delete_time_us(&self) -> i64 {
        let cluster_us = self.client().cluster_time_us().await;
        match self.definition().event_time {
            Some(_) => cluster_us.max(self.client().inner.shared.clock.wall().0),
            None => cluster_us,
        }
    }

    /// Builds row batches that delete these keys.
    ///
    /// # Errors
    /// If a key does not fit the entity.
    pub fn delete_batches(&self, keys: &[Vec<KeyValue>], event_time: i64) -> Result<Vec<RowBatch>, RowsError> {
        let new = || RowBatchBuilder::new(self.definition(), &[]);
        let (mut builder, mut batches) = (new(), Vec::new());
        for key in keys {
            let key = self.key(key)?;
            if builder.is_full(key.len()) {
                batches.extend(std::mem::replace(&mut builder, new()).finish());
            }
            builder.delete(&key, event_time, 0);
        }
        Ok(batches.into_iter().chain(builder.finish()).collect())
    }
}

impl<T: Transport> Client<T> {
    /// Opens a feature group for writing by its full name, such as `shop/product_activity@1`. In a federation, call
    /// this on [`Client::for_project`]. If it is deprecated, the client logs one warning.
    ///
    /// # Errors
    /// [`WriteError`] if the name is invalid, the feature group does not exist, or no node responds within
    /// [`OPEN_DEADLINE`].
    pub async fn group(&self, name: &str) -> Result<Group<T>, WriteError> {
        let full_name = FullName::parse("the name of a feature group", name)?;
        let FullName { project, name: short, version } = full_name.clone();
        let request = GroupRequest { project, name: short, version };
        let Tagged::<FeatureGroup> { message: definition, fields } =
            self.fetch(Kind::Group, &request).await.map_err(|error| match error.class() {
                ErrorClass::Reject => WriteError::Group { group: name.to_owned(), error: error.to_body() },
                _ => WriteError::NotTaken { waited: OPEN_DEADLINE, attempts: 0, last: error.into() },
            })?;
        self.wait_for_sets(std::slice::from_ref(&definition)).await;
        let checks = fields.value(GROUP_CHECKS)?.unwrap_or_default();
        let deprecation = fields.value(DEPRECATED)?.map(Arc::new);
        if let Some(notice) = &deprecation {
            self.inner.shared.deprecations.warn_once(Subject::Group(full_name), notice);
        }
        Ok(Group { deprecation, ..Group::new(self.clone(), definition).with_checks(&checks).following_name() })
    }

    /// Opens a feature group from its definition, without a request to the cluster. Its writers do not follow its name.
    pub fn group_of(&self, definition: FeatureGroup) -> Group<T> {
        Group::new(self.clone(), definition)
    }

    /// Writes a batch whose keys all belong to `partition`. It returns once the batch is durable on a quorum and
    /// applied on the leader.
    ///
    /// # Errors
    /// [`WriteError`]. [`WriteError::may_have_happened`] says whether the batch may have been applied. If the partition
    /// [is retired](Self::is_retired), [`GroupWriter::write_batch`](crate::GroupWriter::write_batch) finds the
    /// partitions that now own its keys.
    pub async fn write(
        &self,
        partition: PartitionId,
        batch: &RowBatch,
        options: &WriteOptions,
    ) -> Result<WriteAnswer, WriteError> {
        let resend = match options.on_lost_answer {
            _ if options.step.is_some() => Resend::InSession,
            OnLostAnswer::Resend => Resend::Always,
            OnLostAnswer::Report => Resend::Never,
        };
        self.write_as(partition, batch, options, resend).await
    }

    pub(crate) async fn write_as(
        &self,
        partition: PartitionId,
        batch: &RowBatch,
        options: &WriteOptions,
        resend: Resend,
    ) -> Result<WriteAnswer, WriteError> {
        let request = WriteRequest { partition, step: options.step, batch: batch.bytes().to_vec() };
        let timelines = &self.inner.shared.timelines;
        let stamp = timelines.stamp();
        let answer: WriteAnswer = self.ask_leader(partition, Kind::Write, &request, options.deadline, resend).await?;
        Ok(WriteAnswer { incarnation: timelines.since(stamp).label(answer.incarnation), ..answer })
    }
}

/// Whether a sealed partition has rejected the request, so that it was not applied.
pub(crate) fn is_sealed(error: &WriteError) -> bool {
    !error.may_have_happened() && error.code() == Some(ErrorCode::Sealed)
}

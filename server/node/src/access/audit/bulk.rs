//! Audits bulk operations, which consist of many requests, with one record per minute.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use stoa_catalog::Principal;
use stoa_env::BootTime;
use stoa_protocol::ErrorBody;

use crate::access::Access;
use crate::context::lock;

/// A backup sends thousands of requests. One audit record covers those of a caller and project for this long.
const RECORD_COVERS: Duration = Duration::from_secs(60);

/// When each caller, operation and project was last recorded.
#[derive(Default)]
pub(crate) struct BulkAudit(Mutex<BTreeMap<[String; 3], BootTime>>);

impl Access {
    /// Audits the operation `what` on a project before it happens, whatever the project's `audit_reads` says.
    pub(crate) async fn audit_bulk(&self, who: &Principal, what: &str, project: &str) -> Result<(), ErrorBody> {
        let (key, now) = ([who.to_string(), what.to_owned(), project.to_owned()], self.ctx.now());
        if lock(&self.bulk_audit.0).get(&key).is_some_and(|at| now.since(*at) < RECORD_COVERS) {
            return Ok(());
        }
        self.audit(who, what, serde_json::json!({"project": project})).await?;
        let mut recorded = lock(&self.bulk_audit.0);
        recorded.retain(|_, at| now.since(*at) < RECORD_COVERS);
        recorded.insert(key, now);
        Ok(())
    }
}

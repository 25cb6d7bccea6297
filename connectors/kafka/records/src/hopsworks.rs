//! The headers of the messages that Hopsworks clients produce.

use crate::Record;

/// Why a message is not meant for this source, if it is not.
pub fn skip_reason(record: &Record<'_>, group_id: Option<u64>) -> Result<Option<&'static str>, String> {
    if let Some(wanted) = group_id {
        let given = record.header("featureGroupId").and_then(|id| str::from_utf8(id).ok()?.parse::<u64>().ok());
        if given.ok_or("the record has no valid featureGroupId header, which `hopsworks_group_id` requires")? != wanted
        {
            return Ok(Some("for another Hopsworks feature group"));
        }
    }
    // Older clients write 0.
    Ok(matches!(record.header("storage"), Some(b"offline" | b"0")).then_some("for the offline store only"))
}

/// Whether a message deletes its row.
pub fn is_delete(record: &Record<'_>) -> bool {
    record.header("operation") == Some(b"delete")
}

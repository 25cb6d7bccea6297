//! Applies a truncate, as a delete of every key at the position of its record.

use stoa_protocol::stored_rows::RowHeader;
use stoa_records::{Action, ChangeEvent, Record, Row};

use super::Capture;
use crate::sink::Sink;

impl Capture<'_> {
    /// Later changes of a key supersede its delete.
    pub fn truncate(
        &mut self,
        sink: &mut Sink,
        record: &Record<'_>,
        offset: i64,
        commit_us: i64,
    ) -> anyhow::Result<()> {
        self.drain(sink)?;
        sink.flush()?;
        let (client, runtime) = (self.cluster.client(), &self.cluster.runtime);
        let mut scan = runtime.block_on(client.scan_stored(&self.source.group.definition().full_name()))?;
        let change = Some(ChangeEvent { commit_us, ..ChangeEvent::default() });
        while let Some(page) = runtime.block_on(scan.next())? {
            for stored in page.rows.iter() {
                let row = Row {
                    key: RowHeader::parse(stored)?.key.to_vec(),
                    event_time: commit_us,
                    change,
                    ..Row::default()
                };
                self.add(sink, Action::Delete, &row, record, offset)?;
            }
            self.drain(sink)?;
        }
        Ok(())
    }
}

//! Backs up the rows of one feature group: scans all of them, and writes those that the repository lacks.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use stoa_client::{ChangePosition, Client};
use stoa_env::{BootTime, Clock, Entropy, OsEntropy, RealClock, Transport};
use stoa_protocol::FeatureGroup;
use stoa_protocol::codec::put_bytes;
use stoa_protocol::scan::HashRange;
use stoa_protocol::stored_rows::{RowHeader, RowLayout, StoredRows};
use tokio::sync::Semaphore;

use super::known_rows::KnownRows;
use super::plan;
use crate::manifest::{DataFile, GroupData, Masks, UsedFile, group_hash};
use crate::{Error, Repository, compute, concurrency};

/// The uncompressed size at which a data file is closed.
const FILE_BYTES: usize = 4 << 20;

/// The earlier rows that all jobs together compare against, however many jobs there are.
const KNOWN_ROWS_MAX: usize = crate::JOBS_MIN * plan::JOB_ROWS_MAX as usize;

/// What the feature groups of one backup share.
pub(super) struct Copier<'a, T: Transport> {
    client: &'a Client<T>,
    repository: &'a Repository,
    number: u64,
    jobs: Semaphore,
    known_rows: Semaphore,
    /// The rate limit in bytes per second, and when the bytes so far are paid for.
    rate_limit: Option<(u64, Mutex<BootTime>)>,
}

/// The result of one job.
#[derive(Default)]
struct Copied {
    rows: u64,
    tombstones: u64,
    written: Vec<UsedFile>,
    /// The live rows of earlier files, by their index.
    masks: Vec<(usize, Vec<u8>)>,
}

/// Rows that are waiting for a data file.
struct Pending {
    layout: RowLayout,
    hashes: HashRange,
    bytes: Vec<u8>,
}

impl<'a, T: Transport> Copier<'a, T> {
    pub fn new(client: &'a Client<T>, repository: &'a Repository, number: u64, bytes_per_s: Option<u64>) -> Self {
        let rate_limit = bytes_per_s.map(|rate| (rate, Mutex::new(RealClock.boot())));
        Self {
            client,
            repository,
            number,
            jobs: Semaphore::new(concurrency()),
            known_rows: Semaphore::new(KNOWN_ROWS_MAX),
            rate_limit,
        }
    }

    /// Also returns the size of the masks.
    pub async fn copy(
        &self,
        group: &FeatureGroup,
        position: &ChangePosition,
        earlier: &[UsedFile],
    ) -> Result<(GroupData, u64), Error> {
        let position = ChangePosition { group: group.id, ..position.clone() };
        let starts: Vec<u64> = position.ranges.iter().map(|range| range.first_hash).collect();
        let files: Vec<DataFile> = earlier.iter().map(|used| used.file).collect();
        let mut data = GroupData {
            name: group.full_name(),
            position: position.clone(),
            rows: 0,
            tombstones: 0,
            files: Vec::new(),
        };
        let mut live = vec![Vec::<u8>::new(); files.len()];
        let jobs = stream::iter(plan::jobs(&starts, &files)).map(|ranges| self.job(group, &position, ranges, &files));
        let mut jobs = jobs.buffer_unordered(concurrency());
        while let Some(copied) = jobs.try_next().await? {
            data.rows += copied.rows;
            data.tombstones += copied.tombstones;
            data.files.extend(copied.written);
            for (file, mask) in copied.masks {
                live[file].resize(mask.len(), 0);
                live[file].iter_mut().zip(mask).for_each(|(all, bits)| *all |= bits);
            }
        }

        let mut masks = Masks::default();
        for (used, mask) in earlier.iter().zip(live) {
            let used = UsedFile { live: mask.iter().map(|bits| bits.count_ones()).sum(), ..*used };
            if used.live > 0 {
                data.files.push(used);
                masks.bitmaps.extend(used.is_partial().then_some(mask));
            }
        }
        let held: u64 = data.files.iter().map(|used| u64::from(used.live)).sum();
        if held != data.rows + data.tombstones {
            return Err(Error::Refused(format!(
                "the scan of {} returned a row twice; run the backup again",
                data.name
            )));
        }
        let Some(name) = data.masks_name(self.number) else { return Ok((data, 0)) };
        Ok((data, self.repository.write(&name, masks).await?))
    }

    async fn job(
        &self,
        group: &FeatureGroup,
        position: &ChangePosition,
        ranges: Vec<HashRange>,
        files: &[DataFile],
    ) -> Result<Copied, Error> {
        let _permit = self.jobs.acquire().await.expect("the semaphore is never closed");
        let failed = |source| Error::Scan { group: group.full_name(), source };
        let all = HashRange { first: ranges[0].first, last: ranges[ranges.len() - 1].last };
        let earlier = files.iter().filter(|file| file.hashes.overlaps(all)).map(|file| u64::from(file.rows));
        let earlier = earlier.sum::<u64>().min(plan::JOB_ROWS_MAX) as u32;
        let _memory = self.known_rows.acquire_many(earlier).await.expect("the semaphore is never closed");
        let mut known = self.known_rows(group, all, files).await?;
        let (mut copied, mut pending) = (Copied::default(), None::<Pending>);
        for range in ranges {
            let mut scan = self.client.scan_for_backup(group, position, range);
            while let Some(page) = scan.next().await.map_err(failed)? {
                let rows = page.rows;
                if let Some(full) =
                    pending.take_if(|file| file.bytes.len() >= FILE_BYTES || file.layout != *rows.layout())
                {
                    copied.written.extend(self.write(group, full).await?);
                }
                let new = || Pending { layout: rows.layout().clone(), hashes: range, bytes: Vec::new() };
                let file = pending.get_or_insert_with(new);
                file.hashes.last = range.last;
                known.visit_new(&rows, |row| put_bytes(row, &mut file.bytes));
                for row in rows.iter() {
                    let is_deleted = RowHeader::parse(row).map_err(|error| failed(error.into()))?.deleted_us.is_some();
                    *if is_deleted { &mut copied.tombstones } else { &mut copied.rows } += 1;
                }
                self.repository.progress.advance(rows.count() as u64);
                self.throttle(rows.bytes().len()).await;
            }
        }
        if let Some(last) = pending {
            copied.written.extend(self.write(group, last).await?);
        }
        copied.masks = known.masks().map(|(file, mask)| (file, mask.to_vec())).collect();
        Ok(copied)
    }

    /// Reading the earlier files also verifies them, so a backup never depends on a file that was already damaged.
    async fn known_rows(
        &self,
        group: &FeatureGroup,
        hashes: HashRange,
        files: &[DataFile],
    ) -> Result<KnownRows, Error> {
        let files = files.iter().enumerate().filter(|(_, file)| file.hashes.overlaps(hashes));
        let mut known = KnownRows::with_capacity(files.clone().map(|(_, file)| file.rows as usize).sum());
        for (index, file) in files {
            match self.repository.read_rows(file).await {
                Ok(rows) => known.add(index, &rows, &group.entity, hashes),
                Err(error @ (Error::Damaged { .. } | Error::Unreadable { .. })) => {
                    self.repository.progress.warn(&format!("{error}; this backup does not use it"));
                }
                Err(error) => return Err(error),
            }
        }
        let sort = move || {
            known.sort();
            known
        };
        Ok(compute(sort).await)
    }

    async fn write(&self, group: &FeatureGroup, pending: Pending) -> Result<Option<UsedFile>, Error> {
        let rows = StoredRows::new(pending.layout, pending.bytes.into()).expect("each row was given its length");
        if rows.count() == 0 {
            return Ok(None);
        }
        let file = DataFile {
            backup: self.number,
            group: group_hash(&group.full_name()),
            hashes: pending.hashes,
            rows: rows.count() as u32,
            random: OsEntropy.next_u64(),
        };
        let bytes = self.repository.write(&file.name(), rows).await?;
        Ok(Some(UsedFile { file, bytes, live: file.rows }))
    }

    async fn throttle(&self, bytes: usize) {
        let Some((rate, paid)) = &self.rate_limit else { return };
        let wait = {
            let (mut paid, now) = (paid.lock().expect("nothing panics under this lock"), RealClock.boot());
            *paid = now.max(*paid).plus(Duration::from_secs_f64(bytes as f64 / *rate as f64));
            paid.since(now)
        };
        stoa_env::sleep(wait).await;
    }
}

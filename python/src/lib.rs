//! `stoa._native`: the bindings through which the Python package `stoa` calls the Rust client.
//!
//! This crate must not depend on pandas or Delta Lake, which belong to the Python package. The threads it starts
//! never touch the interpreter. Start reading at [`engine`].

mod answer;
mod arrow;
mod backfill;
mod catalog;
mod checks;
mod completions;
mod connection;
mod definition;
mod engine;
mod erasure;
mod error;
mod feast;
mod fit_source;
mod fork_safe;
mod frame;
mod generations;
mod group;
mod history;
mod infer;
mod keys;
mod labels;
mod load;
mod load_job;
mod load_records;
mod logger;
mod lost_erasures;
mod on_demand;
mod own_writes;
mod plain_rows;
mod profile;
mod rebuild;
mod records;
mod refill;
mod row_writer;
mod storage;
mod streams;
mod sweep;
mod unserved;
mod values;
mod view;

use stoa_features as _;

#[pyo3::pymodule]
mod _native {
    use pyo3::prelude::*;

    #[pymodule_init]
    fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
        crate::fork_safe::initialize(module)
    }

    #[pymodule_export]
    use crate::{answer::Answer, completions::CompletionQueue, connection::Connection, group::Group, view::View};

    #[pymodule_export]
    use crate::streams::{Changes, Scan};

    #[pymodule_export]
    use crate::{definition::decode_value, generations::carry_position, history::HistoryReader};

    #[pymodule_export]
    use crate::backfill::{BackfillRows, convert_frame};

    #[pymodule_export]
    use crate::checks::{check_refusal, describe_checks, sum_checks};

    #[pymodule_export]
    use crate::load_job::{LoadJob, LoadPart, load_target};
    #[pymodule_export]
    use crate::{logger::Logger, rebuild::Rebuild, row_writer::RowWriter};

    #[pymodule_export]
    use crate::load_records::{RunningLoad, list_loads, revise_loads};

    #[pymodule_export]
    use crate::unserved::{delete_batches, finish_refill, unserved, unserved_in_view};

    #[pymodule_export]
    use crate::erasure::{erasure_statuses, purge_erasures};
    #[pymodule_export]
    use crate::lost_erasures::RecordedErasures;
    #[pymodule_export]
    use crate::sweep::{PendingKeys, Sweep, held_keys};

    #[pymodule_export]
    use crate::profile::{category_hashes, online_rows};

    #[pymodule_export]
    use crate::infer::infer_frame;
    #[pymodule_export]
    use crate::labels::{parse_label_columns, read_csv_labels};

    #[pymodule_export]
    use crate::refill::{EventWriter, StoredEvents};

    #[pymodule_export]
    use crate::{frame::pack_numbers, keys::convert_keys, on_demand::evaluate, on_demand::input_column};

    #[pymodule_export]
    use crate::{catalog::Catalog, erasure::Erasure, frame::normalized_name, rebuild::check_room};

    #[pymodule_export]
    use crate::storage::{list_after, s3_options};

    #[pymodule_export]
    const SMALL_FRAME_ROWS_MAX: usize = stoa_load::FRAME_ROWS_DIRECT_MAX;

    #[pymodule_export]
    const VERSION: &str = env!("CARGO_PKG_VERSION");
}

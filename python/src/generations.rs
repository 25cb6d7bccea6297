//! The generations of a feature group, as dictionaries for the archiver.

use std::collections::BTreeMap;

use pyo3::prelude::*;
use stoa_protocol::change_position::ChangePosition;
use stoa_protocol::{FeatureGroupId, Wire, generation};

use crate::connection::decode;

/// The default is for clusters before version 15.
#[derive(Default, IntoPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
pub struct Generations {
    current: Option<u64>,
    staged: Option<Staged>,
    previous: Option<u64>,
    is_unfinished: bool,
    starts: BTreeMap<u64, Option<Vec<u8>>>,
    switches: Vec<Switch>,
}

#[derive(IntoPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
struct Staged {
    id: u64,
    cause: &'static str,
    as_of_us: i64,
    started_us: i64,
}

#[derive(IntoPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
struct Switch {
    from: u64,
    to: u64,
    at_us: i64,
    cause: &'static str,
    as_of_us: i64,
    started_us: i64,
    origin: Option<Origin>,
}

#[derive(IntoPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
struct Origin {
    cluster: String,
    group: u64,
    finished_us: i64,
    copied_us: i64,
}

impl From<generation::Generations> for Generations {
    fn from(of: generation::Generations) -> Self {
        let stored = of.staged.iter().chain(&of.previous).chain([&of.current]);
        Self {
            current: Some(of.current.id.0),
            staged: of.staged.as_ref().and_then(|staged| {
                let generation::Fill { cause, data_as_of_us, started_us, .. } = staged.fill?;
                Some(Staged { id: staged.id.0, cause: cause.name(), as_of_us: data_as_of_us, started_us })
            }),
            previous: of.previous.as_ref().map(|previous| previous.id.0),
            is_unfinished: of.is_unfinished,
            starts: stored.map(|one| (one.id.0, one.start.as_ref().map(Wire::to_bytes))).collect(),
            switches: of.switches.into_iter().map(Switch::from).collect(),
        }
    }
}

impl From<generation::Switch> for Switch {
    fn from(generation::Switch { from, to, at_us, fill, .. }: generation::Switch) -> Self {
        let origin = fill.origin.map(|of| Origin {
            cluster: of.cluster.to_string(),
            group: of.group.0,
            finished_us: of.finished_us,
            copied_us: of.copied_us,
        });
        let (cause, as_of_us, started_us) = (fill.cause.name(), fill.data_as_of_us, fill.started_us);
        let cause = if fill.input == stoa_protocol::offline::EMPTY_INPUT { "offline" } else { cause };
        Self { from: from.0, to: to.0, at_us, cause, as_of_us, started_us, origin }
    }
}

/// Where to read a generation from, given a position before the switch to it and the end of its fill.
#[pyfunction]
pub fn carry_position(position: &[u8], generation: u64, start: Option<&[u8]>) -> PyResult<Vec<u8>> {
    let position = ChangePosition { group: FeatureGroupId(generation), ..decode("position", position)? };
    let start: Option<ChangePosition> = start.map(|start| decode("position", start)).transpose()?;
    let Some(mut start) = start.filter(|start| !position.has_reached(start)) else { return Ok(position.to_bytes()) };
    // The entries before `position` may have been released.
    if position.check_fits(&start).is_ok() {
        start
            .ranges
            .iter_mut()
            .zip(&position.ranges)
            .for_each(|(range, read)| range.index = range.index.max(read.index));
    }
    Ok(start.to_bytes())
}

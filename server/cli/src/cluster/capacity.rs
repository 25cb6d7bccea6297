//! `stoa capacity`: the recommended number of nodes.

use stoa_protocol::placement::PlannerStatus;
use stoa_runtime::operator::{self, PLANNER_LIMIT, Wait};

use crate::common::format::new_table;
use crate::common::options::Options;

pub async fn run(options: Options) -> anyhow::Result<u8> {
    let client = options.connect.client().await?;
    let capacity = operator::capacity(&client, &mut Wait::silent(PLANNER_LIMIT)).await??;
    let mut table = new_table(["pool", "zone", "nodes", "wanted", "reasons"]);
    for of in &capacity.zones {
        let reasons = of.reasons.iter().map(|why| format!("{} needs {}: {}", why.signal, why.nodes, why.detail));
        let reasons = reasons.collect::<Vec<_>>().join("\n");
        table.add_row([of.pool.clone(), of.zone.clone(), of.nodes.to_string(), of.wanted.to_string(), reasons]);
    }
    options.print(&capacity, &table)?;
    Ok(0)
}

/// The line for `stoa status`.
pub fn summary(planner: &PlannerStatus) -> String {
    let resized = planner.capacity.iter().filter(|of| of.wanted != of.nodes);
    let changes: Vec<_> = resized
        .map(|of| format!("zone {} of pool {} has {}, wants {}", of.zone, of.pool, of.nodes, of.wanted))
        .collect();
    match changes.is_empty() {
        true => "capacity: every zone has the recommended number of nodes".into(),
        false => format!("capacity in nodes: {}; see `stoa capacity`", changes.join("; ")),
    }
}

//! Staged and previous generations in `stoa status`.

use serde_json::{Value, json};
use stoa_protocol::generation::{Cause, Generations, PREVIOUS_KEPT_US};
use stoa_protocol::text::timestamp;

use crate::common::format::time;

pub(crate) fn lines(of: &Generations) -> Vec<String> {
    let name = &of.name;
    let staged = of.staged.as_ref().and_then(|staged| staged.fill).map(|fill| match fill.cause {
        Cause::Restore | Cause::Replace | Cause::History | Cause::Rebuild => format!(
            "{name}: a {} has been staging rows since {}; if it was interrupted, run it again or cancel it with \
             `stoa rollback {name} --discard staged`",
            match fill.cause {
                Cause::Replace => "replacing load",
                Cause::History => "rollback",
                Cause::Rebuild => "rebuild",
                _ => "restore",
            },
            time(fill.started_us)
        ),
        cause => format!("{name}: a {} has been staging rows since {}", cause.name(), time(fill.started_us)),
    });
    let unfinished = of.is_unfinished.then(|| {
        format!(
            "{name}: a restore has not finished; if it was interrupted, run it again, or accept missing rows with \
             `stoa restore --abandon {name}`"
        )
    });
    let previous = kept_until_us(of).map(|us| format!("{name}: the previous generation is kept until {}", time(us)));
    [staged, unfinished, previous].into_iter().flatten().collect()
}

pub(crate) fn json(of: &Generations) -> Value {
    let staged = of.staged.as_ref().and_then(|staged| staged.fill);
    json!({
        "group": of.name.to_string(),
        "staged": staged.map(|fill| json!({"cause": fill.cause.name(), "since": timestamp(fill.started_us)})),
        "unfinished": of.is_unfinished,
        "previous_kept_until": kept_until_us(of).map(timestamp),
    })
}

fn kept_until_us(of: &Generations) -> Option<i64> {
    of.previous.as_ref().and(of.switched_us()).map(|us| us + PREVIOUS_KEPT_US)
}

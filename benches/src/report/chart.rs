//! Renders all charts of a run.

use super::model::Report;
use super::{curves, timeline};

/// A rendered chart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chart {
    /// The caption. It can contain user input and must be escaped.
    pub title: String,
    pub svg: String,
}

/// Renders the latency charts, with up to [`curves::CURVES_MAX`] systems each, and then the timelines.
pub fn charts(report: &Report) -> anyhow::Result<Vec<Chart>> {
    let mut charts = Vec::new();
    for some in report.curves.chunks(curves::CURVES_MAX) {
        let title = "Latency against throughput".to_owned();
        let svg = curves::draw(&title, some)?;
        charts.push(Chart { title, svg });
    }
    for timeline in &report.timelines {
        charts.push(Chart { title: timeline.name.clone(), svg: timeline::draw(timeline)? });
    }
    Ok(charts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::model::{Curve, Timeline};

    fn timeline(name: &str) -> Timeline {
        Timeline { name: name.into(), ..Timeline::default() }
    }

    #[test]
    fn each_timeline_and_group_of_curves_has_its_own_chart() {
        let names = ["Loss of zone B", "loss of zone b", "../<script>", "üß", ""];
        let report = Report {
            curves: vec![Curve::default(); curves::CURVES_MAX + 1],
            timelines: names.map(timeline).to_vec(),
            ..Report::default()
        };
        let made = charts(&report).unwrap();
        let titles: Vec<_> = made.iter().map(|chart| chart.title.as_str()).collect();
        assert_eq!(titles, [&["Latency against throughput"; 2][..], &names].concat());
        assert_eq!(made, charts(&report).unwrap(), "equal reports give equal bytes");
    }

    #[test]
    fn a_report_without_curves_has_no_charts() {
        assert!(charts(&Report::default()).unwrap().is_empty());
    }
}

//! Renders all charts of a run.

use super::model::Report;
use super::{curves, timeline};

/// A rendered chart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Picture {
    /// The caption. It can contain user input and must be escaped.
    pub title: String,
    pub svg: String,
}

/// Renders the latency charts, with up to [`curves::CURVES_MAX`] systems each, and then the timelines.
pub fn pictures(report: &Report) -> anyhow::Result<Vec<Picture>> {
    let mut pictures = Vec::new();
    for some in report.curves.chunks(curves::CURVES_MAX) {
        let title = "Latency against throughput".to_owned();
        let svg = curves::draw(&title, some)?;
        pictures.push(Picture { title, svg });
    }
    for timeline in &report.timelines {
        pictures.push(Picture { title: timeline.name.clone(), svg: timeline::draw(timeline)? });
    }
    Ok(pictures)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::model::{Curve, Timeline};

    fn timeline(name: &str) -> Timeline {
        Timeline { name: name.into(), ..Timeline::default() }
    }

    #[test]
    fn each_picture_has_a_file_of_its_own() {
        let names = ["Loss of zone B", "loss of zone b", "../<script>", "üß", ""];
        let report = Report {
            curves: vec![Curve::default(); curves::CURVES_MAX + 1],
            timelines: names.map(timeline).to_vec(),
            ..Report::default()
        };
        let made = pictures(&report).unwrap();
        let titles: Vec<_> = made.iter().map(|picture| picture.title.as_str()).collect();
        assert_eq!(titles, [&["Latency against throughput"; 2][..], &names].concat());
        assert_eq!(made, pictures(&report).unwrap(), "equal reports give equal bytes");
    }

    #[test]
    fn a_report_without_curves_has_no_pictures() {
        assert!(pictures(&Report::default()).unwrap().is_empty());
    }
}

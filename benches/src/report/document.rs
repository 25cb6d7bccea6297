//! The content of a report as a sequence of headings, tables, lists and charts. [`super::html`] renders it.

use super::chart::Chart;
use super::model::{Report, Row};
use super::status::Status;
use super::table::{Cell, Table};
use super::tables;

/// One block of a document.
#[derive(Debug, Clone, PartialEq)]
pub enum Block<'a> {
    /// A heading and its level. The title has level 2.
    Heading(u8, String),
    /// A paragraph.
    Text(&'static str),
    /// A bullet list with details of a target.
    Points(Vec<Point>),
    Table(Table),
    Chart(&'a Chart),
}

/// One item of a bullet list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Point {
    /// The kind of item, such as `note`. It is rendered without escaping, so it must be a literal.
    pub label: &'static str,
    pub cell: Cell,
}

/// Builds the report of a run.
pub fn document<'a>(report: &Report, charts: &'a [Chart]) -> Vec<Block<'a>> {
    let mut blocks = vec![Block::Heading(2, title(report)), Block::Table(tables::properties_table(report))];
    if !report.rows.is_empty() {
        blocks.push(Block::Heading(3, "Targets".to_owned()));
        blocks.push(Block::Table(tables::targets_table(report)));
        report.rows.iter().for_each(|row| push_details(row, &mut blocks));
    }
    if !report.zones.is_empty() {
        blocks.push(Block::Heading(3, "Zones".to_owned()));
        blocks.push(Block::Table(tables::zones_table(report)));
    }
    if !report.runs.is_empty() {
        blocks.push(Block::Heading(3, "Runs".to_owned()));
        blocks.push(Block::Table(tables::runs_table(report)));
    }
    if !charts.is_empty() {
        blocks.push(Block::Heading(3, "Charts".to_owned()));
        blocks.extend(charts.iter().map(Block::Chart));
    }
    let repeat = tables::commands_table(report);
    if !repeat.rows.is_empty() {
        blocks.push(Block::Heading(3, "Reproduce the results".to_owned()));
        blocks.push(Block::Text("Each command measures its targets and their baselines."));
        blocks.push(Block::Table(repeat));
    }
    blocks
}

pub fn title(report: &Report) -> String {
    match report.day.trim() {
        "" => "Figures".to_owned(),
        day => format!("Figures of {day}"),
    }
}

/// Appends what the summary table omits: the parts of a target that has several, the profile of a missed target, and
/// notes.
fn push_details(row: &Row, blocks: &mut Vec<Block<'_>>) {
    let mut points = Vec::new();
    if Status::of_row(row) == Status::No {
        let bounds = row.bound_by.iter().map(|name| Point { label: "profile", cell: Cell::Code(name.clone()) });
        points.extend(bounds);
    }
    points.extend(row.notes.iter().map(|note| Point { label: "note", cell: Cell::Text(note.clone()) }));
    if row.parts.len() < 2 && points.is_empty() {
        return;
    }
    blocks.push(Block::Heading(4, format!("{}: {}", row.id, row.title)));
    if row.parts.len() > 1 {
        blocks.push(Block::Table(tables::parts_table(row)));
    }
    if !points.is_empty() {
        blocks.push(Block::Points(points));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::model::Part;

    fn headings(report: &Report) -> Vec<String> {
        let blocks = document(report, &[]);
        blocks
            .into_iter()
            .filter_map(|block| if let Block::Heading(_, text) = block { Some(text) } else { None })
            .collect()
    }

    #[test]
    fn a_target_has_a_section_if_it_has_parts_notes_or_a_profile() {
        let row = |id: &str| Row { id: id.into(), title: "reads".into(), ..Row::default() };
        let bound_by = vec!["memcpy".to_owned()];
        let rows = vec![
            Row { parts: vec![Part::default()], holds: Some(true), ..row("P1") },
            Row { parts: vec![Part::default(); 2], ..row("P2") },
            Row { holds: Some(false), bound_by: bound_by.clone(), ..row("P3") },
            Row { holds: Some(true), bound_by, ..row("P4") },
            Row { holds: Some(true), notes: vec!["one core".into()], ..row("P5") },
        ];
        let report = Report { rows, day: "2026-11-27".into(), ..Report::default() };
        assert_eq!(headings(&report), ["Figures of 2026-11-27", "Targets", "P2: reads", "P3: reads", "P5: reads"]);
    }

    #[test]
    fn an_empty_report_has_only_its_title() {
        assert_eq!(headings(&Report::default()), ["Figures"]);
    }
}

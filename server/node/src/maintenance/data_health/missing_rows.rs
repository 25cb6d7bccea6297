//! Finds the views whose share of missing rows has risen, from the counts of all nodes.

use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::data_health::{Coverage, Problem, kind};

use super::findings::Findings;
use super::percent;
use crate::context::baseline::threshold;

/// Combines the nodes' results. A rise on one node counts only if the cluster's share has risen too, because reads of a
/// missing key may merely have moved between replicas.
pub(crate) fn evaluate(mut all: Vec<Coverage>, findings: &mut Findings) {
    all.sort_by(|one, other| (&one.view, &one.group).cmp(&(&other.view, &other.group)));
    for nodes in all.chunk_by(|one, other| (&one.view, &one.group) == (&other.view, &other.group)) {
        let (mut sum, mut rate, mut usual, mut share) = (nodes[0].clone(), 0.0, 0.0, 0.0);
        nodes[1..].iter().for_each(|node| sum.recent += node.recent);
        let rise_us = |node: &&Coverage| node.observed_us + node.age_us;
        let earliest_rise = nodes.iter().filter(|node| node.has_risen).max_by_key(rise_us);
        for node in nodes {
            // A node that got its first reads during the rise has learned the wrong baseline.
            let reference = earliest_rise.filter(|risen| !node.has_risen && node.observed_us <= rise_us(risen));
            let Some(own) = reference.unwrap_or(node).usual_share else { continue };
            let weight = node.recent.total() as f64 / node.age_us.max(1) as f64;
            (rate, usual, share) = (rate + weight, usual + weight * own, share + weight * node.recent.miss_share());
        }
        if rate > 0.0 {
            let (usual, share) = (usual / rate, share / rate);
            let subject = FullName::parse("a view", &sum.view).ok().map(Subject::View);
            findings.add_evaluated(kind::MISSING_ROWS, subject.clone(), Some(("group", &sum.group)));
            sum.usual_share = Some(usual);
            sum.has_risen = earliest_rise.is_some() && share > usual + threshold(usual) / 2.0;
            if sum.has_risen {
                let (group, now, before) = (&sum.group, percent(share), percent(usual));
                let cause = format!("{now} of the rows read from {group} are missing or expired, up from {before}.");
                let remedy = format!("Check `stoa loads {group}`, its TTL, and the keys that callers send.");
                let problem = Problem::new(kind::MISSING_ROWS, "rise", subject, cause).with_remedy(&remedy);
                let problem = problem.with_figure("share", share).with_figure("usual_share", usual);
                findings.problems.push(problem.with_label("group", group));
            }
        }
        findings.coverage.push(sum);
    }
}

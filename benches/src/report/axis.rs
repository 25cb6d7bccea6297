//! Chart axes and their ticks.
//!
//! Axes accept any input. NaN, and values that a logarithmic scale cannot represent, have no position. Values outside
//! the range are clamped, and the range is never empty.

use super::text;

/// The lower limit of a logarithmic axis. For latencies in milliseconds, it is one nanosecond.
const LOG_MIN: f64 = 1e-6;
/// The upper limit of a logarithmic axis. For latencies in milliseconds, it is about eleven days.
const LOG_MAX: f64 = 1e9;
/// The limit of a linear axis. Integers up to this value have distinct labels.
const LINEAR_MAX: f64 = 1e12;
/// A logarithmic axis with more ticks than this is labeled only at powers of ten.
const LABELS_MAX: usize = 9;

/// Maps values to positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scale {
    Linear,
    /// `log10(value)`. Only positive values have a position.
    Log,
    /// `log10(1 + value)`, so that 0 has a position that differs from that of 1.
    LogFromZero,
}

impl Scale {
    fn position(self, value: f64) -> Option<f64> {
        let position = match self {
            Self::Linear => value,
            Self::Log if value > 0.0 => value.log10(),
            Self::LogFromZero if value >= 0.0 => (1.0 + value).log10(),
            _ => return None,
        };
        (!position.is_nan()).then_some(position)
    }
}

/// The scale, range and ticks of one axis.
#[derive(Debug, Clone, PartialEq)]
pub struct Axis {
    /// The axis title, including the unit.
    pub name: String,
    /// The ticks in ascending order, each with a position from 0 to 1 and a label.
    pub ticks: Vec<(f64, String)>,
    scale: Scale,
    start: f64,
    end: f64,
}

impl Axis {
    /// A linear axis from `from` to `to`.
    pub fn linear(name: &str, from: f64, to: f64) -> Self {
        let clamp = |value: f64| if value.is_nan() { 0.0 } else { value.clamp(-LINEAR_MAX, LINEAR_MAX) };
        let (start, mut end) = (clamp(from), clamp(to));
        // A narrower range would produce identical labels.
        if end - start < 1e-6 * start.abs().max(1.0) {
            end = start + 1.0;
        }
        let step = step_above((end - start) / LABELS_MAX as f64);
        let decimals = usize::try_from(-(step.log10() + 1e-9).floor() as i64).unwrap_or_default();
        let ticks = ((start / step).ceil() as i64..=(end / step).floor() as i64).map(|n| {
            let value = n as f64 * step;
            (value, text::grouped(&format!("{value:.decimals$}")))
        });
        let ticks = ticks.collect();
        Self::new(name, Scale::Linear, (start, end), ticks)
    }

    /// A logarithmic axis that covers the positive `values`.
    pub fn log(name: &str, values: impl Iterator<Item = f64>) -> Self {
        let values = values.filter(|value| *value > 0.0).map(|value| value.clamp(LOG_MIN, LOG_MAX));
        let (min, max) = min_max(values).unwrap_or((1.0, 10.0));
        let steps: Vec<f64> = (-6..=9).flat_map(steps_of).collect();
        let first = steps.iter().rposition(|step| *step <= min * (1.0 + 1e-9)).unwrap_or(0);
        let last = steps.iter().position(|step| *step >= max * (1.0 - 1e-9)).unwrap_or(steps.len() - 1);
        // If the range is a single step, extend it by one step in each direction.
        let (first, last) =
            if first < last { (first, last) } else { (first.saturating_sub(1), (last + 1).min(steps.len() - 1)) };
        Self::new(name, Scale::Log, (steps[first], steps[last]), label_steps(&steps[first..=last]))
    }

    /// A logarithmic axis from 0 to the largest of `values`.
    pub fn counts(name: &str, values: impl Iterator<Item = u64>) -> Self {
        let max = values.max().unwrap_or_default().max(1) as f64;
        let steps: Vec<f64> = (0..=20).flat_map(steps_of).collect();
        let last = steps.iter().position(|step| *step >= max).unwrap_or(steps.len() - 1);
        let mut ticks = label_steps(&steps[..=last]);
        ticks.insert(0, (0.0, "0".to_owned()));
        Self::new(name, Scale::LogFromZero, (0.0, steps[last]), ticks)
    }

    fn new(name: &str, scale: Scale, (from, to): (f64, f64), values: Vec<(f64, String)>) -> Self {
        let start = scale.position(from).expect("an axis starts at a value of its scale");
        let end = scale.position(to).expect("an axis ends at a value of its scale");
        assert!(start < end, "axis {name:?} is empty: from {from} to {to}");
        let mut axis = Self { name: name.to_owned(), ticks: Vec::new(), scale, start, end };
        axis.ticks = values.into_iter().filter_map(|(value, label)| Some((axis.place(value)?, label))).collect();
        axis
    }

    /// Returns the position of `value`, from 0 to 1, or `None` if the scale cannot represent it.
    pub fn place(&self, value: f64) -> Option<f64> {
        let position = self.scale.position(value)?;
        Some(((position - self.start) / (self.end - self.start)).clamp(0.0, 1.0))
    }
}

/// Returns 1, 2 and 5 times `10^power`.
fn steps_of(power: i32) -> [f64; 3] {
    [1.0, 2.0, 5.0].map(|step| step * 10f64.powi(power))
}

/// Rounds `value` up to 1, 2 or 5 times a power of ten.
fn step_above(value: f64) -> f64 {
    let power = value.log10().floor() as i32;
    let steps = steps_of(power).into_iter().chain(steps_of(power + 1));
    steps.into_iter().find(|step| *step >= value).expect("ten times a power of ten is above what it was taken from")
}

/// Returns the minimum and maximum, ignoring NaN.
fn min_max(values: impl Iterator<Item = f64>) -> Option<(f64, f64)> {
    let values = values.filter(|value| !value.is_nan());
    values.fold(None, |min_max, value| match min_max {
        None => Some((value, value)),
        Some((min, max)) => Some((value.min(min), value.max(max))),
    })
}

/// Labels the ascending `steps`. If there are more than [`LABELS_MAX`], only the powers of ten are kept.
fn label_steps(steps: &[f64]) -> Vec<(f64, String)> {
    let is_power = |value: f64| (value.log10() - value.log10().round()).abs() < 1e-9;
    let few = steps.len() <= LABELS_MAX;
    let label = |value: f64| match value {
        _ if value >= 1e15 => format!("{value:e}"),
        _ if value >= 1.0 => text::grouped(&format!("{value:.0}")),
        _ => format!("{value:.6}").trim_end_matches('0').to_owned(),
    };
    steps.iter().filter(|step| few || is_power(**step)).map(|step| (*step, label(*step))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(axis: &Axis) -> Vec<&str> {
        axis.ticks.iter().map(|(_, label)| label.as_str()).collect()
    }

    #[test]
    fn ticks_are_round() {
        assert_eq!(labels(&Axis::linear("x", 0.0, 42_000.0))[..3], ["0", "5,000", "10,000"]);
        assert_eq!(labels(&Axis::linear("x", 0.3, 1.0)), ["0.3", "0.4", "0.5", "0.6", "0.7", "0.8", "0.9", "1.0"]);
        assert_eq!(labels(&Axis::log("y", [0.3, 7.0].into_iter())), ["0.2", "0.5", "1", "2", "5", "10"]);
        assert_eq!(labels(&Axis::log("y", [0.001, 3_000.0].into_iter()))[..4], ["0.001", "0.01", "0.1", "1"]);
        assert_eq!(labels(&Axis::counts("n", [0, 1_000].into_iter())), ["0", "1", "10", "100", "1,000"]);
    }

    #[test]
    fn no_axis_is_empty_and_no_value_is_beyond_it() {
        let odd = [0.0, -0.0, -1.0, 1e-300, 1e300, 5e-324, f64::NAN, f64::INFINITY, f64::NEG_INFINITY, f64::MAX];
        for one in odd {
            for other in odd {
                let axes = [
                    Axis::linear("x", one, other),
                    Axis::log("y", [one, other].into_iter()),
                    Axis::counts("n", [one as u64, other as u64].into_iter()),
                ];
                for axis in axes {
                    assert!(axis.ticks.len() < 30, "{axis:?}");
                    for place in odd.iter().filter_map(|value| axis.place(*value)) {
                        assert!((0.0..=1.0).contains(&place), "{axis:?} puts a value at {place}");
                    }
                }
            }
        }
        assert!(!Axis::log("y", std::iter::empty()).ticks.is_empty());
        assert!(!Axis::counts("n", std::iter::empty()).ticks.is_empty());
    }

    #[test]
    fn zero_has_a_position_on_a_count_axis_but_not_on_a_log_axis() {
        assert_eq!(Axis::log("y", [0.0, 1.0].into_iter()).place(0.0), None);
        assert_eq!(Axis::counts("n", [5].into_iter()).place(0.0), Some(0.0));
        assert_eq!(Axis::linear("x", 0.0, 1.0).place(f64::NAN), None);
        assert_eq!(Axis::linear("x", 0.0, 1.0).place(f64::INFINITY), Some(1.0));
    }
}

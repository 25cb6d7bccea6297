//! Compares the directions of vectors by their mean and covariance.
//!
//! The score is ½ Δμᵀ S⁻¹ Δμ + ¼ tr((S⁻¹ ΔΣ)²), where S is the pooled covariance. For small changes, that is the
//! Kullback–Leibler divergence of two normal distributions.

use std::array::from_fn;

use serde::Deserialize;
use stoa_protocol::sample::DIRECTION_DIMENSIONS as N;

use super::cause::{Finding, SAMPLE_MIN};

/// Added to each variance, so that neither rounding nor a handful of unusual rows counts as drift.
const RIDGE: f64 = 0.005;
const RIDGE_ROWS: f64 = 20.0;
/// Chance explains a score of twice its own mean, plus this much times 1/n + 1/m.
const NOISE_TAIL: f64 = 20.0;

type Vector = [f64; N];
type Matrix = [Vector; N];

/// The moments of a training set's directions.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Directions {
    count: u32,
    mean: Vector,
    /// The lower triangle, row by row.
    covariance: Vec<f64>,
}

impl Directions {
    pub fn is_consistent(&self) -> bool {
        self.covariance.len() == N * (N + 1) / 2
    }

    pub fn compare(&self, live: &[u8]) -> Finding {
        let rows: Vec<Vector> =
            live.as_chunks().0.iter().map(|row| row.map(|byte| f64::from(byte as i8) / 127.0)).collect();
        let (n, m) = (rows.len() as f64, f64::from(self.count));
        if n.min(m) < SAMPLE_MIN as f64 {
            return Finding::too_few_rows();
        }
        let mean: Vector = from_fn(|i| rows.iter().map(|row| row[i]).sum::<f64>() / n);
        let rows: Vec<Vector> = rows.iter().map(|row| from_fn(|i| row[i] - mean[i])).collect();
        let now = matrix(|i, j| rows.iter().map(|row| row[i] * row[j]).sum::<f64>() / n);
        let then = matrix(|i, j| self.covariance[i.max(j) * (i.max(j) + 1) / 2 + i.min(j)]);
        let ridge = RIDGE + RIDGE_ROWS / n.min(m);
        let pooled = cholesky(&matrix(|i, j| now[i][j].midpoint(then[i][j]) + if i == j { ridge } else { 0.0 }));
        let distance = |vector: &Vector| solve(&pooled, vector).iter().map(|item| item * item).sum::<f64>();

        let change = matrix(|i, j| now[i][j] - then[i][j]).map(|row| solve(&pooled, &row));
        let of_covariance: f64 = matrix(|i, j| change[j][i]).iter().map(distance).sum();
        let score = distance(&from_fn(|i| mean[i] - self.mean[i])) / 2.0 + of_covariance / 4.0;
        let sizes = 1.0 / n + 1.0 / m;
        let chance = rows.iter().map(distance).map(|of| of / 2.0 + of * of / 4.0).sum::<f64>() / n * sizes;
        let (code, message) = match rows.iter().all(|row| *row == rows[0]) {
            true => ("constant", "All vectors point in the same direction."),
            false => {
                ("direction", "The vectors point in other directions, as after retraining or reordering dimensions.")
            }
        };
        Finding::graded(score - chance, chance + NOISE_TAIL * sizes, code, message)
    }
}

fn matrix(entry: impl Fn(usize, usize) -> f64) -> Matrix {
    from_fn(|i| from_fn(|j| entry(i, j)))
}

/// The lower triangular L for which L Lᵀ is the given matrix.
fn cholesky(matrix: &Matrix) -> Matrix {
    let mut lower = [[0.0; N]; N];
    for (i, j) in (0..N).flat_map(|i| (0..=i).map(move |j| (i, j))) {
        let rest = matrix[i][j] - (0..j).map(|k| lower[i][k] * lower[j][k]).sum::<f64>();
        lower[i][j] = if i == j { rest.sqrt() } else { rest / lower[j][j] };
    }
    lower
}

/// L⁻¹ times a vector.
fn solve(lower: &Matrix, vector: &Vector) -> Vector {
    let mut result = [0.0; N];
    for (i, row) in lower.iter().enumerate() {
        result[i] = (vector[i] - (0..i).map(|k| row[k] * result[k]).sum::<f64>()) / row[i];
    }
    result
}

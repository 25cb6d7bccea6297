//! The accumulator of a standard deviation: Welford's algorithm, in the pairwise form of Chan, Golub and LeVeque.
//!
//! The mean is kept relative to the first value. Otherwise its rounding error would grow with its magnitude.

#[derive(Clone, Copy)]
pub(super) struct Moments {
    count: i64,
    shift: f64,
    mean: f64,
    /// The sum of squared deviations from the mean.
    squares: f64,
}

impl Moments {
    /// Its fields in order. Reads need only the first and the last.
    pub const WORDS: usize = 4;

    pub fn of(value: f64) -> Self {
        Self { count: 1, shift: value, mean: 0.0, squares: 0.0 }
    }

    pub fn load(words: &[[u8; 8]]) -> Self {
        let [shift, mean, squares] = [words[1], words[2], words[3]].map(f64::from_le_bytes);
        Self { count: i64::from_le_bytes(words[0]), shift, mean, squares }
    }

    pub fn add_to(self, words: &mut [[u8; 8]]) {
        let Self { count, shift, mean, squares } = Self::load(words).merge(self);
        words[0] = count.to_le_bytes();
        words[1..Self::WORDS].copy_from_slice(&[shift, mean, squares].map(f64::to_le_bytes));
    }

    fn merge(self, other: Self) -> Self {
        if self.count == 0 || other.count == 0 {
            return if self.count == 0 { other } else { self };
        }
        let count = self.count.wrapping_add(other.count);
        let delta = (other.shift - self.shift) + (other.mean - self.mean);
        let step = delta * (other.count as f64 / count as f64);
        match self.squares + other.squares + delta * step * self.count as f64 {
            squares if squares.is_finite() => Self { count, mean: self.mean + step, squares, ..self },
            // The bits of a NaN depend on the processor, and replicas must agree.
            _ => Self { count, squares: f64::INFINITY, ..self },
        }
    }
}

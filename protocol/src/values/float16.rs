//! Conversion to and from IEEE 754 binary16, a [quantized format](crate::storage) for Float32 values.
//!
//! It rounds to nearest, ties to even, using Fabian Giesen's `float_to_half_fast3_rtne` (public domain). Replicas must
//! agree on every bit on any processor. The code therefore uses only integer operations, and `f32` additions without
//! NaN operands, which IEEE 754 defines exactly. The `half` crate is unsuitable because it uses hardware instructions
//! where they exist.

const EXPONENT_16: u16 = 0x1f << 10;
const FRACTION_16: u16 = (1 << 10) - 1;
const SIGN_16: u16 = 1 << 15;
/// The highest fraction bit, which makes a NaN quiet.
const QUIET_16: u16 = 1 << 9;
/// The difference between the fraction widths of `f32` and binary16.
const SHIFT: u32 = 23 - 10;
/// The difference between the exponent biases, shifted to the exponent field of an `f32`.
const BIAS: u32 = (127 - 15) << 23;

const MAGNITUDE_32: u32 = u32::MAX >> 1;
pub(crate) const INFINITY_32: u32 = 0xff << 23;
/// 2^-14, the smallest normal binary16.
const NORMAL_MIN_32: u32 = (127 - 14) << 23;
/// 2^16, which overflows binary16.
const BEYOND_32: u32 = (127 + 16) << 23;

/// The largest finite value: 65,504.
pub(crate) const MAX: f32 = 65_504.0;

/// Rounds the `f32` with these bits to the nearest binary16. A value that rounds above [`MAX`] becomes infinite. A NaN
/// becomes a quiet NaN with the same sign and the upper ten bits of its payload.
fn from_single(bits: u32) -> u16 {
    let magnitude = bits & MAGNITUDE_32;
    let rounded = if magnitude > INFINITY_32 {
        EXPONENT_16 | QUIET_16 | (magnitude >> SHIFT) as u16 & FRACTION_16
    } else if magnitude >= BEYOND_32 {
        EXPONENT_16
    } else if magnitude < NORMAL_MIN_32 {
        // The last bit of 0.5 is worth 2^-24, like that of a subnormal binary16, so the addition does the rounding.
        ((f32::from_bits(magnitude) + 0.5).to_bits() - 0.5_f32.to_bits()) as u16
    } else {
        let odd = magnitude >> SHIFT & 1;
        ((magnitude - BIAS + (1 << (SHIFT - 1)) - 1 + odd) >> SHIFT) as u16
    };
    (bits >> 16) as u16 & SIGN_16 | rounded
}

/// The bits of the `f32` with the same value. A NaN keeps its payload.
fn to_single(half: u16) -> u32 {
    let magnitude = u32::from(half & !SIGN_16) << SHIFT;
    let single = match half & EXPONENT_16 {
        // A subnormal: use it as the fraction of 2^-14, and then subtract 2^-14.
        0 => (f32::from_bits(magnitude + NORMAL_MIN_32) - f32::from_bits(NORMAL_MIN_32)).to_bits(),
        EXPONENT_16 => magnitude | INFINITY_32,
        _ => magnitude + BIAS,
    };
    u32::from(half & SIGN_16) << 16 | single
}

/// Whether the `f32` with these bits is finite and its magnitude exceeds [`MAX`].
pub(crate) fn is_beyond(bits: u32) -> bool {
    let magnitude = bits & MAGNITUDE_32;
    magnitude > MAX.to_bits() && magnitude < INFINITY_32
}

/// Converts `f32` values (4 bytes each) to binary16 (2 bytes each).
pub(crate) fn narrow(singles: &[u8], out: &mut [u8]) {
    for (half, single) in out.as_chunks_mut::<2>().0.iter_mut().zip(singles.as_chunks::<4>().0) {
        *half = from_single(u32::from_le_bytes(*single)).to_le_bytes();
    }
}

/// Converts binary16 values (2 bytes each) to `f32` (4 bytes each).
pub(crate) fn widen(halves: &[u8], out: &mut [u8]) {
    for (single, half) in out.as_chunks_mut::<4>().0.iter_mut().zip(halves.as_chunks::<2>().0) {
        *single = to_single(u16::from_le_bytes(*half)).to_le_bytes();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(value: f32) -> u16 {
        from_single(value.to_bits())
    }

    /// The value of a finite binary16, computed directly from the standard's definition.
    fn reference_value(half: u16) -> f64 {
        let (exponent, fraction) = (i32::from(half >> 10 & 0x1f), f64::from(half & 0x3ff));
        let magnitude = match exponent {
            0 => fraction * 2_f64.powi(-24),
            _ => (1024.0 + fraction) * 2_f64.powi(exponent - 25),
        };
        if half & SIGN_16 == 0 { magnitude } else { -magnitude }
    }

    #[test]
    fn every_binary16_converts_exactly_and_round_trips() {
        for half in 0..=u16::MAX {
            let single = f32::from_bits(to_single(half));
            match (half & EXPONENT_16, half & FRACTION_16) {
                (EXPONENT_16, 0) => assert!(single.is_infinite()),
                (EXPONENT_16, payload) => {
                    assert!(single.is_nan());
                    assert_eq!(single.to_bits() & 0x7f_ffff, u32::from(payload) << 13);
                }
                _ => assert_eq!(f64::from(single), reference_value(half)),
            }
            assert_eq!(single.is_sign_negative(), half & SIGN_16 != 0);
            let quiet = if single.is_nan() { QUIET_16 } else { 0 };
            assert_eq!(round(single), half | quiet, "{half:04x}");
        }
    }

    #[test]
    fn rounding_is_to_nearest_with_ties_to_even() {
        for low in 0..0x7bff_u16 {
            let (a, b) = (reference_value(low), reference_value(low + 1));
            let middle = ((a + b) / 2.0) as f32;
            assert_eq!(f64::from(middle), (a + b) / 2.0, "a single has the middle");
            let even = if low & 1 == 0 { low } else { low + 1 };
            for (value, wanted) in [(middle.next_down(), low), (middle, even), (middle.next_up(), low + 1)] {
                assert_eq!(round(value), wanted, "{value:e} between {a:e} and {b:e}");
                assert_eq!(round(-value), wanted | SIGN_16, "-{value:e}");
            }
        }
    }

    #[test]
    fn the_error_is_within_the_documented_bound() {
        // Every 97th bit pattern covers all exponents and a wide variety of fractions.
        for bits in (0..=MAX.to_bits()).step_by(97) {
            let value = f64::from(f32::from_bits(bits));
            let error = (f64::from(f32::from_bits(to_single(from_single(bits)))) - value).abs();
            let allowed = if bits < NORMAL_MIN_32 { 2_f64.powi(-25) } else { value * 2_f64.powi(-11) };
            assert!(error <= allowed, "{value:e}: {error:e} is over {allowed:e}");
        }
    }

    #[test]
    fn range_limits_signs_and_nan_payloads() {
        let cases = [
            (0.0, 0),
            (-0.0, SIGN_16),
            (MAX, 0x7bff),
            (MAX.next_up(), 0x7bff),
            (65_520_f32.next_down(), 0x7bff),
            (65_520.0, EXPONENT_16),
            (f32::MAX, EXPONENT_16),
            (f32::INFINITY, EXPONENT_16),
            (f32::NEG_INFINITY, EXPONENT_16 | SIGN_16),
            (2_f32.powi(-24), 1),
            (2_f32.powi(-25), 0),
            (2_f32.powi(-25).next_up(), 1),
            (-(2_f32.powi(-25)), SIGN_16),
            (f32::from_bits(1), 0),
            (2_f32.powi(-14).next_down(), 0x400),
        ];
        for (value, wanted) in cases {
            assert_eq!(round(value), wanted, "{value:e}");
        }
        for (bits, wanted) in
            [(0x7f80_0001, 0x7e00), (0x7fc0_1fff, 0x7e00), (0x7fff_ffff, 0x7fff), (0xff80_2000, 0xfe01)]
        {
            assert_eq!(from_single(bits), wanted, "{bits:08x}");
        }
        for (value, beyond) in [(MAX, false), (MAX.next_up(), true), (-f32::MAX, true), (f32::INFINITY, false)] {
            assert_eq!(is_beyond(value.to_bits()), beyond, "{value:e}");
        }
        assert!(!is_beyond(f32::NAN.to_bits()));
    }
}

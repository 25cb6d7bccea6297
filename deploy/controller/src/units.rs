//! Durations and Kubernetes storage quantities.

use std::fmt;

use serde::Deserialize;

pub const MIB: u64 = 1 << 20;
pub const GIB: u64 = 1 << 30;

/// `90s`, `5m`, `72h`, `30d` or `never`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Seconds(pub i64);

impl Seconds {
    /// Small enough to be added to a time.
    pub const NEVER: Self = Self(i64::MAX / 4);
}

impl TryFrom<String> for Seconds {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let parse = |(unit, seconds)| Some(Self(i64::from(text.strip_suffix(unit)?.parse::<u32>().ok()?) * seconds));
        let parsed = [('s', 1), ('m', 60), ('h', 3_600), ('d', 86_400)].into_iter().find_map(parse);
        parsed.or((text == "never").then_some(Self::NEVER)).ok_or(format!("{text:?} is not a duration such as 30s"))
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub struct Bytes(pub u64);

impl TryFrom<String> for Bytes {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let number = text.trim_end_matches(char::is_alphabetic);
        let power = |units: [&str; 6]| (1..).zip(units).find(|(_, unit)| *unit == &text[number.len()..]).map(|of| of.0);
        let factor = match &text[number.len()..] {
            "" => Some(1.0),
            // The API server rewrites 1.1Gi in thousandths of a byte.
            "m" => Some(1e-3),
            _ => (power(["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"]).map(|power| 1024_f64.powi(power)))
                .or(power(["k", "M", "G", "T", "P", "E"]).map(|power| 1e3_f64.powi(power))),
        };
        let bytes = number.parse::<f64>().ok().zip(factor).map(|(number, factor)| (number * factor).round());
        let bytes = bytes.filter(|bytes| (0.0..i64::MAX as f64).contains(bytes));
        bytes.map(|bytes| Self(bytes as u64)).ok_or(format!("{text:?} is not a size such as 20Gi"))
    }
}

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            bytes if bytes % GIB == 0 => write!(f, "{}Gi", bytes / GIB),
            bytes if bytes % MIB == 0 => write!(f, "{}Mi", bytes / MIB),
            bytes => write!(f, "{bytes}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn every_quantity_notation_is_read() {
        let bytes = |text: &str| Bytes::try_from(text.to_owned()).ok().map(|bytes| bytes.0);
        assert_eq!(bytes("1.5Gi"), Some(1536 * MIB));
        assert_eq!(bytes("20G"), bytes("2e10"));
        assert_eq!(bytes("1181116006400m"), bytes("1.1Gi"));
        assert_eq!(["", "Gi", "-1Gi", "20GB", "inf", "9Ei"].map(bytes), [None; 6]);
    }

    #[test]
    fn durations_need_a_unit() {
        let seconds = |text: &str| Seconds::try_from(text.to_owned()).ok().map(|seconds| seconds.0);
        assert_eq!(["0s", "5m", "2d", "5", "-1s"].map(seconds), [Some(0), Some(300), Some(172_800), None, None]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 2_000, ..ProptestConfig::default() })]

        #[test]
        fn any_text_is_refused_or_survives_a_round_trip(text in "[0-9.e+-]{0,12}[KMGEikmsdhé]{0,2}|\\PC{0,8}") {
            if let Ok(bytes) = Bytes::try_from(text.clone()) {
                prop_assert_eq!(Bytes::try_from(bytes.to_string()), Ok(bytes));
            }
            prop_assert!(Seconds::try_from(text).ok().is_none_or(|seconds| seconds.0 >= 0));
        }
    }
}

//! Kubernetes resource quantities such as `500m`, `64Mi`, `1.5G` and `1e3`, with exact integer
//! arithmetic.
//!
//! The grammar and canonical form follow `k8s.io/apimachinery/pkg/api/resource`: a number with a
//! decimal suffix, a binary suffix or a decimal exponent. Precision beyond a billionth is rounded
//! away from zero, so a non-zero request stays non-zero.
//!
//! Invariant: a quantity is an integer number of billionths with a magnitude of at most 2⁶³ − 1.
//! Equality ignores notation.

use std::{cmp::Ordering, fmt, str::FromStr};

use thiserror::Error;

/// Maximum length of a quantity in bytes. It fits the largest amount with nine decimals and bounds
/// the parsing work.
pub const MAX_LENGTH: usize = 64;

/// Maximum magnitude of a decimal exponent.
pub const MAX_EXPONENT: i32 = 18;

const NANO: i128 = 1_000_000_000;
const LARGEST: i128 = i64::MAX as i128 * NANO;

/// A resource quantity.
#[derive(Debug, Clone, Copy)]
pub struct Quantity {
    nano: i128,
    style: Style,
}

/// The notation of a quantity, which does not affect its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Style {
    Decimal,
    Binary,
    Exponent,
}

/// The reason a quantity is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum QuantityError {
    /// Too long.
    #[error("quantity is {0} bytes, exceeding the limit of {MAX_LENGTH}")]
    Length(usize),
    /// The text does not start with a number.
    #[error("invalid quantity `{0}`: must start with a number such as `2`, `0.5` or `-1`")]
    Number(String),
    /// The suffix is unknown.
    #[error(
        "invalid suffix `{suffix}` in quantity `{text}`: use n, u, m, k, M, G, T, P, E, Ki, Mi, Gi, Ti, Pi, Ei, or \
         an exponent such as e3"
    )]
    Suffix {
        /// The complete input.
        text: String,
        /// The text after the number.
        suffix: String,
    },
    /// The exponent is too large.
    #[error("the exponent of `{0}` exceeds the limit of {MAX_EXPONENT}")]
    Exponent(String),
    /// The amount is too large.
    #[error("`{0}` exceeds the maximum quantity of {max}", max = i64::MAX)]
    TooLarge(String),
}

impl Quantity {
    /// The zero quantity.
    pub const ZERO: Self = Self { nano: 0, style: Style::Decimal };

    /// Creates a quantity from thousandths, such as CPU millicores.
    #[must_use]
    pub const fn from_millis(millis: i64) -> Self {
        Self { nano: millis as i128 * 1_000_000, style: Style::Decimal }
    }

    /// Creates a quantity with binary suffixes from whole units, such as bytes of memory.
    #[must_use]
    pub const fn from_bytes(bytes: i64) -> Self {
        Self { nano: bytes as i128 * NANO, style: Style::Binary }
    }

    /// Creates a quantity from an amount in the unit of [`Self::to_amount`].
    #[must_use]
    pub fn from_amount(resource: &str, amount: i64) -> Self {
        if resource == "cpu" { Self::from_millis(amount) } else { Self::from_bytes(amount) }
    }

    /// Converts to the accounting unit of `resource`: millicores for `cpu` and whole units
    /// otherwise.
    #[must_use]
    pub fn to_amount(self, resource: &str) -> i64 {
        if resource == "cpu" { self.millis() } else { self.units() }
    }

    /// In thousandths, rounded up; [`i64::MAX`] if it is more than that.
    #[must_use]
    pub fn millis(self) -> i64 {
        round_up(self.nano, 1_000_000)
    }

    /// Rounds away from zero to thousandths, in the same notation.
    #[must_use]
    pub const fn round_up_to_millis(self) -> Self {
        const MILLI: i128 = NANO / 1000;
        Self { nano: (self.nano.abs() + MILLI - 1) / MILLI * MILLI * self.nano.signum(), style: self.style }
    }

    /// In whole units (bytes, pods), rounded up.
    #[must_use]
    pub fn units(self) -> i64 {
        round_up(self.nano, NANO)
    }

    /// Returns the exact amount in billionths.
    #[must_use]
    pub const fn nanos(self) -> i128 {
        self.nano
    }
}

/// Divides, rounding away from zero as Kubernetes does, into the range of an `i64`.
fn round_up(nano: i128, divisor: i128) -> i64 {
    let magnitude = nano.abs().div_euclid(divisor) + i128::from(nano % divisor != 0);
    i64::try_from(magnitude * nano.signum()).unwrap_or(if nano < 0 { i64::MIN } else { i64::MAX })
}

impl FromStr for Quantity {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        if text.len() > MAX_LENGTH {
            return Err(QuantityError::Length(text.len()));
        }
        let (negative, unsigned) = match text.strip_prefix('-') {
            Some(rest) => (true, rest),
            None => (false, text.strip_prefix('+').unwrap_or(text)),
        };
        let end = unsigned.find(|letter: char| !letter.is_ascii_digit() && letter != '.').unwrap_or(unsigned.len());
        let (number, suffix) = unsigned.split_at(end);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
            return Err(QuantityError::Number(text.to_owned()));
        }
        let (style, unit, finer) = parse_suffix(text, suffix)?;

        let too_large = || QuantityError::TooLarge(text.to_owned());
        let whole = digits(whole)
            .try_fold(0_i128, |sum, digit| sum.checked_mul(10)?.checked_add(digit))
            .and_then(|whole| whole.checked_mul(unit))
            .ok_or_else(too_large)?;
        // Rounding up at each digit, from last to first, equals rounding up once at the end.
        let fraction = digits(fraction).rev().fold(0, |sum, digit| (sum + digit * unit + 9) / 10);
        let magnitude = (whole.checked_add(fraction).ok_or_else(too_large)? + (finer - 1)) / finer;
        if magnitude > LARGEST {
            return Err(too_large());
        }
        Ok(Self { nano: if negative { -magnitude } else { magnitude }, style })
    }
}

fn digits(text: &str) -> impl DoubleEndedIterator<Item = i128> + '_ {
    text.bytes().map(|byte| i128::from(byte.wrapping_sub(b'0')))
}

/// Parses a suffix into its style, a multiplier in billionths, and a divisor for units below a
/// billionth.
fn parse_suffix(text: &str, suffix: &str) -> Result<(Style, i128, i128), QuantityError> {
    let decimal = |power: u32| Ok((Style::Decimal, 10_i128.pow(power), 1));
    let binary = |power: u32| Ok((Style::Binary, NANO << (10 * power), 1));
    match suffix {
        "n" => decimal(0),
        "u" => decimal(3),
        "m" => decimal(6),
        "" => decimal(9),
        "k" => decimal(12),
        "M" => decimal(15),
        "G" => decimal(18),
        "T" => decimal(21),
        "P" => decimal(24),
        "E" => decimal(27),
        "Ki" => binary(1),
        "Mi" => binary(2),
        "Gi" => binary(3),
        "Ti" => binary(4),
        "Pi" => binary(5),
        "Ei" => binary(6),
        _ => {
            let unknown = || QuantityError::Suffix { text: text.to_owned(), suffix: suffix.to_owned() };
            let exponent = suffix.strip_prefix(['e', 'E']).ok_or_else(unknown)?;
            let exponent: i32 = exponent.parse().map_err(|_| unknown())?;
            if exponent.saturating_abs() > MAX_EXPONENT {
                return Err(QuantityError::Exponent(text.to_owned()));
            }
            let power = |exponent: i32| 10_i128.pow(exponent.max(0).unsigned_abs());
            Ok((Style::Exponent, power(exponent + 9), power(-9 - exponent)))
        }
    }
}

impl fmt::Display for Quantity {
    /// The canonical form: the largest suffix that leaves a whole number.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whole = self.nano % NANO == 0;
        if self.style == Style::Binary && whole && self.nano.abs() >= 1024 * NANO {
            let (mut number, mut power) = (self.nano / NANO, 0);
            while number % 1024 == 0 && power < 6 {
                (number, power) = (number / 1024, power + 1);
            }
            return write!(formatter, "{number}{}", ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"][power]);
        }
        let (mut number, mut power) = (self.nano, 0);
        while number != 0 && number % 1000 == 0 && power < 9 {
            (number, power) = (number / 1000, power + 1);
        }
        match (number, self.style) {
            (0, _) => formatter.write_str("0"),
            (_, Style::Exponent) if power == 3 => number.fmt(formatter),
            (_, Style::Exponent) => write!(formatter, "{number}e{}", i64::try_from(power).unwrap_or_default() * 3 - 9),
            _ => write!(formatter, "{number}{}", ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"][power]),
        }
    }
}

impl PartialEq for Quantity {
    fn eq(&self, other: &Self) -> bool {
        self.nano == other.nano
    }
}

impl Eq for Quantity {}

impl PartialOrd for Quantity {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Quantity {
    fn cmp(&self, other: &Self) -> Ordering {
        self.nano.cmp(&other.nano)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(text: &str) -> Quantity {
        text.parse().unwrap_or_else(|error| panic!("{text}: {error}"))
    }

    #[test]
    fn values_match_kubernetes() {
        for (text, millis, units) in [
            ("0", 0, 0),
            ("500m", 500, 1),
            ("0.5", 500, 1),
            (".5", 500, 1),
            ("2.", 2000, 2),
            ("+3", 3000, 3),
            ("-1.5", -1500, -2),
            ("64Mi", 67_108_864_000, 67_108_864),
            ("1.5Gi", 1_610_612_736_000, 1_610_612_736),
            ("1G", 1_000_000_000_000, 1_000_000_000),
            ("1e3", 1_000_000, 1000),
            ("1E3", 1_000_000, 1000),
            ("25e-1", 2500, 3),
            ("1u", 1, 1),
            ("0.1n", 1, 1),
            ("1e-18", 1, 1),
            ("1E", i64::MAX, 1_000_000_000_000_000_000),
            ("7Ei", i64::MAX, 8_070_450_532_247_928_832),
            ("9223372036854775807", i64::MAX, i64::MAX),
        ] {
            assert_eq!((parse(text).millis(), parse(text).units()), (millis, units), "{text}");
        }
    }

    #[test]
    fn canonical_form_uses_largest_integral_suffix() {
        for (text, canonical) in [
            ("0.5", "500m"),
            ("1000m", "1"),
            ("100000", "100k"),
            ("123456", "123456"),
            ("1.5G", "1500M"),
            ("1024Mi", "1Gi"),
            ("1.5Gi", "1536Mi"),
            ("0.5Ki", "512"),
            ("0.1Gi", "107374182400m"),
            ("1e3", "1e3"),
            ("1e4", "10e3"),
            ("11e2", "1100"),
            ("5e-1", "500e-3"),
            ("0Mi", "0"),
            ("-2048", "-2048"),
            ("-2Ki", "-2Ki"),
        ] {
            assert_eq!(parse(text).to_string(), canonical, "{text}");
        }
    }

    #[test]
    fn invalid_quantity_reports_reason() {
        for (text, message) in [
            ("", "invalid quantity ``: must start with a number such as `2`, `0.5` or `-1`"),
            ("Mi", "invalid quantity `Mi`: must start with a number such as `2`, `0.5` or `-1`"),
            ("1.2.3", "invalid quantity `1.2.3`: must start with a number such as `2`, `0.5` or `-1`"),
            ("1e19", "the exponent of `1e19` exceeds the limit of 18"),
            ("8Ei", "`8Ei` exceeds the maximum quantity of 9223372036854775807"),
            ("9223372036854775807.1", "`9223372036854775807.1` exceeds the maximum quantity of 9223372036854775807"),
        ] {
            assert_eq!(text.parse::<Quantity>().unwrap_err().to_string(), message);
        }
        for (text, suffix) in
            [("1 Gi", " Gi"), ("64MB", "MB"), ("1K", "K"), ("1e", "e"), ("1e3Mi", "e3Mi"), ("5€", "€")]
        {
            let expected = QuantityError::Suffix { text: text.into(), suffix: suffix.into() };
            assert_eq!(text.parse::<Quantity>(), Err(expected));
        }
        assert_eq!("9".repeat(65).parse::<Quantity>(), Err(QuantityError::Length(65)));
        assert!(matches!("9".repeat(64).parse::<Quantity>(), Err(QuantityError::TooLarge(_))));
    }

    proptest! {
        #[test]
        fn canonical_form_round_trips(number in 0_i64..1_000_000_000, fraction in 0..1_000_000_000_u32, suffix in 0..16_usize) {
            let suffix = ["n", "u", "m", "", "k", "M", "G", "Ki", "Mi", "Gi", "e3", "e-3", "E-12", "e9", "e0", "e-18"][suffix];
            let amount = parse(&format!("{number}.{fraction:09}{suffix}"));
            prop_assert_eq!(parse(&amount.to_string()), amount);
            prop_assert_eq!(parse(&amount.to_string()).to_string(), amount.to_string(), "the canonical form must be stable");
        }

        #[test]
        fn parser_never_panics(text in "\\PC{0,70}") {
            let _ = text.parse::<Quantity>();
        }
    }
}

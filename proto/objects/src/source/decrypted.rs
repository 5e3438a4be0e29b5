//! The values that sources have decrypted, and their removal from text that leaves a namespace's Secrets.

use std::cmp::Reverse;

use crate::{object::Object, secret::secret_value};

/// The length from which a value is removed. Shorter ones, such as `true`, are part of any text.
const MIN_LEN: usize = 6;

/// Maximum number of values of a namespace, and their maximum size together in bytes.
const MAX_VALUES: usize = 1000;
const MAX_BYTES: usize = 256 << 10;

/// The decrypted values of a namespace, newest first. A pod of an earlier release may still print an old one.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct DecryptedValues(Vec<String>);

impl DecryptedValues {
    /// The name of the Secret that has them.
    pub const SECRET: &str = "quorate-decrypted-values";
    /// Its key, with one value on each line.
    pub const KEY: &str = "values";

    /// Reads the Secret.
    #[must_use]
    pub fn read(secret: &Object) -> Self {
        Self::default()
            .with_newer(String::from_utf8_lossy(&secret_value(secret, Self::KEY).unwrap_or_default()).lines())
    }

    /// Adds values. The oldest give way to them.
    #[must_use]
    pub fn with_newer<'a>(&'a self, newer: impl Iterator<Item = &'a str>) -> Self {
        let (mut values, mut size) = (Vec::<String>::new(), 0);
        for value in newer.chain(self.0.iter().map(String::as_str)) {
            let fits = values.len() < MAX_VALUES && size + value.len() <= MAX_BYTES;
            if fits && value.len() >= MIN_LEN && values.iter().all(|known| known != value) {
                size += value.len();
                values.push(value.to_owned());
            }
        }
        Self(values)
    }

    /// Returns the value of the Secret's key.
    #[must_use]
    pub fn to_lines(&self) -> String {
        self.0.join("\n")
    }

    /// Replaces the values in a text.
    #[must_use]
    pub fn redact(&self, text: &str) -> String {
        let mut found: Vec<&String> = self.0.iter().filter(|value| text.contains(*value)).collect();
        // One value may be part of another.
        found.sort_by_key(|value| Reverse(value.len()));
        found.into_iter().fold(text.to_owned(), |text, value| text.replace(value, "***"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotated_value_stays_hidden_until_newer_ones_need_its_room() {
        let first = DecryptedValues::default().with_newer(["battery", "true"].into_iter());
        let second = first.with_newer(["battery-staple"].into_iter());
        assert_eq!(second.redact("battery-staple, battery, true"), "***, ***, true");

        let many: Vec<String> = (0..MAX_VALUES).map(|number| format!("value-{number}")).collect();
        assert_eq!(second.with_newer(many.iter().map(String::as_str)).redact("battery value-7"), "battery ***");
    }
}

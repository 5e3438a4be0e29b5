//! The parts of a benchmark, and which of them were asked for. Pure.
//!
//! Invariant: what is measured is measured in the benchmark's own order.

/// The parts of a benchmark.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parts {
    all: &'static [&'static str],
    /// Some of them only; all if it is empty.
    only: Vec<String>,
}

impl Parts {
    /// All of these, in the order in which they are measured.
    #[must_use]
    pub const fn of(all: &'static [&'static str]) -> Self {
        Self { all, only: Vec::new() }
    }

    /// Leaves only those of these names, which have commas in between.
    ///
    /// # Errors
    /// If there is no such part.
    pub fn choose(&mut self, names: &str) -> Result<(), String> {
        match names.split(',').find(|name| !self.all.contains(name)) {
            Some(name) => Err(format!("`{name}` is no part of the benchmark")),
            None => {
                self.only = names.split(',').map(str::to_owned).collect();
                Ok(())
            }
        }
    }

    /// What is to be measured, in order.
    #[must_use]
    pub fn chosen(&self) -> Vec<&'static str> {
        let wanted = |part: &&str| self.only.is_empty() || self.only.iter().any(|name| name == part);
        self.all.iter().copied().filter(wanted).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_parts_come_in_the_usual_order_and_no_others_than_there_are() {
        let mut parts = Parts::of(&["idle", "puts", "gets"]);
        assert_eq!(parts.chosen(), ["idle", "puts", "gets"]);
        parts.choose("gets,idle").unwrap();
        assert_eq!(parts.chosen(), ["idle", "gets"]);
        assert_eq!(parts.choose("gets,sets").unwrap_err(), "`sets` is no part of the benchmark");
        assert_eq!(parts.chosen(), ["idle", "gets"]);
    }
}

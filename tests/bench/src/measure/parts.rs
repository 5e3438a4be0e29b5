//! Selection of benchmark parts (pure).
//!
//! Invariant: the selected parts run in the benchmark's own order.

/// The parts of a benchmark and the selection among them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartSelection {
    all: &'static [&'static str],
    /// The selected parts. Empty selects all.
    only: Vec<String>,
}

impl PartSelection {
    /// Selects all of the given parts, which are listed in execution order.
    #[must_use]
    pub const fn new(all: &'static [&'static str]) -> Self {
        Self { all, only: Vec::new() }
    }

    /// Restricts the selection to the comma-separated `names`.
    ///
    /// # Errors
    /// If a name is unknown.
    pub fn select(&mut self, names: &str) -> Result<(), String> {
        match names.split(',').find(|name| !self.all.contains(name)) {
            Some(name) => Err(format!("unknown benchmark part `{name}`")),
            None => {
                self.only = names.split(',').map(str::to_owned).collect();
                Ok(())
            }
        }
    }

    /// Returns the selected parts in execution order.
    #[must_use]
    pub fn selected(&self) -> Vec<&'static str> {
        let is_selected = |part: &&str| self.only.is_empty() || self.only.iter().any(|name| name == part);
        self.all.iter().copied().filter(is_selected).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection_preserves_order_and_rejects_unknown_parts() {
        let mut parts = PartSelection::new(&["idle", "puts", "gets"]);
        assert_eq!(parts.selected(), ["idle", "puts", "gets"]);
        parts.select("gets,idle").unwrap();
        assert_eq!(parts.selected(), ["idle", "gets"]);
        assert_eq!(parts.select("gets,sets").unwrap_err(), "unknown benchmark part `sets`");
        assert_eq!(parts.selected(), ["idle", "gets"]);
    }
}

//! Builds a Prometheus text exposition from values that are read at the time of a scrape.

use std::{fmt, sync::atomic::AtomicU64};

use prometheus_client::{
    encoding::prometheus_text,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

/// The labels of one sample.
pub(super) type Labels = Vec<(&'static str, String)>;

/// The metrics of one scrape.
#[derive(Debug, Default)]
pub(super) struct Exposition(pub(super) Registry);

impl Exposition {
    /// Adds a metric, unless it has no samples. It is a counter if its name ends in `_total`, and
    /// otherwise a gauge.
    pub(super) fn add(&mut self, name: &str, help: &str, samples: impl IntoIterator<Item = (Labels, f64)>) {
        self.add_all(name, help, samples.into_iter().collect());
    }

    /// Adds a metric that has one sample and no labels.
    pub(super) fn add_one(&mut self, name: &str, help: &str, value: f64) {
        self.add_all(name, help, vec![(Labels::new(), value)]);
    }

    fn add_all(&mut self, name: &str, help: &str, samples: Vec<(Labels, f64)>) {
        if samples.is_empty() {
            return;
        }
        if let Some(name) = name.strip_suffix("_total") {
            let family = Family::<Labels, Counter<f64, AtomicU64>>::default();
            samples.into_iter().for_each(|(labels, value)| _ = family.get_or_create(&labels).inc_by(value));
            self.0.register(name, help, family);
        } else {
            let family = Family::<Labels, Gauge<f64, AtomicU64>>::default();
            samples.into_iter().for_each(|(labels, value)| _ = family.get_or_create(&labels).set(value));
            self.0.register(name, help, family);
        }
    }

    pub(super) fn encode(&self) -> Result<String, fmt::Error> {
        let mut text = String::new();
        prometheus_text::encode(&mut text, &self.0)?;
        Ok(text)
    }
}

/// Builds labels from names and values.
pub(super) fn labels<const N: usize>(pairs: [(&'static str, &str); N]) -> Labels {
    pairs.map(|(name, value)| (name, value.to_owned())).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_values_stay_text() {
        let mut exposition = Exposition::default();
        exposition.add("pulls_total", "Pulls", [(labels([("image", "a\"} 1\nb\\")]), 2.0)]);
        exposition.add("empty", "Nothing", []);
        let expected =
            "# HELP pulls_total Pulls.\n# TYPE pulls_total counter\npulls_total{image=\"a\\\"} 1\\nb\\\\\"} 2.0\n";
        assert_eq!(exposition.encode().unwrap(), expected);
    }
}

//! The requests of the last day for each Ingress, which the dashboard draws. They exist only in the daemon's memory.

use std::{collections::BTreeMap, sync::Arc};

use quorate_proto::{
    clock::Timestamp,
    rpc::metrics::{TRAFFIC_STEP, Traffic, TrafficPoint},
};

const RETENTION: i64 = 24 * 3600;

/// Enough for a day of 200 busy Ingresses. Beyond it, the oldest points go.
const MAX_POINTS: usize = 30_000;

/// The traffic by the start of its interval, and by `NAMESPACE/NAME`.
pub(super) struct History(BTreeMap<(i64, Arc<str>), Traffic>);

impl History {
    pub(super) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(super) fn add(&mut self, ingress: Arc<str>, traffic: Traffic, now: Timestamp) {
        let interval = now.as_second() / TRAFFIC_STEP * TRAFFIC_STEP;
        self.0.entry((interval, ingress)).or_default().add(traffic);
        while self
            .0
            .first_key_value()
            .is_some_and(|((time, _), _)| interval - time > RETENTION || self.0.len() > MAX_POINTS)
        {
            self.0.pop_first();
        }
    }

    pub(super) fn points(&self, namespace: &str, now: Timestamp) -> Vec<TrafficPoint> {
        let recent = self.0.iter().filter(|((time, _), _)| (0..=RETENTION).contains(&(now.as_second() - time)));
        let own = recent.filter_map(|((time, name), traffic)| {
            let ingress = name.strip_prefix(namespace)?.strip_prefix('/')?.to_owned();
            Some(TrafficPoint { ingress, time: *time, traffic: *traffic })
        });
        own.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_sees_the_last_day_of_its_own_ingresses() {
        let mut history = History::new();
        let at = |minute: i64| Timestamp::from_second(1_800_000_000 + minute * 60).unwrap();
        for minute in 0..3000 {
            for name in ["shop/web", "shop2/web"] {
                history.add(name.into(), Traffic { requests: 2, errors: 1, seconds: 0.5 }, at(minute));
            }
        }
        let points = history.points("shop", at(2999));
        assert_eq!((points.len(), history.0.len()), (144, 290));
        assert!(points.iter().all(|point| point.traffic == Traffic { requests: 20, errors: 10, seconds: 5.0 }));
    }
}

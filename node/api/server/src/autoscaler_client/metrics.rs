//! Requests to the custom and external metrics APIs.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::Method;
use quorate_objects::{
    k8s::apimachinery::pkg::api::resource::Quantity as Text,
    kinds::{APISERVICES, NAMESPACES},
    meta::quantity::Quantity,
};
use quorate_policy::workload::autoscaler::{
    MetricAnswer, MetricQuery, MetricSubject, MetricValue, ObjectReference, RequestError,
};
use serde::Deserialize;
use url::form_urlencoded;

use super::{AutoscalerClient, api_path, malformed};
use crate::aggregation::Delegation;

/// An API group of metrics adapters.
struct MetricsApi {
    group: &'static str,
    /// The supported versions, the preferred one first. They differ only in fields that are not read.
    versions: &'static [&'static str],
}

const CUSTOM: MetricsApi = MetricsApi { group: "custom.metrics.k8s.io", versions: &["v1beta2", "v1beta1"] };

const EXTERNAL: MetricsApi = MetricsApi { group: "external.metrics.k8s.io", versions: &["v1beta1"] };

/// A `MetricValueList` or an `ExternalMetricValueList`.
#[derive(Deserialize)]
struct ValueList {
    /// Go encodes an empty list as `null`.
    items: Option<Vec<Item>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Item {
    described_object: Option<DescribedObject>,
    value: Text,
}

#[derive(Deserialize)]
struct DescribedObject {
    #[serde(default)]
    name: String,
}

impl AutoscalerClient {
    /// Asks a metrics adapter for the values of a metric.
    ///
    /// # Errors
    /// Fails if no adapter is installed, or if it gives no valid answer in time.
    pub fn read_metric<'a>(&'a self, query: &'a MetricQuery) -> BoxFuture<'a, MetricAnswer> {
        Box::pin(async move {
            let server = self.adapter(if query.subject == MetricSubject::External { &EXTERNAL } else { &CUSTOM })?;
            let path = self.metric_path(&server, query).await?;
            let list: ValueList = self.call(&query.namespace, &server, Method::GET, &path, Bytes::new()).await?;
            let items = list.items.unwrap_or_default();
            if matches!(query.subject, MetricSubject::Object(_)) && items.len() > 1 {
                return Err(RequestError::Malformed(format!("it has {} values for one object", items.len())));
            }
            items.into_iter().map(parse_item).collect()
        })
    }

    /// Chooses the version of a metrics API. One that is available comes before a preferred one.
    fn adapter(&self, api: &MetricsApi) -> Result<Delegation, RequestError> {
        let snapshot = self.snapshot();
        let ranked = self.delegations(api.group).into_iter().filter_map(|server| {
            let preference = api.versions.iter().position(|version| *version == server.version)?;
            let service = snapshot.find(&APISERVICES, None, &format!("{}.{}", server.version, server.group));
            let is_available = service.is_some_and(|service| service.object.is_true("Available"));
            Some(((!is_available, preference), server))
        });
        let best = ranked.min_by_key(|(rank, _)| *rank);
        best.map(|(_, server)| server).ok_or(RequestError::NoAdapter(api.group))
    }

    /// Returns the path and the query string that Kubernetes' clients send for a metric.
    async fn metric_path(&self, server: &Delegation, query: &MetricQuery) -> Result<String, RequestError> {
        let namespace = query.namespace.as_str();
        let metric = query.metric.as_str();
        let series = ("metricLabelSelector", query.metric_selector.as_str());
        Ok(match &query.subject {
            MetricSubject::External => {
                // The name takes the place of a resource, which Kubernetes' client writes in lower case.
                let path = api_path(server, &["namespaces", namespace, metric.to_lowercase().as_str()]);
                with_selectors(path, &[("labelSelector", query.metric_selector.as_str())])
            }
            MetricSubject::Pods(pods) => {
                let path = api_path(server, &["namespaces", namespace, "pods", "*", metric]);
                with_selectors(path, &[("labelSelector", pods.as_str()), series])
            }
            // The name is ignored, because an autoscaler may not read the metrics of another namespace.
            MetricSubject::Object(object) if object.group().is_empty() && object.kind == NAMESPACES.kind => {
                with_selectors(api_path(server, &["namespaces", namespace, "metrics", metric]), &[series])
            }
            MetricSubject::Object(object) => {
                let resource = self.qualified_resource(object).await?;
                let path =
                    api_path(server, &["namespaces", namespace, resource.as_str(), object.name.as_str(), metric]);
                with_selectors(path, &[series])
            }
        })
    }

    /// Returns the resource of an object with its group, such as `ingresses.networking.k8s.io`.
    async fn qualified_resource(&self, object: &ObjectReference) -> Result<String, RequestError> {
        let known = self
            .snapshot()
            .kinds()
            .by_group_kind(&object.api_version, &object.kind)
            .map(|kind| kind.plural.to_string());
        let plural = match known {
            Some(plural) => plural,
            None => self.discover(object).await?.1.name,
        };
        Ok(if object.group().is_empty() { plural } else { format!("{plural}.{}", object.group()) })
    }
}

/// Appends the selectors that are not empty as a query string.
fn with_selectors(path: String, selectors: &[(&str, &str)]) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    for (name, selector) in selectors.iter().filter(|(_, selector)| !selector.is_empty()) {
        query.append_pair(name, selector);
    }
    let query = query.finish();
    if query.is_empty() { path } else { path + "?" + query.as_str() }
}

fn parse_item(item: Item) -> Result<MetricValue, RequestError> {
    let millis = item.value.0.parse::<Quantity>().map_err(|error| malformed(&error))?.millis();
    // Go converts NaN and infinity to the smallest integer. As a value, it would cause a scale-down.
    if millis == i64::MIN {
        return Err(RequestError::Malformed("a value is not a finite number".to_owned()));
    }
    Ok(MetricValue { object: item.described_object.map(|object| object.name).unwrap_or_default(), millis })
}

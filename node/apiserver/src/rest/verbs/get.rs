//! What a GET asks the node: one object, a list, a watch, or a log.
//!
//! Invariant: a parameter that would change the answer and is not honoured is refused.

use quorate_proto::{
    clock::Timestamp,
    kv::{query::Read, txn::Revision},
    rpc::{Logs, Reference, Request, Selection, Shape},
};

use crate::rest::{
    negotiation::Form,
    query::Query,
    route::{Part, Target},
    status::{Failure, Why},
};

/// What is to be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reading {
    /// One object.
    One(Reference, Read),
    /// The number of replicas of an object.
    Scale(Reference, Read),
    /// One object, as a table of one row.
    Row(Selection),
    /// Objects.
    List(Selection),
    /// What happens to objects.
    Watch(Watch),
    /// What a pod wrote.
    Log(Log),
}

/// What happens to objects, and how it is told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Watch {
    pub(crate) selection: Selection,
    /// Only what happened after this revision; `None`: what exists first.
    pub(crate) after: Option<Revision>,
    pub(crate) bookmarks: bool,
    /// Whether a bookmark is to say that all that exists was told.
    pub(crate) marks_beginning: bool,
    /// When it ends by itself.
    pub(crate) seconds: Option<u32>,
}

/// What a pod wrote, and how much of it is told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Log {
    pub(crate) request: Request,
    /// The most bytes.
    pub(crate) limit: usize,
}

impl Watch {
    pub(crate) fn request(&self) -> Request {
        Request::WatchFrom { selection: self.selection.clone(), after: self.after }
    }
}

/// What a GET asks for.
pub(crate) fn reading(target: &Target, query: &Query, form: Form) -> Result<Reading, Failure> {
    let read = query.read()?;
    match (target.part, &target.name) {
        (Part::Log, Some(pod)) => log(target, pod, query).map(Reading::Log),
        (Part::Scale, Some(_)) => Ok(Reading::Scale(target.reference(), read)),
        (Part::Whole | Part::Status, Some(name)) if matches!(form, Form::Table(..)) => {
            let fields = format!("metadata.name={name}");
            Ok(Reading::Row(Selection { fields, ..selection(target, query, form.shape(), read) }))
        }
        (Part::Whole | Part::Status, Some(_)) => Ok(Reading::One(target.reference(), read)),
        (Part::Whole, None) if query.flag("watch") => {
            let marks_beginning = query.flag("sendInitialEvents");
            let after = match read {
                Read::AtLeast(revision) if !marks_beginning => Some(revision),
                _ => None,
            };
            let bookmarks = query.flag("allowWatchBookmarks");
            // To Kubernetes 0 is no limit: programs say so that want to watch for ever.
            let seconds = query.number::<u32>("timeoutSeconds")?.filter(|seconds| *seconds > 0);
            let selection = selection(target, query, form.shape(), read);
            Ok(Reading::Watch(Watch { selection, after, bookmarks, marks_beginning, seconds }))
        }
        (Part::Whole, None) => Ok(Reading::List(selection(target, query, form.shape(), read))),
        _ => Err(Failure::new(Why::Method, "this is not there to be read", "`kubectl api-resources` shows what is")),
    }
}

/// The objects that a request selects.
pub(crate) fn selection(target: &Target, query: &Query, shape: Shape, read: Read) -> Selection {
    Selection {
        kind: target.kind.qualified(),
        namespace: target.namespace.clone(),
        labels: query.text("labelSelector").to_owned(),
        fields: query.text("fieldSelector").to_owned(),
        shape,
        read,
    }
}

fn log(target: &Target, pod: &str, query: &Query) -> Result<Log, Failure> {
    let since = match query.text("sinceTime") {
        "" => None,
        text => Some(text.parse::<Timestamp>().map_err(|_| {
            Failure::bad(format!("`sinceTime` is a time, not `{text}`")).hint("write 2027-01-15T08:00:00Z")
        })?),
    };
    let since_seconds = query.number("sinceSeconds")?;
    if since.is_some() && since_seconds.is_some() {
        return Err(Failure::bad("`sinceTime` and `sinceSeconds` both say from when on").hint("leave one out"));
    }
    let logs = Logs {
        namespace: target.namespace.clone().unwrap_or_default(),
        pod: pod.to_owned(),
        container: Some(query.text("container")).filter(|name| !name.is_empty()).map(str::to_owned),
        follow: query.flag("follow"),
        previous: query.flag("previous"),
        tail: query.number("tailLines")?,
        since_seconds,
        timestamps: query.flag("timestamps"),
        forwarded: false,
    };
    let limit = query.number("limitBytes")?.unwrap_or(usize::MAX);
    Ok(Log { request: logs.request(since), limit })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rest::{
        negotiation::Beside,
        route::{self, Place},
    };

    /// What the node is asked for a path and what stands behind its `?`.
    fn asked(uri: &str, form: Form) -> Result<Reading, Failure> {
        let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
        let Some(Place::Objects(target)) = route::find(path) else { panic!("{path}") };
        reading(&target, &Query::parse(Some(query)), form)
    }

    fn pods(labels: &str, read: Read) -> Selection {
        Selection {
            kind: "pod".to_owned(),
            namespace: Some("shop".to_owned()),
            labels: labels.to_owned(),
            fields: String::new(),
            shape: Shape::Objects,
            read,
        }
    }

    const PODS: &str = "/api/v1/namespaces/shop/pods";
    const TABLE: Form = Form::Table("meta.k8s.io/v1", Beside::Metadata);

    #[test]
    fn kubectl_get_pods_with_a_label_is_a_list_of_rows_and_objects() {
        let uri = format!("{PODS}?labelSelector=app%3Dweb%2Ctier+in+%28a%29&limit=500");
        let selection = Selection { shape: Shape::Both, ..pods("app=web,tier in (a)", Read::Linearizable) };
        assert_eq!(asked(&uri, TABLE), Ok(Reading::List(selection)));
    }

    #[test]
    fn one_object_is_read_by_name_also_as_a_row() {
        let web = Reference { kind: "pod".into(), namespace: Some("shop".into()), name: "web".into() };
        assert_eq!(asked(&format!("{PODS}/web"), Form::Whole), Ok(Reading::One(web, Read::Linearizable)));
        let Ok(Reading::Row(selection)) = asked(&format!("{PODS}/web"), TABLE) else { panic!("no row") };
        assert_eq!(selection.fields, "metadata.name=web");
    }

    #[test]
    fn a_watch_goes_on_from_the_revision_of_a_list_or_begins_with_what_exists() {
        let watch = |query: &str| match asked(&format!("{PODS}?watch=1&{query}"), Form::Whole) {
            Ok(Reading::Watch(watch)) => watch,
            other => panic!("{other:?}"),
        };
        let informer = watch("resourceVersion=42&allowWatchBookmarks=true&timeoutSeconds=300");
        assert_eq!((informer.after, informer.bookmarks, informer.seconds), (Some(Revision(42)), true, Some(300)));
        let streaming = "sendInitialEvents=true&resourceVersion=42&resourceVersionMatch=NotOlderThan";
        let streaming = watch(streaming);
        assert_eq!((streaming.after, streaming.marks_beginning), (None, true));
        assert_eq!(streaming.selection, pods("", Read::AtLeast(Revision(42))));
        assert_eq!(watch("resourceVersion=0").selection.read, Read::Stale);
        assert_eq!(watch("").after, None);
        assert_eq!(watch("timeoutSeconds=0").seconds, None, "it goes on");
    }

    #[test]
    fn a_log_is_cut_as_kubectl_asks_and_what_cannot_be_done_is_said() {
        let log = |query: &str| match asked(&format!("{PODS}/web/log?{query}"), Form::Whole) {
            Ok(Reading::Log(log)) => Ok((log.request, log.limit)),
            Ok(other) => panic!("{other:?}"),
            Err(failure) => Err(failure.refusal.because),
        };
        let logs = Logs {
            namespace: "shop".into(),
            pod: "web".into(),
            container: Some("app".into()),
            follow: true,
            previous: false,
            tail: Some(10),
            since_seconds: None,
            timestamps: false,
            forwarded: false,
        };
        let query = "follow=true&tailLines=10&container=app";
        assert_eq!(log(query), Ok((Request::Logs(logs.clone()), usize::MAX)));
        let since = Request::LogsSince { logs, since: 1_800_000_000 };
        assert_eq!(log(&format!("{query}&sinceTime=2027-01-15T08%3A00%3A00Z&limitBytes=5")), Ok((since, 5)));

        assert_eq!(log("sinceTime=yesterday").unwrap_err(), "`sinceTime` is a time, not `yesterday`");
        assert!(log("sinceTime=2027-01-15T08:00:00Z&sinceSeconds=5").unwrap_err().contains("both"));
        assert_eq!(log("limitBytes=-1").unwrap_err(), "`limitBytes` is a number, not `-1`");
    }
}

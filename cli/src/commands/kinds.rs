//! `quorate kinds`: the kinds of objects there are, and what they are called. Needs no cluster.
//!
//! Invariant: it is the registry by which everything is served.

use quorate_objects::{kinds::Kind, schema};

use crate::{
    error::Failure,
    output::{Aligned, Console},
};

pub(crate) fn run(console: &mut Console<'_>) -> Result<(), Failure> {
    let row = |kind: &Kind| {
        let [name, called] = [kind.plural, kind.kind].map(str::to_owned);
        vec![name, kind.short.join(","), kind.api_version(), kind.namespaced.to_string(), called]
    };
    let headings = ["NAME", "SHORTNAMES", "APIVERSION", "NAMESPACED", "KIND"].map(str::to_owned).to_vec();
    let rows: Vec<_> = std::iter::once(headings).chain(schema::kinds().map(row)).collect();
    Ok(Aligned::default().print(&rows, console.out)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_listed_with_all_their_names_and_those_of_the_cluster_itself_are_not() {
        let (mut out, mut err) = (Vec::new(), Vec::<u8>::new());
        run(&mut Console { out: &mut out, err: &mut err }).unwrap();
        let told = String::from_utf8(out).unwrap();
        let lines: Vec<Vec<&str>> = told.lines().map(|line| line.split_whitespace().collect()).collect();
        assert!(lines.contains(&vec!["deployments", "deploy", "apps/v1", "true", "Deployment"]), "{told}");
        assert!(!told.contains("jointokens"), "{told}");
    }
}

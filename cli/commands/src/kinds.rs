//! `quorate kinds`: list resource kinds and their names, without a cluster.
//!
//! The list comes from the registry that the API server uses.

use quorate_client::{
    error::CliError,
    output::{self, Console},
};
use quorate_objects::kinds::Kind;
use quorate_schema::schema;

/// Prints the table of built-in kinds.
pub fn run(console: &mut Console<'_>) -> Result<(), CliError> {
    let row = |kind: &Kind| {
        let [name, called] = [&*kind.plural, &*kind.kind].map(str::to_owned);
        vec![name, kind.short.join(","), kind.api_version(), kind.namespaced.to_string(), called]
    };
    let headings = ["NAME", "SHORTNAMES", "APIVERSION", "NAMESPACED", "KIND"];
    Ok(output::table(&headings, schema::kinds().map(row), console.out)?)
}

#[cfg(test)]
mod tests {
    use quorate_client::output::Escaping;

    use super::*;

    #[test]
    fn lists_public_kinds_with_all_names() {
        let (mut out, mut err) = (Vec::new(), Vec::<u8>::new());
        run(&mut Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) }).unwrap();
        let output = String::from_utf8(out).unwrap();
        let lines: Vec<Vec<&str>> = output.lines().map(|line| line.split_whitespace().collect()).collect();
        assert!(lines.contains(&vec!["deployments", "deploy", "apps/v1", "true", "Deployment"]), "{output}");
        assert!(!output.contains("jointokens"), "{output}");
    }
}

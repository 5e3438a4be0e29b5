//! Import cycle check: the top-level modules of every library crate form an acyclic graph, as do the
//! children of some of them, and the modules of the raft crate follow its layering.

mod graph;
mod imports;
mod tests;
mod tokens;

use std::fs;

use quorate_repo::sources::{files, root};

use self::graph::ModuleGraph;

/// Top-level modules, each with the root of its crate, whose files must not import each other in a cycle.
const ACYCLIC_MODULES: &[(&str, &str)] = &[("cli/compose/convert/src/lib.rs", "convert")];

/// Raft modules that import no other module.
const RAFT_LEAVES: &[&str] = &["config", "record"];

/// Raft modules that hold the state, and the modules above them that they must not import.
const RAFT_STATE_LAYER: &[&str] = &["mvcc", "storage"];
const RAFT_REPLICATION_LAYER: &[&str] = &["consensus", "store", "transport"];

/// The raft crate's public interface, which no other module imports.
const RAFT_TOP: &str = "store";

/// Returns the directories of the workspace members.
fn workspace_members() -> Vec<String> {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let (list, _) = manifest.split_once("members = [").unwrap().1.split_once(']').unwrap();
    list.split('"').skip(1).step_by(2).map(str::to_owned).collect()
}

#[test]
fn top_level_modules_have_no_import_cycles() {
    let sources = files(".rs");
    let roots = workspace_members().into_iter().map(|member| format!("{member}/src/lib.rs"));
    let roots: Vec<_> = roots.filter(|root| sources.contains_key(root)).collect();
    assert!(roots.len() > 10, "the library crates of the workspace were not found");
    let cycles: Vec<_> = roots.iter().flat_map(|root| ModuleGraph::build(&sources, root).cycles()).collect();
    assert!(cycles.is_empty(), "import cycles; move the shared items into a lower module:\n{}", cycles.join("\n"));
}

#[test]
fn listed_modules_have_no_inner_import_cycles() {
    let sources = files(".rs");
    for (root, module) in ACYCLIC_MODULES {
        let graph = ModuleGraph::build_below(&sources, root, module);
        assert!(graph.edges().next().is_some(), "{root}: no imports were found below `{module}`");
        let cycles = graph.cycles();
        assert!(cycles.is_empty(), "import cycles; move the shared items into a lower module:\n{}", cycles.join("\n"));
    }
}

#[test]
fn raft_modules_follow_the_layering() {
    let graph = ModuleGraph::build(&files(".rs"), "raft/src/lib.rs");
    for module in [RAFT_LEAVES, RAFT_STATE_LAYER, RAFT_REPLICATION_LAYER].concat() {
        assert!(graph.edges().any(|(from, to, _)| module == from || module == to), "raft has no module `{module}`");
    }
    let is_forbidden = |from: &str, to: &str| {
        to == RAFT_TOP
            || RAFT_LEAVES.contains(&from)
            || RAFT_STATE_LAYER.contains(&from) && RAFT_REPLICATION_LAYER.contains(&to)
    };
    let forbidden = graph.edges().filter(|(from, to, _)| is_forbidden(from, to));
    let violations: Vec<_> = forbidden.map(|(from, to, location)| format!("{location}: {from} -> {to}")).collect();
    assert!(violations.is_empty(), "forbidden import in the raft crate:\n  {}", violations.join("\n  "));
}

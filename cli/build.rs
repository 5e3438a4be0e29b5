//! Build script that links the functions that every node runs next to each other.
//!
//! The kernel reads and maps a program in blocks of 64 KiB or more. Scattered among the others, these
//! functions would keep most of it resident. See `docs/decisions/0046-link-hot-functions-together.md`.

use std::{env, error::Error, fmt::Write as _, fs, path::Path};

/// Prefixes of symbols, one per line, in link order. One that matches nothing has no effect.
const HOT_FUNCTIONS: &str = "hot-functions.txt";

fn main() -> Result<(), Box<dyn Error>> {
    // Not every linker understands `INSERT`, but the default ones do.
    let has_custom_linker = env::var("CARGO_ENCODED_RUSTFLAGS")?.contains("fuse-ld");
    if env::var("PROFILE")? != "release" || has_custom_linker {
        println!("cargo:rerun-if-changed=build.rs");
        return Ok(());
    }
    println!("cargo:rerun-if-changed={HOT_FUNCTIONS}");
    let mut patterns = String::new();
    for prefix in fs::read_to_string(HOT_FUNCTIONS)?.lines() {
        if !prefix.is_empty() && !prefix.starts_with('#') {
            writeln!(patterns, "*(.text.{prefix}* .text.unlikely.{prefix}*)")?;
        }
    }
    let script = format!("SECTIONS {{ .text.hot : {{ *(.text.startup*)\n{patterns} }} }} INSERT BEFORE .text;\n");
    let path = Path::new(&env::var("OUT_DIR")?).join("hot-functions.ld");
    fs::write(&path, script)?;
    println!("cargo:rustc-link-arg-bins=-T{}", path.display());
    Ok(())
}

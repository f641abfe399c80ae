//! Checks that libsqlite3-sys has compiled SQLite with the options of `.cargo/config.toml`. Cargo reads that file only if
//! it runs inside the source tree, and a variable of the same name takes precedence.

use std::env;

const REQUIRED_OPTIONS: [&str; 3] =
    ["SQLITE_ENABLE_DBPAGE_VTAB", "SQLITE_ENABLE_MATH_FUNCTIONS", "SQLITE_MAX_VARIABLE_NUMBER=250000"];

fn main() {
    println!("cargo::rerun-if-env-changed=LIBSQLITE3_FLAGS");
    println!("cargo::rerun-if-env-changed=LIBSQLITE3_SYS_USE_PKG_CONFIG");
    let flags = env::var("LIBSQLITE3_FLAGS").unwrap_or_default();
    let is_set = |option: &&str| flags.split_whitespace().any(|flag| flag.trim_start_matches("-D") == *option);
    if let Some(option) = REQUIRED_OPTIONS.iter().find(|option| !is_set(option)) {
        println!(
            "cargo::error=the bundled SQLite needs {option} in LIBSQLITE3_FLAGS; run cargo in the source tree with that \
             variable unset, or set it as .cargo/config.toml does"
        );
    }
    if env::var("LIBSQLITE3_SYS_USE_PKG_CONFIG").is_ok_and(|value| value != "0") {
        println!(
            "cargo::error=the system's SQLite cannot replace the bundled one; unset LIBSQLITE3_SYS_USE_PKG_CONFIG"
        );
    }
}

//! Generates the variants that the model checker tests. A variant is a copy of the production sources where threads
//! meet, ported to the checker's locks, threads and channels. One variant has the sources unchanged, and each known
//! mistake gets a variant that reintroduces it.
//!
//! The production code needs no feature, hook or second implementation for this. If a source changes so that a
//! mistake no longer applies, or uses a primitive that is not listed here, this build fails with an explanation.
// A build script reports errors by panicking.
#![allow(clippy::expect_used, clippy::panic)]

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

#[path = "mistakes.rs"]
mod mistakes;
use mistakes::{MISTAKES, Mistake};

/// The sources under test, by module name, and whether they belong to capi (whose `crate::` is the variant itself)
/// or to the engine (whose `crate::` is the engine as built).
const SOURCES: [(&str, &str); 14] = [
    ("error", "capi/src/error.rs"),
    ("fork", "capi/src/fork.rs"),
    ("json", "capi/src/json.rs"),
    ("handle_cell", "capi/src/handle_cell.rs"),
    ("machine", "capi/src/machine.rs"),
    ("open_requests", "capi/src/open_requests.rs"),
    ("panic", "capi/src/panic.rs"),
    ("pointer", "capi/src/pointer.rs"),
    ("queue", "capi/src/queue.rs"),
    ("record", "capi/src/record.rs"),
    ("sink", "capi/src/sink.rs"),
    ("wake", "capi/src/wake.rs"),
    ("machine_thread", "engine/src/machine_thread.rs"),
    ("inbox", "engine/src/node/inbox.rs"),
];

/// The modules of `src/scenarios`. Every variant includes all of them.
const SCENARIOS: [&str; 5] = ["answering", "ending", "machines", "node", "queueing"];

/// The modules that keep the standard library's atomics and locks. `fork` and `handle_cell` are small tables that never
/// block a thread for long. They are also static, and would outlive one execution of the checker.
const AS_IT_IS: [&str; 2] = ["fork", "handle_cell"];

fn main() {
    let out = PathBuf::from(env::var("OUT_DIR").expect("cargo names OUT_DIR"));
    let here = PathBuf::from(env::var("CARGO_MANIFEST_DIR").expect("cargo names the crate"));
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed=mistakes.rs");
    let mut tree = world(&out, &here, "right", None);
    for mistake in &MISTAKES {
        println!("cargo:rustc-check-cfg=cfg({})", mistake.name);
        // Every build checks that the mistake still applies, but compiling a variant takes seconds.
        let variant = world(&out, &here, mistake.name, Some(mistake));
        if cfg!(feature = "mistakes") {
            println!("cargo:rustc-cfg={}", mistake.name);
            tree.push_str(&variant);
        }
    }
    fs::write(out.join("worlds.rs"), tree).expect("OUT_DIR can be written");
}

fn world(out: &Path, here: &Path, name: &str, mistake: Option<&Mistake>) -> String {
    let dir = out.join(name);
    fs::create_dir_all(&dir).expect("OUT_DIR can be written");
    let mut tree = format!("#[allow(warnings, clippy::all, clippy::restriction)]\npub mod {name} {{\n");
    tree.push_str("    pub const RAFTIFY_TIMEOUT_NONE: i64 = -1;\n    pub const RAFTIFY_TIMEOUT_DEFAULT: i64 = -2;\n");
    let mut made = false;
    for (module, path) in SOURCES {
        let source = here.join("../..").join(path);
        println!("cargo:rerun-if-changed={}", source.display());
        let text = fs::read_to_string(&source).unwrap_or_else(|e| panic!("cannot read {path}: {e}"));
        let mut text = without_comments(&text);
        if let Some(mistake) = mistake.filter(|mistake| mistake.file == path) {
            for (right, wrong) in mistake.changes {
                let times = text.matches(right).count();
                assert_eq!(
                    times, 1,
                    "{path} has changed: the mistake {name:?} must be put into it anew; not found once:\n{right}"
                );
                text = text.replace(right, wrong);
            }
            made = true;
        }
        let file = dir.join(format!("{module}.rs"));
        let text = translate(name, module, path, &text);
        if fs::read_to_string(&file).ok().as_deref() != Some(&text) {
            fs::write(&file, text).expect("OUT_DIR can be written");
        }
        writeln!(tree, "    #[path = {:?}]\n    pub mod {module};", file.display().to_string()).expect("a string");
    }
    assert!(made || mistake.is_none(), "the mistake {name:?} is in no source of the border");
    for scenario in SCENARIOS {
        let file = here.join("src/scenarios").join(format!("{scenario}.rs"));
        println!("cargo:rerun-if-changed={}", file.display());
        writeln!(tree, "    #[path = {:?}]\n    pub mod {scenario};", file.display().to_string()).expect("a string");
    }
    tree.push_str("}\n");
    tree
}

/// Removes comment lines, so that a mistake still applies after a comment is reworded.
fn without_comments(text: &str) -> String {
    text.split_inclusive('\n').filter(|line| !line.trim_start().starts_with("//")).collect()
}

fn translate(world: &str, module: &str, path: &str, text: &str) -> String {
    // A variant does not include the sources' own tests.
    let own = ["#[cfg(test)]\nmod tests", "#[cfg(test)]\n#[path"];
    let text = own.iter().fold(text, |text, tests| text.split(tests).next().unwrap_or_default());
    let mut text = text.replace("#[unsafe(no_mangle)]\n", "");
    let home = if path.starts_with("engine/") { "raftify_engine::".into() } else { format!("crate::{world}::") };
    text = text.replace("crate::", &home);
    text = text.replace("raftify_engine::machine_thread::", &format!("crate::{world}::machine_thread::"));
    if !AS_IT_IS.contains(&module) {
        text = text.replace("std::sync::", "shuttle::sync::").replace("std::thread::", "shuttle::thread::");
        text = text.replace("thread_local!", "shuttle::thread_local!");
        text = text.replace("tokio::sync::mpsc", "crate::channel::mpsc");
        text = text
            .replace("rustix::io::read(", "crate::system::read(")
            .replace("rustix::io::write(", "crate::system::write(");
        for left in ["std::sync", "std::thread", "tokio::", "parking_lot", "crossbeam"] {
            assert!(
                !text.contains(left),
                "{path} uses {left}, which the checker does not see: teach tests/concurrency/build.rs"
            );
        }
    }
    text
}

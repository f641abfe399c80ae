//! A run as a script: its seed, its profile, and everything that came from outside. A script is
//! replayed without drawing clients and faults, so it keeps its meaning when those are drawn
//! differently (S20, separate random streams).

use std::cell::{Cell, RefCell};
use std::panic::AssertUnwindSafe;
use std::sync::Once;

use serde::{Deserialize, Serialize};

use super::act::Step;
use super::draws::Draws;
use super::event::Event;
use super::profile::Profile;
use super::run::{Summary, drawing, live};
use super::world::World;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Script {
    /// What was wrong, in one line.
    pub what: String,
    /// The known bug with which the script fails. A script of a real fault has none.
    #[serde(default)]
    pub bug: Option<String>,
    pub seed: u64,
    pub profile: Profile,
    pub steps: Vec<Step>,
}

/// The end of a run that broke a promise.
#[derive(Clone, Debug)]
pub struct Failure {
    pub message: String,
    pub script: Script,
}

impl Failure {
    /// Returns the broken promise without the numbers of this run.
    pub fn kind(message: &str) -> String {
        let text = message.split("VIOLATION: ").last().unwrap_or(message);
        let words = text.split(|c: char| !c.is_alphabetic()).filter(|word| word.len() > 2);
        words.take(6).collect::<Vec<_>>().join(" ")
    }
}

thread_local! {
    static SILENT: Cell<bool> = const { Cell::new(false) };
    static LAST: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Runs `body`. If it panics, returns the text of the panic without printing it.
fn quietly<T>(body: impl FnOnce() -> T) -> Result<T, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if SILENT.get() {
                LAST.set(info.to_string());
            } else {
                before(info);
            }
        }));
    });
    let was = SILENT.replace(true);
    let result = std::panic::catch_unwind(AssertUnwindSafe(body));
    SILENT.set(was);
    result.map_err(|_| LAST.take())
}

fn watched(seed: u64, world: &mut World) -> Result<Summary, Box<Failure>> {
    let profile = world.profile.clone();
    quietly(|| live(world)).map_err(|message| {
        let steps = world.steps.clone();
        let what = Failure::kind(&message);
        Box::new(Failure { message, script: Script { what, bug: None, seed, profile, steps } })
    })
}

/// Runs one seed, with a change to its profile.
pub fn try_seed(seed: u64, change: impl FnOnce(&mut Profile)) -> Result<Summary, Box<Failure>> {
    let mut draws = Draws::new(seed);
    let mut profile = Profile::drawn(&mut draws);
    change(&mut profile);
    let mut world = drawing(seed, profile, draws, false);
    watched(seed, &mut world)
}

impl Script {
    fn world(&self, told: bool) -> World {
        let mut world = World::new(self.seed, self.profile.clone(), Draws::new(self.seed), told);
        for step in &self.steps {
            world.schedule(step.at, Event::Act(Box::new(step.act.clone())));
        }
        world
    }

    /// Runs exactly this script. Panics if a promise is broken.
    pub fn run(&self, told: bool) -> Summary {
        live(&mut self.world(told))
    }

    pub fn try_run(&self) -> Result<Summary, Box<Failure>> {
        watched(self.seed, &mut self.world(false))
    }
}

/// Reads the scripts in `sim/kept`.
pub fn kept() -> Vec<Script> {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("kept");
    let mut paths: Vec<_> = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|f| f.path()).collect();
    paths.sort();
    let json = paths.iter().filter(|path| path.extension().is_some_and(|e| e == "json"));
    let read = |path: &std::path::PathBuf| {
        let text = std::fs::read_to_string(path).expect("a kept script can be read");
        serde_json::from_str(&text).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
    };
    json.map(read).collect()
}

//! Replays the seeds and the saved corpus of every target, or with the quick budget a sample.
//!
//! This is a single test, because memory use is measured process-wide.

use std::fs;
use std::path::Path;

use quorate_conformance::budget;
use quorate_fuzz::TARGETS;

#[test]
fn seeds_and_corpus_satisfy_all_invariants() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus");
    let mut played = 0;
    for target in TARGETS {
        target.prepare();
        let seeds = target.seeds();
        assert!(!seeds.is_empty(), "{target:?} has no seed");
        for (number, seed) in seeds.iter().enumerate() {
            println!("{target:?}, seed {number}");
            target.judge(seed);
            // At each offset, try a truncation and a bit flip.
            for at in (0..seed.len().min(2_000)).step_by(budget(11, 1, 1)) {
                target.judge(&seed[..at]);
                let mut changed = seed.clone();
                changed[at] ^= 1 << (at % 8);
                target.judge(&changed);
            }
        }
        let directory = corpus.join(target.name);
        // A new target has no corpus directory yet.
        for file in fs::read_dir(&directory).into_iter().flatten().step_by(budget(4, 1, 1)) {
            let path = file.unwrap().path();
            println!("{}", path.display());
            target.judge(&fs::read(&path).unwrap());
            played += 1;
        }
    }
    let known: Vec<_> = TARGETS.iter().map(|target| target.name).collect();
    for directory in fs::read_dir(&corpus).unwrap() {
        let name = directory.unwrap().file_name().into_string().unwrap();
        assert!(known.contains(&&*name), "corpus/{name} matches no target");
    }
    println!("{played} inputs");
}

//! The same inputs give the same outputs.

use super::factory::EngineFactory;
use super::restarts;
use super::world::World;

/// Two runs with the same seed produce identical outputs. An engine must not depend on a real
/// clock, an unseeded random source or hash map order.
pub fn the_same_seed_gives_the_same_outputs<F: EngineFactory>(factory: &F) {
    let case = "the_same_seed_gives_the_same_outputs";
    for seed in 0..factory.seeds() {
        let run = || {
            let mut world = World::open_traced(case, factory, seed);
            restarts::run_faults(&mut world);
            world.finish();
            world.into_trace()
        };
        let (first, second) = (run(), run());
        let differs = first.iter().zip(&second).position(|(first, second)| first != second);
        if let Some(step) = differs {
            panic!(
                "{case}: the same inputs give the same outputs (seed {seed}, step {step}); first \
                 {}, then {}",
                first[step], second[step]
            );
        }
        assert_eq!(first.len(), second.len(), "{case}: two runs of seed {seed} have equal length");
    }
}

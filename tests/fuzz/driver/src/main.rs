//! Runs libFuzzer on the target named in `QUORATE_FUZZ_TARGET`.

#![no_main]

use std::sync::LazyLock;

use quorate_fuzz::Target;

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name =
        std::env::var("QUORATE_FUZZ_TARGET").expect("QUORATE_FUZZ_TARGET is set; use tests/fuzz/run");
    quorate_fuzz::target(&name).expect("the target exists; tests/fuzz/run lists all targets")
});

libfuzzer_sys::fuzz_target!(
    init: {
        // Replace libFuzzer's panic hook, which aborts on every panic. A panic that our code
        // catches is not a crash, and an uncaught one still aborts the process.
        TARGET.prepare();
    },
    |bytes: &[u8]| TARGET.judge(bytes)
);

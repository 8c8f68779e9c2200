//! Checks the assumptions behind the exceptions in `deny.toml`: only the `core` module uses `raft`,
//! and nothing is encoded or decoded as protobuf, not even trusted bytes.

use quorate_conformance::each_source;

#[test]
fn no_byte_reaches_protobuf() {
    // Calls that encode or decode with `protobuf` 2, directly or through `raft`.
    const CALLS: [&str; 7] = [
        "protobuf::",
        "parse_from",
        "merge_from",
        "write_to",
        "compute_size",
        "propose_conf_change",
        "prost",
    ];
    each_source(env!("CARGO_MANIFEST_DIR"), |name, source| {
        for call in CALLS {
            assert!(!source.contains(call), "{name} contains {call:?}");
        }
    });
}

#[test]
fn only_the_core_module_uses_raft() {
    each_source(env!("CARGO_MANIFEST_DIR"), |name, source| {
        let is_core = name == "core.rs" || name.starts_with("core/");
        let imports_raft = source.lines().any(|line| {
            let line = line.trim_start();
            line.starts_with("use raft::") || line.starts_with("pub(crate) use raft::")
        });
        assert!(is_core || !imports_raft, "{name} imports the raft crate");
    });
}

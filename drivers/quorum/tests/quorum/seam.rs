//! Only the `tendermint` module uses Malachite, so that its types never appear on the wire, on disk
//! or in the public API.

use quorate_conformance::each_source;

#[test]
fn only_tendermint_module_uses_malachite() {
    each_source(env!("CARGO_MANIFEST_DIR"), |name, source| {
        let behind = name == "tendermint.rs" || name.starts_with("tendermint/");
        let named = source.contains("malachitebft_");
        assert!(behind || !named, "{name} names the core");
    });
}

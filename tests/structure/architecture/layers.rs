//! The folders of `shard/store/` are layers, and none uses an item that a higher one defines.

use super::modules::Crate;
use crate::root;

/// Returns the layers from the bottom up, which the table in ARCHITECTURE.md lists.
fn layers() -> Vec<&'static str> {
    let page = include_str!("../../../ARCHITECTURE.md");
    let (_, section) = page.split_once("## Layers of the store").expect("the heading exists");
    let rows = section.lines().skip_while(|it| !it.starts_with('|'));
    let cells = rows.map_while(|row| row.split('|').nth(1));
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect()
}

#[test]
fn no_layer_of_the_store_uses_a_higher_one() {
    let (layers, mut modules) = (layers(), Crate::default());
    modules.read(Vec::new(), root().join("shard/store/src/lib.rs"));
    let height = |path: &[String]| {
        let position = layers.iter().position(|layer| *layer == path[0]);
        position.unwrap_or_else(|| panic!("add `{}` to the layers in ARCHITECTURE.md", path[0]))
    };
    let mut report = String::new();
    for (path, module) in modules.0.iter().filter(|(path, _)| !path.is_empty()) {
        for mention in &module.mentions {
            if modules.resolve(path, mention).last().is_some_and(|it| height(it) > height(path)) {
                report += &format!("{} uses {}\n", module.file.display(), mention.join("::"));
            }
        }
    }
    assert!(report.is_empty(), "move the item down, or its user up:\n{report}");
}

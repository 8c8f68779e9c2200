//! Keeps a program from applying a command of which it would ignore a field that serde hides.
//!
//! A schema does not show such a field. Unless the programs differ in their version, the node that
//! receives the command therefore cannot tell that other members lack the field.

use std::collections::BTreeSet;

use super::catalog::GroupTypes;
use super::encoding::Encoding;
use super::fields::{Fields, is_blank};
use super::registry::Type;
use super::request::LACKS_FIELD;

/// Checks a command that this program can decode. A command that a node with the same program has
/// admitted always passes.
pub(crate) fn check(own: &Type, types: &GroupTypes, command: &[u8]) -> Result<(), String> {
    if !own.hides_fields || Encoding::of(command) == Encoding::Plain {
        return Ok(());
    }
    // A later version may drop a field on purpose, and admits a new one only with its default.
    let catalog = types.catalog();
    if own.version() > catalog.version(own.name) || catalog.expects_version(own.name) {
        return Ok(());
    }
    drop(catalog);
    ignored(own, command).map_or(Ok(()), |field| {
        Err(format!(
            "raise `VERSION` when a field changes that serde hides in the commands of type `{}`: \
             {LACKS_FIELD}{field}`",
            own.name
        ))
    })
}

fn ignored(own: &Type, command: &[u8]) -> Option<String> {
    let codec = own.codecs.command;
    let again = codec.draft(command).ok().filter(|again| again.bytes != command)?.bytes;
    let fields = Fields::of(codec, command).ok()?;
    let hidden = own.shape.commands.doubts(&fields.outline).ok()?.hidden;
    let keys: BTreeSet<_> = hidden.iter().map(|[key, _]| key.bytes.as_ptr()).collect();
    let name =
        fields.ignored(&again, |[key, it]| keys.contains(&key.bytes.as_ptr()) && !is_blank(it));
    name.map(|name| format!("{name:.128}"))
}

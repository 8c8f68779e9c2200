//! Stops a program from applying a command if it would silently ignore a *hidden* field.
//!
//! A field is hidden if serde does not reveal it to the schema, as within `#[serde(flatten)]`.
//! Unless the programs differ in their version, the node that receives the command therefore cannot
//! detect that other members lack the field.

use std::collections::BTreeMap;

use quorate_replicator::support::frozen_text::LACKS_FIELD;

use super::checkpoint::TypesState;
use super::encoding::Encoding;
use super::fields::{Fields, TRIALS_MAX, is_blank};
use super::registry::Type;
use crate::msgpack::{Form, Outline};

/// A command has a field that this program would ignore, and that the schema does not show.
#[derive(Debug, thiserror::Error)]
#[error(
    "raise `VERSION` when a field changes that serde hides in the commands of type `{name}`: \
     {LACKS_FIELD}{field}`"
)]
pub(crate) struct HiddenField {
    /// The name of the replicated type.
    name: &'static str,
    field: String,
}

/// Checks a command that this program can decode. A command that a node with the same program has
/// admitted always passes.
pub(crate) fn check(own: &Type, types: &TypesState, command: &[u8]) -> Result<(), HiddenField> {
    // Programs before protocol version 6 have admitted such commands, and their logs must replay.
    if !own.hides_fields || !types.has_trials() || Encoding::of(command) == Encoding::Plain {
        return Ok(());
    }
    // A later version may drop a field on purpose, and admits a new one only with its default.
    let catalog = types.group.catalog();
    if own.version() > catalog.version(own.name) || catalog.is_mixed(own.name) {
        return Ok(());
    }
    drop(catalog);
    ignored(own, command).map_or(Ok(()), |field| Err(HiddenField { name: own.name, field }))
}

/// The result must not depend on the order in which this process writes a hash table. So this
/// counts the names that encoding the command again has lost, instead of pairing up entries.
fn ignored(own: &Type, command: &[u8]) -> Option<String> {
    let codec = own.codecs.command;
    let again = codec.draft(command).ok().filter(|again| again.bytes != command)?.bytes;
    let (fields, mut lost) = (Fields::of(codec, command).ok()?, BTreeMap::new());
    let again = Fields::of(codec, &again).ok()?;
    count_keys(&fields.outline, 1, &mut lost);
    count_keys(&again.outline, -1, &mut lost);
    lost.retain(|_, count| *count > 0);
    if lost.is_empty() {
        return None;
    }
    let mut hidden = own.shape.commands.doubts(&fields.outline).ok()?.hidden;
    hidden.retain(|[key, value]| lost.contains_key(key.bytes) && !is_blank(value));
    let keys = Vec::from_iter(hidden.iter().map(|[key, _]| key));
    let mut suspects = fields.by_field(&keys, &codec.fields(command)).into_iter().take(TRIALS_MAX);
    suspects.find(|(_, keys)| fields.are_unknown(keys)).map(|([name, _], _)| format!("{name:.128}"))
}

/// Adds `step` to the count of each encoded name within `value`.
fn count_keys<'a>(value: &Outline<'a>, step: isize, counts: &mut BTreeMap<&'a [u8], isize>) {
    match &value.form {
        Form::List(items) => items.iter().for_each(|item| count_keys(item, step, counts)),
        Form::Map(entries) => {
            for [key, value] in entries {
                if key.text().is_some() {
                    *counts.entry(key.bytes).or_default() += step;
                }
                count_keys(value, step, counts);
            }
        }
        _ => {}
    }
}

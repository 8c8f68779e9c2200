//! Reads a whole machine from a checkpoint.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_replicator::{CheckpointReader, RestoreError};

use crate::Limits;
use crate::access::AccessState;
use crate::checkpoint::shard_loader::{ShardLoader, damaged};
use crate::cold::cooling::GroupCooling;
use crate::extension::extensions::Extensions;
use crate::group::world::World;
use crate::state::checkpoint::TypesState;
use crate::state::loader::ValueLoader;
use crate::state::registry::Registry;
use crate::store::changes::histories::Histories;
use crate::store::core::Core;
use crate::store::deadline::Deadline;
use crate::store::layout::{self, CheckpointKey, Part};
use crate::store::shard::Shard;

/// The parts of a machine that a checkpoint replaces.
pub(crate) struct Restored {
    pub(crate) core: Core,
    pub(crate) world: World,
    pub(crate) access: AccessState,
    pub(crate) types: TypesState,
}

/// Rebuilds the state from a checkpoint, validating all data before relying on it.
pub(crate) fn restore(
    reader: &mut dyn CheckpointReader,
    limits: Limits,
    (extensions, registry): (&Extensions, &Registry),
    cooling: Option<GroupCooling>,
) -> Result<Restored, RestoreError> {
    let mut restoring = RestoringMachine {
        extensions,
        cooling,
        has_format: false,
        floor: 0,
        core: Core::new(limits),
        access: AccessState::default(),
        deadlines: Vec::new(),
        shards: Vec::new(),
        current: None,
        values: ValueLoader::new(registry),
    };
    reader.visit_pairs(&mut |key, value| restoring.pair(key, value))?;
    restoring.finish_shard()?;
    let RestoringMachine { mut core, access, deadlines, shards, cooling, floor, values, .. } =
        restoring;
    let types = values.finish(&shards)?;
    core.deadlines = BTreeSet::from_iter(deadlines);
    core.histories = Histories::restored(&shards);
    let world = World::restored(&shards, cooling, Arc::clone(&types.group) as _);
    world.raise_floor(floor);
    Ok(Restored { core, world, access, types })
}

/// A machine being restored. Its indexes are built at the end, which is faster than item by item.
struct RestoringMachine<'a> {
    extensions: &'a Extensions,
    cooling: Option<GroupCooling>,
    has_format: bool,
    floor: u64,
    core: Core,
    access: AccessState,
    deadlines: Vec<Deadline>,
    /// The complete shards, in order.
    shards: Vec<Arc<Shard>>,
    current: Option<ShardLoader<'a>>,
    values: ValueLoader<'a>,
}

impl RestoringMachine<'_> {
    fn pair(&mut self, key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        // Most pairs continue the current shard, whose name need not be parsed again.
        if let Some(shard) = &mut self.current {
            match key.strip_prefix(&shard.prefix[..]).and_then(layout::parse_part) {
                Some(Part::Row { table, key }) => {
                    return shard.row(table, key, value, &mut self.deadlines);
                }
                Some(Part::Change { number }) => return shard.change(number, value),
                Some(Part::Head) | None => {}
            }
        }
        match layout::read_key(key)? {
            CheckpointKey::Format => {
                layout::check_format(value)?;
                self.has_format = true;
            }
            _ if !self.has_format => {
                return Err(RestoreError::new("it does not begin with its format version"));
            }
            CheckpointKey::Shard { shard, part } => {
                let follows = self.current.as_ref().is_none_or(|current| current.shard < shard);
                if part != Part::Head || !follows {
                    return Err(damaged("head", &shard));
                }
                let next = ShardLoader::new(shard, value, self.extensions)?;
                self.finish_shard()?;
                self.current = Some(next);
            }
            CheckpointKey::Catalog => self.values.catalog(value)?,
            CheckpointKey::Value { shard, name, key } => {
                self.finish_shard()?;
                self.values.pair(&self.shards, (&shard, name), (key, value))?;
            }
            CheckpointKey::Access => self.access = AccessState::restore(value)?,
            CheckpointKey::StateLimit => {
                self.core.limits.state_bytes_max = number("state limit", value, u64::MAX)?;
            }
            CheckpointKey::Floor => self.floor = number("revision floor", value, u64::MAX / 2)?,
        }
        Ok(())
    }

    fn finish_shard(&mut self) -> Result<(), RestoreError> {
        if let Some(current) = self.current.take() {
            let key = current.shard.clone();
            let state = current.finish()?;
            self.core.bytes += state.bytes;
            self.shards.push(match &self.cooling {
                Some(cooling) => cooling.restored(key, state),
                None => Shard::new(key, state),
            });
        }
        Ok(())
    }
}

fn number(what: &str, value: &[u8], max: u64) -> Result<u64, RestoreError> {
    let number = value.try_into().ok().map(u64::from_le_bytes).filter(|number| *number <= max);
    number.ok_or_else(|| {
        RestoreError::new(format!(
            "the {what} is corrupt; restore this node from another one or from a backup"
        ))
    })
}

//! Gives a database the access rules, idempotency keys and versions of the built-in store.
//!
//! ```text
//!   frame --> principal, key, version --+-- a command --> the database
//!                                       +-- a change of the policy or the version --> this machine
//! ```
//!
//! A command's payload is the name of the database, a zero byte, and the body. For a command
//! without an idempotency key, the guards pass the database's reply on unchanged and hash nothing.
//! That keeps the history equal to that of releases without guards.

use quorate_replicator::application::Application;
use quorate_replicator::support::frozen_text::NOT_ACTIVE;
use quorate_replicator::{
    Batch, BatchFrame, CheckpointPairs, CheckpointReader, Frame, GroupId, Outcomes, RestoreError,
    StateMachine,
};

use super::ShardMachine;
use crate::access::{self, Permission, SizeLimits, Verifier, operation_of};
use crate::group::group_query;
use crate::kv::Op;
use crate::state::apply::TypeOperation;
use crate::state::catalog::NotActive;
use crate::state::registry::Type;
use crate::state::wire::{ANNOUNCE, ANNOUNCE_SHAPES, DEFINE, TYPES};
use crate::state::{Context, Replicated, admission};
use crate::{Refusal, Shards, envelope};

/// Runs a command of the database, and returns the reply. An empty result means that the reply was
/// too large or could not be encoded, or that the database has failed.
type Run<'a> = &'a mut dyn FnMut(&BatchFrame, &[u8], &Context) -> Vec<u8>;

/// Returns whether an operation is the no-op write that clients up to release 0.1.5 send to raise
/// the protocol version of an idle group. Old logs contain it.
fn is_probe(operation: &[u8]) -> bool {
    // It deletes at most zero keys.
    operation == Op::DeletePrefix { prefix: b"", keys_max: 0 }.encode()
}

/// Why a node that replicates an application's database refuses a frame.
///
/// Such a node takes only the database's commands, and the operations that manage its access rules
/// and its version, which [`Guards`] handles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ForeignFrame {
    /// The frame is an operation of the built-in store.
    #[error(
        "this cluster runs a custom state machine, the database `{database}`, and has no keys, \
         locks or events; use its application's own client"
    )]
    BuiltIn {
        /// The name of this node's database.
        database: &'static str,
    },
    /// The frame has an unknown format, such as that of another database.
    #[error("this is no command for `{database}`, the database of this node")]
    Unknown {
        /// The name of this node's database.
        database: &'static str,
    },
}

/// The access rules, idempotency keys and active version of one group's database.
#[derive(Debug)]
pub struct Guards {
    machine: ShardMachine,
    name: &'static str,
    has_changed: bool,
}

impl Guards {
    /// Creates the guards of the database `name`. `T` supplies the database's version and commands.
    pub fn new<T: Replicated>(name: &'static str, verifier: Option<Verifier>) -> (Self, Shards) {
        let mut builder = verifier.into_iter().fold(Shards::builder(), |it, own| it.verifier(own));
        builder.database = Some(name);
        let (machine, shards) = builder.register::<T>().build();
        (Self { machine, name, has_changed: false }, shards)
    }

    /// Creates the guards of the next group.
    #[must_use]
    pub fn sibling(&self, group: GroupId) -> Self {
        Self { machine: self.machine.next_group(group), name: self.name, has_changed: false }
    }

    /// Returns whether the guards can answer `query`, a query in the format of the built-in store.
    /// They answer those about the access policy, revocations, the group and its types.
    pub fn answers(query: &[u8]) -> bool {
        access::is_policy_query(query)
            || access::wire::is_revocations_query(query)
            || group_query::is_query(query)
            || query.starts_with(&envelope::header(TYPES))
    }

    /// Returns the body of a frame's command, or `None` for an operation of the guards.
    ///
    /// # Errors
    ///
    /// The frame is neither a command of this database nor an operation of the guards.
    pub fn command_in<'a>(&self, frame: &'a Frame) -> Result<Option<&'a [u8]>, ForeignFrame> {
        let (name, operation) = (self.name, operation_of(&frame.payload));
        if let Some([0, body @ ..]) = operation.strip_prefix(name.as_bytes()) {
            return Ok(Some(body));
        }
        match envelope::open_op(operation) {
            Ok((ANNOUNCE | ANNOUNCE_SHAPES | DEFINE, _)) => Ok(None),
            Ok(_) if access::is_change(operation) || is_probe(operation) => Ok(None),
            Ok(_) => Err(ForeignFrame::BuiltIn { database: name }),
            Err(_) => Err(ForeignFrame::Unknown { database: name }),
        }
    }

    fn own(&self) -> &Type {
        self.machine.shards.registry().iter().next().expect("one type is registered")
    }

    /// Returns the version under which a command runs, or `None` if the group has activated none.
    fn version(&self, command: &[u8]) -> Result<Option<u32>, NotActive> {
        self.machine.types.group.version_if_active(self.own().name, command)
    }

    /// As [`StateMachine::knows`]. The caller checks that a command can be decoded.
    pub fn knows(&self, frame: &Frame) -> Result<(), String> {
        let Ok(Some(command)) = self.command_in(frame) else { return self.machine.knows(frame) };
        crate::state::hidden_fields::check(self.own(), &self.machine.types, command)
            .map_err(|error| error.to_string())
    }

    /// As [`StateMachine::validate`].
    pub fn validate(&self, frame: &Frame) -> Result<(), String> {
        let Ok(Some(command)) = self.command_in(frame) else { return self.machine.validate(frame) };
        self.machine.access.authorize(frame, |_| Permission::Write).map_err(|it| it.message)?;
        self.version(command).map(drop).map_err(|it| it.to_string())
    }

    /// Checks, before this node proposes a command, that all members would decode it the same way.
    /// Implements [`StateMachine::admits`]. Frames that are no commands of the database pass.
    pub fn admits(&self, frame: &Frame) -> Result<(), String> {
        let Some(command) = self.command_in(frame).map_err(|error| error.to_string())? else {
            return Ok(());
        };
        let own = self.own();
        // `own.version()` is the version of the database's code in this program. Beyond version 1,
        // other members may still run older code. So refuse commands until each member has written
        // its version to the log, and the group has agreed on (*activated*) one.
        if own.version() > 1 && self.version(command).map_err(|it| it.to_string())?.is_none() {
            return Err(format!(
                "{NOT_ACTIVE}not all members have announced the database's version"
            ));
        }
        admission::check_command(own, &self.machine.types.group, command)
            .map_err(|error| error.to_string())
    }

    /// Applies a batch, and passes its commands to `run`.
    pub fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes, run: Run<'_>) {
        self.has_changed |= self.machine.next_deadline().is_some_and(|at| at <= batch.log_time);
        self.machine.begin_batch(batch, outcomes);
        for item in batch.frames {
            match self.command_in(&item.frame) {
                Ok(Some(command)) => self.apply_command(batch, (item, command), outcomes, run),
                _ => {
                    self.has_changed = true;
                    self.machine.apply_run(std::slice::from_ref(item), batch, outcomes);
                    outcomes.void();
                }
            }
        }
        self.machine.end_batch(batch, outcomes);
    }

    fn apply_command(
        &mut self,
        batch: &Batch<'_>,
        (item, command): (&BatchFrame, &[u8]),
        outcomes: &mut Outcomes,
        run: Run<'_>,
    ) {
        let (frame, now, position) = (&item.frame, batch.log_time, batch.position(item));
        let version = self.version(command).ok().flatten().unwrap_or(1);
        // Ignore the batch's protocol version: every program that accepts a command with an
        // idempotency key also supports such keys.
        let admission = self.machine.access.admit(frame, now, u8::MAX, |_| false);
        let admission = admission.expect("the policy of a database has no rates");
        let context = Context::new(frame.shard.clone(), position, now).with_version(version);
        let context = admission.principal.into_iter().fold(context, Context::with_principal);
        if admission.keyed.is_none() {
            return outcomes.answer(run(item, command, &context));
        }
        self.has_changed = true;
        let (shard, is_new) = self.machine.shard(&frame.shard);
        let mut locked = self.machine.world.write(&shard);
        let (from, state) = (locked.revision + 1, &mut *locked);
        let ShardMachine { core, types, shards, answer, .. } = &mut self.machine;
        let (registry, limits) = (shards.registry(), SizeLimits::default());
        let mut operation = TypeOperation {
            registry,
            core,
            types,
            shard: &shard,
            state,
            outcomes,
            admission,
            limits,
            now,
            position,
        };
        let applied: Result<_, Refusal> = operation.run(None, false, answer.begin(), |_, _| {
            Ok(Some(run(item, command, &context)).filter(|reply| !reply.is_empty()))
        });
        let has_run = applied == Ok(true);
        self.machine.reply(applied.map(drop), outcomes);
        if !has_run {
            outcomes.void();
        }
        self.machine.end_run((&shard, is_new), &locked, from);
    }

    /// Returns the checkpoint pairs of the guards that may have changed since the last call.
    pub fn take_changes(&mut self) -> Option<CheckpointPairs> {
        std::mem::take(&mut self.has_changed).then(|| self.machine.begin_checkpoint())
    }

    /// As [`Application::restored_under`].
    pub fn restored_under(&mut self, protocol: u8) {
        self.machine.restored_under(protocol);
    }

    /// As [`StateMachine::restore`], also after a panic of a command.
    pub fn restore(&mut self, pairs: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        self.machine.take_culprit();
        self.has_changed = false;
        self.machine.restore(pairs)
    }
}

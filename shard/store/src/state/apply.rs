//! Applies the operations of replicated types.
//!
//! The shard can roll back rows, but not a value. Everything that could refuse a command is
//! therefore tried before the command runs.

use std::sync::Arc;

use quorate_replicator::limits::REPLY_KEPT_BYTES_MAX;
use quorate_replicator::{LogTime, Outcomes, Position};
use serde_bytes::Bytes as ByteString;

use super::catalog::Definition;
use super::checkpoint::TypesState;
use super::context::Context;
use super::registry::{Registry, is_name};
use super::row::{TABLE, TABLES};
use super::steps::Task;
use super::wire::{
    self, ACTIVATE, ANNOUNCE, ANNOUNCE_SHAPES, Announcement, COMMAND, COMPLETE_EFFECT, DEFINE,
    DROP_EFFECT, EFFECTS_DONE, EffectId, RELEASE_EFFECTS, REMOVE, ShapeAnnouncement,
};
use super::{change, outbox};
use crate::access::{Admission, Permission, SizeLimits};
use crate::envelope::{self, decode_body, write_body};
use crate::extension::idempotency::replies::Once;
use crate::extension::transact::transact;
use crate::store::core::Core;
use crate::store::shard::{Shard, ShardState, ShardView};
use crate::{Refusal, ShardContext, legacy};

/// One operation on one shard.
pub(crate) struct TypeOperation<'a> {
    pub(crate) registry: &'a Registry,
    pub(crate) core: &'a mut Core,
    pub(crate) types: &'a mut TypesState,
    pub(crate) shard: &'a Arc<Shard>,
    pub(crate) state: &'a mut ShardState,
    pub(crate) outcomes: &'a mut Outcomes,
    pub(crate) admission: Admission<'a>,
    pub(crate) limits: SizeLimits,
    pub(crate) now: LogTime,
    pub(crate) position: Position,
}

impl<'a> TypeOperation<'a> {
    /// Applies the operation, and appends its reply to `answer`. Returns whether a command has run.
    pub(crate) fn apply(
        mut self,
        kind: u16,
        body: &[u8],
        answer: &mut Vec<u8>,
    ) -> Result<bool, Refusal> {
        // The refusals are hashed into the history, so their texts must not change.
        match kind {
            _ if legacy::lacks_types(self.core.protocol) => Err(Refusal::UnknownKind { kind }),
            COMMAND => {
                let (name, command): (_, &ByteString) = decode_body(body)?;
                self.command(name, command, None, answer)
            }
            COMPLETE_EFFECT if !legacy::lacks_effect_completion(self.core.protocol) => {
                let (name, id, command): (_, _, &ByteString) = decode_body(body)?;
                if outbox::size_of(ShardView { state: self.state }, name, id).is_none() {
                    write_reply(answer, None);
                    return Ok(false);
                }
                self.command(name, command, Some(id), answer).inspect(|_| self.list_outbox(name))
            }
            _ => self.manage(kind, body, answer).map(|()| false),
        }
    }

    fn manage(self, kind: u16, body: &[u8], answer: &mut Vec<u8>) -> Result<(), Refusal> {
        // `knows` has checked whether a definition may have commands that this program lacks.
        match kind {
            REMOVE => self.remove(decode_body::<(_,)>(body)?.0, answer),
            ANNOUNCE => {
                let (node, members, types): Announcement = decode_body(body)?;
                if !types.0.iter().all(|(name, _)| is_name(name)) {
                    return Err(Refusal::malformed("it has an invalid name of a type"));
                }
                let types = types.0.into_iter().collect();
                self.types.group.catalog().announce(node, &members.0, types);
                self.changed_catalog(body, answer)
            }
            ACTIVATE => {
                let (name, definition): (_, Definition) = decode_body(body)?;
                if let Err(problem) = self.registry.check(name, &definition, None, true) {
                    // A refusal would differ from the result on the other nodes.
                    panic!("{problem}");
                }
                if definition.version == 0 {
                    return Err(Refusal::malformed("versions begin with 1"));
                }
                self.types.group.catalog().activate(name, definition);
                self.changed_catalog(body, answer)
            }
            _ if legacy::lacks_shapes(self.core.protocol) => Err(Refusal::UnknownKind { kind }),
            ANNOUNCE_SHAPES => {
                let (node, shapes): ShapeAnnouncement = decode_body(body)?;
                let mut catalog = self.types.group.catalog();
                if let Some(types) = catalog.announced.get(&node) {
                    let shapes =
                        shapes.0.into_iter().filter(|it| types.contains_key(&it.0)).collect();
                    catalog.shapes.announced.insert(node, shapes);
                }
                drop(catalog);
                self.changed_catalog(body, answer)
            }
            DEFINE => {
                let (name, definition, shape) = wire::read_definition(body)?;
                // Panic instead of refusing, because a refusal would differ from the result on
                // other nodes.
                let checked = self.registry.check(name, &definition, Some(&shape), true);
                checked.unwrap_or_else(|problem| panic!("{problem}"));
                self.types.defined.push((name.into(), definition, shape));
                self.changed_catalog(body, answer)
            }
            EFFECTS_DONE => self.effects_done(body, answer),
            DROP_EFFECT if !legacy::lacks_effect_completion(self.core.protocol) => {
                self.drop_effect(body, answer)
            }
            RELEASE_EFFECTS => {
                decode_body::<()>(body)?;
                write_body(answer, &self.types.group.release_effects());
                Ok(())
            }
            _ => Err(Refusal::UnknownKind { kind }),
        }
    }

    fn changed_catalog(self, body: &[u8], answer: &mut Vec<u8>) -> Result<(), Refusal> {
        self.outcomes.change(body);
        write_body(answer, &());
        Ok(())
    }

    /// Applies a command. `effect` is set if the handler of that effect has returned the command.
    fn command(
        &mut self,
        name: &str,
        command: &[u8],
        effect: Option<EffectId>,
        answer: &mut Vec<u8>,
    ) -> Result<bool, Refusal> {
        let version = self.types.group.catalog().version_for(name, command);
        let version =
            version.map_err(|it| Refusal::Other { code: COMMAND, detail: it.to_string() })?;
        let own = self.registry.get(name).expect("`knows` has decoded the command");
        let (namespace, now) = (self.shard.key().clone(), self.state.time(self.now));
        let circumstances = Context::new(namespace, self.position, now).with_version(version);
        let circumstances = circumstances.of_type(own.name, self.core.protocol);
        let circumstances =
            self.admission.principal.into_iter().fold(circumstances, Context::with_principal);
        let is_new = self.state.values.get(own.name).is_none();
        let value = (self.shard.key().clone(), own.name);
        let task = effect.map_or(Task::Command(self.position.slot), Task::Completion);
        self.types.recent.add(self.position.index, own.name, Some(command));
        let runs = self.types.steps.begin(task, value);
        let applied =
            self.run(Some((own.name, &circumstances)), is_new, answer, |types, context| {
                match effect {
                    Some(last) => outbox::make_way(name, last, &circumstances, context),
                    None => outbox::check_room(name, context)?,
                }
                if runs {
                    change::command(own, command, &circumstances, types, context)
                } else {
                    Ok(None)
                }
            });
        self.types.steps.end();
        applied.map(|was_called| was_called && runs)
    }

    /// Calls `command` and answers with its reply, unless the operation is a repeat or lacks space.
    /// Returns whether it was called. `value` has the type's name and the command's context, and is
    /// `None` for a database.
    pub(crate) fn run(
        &mut self,
        value: Option<(&'static str, &Context)>,
        is_new: bool,
        answer: &mut Vec<u8>,
        command: impl FnOnce(&mut TypesState, &mut ShardContext<'_>) -> Result<Option<Vec<u8>>, Refusal>,
    ) -> Result<bool, Refusal> {
        let (once, limits) = (self.once(), std::mem::take(&mut self.limits));
        if is_new || once.is_some() {
            self.check_room(value.map(|(name, _)| name), &limits)?;
        }
        let (mut too_long_to_keep, mut has_run) = (None, false);
        let run = |types: &mut _, context: &mut ShardContext<'_>, answer: &mut Vec<u8>| {
            context.set_stored_bytes_max(limits.stored_bytes_max(context.stored_bytes()));
            let reply = command(types, context)?;
            has_run = true;
            match reply.filter(|reply| context.charge_reply(reply.len()).is_ok()) {
                Some(reply) if once.is_some() && reply.len() > REPLY_KEPT_BYTES_MAX => {
                    write_reply(answer, None);
                    too_long_to_keep = Some(reply);
                }
                reply => write_reply(answer, reply.as_deref()),
            }
            Ok(())
        };
        let Self { core, types, shard, state, now, outcomes, .. } = self;
        transact(core, shard, state, TABLES, *now, outcomes, |context| {
            run_once(once, context, answer, |context, answer| run(types, context, answer))?;
            // Store the effects last. They could otherwise use up the free space that `check_room`
            // has found for the other rows.
            value
                .into_iter()
                .for_each(|(name, step)| outbox::store(name, step, &types.group, context));
            Ok(())
        })?;
        if let Some(reply) = too_long_to_keep {
            answer.clear();
            envelope::begin_answer(answer);
            write_reply(answer, Some(&reply));
        }
        Ok(has_run)
    }

    fn once(&self) -> Option<Once<'a>> {
        self.admission.keyed.map(|keyed| Once { keyed, position: self.position })
    }

    /// Writes the largest rows that a command can need, checks the limits, and rolls them back.
    fn check_room(&mut self, row: Option<&str>, limits: &SizeLimits) -> Result<(), Refusal> {
        let (once, mut checked) = (self.once(), Ok(()));
        let _always_refused = self.transact(|context| {
            let (stored, mut answer) = (context.stored_bytes(), Vec::new());
            envelope::begin_answer(&mut answer);
            checked = run_once(once, context, &mut answer, |context, answer| {
                write_reply(answer, Some(&[0; REPLY_KEPT_BYTES_MAX]));
                row.map_or(Ok(()), |name| change::write_row(name, None, context))
            })
            .and_then(|()| limits.check(stored, context));
            Err(Refusal::KeyEmpty)
        });
        checked
    }

    fn effects_done(mut self, body: &[u8], answer: &mut Vec<u8>) -> Result<(), Refusal> {
        let ((name, last), mut removed) = (decode_body(body)?, 0);
        self.transact(|context| {
            removed = outbox::remove(name, last, context);
            Ok(())
        })?;
        if removed > 0 {
            self.list_outbox(name);
        }
        write_body(answer, &removed);
        Ok(())
    }

    fn drop_effect(mut self, body: &[u8], answer: &mut Vec<u8>) -> Result<(), Refusal> {
        let ((name, id), mut has_waited) = (decode_body(body)?, false);
        self.transact(|context| {
            has_waited = outbox::remove_one(name, id, context);
            Ok(())
        })?;
        if has_waited {
            self.list_outbox(name);
        }
        write_body(answer, &has_waited);
        Ok(())
    }

    fn list_outbox(&self, name: &str) {
        let own = self.registry.get(name).expect("an effect has a registered type");
        let view = ShardView { state: self.state };
        outbox::list(&self.types.group, own.name, self.shard.key(), view);
    }

    fn remove(mut self, name: &str, answer: &mut Vec<u8>) -> Result<(), Refusal> {
        let (once, mut existed) = (self.once(), false);
        let mut remove = |context: &mut ShardContext<'_>, answer: &mut Vec<u8>| {
            if outbox::has_any(context.view(), name) {
                let detail = "effects of the value wait; run or discard them first".into();
                return Err(Refusal::Other { code: REMOVE, detail });
            }
            existed = context.remove(TABLE, name.as_bytes());
            write_body(answer, &existed);
            Ok(())
        };
        self.transact(|context| match once {
            Some(once) => once.run((REMOVE, Permission::Admin), context, answer, remove),
            None => remove(context, answer),
        })?;
        if existed {
            let own = self.registry.get(name).expect("a value has a registered type");
            self.state.values.remove(name);
            self.types.removed(self.shard, own.name);
        }
        Ok(())
    }

    fn transact(
        &mut self,
        apply: impl FnOnce(&mut ShardContext<'_>) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        transact(self.core, self.shard, self.state, TABLES, self.now, self.outcomes, apply)
    }
}

fn run_once(
    once: Option<Once<'_>>,
    context: &mut ShardContext<'_>,
    answer: &mut Vec<u8>,
    run: impl FnOnce(&mut ShardContext<'_>, &mut Vec<u8>) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    match once {
        Some(once) => once.run((COMMAND, Permission::ReadWrite), context, answer, run),
        None => run(context, answer),
    }
}

fn write_reply(answer: &mut Vec<u8>, reply: Option<&[u8]>) {
    write_body(answer, &reply.map(ByteString::new));
}

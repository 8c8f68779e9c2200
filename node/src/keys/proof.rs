//! `quorate kv get --proof`: a proof of a write that can be verified without trusting the node.

use std::io;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use quorate::access::operation_of;
use quorate::audit::{AuditOptions, StoredAuditError, prove};
use quorate::certificate::{
    DecidedFrame, Genesis, PROOF_BYTES_MAX, PROOF_MAGIC, ProvenFrame, VerifiedProof,
};
use quorate::error::ReadError;
use quorate::kv::{Op, TransactionOp};
use quorate::{Bytes, Config, GroupId, ShardKey, builtin};
use serde_json::{Value, json};

use crate::cli::{Global, Output};
use crate::exit::{Exit, Failure};
use crate::machine::Machine;
use crate::nodes::open;
use crate::plug_ins;
use crate::setup::founding::QUORUM;
use crate::terminal::output::print_as;
use crate::terminal::output_file::{Access, write_new};
use crate::terminal::stderr::eprint_line;

/// Saves and prints a proof of the write of a key's present value, from a stopped node's data.
pub(crate) fn write(
    global: &Global,
    machine: &Machine,
    shard: &ShardKey,
    key: &str,
    to: &Path,
    output: Output,
) -> Result<Exit, Failure> {
    let config = global.config().map_err(Failure::usage)?;
    if config.driver.kind != QUORUM {
        return Err(Failure::usage(format!(
            "driver {} produces no certificates; --proof needs driver {QUORUM}",
            config.driver.kind
        )));
    }
    let genesis = builtin::genesis(&config).map_err(open::failure)?;
    // The log also has the writes that were refused when they were applied.
    let value = present_value(&config, machine, shard, key)?;
    let wanted = |frame: &ProvenFrame| {
        frame.shard == shard.as_str()
            && value.as_ref().is_some_and(|value| puts(&frame.payload, (key.as_bytes(), value)))
    };
    let Some(proof) = newest(&config, &genesis, wanted)? else {
        let cause = if value.is_some() { "it was trimmed" } else { "the key does not exist" };
        eprint_line(&format!(
            "this node's log has no decided write of key {key:?} in {shard} to prove: {cause}\n"
        ));
        return Ok(Exit::Problems);
    };
    // Verify the proof as its recipient will.
    let shown = proof.verify(&genesis).map_err(Failure::service)?;
    let failed = |error: io::Error| {
        Failure::usage(format!("{}: {error}; name a new file with --proof", to.display()))
    };
    write_new(to, &proof.encode(), Access::Data).map_err(failed)?;
    report(&shown, output)?;
    Ok(Exit::Done)
}

/// Returns the newest matching frame. A namespace lives in one group, so the first hit is final.
fn newest(
    config: &Config,
    genesis: &Genesis,
    wanted: impl Fn(&ProvenFrame) -> bool,
) -> Result<Option<DecidedFrame>, Failure> {
    for group in 0..config.shard.groups {
        let mut options = AuditOptions::default();
        options.group = GroupId::new(group);
        let found = prove(&config.node.data_dir, genesis, &options, &wanted);
        let found = found.map_err(|error: StoredAuditError| {
            let exit = if error.is_refusal() { Exit::Problems } else { Exit::Data };
            Failure { exit, message: error.to_string() }
        })?;
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// Replays the data of the stopped node, and reads a key.
fn present_value(
    config: &Config,
    machine: &Machine,
    shard: &ShardKey,
    key: &str,
) -> Result<Option<Bytes>, Failure> {
    // Only the built-in store has keys. `extend` adds the application's extensions to it.
    let Machine::Shards(extend) = machine else { return Ok(None) };
    // `verify` replays each group into a state machine from this factory. Keep a handle to each
    // machine's state, to read the key afterwards.
    let states = Mutex::new(Vec::new());
    let replayed = plug_ins::drivers().verify(
        config,
        Some(&|_| {
            let (machine, shards) = extend(builtin::offline_shards(config)).build();
            states.lock().push(shards);
            Box::new(machine)
        }),
    );
    replayed.map_err(open::failure)?;
    let mut found = Vec::new();
    for shards in states.into_inner() {
        match shards.kv().get(shard, key.as_bytes()) {
            // Another group has the namespace.
            Err(ReadError::Moving { .. }) => {}
            got => found.push(got.map_err(Failure::data)?),
        }
    }
    Ok(found.into_iter().max_by_key(|got| got.revision).and_then(|got| Some(got.entry?.value)))
}

/// Returns whether an operation puts this key and value, in any branch of a transaction.
fn puts(payload: &[u8], wanted: (&[u8], &[u8])) -> bool {
    match Op::decode(operation_of(payload)) {
        Ok(Op::Put { key, value, .. }) => (key, value) == wanted,
        Ok(Op::Transaction(transaction)) => {
            let mut ops = transaction.then.iter().chain(transaction.otherwise.iter());
            ops.any(
                |op| matches!(*op, TransactionOp::Put { key, value, .. } if (key, value) == wanted),
            )
        }
        _ => false,
    }
}

/// Returns whether `bytes` start with the magic of a proof.
pub(crate) fn is_proof(bytes: &[u8]) -> bool {
    bytes.starts_with(PROOF_MAGIC)
}

/// Maximum size of a proof file.
pub(crate) const BYTES_MAX: usize = PROOF_BYTES_MAX;

/// Verifies a proof, and prints what it shows.
pub(crate) fn verify(
    path: &Path,
    bytes: Vec<u8>,
    genesis: &Genesis,
    output: Output,
) -> Result<Exit, Failure> {
    let refused = |problem: String| Failure {
        exit: Exit::Problems,
        message: format!("{}: {problem}", path.display()),
    };
    let proof = DecidedFrame::decode(&bytes.into()).map_err(|error| refused(error.to_string()))?;
    let shown = proof.verify(genesis).map_err(|error| refused(error.to_string()))?;
    report(&shown, output)?;
    Ok(Exit::Done)
}

fn report(shown: &VerifiedProof, output: Output) -> Result<(), Failure> {
    let VerifiedProof { genesis, group, height, id, frame, .. } = shown;
    let ProvenFrame { slot, session, serial, shard, payload, .. } = frame;
    let op = Op::decode(operation_of(payload)).ok();
    print_as(
        output,
        || {
            json!({
                "ok": true,
                "effect_proved": false,
                "genesis": HEXLOWER.encode(genesis),
                "group": group,
                "height": height,
                "id": HEXLOWER.encode(id),
                "slot": slot,
                "session": HEXLOWER.encode(session),
                "serial": serial,
                "shard": shard,
                "op": op.as_ref().map_or(Value::Null, op_as_json),
                "payload": STANDARD.encode(payload),
            })
        },
        || {
            let unread = || format!("a frame of {} bytes", payload.len());
            let what = op.as_ref().map_or_else(unread, op_as_text);
            format!(
                "decided  {what}\n\
                 shard    {shard}\n\
                 at       height {height}, slot {slot}, group g{group}\n\
                 frame    {}:{serial}\n\
                 batch    {}\n\
                 genesis  {}\n\
                 effect   not proved: a condition, a limit or an access rule may have refused it",
                HEXLOWER.encode(session),
                HEXLOWER.encode(id),
                HEXLOWER.encode(genesis)
            )
        },
    )
}

fn op_as_text(op: &Op<'_>) -> String {
    match op {
        Op::Put { key, value, condition, .. } => {
            let only = if condition.is_some() { ", if a condition held" } else { "" };
            format!("put {} = {}{only}", shown(key), shown(value))
        }
        Op::Delete { key, .. } => format!("delete {}", shown(key)),
        Op::Transaction(_) => "a transaction".into(),
        _ => "an operation of another kind".into(),
    }
}

fn op_as_json(op: &Op<'_>) -> Value {
    match op {
        Op::Put { key, value, condition, .. } => json!({
            "op": "put",
            "key": STANDARD.encode(key),
            "val": STANDARD.encode(value),
            "conditional": condition.is_some(),
        }),
        Op::Delete { key, .. } => json!({ "op": "del", "key": STANDARD.encode(key) }),
        _ => Value::Null,
    }
}

/// Formats short UTF-8 as quoted text, and anything else as its length.
fn shown(bytes: &[u8]) -> String {
    const SHOWN_MAX: usize = 200;
    match std::str::from_utf8(bytes) {
        Ok(text) if text.len() <= SHOWN_MAX => format!("{text:?}"),
        _ => format!("{} bytes", bytes.len()),
    }
}

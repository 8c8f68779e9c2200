//! The etcd key space (keys, their history, and leases) as an *extension*: a service that adds
//! operations and queries to the built-in store, and keeps its data in a namespace (a shard).

use std::ops::RangeInclusive;

use quorate_shard::access::Permission;
use quorate_shard::effort::Effort;
use quorate_shard::envelope::{Bounded, decode_body, write_body};
use quorate_shard::limits::PAGE_BYTES_MAX;
use quorate_shard::{Awaited, Extension, Refusal, ShardContext, ShardView, Table};
use serde_bytes::Bytes as ByteString;

use crate::etcd::effort::Estimates;
use crate::etcd::grace::{self, GRACE_KEY};
use crate::etcd::head::{HEAD_KEY, Head, SWEEP_KEY};
use crate::etcd::import::{self, IMPORT_KEY};
use crate::etcd::limits::RENEWALS_MAX;
use crate::etcd::meter::Meter;
use crate::etcd::protocol::import::{IMPORT, IMPORTED};
use crate::etcd::protocol::{self, Follow, KeyRange, Page, Range, Summary};
use crate::etcd::rows::{ATTACHED, KEYS, LEASES, META, TABLES, VERSIONS, Version};
use crate::etcd::{events, leases, legacy, parts, read, sweep, txn};

/// The extension that keeps key spaces. The standard state machine has it.
#[derive(Clone, Copy, Debug, Default)]
#[allow(clippy::exhaustive_structs, reason = "the extension is stateless")]
pub struct Etcd;

impl Extension for Etcd {
    fn name(&self) -> &'static str {
        "etcd"
    }

    fn is_optional(&self) -> bool {
        true
    }

    fn kinds(&self) -> RangeInclusive<u16> {
        240..=259
    }

    fn knows(&self, kind: u16) -> bool {
        (protocol::TXN..=IMPORT).contains(&kind)
    }

    fn permission(&self, kind: u16, _: &[u8]) -> Permission {
        // An import needs a cluster administrator, because the revision that it sets can become the
        // revision floor of all namespaces.
        if kind == IMPORT { Permission::ClusterAdmin } else { Permission::ReadWrite }
    }

    fn is_renewal(&self, kind: u16) -> bool {
        kind == protocol::KEEP_ALIVE
    }

    fn effort(&self) -> Option<&dyn Effort> {
        Some(&Estimates)
    }

    fn is_essential(&self, kind: u16, body: &[u8]) -> bool {
        match kind {
            protocol::TXN => decode_body(body).is_ok_and(|txn| has_no_put(&txn)),
            _ => matches!(kind, protocol::COMPACT | protocol::REVOKE | protocol::KEEP_ALIVE),
        }
    }

    fn tables(&self) -> &'static [Table] {
        TABLES
    }

    fn apply(
        &self,
        kind: u16,
        body: &[u8],
        context: &mut ShardContext<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let revision = |context: &ShardContext<'_>| Head::load(context.view()).revision;
        if !matches!(kind, IMPORT | protocol::STAGE) {
            import::check_open(context.view())?;
        }
        match kind {
            IMPORT if !legacy::lacks_imports(context.protocol()) => {
                let (run, step) = decode_body(body)?;
                let is_complete = import::apply(context, run, step)?;
                write_body(answer, &(revision(context), is_complete));
            }
            protocol::TXN => write_body(answer, &txn::apply(body, context)?),
            protocol::STAGE => {
                let (id, part): (u64, &ByteString) = decode_body(body)?;
                write_body(answer, &(revision(context), parts::stage(context, id, part)?));
            }
            protocol::STAGED_TXN => {
                let (id, rest): (u64, &ByteString) = decode_body(body)?;
                write_body(answer, &txn::apply(&parts::join(context, id, rest)?, context)?);
            }
            protocol::COMPACT => {
                write_body(answer, &(sweep::compact(context, decode_body(body)?)?, ()));
            }
            protocol::GRANT => {
                let (id, ttl) = decode_body(body)?;
                write_body(answer, &(revision(context), leases::grant(context, id, ttl)?));
            }
            protocol::REVOKE => {
                write_body(answer, &(leases::end(context, decode_body(body)?)?, ()));
            }
            protocol::KEEP_ALIVE => {
                let Bounded::<i64, RENEWALS_MAX>(ids) = decode_body(body)?;
                let ttls = ids.into_iter().map(|id| leases::renew(context, id));
                let ttls = ttls.collect::<Result<Vec<_>, _>>()?;
                write_body(answer, &(revision(context), ttls));
            }
            kind => return Err(Refusal::UnknownKind { kind }),
        }
        Ok(())
    }

    /// Answers a read-only query from `view`, the data of the namespace.
    ///
    /// `kind` selects the query, and `body` holds its encoded arguments. Writes the current
    /// revision and the result to `answer`.
    fn query(
        &self,
        kind: u16,
        body: &[u8],
        view: ShardView<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        // The head holds the counters of the key space.
        let head = &Head::load(view);
        let Head { revision, compacted, history_bytes, .. } = *head;
        // During an import from etcd, refuse all queries but the one that reads the imported keys.
        if kind != IMPORTED {
            import::check_open(view)?;
        }
        // Reads the first page of a range, if its revision is neither compacted nor in the future.
        let page = |range: Range<'_>| {
            let at = range.revision.unwrap_or(revision);
            head.check_readable(at).map(|()| read::page(view, &range, at))
        };
        match kind {
            IMPORTED => {
                let key: &ByteString = decode_body(body)?;
                let rest = Range::new(KeyRange { key, ..KeyRange::ALL });
                // Read at the greatest possible revision, to get each key's newest version.
                let page = read::scan(view, &rest, i64::MAX, PAGE_BYTES_MAX, &mut Meter::page());
                write_body(answer, &(revision, page));
            }
            protocol::SUMMARY => {
                // Compaction deletes old versions gradually, and `cursor` is the next that it
                // visits. It has therefore finished all earlier revisions.
                let (swept, bytes) = (head.cursor.revision - 1, view.state_bytes());
                write_body(answer, &(revision, Summary { compacted, swept, bytes, history_bytes }));
            }
            protocol::PAGE => {
                write_body(answer, &(revision, page(decode_body(body)?)?));
            }
            protocol::HASH => {
                let (range, crc) = decode_body(body)?;
                let Page { pairs, next, .. } = page(range)?;
                write_body(answer, &(revision, (read::continue_crc(crc, &pairs), next)));
            }
            protocol::READ => write_body(answer, &(revision, txn::read(body, view, head)?)),
            protocol::EVENTS => {
                write_body(answer, &(revision, events::page(view, head, &decode_body(body)?)));
            }
            protocol::LEASE => {
                let (id, with_keys) = decode_body(body)?;
                write_body(answer, &(revision, leases::describe(view, id, with_keys)?));
            }
            protocol::LEASES => write_body(answer, &(revision, leases::list(view)?)),
            kind => return Err(Refusal::UnknownKind { kind }),
        }
        Ok(())
    }

    fn awaited(&self, kind: u16, body: &[u8], view: ShardView<'_>) -> Option<Awaited> {
        let follow: Follow<'_> = decode_body(body).ok().filter(|_| kind == protocol::EVENTS)?;
        (follow.from.revision > Head::load(view).revision).then(|| Awaited::new(VERSIONS, []))
    }

    fn due(&self, table: u8, key: &[u8], context: &mut ShardContext<'_>) {
        let done = match (table, key.try_into()) {
            (META, _) if key == GRACE_KEY => grace::expire(context),
            (META, _) => sweep::step(context),
            (LEASES, Ok(id)) => leases::end(context, i64::from_be_bytes(id)).map(drop),
            _ => Ok(()),
        };
        // Ignore the error. These steps need no free space, so only rows from a corrupt checkpoint
        // can make them fail.
        drop(done);
    }

    fn check_row(&self, table: u8, key: &[u8], row: &[u8]) -> Result<(), String> {
        let is_valid = match table {
            META => match key {
                HEAD_KEY => Head::is_valid_row(row),
                GRACE_KEY => row.len() == 16,
                IMPORT_KEY => row.len() == 8,
                _ => key == SWEEP_KEY,
            },
            VERSIONS | KEYS => Version::is_valid_row(table, key, row),
            LEASES => leases::is_valid_row(key, row),
            ATTACHED => key.len() > 8 && row.is_empty(),
            _ => key.len() == 8,
        };
        is_valid.then_some(()).ok_or_else(|| {
            format!("the row with key {} is invalid for table {table}", key.escape_ascii())
        })
    }
}

fn has_no_put(txn: &protocol::Txn<'_>) -> bool {
    txn.then.0.iter().chain(&txn.otherwise.0).all(|step| match step {
        protocol::Step::Range(_) | protocol::Step::Delete { .. } => true,
        protocol::Step::Put(_) => false,
        protocol::Step::Txn(inner) => has_no_put(inner),
    })
}

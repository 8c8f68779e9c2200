//! Queries across organisations, which a server answers by combining many reads.
//!
//! Namespaces are named `ORG/NAME`, and one organisation's namespaces can be in several groups. The
//! server does the reads locally, which saves a remote client one round trip for each.

use bytes::Bytes;
use quorate_replicator::ShardKey;

use super::in_use;
use super::org_batch::answer;
use super::reads::{KvReadError, ReadOptions, Reads};
use crate::envelope;
use crate::kv::kind::{EXTENSIONS_IN_USE, NAMESPACES_OF_ORGS, SCAN_ORGS};
use crate::kv::page::{NamespacePage, OrgPage};

/// Answers a client's query on a server.
///
/// A query across organisations is split into single calls to `reads`, so that `reads` checks the
/// client's rights for each call. Any other query is passed to `reads` unchanged.
///
/// # Errors
///
/// As `reads`.
pub async fn answer_query(
    reads: &dyn Reads,
    shard: &ShardKey,
    query: Bytes,
    options: ReadOptions,
) -> Result<Bytes, KvReadError> {
    match envelope::open_op(&query) {
        Ok((SCAN_ORGS, body)) => answer::<OrgPage>(reads, body, options.within).await,
        Ok((NAMESPACES_OF_ORGS, body)) => {
            answer::<NamespacePage>(reads, body, options.within).await
        }
        Ok((EXTENSIONS_IN_USE, body)) => {
            let request = envelope::decode_body(body).map_err(KvReadError::Refused)?;
            Ok(envelope::encode_answer(&in_use::collect(reads, &request, options.within).await?))
        }
        _ => reads.query(shard, query, options).await,
    }
}

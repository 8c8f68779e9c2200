//! Finds the extensions that have data, such as events or etcd keys. A KV scan does not show it.
//!
//! An *extension* is a service that keeps its own tables in a namespace. Namespaces are named
//! `ORG/NAME`, so a search lists the organisations, and then the namespaces of each.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_replicator::{Consistency, ShardKey};
use serde::{Deserialize, Serialize};

use super::org_batch::ask_server;
use super::reads::{KvReadError, OrgReadOptions, ReadOptions, Reads};
use super::{Kv, read_query_answer};
use crate::envelope;
use crate::kv::kind::{EXTENSIONS_IN_USE, EXTENSIONS_OF_NAMESPACE};
use crate::limits::PAGE_KEYS_MAX;

/// Where an extension has data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExtensionUse {
    /// The number of namespaces in which the extension has data.
    pub namespaces: u64,
    /// The first of those namespaces.
    pub first: ShardKey,
}

/// Where each extension has data, by the extension's name.
type Uses = BTreeMap<String, ExtensionUse>;

/// Selects the namespaces that one call examines: those that follow `after`, in one or all
/// organisations.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request {
    only_org: Option<String>,
    after: Option<ShardKey>,
}

/// The result of one call, and the last examined namespace if more may follow.
type Answer = (Uses, Option<ShardKey>);

impl Kv {
    /// Returns the extensions that have data in `shard`, by name.
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get). A node of 0.1.5 [refuses](KvReadError::Refused) the query.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn extensions_of(
        &self,
        shard: &ShardKey,
        within: Duration,
    ) -> Result<BTreeMap<String, ExtensionUse>, KvReadError> {
        let (options, mut uses) = (ReadOptions::default().within(within), Uses::new());
        examine(&**self.reads(), shard, options, &mut uses).await.map(|()| uses)
    }

    /// Like [`extensions_of`](Self::extensions_of), but for all namespaces that the caller may
    /// read.
    ///
    /// `org` restricts the search to one organisation. `within` is the timeout of each request to a
    /// node, not of the whole search.
    ///
    /// # Errors
    ///
    /// As [`extensions_of`](Self::extensions_of).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn extensions_in_use(
        &self,
        org: Option<&str>,
        within: Duration,
    ) -> Result<BTreeMap<String, ExtensionUse>, KvReadError> {
        let reads = &**self.reads();
        let mut request = Request { only_org: org.map(String::from), after: None };
        let mut total = Uses::new();
        loop {
            let query = envelope::encode_op(EXTENSIONS_IN_USE, &request);
            // This future runs only if no server answers the query, as in a program that embeds the
            // node. It then computes the same answer from single reads.
            let collected = collect(reads, &request, within);
            let (uses, next) = ask_server(reads, query, within, collected).await?;
            uses.into_iter().for_each(|(name, found)| add(&mut total, name, found));
            request.after = next;
            if request.after.is_none() {
                return Ok(total);
            }
        }
    }
}

/// Adds `found` to the total of the extension `name`. An existing total keeps its first namespace.
fn add(uses: &mut Uses, name: String, found: ExtensionUse) {
    let namespaces = found.namespaces;
    uses.entry(name).and_modify(|it| it.namespaces += namespaces).or_insert(found);
}

/// Adds the extensions that have data in `shard` to `uses`.
async fn examine(
    reads: &dyn Reads,
    shard: &ShardKey,
    options: ReadOptions,
    uses: &mut Uses,
) -> Result<(), KvReadError> {
    let query = envelope::encode_op(EXTENSIONS_OF_NAMESPACE, &());
    for name in read_query_answer::<Vec<String>>(&reads.query(shard, query, options).await?)? {
        add(uses, name, ExtensionUse { namespaces: 1, first: shard.clone() });
    }
    Ok(())
}

/// Finds out which extensions (services such as events or the etcd API) have stored data.
///
/// It examines the namespaces that follow `after`, in the organisation `only_org` or in all. It
/// stops after roughly `PAGE_KEYS_MAX` namespaces, and then also returns the last one. Pass that as
/// `after` to continue.
///
/// Only the first listing waits for a read barrier. All later reads are local, and at least as
/// fresh.
pub(super) async fn collect(
    reads: &dyn Reads,
    Request { only_org, after }: &Request,
    within: Duration,
) -> Result<Answer, KvReadError> {
    let mut options = OrgReadOptions::default().within(within);
    let local = ReadOptions::default().within(within).consistency(Consistency::Local);
    // Start with the requested organisation, or with the one in which the last call stopped. With
    // neither, the list is empty, and the end of the loop fetches the first organisations.
    let mut orgs = Vec::from_iter(only_org.clone().or_else(|| Some(after.as_ref()?.org().into())));
    let (mut uses, mut examined, mut last_org) = (Uses::new(), 0, None);
    // Only the first organisation is listed from the middle. `after.take()` below leaves `None`, so
    // that the others are listed from their start.
    let mut after = after.as_ref().map(|shard| shard.namespace().to_owned());
    loop {
        for org in orgs {
            let page = reads
                .namespaces(&org, after.take().as_deref(), PAGE_KEYS_MAX, options.clone())
                .await?;
            options = options.consistency(Consistency::Local);
            for namespace in &page.namespaces {
                examine(reads, &namespace.shard, local, &mut uses).await?;
            }
            examined += page.namespaces.len();
            // Stop if this organisation has more pages, or if this call has examined enough.
            if let Some(last) = page.namespaces.last()
                && (page.next.is_some() || examined >= PAGE_KEYS_MAX)
            {
                return Ok((uses, Some(last.shard.clone())));
            }
            last_org = Some(org);
        }
        orgs = match only_org {
            Some(_) => Vec::new(),
            None => reads.orgs(last_org.as_deref(), PAGE_KEYS_MAX, options.clone()).await?,
        };
        if orgs.is_empty() {
            return Ok((uses, None));
        }
    }
}

//! Reads of keys and of databases from a remote node.

use async_trait::async_trait;
use bytes::Bytes;
use quorate_replicator::support::own_disk::Answer;
use quorate_replicator::{ReadError, ShardKey};
use quorate_services::state::Queries;
use quorate_shard::kv::{
    Changes, Got, KvReadError, LongPoll, NamespacePage, OrgPage, OrgReadOptions, Page, ReadOptions,
    Reads, Scan, WaitingQuery,
};

use crate::confirm::{merge_compacted, merge_of_query};
use crate::protocol::Request;
use crate::remote::Remote;
use crate::watches;

/// Converts an item limit to its wire type.
fn count(max: usize) -> u64 {
    u64::try_from(max).unwrap_or(u64::MAX)
}

#[async_trait]
impl Reads for Remote {
    async fn get(
        &self,
        shard: &ShardKey,
        key: &[u8],
        options: ReadOptions,
    ) -> Result<Got, KvReadError> {
        let (shard, key) = (shard.clone(), Bytes::copy_from_slice(key));
        self.read(Request::Get { shard, key, options }, options.within).await
    }

    async fn scan(
        &self,
        shard: &ShardKey,
        scan: &Scan,
        options: ReadOptions,
    ) -> Result<Page, KvReadError> {
        let (shard, scan) = (shard.clone(), scan.clone());
        self.read(Request::Scan { shard, scan, options }, options.within).await
    }

    async fn changes(
        &self,
        shard: &ShardKey,
        from: u64,
        prefix: &[u8],
        max: usize,
        options: ReadOptions,
    ) -> Result<Changes, KvReadError> {
        let (shard, prefix) = (shard.clone(), Bytes::copy_from_slice(prefix));
        let request = Request::Changes { shard, from, prefix, max: count(max), options };
        self.read_merged(request, options.within, merge_compacted).await
    }

    async fn next_changes(
        &self,
        shard: &ShardKey,
        poll: &LongPoll,
        options: ReadOptions,
    ) -> Result<Changes, KvReadError> {
        watches::next_changes(self, shard, poll, options).await
    }

    async fn query(
        &self,
        shard: &ShardKey,
        question: Bytes,
        options: ReadOptions,
    ) -> Result<Bytes, KvReadError> {
        let (shard, merge) = (shard.clone(), merge_of_query(&question));
        self.read_merged(Request::Query { shard, question, options }, options.within, merge).await
    }

    async fn waiting_query(
        &self,
        shard: &ShardKey,
        query: &WaitingQuery,
        options: ReadOptions,
    ) -> Result<Bytes, KvReadError> {
        watches::waiting_query(self, shard, query, options).await
    }

    async fn orgs(
        &self,
        after: Option<&str>,
        max: usize,
        options: OrgReadOptions,
    ) -> Result<Vec<String>, KvReadError> {
        let (after, within) = (after.map(String::from), options.within);
        self.read(Request::Orgs { after, max: count(max), options }, within).await
    }

    async fn namespaces(
        &self,
        org: &str,
        after: Option<&str>,
        max: usize,
        options: OrgReadOptions,
    ) -> Result<NamespacePage, KvReadError> {
        let (org, after, within) = (org.to_owned(), after.map(String::from), options.within);
        self.read(Request::Namespaces { org, after, max: count(max), options }, within).await
    }

    async fn scan_org(
        &self,
        org: &str,
        scan: &Scan,
        options: OrgReadOptions,
    ) -> Result<OrgPage, KvReadError> {
        let (org, scan, within) = (org.to_owned(), scan.clone(), options.within);
        self.read(Request::ScanOrg { org, scan, options }, within).await
    }
}

#[async_trait]
impl Queries for Remote {
    async fn ask(
        &self,
        shard: &ShardKey,
        query: Bytes,
        options: ReadOptions,
    ) -> Result<Answer, ReadError> {
        let shard = shard.clone();
        self.read(Request::DatabaseQuery { shard, query, options }, options.within).await
    }
}

//! The messages of the etcd v3 API, without the fields that the gateway neither reads nor sets.
//!
//! They are public only for the tests of this crate.

#![allow(missing_docs, reason = "etcd documents them")]

use bytes::Bytes;
use quorate_services::etcd::protocol;

use crate::json::{Json, JsonError, NO_NAMES, Names, ObjectReader, ObjectWriter};
use crate::schema::messages;

const SORT_ORDERS: Names = &["NONE", "ASCEND", "DESCEND"];
const SORT_TARGETS: Names = &["KEY", "VERSION", "CREATE", "MOD", "VALUE"];
const RESULTS: Names = &["EQUAL", "GREATER", "LESS", "NOT_EQUAL"];
const TARGETS: Names = &["VERSION", "CREATE", "MOD", "VALUE", "LEASE"];
const EVENT_TYPES: Names = &["PUT", "DELETE"];
const FILTERS: Names = &["NOPUT", "NODELETE"];
const ALARM_ACTIONS: Names = &["GET", "ACTIVATE", "DEACTIVATE"];

// Shared by all services.
messages! {
    Empty {}
    Header { 1 cluster_id: uint64, 2 member_id: uint64, 3 revision: int64, 4 raft_term: uint64, }
    HeaderOnly { 1 header: Header, }
    KeyValue {
        1 key: bytes, 2 create_revision: int64, 3 mod_revision: int64, 4 version: int64,
        5 value: bytes, 6 lease: int64,
    }
}

// KV.
messages! {
    RangeRequest {
        1 key: bytes, 2 range_end: bytes, 3 limit: int64, 4 revision: int64,
        5 sort_order: (SORT_ORDERS), 6 sort_target: (SORT_TARGETS),
        7 serializable: bool, 8 keys_only: bool, 9 count_only: bool,
        10 min_mod_revision: int64, 11 max_mod_revision: int64,
        12 min_create_revision: int64, 13 max_create_revision: int64,
    }
    RangeResponse { 1 header: Header, 2 kvs: [KeyValue], 3 more: bool, 4 count: int64, }
    RangeStreamResponse { 1 range_response: RangeResponse, }
    PutRequest {
        1 key: bytes, 2 value: bytes, 3 lease: int64, 4 prev_kv: bool, 5 ignore_value: bool,
        6 ignore_lease: bool,
    }
    PutResponse { 1 header: Header, 2 prev_kv: KeyValue, }
    DeleteRequest { 1 key: bytes, 2 range_end: bytes, 3 prev_kv: bool, }
    DeleteResponse { 1 header: Header, 2 deleted: int64, 3 prev_kvs: [KeyValue], }
    RequestOp {
        1 request_range: RangeRequest, 2 request_put: PutRequest,
        3 request_delete_range: DeleteRequest, 4 request_txn: TxnRequest,
    }
    ResponseOp {
        1 response_range: RangeResponse, 2 response_put: PutResponse,
        3 response_delete_range: DeleteResponse, 4 response_txn: TxnResponse,
    }
    Compare {
        1 result: (RESULTS), 2 target: (TARGETS), 3 key: bytes, 4 version: int64,
        5 create_revision: int64, 6 mod_revision: int64, 7 value: bytes, 8 lease: int64,
        64 range_end: bytes,
    }
    TxnRequest { 1 compare: [Compare], 2 success: [RequestOp], 3 failure: [RequestOp], }
    TxnResponse { 1 header: Header, 2 succeeded: bool, 3 responses: [ResponseOp], }
    CompactionRequest { 1 revision: int64, 2 physical: bool, }
}

// Watch.
messages! {
    WatchRequest {
        1 create_request: WatchCreate, 2 cancel_request: WatchCancel, 3 progress_request: Empty,
    }
    WatchCreate {
        1 key: bytes, 2 range_end: bytes, 3 start_revision: int64, 4 progress_notify: bool,
        5 filters: [(FILTERS)], 6 prev_kv: bool, 7 watch_id: int64, 8 fragment: bool,
    }
    WatchCancel { 1 watch_id: int64, }
    WatchResponse {
        1 header: Header, 2 watch_id: int64, 3 created: bool, 4 canceled: bool,
        5 compact_revision: int64, 6 cancel_reason: string, 7 fragment: bool, 11 events: [Event],
    }
    Event { 1 kind as "type": (EVENT_TYPES), 2 kv: KeyValue, 3 prev_kv: KeyValue, }
}

// Lease. `Lease` answers a grant, a keep-alive, and the question for the time to live.
messages! {
    LeaseGrant { 1 ttl as "TTL": int64, 2 id as "ID": int64, }
    LeaseId { 1 id as "ID": int64, }
    LeaseQuery { 1 id as "ID": int64, 2 keys: bool, }
    Lease {
        1 header: Header, 2 id as "ID": int64, 3 ttl as "TTL": int64,
        4 granted_ttl as "grantedTTL": int64, 5 keys: [bytes],
    }
    Leases { 1 header: Header, 2 leases: [LeaseId], }
}

// Lock and Election. `Campaign` also requests a lock, and `Proclaim` also resigns.
messages! {
    Campaign { 1 name: bytes, 2 lease: int64, 3 value: bytes, }
    Locked { 1 header: Header, 2 key: bytes, }
    Unlock { 1 key: bytes, }
    LeaderKey { 1 name: bytes, 2 key: bytes, 3 rev: int64, 4 lease: int64, }
    Elected { 1 header: Header, 2 leader: LeaderKey, }
    Proclaim { 1 leader: LeaderKey, 2 value: bytes, }
    LeaderRequest { 1 name: bytes, }
    LeaderResponse { 1 header: Header, 2 kv: KeyValue, }
}

// Cluster, Maintenance and Auth.
messages! {
    Member {
        1 id as "ID": uint64, 2 name: string, 4 client_urls as "clientURLs": [string],
        5 is_learner as "isLearner": bool,
    }
    MemberListRequest { 1 linearizable: bool, }
    MemberList { 1 header: Header, 2 members: [Member], }
    AlarmRequest { 1 action: (ALARM_ACTIONS), }
    HashRequest { 1 revision: int64, }
    HashResponse {
        1 header: Header, 2 hash: uint32, 3 compact_revision: int64, 4 hash_revision: int64,
    }
    StatusResponse {
        1 header: Header, 2 version: string, 3 db_size as "dbSize": int64, 4 leader: uint64,
        5 raft_index as "raftIndex": uint64, 6 raft_term as "raftTerm": uint64,
        7 raft_applied_index as "raftAppliedIndex": uint64, 8 errors: [string],
        9 db_size_in_use as "dbSizeInUse": int64, 10 is_learner as "isLearner": bool,
        11 storage_version as "storageVersion": string, 12 db_size_quota as "dbSizeQuota": int64,
        13 downgrade_info as "downgradeInfo": Empty,
    }
    Authenticate { 1 name: string, 2 password: string, }
    Authenticated { 1 header: Header, 2 token: string, }
    AuthStatus { 1 header: Header, 2 enabled: bool, }
}

// The health service of gRPC.
messages! {
    HealthRequest { 1 service: string, }
    HealthResponse { 1 status: uint32, }
}

// A transaction whose lists are not decoded yet; see `txn::check_encoded`.
messages! {
    TxnOutline { 1 compare: [bytes], 2 success: [bytes], 3 failure: [bytes], }
    OpOutline { 4 request_txn: [bytes], }
}

impl From<protocol::KeyValue> for KeyValue {
    fn from(pair: protocol::KeyValue) -> Self {
        let protocol::KeyValue { key, value, created, modified, version, lease } = pair;
        Self { key, create_revision: created, mod_revision: modified, version, value, lease }
    }
}

impl From<KeyValue> for protocol::KeyValue {
    fn from(pair: KeyValue) -> Self {
        let KeyValue { key, create_revision, mod_revision, version, value, lease } = pair;
        Self { key, value, created: create_revision, modified: mod_revision, version, lease }
    }
}

impl From<protocol::Event> for Event {
    fn from(protocol::Event { pair, previous }: protocol::Event) -> Self {
        let kind = i32::from(pair.version == 0);
        Self { kind, kv: Some(pair.into()), prev_kv: previous.map(Into::into) }
    }
}

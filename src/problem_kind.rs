//! The kinds of problems that a node reports, each with its advice.

use quorate_replicator::{Problem, Remedy};

/// The kind of a [`Problem`]. `docs/monitoring.md` lists each with its alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum ProblemKind {
    /// The move of a namespace to another consensus group is running, or was interrupted.
    MoveUnfinished,
    /// The state of a group has reached its limit.
    StateFull,
    /// A group refuses new sessions.
    SessionsFull,
    /// The state of a group is near its limit.
    StateNearLimit,
    /// The session table of a group is nearly full.
    SessionsNearLimit,
    /// The disk of the data directory is nearly full.
    DiskSpaceLow,
    /// A consensus group from `shard.added_groups` does not exist yet, or this node has not joined
    /// it.
    GroupNotJoined,
    /// The backup location has no backup from the last two intervals of the schedule.
    BackupOverdue,
    /// The last scheduled backup failed.
    BackupFailing,
    /// The last attempt to remove old backups failed.
    PruneFailing,
    /// Idle namespaces cannot be moved from memory to disk.
    ColdStoreFailing,
    /// A TLS certificate has expired, or will within 30 days.
    CertificateExpiring,
    /// The last reload of the transport's TLS certificates failed.
    CertificateReloadFailed,
    /// The last reload of the HTTP server's certificates or tokens failed.
    HttpReloadFailed,
    /// A group does not use a version or command of a [replicated type](crate::state) yet.
    TypeNotActive,
    /// A node with the cluster's secret does not get the role that it asks for.
    JoinFailing,
    /// The revoked TLS keys cannot be written to the data directory.
    RevocationNotStored,
    /// A group has stopped applying its log. Either the application's code panics, or the voters'
    /// states differ and no majority shows which is right.
    GroupHalted,
    /// This node's state differs from that of another member.
    StateDiffers,
    /// A value of a replicated type cannot be encoded and decoded again, so its group stores no
    /// checkpoints.
    ValueNotStorable,
    /// A node of a separately founded or restored cluster runs at an address of this cluster.
    ClusterSplit,
    /// A voter is unreachable from all nodes. Until it is removed, it uses up one of the failures
    /// that the cluster tolerates.
    VoterSilent,
    /// No member runs at any of the addresses that new nodes and clients use to find the cluster.
    SeedsOutdated,
    /// The node cannot write the file that records its phase, such as caught up or removed.
    StageNotStored,
    /// The etcd API cannot store this node's URL for its member list, or cannot compact old
    /// revisions.
    EtcdTaskFailing,
    /// Values of replicated types take more than their namespace or their group may hold.
    ValueOverLimit,
    /// Effects (outside work that commands queue, such as emails) are paused after a restore, or a
    /// queue of them has not advanced for a minute.
    EffectsWaiting,
    /// The handler of an effect fails on this node.
    EffectFailing,
    /// A subscription of this program has failed or lost frames, and is not yet dropped.
    SubscriptionFailed,
    /// The log or a checkpoint is corrupt, and the node has not repaired it yet.
    DataDamaged,
    /// The node has repaired a corrupt file within the last day.
    DamageMended,
    /// The node cannot check its files for corruption, or cannot store the list of files to check.
    ScrubFailing,
    /// A part of a replicated type may encode differently on different nodes although its values
    /// are equal, such as a hash table that the encoder has not recognised.
    EncodingUnstable,
    /// A validator has provably voted or proposed twice with its present key.
    ValidatorEquivocated,
    /// The groups have different validators, because a change has reached only some.
    ValidatorsDiffer,
    /// The node has disconnected stalled clients in the last minute.
    ClientsStalled,
    /// A key space of the etcd API refuses all calls, because it is being imported.
    EtcdImportUnfinished,
    /// Under driver `quorum`, a round of voting has timed out in the last minute, although it had
    /// the longest timeout, `timeout_max`.
    RoundsTooSlow,
    /// The node cannot give back the unused space in a checkpoint.
    ShrinkFailing,
    /// The process cannot open a further file or connection.
    OpenFilesExhausted,
    /// Writing the log takes longer than `log.stall_timeout`.
    DiskSlow,
    /// The writes that [`Stateless`](crate::Stateless) keeps for subscribers, until the program
    /// releases them, take much space or fill the node.
    FramesUnreleased,
    /// The protocol version is too old for [`Stateless`](crate::Stateless) to keep frames.
    FramesNotKept,
    /// Two processes run as the same node, such as a cloned machine and its original.
    NodeRunsTwice,
    /// Every client has all rights, because there is no access rule and no `cluster.admin`.
    AccessOpen,
    /// The configuration asks for backups or a port, and the program does not start that service.
    ServiceNotRunning,
}

impl ProblemKind {
    /// All kinds.
    pub const ALL: &[Self] = &[
        Self::MoveUnfinished,
        Self::StateFull,
        Self::SessionsFull,
        Self::StateNearLimit,
        Self::SessionsNearLimit,
        Self::DiskSpaceLow,
        Self::GroupNotJoined,
        Self::BackupOverdue,
        Self::BackupFailing,
        Self::PruneFailing,
        Self::ColdStoreFailing,
        Self::CertificateExpiring,
        Self::CertificateReloadFailed,
        Self::HttpReloadFailed,
        Self::TypeNotActive,
        Self::JoinFailing,
        Self::RevocationNotStored,
        Self::GroupHalted,
        Self::StateDiffers,
        Self::ValueNotStorable,
        Self::ClusterSplit,
        Self::VoterSilent,
        Self::SeedsOutdated,
        Self::StageNotStored,
        Self::EtcdTaskFailing,
        Self::ValueOverLimit,
        Self::EffectsWaiting,
        Self::EffectFailing,
        Self::SubscriptionFailed,
        Self::DataDamaged,
        Self::DamageMended,
        Self::ScrubFailing,
        Self::EncodingUnstable,
        Self::ValidatorEquivocated,
        Self::ValidatorsDiffer,
        Self::ClientsStalled,
        Self::EtcdImportUnfinished,
        Self::RoundsTooSlow,
        Self::ShrinkFailing,
        Self::OpenFilesExhausted,
        Self::DiskSlow,
        Self::FramesUnreleased,
        Self::FramesNotKept,
        Self::NodeRunsTwice,
        Self::AccessOpen,
        Self::ServiceNotRunning,
    ];

    /// Returns the value of [`Problem::kind`]. Scripts and alerts match it, so it never changes.
    pub const fn name(self) -> &'static str {
        match self {
            Self::MoveUnfinished => "move_unfinished",
            Self::StateFull => "state_full",
            Self::SessionsFull => "sessions_full",
            Self::StateNearLimit => "state_near_limit",
            Self::SessionsNearLimit => "sessions_near_limit",
            Self::DiskSpaceLow => "disk_space_low",
            Self::GroupNotJoined => "group_not_joined",
            Self::BackupOverdue => "backup_overdue",
            Self::BackupFailing => "backup_failing",
            Self::PruneFailing => "prune_failing",
            Self::ColdStoreFailing => "cold_store_failing",
            Self::CertificateExpiring => "certificate_expiring",
            Self::CertificateReloadFailed => "certificate_reload_failed",
            Self::HttpReloadFailed => "http_reload_failed",
            Self::TypeNotActive => "type_not_active",
            Self::JoinFailing => "join_failing",
            Self::RevocationNotStored => "revocation_not_stored",
            Self::GroupHalted => "group_halted",
            Self::StateDiffers => "state_differs",
            Self::ValueNotStorable => "value_not_storable",
            Self::ClusterSplit => "cluster_split",
            Self::VoterSilent => "voter_silent",
            Self::SeedsOutdated => "seeds_outdated",
            Self::StageNotStored => "stage_not_stored",
            Self::EtcdTaskFailing => "etcd_task_failing",
            Self::EncodingUnstable => "encoding_unstable",
            Self::ValueOverLimit => "value_over_limit",
            Self::EffectsWaiting => "effects_waiting",
            Self::EffectFailing => "effect_failing",
            Self::SubscriptionFailed => "subscription_failed",
            Self::DataDamaged => "data_damaged",
            Self::DamageMended => "damage_mended",
            Self::ScrubFailing => "scrub_failing",
            Self::ValidatorEquivocated => "validator_equivocated",
            Self::ValidatorsDiffer => "validators_differ",
            Self::EtcdImportUnfinished => "etcd_import_unfinished",
            Self::ClientsStalled => "clients_stalled",
            Self::RoundsTooSlow => "rounds_too_slow",
            Self::ShrinkFailing => "shrink_failing",
            Self::OpenFilesExhausted => "open_files_exhausted",
            Self::DiskSlow => "disk_slow",
            Self::FramesUnreleased => "frames_unreleased",
            Self::FramesNotKept => "frames_not_kept",
            Self::NodeRunsTwice => "node_runs_twice",
            Self::AccessOpen => "access_open",
            Self::ServiceNotRunning => "service_not_running",
        }
    }

    pub(crate) fn problem(self, message: String) -> Problem {
        let mut problem = Problem::new(self.name(), message, self.advice());
        problem.blocks_writes = matches!(
            self,
            Self::MoveUnfinished
                | Self::StateFull
                | Self::SessionsFull
                | Self::GroupHalted
                | Self::ValueNotStorable
        );
        problem
    }

    /// Returns the advice that replaces the usual one while the node needs `remedy`.
    pub(crate) const fn advice_for(self, remedy: Remedy) -> Option<&'static str> {
        Some(match (self, remedy) {
            (Self::DataDamaged, Remedy::Restart) => {
                "Restart this node soon, and one node at a time. It then gets the state from its \
                 peers, which may take no writes until it is ready."
            }
            (Self::DataDamaged, Remedy::FreeSpace) => {
                "Keep the node running: it cannot store a new checkpoint beside the corrupt one. \
                 Enlarge the volume, or delete other files such as an earlier `damaged-N`. Also \
                 check the free inodes and the owner of the files."
            }
            (Self::DataDamaged, Remedy::Export) => {
                "Keep the node running: the state may be only in its memory. Start any peers that \
                 are down. If this lasts, save the keys for a new cluster with `quorate export`, \
                 or without a quorum with `quorate kv list --local`."
            }
            (Self::DataDamaged, Remedy::Replace) => {
                "The log is corrupt too, but the peers do not need this node. Restart it. If it \
                 does not start, see \"Replace a node\" in docs/membership.md."
            }
            (Self::DiskSpaceLow, Remedy::RemoveSetAside) => {
                "Move them to another volume, or enlarge this one. Deleting them is safe if the \
                 other nodes take writes, or if this node serves reads. The node then goes on by \
                 itself."
            }
            _ => return None,
        })
    }

    const fn advice(self) -> &'static str {
        match self {
            Self::MoveUnfinished => {
                "A running move ends by itself. If its command has stopped, find the namespace \
                 with `quorate namespace list`, and repeat the move or run `quorate namespace \
                 cancel`."
            }
            Self::StateFull | Self::StateNearLimit => {
                "At the limit, the group refuses writes that add data. Delete keys, or raise the \
                 limit with `quorate kv limit` if every node has the memory."
            }
            Self::SessionsFull | Self::SessionsNearLimit => {
                "At the limit, new clients cannot write until idle sessions expire. Find the \
                 program that opens many sessions, and let it reuse or close them."
            }
            Self::DiskSpaceLow => {
                "Enlarge the volume, or delete other files. You can also delete keys, or retain \
                 less log. The node recovers by itself."
            }
            Self::GroupNotJoined => {
                "Restart all nodes with the same `shard.added_groups`. If the cluster has grown \
                 from one node without a secret, also list all voters in `node.founders`. Until \
                 then, changes of members, limits and access rules wait."
            }
            Self::EtcdTaskFailing => "Check the access rules and limits. The node tries again.",
            Self::EncodingUnstable => {
                "Correct the type. If a reply or an effect has a random order, the log cannot be \
                 replayed: end all writes, and make a checkpoint before a node stops."
            }
            Self::ValueOverLimit => {
                "No limit stops a value from growing until the nodes lack memory. Shrink or remove \
                 it, revoke the right to write to it, or raise the limit."
            }
            Self::EffectsWaiting => {
                "If they are held, run `quorate type release-effects`. Otherwise check that a \
                 process runs the handler, and that no call of it hangs."
            }
            Self::EffectFailing => {
                "The node tries again, and later effects of the namespace wait. Fix what the \
                 handler needs, or drop the effect with `quorate type drop-effect`."
            }
            Self::SubscriptionFailed => {
                "Its handler gets no more frames, and the log names the cause. The program must \
                 drop the subscription, and start another."
            }
            Self::DataDamaged => {
                "Keep the node and its peers running while it checks and repairs its files. An \
                 embedding program must open it again when its metrics say `needs_restart`."
            }
            Self::DamageMended => {
                "Check the disk, and replace it if this repeats. You can delete `damaged-N` in the \
                 data directory once this node is ready."
            }
            Self::ScrubFailing => {
                "The node may miss corruption meanwhile. Check the disk, its free space and the \
                 owner of the files; the node tries again."
            }
            Self::BackupOverdue => "The status and the logs of the nodes name the reason.",
            Self::BackupFailing => {
                "Check the location, its free space and the credentials. The node tries again."
            }
            Self::PruneFailing => {
                "The location grows until a prune succeeds. Check it with `quorate backup verify`."
            }
            Self::ShrinkFailing => {
                "Check the disk, or enlarge the volume. The next checkpoint tries again."
            }
            Self::OpenFilesExhausted => {
                "Raise the limit with `prlimit --nofile`, or find what keeps the files open. The \
                 node tries again, and refuses writes once its log needs a new file."
            }
            Self::ColdStoreFailing => {
                "The node needs more memory meanwhile. Check the disk, or enlarge the volume."
            }
            Self::CertificateExpiring => {
                "Run `quorate certs renew`, and copy the files to the node. In a consortium, use \
                 `quorate init-node --card CARD --again` and `quorate validator install` instead. \
                 To replace the authority or a secret, run `quorate certs rotate`. For a port, \
                 get a new certificate from its issuer, and replace the file."
            }
            Self::HttpReloadFailed => {
                "The previous certificates stay in use, and tokens may have ended. The node would \
                 not start again. Correct the file, and send SIGHUP."
            }
            Self::CertificateReloadFailed => {
                "The previous contents stay in use, but the node would not start again. Correct \
                 the file, and send SIGHUP."
            }
            Self::TypeNotActive => {
                "The group keeps the previous version until all members run the same program. If \
                 one stays away, or nodes cannot write, see `quorate type activate --help`."
            }
            Self::GroupHalted => {
                "The group serves nothing until you act. After a panic, correct the \
                 program, or see `quorate skip --help`."
            }
            Self::StateDiffers => {
                "Stop the node that is wrong, run `quorate repair --group GROUP` on its machine, \
                 and start it. Correct the program if it is not deterministic. If a disk was \
                 rolled back, do not repair: see \"A cluster that has lost writes\" in \
                 docs/troubleshooting.md."
            }
            Self::ValueNotStorable => {
                "The value takes no commands, and the log grows until the disk is full. Start a \
                 program that can store the value, or delete it with `quorate type remove`."
            }
            Self::ClusterSplit => {
                "Writes to one part never reach the other. Stop the nodes of one part, and empty \
                 their data directories before they start again."
            }
            Self::ValidatorEquivocated => {
                "It is malicious, runs twice, or was started from a copy of its disk. Remove it, \
                 or fix the cause and change its key. `quorate audit` verifies the evidence."
            }
            Self::ClientsStalled => {
                "Look for clients that are paused or cut off, or that leave a watch unread."
            }
            Self::EtcdImportUnfinished => {
                "Run `quorate etcd-import` with --finish, or with --abort."
            }
            Self::ValidatorsDiffer => {
                "Let the operators approve the last change again. Until then, keep the old \
                 validators and keys."
            }
            Self::DiskSlow => {
                "Check the disk, and what else uses it. If all nodes are slow, look for shared \
                 storage, a backup, or a snapshot of the volumes."
            }
            Self::FramesUnreleased => {
                "A full node refuses writes. Save a copy of the handler's store where new nodes \
                 can get it, and release its cursor with `release` in the program, or with \
                 `quorate release`."
            }
            Self::FramesNotKept => {
                "A handler that lags can lose frames. Upgrade all nodes, start those that are \
                 down, and unset `node.protocol_max`."
            }
            Self::AccessOpen => {
                "Once all nodes are upgraded, list the clients that need all rights in \
                 `cluster.admin` on each node, and restart it. To keep the cluster open, set it to \
                 \"*\"."
            }
            Self::ServiceNotRunning => {
                "Start the service in the program: `quorate_backup::Schedule` for backup.url, \
                 `quorate_etcd_gateway::Gateway` for etcd.listen, or `quorate_http::Listener` for \
                 http.listen. Or remove the key."
            }
            Self::NodeRunsTwice => {
                "Stop the process that waits, and do not start it with that data again, which may \
                 lack acknowledged writes. To move the node there, stop the other process too, and \
                 proceed as after a lost disk."
            }
            Self::RoundsTooSlow => {
                "Check the links of the validators. Write smaller values, or raise \
                 `driver.quorum.timeout_max` on all nodes."
            }
            Self::VoterSilent => {
                "Start that node. If it is gone for good, remove it before the next failure."
            }
            Self::SeedsOutdated => {
                "Put the addresses of the members into `cluster.join` of all nodes, and into \
                 `seeds` of the clients."
            }
            Self::StageNotStored => {
                "After a restart, the node may need a quorum for local reads, or serve them under \
                 older rules. Check the disk; the node tries again."
            }
            Self::JoinFailing => {
                "The nodes keep trying. Check that the leader reaches the address of the new node, \
                 and that no two nodes advertise the same one."
            }
            Self::RevocationNotStored => {
                "After a restart, the node accepts these keys until it has replayed its log. Check \
                 the disk; the node tries again."
            }
        }
    }
}

//! The requests about volumes and their backups.

use quorate_proto::{
    ids::RequestId,
    kv::txn::Document,
    rpc::volume::{BackupPath, BasicSchedule, Intent, Schedule, SecretDocument, TargetSettings, VolumeRequest},
};

use super::Golden;

#[test]
fn volume_request_encoding_is_stable() {
    let mut golden = Golden::open("volumes.txt");
    let (request, text) = (RequestId(7), str::to_owned);
    let start =
        VolumeRequest::Start { request, namespace: text("shop"), claims: vec![text("db")], intent: Intent::Backup };
    let target = TargetSettings { location: text("/backups"), credentials: SecretDocument(Document("{}".into())) };
    let promote =
        VolumeRequest::Promote { request, namespace: text("shop"), claim: text("db"), node: text("n2"), dry_run: true };
    let schedule = BasicSchedule { every_seconds: 3600, keep: 300 };
    let full = Schedule {
        every_seconds: 3600,
        keep: 300,
        keep_daily: 7,
        keep_weekly: 4,
        keep_monthly: 12,
        verify_bytes: 256 << 20,
    };
    let delete = VolumeRequest::DeleteBackup { request, namespace: Some(text("shop")), id: text("0f"), force: true };
    let restore_objects =
        VolumeRequest::RestoreObjects { request, namespace: text("shop"), snapshot: Some(text("0f")), dry_run: true };
    let restore_project = VolumeRequest::RestoreProject {
        request,
        namespace: text("shop"),
        project: text("web"),
        snapshot: Some(text("0f")),
        dry_run: true,
    };
    let backup_path = BackupPath {
        namespace: text("shop"),
        snapshot: text("0f"),
        claim: text("db"),
        path: text("a"),
        is_listing: true,
    };
    golden.variants(
        "volume-request",
        &[
            ("list", VolumeRequest::List { namespace: Some(text("shop")) }),
            ("start", start),
            ("cancel", VolumeRequest::Cancel { request, namespace: Some(text("shop")), id: text("a1") }),
            ("operations", VolumeRequest::Operations { namespace: Some(text("shop")), id: Some(text("a1")) }),
            ("snapshots", VolumeRequest::Snapshots { namespace: text("shop"), claim: Some(text("db")) }),
            ("target", VolumeRequest::Target),
            ("set-target", VolumeRequest::SetTarget { request, target: Some(target) }),
            ("set-schedule", VolumeRequest::SetSchedule { request, schedule: Some(schedule) }),
            ("back-up-site", VolumeRequest::BackUpSite { request }),
            ("promote", promote),
            ("set-full-schedule", VolumeRequest::SetFullSchedule { request, schedule: full }),
            ("reset-target", VolumeRequest::ResetTarget { request }),
            ("verify", VolumeRequest::Verify { request, namespace: Some(text("shop")) }),
            ("delete-backup", delete),
            ("restore-objects", restore_objects),
            ("restore-project", restore_project),
            ("nodes", VolumeRequest::Nodes),
            ("writers", VolumeRequest::Writers { namespace: text("shop") }),
            ("standbys", VolumeRequest::Standbys { namespace: Some(text("shop")) }),
            ("set-time-of-day", VolumeRequest::SetTimeOfDay { request, time: Some(text("03:00")) }),
            ("read-backup", VolumeRequest::ReadBackup(backup_path)),
        ],
    );
    golden.variants(
        "volume-intent",
        &[
            ("move", Intent::Move { node: Some(text("n2")), force: true }),
            ("backup", Intent::Backup),
            ("restore", Intent::Restore { snapshot: Some(text("0f")), from: Some(text("old")), force: true }),
            ("migrate", Intent::Migrate { class: text("replicated"), force: true }),
            ("undo", Intent::Undo { operation: text("a1"), force: true }),
            ("test-restore", Intent::TestRestore { snapshot: Some(text("0f")) }),
            ("restore-on", Intent::RestoreOn { snapshot: text("0f"), node: text("n2"), force: true }),
            ("checkpoint", Intent::Checkpoint { is_local: true }),
            ("restore-checkpoint", Intent::RestoreCheckpoint { operation: text("a1"), force: true }),
            ("failover", Intent::Failover { accepts_loss: true, force: true }),
            ("takeover", Intent::Takeover),
        ],
    );
    golden.close();
}

use millrace_api::config::StorageClass;
use millrace_api::id::*;

use crate::command::*;
use crate::record::{Duties, FRONTENDS_FROM, NodeRecord};
use crate::refused::Refused;
use crate::state::table::{ReadTable, UsageReports};
use crate::testing::harness::*;
use crate::version::Version;

const WORKER: u64 = FRONTENDS_FROM + 9;
const OWNED: ChannelId = ChannelId(8);

fn forget(node: u64, incarnation: u128) -> ForgetWorker {
    ForgetWorker {
        node: NodeId(node),
        incarnation: Incarnation(incarnation),
    }
}

fn known(model: &Model, node: u64) -> Option<NodeRecord> {
    model.view().node(NodeId(node)).unwrap()
}

fn take_channel() -> AssignChannel {
    AssignChannel {
        channel: OWNED,
        ..assign(WORKER, 1)
    }
}

fn with_worker() -> Model {
    let mut model = Model::with_active(&[1]);
    model.ok(SetVersion { version: Version(3) });
    model.ok(RegisterWorker(register(WORKER, 1)));
    model.ok(CreateChannel {
        channel: OWNED,
        class: StorageClass::Standard,
    });
    model
}

#[test]
fn a_worker_is_forgotten_only_after_its_release_or_expiry() {
    for releases in [true, false] {
        let mut model = with_worker();
        let epoch = model.ok(take_channel());
        let refused = model.refused(forget(WORKER, 1)).to_string();
        assert!(refused.contains("still owns channel 8"), "{refused}");
        if releases {
            model.ok(ReleaseChannels {
                node: NodeId(WORKER),
                incarnation: Incarnation(1),
                channels: vec![ReleasedChannel {
                    channel: OWNED,
                    epoch,
                    sealed_end: None,
                }],
            });
        } else {
            model.ok(expire(WORKER, 1));
        }
        model.ok(forget(WORKER, 2));
        assert!(known(&model, WORKER).is_some_and(|it| it.worker && !it.frontend));
        model.ok(forget(WORKER, 1));
        model.ok(forget(WORKER, 1));
        assert_eq!(known(&model, WORKER), None);
        assert_eq!(
            model.refused(take_channel()),
            Refused::NodeUnknown(NodeId(WORKER))
        );
    }
}

#[test]
fn a_late_report_of_a_forgotten_worker_leaves_no_row() {
    let mut model = with_worker();
    let report = RecordUsage {
        node: NodeId(WORKER),
        incarnation: Incarnation(1),
        number: 1,
        minute: 1,
        second: 0,
        counted: Vec::new(),
        stored: Vec::new(),
    };
    let has_row = |model: &Model| {
        model
            .state
            .row::<UsageReports>(&NodeId(WORKER))
            .unwrap()
            .is_some()
    };
    model.ok(report.clone());
    assert!(has_row(&model));
    model.ok(forget(WORKER, 1));
    model.ok(report);
    assert!(!has_row(&model));
}

#[test]
fn other_nodes_are_neither_made_workers_nor_forgotten() {
    let mut model = with_worker();
    let no_worker = Refused::Invalid("node 1 is not a worker".into());
    assert_eq!(model.refused(RegisterWorker(register(1, 7))), no_worker);
    assert_eq!(model.refused(forget(1, 1)), no_worker);
}

#[test]
fn duties_last_as_long_as_their_registration() {
    let mut model = with_worker();
    let duties = Duties {
        channels: 2,
        skipped_tasks: 1,
    };
    let declare = SetDuties {
        node: NodeId(WORKER),
        incarnation: Incarnation(1),
        duties,
    };
    model.ok(declare.clone());
    model.ok(RegisterWorker(register(WORKER, 1)));
    assert_eq!(known(&model, WORKER).unwrap().duties, Some(duties));
    model.ok(RegisterWorker(register(WORKER, 2)));
    model.ok(declare);
    assert_eq!(known(&model, WORKER).unwrap().duties, None);
}

use crate::command::*;
use crate::refused::Refused;
use crate::testing::harness::*;
use millrace_api::id::*;

fn frontend(node: u64, incarnation: u128) -> RegisterFrontend {
    RegisterFrontend(register(node, incarnation))
}

fn forget(node: u64, incarnation: u128) -> ForgetFrontend {
    ForgetFrontend {
        node: NodeId(node),
        incarnation: Incarnation(incarnation),
    }
}

#[test]
fn a_frontend_owns_nothing_and_is_forgotten() {
    let mut model = Model::with_active(&[1]);
    model.ok(frontend(9, 1));
    let known = |model: &Model| model.view().node(NodeId(9)).unwrap();
    assert!(known(&model).is_some_and(|node| node.frontend && !node.expired));
    model.ok(CreateChannel {
        channel: ChannelId(8),
        class: millrace_api::config::StorageClass::Standard,
    });
    let refused = model.refused(AssignChannel {
        channel: ChannelId(8),
        ..assign(9, 1)
    });
    assert_eq!(refused.to_string(), "node 9 is a frontend, and owns no channels");

    model.ok(frontend(9, 2));
    model.ok(forget(9, 1));
    assert!(known(&model).is_some(), "another incarnation of it is registered");
    model.ok(forget(9, 2));
    assert_eq!(known(&model), None);
    model.ok(forget(9, 2));
}

#[test]
fn other_nodes_are_neither_made_frontends_nor_forgotten() {
    let mut model = Model::with_active(&[1]);
    let no_frontend = Refused::Invalid("node 1 is no frontend".into());
    assert_eq!(model.refused(frontend(1, 7)), no_frontend);
    assert_eq!(model.refused(forget(1, 1)), no_frontend);
}

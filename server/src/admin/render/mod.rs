//! The output of `millrace cluster`. Each renderer returns the JSON, whose names are stable, and the text.

mod moves;
mod status;
mod upgrade;
mod zones;

use bytesize::ByteSize;
use millrace_api::id::NodeId;
use millrace_server_node::json_object;
use serde::Serialize;

pub use self::moves::moves;
pub use self::status::{recorded_security, security_json, status};
pub use self::upgrade::upgrade;
pub use self::zones::zones;
use super::pb;
use super::table::table;

pub fn nodes(nodes: &[&pb::Node], leader: Option<u64>) -> (impl Serialize, String) {
    let (mut json, mut rows) = (Vec::new(), Vec::new());
    for node in nodes {
        let leads = leader == Some(node.node);
        json.push(json_object! {
            node: node.node,
            zone: &node.zone,
            leader: leads,
            voter: node.voter,
            member: node.member,
            frontend: node.frontend,
            worker: node.worker,
            state: node.state_name(),
            cluster_address: &node.cluster_address,
            forward_address: &node.forward_address,
            channels: node.channels,
            bytes_per_second: node.bytes_per_second,
            lag: node.lag,
            heartbeat_age_ms: node.heartbeat_age_ms,
            conditions: Vec::from_iter(node.conditions.iter().map(condition_json)),
        });
        rows.push(vec![
            NodeId(node.node).to_string(),
            or_dash(non_empty(&node.zone)),
            or_dash(node.role()),
            or_dash(leads.then_some("leader")),
            node.state_name().into(),
            node.channels.to_string(),
            rate(node.bytes_per_second),
            or_dash(node.lag),
            or_dash(node.heartbeat_age_ms.map(age)),
            or_dash(non_empty(&node.cluster_address)),
            or_dash(non_empty(&node.forward_address)),
        ]);
    }
    let heading = [
        "NODE",
        "ZONE",
        "ROLE",
        "LEADS",
        "STATE",
        "CHANNELS",
        "BYTES/S",
        "LAG",
        "HEARTBEAT",
        "CLUSTER ADDRESS",
        "FORWARD ADDRESS",
    ];
    (json, table(&heading, &rows, &[0, 5, 6, 7, 8]))
}

fn condition_json(condition: &pb::Condition) -> impl Serialize {
    json_object! { name: &condition.name, why: &condition.why, degrades: condition.degrades }
}

pub fn channels(channels: &[pb::Channel]) -> (impl Serialize, String) {
    let (mut json, mut rows) = (Vec::new(), Vec::new());
    for channel in channels {
        let (phase, state) = match channel {
            pb::Channel { retired: true, .. } => ("retired", "retired"),
            pb::Channel { closing: true, .. } => ("closing", "closing"),
            pb::Channel { owner: None, .. } => ("open", "free"),
            pb::Channel { activated: false, .. } => ("open", "recovering"),
            pb::Channel { spare: true, .. } => ("open", "spare"),
            _ => ("open", "active"),
        };
        json.push(json_object! {
            channel: channel.channel,
            class: &channel.class,
            owner: channel.owner,
            epoch: channel.epoch,
            activated: channel.activated,
            unsealed_epochs: channel.unsealed_epochs,
            open_streams: channel.open_streams,
            bytes_per_second: channel.bytes_per_second,
            state: phase,
            spare: channel.spare,
        });
        rows.push(vec![
            channel.channel.to_string(),
            channel.class.clone(),
            or_dash(channel.owner),
            channel.epoch.to_string(),
            state.into(),
            channel.unsealed_epochs.to_string(),
            channel.open_streams.to_string(),
            rate(channel.bytes_per_second),
        ]);
    }
    let heading = [
        "CHANNEL", "CLASS", "OWNER", "EPOCH", "STATE", "UNSEALED", "STREAMS", "BYTES/S",
    ];
    (json, table(&heading, &rows, &[0, 2, 3, 5, 6, 7]))
}

pub fn streams(streams: &[pb::Stream]) -> (impl Serialize, String) {
    let (mut json, mut rows) = (Vec::new(), Vec::new());
    for stream in streams {
        let state = match stream.state() {
            pb::StreamState::Dormant => "dormant",
            pb::StreamState::Active => "active",
            pb::StreamState::Deleting => "deleting",
        };
        json.push(json_object! {
            name: &stream.name,
            id: &stream.id,
            state: state,
            channel: stream.channel,
            owner: stream.owner,
            streamlet: stream.streamlet,
        });
        rows.push(vec![
            stream.name.clone(),
            stream.id.clone(),
            state.into(),
            or_dash(stream.channel),
            or_dash(stream.owner),
            or_dash(stream.streamlet),
        ]);
    }
    let heading = ["NAME", "ID", "STATE", "CHANNEL", "OWNER", "STREAMLET"];
    (json, table(&heading, &rows, &[3, 4, 5]))
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or("-".into(), |value| value.to_string())
}

fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

fn rate(bytes: Option<u64>) -> String {
    or_dash(bytes.map(|bytes| ByteSize::b(bytes).display().iec()))
}

fn age(ms: u64) -> String {
    format!("{}.{} s", ms / 1000, ms % 1000 / 100)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::status::{ClusterStatus, Verdict};

    fn node() -> pb::Node {
        pb::Node {
            node: 2,
            zone: "b".into(),
            member: true,
            voter: true,
            state: pb::State::Alive.into(),
            cluster_address: "b:9080".into(),
            forward_address: "b:9180".into(),
            channels: 3,
            answers: Some(true),
            bytes_per_second: Some(2048),
            lag: None,
            heartbeat_age_ms: Some(1234),
            conditions: vec![pb::Condition {
                name: "disk_low".into(),
                why: "9 % free".into(),
                degrades: false,
            }],
            frontend: false,
            worker: false,
        }
    }

    /// Programs rely on these names.
    #[test]
    fn nodes_and_channels_keep_the_names_of_their_fields() {
        let json = serde_json::to_value(nodes(&[&node()], Some(2)).0).unwrap();
        assert_eq!(
            json,
            serde_json::json!([{
                "node": 2, "zone": "b", "leader": true, "voter": true, "member": true, "frontend": false,
                "worker": false, "state": "alive",
                "cluster_address": "b:9080", "forward_address": "b:9180", "channels": 3,
                "bytes_per_second": 2048, "lag": null, "heartbeat_age_ms": 1234,
                "conditions": [{"name": "disk_low", "why": "9 % free", "degrades": false}]
            }])
        );
        let channel = pb::Channel {
            channel: 1,
            class: "standard".into(),
            epoch: 4,
            ..pb::Channel::default()
        };
        assert_eq!(
            serde_json::to_string(&channels(&[channel]).0).unwrap(),
            concat!(
                r#"[{"channel":1,"class":"standard","owner":null,"epoch":4,"activated":false,"unsealed_epochs":0,"#,
                r#""open_streams":0,"bytes_per_second":null,"state":"open","spare":false}]"#
            )
        );
    }

    #[test]
    fn what_is_not_known_is_a_dash() {
        let unknown = pb::Node {
            node: 3,
            voter: false,
            bytes_per_second: None,
            heartbeat_age_ms: None,
            zone: String::new(),
            ..node()
        };
        let text = nodes(&[&node(), &unknown], Some(2)).1;
        let lines: Vec<Vec<&str>> = text
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();
        assert_eq!(
            lines[1][..9],
            ["2", "b", "voter", "leader", "alive", "3", "2.0", "KiB", "-"]
        );
        assert_eq!(
            lines[2][..9],
            ["3", "-", "learner", "-", "alive", "3", "-", "-", "-"]
        );
    }

    #[test]
    fn the_first_line_of_the_status_is_the_verdict() {
        let answer = pb::DescribeResponse {
            cluster: "eu".into(),
            cluster_id: "5f".into(),
            node: 2,
            leader: Some(2),
            leads: true,
            nodes: vec![node()],
            channels: 3,
            channels_owned: 3,
            ..pb::DescribeResponse::default()
        };
        let cluster = ClusterStatus::reported_by("b:9080", answer);
        let verdict = Verdict::Degraded(vec!["node 3 is silent".into()]);
        let (json, text) = status(&cluster, &verdict).unwrap();
        assert_eq!(text.lines().next(), Some("degraded: node 3 is silent"));
        assert!(text.contains("voters    1 of 1 reachable (all: 2)"), "{text}");
        let json = serde_json::to_value(json).unwrap();
        assert_eq!((&json["healthy"], &json["leader"]), (&false.into(), &2.into()));
    }
}

//! Histories for a kept log that random commands do not reach: those of an account, of a queue, and some rare endings.

use millrace_api::access::Scope;
use millrace_api::id::{BasinId, ChannelId, Epoch, StreamId, ZoneGen};
use millrace_api::json::Lease;
use millrace_metadata::command::*;
use millrace_metadata::record::account::*;
use millrace_metadata::record::{AccessTokenRecord, Period, Uptime, Uptimes};
use millrace_metadata::version::VERSION_MAX;

use super::keep::world_at;
use crate::testing::harness::*;
use crate::testing::{queue, random, watch};

/// Runs commands that must be accepted, and remembers them.
struct Script {
    model: Model,
    commands: Vec<Command>,
}

impl Script {
    /// Streamlets are named by their log index, and a kept log begins with two other entries.
    fn new() -> Self {
        let mut model = Model::default();
        model.pass(None);
        model.pass(None);
        let commands = Vec::new();
        Self { model, commands }
    }

    fn run(&mut self, command: impl Into<Command>) {
        let command = command.into();
        self.model.ok(command.clone());
        self.commands.push(command);
    }

    fn account(&self) -> Account {
        self.model.view().account().unwrap().unwrap()
    }

    fn follow(&mut self, home: &Self) {
        while self.account().cursor != home.account().cursor {
            let step = home
                .model
                .view()
                .mirror_step(&home.account(), &self.account().cursor);
            self.run(MirrorAccount {
                now_ms: 9,
                ..step.unwrap().unwrap()
            });
        }
    }
}

/// Each begins with an empty state.
pub fn all() -> Vec<Vec<Command>> {
    let [home, member] = account();
    vec![
        home.commands,
        member.commands,
        endings().commands,
        queue().commands,
    ]
}

fn world() -> Script {
    let mut script = Script::new();
    for command in world_at(VERSION_MAX) {
        let _ = script.model.run(command.clone());
        script.commands.push(command);
    }
    script
}

/// A job is acknowledged in part, and its rest fails until the stream is parked.
fn queue() -> Script {
    let mut script = world();
    let mut create = queue::create(110, "s", 2);
    create.create.basin = random::basin(0);
    script.run(create);
    script.run(script.model.flush_on(ChannelId(1), &[(1, 5)]));
    let (stream, nonce) = (StreamId(1), 1);
    let lease = Lease { stream, nonce };
    let fail = QueueChange::Fail {
        lease,
        error: "no".into(),
        tail: Some(5),
        delay_ms: None,
    };
    let ends = [
        QueueChange::Ack {
            lease,
            next: 2,
            tail: None,
            alarm_ms: None,
        },
        QueueChange::Ack {
            lease,
            next: 2,
            tail: Some(5),
            alarm_ms: None,
        },
        fail.clone(),
        fail,
    ];
    for (turn, end) in (1..).zip(ends) {
        let changes = [
            QueueChange::Claim {
                nonce,
                lease_ms: 1000,
                job_len: 3,
                worker: String::new(),
            },
            end,
        ];
        let items = changes.map(|change| QueueItem {
            queue: StreamId(110),
            change,
        });
        script.run(ChangeQueues {
            items: items.into(),
            now_ms: turn * 10_000,
        });
    }
    script
}

fn endings() -> Script {
    let mut script = world();
    let basin = random::basin(0);
    script.run(CountStreams { basin: basin.clone() });
    let mut create = watch::create(100, "s");
    (create.create.basin, create.most) = (basin.clone(), Some(100));
    (create.watch.spec.strip_prefix, create.watch.outbox_only) = ("s".into(), true);
    script.run(create);
    script.run(script.model.flush_on(ChannelId(1), &[(1, 3)]));
    for name in ["source", "s0"] {
        let basin = basin.clone();
        script.run(DeleteStream {
            basin,
            ..delete_stream(name)
        });
    }
    let (stream, open) = (StreamId(1), script.model.by_id(1).open.unwrap());
    script.run(CloseStreamlet {
        stream,
        streamlet: open.streamlet,
        channel: open.channel,
        epoch: Epoch(1),
    });
    // It is refused, because its segment is left.
    script.commands.push(PurgeStream { stream }.into());

    let periods = vec![Period {
        since_ms: 1,
        until_ms: 9,
    }];
    let [full, standard, express] = [(); 3].map(|()| Uptime {
        periods: periods.clone(),
    });
    script.run(SetUptime {
        uptime: Uptimes {
            full,
            standard,
            express,
        },
    });
    script.run(AdvanceErasure {
        from_ms: 0,
        now_ms: 5,
        due_before_ms: 0,
    });
    let scan = script.model.view().erasure().unwrap().unwrap().scan.unwrap().id;
    script.run(MarkForErasure {
        scan,
        objects: Vec::new(),
        last_object: Some(flushed_object(1)),
        last_stream: Some(stream),
        is_last: false,
    });

    let channel = ChannelId(1);
    for (dead, next) in [(1, 3), (3, 4)] {
        script.run(expire(dead, dead.into()));
        script.run(register(next, next.into()));
        script.run(AssignChannel {
            channel,
            gens: vec![ZoneGen(1)],
            ..assign(next, next.into())
        });
    }
    // The first is out of order, and the last contradicts the second.
    let seals = [seal(2, 0, 3, 0), seal(1, 99, 3, 0), seal(1, 98, 3, 0)];
    script
        .commands
        .extend(seals.map(|seal| Command::from(SealEpoch { channel, ..seal })));
    script
}

fn cluster(side: u128) -> Cluster {
    Cluster {
        location: ["home", "member", "third"][side as usize].parse().unwrap(),
        url: format!("http://{side}"),
        secret_hash: ClusterSecret(side).hash(),
        version: VERSION_MAX,
        audit: Some(random::basin(7)),
        must_rejoin: side == 2,
    }
}

/// An account of two clusters, as the home (0) or the member (1) has it.
pub fn account_at(side: u128) -> Box<Account> {
    let roster = Roster {
        serial: 1,
        home: cluster(0).location,
        default_location: cluster(1).location,
        requires_tokens: true,
        clusters: vec![cluster(0), cluster(1)],
        invitations: vec![Invitation {
            location: cluster(2).location,
            url: cluster(2).url,
            secret_hash: cluster(2).secret_hash,
            expires_at_ms: 5,
            issuer: Some(token(1).as_issuer()),
        }],
        retired: vec![ClusterSecret(9).hash()],
        changes_kept: Some(8),
    };
    Box::new(Account {
        location: cluster(side).location,
        secret: ClusterSecret(side),
        standing: Standing::Joined,
        roster,
        cursor: MirrorCursor {
            epoch: 3,
            copy_after: (side == 1).then(|| b"a".to_vec()),
            ..MirrorCursor::default()
        },
        synced_at_ms: 1,
        names_freed: 1,
    })
}

fn joined(side: u128) -> Script {
    let account = account_at(side);
    let mut script = Script::new();
    script.run(SetVersion { version: VERSION_MAX });
    script.run(SetAccount {
        expected: None,
        account,
    });
    script
}

fn token(number: u8) -> AccessTokenRecord {
    AccessTokenRecord {
        id: number.to_string().parse().unwrap(),
        secret_hash: [number; 32],
        scope: Scope::all(),
        auto_prefix: false,
        stream_prefix: String::new(),
        expires_at: None,
        issuers: Vec::new(),
    }
}

fn account() -> [Script; 2] {
    let [mut home, mut member] = [0, 1].map(joined);
    let quotas = Vec::new();
    home.run(IssueToken {
        token: token(1),
        now_ms: 1,
        quotas,
    });
    member.follow(&home);

    let entry = DirectoryEntry {
        location: cluster(1).location,
        id: 5,
        holders: vec![token(1).id],
        created_at_ms: None,
        deleted_at_ms: None,
    };
    for name in [basin_name(), random::basin(1)] {
        let (entry, token) = (entry.clone(), token(1).id);
        let quotas = vec![Quota { token, most: 2 }];
        home.run(ReserveBasin { name, entry, quotas });
    }
    member.follow(&home);
    let (name, id) = (basin_name(), entry.id);
    member.run(CloseReservation {
        name: random::basin(1),
        id,
    });
    member.run(CreateBasin {
        id: BasinId(id),
        ..create_basin(Default::default())
    });
    member.run(DeleteBasin {
        name: name.clone(),
        id: None,
        now_ms: 200,
    });
    let after = member
        .model
        .view()
        .corrected_entry(&name, Some(&entry), &entry.location)
        .unwrap();
    home.run(UpdateDirectory {
        reporter: cluster(1).secret_hash,
        names_freed: 1,
        changes: vec![DirectoryChange {
            name,
            before: Some(entry.clone()),
            after,
        }],
    });

    let top = token(1).as_issuer();
    let by = Some(Revoker {
        token: Some(token(2).id),
        address: Some("127.0.0.1".into()),
        certificate: Some("operator".into()),
    });
    for side in [&mut member, &mut home] {
        side.run(RevokeTokenTree {
            top: top.clone(),
            by: by.clone(),
        });
        side.run(RevokeToken {
            id: token(1).id,
            secret_hash: token(1).secret_hash,
            by: by.clone(),
        });
    }
    let mut roster = Box::new(home.account().roster);
    roster.serial += 1;
    roster.insert(cluster(2));
    let after = Some(DirectoryEntry {
        location: cluster(2).location,
        ..entry
    });
    let claims = vec![DirectoryChange {
        name: random::basin(2),
        before: None,
        after,
    }];
    home.run(ChangeRoster { roster, claims });
    member.follow(&home);
    let revocation = LocalRevocation {
        token: top,
        cascade: true,
        by,
    };
    member.run(ForgetRevocation { revocation });

    let before = member.account();
    member.run(SetAccount {
        account: Box::new(Account {
            standing: Standing::Diverged,
            ..before.clone()
        }),
        expected: Some(Box::new(before)),
    });
    while member.model.view().account().unwrap().is_some() {
        member.run(LeaveAccount {
            secret_hash: cluster(1).secret_hash,
        });
    }
    [home, member]
}

use millrace_api::batch::AppendBatch;
use millrace_api::command::Command;
use millrace_api::id::NodeId;
use millrace_api::name::FencingToken;
use millrace_api::proto;
use millrace_raft::group::MetaOptions;

use super::storage::lone_trim;
use super::*;

struct Fixture {
    limits: Limits,
    basin: BasinName,
    stream: StreamName,
    _dir: tempfile::TempDir,
}

impl Fixture {
    /// Time stands still afterwards.
    async fn with(rules: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let meta = Meta::open(MetaOptions::new(dir.path().join("meta"), NodeId(1))).await;
        let file = dir.path().join("limits.toml");
        std::fs::write(&file, rules).unwrap();
        tokio::time::pause();
        Self {
            limits: Limits::begin(&file, meta.unwrap()).unwrap(),
            basin: BasinName::new("the-basin").unwrap(),
            stream: StreamName::new("s").unwrap(),
            _dir: dir,
        }
    }

    fn request(&self) -> Limited {
        self.limits.on([].iter(), &self.basin, &self.stream).unwrap()
    }

    fn session(&self, tokens: &[&str]) -> Option<LimitedSession> {
        let session = self.limits.session(ids(tokens).iter(), &self.basin, &self.stream);
        session.ok().flatten()
    }

    fn reload(&self, rules: &str) {
        self.limits
            .0
            .as_ref()
            .unwrap()
            .change(rules.to_owned(), Rules::parse(rules).unwrap());
    }
}

fn ids(tokens: &[&str]) -> Vec<AccessTokenId> {
    tokens.iter().map(|id| AccessTokenId::new(id).unwrap()).collect()
}

fn batch(records: Vec<proto::AppendRecord>) -> AppendBatch {
    let input = proto::AppendInput {
        records,
        ..Default::default()
    };
    AppendBatch::from_proto(input).unwrap()
}

fn data() -> AppendBatch {
    batch(vec![proto::AppendRecord::default()])
}

const REJECTED: Result<(), ServiceError> = Err(ServiceError::SeqNumMismatch { next: 0 });

#[tokio::test]
async fn a_session_counts_against_each_issuer_once() {
    let fixture = Fixture::with("[tokens.top]\nsessions = 2").await;
    let _first = fixture.session(&["top", "link", "top"]).unwrap();
    let second = fixture.session(&["leaf", "link", "top"]).unwrap();
    assert!(fixture.session(&["other", "top"]).is_none());
    drop(second);
    assert!(fixture.session(&["other", "top"]).is_some());
}

#[tokio::test]
async fn tokens_that_root_issued_share_only_what_an_entry_for_root_says() {
    let fixture = Fixture::with("[tokens.'*']\nsessions = 1\nbasins = 3").await;
    let _open =
        [&["a", "root"][..], &["b", "root"], &["root"]].map(|tokens| fixture.session(tokens).unwrap());
    assert!(fixture.session(&["root"]).is_none());
    let quotas = || {
        fixture
            .limits
            .quotas(&ids(&["a", "root"]), |limit| limit.basins)
            .len()
    };
    assert_eq!(quotas(), 1);
    fixture.reload("[tokens.'*']\nbasins = 3\n[tokens.root]\nsessions = 3\nbasins = 9");
    assert!(fixture.session(&["c", "root"]).is_none());
    assert_eq!(quotas(), 2);
}

#[tokio::test]
async fn a_reload_limits_sessions_that_began_without_limits() {
    let fixture = Fixture::with("").await;
    let open = fixture.session(&[]).unwrap();
    assert!(!open.is_limited() && fixture.limits.demands().is_empty());
    fixture.reload("[streams.'*']\nsessions = 1\nread-bytes = 100");
    assert!(open.limits_reads());
    assert!(fixture.session(&[]).is_none());
}

#[tokio::test]
async fn sessions_that_wait_for_one_rate_take_turns() {
    let fixture = Fixture::with("[basins.'*']\nappend-batches = 2").await;
    let fixture = &fixture;
    let sessions = (0..6).map(|_| async move {
        let session = fixture.session(&[]).unwrap();
        for _ in 0..20 {
            // Time for all six.
            session
                .append(&data(), Duration::from_secs(4))
                .await
                .unwrap()
                .sent()
                .settle(&Ok(()));
        }
    });
    futures::future::join_all(sessions).await;
}

#[tokio::test]
async fn only_appends_that_may_have_been_applied_use_the_rate() {
    let fixture = Fixture::with("[basins.'*']\nappend-batches = 2").await;
    let charge = || fixture.request().append(&data());
    for _ in 0..10 {
        charge().unwrap().sent().settle(&REJECTED);
        drop(charge().unwrap());
    }
    // A session's later inputs are rejected with the first.
    let session = fixture.session(&[]).unwrap();
    let first = session.append(&data(), Duration::ZERO).await.unwrap().sent();
    let second = session.append(&data(), Duration::ZERO).await.unwrap().sent();
    first.settle(&REJECTED);
    drop(second);

    charge().unwrap().sent().settle(&Ok(()));
    charge()
        .unwrap()
        .sent()
        .settle::<()>(&Err(ServiceError::WriterUnknown));
    // The client has left without waiting for the outcome.
    drop(charge().unwrap().sent());
    assert!(charge().is_err());
}

#[tokio::test]
async fn reads_use_what_they_return() {
    let fixture = Fixture::with("[basins.'*']\nread-bytes = 1000").await;
    let reads = [(); 10].map(|()| fixture.request());
    assert!(reads.iter().all(|read| read.may_read().is_ok()));
    let passed = reads.iter().filter(|read| read.reply(400).is_ok());
    assert_eq!(passed.count(), 3, "the last one is paid for afterwards");
    assert!(reads[9].reply(0).is_ok());
    assert!(fixture.request().may_read().is_err());
}

#[test]
fn only_one_trim_is_exempt_from_the_storage_limit() {
    let trim = Command::Trim(7).to_record();
    let fence = Command::Fence(FencingToken::default()).to_record();
    let of = |records: &[&proto::AppendRecord]| lone_trim(&batch(records.iter().copied().cloned().collect()));
    assert_eq!((of(&[&trim]), of(&[&fence, &trim])), (Some(7), Some(7)));
    assert_eq!((of(&[&fence]), of(&[&trim, &trim])), (None, None));
    assert_eq!(of(&[&trim, &proto::AppendRecord::default()]), None);
}

#[tokio::test]
async fn concurrent_claims_share_the_room_of_each_storage_limit() {
    let fixture = Fixture::with("[basins.'*']\nstorage = 200\n[streams.'*']\nstorage = 100").await;
    let [mut first, mut second, mut third] = [(); 3].map(|()| fixture.request().claim_storage().unwrap());
    assert!(first.grow(101).is_err());
    assert!(first.grow(50).is_ok() && first.grow(60).is_ok() && first.grow(10).is_ok());
    assert!(second.grow(41).is_err() && second.grow(40).is_ok());
    first.stored();
    drop(second);
    // It began before the first was stored.
    assert!(third.grow(41).is_err() && third.grow(40).is_ok());
    // A later one goes by the metadata, which is empty here.
    let mut later = fixture.request().claim_storage().unwrap();
    assert!(later.grow(61).is_err() && later.grow(60).is_ok());
}

#[tokio::test]
async fn only_the_calling_token_pays_for_an_append_that_fails_by_its_fault() {
    let fixture = Fixture::with("[tokens.tenant]\nappend-bytes = 1\n[streams.'*']\nappend-bytes = 1").await;
    let by = |token| {
        fixture
            .limits
            .on(ids(&[token, "tenant"]).iter(), &fixture.basin, &fixture.stream)
            .unwrap()
    };
    let charge = |token| by(token).append(&data()).unwrap().sent();
    charge("fenced").settle(&REJECTED);
    charge("stale").reject();
    by("garbled").charge_malformed(8);
    charge("unlucky").settle::<()>(&Err(ServiceError::draining()));
    for (token, may_go_on) in [
        ("fenced", false),
        ("stale", false),
        ("garbled", false),
        ("unlucky", true),
        ("tenant", true),
    ] {
        assert_eq!(by(token).may_append(1).is_ok(), may_go_on, "{token}");
        let early = fixture.limits.may_append(ids(&[token, "tenant"]).iter());
        assert_eq!(early.is_ok(), may_go_on, "{token}");
    }
}

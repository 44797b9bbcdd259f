//! The basin, stream and token that a row's request acts on.

use millrace_api::access::Scope;
use millrace_testkit::wait::eventually;
use reqwest::Method;
use serde_json::{Value, json};

use super::scopes::{Grant, PREFIX};
use super::table::{IMPORT_START, Request, Row, Setup};
use crate::http::support::unique;
use crate::rules::batch;
use crate::transport::{Call, Caller, List, Options, Refusal, Result, Transport, durable, grpc};

pub struct World<'a> {
    pub row: &'a Row,
    /// The operator, on this basin and stream.
    pub root: Caller,
    options: Options,
}

/// Issues a token, and returns its secret.
pub async fn issue(root: &Caller, id: &str, grant: &Grant) -> String {
    let token = json!({"id": id, "scope": grant.scope, "auto_prefix_streams": grant.auto_prefix});
    let issued = root.ok(Call::IssueToken(token)).await;
    issued["access_token"].as_str().unwrap().into()
}

impl<'a> World<'a> {
    pub async fn new(root: &Caller, row: &'a Row) -> Self {
        // No other name begins like this one without its last character.
        let mut root = root
            .in_basin(&(unique("basin") + "-bb"))
            .on(&format!("{PREFIX}st"));
        if row.setup != Setup::NoBasin {
            let auto = row.setup == Setup::AutoCreate;
            let config = json!({"create_stream_on_append": auto, "create_stream_on_read": auto});
            root.ok(Call::CreateBasin(config)).await;
        }
        match row.setup {
            Setup::Stream | Setup::Writer | Setup::Source => {
                let suffix = if row.setup == Setup::Source { "-source" } else { "" };
                let api = root.on(&format!("{}{suffix}", root.stream));
                api.ok(Call::CreateStream(json!({"retention_policy": {"infinite": {}}})))
                    .await;
                if row.read().is_some() {
                    api.write(&["x"]).await;
                }
            }
            Setup::Watch => {
                root.ok(Call::CreateWatch(PREFIX.into())).await;
                eventually("the epoch is announced", async || {
                    root.ok(Call::CheckTail).await["tail"]["seq_num"] == 1
                })
                .await;
            }
            Setup::Queue | Setup::Leased => {
                root.ok(Call::CreateQueue(root.stream.clone())).await;
                let source = root.on(&format!("{}-source", root.stream));
                source.ok(Call::CreateStream(json!({}))).await;
                source.write(&["x"]).await;
                eventually("the source is ready", async || {
                    root.ok(Call::ListQueued).await["counts"]["ready"] == 1
                })
                .await;
                if row.setup == Setup::Leased {
                    root.options.lease = root.ok(Call::Claim).await["lease"].as_str().unwrap().into();
                }
            }
            Setup::Token => drop(issue(&root, &root.basin, &Scope::all().into()).await),
            Setup::Import => {
                let body = json!({"origin": "source", "start": {"seq_num": IMPORT_START, "timestamp": 5}});
                let begun = root
                    .ok(Call::Http(Method::PUT, "/v1/streams/{stream}/import", body))
                    .await;
                root.options.import = begun["import"]["id"].as_str().map(Into::into);
            }
            Setup::NoStream | Setup::NoBasin | Setup::AutoCreate => {}
        }
        let mut options = root.options.clone();
        options.stream_config = row
            .has_stream_config
            .then(|| json!({"storage_class": "standard"}));
        Self { row, root, options }
    }

    pub fn names(&self) -> [&str; 3] {
        [&self.root.basin, &self.root.stream, &self.root.basin]
    }

    /// `api` with the names and options of the row's request.
    pub fn caller(&self, api: &Caller, transport: Transport) -> Caller {
        let api = api.over(transport).in_basin(&self.root.basin);
        api.on(&self.root.stream)
            .with(|it| it.options = self.options.clone())
    }

    /// Issues a token, and returns `api` with it.
    pub async fn holder(&self, api: &Caller, grant: &Grant) -> Caller {
        let api = api.with_token(&issue(&self.root, &unique("holder"), grant).await);
        let prefix = if grant.auto_prefix { PREFIX } else { "" };
        api.on(self.root.stream.strip_prefix(prefix).unwrap())
    }

    /// Returns the answer as text.
    pub async fn send(&self, api: &Caller) -> Result<String> {
        let api = &mut api.clone();
        if self.row.setup == Setup::Writer {
            api.options.writer = Some(grpc::new_writer(&self.root).await);
        }
        match &self.row.request {
            Request::Call(call) => api.call(call.clone()).await.map(|it| it.to_string()),
            Request::Named(call) => api.call(call(api)).await.map(|it| it.to_string()),
            Request::Durable(request) => durable(api, request).await,
            Request::Append(records) => {
                let mut input = batch(records.clone());
                input.match_seq_num = (self.row.setup == Setup::Import).then_some(IMPORT_START);
                api.append(input).await.map(|it| format!("{it:?}"))
            }
            Request::Read => match api.read("seq_num=0").await {
                answer @ (Ok(_) | Err(Refusal::PastTail(_))) => Ok(format!("{answer:?}")),
                Err(refusal) => Err(refusal),
            },
        }
    }

    /// Everything that a request could change.
    pub async fn state(&self) -> Vec<Result<Value>> {
        let get = |path| Call::Http(Method::GET, path, Value::Null);
        let own = || List::new(&self.root.basin, "", 0);
        let mut calls = vec![
            Call::ListBasins(own()),
            Call::GetBasin,
            get("/v1/basins/{basin}/import"),
        ];
        calls.extend([Call::ListTokens(own()), get("/v1/imports"), Call::GetStream]);
        calls.extend(matches!(self.row.setup, Setup::Queue | Setup::Leased).then_some(Call::ListQueued));
        // That would create the stream.
        calls.extend((self.row.setup != Setup::AutoCreate).then_some(Call::CheckTail));
        let mut state = futures::future::join_all(calls.into_iter().map(|call| self.root.call(call))).await;
        // The list of imports has a tail only while the stream is dormant.
        let entries = state
            .iter_mut()
            .flatten()
            .filter_map(|it| it.pointer_mut("/streams/0"));
        entries.for_each(|entry| entry["tail"] = Value::Null);
        let waits = state.iter_mut().flatten();
        let waits = waits.filter_map(|it| it.get_mut("oldest_wait_secs"));
        waits.for_each(|wait| *wait = Value::Null);
        state
    }
}

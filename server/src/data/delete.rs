//! `millrace delete`.

use std::io::{self, BufRead, BufReader, IsTerminal};

use clap::Args;
use futures::{StreamExt, stream};
use millrace_api::access::Operation;
use millrace_api::error::ErrorCode;
use millrace_api::json::StreamInfo;
use millrace_copy::Name;
use millrace_http_client::{Shared, StreamApi, escaped};
use millrace_server::admin::progress::Progress;
use millrace_server::output;
use millrace_server_base::prefixes;
use reqwest::Method;
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use super::args::{StreamPath, described};
use super::connection::Connection;
use super::describe::Pages;
use super::failure::{Exit, Result};
use super::retry::{RETRY_FOR, at_most_once, query};
use super::{confirm, count_of_streams, note};

const DELETIONS_AT_ONCE: usize = 32;
/// Passes over a prefix. More would not help while an application keeps creating streams there.
const PASSES_MAX: usize = 5;
const PROGRESS_SECS: u64 = 2;

/// Delete a stream with its records, all streams with a prefix, or a basin
#[derive(Args)]
pub struct DeleteArgs {
    /// The basin or stream to delete
    #[arg(value_name = "BASIN[/STREAM]", value_parser = Name::parse)]
    pub name: Name,

    /// Delete a basin together with its streams
    #[arg(long)]
    recursive: bool,

    /// Delete all streams that start with this name, which must end with a slash
    ///
    /// It asks first, and goes on until none is left, so stop their writers. If it is interrupted, run it again.
    #[arg(long, conflicts_with = "recursive")]
    prefix: bool,

    /// With --prefix, do not ask for confirmation
    #[arg(long, requires = "prefix")]
    yes: bool,

    /// Print JSON output
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    pub connection: Connection,
}

pub async fn run(args: DeleteArgs) -> Result<()> {
    if args.prefix {
        return delete_prefix(&args).await;
    }
    if let Some(path) = StreamPath::of(&args.name) {
        if args.recursive {
            return Err(Exit::Invalid.because("--recursive applies only to a basin"));
        }
        let stream = args.connection.stream(&path).await?;
        at_most_once(async || stream.api.request(Method::DELETE, "").fetch().await).await?;
    } else {
        let (endpoint, basin) = (args.connection.endpoint().await?, &args.name.basin);
        let has_streams = || {
            Exit::Conflict.because(format!(
                "basin {basin} has streams; pass --recursive to delete them with it"
            ))
        };
        // Other servers ignore `if_empty`, which also finds streams outside the token's scope.
        let mut pages = Pages::new(&endpoint, basin, "");
        while !args.recursive
            && let Some(streams) = pages.next().await?
        {
            if !streams.is_empty() {
                return Err(has_streams());
            }
        }
        let path = format!("basins/{basin}?if_empty={}", !args.recursive);
        match at_most_once(async || endpoint.account(Method::DELETE, &path).fetch().await).await {
            Err(error) if error.has_code(ErrorCode::ResourceAlreadyExists) => return Err(has_streams()),
            deleted => deleted?,
        };
    }
    confirm(
        args.json,
        &json!({"deleted": true}),
        &format!("deleted {}", described(&args.name)),
    )
}

async fn delete_prefix(args: &DeleteArgs) -> Result<()> {
    let Some(path) = StreamPath::of(&args.name).filter(|it| it.stream.ends_with('/')) else {
        return Err(Exit::Invalid.because(
            "--prefix needs a name that ends with a slash, such as my-basin/users/7/, so that it does not also match \
             users/70; to delete a whole basin, pass --recursive instead",
        ));
    };
    let endpoint = args.connection.endpoint().await?;
    require_permission(&endpoint, &path).await?;
    let has_streams = args.yes || ask(&endpoint, &path).await?;
    let deleted = if has_streams {
        delete_all(&endpoint, &path).await?
    } else {
        0
    };
    if let Some(mistake) = prefixes::mistake_in_path(&path.stream, &path.basin).filter(|_| deleted == 0) {
        note(&format!("millrace: warning: {mistake}"));
    }
    if let Ok(config) = endpoint.basin_config(&path.basin).await
        && (config.create_stream_on_append || config.create_stream_on_read)
    {
        note(
            "millrace: warning: this basin creates streams on first use, so a client that is still running can create them again",
        );
    }
    let text = format!("deleted {} under {path}", count_of_streams(deleted));
    confirm(args.json, &json!({"deleted": true, "streams": deleted}), &text)
}

/// A list leaves out the streams that the token may not see, so an empty one would prove nothing.
async fn require_permission(endpoint: &Shared, path: &StreamPath) -> Result<()> {
    #[derive(Deserialize)]
    struct Permissions {
        operations: Vec<String>,
    }
    // A scope with exactly this name allows only the first.
    for name in [path.stream.to_string(), format!("{}x", path.stream)] {
        let route = format!("permissions?basin={}&stream={}", path.basin, escaped(&name));
        let ask = async || endpoint.account(Method::GET, &route).call::<Permissions>().await;
        let operations = match query(RETRY_FOR, ask).await {
            // S2's API has no such route.
            Err(error) if error.status() == Some(404) => break,
            may => may?.operations,
        };
        if !operations.iter().any(|it| it == Operation::DeleteStream.as_str()) {
            return Err(Exit::Denied.because(format!(
                "the token needs the delete-stream permission for all of {path}"
            )));
        }
    }
    Ok(())
}

/// Returns how many it has deleted, once a list shows no more. A few streams that cannot be deleted, such as unfinished
/// copies, do not keep the others from it.
async fn delete_all(endpoint: &Shared, path: &StreamPath) -> Result<usize> {
    let (mut deleted, mut progress, mut noted) = (0, Progress::new(), Instant::now());
    for _ in 0..PASSES_MAX {
        let (mut pages, mut is_empty) = (streams_of(endpoint, path), true);
        let mut failures = Vec::new();
        'pass: while let Some(streams) = pages.next().await? {
            is_empty &= streams.is_empty();
            let deletions = stream::iter(&streams).map(async |it| (it, try_delete(endpoint, path, it).await));
            let mut deletions = deletions.buffer_unordered(DELETIONS_AT_ONCE);
            while let Some((stream, done)) = deletions.next().await {
                match done {
                    Ok(is_deleted) => deleted += usize::from(is_deleted),
                    Err(why) => failures.push((stream.name.clone(), why)),
                }
                if failures.len() == DELETIONS_AT_ONCE {
                    break 'pass;
                }
                if noted.elapsed().as_secs() >= PROGRESS_SECS {
                    noted = Instant::now();
                    progress.say(&format!("deleted {}", count_of_streams(deleted)));
                }
            }
        }
        if let Some((name, why)) = failures.first() {
            let deleted = count_of_streams(deleted);
            return Err(why
                .exit
                .because(format!("deleted {deleted}, but not all; stream {name:?}: {why}")));
        }
        if is_empty {
            progress.clear();
            return Ok(deleted);
        }
    }
    Err(Exit::Conflict.because(format!(
        "deleted {}, but more remain under {path}; stop what creates them, and run this again",
        count_of_streams(deleted)
    )))
}

fn streams_of<'a>(endpoint: &'a Shared, path: &'a StreamPath) -> Pages<'a> {
    Pages::new(
        endpoint,
        &path.basin,
        &format!("prefix={}", escaped(&path.stream)),
    )
}

/// `false` if the stream is gone already.
async fn try_delete(endpoint: &Shared, path: &StreamPath, info: &StreamInfo) -> Result<bool> {
    let stream = StreamApi::new(endpoint, &path.basin, &info.name);
    // A repeat may delete a newer stream of this name, which the next pass would do too.
    match query(RETRY_FOR, async || {
        stream.request(Method::DELETE, "").fetch().await
    })
    .await
    {
        Err(error) if error.is_not_found() => Ok(false),
        done => Ok(done.map(|_| true)?),
    }
}

/// `false` if there is nothing to delete. Otherwise it fails unless the user confirms.
async fn ask(endpoint: &Shared, path: &StreamPath) -> Result<bool> {
    let (mut pages, mut count) = (streams_of(endpoint, path), 0);
    while let Some(streams) = pages.next().await? {
        count += streams.len();
    }
    let streams = count_of_streams(count);
    if count == 0 {
        return Ok(false);
    }
    if !io::stdin().is_terminal() {
        return Err(Exit::Invalid.because(format!(
            "this would delete {streams} under {path}; pass --yes to confirm"
        )));
    }
    note(&format!(
        "Delete {streams} under {path} with their records? Type yes to confirm:"
    ));
    output::flush();
    let mut answer = String::new();
    let read = BufReader::new(output::Blocking(io::stdin())).read_line(&mut answer);
    read.map_err(|error| Exit::Other.because(format!("failed to read the answer: {error}")))?;
    match answer.trim() {
        "yes" => Ok(true),
        _ => Err(Exit::Invalid.because("nothing was deleted")),
    }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;
    use millrace_server::testing::TestServer;

    use super::*;

    #[tokio::test]
    async fn deleting_a_prefix_needs_the_permission_for_every_name_below_it() {
        let server = TestServer::start_with("auth = 'tokens'").unwrap();
        let args = |token: &str| {
            let command = DeleteArgs::augment_args(clap::Command::new("delete"));
            let name = format!("{}/u/", server.basin());
            let line = [
                "delete",
                &name,
                "--prefix",
                "--yes",
                "--url",
                server.url(),
                "--token",
                token,
            ];
            DeleteArgs::from_arg_matches(&command.get_matches_from(line)).unwrap()
        };
        let root = args(server.access_token()).connection.endpoint().await.unwrap();
        for (id, streams, refusal) in [
            ("exact", json!({"exact": "u/"}), Some(Exit::Denied)),
            ("part", json!({"prefix": "u/x"}), Some(Exit::Denied)),
            ("all", json!({"prefix": "u/"}), None),
        ] {
            let scope = json!({"basins": {"prefix": ""}, "streams": streams, "ops": ["list-streams", "delete-stream"]});
            let issue = root
                .account(Method::POST, "access-tokens")
                .json(&json!({"id": id, "scope": scope}));
            let issued = issue.call::<serde_json::Value>().await.unwrap();
            let deleted = delete_prefix(&args(issued["access_token"].as_str().unwrap())).await;
            assert_eq!(deleted.err().map(|it| it.exit), refusal, "{id}");
        }
    }
}

// A node for one documentation test: included by the hidden lines of the examples, so that what they show is run.

async fn with_node<F: Future<Output = Result<(), millrace_client::Error>>>(
    example: impl FnOnce(millrace_client::Client, millrace_client::Basin) -> F,
) {
    use tokio::io::AsyncBufReadExt;

    // OUT_DIR is target/<profile>/build/<package>/out. Testing the workspace builds the program in target/<profile>.
    let profile = std::path::Path::new(env!("OUT_DIR")).ancestors().nth(3).unwrap();
    let program = std::env::var_os("MILLRACE_BIN").map_or(profile.join("millrace"), std::path::PathBuf::from);
    let dir = tempfile::tempdir().unwrap();
    let mut node = tokio::process::Command::new(&program)
        .args(["server", "--store", "memory://", "--http-addr", "127.0.0.1:0", "--data-dir"])
        .arg(dir.path())
        .stdout(std::process::Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap_or_else(|error| {
            panic!(
                "cannot run {}: {error}; build it with `cargo build -p millrace-server`, or set MILLRACE_BIN",
                program.display()
            )
        });
    // Stays open until the end: the node exits if it cannot write to its standard output.
    let mut lines = tokio::io::BufReader::new(node.stdout.take().unwrap()).lines();
    let line = lines.next_line().await.unwrap().expect("the node starts");
    let url = line.strip_prefix("listening ").expect("a URL").to_owned();
    let client = millrace_client::Client::builder().endpoints([url]).build().unwrap();
    let basin = client.basin("example-basin").unwrap();
    let config = millrace_client::BasinConfig {
        create_stream_on_append: true,
        create_stream_on_read: true,
        ..Default::default()
    };
    basin.create(config).await.unwrap();
    example(client, basin).await.unwrap();
    node.kill().await.unwrap();
}

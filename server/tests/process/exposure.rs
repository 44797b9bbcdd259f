//! What the program shows to its operator and to other users of the machine.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::Result;
use millrace_testkit::http_client;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::support::{Node, Scratch, program};

/// Whether the command succeeded, its stdout and its stderr.
async fn run(command: &mut Command) -> Result<(bool, String, String)> {
    let output = command.output().await?;
    let (out, err) = (
        String::from_utf8(output.stdout)?,
        String::from_utf8(output.stderr)?,
    );
    Ok((output.status.success(), out, err))
}

fn check(settings: &Path) -> Command {
    let mut command = Command::new(program());
    command.args(["server", "--check", "--config"]).arg(settings);
    command
}

#[tokio::test]
async fn help_and_errors_in_the_settings_show_no_secret() -> Result<()> {
    let store = "s3://bucket?secret_access_key=HIDDEN";
    for name in [
        "server", "lite", "dev", "cluster", "storage", "token", "usage", "bench",
    ] {
        let mut help = Command::new(program());
        help.args([name, "--help"]).envs([
            ("MILLRACE_STORE", store),
            ("MILLRACE_EXPRESS", store),
            ("MILLRACE_OTLP", "http://user:HIDDEN@127.0.0.1:1"),
            ("S2_ACCESS_TOKEN", "HIDDEN"),
        ]);
        let (ok, out, _) = run(&mut help).await?;
        assert!(ok && !out.contains("HIDDEN"), "{out}");
    }
    let scratch = Scratch::new("help")?;
    let settings = scratch.path().join("millrace.toml");
    std::fs::write(&settings, format!("stor = '{store}'"))?;
    let (ok, _, err) = run(&mut check(&settings)).await?;
    assert!(!ok && err.contains("`stor`") && !err.contains("HIDDEN"), "{err}");
    Ok(())
}

#[tokio::test]
async fn token_settings_without_auth_start_with_a_warning() -> Result<()> {
    let scratch = Scratch::new("warnings")?;
    let settings = scratch.path().join("millrace.toml");
    std::fs::write(&settings, "auth-metrics = true")?;
    let (ok, out, err) = run(&mut check(&settings)).await?;
    assert!(ok && out == "configuration is valid\n", "{out}{err}");

    let mut node = Node::local(scratch.path(), "node");
    node.args.extend(["--config".into(), settings.into()]);
    assert!(node.start().await?.terminate().await?.success());
    for said in [err, std::fs::read_to_string(&node.log)?] {
        assert!(said.contains("no effect: auth-metrics"), "{said}");
        assert!(said.contains("any web page"), "{said}");
    }
    Ok(())
}

#[tokio::test]
async fn a_new_data_directory_is_private_and_an_existing_one_keeps_its_mode() -> Result<()> {
    let scratch = Scratch::new("modes")?;
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let node = Node::local(scratch.path(), "node");
    node.start().await?.kill().await?;
    assert_eq!(mode(&node.data_dir), 0o700);
    assert_eq!(mode(&node.data_dir.join("meta")), 0o700);

    std::fs::set_permissions(&node.data_dir, std::fs::Permissions::from_mode(0o750))?;
    node.start().await?.kill().await?;
    assert_eq!(mode(&node.data_dir), 0o750);
    Ok(())
}

#[tokio::test]
async fn a_name_is_escaped_in_a_table_and_exact_in_json() -> Result<()> {
    let name = "x\x1b[2J\nforged\u{202e}";
    let scratch = Scratch::new("names")?;
    let mut node = Node::local(scratch.path(), "node");
    node.args.push("--auth=tokens".into());
    let server = node.start().await?;
    let root = std::fs::read_to_string(node.data_dir.join("root-token"))?;
    let token = json!({"id": name, "scope": {"streams": {"prefix": name}, "ops": ["read"]}});
    let issue = http_client::new().post(format!("{}/v1/access-tokens", server.url()));
    issue
        .bearer_auth(root.trim())
        .json(&token)
        .send()
        .await?
        .error_for_status()?;

    let mut list = Command::new(program());
    list.args(["token", "list", "--prefix", "x", "--data-dir"])
        .arg(&node.data_dir);
    let (_, table, _) = run(&mut list).await?;
    assert_eq!(table.lines().count(), 2, "{table}");
    assert_eq!(table.matches(r"x\u{1b}[2J\nforged\u{202e}").count(), 2, "{table}");
    let (_, listed, _) = run(list.arg("--json")).await?;
    assert_eq!(
        serde_json::from_str::<Value>(&listed)?["access_tokens"][0]["id"],
        name
    );
    Ok(())
}

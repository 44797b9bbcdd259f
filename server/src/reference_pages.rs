//! Generates the reference pages for settings, commands and metrics from the program, and fails when one is stale.

use std::collections::BTreeMap;
use std::path::Path;

use clap::{Arg, Args, Command, CommandFactory};
use millrace_server::admin::endpoint::EndpointArgs;
use millrace_server::admin::reach::ReachArgs;
use millrace_server_base::env::Env;
use millrace_server_node::config::{NodeConfig, Settings};
use millrace_server_node::node::Node;
use millrace_testkit::http_client;

use crate::Cli;

const GENERATED: &str = "<!-- Generated from the program by `make docs`. Do not edit. -->";

const TABLE_HEAD: &str = "\n| Argument | Description |\n|---|---|\n";

#[test]
fn settings() {
    let mut groups: Vec<(&str, String)> = Vec::new();
    let program = Cli::command();
    let server = program.find_subcommand("server").unwrap();
    for arg in server.get_arguments() {
        let (Some(heading), Some(name), Some(_)) = (arg.get_help_heading(), arg.get_long(), arg.get_env())
        else {
            continue;
        };
        if is_about_settings(arg) {
            continue;
        }
        let variable = format!("MILLRACE_{}", name.to_uppercase().replace('-', "_"));
        assert_eq!(arg.get_env(), Some(variable.as_ref()), "the page says so");
        let row = format!("| `{name}` | `{}` | {} |\n", value_name(arg), description(arg));
        match groups.iter_mut().find(|(known, _)| *known == heading) {
            Some((_, rows)) => *rows += &row,
            None => groups.push((heading, row)),
        }
    }
    let listed: usize = groups.iter().map(|(_, rows)| rows.lines().count()).sum();
    let all = server.get_arguments().filter(|arg| !is_about_settings(arg));
    assert_eq!(listed, all.count(), "every setting has a heading and a variable");
    let mut text = "Each setting of `millrace server` is a flag (`--data-dir`), an environment variable \
                    (`MILLRACE_DATA_DIR`) and a key of the TOML file (`data-dir`). See [Configuration](configuration.md) \
                    for precedence and formats.\n"
        .to_owned();
    for (heading, rows) in groups {
        text += &format!("\n## {heading}\n\n| Setting | Value | Description |\n|---|---|---|\n{rows}");
    }
    compare("Settings", &text);
}

#[test]
fn commands() {
    let mut text = "Every command accepts `--help`. Options that are listed for a command also apply to its \
                    subcommands. The other options of `millrace server` are under [Settings](settings.md).\n"
        .to_owned();
    let program = Cli::command();
    let shared = shared_options(&program);
    for command in program.get_subcommands() {
        describe_command(command, "millrace", &shared, &mut text);
    }
    text += "\n## Shared options\n";
    for (title, rows) in shared {
        text += &format!("\n### {title}\n{TABLE_HEAD}{}", rows.concat());
    }
    compare("Commands", &text);
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics() {
    let dir = tempfile::tempdir().unwrap();
    let zone = |number: u8| format!("file://{}/zone-{number}", dir.path().display());
    let collector = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let made = rcgen::generate_simple_self_signed(vec!["127.0.0.1".into()]).unwrap();
    let (cert, key) = (dir.path().join("cert.pem"), dir.path().join("key.pem"));
    std::fs::write(&cert, made.cert.pem()).unwrap();
    std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let trusted = reqwest::Certificate::from_der(made.cert.der()).unwrap();
    let client = http_client::builder().tls_certs_only([trusted]).build().unwrap();
    // Some metrics exist only with Express, TLS or tracing.
    let settings = Settings {
        data_dir: Some(dir.path().join("node")),
        http_addr: Some(([127, 0, 0, 1], 0).into()),
        express: Some([1, 2, 3].map(zone).join(",")),
        otlp: Some(format!("http://{}", collector.local_addr().unwrap())),
        tls_cert: Some(cert),
        tls_key: Some(key),
        ..Settings::default()
    };
    let node = Node::start(NodeConfig::resolve(settings).unwrap(), Env::system());
    let node = node.await.unwrap();
    let scraped = client.get(format!("https://{}/metrics", node.http_addr())).send();
    let scraped = scraped.await.unwrap().text().await.unwrap();
    node.run(async {}).await;

    let comments = |prefix: &str| -> BTreeMap<&str, &str> {
        let lines = scraped.lines().filter_map(|line| line.strip_prefix(prefix));
        lines.filter_map(|line| line.split_once(' ')).collect()
    };
    let types = comments("# TYPE ");
    let mut text =
        "Every node serves these at `/metrics`. [Monitoring](../operate/monitoring.md) says which to alert \
                    on.\n\n| Metric | Type | Labels | Description |\n|---|---|---|---|\n"
            .to_owned();
    for (name, help) in comments("# HELP ") {
        text += &format!(
            "| `{name}` | {} | {} | {} |\n",
            types[name],
            labels(&scraped, name),
            cell(help)
        );
    }
    compare("Metrics", &text);
}

/// The label names of the metric's first sample.
fn labels(scraped: &str, metric: &str) -> String {
    let starts = [format!("{metric}{{"), format!("{metric}_count{{")];
    let sample = scraped
        .lines()
        .find_map(|line| starts.iter().find_map(|start| line.strip_prefix(start)));
    let pairs = sample.into_iter().flat_map(|sample| sample.split("\","));
    let names = pairs.filter_map(|pair| Some(format!("`{}`", pair.split_once('=')?.0)));
    names.collect::<Vec<_>>().join(", ")
}

/// Whether an option of `millrace server` is not a setting itself.
fn is_about_settings(arg: &Arg) -> bool {
    matches!(arg.get_long(), Some("config" | "check" | "help" | "version"))
}

/// The title and table rows of each group of options that several commands have.
fn shared_options(program: &Command) -> [(&'static str, Vec<String>); 3] {
    let rows = |command: Command| -> Vec<String> {
        command
            .get_arguments()
            .filter(|arg| !arg.is_hide_set())
            .map(row)
            .collect()
    };
    let operator = rows(ReachArgs::augment_args(Command::new("")));
    let mut api = rows(EndpointArgs::augment_args(Command::new("")));
    api.retain(|row| !operator.contains(row));
    let read = program.find_subcommand("read").unwrap().get_arguments();
    let connection = read.filter(|arg| arg.get_help_heading() == Some("Connection"));
    [
        ("Connection options", connection.map(row).collect()),
        ("Operator options", operator),
        ("HTTP options", api),
    ]
}

fn row(arg: &Arg) -> String {
    let usage = match arg.get_long() {
        Some(long) if arg.get_action().takes_values() => format!("--{long} {}", value_name(arg)),
        Some(long) => format!("--{long}"),
        None => value_name(arg),
    };
    let variable = arg.get_env().map(|name| format!(" [env: `{}`]", name.display()));
    format!(
        "| `{}` | {}{} |\n",
        usage.replace('|', "\\|"),
        description(arg),
        variable.unwrap_or_default()
    )
}

fn describe_command(command: &Command, parent: &str, shared: &[(&str, Vec<String>)], text: &mut String) {
    let name = format!("{parent} {}", command.get_name());
    let level = "#".repeat(name.split(' ').count());
    let about = command.get_long_about().or(command.get_about());
    let about = about.unwrap_or_else(|| panic!("{name} has no description"));
    *text += &format!("\n{level} {name}\n\n{about}\n");
    let is_listed = |arg: &&Arg| !arg.is_hide_set() && (name != "millrace server" || is_about_settings(arg));
    let mut rows: Vec<_> = command.get_arguments().filter(is_listed).map(row).collect();
    let mut links = Vec::new();
    for (title, group) in shared {
        if group.iter().all(|row| rows.contains(row)) {
            rows.retain(|row| !group.contains(row));
            links.push(format!("[{title}](#{})", title.to_lowercase().replace(' ', "-")));
        }
    }
    if !rows.is_empty() {
        *text += &format!("{TABLE_HEAD}{}", rows.concat());
    }
    if !links.is_empty() {
        *text += &format!("\nAlso takes: {}.\n", links.join(", "));
    }
    for subcommand in command.get_subcommands().filter(|it| !it.is_hide_set()) {
        describe_command(subcommand, &name, shared, text);
    }
}

fn value_name(arg: &Arg) -> String {
    match arg.get_value_names() {
        Some([name, ..]) => name.to_string(),
        _ => arg.get_id().as_str().to_uppercase(),
    }
}

fn description(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help());
    let mut text = help
        .unwrap_or_else(|| panic!("{} has no description", arg.get_id()))
        .to_string();
    for value in arg.get_possible_values() {
        if let Some(help) = value.get_help() {
            text += &format!("\n\n`{}`: {help}", value.get_name());
        }
    }
    if let ([default], true) = (arg.get_default_values(), arg.get_action().takes_values()) {
        text += &format!(" [default: {}]", default.display());
    }
    cell(&text)
}

/// The text as one cell of a Markdown table.
fn cell(text: &str) -> String {
    text.replace('|', "\\|")
        .replace("\n\n", "<br>")
        .replace('\n', " ")
}

fn compare(title: &str, text: &str) {
    let file = format!("docs/reference/{}.md", title.to_lowercase());
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(&file);
    let page = format!("{GENERATED}\n\n# {title}\n\n{text}");
    if std::env::var_os("MILLRACE_UPDATE_DOCS").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(found == page, "{file} is stale: run `make docs`");
}

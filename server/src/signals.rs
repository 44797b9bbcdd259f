//! SIGHUP, and the terminal or parent process whose end stops a node.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::time::Duration;

use millrace_server_base::process::Process;
use tokio::signal::unix::{SignalKind, signal};

/// `millrace dev` sets this variable for its nodes. Their input is a pipe, which the system closes however `dev` ends.
pub const STOP_WITH_INPUT: &str = "_MILLRACE_STOP_WITH_INPUT";

/// Time between two looks at the terminal. Some terminals send SIGHUP before they close.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);

/// Keeps SIGHUP from ending a node from its first moment: parsing the arguments may already wait for DNS. Other
/// commands keep the default, and end with their terminal.
pub fn survive_hangup(arguments: &[OsString]) -> io::Result<()> {
    let command = arguments.get(1).and_then(|command| command.to_str());
    if matches!(command, Some("server" | "dev" | "lite")) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()?;
        let _entered = runtime.enter();
        // Tokio never removes a handler that it has installed.
        drop(signal(SignalKind::hangup())?);
    }
    Ok(())
}

/// Asks for a reload at each SIGHUP, as long as the runtime runs.
pub fn reload_on_hangup(process: Process) -> io::Result<()> {
    let mut hangups = signal(SignalKind::hangup())?;
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            tracing::info!("received SIGHUP; reloading certificates and limits");
            process.reload();
        }
    });
    Ok(())
}

/// Resolves when the terminal that the program runs in has been closed. Never without one, as under `nohup`.
pub fn terminal_closed() -> io::Result<impl Future<Output = ()>> {
    let had_terminal = has_terminal();
    let mut hangups = signal(SignalKind::hangup())?;
    Ok(async move {
        if !had_terminal {
            std::future::pending::<()>().await;
        }
        hangups.recv().await;
        while has_terminal() {
            tokio::time::sleep(TERMINAL_INTERVAL).await;
        }
    })
}

/// Resolves when the `millrace dev` that started this node has ended.
pub async fn parent_ended() {
    if std::env::var_os(STOP_WITH_INPUT).is_none() {
        std::future::pending::<()>().await;
    }
    // A read of Tokio's `stdin` would keep the runtime from shutting down.
    let (reading, ended) = tokio::sync::oneshot::channel::<()>();
    std::thread::spawn(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        drop(reading);
    });
    let _ = ended.await;
}

/// A terminal that was closed no longer counts as one.
fn has_terminal() -> bool {
    io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal()
}

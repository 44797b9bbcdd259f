//! The Rust worker of scenarios.js, which describes the records that its handler obeys.

use std::env;
use std::future::pending;
use std::time::Duration;

use anyhow::{Result, bail};
use millrace_client::{Client, Job, WorkOptions};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

async fn handle(job: Job) -> Result<()> {
    println!("start {} {}", job.stream, job.attempt);
    for record in &job.records {
        let actions: Vec<String> = serde_json::from_slice(&record.body)?;
        let action = &actions[actions.len().min(job.attempt as usize) - 1];
        let (verb, number) = action.split_once(' ').unwrap_or((action, "0"));
        let time = Duration::from_secs(number.parse()?);
        match verb {
            "fail" => bail!("private {}", "😀".repeat(300)),
            "hang" => pending().await,
            "sleep" => sleep(time).await,
            "block" => std::thread::sleep(time),
            "alarm" => job.set_alarm(job.now.unwrap_or_default() + time.as_millis() as u64),
            "bad-alarm" => job.set_alarm(1),
            "retry" => {
                job.retry_after(time);
                bail!("later");
            }
            _ => {}
        }
    }
    println!("done {} {}", job.stream, job.attempt);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().init();
    let seconds = |name| Ok::<_, anyhow::Error>(Duration::from_secs(env::var(name)?.parse()?));
    let options = WorkOptions::default()
        .concurrency(2)
        .lease(seconds("LEASE")?)
        .timeout(seconds("TIMEOUT")?);
    let mut queue = Client::from_env()?.basin(&env::var("BASIN")?)?.queue("jobs")?;
    if let Ok(key) = env::var("S2_ENCRYPTION_KEY") {
        // The scenarios' right key is all zeros, which is "A" in base64.
        queue = queue.with_encryption_key(&[u8::from(!key.starts_with('A')); 32]);
    }
    let mut terminated = signal(SignalKind::terminate())?;
    let stop = async move {
        terminated.recv().await;
    };
    Ok(queue.work_until(stop, options, handle).await?)
}

//! The Kubernetes controller of Stoa. Stoa decides how many nodes it needs and which may stop; this program carries that
//! out. Serving does not depend on it. Start reading at [`controller`], then [`plan`].

mod cluster;
mod controller;
mod kubernetes;
mod observation;
mod pki;
mod plan;
mod probes;
mod settings;
mod state;
mod status;
mod units;
mod world;

use std::process::ExitCode;

use anyhow::Context;
use tokio::signal::unix::{SignalKind, signal};

const USAGE: &str = "Usage: stoa-controller [--version | --help]

Upgrades, scales and repairs a Stoa cluster on Kubernetes. The Helm chart runs it.

Environment:
  POD_NAME, POD_NAMESPACE    The pod that it runs in
  STOA_CONTROLLER_SETTINGS   The ConfigMap with its settings
  STOA_LOG, STOA_LOG_FORMAT  The log filter, and text or json";

fn main() -> ExitCode {
    match std::env::args_os().nth(1).map(|argument| argument.to_string_lossy().into_owned()).as_deref() {
        Some("--version" | "-V") => println!("stoa-controller {}", env!("CARGO_PKG_VERSION")),
        Some("--help" | "-h") => println!("{USAGE}"),
        Some(other) => {
            eprintln!("error: unexpected argument {other:?}\n\n{USAGE}");
            return ExitCode::from(2);
        }
        None => return stoa_log::run(stoa_log::Style::Controller, "warn,stoa_controller=info", || run().map(|()| 0)),
    }
    ExitCode::SUCCESS
}

#[tokio::main(flavor = "current_thread")]
async fn run() -> anyhow::Result<()> {
    let variable = |name: &str| std::env::var(name).with_context(|| format!("{name} is not set; see --help"));
    let (settings, pod) = (variable("STOA_CONTROLLER_SETTINGS")?, variable("POD_NAME")?);
    let mut terminate = signal(SignalKind::terminate())?;
    let kubernetes = kubernetes::Kubernetes::connect(variable("POD_NAMESPACE")?).await?;
    let (report, reports) = tokio::sync::watch::channel(probes::Report::new());
    let mut controller = controller::Controller::new(kubernetes, settings, pod, report);
    tokio::select! {
        result = probes::serve(reports) => result?,
        () = controller.run() => {}
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    controller.stop().await;
    Ok(())
}

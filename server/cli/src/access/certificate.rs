//! `stoa certificate`: issues a client certificate for a local cluster, and revokes certificates.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{ArgGroup, Args, Subcommand};
use serde_json::{Value, json};
use stoa_client::identify_certificate;
use stoa_env::transport::revocation::authority_id;
use stoa_env::{Clock, Credentials, RealClock};
use stoa_protocol::revoked_certificates::{CertificateId, Holder, RevokeRequest, Selection, Target};
use stoa_protocol::{NodeId, text};
use stoa_runtime::certs::ensure_local;
use stoa_runtime::cli::Connect;
use stoa_runtime::dev;
use stoa_runtime::operator::REQUEST_LIMIT;

use crate::common::block_on;
use crate::common::confirm::{confirm, confirm_clusters, confirm_home};
use crate::common::format::new_table;
use crate::common::options::Options;
use crate::common::terminal::{note, print_line};
use crate::definitions::require_confirmation::UNCONFIRMED;

const EXAMPLES: &str = "Examples:
  stoa certificate ranker
  stoa certificate revoke ranker --except certs/client-ranker.pem
  stoa certificate revoke --file leaked.pem
  stoa certificate revoked";

/// Create a client certificate for a principal, signed by a local cluster's certificate authority (CA). An existing
/// certificate is kept.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true, disable_help_subcommand = true)]
#[command(after_help = EXAMPLES)]
pub struct CertificateCommand {
    #[command(subcommand)]
    action: Option<Action>,
    /// The principal, such as ranker.
    #[arg(required = true)]
    principal: Option<String>,
    /// Directory with the CA files ca.pem and ca.key. [default: from `stoa dev` in this directory, otherwise certs]
    #[arg(long, env = "STOA_CERTS")]
    certs: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Revoke certificates of this cluster's CA, and close their connections. It cannot be undone. Waits for every node
    /// and member cluster to confirm, or in a member for the home cluster, and exits with status 4 if one does not.
    Revoke(Box<RevokeCommand>),
    /// List the revoked certificates.
    Revoked(Box<Options>),
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("certificates").required(true))]
struct RevokeCommand {
    /// Revoke all certificates that have been issued to this principal until now.
    #[arg(group = "certificates", value_name = "PRINCIPAL")]
    client: Option<String>,
    /// Revoke all certificates that have been issued to this node until now.
    #[arg(long, group = "certificates", value_name = "ID")]
    node: Option<u64>,
    /// Revoke the certificate in this PEM file, and any other with the same name and key.
    #[arg(long, group = "certificates")]
    file: Option<PathBuf>,
    /// Leave the certificate in this PEM file valid.
    #[arg(long = "except", alias = "keep", conflicts_with = "file", value_name = "FILE")]
    keep: Option<PathBuf>,
    /// Revoke even if that locks out admin or a running node.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    output: Options,
}

impl CertificateCommand {
    pub fn run(self) -> anyhow::Result<u8> {
        match self.action {
            Some(Action::Revoke(command)) => block_on(Box::pin(command.run())),
            Some(Action::Revoked(options)) => block_on(Box::pin(list(*options))),
            None => issue(&self.principal.context("specify a principal or a subcommand")?, self.certs),
        }
    }
}

fn issue(principal: &str, certs: Option<PathBuf>) -> anyhow::Result<u8> {
    let dir = match certs {
        Some(dir) => dir,
        None => dev::Place::open(Path::new(dev::DIR))?.map_or_else(|| "certs".into(), |place| place.certs()),
    };
    let has = |extension: &str| dir.join(format!("client-{principal}.{extension}")).exists();
    let (had_certificate, had_key) = (has("pem"), has("key"));
    let made = ensure_local(&dir, None, &[principal], RealClock.wall())?;
    for files in made.clients.values() {
        print_line(&files.cert.display().to_string())?;
        print_line(&files.key.display().to_string())?;
        if had_key {
            let kept = if had_certificate { "certificate" } else { "private key" };
            note(&format!("kept the existing {kept}; to replace it, delete both files and run this command again"));
        }
        if !had_certificate {
            let cert = files.cert.display().to_string().replace('\'', r"'\''");
            note(&format!(
                "this revokes nothing: any earlier certificate of {principal} stays valid until you run `stoa \
                 certificate revoke {principal} --except '{cert}'`"
            ));
        }
    }
    Ok(0)
}

impl RevokeCommand {
    async fn run(self) -> anyhow::Result<u8> {
        let mut request = self.request(&Authorities::read(&self.output.connect)?)?;
        request.force = self.force;
        let client = self.output.connect.client().await?;
        let records = client.revoke_certificates(&request, REQUEST_LIMIT).await?;
        super::unlisted_principal::warn_if_unlisted(&client, self.client.as_deref()).await;
        let record = records.first().context("the cluster has revoked nothing")?;
        let (nodes, members) = (confirm(&client).await, confirm_clusters(&client).await);
        let clusters = members.zip(confirm_home(&client).await).map(|(mut clusters, home)| {
            clusters.extend(home);
            clusters
        });
        // A node whose own certificate is revoked may never hear from the cluster again.
        let has_all_nodes = nodes.iter().all(|of| record.holder == Holder::Node(NodeId(of.node)));
        let is_confirmed = has_all_nodes && clusters.as_ref().is_some_and(Vec::is_empty);
        finish_second().await;
        let revoked = to_json(&record.holder, record.selection);
        let (mut lines, mut also) = (vec![format!("revoked {record}")], Vec::new());
        for other in records.iter().skip(1).filter(|other| other.authority == record.authority) {
            lines.push(format!("revoked {other}, because one is in use and has a later time of issue"));
            also.push(to_json(&other.holder, other.selection));
        }
        let json = json!({
            "revoked": revoked, "also_revoked": also, "unconfirmed_nodes": nodes, "unconfirmed_clusters": clusters,
        });
        self.output.print(&json, &lines.join("\n"))?;
        Ok(if is_confirmed { 0 } else { UNCONFIRMED })
    }

    fn request(&self, authorities: &Authorities) -> anyhow::Result<RevokeRequest> {
        if let Some(file) = &self.file {
            let (holder, certificate) = authorities.identify(file)?;
            return Ok(RevokeRequest::new(holder, Target::Key(certificate.key)));
        }
        let node = self.node.map(|node| Holder::Node(NodeId(node)));
        let holder = node.or(self.client.clone().map(Holder::Client)).context("specify what to revoke")?;
        let Some(file) = &self.keep else {
            let is_file = self.client.as_ref().is_some_and(|name| name.ends_with(".pem"));
            ensure!(!is_file, "nothing was revoked: to revoke the certificate in a file, use --file");
            return Ok(RevokeRequest::new(holder, Target::AllExcept(None)));
        };
        let (named, kept) = authorities.identify(file)?;
        ensure!(named == holder, "nothing was revoked: {} belongs to {named}, not {holder}", file.display());
        Ok(RevokeRequest::new(holder, Target::AllExcept(Some(kept))))
    }
}

async fn list(options: Options) -> anyhow::Result<u8> {
    let own = Authorities::read(&options.connect)?.ids();
    let records = options.connect.client().await?.revoked_certificates(REQUEST_LIMIT).await?;
    // A revocation has one record for each CA that its cluster had.
    let mut all = BTreeSet::from_iter(records.iter().map(|of| (&of.holder, of.selection, own.contains(&of.authority))));
    let listed = all.clone();
    all.retain(|&(holder, selection, is_own)| is_own || !listed.contains(&(holder, selection, true)));
    let (mut table, mut json) = (new_table(["holder", "certificates", "CA"]), Vec::new());
    for (holder, selection, is_own) in all {
        table.add_row([
            holder.to_string(),
            selection.to_string(),
            if is_own { "this cluster" } else { "other" }.into(),
        ]);
        let mut record = to_json(holder, selection);
        record["own_ca"] = is_own.into();
        json.push(record);
    }
    options.print(&json, &table).map(|()| 0)
}

fn to_json(holder: &Holder, selection: Selection) -> Value {
    let (node, principal) = match holder {
        Holder::Node(node) => (Some(node.0), None),
        Holder::Client(principal) => (None, Some(principal)),
        _ => (None, None),
    };
    let hex = |key: u128| format!("{key:032x}");
    let (key, before, kept) = match selection {
        Selection::Key(key) => (Some(hex(key)), None, None),
        Selection::IssuedBefore((time_us, kept)) => (None, Some(text::timestamp(time_us)), kept.map(|of| hex(of.key))),
        _ => (None, None, None),
    };
    json!({"node": node, "principal": principal, "key": key, "issued_before": before, "kept_key": kept})
}

/// Waits for the next full second. Other CAs state the time of issue in whole seconds, so a replacement that a script
/// issues right away would otherwise count as revoked.
pub(crate) async fn finish_second() {
    tokio::time::sleep(Duration::from_micros(1_000_000 - RealClock.wall().0.unsigned_abs() % 1_000_000)).await;
}

/// The CAs that a command trusts.
pub(crate) struct Authorities(Credentials);

impl Authorities {
    pub(crate) fn read(connect: &Connect) -> anyhow::Result<Self> {
        let file = connect.find(Path::new(dev::DIR))?.certs.join("ca.pem");
        Ok(Self(Credentials::from_ca_file(file, RealClock.wall()).context("reading the certificates (--certs)")?))
    }

    pub(crate) fn ids(&self) -> Vec<u128> {
        self.0.authorities().iter().filter_map(|der| authority_id(der)).collect()
    }

    fn identify(&self, file: &Path) -> anyhow::Result<(Holder, CertificateId)> {
        let certificate = self.0.read_peer_certificate(file, RealClock.wall()).context("nothing was revoked")?;
        Ok(identify_certificate(&certificate))
    }
}

//! The `tls` section as it is written.

use std::path::{Path, PathBuf};

use serde::Deserialize;
use stoa_env::transport::ClientCertificates;

use super::{ConfigProblem, TlsConfig};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TlsFile {
    dir: Option<PathBuf>,
    create: Option<bool>,
    #[serde(default, with = "ClientCertificatesFile")]
    pub client_certificates: ClientCertificates,
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(remote = "ClientCertificates", rename_all = "snake_case")]
enum ClientCertificatesFile {
    Required,
    Optional,
}

impl TlsFile {
    pub fn resolve(self, base: &Path) -> Result<TlsConfig, ConfigProblem> {
        match (self.dir, self.create, self.ca, self.cert, self.key) {
            (Some(dir), create, None, None, None) => {
                Ok(TlsConfig::Dir { dir: base.join(dir), create: create.unwrap_or(false) })
            }
            (None, None, Some(ca), Some(cert), Some(key)) => {
                Ok(TlsConfig::Files { ca: base.join(ca), cert: base.join(cert), key: base.join(key) })
            }
            (dir, create, ca, cert, key) => {
                let given = [
                    ("dir", dir.is_some()),
                    ("create", create.is_some()),
                    ("ca", ca.is_some()),
                    ("cert", cert.is_some()),
                    ("key", key.is_some()),
                ];
                let given: Vec<_> = given.iter().filter(|(_, is)| *is).map(|(name, _)| *name).collect();
                let given = if given.is_empty() { "nothing".into() } else { given.join(", ") };
                Err(ConfigProblem::Tls { given })
            }
        }
    }
}

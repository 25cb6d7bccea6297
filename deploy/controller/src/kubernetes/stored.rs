//! ConfigMaps and Secrets, written only if they are still as they were read.

use anyhow::ensure;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::PostParams;
use serde::Serialize;

use super::{Kind, Kubernetes, object};
use crate::settings::Settings;
use crate::state::Data;
use crate::world::{Object, Stored};

pub trait HasData: Kind + Serialize {
    fn replace_data(&mut self, data: Data) -> Data;
}

impl HasData for ConfigMap {
    fn replace_data(&mut self, data: Data) -> Data {
        self.data.replace(data).unwrap_or_default()
    }
}

impl HasData for Secret {
    fn replace_data(&mut self, data: Data) -> Data {
        let old = self.data.replace(data.into_iter().map(|(key, text)| (key, ByteString(text.into()))).collect());
        old.into_iter().flatten().map(|(key, bytes)| (key, String::from_utf8_lossy(&bytes.0).into())).collect()
    }
}

impl Kubernetes {
    pub async fn read<K: HasData>(&self, name: &str) -> kube::Result<Stored> {
        Ok(match self.api::<K>().get_opt(name).await? {
            Some(mut found) => Stored { object: object(&found), data: found.replace_data(Data::new()) },
            None => {
                Stored { object: Object { kind: K::KIND, name: name.into(), ..Object::default() }, data: Data::new() }
            }
        })
    }

    pub async fn write<K: HasData>(&self, settings: &Settings, read: &Object, data: Data) -> anyhow::Result<()> {
        let mut current: K = match read.version {
            Some(_) => self.api().get(&read.name).await?,
            None => self.ensure(settings, &read.name).await?,
        };
        let old = current.replace_data(data);
        match read.version {
            Some(_) => current.meta_mut().resource_version.clone_from(&read.version),
            None => ensure!(old.is_empty(), "{} was created concurrently", read.name),
        }
        self.api().replace(&read.name, &PostParams::default(), &current).await?;
        Ok(())
    }
}

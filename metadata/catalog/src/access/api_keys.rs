//! The API keys of projects.

use std::sync::Arc;

use stoa_protocol::access::{ApiKey, KEYS_MAX, KeysAnswer, KeysRequest};
use stoa_protocol::{ErrorBody, ErrorCode};

use crate::error::{bad, refuse};
use crate::state::catalog::Catalog;

impl Catalog {
    /// Lists, adds or revokes API keys. Returns the affected keys, without their hashes.
    ///
    /// # Errors
    /// If the project does not exist, the key is invalid, its prefix is taken, or the cluster has reached its limit.
    pub fn change_keys(&mut self, asked: &KeysRequest) -> Result<KeysAnswer, ErrorBody> {
        let told = |key: &ApiKey| ApiKey { hash: Vec::new(), ..key.clone() };
        let keys: Vec<ApiKey> = match asked {
            KeysRequest::List(project) => {
                self.need_project(project)?;
                self.keys_of(project).map(told).collect()
            }
            KeysRequest::Add(key) => {
                key.check().or_else(bad)?;
                self.need_project(&key.project)?;
                // An identical key is not a conflict, because this may be a retry after a lost response.
                if self.key(&key.prefix).is_some_and(|known| known != key) {
                    return refuse(ErrorCode::Conflict, format!("API key {} already exists", key.prefix));
                }
                if self.keys.len() >= KEYS_MAX {
                    return refuse(
                        ErrorCode::TooLarge,
                        format!("a cluster is limited to {KEYS_MAX} API keys; revoke unused keys"),
                    );
                }
                self.keys.insert(key.prefix.clone(), Arc::new(key.clone()));
                vec![told(key)]
            }
            KeysRequest::Remove(of) => {
                self.need_project(&of.project)?;
                let is_meant = |key: &&ApiKey| key.name == of.name || key.prefix == of.name;
                let gone: Vec<ApiKey> = self.keys_of(&of.project).filter(is_meant).map(told).collect();
                gone.iter().for_each(|key| _ = self.keys.remove(&key.prefix));
                gone
            }
        };
        Ok(KeysAnswer { keys })
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::access::{KeyName, Role};

    use super::*;
    use crate::test_support::state;

    #[test]
    fn two_keys_of_one_name_are_good_at_once_and_end_together_or_alone() {
        let mut state = state();
        let key = |prefix: &str| ApiKey {
            prefix: prefix.into(),
            name: "ranker".into(),
            project: "shop".into(),
            role: Role::Reader,
            hash: vec![7; 32],
            expires_us: None,
        };
        let (one, two) = (key("aaaaaaaaaaaa"), key("bbbbbbbbbbbb"));
        for asked in [&one, &two, &one].map(|key| KeysRequest::Add(key.clone())) {
            assert_eq!(state.catalog.change_keys(&asked).unwrap().keys[0].hash, Vec::<u8>::new());
        }
        state.check_bytes();
        let list = |state: &mut crate::test_support::Shop| {
            state.catalog.change_keys(&KeysRequest::List("shop".into())).unwrap().keys.len()
        };
        assert_eq!(list(&mut state), 2);
        let remove = |name: &str| KeysRequest::Remove(KeyName { project: "shop".into(), name: name.into() });
        assert_eq!(state.catalog.change_keys(&remove("aaaaaaaaaaaa")).unwrap().keys.len(), 1);
        assert_eq!(state.catalog.change_keys(&remove("ranker")).unwrap().keys[0].prefix, "bbbbbbbbbbbb");
        assert_eq!(list(&mut state), 0);
        let refused = [KeysRequest::Add(key("short")), KeysRequest::List("nowhere".into())];
        refused.iter().for_each(|asked| assert!(state.catalog.change_keys(asked).is_err()));
    }
}

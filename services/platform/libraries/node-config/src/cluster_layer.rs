//! The layer of settings that all nodes of a cluster share. It has the syntax of `node.toml`.

use crate::{Change, ConfigError, Document, KeyRules, NodeConfig, Ssh, line_of, strip_bom};
use std::collections::BTreeSet;
use std::net::{Ipv6Addr, SocketAddr};

/// Whether the cluster can set `KEY` or `SECTION.KEY`. Any member can sign these settings, so none
/// may give access to a host. The ssh keys count only with an operator's signature.
pub fn is_cluster_key(name: &str) -> bool {
    match split(name) {
        ("https", "certificates" | "public_addresses") => false,
        ("", "alerts" | "authorities" | "nameservers")
        | ("s3", "hosts" | "url" | "region" | "other_regions" | "object_ownership")
        | ("console", "url")
        | ("ssh", "admin" | "inspect")
        | ("web" | "https" | "dns" | "webhooks" | "backup" | "oidc", _) => true,
        _ => false,
    }
}

impl NodeConfig {
    /// Reads the cluster's settings as a layer below the file. It never has ssh keys.
    ///
    /// # Errors
    /// The first invalid or local setting.
    pub fn cluster_layer(text: &str) -> Result<Self, ConfigError> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let (mut layer, text) = (Self::parse_layer(text)?, strip_bom(text));
        let local = |name: &str, subject: &str| ConfigError {
            line: line_of(text, split(name).0, split(name).1),
            message: format!("{subject} belongs to one node; set it there, without --cluster"),
        };
        let mut names = Document::parse(text)?.settings().into_keys();
        if let Some(name) = names.find(|name| !is_cluster_key(name)) {
            return Err(local(&name, &name));
        }
        if layer.backup.iter().any(|one| one.directory().is_some()) {
            return Err(local("backup.target", "a directory in backup.target"));
        }
        layer.clone().with_https_listener().validate(text)?;
        layer.ssh = Ssh::default();
        Ok(layer)
    }

    /// The cluster's layer as a node with its own `https.listen` would complete it.
    pub fn with_https_listener(mut self) -> Self {
        let usual = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 443));
        self.https.listen.get_or_insert(usual);
        self
    }

    /// The layers above the cluster's: the file and the flags. An invalid file counts as empty.
    pub fn local_layers(text: &str, flags: Self) -> Self {
        Self::parse_layer(text)
            .unwrap_or_default()
            .overridden_by(flags)
    }

    /// Whether these local layers override a setting of the cluster.
    pub fn overrides(&self, setting: &Change) -> bool {
        match split(&setting.name).0 {
            "dns" => self.dns.is_some(),
            "backup" => self.backup.is_some(),
            "oidc" => self.oidc.is_some(),
            "ssh" => false,
            _ => setting.is_overridden_by(self),
        }
    }
}

impl Document {
    /// The settings that work without any secret, and no comments.
    pub fn public_part(&self) -> String {
        let all = self.settings();
        let secrets = all.keys().filter(|name| KeyRules::of(name).is_secret);
        let withheld = BTreeSet::from_iter(secrets.map(|name| group(name)));
        let public = all
            .iter()
            .filter(|(name, _)| !withheld.contains(group(name)));
        String::from_iter(public.map(|(name, value)| format!("{name} = {value}\n")))
    }
}

/// The name of the settings that are valid only together with this one.
fn group(name: &str) -> &str {
    match split(name) {
        ("", "alerts") => "webhooks",
        ("https", "acme_eab_key_id" | "acme_eab_hmac_key") => "acme_eab",
        (section @ ("dns" | "backup" | "oidc" | "webhooks"), _) => section,
        _ => name,
    }
}

fn split(name: &str) -> (&str, &str) {
    name.split_once('.').unwrap_or(("", name))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    #[test]
    fn cluster_layer_gives_no_access_to_a_host() {
        for text in [
            "ssh.listen = '[::]:22'",
            "console.allow = ['host']",
            "console.listen = '[::]:3909'",
            "https = { certificates = ['/etc/shadow'] }",
            "backup.target = '/root/.ssh'",
            "upgrade.keys = []",
            "ssh = ['[::]:22']",
        ] {
            let error = NodeConfig::cluster_layer(text).unwrap_err();
            assert!(error.message.contains("belongs to one node"), "{error}");
        }
        let keys = "ssh.admin = ['ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGpcA0FYGbLPsyM8dSNjYvzvhhcqJpyFHoc4YlxsTz8J']";
        assert_eq!(NodeConfig::cluster_layer(keys), Ok(NodeConfig::default()));
    }

    #[test]
    fn public_part_omits_all_that_needs_a_secret() {
        let text = "alerts = ['a'] # old\nwebhooks.a = 'http://u:p@a'\nhttps.domains = ['a.org']\ndns = { provider = 'gandi', token = 't' }";
        let part = Document::parse(text).unwrap().public_part();
        assert_eq!(part, "https.domains = [\"a.org\"]\n");
    }
}

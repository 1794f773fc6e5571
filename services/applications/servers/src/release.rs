//! The features of a server that release 0.3 does not know. That release ignores unknown fields, so
//! it would run such a server with more rights or with other behaviour.

use crate::Server;

impl Server {
    /// The first such feature, and how to do without it. They complete the sentence "NAME uses
    /// FEATURE … Upgrade that node, or WAY OUT".
    pub fn needs_newer_than_0_3(&self) -> Option<(&'static str, &'static str)> {
        let features: &[(bool, &str, &str)] = &[
            // First, because no other change helps an application that has one.
            (
                self.recipe.is_some(),
                "a recipe",
                "install it from a Compose file",
            ),
            // Networks and outgoing connections.
            (
                self.has_separate_networks(),
                "a network for each container",
                "use --shared-network",
            ),
            (
                self.hosts.iter().any(|one| manifests::split_udp(one).1),
                "--connect with /udp",
                "leave it out",
            ),
            // Incoming connections.
            (
                !crate::site::fits_0_3(&self.sites),
                "several sites, or a site with a path or a target",
                "give one --site NAME",
            ),
            (
                self.listen
                    .iter()
                    .any(|one| one.is_range() || one.service.is_some()),
                "a port range, or a container in --listen",
                "list single ports without a container",
            ),
            (!self.login.is_empty(), "--login or --ldap", "leave it out"),
            // Volumes.
            (
                !self.caches().is_empty(),
                "--cache or `x-cache`",
                "leave it out",
            ),
            // Images.
            (
                self.containers
                    .as_ref()
                    .is_some_and(|all| all.drops_capabilities),
                "`cap_drop`",
                "remove it from the Compose file",
            ),
            // Operation.
            (
                self.run_state.is_stopped || !self.run_state.stopped.is_empty(),
                "`app stop`",
                "leave it running",
            ),
            (
                self.containers.iter().any(|all| all.has_extended_policy),
                "`x-schedule` or `x-restart-unhealthy`",
                "remove the key",
            ),
            // Placement.
            (
                !self.places.is_anywhere(),
                "--on-node or --in-zone",
                "use --anywhere",
            ),
        ];
        let used = features.iter().find(|(is_used, ..)| *is_used);
        used.map(|&(_, feature, way_out)| (feature, way_out))
    }

    /// The same for the step from `before` to this revision. Release 0.3 would ignore a restart,
    /// but can run the application afterwards.
    pub fn step_needs_newer_than_0_3(&self, before: &Self) -> Option<(&'static str, &'static str)> {
        (self.run_state.generation > before.run_state.generation).then_some((
            "`app restart`",
            "use `trousseau restart` on the node that runs it",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_needs_0_4_only_while_it_happens() {
        let (before, mut after) = (Server::default(), Server::default());
        after.run_state.generation += 1;
        assert!(after.step_needs_newer_than_0_3(&before).is_some());
        assert_eq!(after.step_needs_newer_than_0_3(&after), None);
        assert_eq!(after.needs_newer_than_0_3(), None);
    }
}

//! The order in which other datacenters are searched if no instance here matches a prepared query.

use super::Failover;
use crate::Text;

impl Failover {
    /// Returns the datacenters to search, in this order. `others` contains all known datacenters except this one, the
    /// nearest first. Unknown datacenters and cluster peers are left out.
    pub fn order<'a>(&'a self, others: &'a [Text]) -> Vec<&'a Text> {
        let chosen: Vec<&Text> = match self.targets.as_deref() {
            Some(targets) if !targets.is_empty() => {
                let is_datacenter = |target: &&super::FailoverTarget| target.peer.is_empty();
                targets.iter().filter(is_datacenter).map(|target| &target.datacenter).collect()
            }
            _ => {
                let nearest = others.iter().take(usize::try_from(self.nearest).unwrap_or(usize::MAX));
                nearest.chain(self.datacenters.iter().flat_map(|names| names.iter())).collect()
            }
        };
        let mut order = Vec::new();
        for datacenter in chosen {
            if others.contains(datacenter) && !order.contains(&datacenter) {
                order.push(datacenter);
            }
        }
        order
    }
}

#[cfg(test)]
mod tests {
    use super::super::FailoverTarget;
    use super::*;

    #[test]
    fn datacenters_are_searched_in_consuls_order() {
        // All datacenters except this one, which is `north`. The nearest is `south`.
        let others: Vec<Text> = ["south", "east", "west"].map(Text::from).into();
        let table = [
            // `NearestN`, `Datacenters` and `Targets`, where `@` marks a peer; the order.
            (0, "", "", ""),
            (2, "", "", "south east"),
            (9, "", "", "south east west"),
            (0, "west south", "", "west south"),
            (1, "west south east west", "", "south west east"),
            (0, "north nowhere EAST east", "", "east"),
            (2, "west", "east @peer north south", "east south"),
            (1, "", "@peer", ""),
        ];
        for (nearest, datacenters, targets, expected) in table {
            let target = |name: &str| match name.strip_prefix('@') {
                Some(peer) => FailoverTarget { peer: peer.into(), ..FailoverTarget::default() },
                None => FailoverTarget { datacenter: name.into(), ..FailoverTarget::default() },
            };
            let failover = Failover {
                nearest,
                datacenters: Some(datacenters.split_whitespace().map(Text::from).collect()),
                targets: Some(targets.split_whitespace().map(target).collect()),
            };
            let order: Vec<&str> = failover.order(&others).into_iter().map(|name| &**name).collect();
            assert_eq!(order.join(" "), expected, "{failover:?}");
        }
    }
}

//! A network namespace for each node, connected by a bridge.
//!
//! Packet filter rules in the namespaces cut or disturb links between nodes; clients always reach every node.
//! It needs root, `ip` and `iptables`.

use super::{Check, command};
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr};

/// The share of packets lost between two nodes.
const LOSS: &str = "0.05";

/// The namespaces of a cluster. Dropping it removes them.
pub struct Network {
    /// Part of all names and addresses.
    number: u8,
    nodes: usize,
}

/// The link on which `to` receives from `from`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Link {
    pub from: usize,
    pub to: usize,
}

impl Network {
    /// Creates the namespaces.
    pub fn open(nodes: usize, number: u8) -> Check<Self> {
        command("iptables", &["--version"])?;
        let network = Self { number, nodes };
        let bridge = network.bridge();
        ip(&["link", "add", &bridge, "type", "bridge"])?;
        ip(&["addr", "add", &format!("10.77.{number}.254/24"), "dev", &bridge])?;
        ip(&["link", "set", &bridge, "up"])?;
        for node in 0..nodes {
            let (space, outer) = (network.namespace(node), network.cable(node, "o"));
            let (inner, address) = (network.cable(node, "i"), network.address(node));
            ip(&["netns", "add", &space])?;
            ip(&["link", "add", &outer, "type", "veth", "peer", "name", &inner])?;
            ip(&["link", "set", &inner, "netns", &space])?;
            ip(&["link", "set", &outer, "master", &bridge, "up"])?;
            ip(&["-n", &space, "addr", "add", &format!("{address}/24"), "dev", &inner])?;
            ip(&["-n", &space, "link", "set", &inner, "up"])?;
            ip(&["-n", &space, "link", "set", "lo", "up"])?;
        }
        network.heal()?;
        Ok(network)
    }

    /// Returns the address of a node.
    pub fn address(&self, node: usize) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 77, self.number, node as u8 + 1))
    }

    /// Returns the command that runs another one in the namespace of a node.
    pub fn enter(&self, node: usize) -> Vec<OsString> {
        ["ip", "netns", "exec", &self.namespace(node)].map(Into::into).to_vec()
    }

    /// Restores all links.
    pub fn heal(&self) -> Check {
        (0..self.nodes).try_for_each(|node| self.filter(node, &["-F", "INPUT"]))
    }

    /// Cuts links.
    pub fn cut(&self, links: &[Link]) -> Check {
        links.iter().try_for_each(|link| {
            let from = self.address(link.from).to_string();
            self.filter(link.to, &["-A", "INPUT", "-s", &from, "-j", "DROP"])
        })
    }

    /// Drops the packets that others send to `port` of `node`. Its own connections still work.
    pub fn block_port(&self, node: usize, port: u16) -> Check {
        let port = port.to_string();
        self.filter(node, &["-A", "INPUT", "-p", "tcp", "--dport", &port, "-j", "DROP"])
    }

    /// Drops the packets above 1,400 bytes on `links`, as a wrong MTU does.
    pub fn drop_large_packets(&self, links: &[Link]) -> Check {
        for link in links {
            let from = self.address(link.from).to_string();
            let rule = [
                "-A",
                "INPUT",
                "-s",
                &from,
                "-m",
                "length",
                "--length",
                "1401:65535",
                "-j",
                "DROP",
            ];
            self.filter(link.to, &rule)?;
        }
        Ok(())
    }

    /// Loses one packet of twenty on every link.
    pub fn lose(&self) -> Check {
        for link in self.links(|_, _| true) {
            let from = self.address(link.from).to_string();
            let random = ["-m", "statistic", "--mode", "random", "--probability", LOSS];
            let rule = [&["-A", "INPUT", "-s", &from][..], &random, &["-j", "DROP"]].concat();
            self.filter(link.to, &rule)?;
        }
        Ok(())
    }

    /// Returns the links from one node to another for which `chosen` returns true.
    pub fn links(&self, chosen: impl Fn(usize, usize) -> bool) -> Vec<Link> {
        let pairs = (0..self.nodes).flat_map(|from| (0..self.nodes).map(move |to| (from, to)));
        let pairs = pairs.filter(|(from, to)| from != to && chosen(*from, *to));
        pairs.map(|(from, to)| Link { from, to }).collect()
    }

    fn filter(&self, node: usize, rule: &[&str]) -> Check {
        ip(&[&["netns", "exec", &self.namespace(node), "iptables", "-w"][..], rule].concat())
    }

    fn bridge(&self) -> String {
        format!("axonb{}", self.number)
    }

    fn namespace(&self, node: usize) -> String {
        format!("axon{}-{node}", self.number)
    }

    fn cable(&self, node: usize, end: &str) -> String {
        format!("axon{end}{}-{node}", self.number)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for node in 0..self.nodes {
            let _ = ip(&["netns", "del", &self.namespace(node)]);
            let _ = ip(&["link", "del", &self.cable(node, "o")]);
        }
        let _ = ip(&["link", "del", &self.bridge()]);
    }
}

fn ip(args: &[&str]) -> Check {
    command("ip", args)
}

//! A network namespace for each node, connected by a bridge.
//!
//! Packet filter rules in the namespaces cut or disturb the links between nodes. Clients always
//! reach every node. All of this needs root, `ip` and `iptables`.

use super::{Check, command};
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr};

/// The share of packets lost between two nodes.
const LOSS: &str = "0.05";

/// The namespaces of a cluster. Dropping it removes them.
pub struct Network {
    /// Part of all names and addresses, so that several networks can exist at once.
    number: u8,
    nodes: usize,
}

/// The link on which `to` receives from `from`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NetworkLink {
    pub from: usize,
    pub to: usize,
}

impl Network {
    /// Creates the bridge, and a namespace for each of `nodes` nodes.
    pub fn open(nodes: usize, number: u8) -> Check<Self> {
        command("iptables", &["--version"])?;

        // The value exists before its parts, so that dropping it cleans up after an error.
        let network = Self { number, nodes };
        let bridge = network.bridge();
        ip(&["link", "add", &bridge, "type", "bridge"])?;
        ip(&["addr", "add", &format!("10.77.{number}.254/24"), "dev", &bridge])?;
        ip(&["link", "set", &bridge, "up"])?;

        for node in 0..nodes {
            network.attach(node)?;
        }
        network.heal()?;
        Ok(network)
    }

    /// Creates the namespace of a node, and connects it to the bridge with a veth pair.
    fn attach(&self, node: usize) -> Check {
        let namespace = self.namespace(node);
        let outer = self.veth(node, "o");
        let inner = self.veth(node, "i");
        let address = format!("{}/24", self.address(node));

        ip(&["netns", "add", &namespace])?;
        ip(&["link", "add", &outer, "type", "veth", "peer", "name", &inner])?;
        ip(&["link", "set", &inner, "netns", &namespace])?;
        ip(&["link", "set", &outer, "master", &self.bridge(), "up"])?;

        ip(&["-n", &namespace, "addr", "add", &address, "dev", &inner])?;
        ip(&["-n", &namespace, "link", "set", &inner, "up"])?;
        ip(&["-n", &namespace, "link", "set", "lo", "up"])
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

    /// Drops all packets on `links`.
    pub fn cut(&self, links: &[NetworkLink]) -> Check {
        self.drop_packets(links, &[])
    }

    /// Drops the packets that others send to `port` of `node`. Its own connections still work.
    pub fn block_port(&self, node: usize, port: u16) -> Check {
        let port = port.to_string();
        self.filter(node, &["-A", "INPUT", "-p", "tcp", "--dport", &port, "-j", "DROP"])
    }

    /// Drops the packets above 1,400 bytes on `links`, as a wrong MTU does.
    pub fn drop_large_packets(&self, links: &[NetworkLink]) -> Check {
        self.drop_packets(links, &["-m", "length", "--length", "1401:65535"])
    }

    /// Loses one packet of twenty on every link.
    pub fn lose(&self) -> Check {
        let at_random = ["-m", "statistic", "--mode", "random", "--probability", LOSS];
        self.drop_packets(&self.links(|_, _| true), &at_random)
    }

    /// Returns the links from one node to another for which `chosen` returns true.
    pub fn links(&self, chosen: impl Fn(usize, usize) -> bool) -> Vec<NetworkLink> {
        let mut links = Vec::new();
        for from in 0..self.nodes {
            for to in 0..self.nodes {
                if from != to && chosen(from, to) {
                    links.push(NetworkLink { from, to });
                }
            }
        }
        links
    }

    /// Drops those packets on `links` that satisfy `matches`, which are arguments of `iptables`.
    fn drop_packets(&self, links: &[NetworkLink], matches: &[&str]) -> Check {
        for link in links {
            let from = self.address(link.from).to_string();
            let rule = [&["-A", "INPUT", "-s", &from][..], matches, &["-j", "DROP"]].concat();
            self.filter(link.to, &rule)?;
        }
        Ok(())
    }

    /// Runs `iptables` in the namespace of a node.
    fn filter(&self, node: usize, rule: &[&str]) -> Check {
        ip(&[&["netns", "exec", &self.namespace(node), "iptables", "-w"][..], rule].concat())
    }

    fn bridge(&self) -> String {
        format!("axonb{}", self.number)
    }

    fn namespace(&self, node: usize) -> String {
        format!("axon{}-{node}", self.number)
    }

    /// Returns the name of one end of a node's veth pair: "i" in its namespace, "o" at the bridge.
    fn veth(&self, node: usize, end: &str) -> String {
        format!("axon{end}{}-{node}", self.number)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for node in 0..self.nodes {
            let _ = ip(&["netns", "del", &self.namespace(node)]);
            let _ = ip(&["link", "del", &self.veth(node, "o")]);
        }
        let _ = ip(&["link", "del", &self.bridge()]);
    }
}

fn ip(args: &[&str]) -> Check {
    command("ip", args)
}

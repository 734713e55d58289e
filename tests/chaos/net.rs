//! A private network for chaos runs: one namespace for each member, joined by a bridge in the clients' namespace. It is
//! built with iproute2, and removed when the `Net` is dropped.
//!
//! ```text
//!  hub: clients, bridge 10.99.0.4 ────┬── m0 10.99.0.1
//!                                     ├── m1 10.99.0.2      cut(1, 2): m1 sends what is for m2 to a MAC address
//!                                     └── m2 10.99.0.3      that nobody has; packets vanish, one way, at once
//! ```
//!
//! All MAC addresses are configured statically, so packet loss never affects ARP. A slow link uses `tc`'s `netem`, with
//! delay, jitter and loss, if the kernel has it. Otherwise it uses `htb`: a rate limit with a short queue delays
//! packets and drops those that don't fit, and a BPF filter sends random packets to a class that drops everything.

use std::{
    fs::{self, File},
    io,
    os::fd::AsFd,
    path::Path,
    process::{self, Command},
};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// The directory in which `ip netns` keeps the named namespaces.
const NAMES: &str = "/run/netns";

/// A MAC address that no interface has. Packets sent to it are lost.
const NOWHERE: &str = "02:00:00:00:ff:ff";

/// The network namespaces of a chaos run: one for each member and one for the clients. Dropping the value deletes them.
pub struct Net {
    prefix: String,
    members: usize,
    /// Whether the kernel has `netem`.
    pub netem: bool,
}

/// Runs `program` with the arguments in `line`, which is split at whitespace outside double quotes. The error contains
/// the command and its stderr.
fn run(program: &str, line: &str) -> Result<(), String> {
    let quoted = |(number, part): (usize, &str)| match number % 2 {
        0 => part.split_whitespace().map(str::to_owned).collect::<Vec<_>>(),
        _ => vec![part.to_owned()],
    };
    let arguments: Vec<String> = line.split('"').enumerate().flat_map(quoted).collect();
    let output = Command::new(program).args(arguments).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{program} {line}: {}", String::from_utf8_lossy(&output.stderr).trim()))
}

fn address(at: usize) -> String {
    format!("10.99.0.{}", at + 1)
}

fn mac(at: usize) -> String {
    format!("02:00:00:00:00:{:02x}", at + 1)
}

/// Deletes the network namespaces left behind by test processes that no longer exist.
fn delete_stale_namespaces() {
    for entry in fs::read_dir(NAMES).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let pid = name.strip_prefix("kontiki-").and_then(|rest| rest.split('-').next());
        if pid.is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
            let _ = run("ip", &format!("netns del {name}"));
        }
    }
}

impl Net {
    /// Creates the namespaces for `members` members and the clients. Returns the reason if that fails: it needs root,
    /// iproute2 and kernel support.
    pub fn new(members: usize) -> Result<Self, String> {
        delete_stale_namespaces();
        let mut net = Self { prefix: format!("kontiki-{}", process::id()), members, netem: false };
        net.build()?;
        net.netem = net.tc(0, &["qdisc add dev eth0 root netem delay 1ms".to_owned()]).is_ok();
        net.fast();
        // If slow links are unsupported, fail here and not in the middle of a run.
        net.tc(0, &net.tc_commands(&Line { delay_ms: 1, loss_percent: 1, kbit: 1_000 }))?;
        net.fast();
        Ok(net)
    }

    fn build(&self) -> Result<(), String> {
        let hub = self.hub();
        run("ip", &format!("netns add {hub}"))?;
        run("ip", &format!("-n {hub} link set lo up"))?;
        run("ip", &format!("-n {hub} link add eth0 address {} type bridge", mac(self.members)))?;
        run("ip", &format!("-n {hub} addr add {}/24 dev eth0", address(self.members)))?;
        run("ip", &format!("-n {hub} link set eth0 up"))?;
        for at in 0..self.members {
            let namespace = self.namespace(at);
            run("ip", &format!("netns add {namespace}"))?;
            run("ip", &format!("-n {namespace} link set lo up"))?;
            let pair = format!("type veth peer name eth0 address {} netns {namespace}", mac(at));
            run("ip", &format!("-n {hub} link add v{at} {pair}"))?;
            run("ip", &format!("-n {hub} link set v{at} master eth0 up"))?;
            run("ip", &format!("-n {namespace} addr add {}/24 dev eth0", address(at)))?;
            run("ip", &format!("-n {namespace} link set eth0 up"))?;
        }
        for from in 0..=self.members {
            for to in (0..=self.members).filter(|to| *to != from) {
                self.send(from, to, &mac(to))?;
            }
        }
        Ok(())
    }

    fn hub(&self) -> String {
        format!("{}-hub", self.prefix)
    }

    /// Returns the name of the namespace of member `at`, or of the clients' namespace if `at` equals the number of
    /// members.
    pub fn namespace(&self, at: usize) -> String {
        if at == self.members { self.hub() } else { format!("{}-m{at}", self.prefix) }
    }

    /// Returns the client URL and the peer URL of member `at`.
    pub fn urls(&self, at: usize) -> (String, String) {
        (format!("http://{}:2379", address(at)), format!("http://{}:2380", address(at)))
    }

    /// Moves the calling thread into the clients' network namespace.
    pub fn enter(&self) -> io::Result<()> {
        let hub = File::open(Path::new(NAMES).join(self.hub()))?;
        Ok(move_into_link_name_space(hub.as_fd(), Some(LinkNameSpaceType::Network))?)
    }

    fn send(&self, from: usize, to: usize, mac: &str) -> Result<(), String> {
        let (namespace, to) = (self.namespace(from), address(to));
        run("ip", &format!("-n {namespace} neigh replace {to} lladdr {mac} dev eth0 nud permanent"))
    }

    /// Drops all packets from member `from` to member `to`. The position after the last member stands for the clients.
    pub fn cut(&self, from: usize, to: usize) {
        self.send(from, to, NOWHERE).expect("a line can be cut");
    }

    /// Restores the link from `from` to `to`, in that direction only.
    pub fn restore(&self, from: usize, to: usize) {
        self.send(from, to, &mac(to)).expect("a line can be mended");
    }

    fn tc(&self, at: usize, commands: &[String]) -> Result<(), String> {
        commands.iter().try_for_each(|command| run("tc", &format!("-n {} {command}", self.namespace(at))))
    }

    fn tc_commands(&self, line: &Line) -> Vec<String> {
        if self.netem { line.netem() } else { line.htb() }
    }

    /// Delays the packets that member `at` sends, and drops some of them, as `line` specifies.
    pub fn slow(&self, at: usize, line: &Line) {
        // It may be slow already.
        let _ = self.tc(at, &["qdisc del dev eth0 root".to_owned()]);
        self.tc(at, &self.tc_commands(line)).expect("the queue can be set");
    }

    /// Removes the injected delay and packet loss from all members' links. Links that are cut stay cut.
    pub fn fast(&self) {
        for at in 0..self.members {
            // This fails if the link was not slowed.
            let _ = self.tc(at, &["qdisc del dev eth0 root".to_owned()]);
        }
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for at in 0..=self.members {
            let _ = run("ip", &format!("netns del {}", self.namespace(at)));
        }
    }
}

/// The delay and packet loss to inject on a member's network link.
#[derive(Clone, Copy, Debug)]
pub struct Line {
    pub delay_ms: u32,
    pub loss_percent: u32,
    /// The rate limit in kbit/s that causes the delay on a kernel without `netem`.
    pub kbit: u32,
}

impl Line {
    fn netem(&self) -> Vec<String> {
        let Self { delay_ms, loss_percent, .. } = self;
        let jitter = delay_ms / 4;
        vec![format!("qdisc add dev eth0 root netem delay {delay_ms}ms {jitter}ms loss {loss_percent}%")]
    }

    fn htb(&self) -> Vec<String> {
        /// The minimum queue size in bytes, enough for a few full packets.
        const QUEUE_MIN: u32 = 6_000;
        let Self { delay_ms, loss_percent, kbit } = self;
        let queue = (kbit * delay_ms / 8).max(QUEUE_MIN);
        // A random number is loaded; unless it is above the limit, the packet goes to the class that drops.
        let limit = u32::MAX / 100 * loss_percent;
        let lots = format!("4,32 0 0 4294963256,37 0 1 {limit},6 0 0 0,6 0 0 4294967295");
        vec![
            "qdisc add dev eth0 root handle 1: htb default 10".to_owned(),
            format!("class add dev eth0 parent 1: classid 1:10 htb rate {kbit}kbit burst 4k"),
            format!("qdisc add dev eth0 parent 1:10 handle 10: bfifo limit {queue}"),
            "class add dev eth0 parent 1: classid 1:20 htb rate 80kbit".to_owned(),
            "qdisc add dev eth0 parent 1:20 handle 20: bfifo limit 1".to_owned(),
            format!("filter add dev eth0 parent 1: protocol ip prio 1 bpf bytecode {lots:?} flowid 1:20"),
        ]
    }
}

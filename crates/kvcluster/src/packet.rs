//! Packets of the cluster bus, as redis-server 7.0 sends them. Numbers are big-endian, texts end with a NUL or fill their field.
//!
//! ```text
//!    0 "RCmb"             4 length: u32           8 version: u16 = 1    10 port: u16        12 type: u16     14 gossip entries: u16
//!   16 current epoch: u64                        24 config epoch: u64                       32 replication offset: u64
//!   40 sender: 40 bytes  80 slots: 2048 bytes  2128 primary: 40 bytes 2168 ip: 46 bytes   2214 extensions: u16
//! 2246 second port: u16 2248 bus port: u16      2250 flags: u16        2252 state: u8      2253 flags of the packet: u8
//! 2256 the body
//!
//! gossip:     0 node: 40 bytes  40 ping sent: u32 (s)  44 pong received: u32 (s)  48 ip: 46 bytes
//!            94 port: u16  96 bus port: u16  98 flags: u16  100 second port: u16  102 unused: u16
//! extension:  0 length with this head: u32, a multiple of 8   4 type: u16   6 unused: u16   8 data
//! ```
//!
//! redis-server 7.0 knows only the host name extension and logs a warning for any other. The Redis 7.2 extensions are sent only
//! to nodes that support them: the human-readable node name, the shard id (40 bytes), and forgotten nodes (id: 40 bytes,
//! remaining ban in seconds: u64). Valkey's are in [`ClientAddress`].
//!
//! kvcore sets a bit in byte 2255, which redis-server leaves 0, and sends its own extensions only to nodes that also set it:
//! - The sender's core ports. Offset 0: the first port (u16); 2: the number of ports (u16); 4: unused.
//! - Slots that the sender wants to import from the receiver. Offset 0: the migration id (40 bytes); 40: the slots (2048 bytes).
//! - The sender's [`Advert`]. Offset 0: the digest (u64); 8: the secret (32 bytes).
//!
//! For any input, parsing fails only with [`Malformed`] and never allocates more than the input's length.

use super::client_address::ClientAddress;
use super::node::{CorePorts, Flags, ID_BYTES, NodeAddress, NodeId};
use super::slots::{SET_BYTES, SlotSet};
use crate::search::Advert;

pub(crate) const HEAD_BYTES: usize = 2256;
pub(crate) const GOSSIP_BYTES: usize = 104;
const EXTENSION_HEAD_BYTES: usize = 8;
const IP_BYTES: usize = 46;
const VERSION: u16 = 1;
const HOSTNAME: u16 = 0;
const HUMAN_NAME: u16 = 1;
const FORGOTTEN: u16 = 2;
const SHARD_ID: u16 = 3;
const CORE_PORTS: u16 = 0x6B76;
const WANTED: u16 = 0x6B77;
const ADVERT: u16 = 0x6B78;
/// Maximum length of a host name (as in DNS) and of a human-readable node name.
const NAME_MAX: usize = 256;

/// Packet flags. `PAUSED`: the sender has paused writes for a manual failover. `FORCED`: a vote is requested although the primary
/// is up. `EXTENDED`: the packet has extensions or, in versions after 7.0, the sender supports them.
const PAUSED: u8 = 1;
const FORCED: u8 = 2;
const EXTENDED: u8 = 4;
/// Marks a kvcore sender. Stored in byte 2255, apart from the flags above.
const OF_KVCORE: u8 = 1;
/// In the same byte: the sender is in a group that commits by majority.
const OF_MEMBER: u8 = 2;

/// The kinds of packets, by their numbers on the bus.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u16)]
pub(crate) enum Kind {
    Ping = 0,
    Pong = 1,
    Meet = 2,
    Fail = 3,
    Publish = 4,
    VoteRequest = 5,
    Vote = 6,
    Update = 7,
    ManualStart = 8,
    Module = 9,
    PublishShard = 10,
}

impl Kind {
    /// In the order of their numbers, with the names that CLUSTER INFO has for them.
    pub(crate) const ALL: [(Kind, &'static str); 11] = [
        (Kind::Ping, "ping"),
        (Kind::Pong, "pong"),
        (Kind::Meet, "meet"),
        (Kind::Fail, "fail"),
        (Kind::Publish, "publish"),
        (Kind::VoteRequest, "auth-req"),
        (Kind::Vote, "auth-ack"),
        (Kind::Update, "update"),
        (Kind::ManualStart, "mfstart"),
        (Kind::Module, "module"),
        (Kind::PublishShard, "publishshard"),
    ];

    pub(crate) fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }
}

/// The packet header, which describes the sender.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Head {
    /// `None` if the field is not a valid node id.
    pub sender: Option<NodeId>,
    pub current_epoch: u64,
    /// The epoch of `slots`.
    pub config_epoch: u64,
    pub offset: u64,
    /// The slots of the sender, or those of its primary.
    pub slots: SlotSet,
    /// `None`: the sender is a primary.
    pub primary: Option<NodeId>,
    /// Its `ip` is empty unless `cluster-announce-ip` is set.
    pub address: NodeAddress,
    pub flags: Flags,
    /// The cluster works, as the sender sees it.
    pub is_up: bool,
    pub is_paused: bool,
    pub is_forced: bool,
    /// redis-server 7.0 sets this only if a host name follows; later versions always set it.
    pub is_extended: bool,
    pub is_of_kvcore: bool,
    pub is_of_member: bool,
}

/// The extensions that follow the gossip in a PING, PONG or MEET.
#[derive(Clone, Default, PartialEq, Debug)]
pub(crate) struct Extensions {
    /// Empty: there is none.
    pub hostname: String,
    /// Empty: there is none.
    pub human_name: String,
    pub shard_id: Option<NodeId>,
    /// Meaningless if the sender is Redis.
    pub for_clients: ClientAddress,
    pub core_ports: Option<CorePorts>,
    pub advert: Option<Advert>,
    /// Nodes removed by CLUSTER FORGET, each with the seconds left of its ban.
    pub forgotten: Vec<(NodeId, u64)>,
    /// Asks the receiver to migrate these slots to the sender, under this migration id.
    pub wanted: Option<(NodeId, SlotSet)>,
}

/// A gossip entry: the sender's view of another node.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Gossip {
    pub node: NodeId,
    pub ping_sent_s: u32,
    pub pong_received_s: u32,
    pub address: NodeAddress,
    pub flags: Flags,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Body {
    /// PING, PONG and MEET.
    Beat {
        gossip: Vec<Gossip>,
        extensions: Box<Extensions>,
    },
    /// The node that has failed; `None` if the field is not a valid node id.
    Fail(Option<NodeId>),
    Publish {
        channel: Vec<u8>,
        message: Vec<u8>,
    },
    /// `node` owns `slots` as of `config_epoch`.
    Update {
        node: Option<NodeId>,
        config_epoch: u64,
        slots: SlotSet,
    },
    /// The packet has no body, or one that this node ignores.
    Nothing,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Packet {
    /// `None`: a kind that this version does not know.
    pub kind: Option<Kind>,
    pub head: Head,
    pub body: Body,
}

/// A parse error. `is_fatal`: the start of the next packet cannot be found either, so the connection must be closed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Malformed {
    pub text: String,
    pub is_fatal: bool,
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_be_bytes(bytes[at..at + 2].try_into().expect("two bytes"))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

fn id_at(bytes: &[u8], at: usize) -> Option<NodeId> {
    NodeId::parse(&bytes[at..at + ID_BYTES])
}

fn slots_at(bytes: &[u8], at: usize) -> SlotSet {
    SlotSet::of_bytes(bytes[at..at + SET_BYTES].try_into().expect("as many bytes"))
}

/// The text before the first NUL; empty if it has characters that would corrupt a line of nodes.conf.
fn text_of(field: &[u8]) -> String {
    let text = field.split(|byte| *byte == 0).next().unwrap_or_default();
    let is_plain = text.iter().all(|byte| byte.is_ascii_graphic() && !matches!(byte, b',' | b'@' | b'"' | b'\'' | b'\\'));
    if is_plain { String::from_utf8_lossy(text).into_owned() } else { String::new() }
}

fn address_at(bytes: &[u8], ip: usize, port: usize, bus_port: usize, second_port: usize) -> NodeAddress {
    NodeAddress {
        ip: text_of(&bytes[ip..ip + IP_BYTES]),
        port: u16_at(bytes, port),
        bus_port: u16_at(bytes, bus_port),
        second_port: u16_at(bytes, second_port),
    }
}

/// The length of the packet that begins here; `None`: its first bytes have not come yet.
pub(crate) fn length(bytes: &[u8]) -> Result<Option<usize>, Malformed> {
    if bytes.len() < 8 {
        return Ok(None);
    }
    let length = u32_at(bytes, 4) as usize;
    if &bytes[..4] != b"RCmb" || length < HEAD_BYTES {
        let text = "Bad message length or signature received from Cluster bus.".to_owned();
        return Err(Malformed { text, is_fatal: true });
    }
    Ok(Some(length))
}

impl Packet {
    /// Parses one complete packet, of the size that [`length`] returned. `Ok(None)`: another protocol version, to be ignored.
    pub(crate) fn read(bytes: &[u8]) -> Result<Option<Packet>, Malformed> {
        if u16_at(bytes, 8) != VERSION {
            return Ok(None);
        }
        let flags = bytes[2253];
        let head = Head {
            sender: id_at(bytes, 40),
            current_epoch: u64_at(bytes, 16),
            config_epoch: u64_at(bytes, 24),
            offset: u64_at(bytes, 32),
            slots: slots_at(bytes, 80),
            primary: id_at(bytes, 2128),
            address: address_at(bytes, 2168, 10, 2248, 2246),
            flags: Flags(u16_at(bytes, 2250)),
            is_up: bytes[2252] == 0,
            is_paused: flags & PAUSED != 0,
            is_forced: flags & FORCED != 0,
            is_extended: flags & EXTENDED != 0,
            is_of_kvcore: bytes[2255] & OF_KVCORE != 0,
            is_of_member: bytes[2255] & OF_MEMBER != 0,
        };
        let kind = Kind::ALL.get(usize::from(u16_at(bytes, 12))).map(|(kind, _)| *kind);
        let extensions = if head.is_extended { u16_at(bytes, 2214) } else { 0 };
        let body = &bytes[HEAD_BYTES..];
        let entries = u16_at(bytes, 14);
        let (body, expected) = match kind {
            Some(Kind::Ping | Kind::Pong | Kind::Meet) => read_beat(body, usize::from(entries), extensions),
            Some(Kind::Fail) => (body.get(..ID_BYTES).map(|id| Body::Fail(NodeId::parse(id))), ID_BYTES),
            Some(Kind::Publish | Kind::PublishShard) => read_publish(body),
            Some(Kind::Update) => read_update(body),
            Some(Kind::VoteRequest | Kind::Vote | Kind::ManualStart) => (Some(Body::Nothing), 0),
            Some(Kind::Module) => (Some(Body::Nothing), 13 + body.get(8..12).map_or(0, |len| u32_at(len, 0) as usize)),
            None => (Some(Body::Nothing), body.len()),
        };
        match body.filter(|_| bytes.len() == HEAD_BYTES + expected) {
            Some(body) => Ok(Some(Packet { kind, head, body })),
            None => {
                let name = kind.map_or("unknown", Kind::name);
                let expected = HEAD_BYTES + expected;
                let text = format!("Received invalid {name} packet of length {} but expected length {expected}", bytes.len());
                Err(Malformed { text, is_fatal: false })
            }
        }
    }

    /// Serializes the packet, whose kind must be known. The caller fills in `head.flags` and the other header fields.
    pub(crate) fn write(&self) -> Vec<u8> {
        let head = &self.head;
        let mut bytes = vec![0; HEAD_BYTES];
        let mut put = |at: usize, field: &[u8]| bytes[at..at + field.len()].copy_from_slice(field);
        let kind = self.kind.expect("only known kinds are sent");
        put(0, b"RCmb");
        put(8, &VERSION.to_be_bytes());
        put(10, &head.address.port.to_be_bytes());
        put(12, &(kind as u16).to_be_bytes());
        put(16, &head.current_epoch.to_be_bytes());
        put(24, &head.config_epoch.to_be_bytes());
        put(32, &head.offset.to_be_bytes());
        head.sender.iter().for_each(|sender| put(40, sender.as_bytes()));
        put(80, head.slots.as_bytes());
        head.primary.iter().for_each(|primary| put(2128, primary.as_bytes()));
        put(2168, ip_field(&head.address));
        put(2246, &head.address.second_port.to_be_bytes());
        put(2248, &head.address.bus_port.to_be_bytes());
        put(2250, &head.flags.0.to_be_bytes());
        put(2252, &[u8::from(!head.is_up)]);
        put(2255, &[if head.is_of_kvcore { OF_KVCORE } else { 0 } | if head.is_of_member { OF_MEMBER } else { 0 }]);
        let flags = [(head.is_paused, PAUSED), (head.is_forced, FORCED), (head.is_extended, EXTENDED)];
        put(2253, &[flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).sum()]);
        match &self.body {
            Body::Beat { gossip, extensions } => {
                put(14, &(gossip.len() as u16).to_be_bytes());
                let extensions = extensions.fields();
                put(2214, &(extensions.len() as u16).to_be_bytes());
                gossip.iter().for_each(|entry| write_gossip(entry, &mut bytes));
                extensions.iter().for_each(|(kind, data)| write_extension(*kind, data, &mut bytes));
            }
            body => write_body(body, &mut bytes),
        }
        let length = bytes.len() as u32;
        bytes[4..8].copy_from_slice(&length.to_be_bytes());
        bytes
    }
}

fn ip_field(address: &NodeAddress) -> &[u8] {
    let ip = address.ip.as_bytes();
    &ip[..ip.len().min(IP_BYTES - 1)]
}

fn write_gossip(entry: &Gossip, out: &mut Vec<u8>) {
    let end = out.len() + GOSSIP_BYTES;
    let ip = ip_field(&entry.address);
    out.extend_from_slice(entry.node.as_bytes());
    out.extend_from_slice(&entry.ping_sent_s.to_be_bytes());
    out.extend_from_slice(&entry.pong_received_s.to_be_bytes());
    out.extend_from_slice(ip);
    out.resize(out.len() + IP_BYTES - ip.len(), 0);
    for field in [entry.address.port, entry.address.bus_port, entry.flags.0, entry.address.second_port] {
        out.extend_from_slice(&field.to_be_bytes());
    }
    out.resize(end, 0);
}

impl Extensions {
    /// The type and payload of each extension that is present.
    fn fields(&self) -> Vec<(u16, Vec<u8>)> {
        // At least one NUL ends a name.
        let names = [(HOSTNAME, &self.hostname), (HUMAN_NAME, &self.human_name)].into_iter().filter(|(_, name)| !name.is_empty());
        let names = names.map(|(kind, name)| (kind, [name.as_bytes(), &[0]].concat()));
        let forgotten =
            self.forgotten.iter().map(|(id, left_s)| (FORGOTTEN, [&id.as_bytes()[..], &left_s.to_be_bytes()].concat()));
        let shard = self.shard_id.map(|id| (SHARD_ID, id.as_bytes().to_vec()));
        let ports = self.core_ports.map(|ports| (CORE_PORTS, [ports.first, ports.cores].map(u16::to_be_bytes).concat()));
        let wanted = self.wanted.iter().map(|(id, slots)| (WANTED, [&id.as_bytes()[..], slots.as_bytes()].concat()));
        let advert = self.advert.map(|advert| (ADVERT, [&advert.digest.to_be_bytes()[..], &advert.secret].concat()));
        names
            .chain(forgotten)
            .chain(shard)
            .chain(self.for_clients.extensions())
            .chain(ports)
            .chain(wanted)
            .chain(advert)
            .collect()
    }

    /// Parses one extension into `self`. Unknown types, e.g. from later versions, are ignored.
    fn take(&mut self, kind: u16, data: &[u8]) {
        match kind {
            HOSTNAME if data.len() <= NAME_MAX => self.hostname = text_of(data),
            HUMAN_NAME if data.len() <= NAME_MAX => {
                let name = data.split(|byte| *byte == 0).next().unwrap_or_default();
                // The name appears in log lines, so strip control characters.
                self.human_name = String::from_utf8_lossy(name).chars().filter(|letter| !letter.is_control()).collect();
            }
            FORGOTTEN if data.len() >= ID_BYTES + 8 => {
                self.forgotten.extend(id_at(data, 0).map(|id| (id, u64_at(data, ID_BYTES))))
            }
            SHARD_ID if data.len() >= ID_BYTES => self.shard_id = id_at(data, 0),
            CORE_PORTS if data.len() >= 4 => {
                let ports = CorePorts { first: u16_at(data, 0), cores: u16_at(data, 2) };
                self.core_ports = Some(ports).filter(|ports| ports.are_possible());
            }
            WANTED if data.len() >= ID_BYTES + SET_BYTES => self.wanted = id_at(data, 0).map(|id| (id, slots_at(data, ID_BYTES))),
            ADVERT => {
                self.advert =
                    data.get(8..).and_then(<[u8]>::first_chunk).map(|&secret| Advert { secret, digest: u64_at(data, 0) })
            }
            _ => self.for_clients.take_extension(kind, data),
        }
    }
}

fn write_extension(kind: u16, data: &[u8], out: &mut Vec<u8>) {
    let length = EXTENSION_HEAD_BYTES + data.len().next_multiple_of(8);
    let end = out.len() + length;
    out.extend_from_slice(&(length as u32).to_be_bytes());
    out.extend_from_slice(&kind.to_be_bytes());
    out.extend_from_slice(&[0, 0]);
    out.extend_from_slice(data);
    out.resize(end, 0);
}

fn write_body(body: &Body, out: &mut Vec<u8>) {
    let id = |id: &Option<NodeId>| id.map_or([0; ID_BYTES], |id| *id.as_bytes());
    match body {
        Body::Fail(node) => out.extend_from_slice(&id(node)),
        Body::Publish { channel, message } => {
            out.extend_from_slice(&(channel.len() as u32).to_be_bytes());
            out.extend_from_slice(&(message.len() as u32).to_be_bytes());
            out.extend_from_slice(channel);
            out.extend_from_slice(message);
        }
        Body::Update { node, config_epoch, slots } => {
            out.extend_from_slice(&config_epoch.to_be_bytes());
            out.extend_from_slice(&id(node));
            out.extend_from_slice(slots.as_bytes());
        }
        Body::Beat { .. } | Body::Nothing => {}
    }
}

/// The parsed body (`None` if there are too few bytes) and its expected length.
type Read = (Option<Body>, usize);

fn read_beat(body: &[u8], entries: usize, count: u16) -> Read {
    let mut end = entries * GOSSIP_BYTES;
    let Some(entries) = body.get(..end) else { return (None, end) };
    let mut extensions = Extensions::default();
    for _ in 0..count {
        let Some(head) = body.get(end..end + EXTENSION_HEAD_BYTES) else { return (None, end + EXTENSION_HEAD_BYTES) };
        let length = u32_at(head, 0) as usize;
        let data = body.get(end + EXTENSION_HEAD_BYTES..end + length).filter(|_| length.is_multiple_of(8));
        let Some(data) = data else { return (None, end + length) };
        extensions.take(u16_at(head, 4), data);
        end += length;
    }
    let read = |entry: &[u8]| {
        Some(Gossip {
            node: id_at(entry, 0)?,
            ping_sent_s: u32_at(entry, 40),
            pong_received_s: u32_at(entry, 44),
            address: address_at(entry, 48, 94, 96, 100),
            flags: Flags(u16_at(entry, 98)),
        })
    };
    (Some(Body::Beat { gossip: entries.chunks(GOSSIP_BYTES).filter_map(read).collect(), extensions: Box::new(extensions) }), end)
}

fn read_publish(body: &[u8]) -> Read {
    let Some((lengths, text)) = body.split_at_checked(8) else { return (None, 8) };
    let channel = u32_at(lengths, 0) as usize;
    let message = u32_at(lengths, 4) as usize;
    let read = text.split_at_checked(channel).filter(|(_, rest)| rest.len() == message);
    (read.map(|(channel, message)| Body::Publish { channel: channel.into(), message: message.into() }), 8 + channel + message)
}

fn read_update(body: &[u8]) -> Read {
    const BYTES: usize = 8 + ID_BYTES + SET_BYTES;
    let read = body.get(..BYTES).map(|body| Body::Update {
        config_epoch: u64_at(body, 0),
        node: id_at(body, 8),
        slots: slots_at(body, 8 + ID_BYTES),
    });
    (read, BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvshard::keyspace::slot::SlotId;
    use kvshard::random::Random;

    fn address(port: u16) -> NodeAddress {
        NodeAddress { ip: "10.1.2.3".to_owned(), port, bus_port: port + 10000, second_port: 0 }
    }

    fn packets() -> Vec<Packet> {
        let id = NodeId::parse(&[b'7'; 40]);
        let head = Head {
            sender: id,
            current_epoch: 9,
            config_epoch: 8,
            offset: 1 << 40,
            slots: [1, 8000].map(SlotId).into_iter().collect(),
            primary: NodeId::parse(&[b'b'; 40]),
            address: address(7000),
            flags: Flags::REPLICA,
            is_up: true,
            is_paused: false,
            is_forced: true,
            is_extended: true,
            is_of_kvcore: true,
            is_of_member: true,
        };
        let entry = Gossip {
            node: id.expect("a name"),
            ping_sent_s: 1,
            pong_received_s: 2,
            address: address(7001),
            flags: Flags::PRIMARY.with(Flags::FAILED),
        };
        let extensions = Extensions {
            hostname: "seven77".to_owned(),
            human_name: "the 7th node".to_owned(),
            shard_id: id,
            for_clients: ClientAddress { ipv4: "10.0.0.7".parse().ok(), ipv6: "::7".parse().ok(), port: 77, tls_port: 777 },
            core_ports: Some(CorePorts { first: 7100, cores: 4 }),
            forgotten: vec![(entry.node, 60), (entry.node, u64::MAX)],
            wanted: id.map(|id| (id, head.slots.clone())),
            advert: Some(Advert { secret: [7; 32], digest: 9 }),
        };
        let bodies = [
            (Kind::Ping, Body::Beat { gossip: vec![entry.clone(), entry], extensions: Box::new(extensions) }),
            (Kind::Meet, Body::Beat { gossip: vec![], extensions: Box::default() }),
            (Kind::Fail, Body::Fail(id)),
            (Kind::PublishShard, Body::Publish { channel: b"ch".to_vec(), message: b"message".to_vec() }),
            (Kind::Vote, Body::Nothing),
            (Kind::Update, Body::Update { node: id, config_epoch: 77, slots: SlotSet::default() }),
        ];
        bodies.map(|(kind, body)| Packet { kind: Some(kind), head: head.clone(), body }).into()
    }

    #[test]
    fn packets_are_read_as_they_were_written() {
        for packet in packets() {
            let bytes = packet.write();
            assert_eq!(length(&bytes), Ok(Some(bytes.len())));
            assert_eq!(Packet::read(&bytes), Ok(Some(packet)));
        }
    }

    #[test]
    fn damaged_packets_are_refused_or_read() {
        let mut random = Random::new(7);
        for packet in packets() {
            for _ in 0..2000 {
                let mut bytes = packet.write();
                for _ in 0..=random.below(4) {
                    // Favour the numeric fields at the start of the header.
                    let at =
                        if random.below(2) == 0 { random.below(48) as usize } else { random.below(bytes.len() as u64) as usize };
                    bytes[at] = random.next() as u8;
                }
                if let Ok(Some(length)) = length(&bytes) {
                    bytes.resize(length.clamp(HEAD_BYTES, 1 << 16), 0);
                    let _refused_or_not = Packet::read(&bytes);
                }
            }
        }
    }

    #[test]
    fn texts_that_would_spoil_a_line_are_dropped() {
        assert_eq!(text_of(b"10.0.0.1\0\0"), "10.0.0.1");
        for text in [&b"a b"[..], b"a\nb", b"a,b", b"a@1", b"\xff"] {
            assert_eq!(text_of(text), "");
        }
    }
}

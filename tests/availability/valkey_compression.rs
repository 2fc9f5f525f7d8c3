//! Files and replication of Valkey 9.2: RDB version 81 and streaming compression. The files and the primary are mocks.

use crate::harness::following::{THREE, TWO, caught_up};
use crate::harness::{Server, Value, encode, kvcore_path, ok, wait_until, words};
use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const RDB: u8 = 1;
const COMMANDS: u8 = 2;
const ID: &str = "0123456789012345678901234567890123456789";
const KEYS: usize = 3000;
/// More than a block of either codec, and than the loader holds of one value.
const LONG_BYTES: usize = 6 << 20;

#[derive(Clone, Copy, Debug)]
enum Codec {
    Lz4 = 1,
    Zstd = 2,
}

impl Codec {
    /// The envelope with these parts, in frames as Valkey makes them: one of LZ4, which only an RDB ends; one of Zstandard for each part.
    fn envelope(self, payload: u8, parts: &[&[u8]]) -> Vec<u8> {
        let mut bytes = vec![b'V', b'C', b'S', 1, self as u8, 0, payload];
        match self {
            Codec::Lz4 => {
                let info = FrameInfo::new().block_size(BlockSize::Max64KB).block_mode(BlockMode::Linked);
                let mut encoder = FrameEncoder::with_frame_info(info.block_checksums(true).content_checksum(true), &mut bytes);
                parts.iter().for_each(|part| encoder.write_all(part).and_then(|()| encoder.flush()).unwrap());
                if payload == RDB {
                    encoder.finish().unwrap();
                }
            }
            Codec::Zstd => {
                let mut context = zstd_safe::CCtx::create();
                context.set_parameter(zstd_safe::CParameter::ChecksumFlag(true)).unwrap();
                for part in parts {
                    let mut frame = Vec::with_capacity(zstd_safe::compress_bound(part.len()));
                    context.compress2(&mut frame, part).unwrap();
                    bytes.extend(frame);
                }
            }
        }
        bytes
    }

    fn data_set(self) -> Vec<u8> {
        let mut rdb = b"VALKEY081\xfe\x00\x17\x06routes\x01\x04/api\x01\x05owner\x02me".to_vec();
        for key in (0..KEYS).map(|n| format!("key{n}")) {
            rdb.extend([&[0, key.len() as u8], key.as_bytes(), b"\x05value"].concat());
        }
        rdb.extend([&b"\x00\x04long\x80"[..], &(LONG_BYTES as u32).to_be_bytes(), &vec![b'x'; LONG_BYTES]].concat());
        rdb.extend(b"\xff\0\0\0\0\0\0\0\0");
        self.envelope(RDB, &[&rdb])
    }
}

fn check_data_set(server: &Server, further_keys: usize) {
    let mut client = server.client();
    assert_eq!(client.run("DBSIZE"), Value::Integer((KEYS + 2 + further_keys) as i64));
    assert_eq!(client.run("STRLEN long"), Value::Integer(LONG_BYTES as i64));
    assert_eq!(client.run("PHGET routes /api owner").items(), [Value::bulk("me")]);
}

fn checked(tool: &str, path: &Path) -> (bool, String) {
    let output = Command::new(kvcore_path()).arg(tool).arg(path).output().unwrap();
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

fn resp(line: &str) -> Vec<u8> {
    encode(&words(line))
}

#[test]
fn compressed_snapshots_and_bases_are_loaded_and_checked() {
    for codec in [Codec::Lz4, Codec::Zstd] {
        let dir = tempfile::tempdir().unwrap();
        let options = ["--dir", dir.path().to_str().unwrap(), "--rdbcompression", "zstd", "--forkless-policy", "prefer-forkless"];
        let dump = dir.path().join("dump.rdb");
        fs::write(&dump, codec.data_set()).unwrap();
        let (is_good, report) = checked("--check-rdb", &dump);
        assert!(is_good && report.contains(&format!("{} keys read", KEYS + 2)), "{report}");
        let server = Server::following(THREE, &options);
        check_data_set(&server, 0);
        ok(&mut server.client(), "SAVE");
        assert!(fs::read(&dump).unwrap().starts_with(b"VALKEY081"));
        drop(server);

        let log = dir.path().join("appendonlydir");
        fs::create_dir(&log).unwrap();
        let manifest = "file appendonly.aof.1.base.rdb seq 1 type b\nfile appendonly.aof.1.incr.aof seq 1 type i\n";
        fs::write(log.join("appendonly.aof.manifest"), manifest).unwrap();
        fs::write(log.join("appendonly.aof.1.base.rdb"), [codec.data_set(), resp("SET tail 1")].concat()).unwrap();
        fs::write(log.join("appendonly.aof.1.incr.aof"), resp("SET later 1")).unwrap();
        let (is_good, report) = checked("--check-aof", &log.join("appendonly.aof.manifest"));
        assert!(is_good, "{report}");
        check_data_set(&Server::following(TWO, &[&options[..], &["--appendonly", "yes"]].concat()), 2);
    }
}

#[test]
fn damaged_files_and_inline_commands_are_refused() {
    let mut files = vec![(b"VALKEY081\xf2*1\r\n$4\r\nPING\r\n\xff\0\0\0\0\0\0\0\0".to_vec(), "forkless synchronization")];
    for codec in [Codec::Lz4, Codec::Zstd] {
        let empty = b"VALKEY081\xff\0\0\0\0\0\0\0\0";
        let good = codec.envelope(RDB, &[empty]);
        let (last, start) = good.split_last().unwrap();
        files.push(([start, &[last ^ 1]].concat(), "Corrupt compressed stream"));
        files.push((start.to_vec(), "Unexpected EOF reading a compressed stream"));
        files.push((codec.envelope(RDB, &[&[&empty[..], b"x"].concat()]), "bytes follow"));
        files.push((codec.envelope(COMMANDS, &[empty]), "Unsupported envelope"));
    }
    for (bytes, reason) in files {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("dump.rdb"), bytes).unwrap();
        let (is_good, report) = checked("--check-rdb", &dir.path().join("dump.rdb"));
        assert!(!is_good && report.contains(reason), "{reason}: {report}");
        let (code, log) = Server::kvcore_to_its_end(dir.path(), 2, &[]);
        assert!(code == Some(1) && log.contains(reason), "{reason}: {log}");
    }
}

/// The primary's end of a replica's connection.
struct MockPrimary {
    socket: BufReader<TcpStream>,
    /// The replica's commands up to PSYNC.
    handshake: Vec<String>,
}

impl MockPrimary {
    fn accept(listener: &TcpListener) -> MockPrimary {
        let socket = listener.accept().unwrap().0;
        socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        socket.set_nodelay(true).unwrap();
        let mut primary = MockPrimary { socket: BufReader::new(socket), handshake: Vec::new() };
        loop {
            let command = primary.command();
            primary.handshake.push(command.clone());
            match command.split(' ').next() {
                Some("PSYNC") => return primary,
                Some("PING") => primary.send(b"+PONG\r\n"),
                _ => primary.send(b"+OK\r\n"),
            }
        }
    }

    fn command(&mut self) -> String {
        let mut lines = (&mut self.socket).lines().map(Result::unwrap).filter(|line| !line.is_empty());
        let count: usize = lines.next().unwrap()[1..].parse().unwrap();
        lines.take(2 * count).skip(1).step_by(2).collect::<Vec<_>>().join(" ")
    }

    fn send(&mut self, bytes: &[u8]) {
        self.socket.get_mut().write_all(bytes).unwrap();
    }

    /// Sends the envelope's header a byte at a time.
    fn send_envelope(&mut self, bytes: &[u8]) {
        for byte in bytes[..8].chunks(1) {
            self.send(byte);
            std::thread::sleep(Duration::from_millis(5));
        }
        self.send(&bytes[8..]);
    }

    fn await_ack(&mut self, offset: usize) {
        while self.command().split(' ').nth(2) != Some(&offset.to_string()) {}
    }
}

#[test]
fn a_replica_follows_a_compressed_primary() {
    for (codec, load, has_mark) in [
        (Codec::Lz4, "disabled", true),
        (Codec::Lz4, "swapdb", false),
        (Codec::Zstd, "disabled", false),
        (Codec::Zstd, "on-empty-db", true),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let replica = Server::following(THREE, &["--repl-compression", "zstd", "--repl-diskless-load", load]);
        replica.follow(listener.local_addr().unwrap().port());
        let mut primary = MockPrimary::accept(&listener);
        assert!(primary.handshake.iter().any(|line| line.ends_with("capa lz4 capa zstd")), "{:?}", primary.handshake);
        let data_set = codec.data_set();
        let length = if has_mark { format!("EOF:{ID}") } else { data_set.len().to_string() };
        primary.send(format!("+FULLRESYNC {ID} 100\r\n${length}\r\n").as_bytes());
        primary.send_envelope(&data_set);
        primary.send(if has_mark { ID.as_bytes() } else { b"" });
        primary.await_ack(100);
        check_data_set(&replica, 0);
        let below = Server::following(TWO, &[]);
        below.follow(replica.port);
        below.linked();

        // More than the replica decompresses at once, then a command that the connection's end cuts off.
        let writes = [resp("SELECT 0"), resp("PHSET routes /b FIELDS 1 f v"), resp("INCR n").repeat(5000)].concat();
        let long = encode(&[&b"SET"[..], b"long", &vec![b'y'; LONG_BYTES]]);
        let pings = resp("PING").repeat(200_000);
        let mut offset = 100 + writes.len() + long.len() + pings.len();
        primary.send_envelope(&codec.envelope(COMMANDS, &[&writes, &long, &pings, &resp("INCR n")[..9]]));
        primary.await_ack(offset);
        drop(primary);

        // Each connection has its own envelope, or none.
        let incr = resp("INCR n");
        for stream in [codec.envelope(COMMANDS, &[&incr]), incr.clone()] {
            let mut primary = MockPrimary::accept(&listener);
            assert_eq!(primary.handshake.last(), Some(&format!("PSYNC {ID} {}", offset + 1)));
            primary.send(&[&b"+CONTINUE\r\n"[..], &stream].concat());
            offset += incr.len();
            primary.await_ack(offset);
        }
        let mut primary = MockPrimary::accept(&listener);
        primary.send(b"+CONTINUE\r\n");
        caught_up(&replica, &[&below]);
        for server in [&replica, &below] {
            assert_eq!(server.client().run("GET n"), Value::bulk("5002"));
            assert_eq!(server.info_number("master_repl_offset"), offset as i64);
        }
        assert_eq!(below.digest(), replica.digest());

        let mut damaged = codec.envelope(COMMANDS, &[&incr]);
        *damaged.last_mut().unwrap() ^= 1;
        primary.send(&damaged);
        assert_eq!(MockPrimary::accept(&listener).handshake.last().unwrap(), "PSYNC ? -1");
        replica.logs("Corrupt compressed stream");
    }
}

/// A path hash turns a file into Valkey's dialect, in which a hash with fields that expire has another form.
#[test]
fn path_hashes_survive_files_beside_the_types_of_redis() {
    for preamble in ["yes", "no"] {
        let mut server =
            Server::following(TWO, &["--appendonly", "yes", "--appendfsync", "always", "--aof-use-rdb-preamble", preamble]);
        let mut client = server.client();
        for line in ["HSETEX h EX 1000 FIELDS 1 f v", "ARSET a 5 x", "PHMSET p a FIELDS 1 f v ab FIELDS 1 g w", "BGREWRITEAOF"] {
            assert!(!client.run(line).is_error(), "{line}");
        }
        wait_until("the base is written", || {
            server.info("aof_rewrite_in_progress") == "0" && server.info("aof_rewrite_scheduled") == "0"
        });
        assert_eq!(server.info("aof_last_bgrewrite_status"), "ok");
        assert_eq!(client.run("PHPATHDEL p ab"), Value::Integer(1));
        let digest = server.digest();
        server.kill();
        server.start_again();
        assert_eq!(server.digest(), digest);
        ok(&mut server.client(), "DEBUG RELOAD");
        assert_eq!(server.digest(), digest);
        assert!(server.client().run("HTTL h FIELDS 1 f").items()[0].integer() > 0);
    }
}

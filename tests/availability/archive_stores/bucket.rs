//! A bucket on loopback that a test can make refuse, stall or hang up. It does not verify signatures; the test with MinIO does.

use crate::harness::archive::Archive;
use crate::harness::certificates::Certificates;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

/// A listing has several pages even for a small archive.
const KEYS_PER_PAGE: usize = 3;

#[derive(Clone)]
pub(super) struct Request {
    /// The method, or `LIST`.
    pub action: String,
    /// The path without `/bucket/`.
    pub key: String,
    pub query: BTreeMap<String, String>,
    pub headers: BTreeMap<String, String>,
}

impl Request {
    pub(super) fn is(&self, action: &str, part_of_key: &str) -> bool {
        self.action == action && self.key.contains(part_of_key)
    }

    pub(super) fn access_key(&self) -> &str {
        let scope = self.headers.get("authorization").and_then(|header| header.split_once("Credential="));
        scope.and_then(|(_, scope)| scope.split('/').next()).unwrap_or_default()
    }
}

pub(super) enum Answer {
    Usual,
    /// The request is done, and the connection closed without a reply.
    Lost,
    /// With the code of an error.
    Error(u16, &'static str),
    Body(String),
}

type Rule = Arc<dyn Fn(&Bucket, &Request) -> Answer + Send + Sync>;

#[derive(Default)]
pub(super) struct State {
    pub objects: BTreeMap<String, Vec<u8>>,
    pub requests: Vec<Request>,
    rule: Option<Rule>,
    tls: Option<Arc<ServerConfig>>,
}

#[derive(Clone)]
pub(super) struct Bucket {
    pub address: String,
    state: Arc<Mutex<State>>,
}

impl Bucket {
    /// Points the archive to it, and every service for credentials too. As the proxy, it gets what is meant for other hosts.
    /// The keys are left to the test.
    pub(super) fn without_keys(archive: &mut Archive) -> Bucket {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let bucket = Bucket { address: listener.local_addr().unwrap().to_string(), state: Arc::default() };
        archive.url = "s3://bucket/shop".to_owned();
        for name in ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_STS", "AWS_EC2_METADATA_SERVICE_ENDPOINT", "ALL_PROXY"] {
            archive.environment.push((name, format!("http://{}", bucket.address)));
        }
        archive.environment.push(("NO_PROXY", "127.0.0.1".to_owned()));
        let shared = bucket.clone();
        thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let bucket = shared.clone();
                let tls = bucket.state().tls.clone();
                thread::spawn(move || match tls {
                    Some(tls) => bucket.converse(StreamOwned::new(ServerConnection::new(tls).unwrap(), socket)),
                    None => bucket.converse(socket),
                });
            }
        });
        bucket
    }

    pub(super) fn serve(archive: &mut Archive) -> Bucket {
        archive.environment.extend([("AWS_ACCESS_KEY_ID", "KEY".to_owned()), ("AWS_SECRET_ACCESS_KEY", "hidden".to_owned())]);
        Bucket::without_keys(archive)
    }

    /// New connections get a certificate from this authority.
    pub(super) fn certify(&self, authority: &Certificates) {
        std::fs::write(authority.path("names"), "subjectAltName=IP:127.0.0.1").unwrap();
        authority.issue("store", "ca", "rsa:2048", "-days 30 -extfile names");
        let certificate = CertificateDer::from_pem_file(authority.path("store.crt")).unwrap();
        let key = PrivateKeyDer::from_pem_file(authority.path("store.key")).unwrap();
        let builder = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
        let config =
            builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth().with_single_cert(vec![certificate], key);
        self.state().tls = Some(Arc::new(config.unwrap()));
    }

    /// The rule may block, which holds up only its request.
    pub(super) fn answer(&self, rule: impl Fn(&Bucket, &Request) -> Answer + Send + Sync + 'static) {
        self.state().rule = Some(Arc::new(rule));
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// The keys of the objects that have this in them.
    pub(super) fn keys(&self, part: &str) -> Vec<String> {
        self.state().objects.keys().filter(|key| key.contains(part)).cloned().collect()
    }

    /// How many such requests have arrived.
    pub(super) fn count(&self, action: &str, part_of_key: &str) -> usize {
        self.state().requests.iter().filter(|request| request.is(action, part_of_key)).count()
    }

    /// One request a connection.
    fn converse(&self, socket: impl Read + Write) -> Option<()> {
        let mut socket = BufReader::new(socket);
        let request = read_head(&mut socket)?;
        let mut body = vec![0; request.headers.get("content-length").map_or(0, |length| length.parse().unwrap())];
        socket.read_exact(&mut body).ok()?;
        self.state().requests.push(request.clone());
        let rule = self.state().rule.clone();
        let (status, body) = match rule.map_or(Answer::Usual, |rule| rule(self, &request)) {
            Answer::Usual => self.perform(&request, body),
            Answer::Lost => {
                self.perform(&request, body);
                return None;
            }
            Answer::Error(status, code) => (status, error(code, &request)),
            Answer::Body(text) => (200, text.into_bytes()),
        };
        let fields = "Connection: close\r\nETag: \"1\"\r\nLast-Modified: Fri, 01 Jan 2027 00:00:00 GMT";
        let head = format!("HTTP/1.1 {status} \r\n{fields}\r\nContent-Length: {}\r\n\r\n", body.len());
        socket.get_mut().write_all(&[head.as_bytes(), &body].concat()).and_then(|()| socket.get_mut().flush()).ok()
    }

    fn perform(&self, request: &Request, body: Vec<u8>) -> (u16, Vec<u8>) {
        let objects = &mut self.state().objects;
        match &*request.action {
            "LIST" => (200, listing(objects, request).into_bytes()),
            "GET" => objects.get(&request.key).map_or_else(|| (404, error("NoSuchKey", request)), |body| (200, body.clone())),
            "PUT" => {
                objects.insert(request.key.clone(), body);
                (200, Vec::new())
            }
            "DELETE" => {
                objects.remove(&request.key);
                (204, Vec::new())
            }
            _ => (501, error("NotImplemented", request)),
        }
    }
}

fn read_head(socket: &mut impl BufRead) -> Option<Request> {
    let mut lines = socket.lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let first = lines.next()?;
    let (method, rest) = first.split_once(' ')?;
    let target = rest.split(' ').next()?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let query: BTreeMap<String, String> = query
        .split('&')
        .filter_map(|pair| pair.split_once('='))
        .map(|(name, value)| (name.into(), value.replace("%2F", "/")))
        .collect();
    let headers =
        lines.filter_map(|line| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned()))).collect();
    let action = if query.contains_key("list-type") { "LIST" } else { method };
    Some(Request { action: action.to_owned(), key: path.trim_start_matches("/bucket/").to_owned(), query, headers })
}

/// As S3's does, it repeats the request's token.
fn error(code: &str, request: &Request) -> Vec<u8> {
    let token = request.headers.get("x-amz-security-token").map_or("", String::as_str);
    format!("<Error><Code>{code}</Code><Message>It is {code}.</Message><Token-0>{token}</Token-0></Error>").into_bytes()
}

fn listing(objects: &BTreeMap<String, Vec<u8>>, request: &Request) -> String {
    let after = request.query.get("continuation-token").map_or(Vec::new(), |token| hex::decode(token).unwrap());
    let mut rest = objects.iter().filter(|(key, _)| key.starts_with(&request.query["prefix"]) && key.as_bytes() > &after[..]);
    let mut text = "<ListBucketResult>".to_owned();
    let mut token = String::new();
    for (key, body) in rest.by_ref().take(KEYS_PER_PAGE) {
        token = hex::encode(key);
        let key: String = key.chars().map(|letter| format!("&#x{:x};", u32::from(letter))).collect();
        let size = body.len();
        text +=
            &format!("<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>2027-01-01T00:00:00Z</LastModified></Contents>");
    }
    text += &match rest.next() {
        Some(_) => format!("<IsTruncated>true</IsTruncated><NextContinuationToken>{token}</NextContinuationToken>"),
        None => "<IsTruncated>false</IsTruncated>".to_owned(),
    };
    text + "</ListBucketResult>"
}

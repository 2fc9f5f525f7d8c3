//! Restrictions in certificates. Each case is put to Redis too, so that the expected verdict is OpenSSL's.

use crate::harness::certificates::Certificates;
use crate::harness::following::{ONE, REDIS};
use std::fs;

const CURVE: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const LEAF: &str = "basicConstraints=CA:FALSE";
/// No extensions, which makes a certificate of version 1.
const OLD: &str = "";

/// Where the other side finds an issuer.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    Trusted,
    Sent,
    Nowhere,
}
use Place::{Nowhere, Sent, Trusted};

/// Certificates for several clients, and the file of authorities for all of them.
struct Cases {
    made: Certificates,
    trusted: Vec<u8>,
    verdicts: Vec<(&'static str, bool)>,
}

impl Cases {
    fn new() -> Cases {
        let made = Certificates::new();
        Cases { trusted: fs::read(made.path("ca.crt")).unwrap(), made, verdicts: Vec::new() }
    }

    /// Makes a path from its root down to the client `name`. `issuers` and `own` have extensions, separated by spaces, or the word
    /// `expired`. An issuer has `CA:TRUE` unless its own `basicConstraints` replace that.
    fn add(&mut self, name: &'static str, is_let_in: bool, issuers: &[(Place, &str)], own: &str) {
        let (mut signer, mut sent) = (None, Vec::new());
        for (at, (place, extensions)) in issuers.iter().enumerate() {
            let issuer = format!("{name}-{at}");
            let certificate = self.make(&issuer, signer.as_deref(), &format!("basicConstraints=CA:TRUE {extensions}"));
            match place {
                Trusted => self.trusted.extend(certificate),
                Sent => sent.extend(certificate),
                Nowhere => {}
            }
            signer = Some(issuer);
        }
        let certificate = self.make(name, signer.as_deref(), own);
        if issuers.is_empty() {
            self.trusted.extend(&certificate);
        }
        fs::write(self.made.path(&format!("{name}.crt")), [certificate, sent].concat()).unwrap();
        self.verdicts.push((name, is_let_in));
    }

    fn make(&self, name: &str, signer: Option<&str>, words: &str) -> Vec<u8> {
        let (expired, extensions): (Vec<_>, Vec<_>) = words.split_whitespace().partition(|word| *word == "expired");
        fs::write(self.made.path("extensions"), extensions.join("\n")).unwrap();
        let signing = signer.map_or(format!("-signkey {name}.key"), |signer| format!("-CA {signer}.crt -CAkey {signer}.key"));
        let (days, file) =
            (if expired.is_empty() { 30 } else { -1 }, if extensions.is_empty() { "" } else { "-extfile extensions" });
        self.made.openssl(&format!("req -new -newkey {CURVE} -nodes -subj /CN={name} -keyout {name}.key -out request"));
        self.made.openssl(&format!("x509 -req -in request {signing} -set_serial 1 -days {days} {file} -out {name}.crt"));
        fs::read(self.made.path(&format!("{name}.crt"))).unwrap()
    }

    fn check(self) {
        fs::write(self.made.path("trusted.crt"), &self.trusted).unwrap();
        for program in [REDIS, ONE] {
            let (_server, port) = self.made.server(program, &["--tls-ca-cert-file", &self.made.path("trusted.crt")]);
            let is_wrong = |(name, is_let_in): &&(&str, bool)| (self.made.cli(port, name, "PING") == "PONG") != *is_let_in;
            let wrong: Vec<_> = self.verdicts.iter().filter(is_wrong).collect();
            assert!(wrong.is_empty(), "{program:?} has not given these verdicts: {wrong:?}");
        }
    }
}

#[test]
fn a_path_ends_at_a_trusted_root_and_no_link_has_expired() {
    let mut cases = Cases::new();
    cases.add("whole", true, &[(Trusted, ""), (Trusted, ""), (Sent, "")], LEAF);
    cases.add("old-whole", true, &[(Trusted, ""), (Trusted, "")], OLD);
    cases.add("rootless", false, &[(Nowhere, ""), (Trusted, "")], LEAF);
    cases.add("old-rootless", false, &[(Nowhere, ""), (Trusted, "")], OLD);
    cases.add("own-root", false, &[(Sent, "")], LEAF);
    cases.add("expired-root", false, &[(Trusted, "expired"), (Trusted, "")], LEAF);
    cases.add("old-expired-root", false, &[(Trusted, "expired"), (Trusted, "")], OLD);
    cases.add("expired-middle", false, &[(Trusted, ""), (Sent, "expired")], LEAF);
    cases.add("old-expired-middle", false, &[(Trusted, ""), (Trusted, "expired")], OLD);
    cases.add("expired-self", false, &[], "expired");
    cases.check();
}

#[test]
fn an_authority_issues_only_what_it_may() {
    let (mut cases, no_middle) = (Cases::new(), "basicConstraints=CA:TRUE,pathlen:0");
    cases.add("signing", true, &[(Trusted, "keyUsage=critical,keyCertSign"), (Sent, "keyUsage=keyCertSign")], LEAF);
    cases.add("root-usage", false, &[(Trusted, "keyUsage=digitalSignature")], LEAF);
    cases.add("old-root-usage", false, &[(Trusted, "keyUsage=digitalSignature")], OLD);
    cases.add("middle-usage", false, &[(Trusted, ""), (Sent, "keyUsage=digitalSignature")], LEAF);
    cases.add("no-authority", false, &[(Trusted, LEAF)], LEAF);
    cases.add("short", true, &[(Trusted, no_middle)], LEAF);
    cases.add("long", false, &[(Trusted, no_middle), (Sent, "")], LEAF);
    cases.add("old-long", false, &[(Trusted, no_middle), (Trusted, "")], OLD);
    cases.add("for-clients", true, &[(Trusted, "extendedKeyUsage=clientAuth")], OLD);
    cases.add("for-servers", false, &[(Trusted, "extendedKeyUsage=serverAuth")], LEAF);
    cases.add("old-for-servers", false, &[(Trusted, "extendedKeyUsage=serverAuth")], OLD);
    cases.add("critical-root", false, &[(Trusted, "1.2.3.4=critical,ASN1:NULL")], LEAF);
    cases.check();
}

#[test]
fn a_certificate_serves_only_its_purpose() {
    let mut cases = Cases::new();
    cases.add("client", true, &[(Trusted, "")], "keyUsage=digitalSignature nsCertType=client");
    cases.add("enciphering", false, &[(Trusted, "")], "keyUsage=keyEncipherment");
    cases.add("server", false, &[(Trusted, "")], "nsCertType=server");
    cases.add("self", true, &[], "extendedKeyUsage=clientAuth 1.2.3.4=ASN1:NULL");
    cases.add("self-server", false, &[], "extendedKeyUsage=serverAuth");
    cases.add("self-signing", false, &[], "keyUsage=keyCertSign");
    cases.add("self-critical", false, &[], "1.2.3.4=critical,ASN1:NULL");
    cases.check();
}

#[test]
fn name_constraints_hold_for_a_common_name() {
    let mut cases = Cases::new();
    let [only, never] = ["permitted", "excluded"].map(|kind| format!("nameConstraints=critical,{kind};DNS:shop.test"));
    cases.add("cart.shop.test", true, &[(Trusted, &only)], LEAF);
    cases.add("no-host", true, &[(Trusted, &only)], LEAF);
    cases.add("named.test", true, &[(Trusted, &only)], "subjectAltName=DNS:shop.test");
    cases.add("misnamed", false, &[(Trusted, &only)], "subjectAltName=DNS:bank.test");
    cases.add("workshop.test", false, &[(Trusted, &only)], LEAF);
    cases.add("old.test", false, &[(Trusted, &only)], OLD);
    cases.add("till.SHOP.test", false, &[(Trusted, ""), (Sent, &never)], LEAF);
    cases.check();
}

#[test]
fn a_primary_must_have_a_certificate_for_servers() {
    let made = Certificates::new();
    let (replica, _) = made.server(ONE, &["--tls-replication", "yes"]);
    let [(_refused, first), (_followed, second)] = ["client", "server"].map(|name| {
        fs::write(made.path("type"), format!("nsCertType={name}")).unwrap();
        made.issue(name, "ca", CURVE, "-extfile type");
        let [own, key] = ["crt", "key"].map(|kind| made.path(&format!("{name}.{kind}")));
        made.server(ONE, &["--tls-cert-file", &own, "--tls-key-file", &key, "--repl-diskless-sync-delay", "0"])
    });
    replica.follow(first);
    replica.logs("invalid peer certificate: InvalidPurpose");
    replica.follow(second);
    replica.linked();
}

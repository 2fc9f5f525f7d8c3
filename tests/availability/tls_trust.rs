//! Restrictions in certificates. Each case is put to Redis too, so that the expected verdict is OpenSSL's.

use crate::harness::certificates::Certificates;
use crate::harness::following::{ONE, REDIS};
use crate::harness::{Random, seed, setting};
use std::fs;

const CURVE: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const LEAF: &str = "basicConstraints=CA:FALSE";
/// No extensions, which makes a certificate of version 1.
const OLD: &str = "";

/// Where the other side finds an issuer.
#[derive(Clone, Copy, PartialEq, Debug)]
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
    /// Each client with its expected verdict, `None` for whatever Redis says, and with what it was made of.
    verdicts: Vec<(String, Option<bool>, String)>,
}

impl Cases {
    fn new() -> Cases {
        let made = Certificates::new();
        Cases { trusted: fs::read(made.path("ca.crt")).unwrap(), made, verdicts: Vec::new() }
    }

    /// Makes a path from its root down to the client `name`. `issuers` and `own` have extensions, separated by spaces, the word
    /// `expired`, a digest such as `-sha1`, a key such as `rsa:1024`, or `/more=of-the-subject`. An issuer has `CA:TRUE` unless its own `basicConstraints` replace that.
    fn add(&mut self, name: &str, is_let_in: impl Into<Option<bool>>, issuers: &[(Place, &str)], own: &str) {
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
        self.verdicts.push((name.to_owned(), is_let_in.into(), format!("{issuers:?} {own}")));
    }

    fn make(&self, name: &str, signer: Option<&str>, words: &str) -> Vec<u8> {
        let (extensions, options): (Vec<_>, Vec<_>) =
            words.split_whitespace().partition(|word| word.contains('=') && !word.starts_with('/'));
        let option = |start: &str| options.iter().find(|option| option.starts_with(start)).copied();
        let key = option("rsa").or(option("ed")).unwrap_or(CURVE);
        let [digest, subject] = ["-", "/"].map(|start| option(start).unwrap_or_default());
        fs::write(self.made.path("extensions"), extensions.join("\n")).unwrap();
        let signing = signer.map_or(format!("-signkey {name}.key"), |signer| format!("-CA {signer}.crt -CAkey {signer}.key"));
        let (days, file) =
            (if option("expired").is_none() { 30 } else { -1 }, if extensions.is_empty() { "" } else { "-extfile extensions" });
        self.made.openssl(&format!("req -new -newkey {key} -nodes -subj /CN={name}{subject} -keyout {name}.key -out request"));
        self.made.openssl(&format!("x509 -req -in request {signing} -set_serial 1 -days {days} {digest} {file} -out {name}.crt"));
        fs::read(self.made.path(&format!("{name}.crt"))).unwrap()
    }

    fn check(self) {
        self.check_with(&[]);
    }

    /// Returns the share of clients that were let in, percent.
    fn check_with(&self, options: &[&str]) -> usize {
        let trusted = self.made.path("trusted.crt");
        fs::write(&trusted, &self.trusted).unwrap();
        let [redis, own] =
            [REDIS, ONE].map(|program| self.made.server(program, &[&["--tls-ca-cert-file", &trusted], options].concat()));
        let mut let_in = 0;
        for (name, expected, recipe) in &self.verdicts {
            // With a server's name that is invalid, the session runs on another library.
            let asked = [(redis.1, ""), (own.1, ""), (own.1, "-servername node:6379")];
            let verdicts = asked.map(|(port, more)| self.made.is_let_in(port, name, more));
            assert_eq!(verdicts, [expected.unwrap_or(verdicts[0]); 3], "{name} of {recipe}, with {options:?}\n{}", own.0.log());
            let_in += usize::from(verdicts[0]);
        }
        100 * let_in / self.verdicts.len()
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

#[test]
fn paths_that_common_instructions_make_or_that_only_look_valid() {
    let (mut cases, mail) = (Cases::new(), "nameConstraints=critical,permitted;email:shop.test");
    cases.add("marked-as-authority", true, &[(Trusted, "")], "basicConstraints=critical,CA:TRUE");
    cases.add("old-sent-middle", true, &[(Trusted, ""), (Sent, "")], OLD);
    cases.add("policies", true, &[(Trusted, ""), (Sent, "inhibitAnyPolicy=critical,0")], "certificatePolicies=critical,1.2.3.4");
    cases.add("own-mail", true, &[(Trusted, mail)], "/emailAddress=a@shop.test");
    cases.add("middle-mail", false, &[(Trusted, mail), (Sent, "/emailAddress=a@bank.test")], LEAF);
    cases.add("proxy", false, &[(Trusted, "")], "proxyCertInfo=language:id-ppl-anyLanguage");
    cases.add("addresses", false, &[(Trusted, "")], "sbgp-ipAddrBlock=IPv4:10.0.0.0/8");
    cases.add("sha1", false, &[(Trusted, "")], "-sha1");
    cases.add("sha1-root", true, &[(Trusted, "-sha1")], LEAF);
    cases.check();
}

#[test]
fn the_security_level_holds_for_every_link() {
    let mut cases = Cases::new();
    cases.add("strong", true, &[(Trusted, ""), (Sent, "")], LEAF);
    cases.add("short-key", false, &[(Trusted, "")], "rsa:2048");
    cases.add("short-root", false, &[(Trusted, "rsa:2048")], LEAF);
    cases.add("sha224", false, &[(Trusted, "")], "-sha224");
    let [own, key] = ["strong.crt", "strong.key"].map(|file| cases.made.path(file));
    for protocol in ["TLSv1.2", "TLSv1.3"] {
        let level = ["--tls-ciphers", "DEFAULT:@SECLEVEL=3", "--tls-protocols", protocol];
        cases.check_with(&[&level[..], &["--tls-cert-file", &own, "--tls-key-file", &key]].concat());
    }
}

#[test]
fn generated_paths_get_the_verdict_of_redis() {
    const OF_ANY: &str = "expired -sha1 -sha224 -sha512 ed25519 /emailAddress=a@bank.test 1.2.3.4=ASN1:NULL 1.2.3.4=critical,ASN1:NULL \
        extendedKeyUsage=clientAuth extendedKeyUsage=serverAuth extendedKeyUsage=anyExtendedKeyUsage extendedKeyUsage=critical,serverAuth,clientAuth \
        certificatePolicies=critical,1.2.3 subjectKeyIdentifier=none subjectAltName=DNS:shop.test subjectAltName=IP:10.0.0.1 \
        subjectAltName=URI:spiffe://shop.test/cart subjectAltName=email:a@shop.test sbgp-autonomousSysNum=AS:64500 crlDistributionPoints=URI:file:///crl";
    const OF_ISSUERS: &str = "rsa:1024 basicConstraints=CA:FALSE basicConstraints=critical,CA:TRUE,pathlen:0 basicConstraints=CA:TRUE,pathlen:1 \
        keyUsage=keyCertSign keyUsage=cRLSign nsCertType=sslCA nsCertType=emailCA policyConstraints=critical,requireExplicitPolicy:0 \
        nameConstraints=permitted;DNS:shop.test nameConstraints=excluded;IP:10.0.0.0/255.0.0.0 nameConstraints=permitted;email:shop.test \
        nameConstraints=critical,permitted;URI:shop.test";
    const OF_CLIENTS: &str = "basicConstraints=CA:TRUE basicConstraints=CA:FALSE keyUsage=digitalSignature keyUsage=keyAgreement \
        keyUsage=dataEncipherment nsCertType=client nsCertType=server proxyCertInfo=language:id-ppl-anyLanguage";
    let (mut cases, mut random) = (Cases::new(), Random::new(seed()));
    let draw = |random: &mut Random, own: &str| {
        let words: Vec<&str> = OF_ANY.split_whitespace().chain(own.split_whitespace()).collect();
        (0..random.below(3)).map(|_| *random.pick(&words)).collect::<Vec<_>>().join(" ")
    };
    for number in 0..setting("KVCORE_PATHS", 40) {
        let place =
            |random: &mut Random, at| if at == 0 { Trusted } else { *random.pick(&[Trusted, Trusted, Sent, Sent, Nowhere]) };
        let issuers: Vec<_> = (0..random.below(4)).map(|at| (place(&mut random, at), draw(&mut random, OF_ISSUERS))).collect();
        let issuers: Vec<_> = issuers.iter().map(|(place, words)| (*place, words.as_str())).collect();
        cases.add(
            &format!("client{number}{}", random.pick(&["", ".shop.test", ".bank.test"])),
            None,
            &issuers,
            &draw(&mut random, OF_CLIENTS),
        );
    }
    assert!((10..90).contains(&cases.check_with(&[])), "nearly all have the same verdict");
}

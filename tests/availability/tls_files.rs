//! The node's own certificates, keys, authorities and cipher lists, in the forms that people have, beside Redis.

use crate::harness::certificates::Certificates;
use crate::harness::following::{ONE, REDIS};
use crate::harness::{Program, Value, ok};
use std::fs;

const CURVE: &str = "ec -pkeyopt ec_paramgen_curve:P-256";

fn join(made: &Certificates, name: &str, parts: &str) {
    let text: Vec<u8> = parts.split(' ').flat_map(|part| fs::read(made.path(part)).unwrap()).collect();
    fs::write(made.path(name), text).unwrap();
}

fn authority(made: &Certificates, name: &str, issuer: &str, options: &str) {
    fs::write(made.path("authority"), "basicConstraints=CA:TRUE").unwrap();
    made.issue(name, issuer, CURVE, &format!("-extfile authority {options}"));
}

/// For each change of the configuration: the suite with which the server answers then, if it does.
fn outcomes(made: &Certificates, program: Program, changes: &[Vec<String>], options: &str) -> Vec<Option<String>> {
    let (server, port) = made.server(program, &["--tls-auth-clients", "no", "--tls-prefer-server-ciphers", "yes"]);
    let mut client = server.client();
    let outcome = |change: &Vec<String>| {
        let words: Vec<&str> = ["CONFIG", "SET"].into_iter().chain(change.iter().map(String::as_str)).collect();
        let printed = (client.command(&words) == Value::ok()).then(|| made.s_client(port, "node", options));
        Some(printed.filter(|text| text.contains("+PONG"))?.split_once("Cipher is ")?.1.lines().next()?.to_owned())
    };
    changes.iter().map(outcome).collect()
}

/// `refusal`: the manual's words for why kvcore refuses, whatever Redis does.
#[track_caller]
fn compare(what: &str, [redis, own]: [&Option<String>; 2], refusal: &str) {
    if refusal.is_empty() {
        assert_eq!(own, redis, "{what}");
    } else {
        assert_eq!(*own, None, "{what}");
        assert!(include_str!("../../docs/tls.md").contains(refusal), "the manual lacks {refusal:?}");
    }
}

#[test]
fn keys_are_read_as_by_redis() {
    let made = Certificates::new();
    let kinds = [
        ("rsa:2048", ""),
        ("rsa:1024", ""),
        (CURVE, ""),
        ("ec -pkeyopt ec_paramgen_curve:P-521", ""),
        ("ed25519", ""),
        ("ed448", "Ed448"),
        ("rsa-pss -pkeyopt rsa_keygen_bits:2048", "RSA-PSS"),
    ];
    let forms = [
        "pkey",
        "pkey -text",
        "pkey -outform DER",
        "pkey -des3",
        "pkey -traditional",
        "pkey -traditional -aes128",
        "pkey -traditional -des3",
        "pkcs8 -topk8 -v2 aes-256-cbc -v2prf hmacWithSHA1",
        "pkcs8 -topk8 -v1 PBE-SHA1-3DES",
        "pkcs8 -topk8 -scrypt",
    ];
    let (mut changes, mut cases) = (Vec::new(), Vec::new());
    for (number, (kind, refusal)) in kinds.into_iter().enumerate() {
        made.issue(&number.to_string(), "ca", kind, "");
        for (at, form) in forms.iter().enumerate().filter(|(at, _)| *at == 0 || [0, 2].contains(&number)) {
            made.openssl(&format!("{form} -in {number}.key -passout pass:secret -out {number}-{at}.key"));
            // One file for both, as HAProxy's users have it.
            join(&made, &format!("{number}-{at}.pem"), &format!("{number}.crt {number}-{at}.key"));
            for (password, file) in [("secret", "key"), ("secret", "pem"), ("wrong", "key")] {
                let [own, key] = [format!("{number}.crt"), format!("{number}-{at}.{file}")].map(|file| made.path(&file));
                changes.push(
                    ["tls-cert-file", &own, "tls-key-file", &key, "tls-key-file-pass", password].map(str::to_owned).to_vec(),
                );
                cases.push((format!("{kind}, {form}, {password}, {file}"), refusal));
            }
        }
    }
    let [redis, own] = [REDIS, ONE].map(|program| outcomes(&made, program, &changes, ""));
    cases.iter().enumerate().for_each(|(at, (what, refusal))| compare(what, [&redis[at], &own[at]], refusal));
    assert!(own.iter().flatten().count() > own.len() / 2);
}

#[test]
fn cipher_lists_select_what_they_select_in_redis() {
    let made = Certificates::new();
    let of_1_2 = [
        ("DEFAULT:!MEDIUM", ""),
        ("FIPS", ""),
        ("HIGH:!aNULL:!MD5:!AES256:@STRENGTH", ""),
        ("ECDHE-RSA-AES128-GCM-SHA256:DHE-RSA-AES128-GCM-SHA256:EECDH+AES256", ""),
        ("EECDH+AESGCM, EECDH+CHACHA20 +AES256 -AES128", ""),
        ("DEFAULT:@SECLEVEL=1", ""),
        ("DEFAULT:@SECLEVEL=3", ""),
        ("DEFAULT:@SECLEVEL=4", ""),
        ("DEFAULT:@SECLEVEL=x", ""),
        ("SUITEB128", ""),
        ("no-such-suite", ""),
        ("ECDHE-RSA-AES128-SHA256", "CBC"),
        ("AES128-GCM-SHA256", "without ECDHE"),
    ];
    let of_1_3 = [("TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384", ""), ("NONE:TLS_CHACHA20_POLY1305_SHA256", ""), ("HIGH", "")];
    let protocols = [("TLSv1.1 TLSv1.2", ""), ("tlsv1.3", ""), ("SSLv3", ""), ("TLSv1.1", "")];
    for (directive, cases, options) in
        [("tls-ciphers", &of_1_2[..], "-tls1_2"), ("tls-ciphersuites", &of_1_3, ""), ("tls-protocols", &protocols, "")]
    {
        let changes: Vec<_> = cases.iter().map(|(list, _)| vec![directive.to_owned(), (*list).to_owned()]).collect();
        let redis = outcomes(&made, REDIS, &changes, options);
        for options in [options.to_owned(), format!("{options} -servername node:6379")] {
            let own = outcomes(&made, ONE, &changes, &options);
            cases.iter().enumerate().for_each(|(at, (list, refusal))| compare(list, [&redis[at], &own[at]], refusal));
        }
    }
}

#[test]
fn an_intermediate_among_the_authorities_is_sent() {
    let made = Certificates::new();
    authority(&made, "middle", "ca", "");
    made.issue("own", "middle", CURVE, "");
    join(&made, "both.crt", "middle.crt ca.crt");
    let [own, key, both] = ["own.crt", "own.key", "both.crt"].map(|file| made.path(file));
    for program in [REDIS, ONE] {
        let (_server, port) =
            made.server(program, &["--tls-cert-file", &own, "--tls-key-file", &key, "--tls-ca-cert-file", &both]);
        assert_eq!(made.cli(port, "node", "PING"), "PONG", "{program:?}");
    }
}

#[test]
fn authorities_may_have_trust_settings_and_may_be_added_to_a_directory() {
    for program in [REDIS, ONE] {
        let made = Certificates::new();
        for (name, setting) in [("trusted", "-addtrust"), ("rejected", "-addreject"), ("added", "-setalias")] {
            made.self_signed(name);
            made.issue(&format!("of-{name}"), name, CURVE, "");
            made.openssl(&format!("x509 -in {name}.crt {setting} clientAuth -out {name}.set"));
        }
        join(&made, "all.crt", "trusted.set rejected.set ca.crt");
        fs::create_dir(made.path("more")).unwrap();
        let (_server, port) =
            made.server(program, &["--tls-ca-cert-file", &made.path("all.crt"), "--tls-ca-cert-dir", &made.path("more")]);
        let verdicts = || ["node", "of-trusted", "of-rejected", "of-added"].map(|name| made.is_let_in(port, name, ""));
        assert_eq!(verdicts(), [true, true, false, false], "{program:?}");
        join(&made, "more/added.crt", "added.crt");
        made.openssl("rehash more");
        assert_eq!(verdicts(), [true, true, false, true], "{program:?}");
    }
}

/// Redis ignores the list.
#[test]
fn a_revocation_list_among_the_authorities_is_obeyed() {
    let made = Certificates::new();
    made.issue("stolen", "ca", CURVE, "");
    fs::write(made.path("index"), "").unwrap();
    fs::write(made.path("ca.cnf"), "[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\n").unwrap();
    fs::create_dir(made.path("more")).unwrap();
    for action in ["-revoke stolen.crt", "-gencrl -crldays 30 -out more/ca.crl"] {
        made.openssl(&format!("ca -config ca.cnf -cert ca.crt -keyfile ca.key {action}"));
    }
    made.openssl("rehash more");
    join(&made, "with-list.crt", "ca.crt more/ca.crl");
    for (directive, name) in [("--tls-ca-cert-file", "with-list.crt"), ("--tls-ca-cert-dir", "more")] {
        let (_server, port) = made.server(ONE, &[directive, &made.path(name)]);
        assert_eq!(["node", "stolen"].map(|name| made.is_let_in(port, name, "")), [true, false], "{directive}");
    }
}

#[test]
fn only_the_expiry_of_what_the_node_depends_on_is_reported() {
    let made = Certificates::new();
    authority(&made, "unrelated", "ca", "-days -1");
    authority(&made, "middle", "ca", "-days 7");
    made.issue("of-middle", "middle", CURVE, "-days 20");
    made.issue("expired", "ca", CURVE, "-days -1");
    join(&made, "bundle.crt", "unrelated.crt ca.crt middle.crt");
    let (server, _) = made.server(ONE, &["--tls-ca-cert-file", &made.path("bundle.crt")]);
    let days = |name: &str| (server.info_number(&format!("tls_{name}_cert_expires_in_seconds")) + 3600) / 86_400;
    for (name, expected) in [("node", [30, 30]), ("of-middle", [20, 7]), ("expired", [0, 30])] {
        assert!(!server.log().contains("has expired"), "{}", server.log());
        let [own, key] = ["crt", "key"].map(|kind| made.path(&format!("{name}.{kind}")));
        ok(&mut server.client(), &format!("CONFIG SET tls-cert-file {own} tls-key-file {key}"));
        assert_eq!(["server", "ca"].map(days), expected, "{name}");
    }
    server.logs("The certificate in tls-cert-file has expired");
}

//! Where a bucket's keys, endpoint and authorities come from, and what a wrong one does.

use super::bucket::{Answer, Bucket};
use super::providers::finish;
use crate::archive::BASE;
use crate::harness::Server;
use crate::harness::archive::Archive;
use crate::harness::certificates::Certificates;
use crate::harness::following::ONE;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;

/// Writes a file in the archive's home, and gives its path.
fn write(archive: &Archive, file: &str, text: &str) -> String {
    let path = archive.home.path().join(file);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

fn keys(id: &str) -> String {
    format!("aws_access_key_id = {id}\naws_secret_access_key = hidden\naws_session_token = hidden\n")
}

/// The access key with which a listing is signed, or else the error.
fn signer(archive: &Archive, bucket: &Bucket, variables: &[(&str, &str)], options: &[&str]) -> String {
    bucket.state().requests.clear();
    let output = archive.command("--restore").arg("--list").args(options).envs(variables.iter().copied()).output().unwrap();
    let listing = bucket.state().requests.iter().find(|request| request.is("LIST", "")).cloned();
    listing.map_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned(), |request| request.access_key().to_owned())
}

#[test]
fn each_profile_signs_with_its_own_keys() {
    let mut archive = Archive::new();
    let bucket = Bucket::without_keys(&mut archive);
    let printed = write(&archive, "printed", r#"{"Version": 1, "AccessKeyId": "PRINTED", "SecretAccessKey": "hidden"}"#);
    let programs =
        format!("[profile run]\ncredential_process = /bin/cat {printed}\n[profile fail]\ncredential_process = /bin/false\n");
    let nested = "[profile nested]\nservices = own\n";
    write(&archive, ".aws/config", &format!("[profile first]\n{}{programs}{nested}", keys("FIRST")));
    write(
        &archive,
        ".aws/credentials",
        &format!("[first]\n[second] # a comment\n{}[third] ; too\n{}", keys("SECOND"), keys("THIRD")),
    );
    for (profile, id) in [("first", "FIRST"), ("second", "SECOND"), ("third", "THIRD"), ("run", "PRINTED")] {
        assert_eq!(signer(&archive, &bucket, &[("AWS_PROFILE", profile), ("AWS_ACCESS_KEY_ID", "")], &[]), id);
    }
    let error = signer(&archive, &bucket, &[("AWS_PROFILE", "fail")], &["--instance-credentials"]);
    assert!(error.contains("credential_process gives no credentials"), "{error}");
    assert!(bucket.state().requests.is_empty());
    let error = signer(&archive, &bucket, &[("AWS_PROFILE", "nested"), ("AWS_ENDPOINT_URL", "")], &[]);
    assert!(error.contains("AWS_ENDPOINT_URL_S3"), "{error}");
}

#[test]
fn services_give_keys_and_the_instance_s_only_on_request() {
    let mut archive = Archive::new();
    let bucket = Bucket::without_keys(&mut archive);
    bucket.answer(|_, request| {
        let json = |id: &str| {
            let rest = r#""Code": "Success", "SecretAccessKey": "hidden", "Token": "hidden", "Expiration": "2100-01-01T00:00:00Z""#;
            Answer::Body(format!(r#"{{"AccessKeyId": "{id}", {rest}}}"#))
        };
        match &*request.key {
            _ if request.is("LIST", "") => Answer::Usual,
            "/container" => json("CONTAINER"),
            "/latest/meta-data/iam/security-credentials/role" => json("INSTANCE"),
            key if key.starts_with("/latest/") => Answer::Body("role".to_owned()),
            _ => Answer::Body(
                "<Response><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>WEB</AccessKeyId>\
                 <SecretAccessKey>hidden</SecretAccessKey><SessionToken>hidden</SessionToken><Expiration>2100-01-01T00:00:00Z</Expiration>\
                 </Credentials></AssumeRoleWithWebIdentityResult></Response>"
                    .to_owned(),
            ),
        }
    });
    let container = format!("http://{}/container", bucket.address);
    assert_eq!(signer(&archive, &bucket, &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &container)], &[]), "CONTAINER");
    assert_eq!(signer(&archive, &bucket, &[], &["--instance-credentials"]), "INSTANCE");
    let role = "arn:aws:iam::123456789012:role/backup";
    let token = write(&archive, "token", "hidden");
    assert_eq!(signer(&archive, &bucket, &[("AWS_ROLE_ARN", role), ("AWS_WEB_IDENTITY_TOKEN_FILE", &token)], &[]), "WEB");

    let role = format!("[profile role]\nregion = us-east-1\nrole_arn = {role}\ncredential_source = Ec2InstanceMetadata\n");
    write(&archive, ".aws/config", &role);
    for profile in ["default", "role"] {
        let error = signer(&archive, &bucket, &[("AWS_PROFILE", profile)], &[]);
        assert!(error.contains("no credentials") && bucket.state().requests.is_empty(), "{error}");
    }
}

#[test]
fn renewed_keys_and_authorities_are_read() {
    let mut archive = Archive::new();
    let bucket = Bucket::without_keys(&mut archive);
    let renew = |archive: &Archive, id: &'static str| {
        let authority = Certificates::new();
        write(archive, ".aws/credentials", &format!("[default]\n{}", keys(id)));
        fs::copy(authority.path("ca.crt"), archive.home.path().join("ca.crt")).unwrap();
        bucket.certify(&authority);
        bucket.answer(
            move |_, request| if request.access_key() == id { Answer::Usual } else { Answer::Error(400, "ExpiredToken") },
        );
    };
    renew(&archive, "OLD");
    // An endpoint without a scheme has TLS.
    archive.environment.push(("AWS_ENDPOINT_URL", bucket.address.clone()));
    let stranger = Certificates::new();
    for file in [stranger.path("ca.crt"), stranger.path("ca.key"), stranger.path("missing")] {
        let error = signer(&archive, &bucket, &[("AWS_CA_BUNDLE", &file)], &[]);
        assert!(error.contains("AWS_CA_BUNDLE") && !error.contains("tried again"), "{error}");
    }
    archive.environment.push(("AWS_CA_BUNDLE", archive.home.path().join("ca.crt").display().to_string()));
    let primary = Server::following(ONE, &[]);
    archive.follow(&[primary.port], &[]);
    archive.logs(BASE, 1);
    renew(&archive, "NEW");
    finish(&mut archive, &primary);
}

/// Has a restore and an archiver fail with these words, without a second attempt and without a secret.
fn both_fail(archive: &Archive, variable: (&str, &[u8]), words: &str) {
    let source = archive.home.path().join("no.sock").display().to_string();
    for (flag, options) in [("--restore", &["--list"][..]), ("--archive", &["--from", source.as_str()][..])] {
        let output = archive.command(flag).args(options).env(variable.0, OsStr::from_bytes(variable.1)).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && said.contains(words), "{variable:?}: {output:?}");
        assert!(!said.contains("hidden") && !said.contains("tried again"), "{said}");
    }
}

#[test]
fn a_setting_with_a_bad_byte_is_named() {
    let mut archive = Archive::new();
    let bucket = Bucket::serve(&mut archive);
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_REGION"] {
        for value in [&b"hidden\n"[..], b"hid\rden", b"hidden\xff"] {
            both_fail(&archive, (name, value), name);
        }
    }
    for form in ["http://HOST\n", "http://HOST/ ", "ftp://HOST", "http://user:hidden@HOST", "http://HOST99999", "http://"] {
        both_fail(&archive, ("AWS_ENDPOINT_URL", form.replace("HOST", &bucket.address).as_bytes()), "AWS_ENDPOINT_URL");
    }
    both_fail(&archive, ("AWS_SECRET_ACCESS_KEY", b""), "but AWS_SECRET_ACCESS_KEY is not");
    archive.url = "s3://buck et/shop".to_owned();
    both_fail(&archive, ("FOREIGN", b"\xff"), "the bucket's name");
    assert!(bucket.state().requests.is_empty());
}

#[test]
fn wrong_keys_or_a_missing_bucket_fail_at_once() {
    let mut archive = Archive::new();
    let bucket = Bucket::serve(&mut archive);
    for (status, code) in [(403, "InvalidAccessKeyId"), (400, "ExpiredToken"), (404, "NoSuchBucket"), (301, "PermanentRedirect")]
    {
        bucket.answer(move |_, _| Answer::Error(status, code));
        both_fail(&archive, ("AWS_SESSION_TOKEN", b"hidden"), code);
    }
    assert_eq!(bucket.count("LIST", ""), 8);
}

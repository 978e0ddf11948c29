//! Checks the signatures of publishers, with `gpgv`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::catalogue::{Download, read_text};
use super::https::{self, Https};
use crate::hypervisor::image_store::{Digest, Draft, ImageError, Result};
use crate::hypervisor::tool;

const GPGV_MAX: Duration = Duration::from_secs(300);
/// Runs a program with limited memory and files. `gpgv` unpacks compressed packets before it verifies anything.
const LIMITED: &str = "ulimit -v 262144 && ulimit -f 2048 && exec \"$0\" \"$@\"";

/// The evidence that a download must match.
pub(super) struct Proof {
    digests: Vec<Digest>,
    /// A signature of the file itself.
    signature: Option<Signature>,
}

struct Signature {
    bytes: Vec<u8>,
    keyring: Vec<u8>,
    fingerprint: String,
}

impl Proof {
    pub(super) fn fetch(https: &Https<'_>, download: &Download, draft: &Draft<'_>) -> Result<Self> {
        let mut proof = Self { digests: download.digest.iter().cloned().collect(), signature: None };
        let signed = download.signature.as_ref().or(download.checksums.as_ref());
        let (Some(key), Some(signed)) = (&download.key, signed) else { return Ok(proof) };
        let url = &download.url;
        let (folder, file) = url.rsplit_once('/').unwrap_or_default();
        let beside = |name: &str| https.read(&format!("{folder}/{name}"));
        let signature = Signature {
            bytes: beside(signed)?,
            keyring: without_armor(https.read(&key.url)?),
            fingerprint: key.fingerprint.replace(' ', "").to_ascii_uppercase(),
        };
        let Some(checksums) = &download.checksums else {
            return Ok(Self { signature: Some(signature), ..proof });
        };
        let list = if download.signature.is_some() {
            let path = draft.path("checksums");
            fs::write(&path, beside(checksums)?)?;
            signature.check(draft, url, Some(&path))?;
            read_text(&path)?
        } else {
            signature.check(draft, url, None)?
        };
        let missing = || {
            ImageError::Unverified(format!(
                "{checksums} has no signed checksum of {url}: update the catalogue"
            ))
        };
        proof.digests.push(checksum_of(file, &list).ok_or_else(missing)?);
        Ok(proof)
    }

    /// A text that changes when the file does.
    pub(super) fn identity(&self) -> String {
        let signature =
            self.signature.as_ref().map(|signature| (Digest::of(&signature.bytes), &signature.fingerprint));
        format!("{:?} {signature:?}", self.digests)
    }

    pub(super) fn check(&self, draft: &Draft<'_>, url: &str, path: &Path) -> Result<()> {
        self.digests.iter().try_for_each(|digest| https::verify(url, path, digest))?;
        self.signature.iter().try_for_each(|signature| signature.check(draft, url, Some(path)).map(drop))
    }
}

impl Signature {
    /// Checks the signature of a file. Without a file, returns the text that the signature contains and covers.
    fn check(&self, draft: &Draft<'_>, url: &str, file: Option<&Path>) -> Result<String> {
        let missing =
            || ImageError::Failed(format!("gpgv is needed to verify {url}: install it on the hosts"));
        let gpgv = tool::find("gpgv").ok_or_else(missing)?.display().to_string();
        let [home, keyring, signature, log] =
            ["", "keyring.gpg", "signature", "log"].map(|name| draft.path(name).display().to_string());
        fs::write(&keyring, &self.keyring)?;
        fs::write(&signature, &self.bytes)?;
        let file = file.map(|file| file.display().to_string());
        // Text of the signer must not pass for status lines. So the three outputs are separate.
        let mut args = vec!["-c", LIMITED, &gpgv];
        args.extend(["--homedir", &home, "--keyring", &keyring, "--status-fd", "2", "--log-file", &log]);
        match &file {
            Some(file) => args.extend([&*signature, file]),
            None => args.extend(["--output", "-", &signature]),
        }
        let outcome = tool::run(Path::new("/bin/sh"), &args, GPGV_MAX)?;
        let lines = || outcome.err.lines().filter_map(|line| line.strip_prefix("[GNUPG:] "));
        // The last field is the primary key (GnuPG, `doc/DETAILS`).
        let is_by_key = lines()
            .any(|line| line.starts_with("VALIDSIG ") && line.rsplit(' ').next() == Some(&self.fingerprint));
        let is_revoked = lines().any(|line| line.starts_with("REVKEYSIG "));
        if outcome.is_ok() && is_by_key && !is_revoked {
            return Ok(outcome.out);
        }
        Err(ImageError::Unverified(format!(
            "{url} has no valid signature of the key {}: check the mirror, and the key in the catalogue",
            self.fingerprint
        )))
    }
}

/// The packets of keys that may be written as text (RFC 4880, section 6.2). `gpgv` reads only packets.
fn without_armor(keys: Vec<u8>) -> Vec<u8> {
    let Ok(text) = std::str::from_utf8(&keys) else { return keys };
    let decode = |block: &str| {
        let lines = block.lines().map(str::trim).filter(|line| !line.contains(':'));
        STANDARD.decode(lines.take_while(|line| !line.starts_with(['=', '-'])).collect::<String>()).ok()
    };
    text.split("-----BEGIN PGP PUBLIC KEY BLOCK-----").skip(1).filter_map(decode).flatten().collect()
}

/// The checksum of a file, in a list in the format of GNU or of BSD.
fn checksum_of(file: &str, list: &str) -> Option<Digest> {
    list.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [hex, name] if name.trim_start_matches('*') == file => Digest::from_hex(hex),
        ["SHA256" | "SHA512", name, "=", hex] if name == format!("({file})") => Digest::from_hex(hex),
        _ => None,
    })
}

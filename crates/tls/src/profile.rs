//! What a certificate may be used for, by its extensions (RFC 5280 §4.2.1).
//!
//! webpki does not expose these. x509-parser is not used, because it refuses some certificates that
//! webpki accepts.

use super::der::{self, SEQUENCE};
use super::distinguished_name::canonical;
use std::fmt;

const BOOLEAN: u8 = 0x01;
const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const VERSION: u8 = 0xa0;
pub(super) const EXTENSIONS: u8 = 0xa3;
pub(super) const CRITICAL: &[u8] = &[BOOLEAN, 1, 0xff];

// Object identifiers, with their header. Those of RFC 5280 are 2.5.29.N.
const KEY_USAGE: &[u8] = &[0x06, 3, 0x55, 0x1d, 15];
const ALT_NAMES: &[u8] = &[0x06, 3, 0x55, 0x1d, 17];
pub(super) const BASIC_CONSTRAINTS: &[u8] = &[0x06, 3, 0x55, 0x1d, 19];
pub(super) const NAME_CONSTRAINTS: &[u8] = &[0x06, 3, 0x55, 0x1d, 30];
const CRL_POINTS: &[u8] = &[0x06, 3, 0x55, 0x1d, 31];
pub(super) const CERTIFICATE_POLICIES: &[u8] = &[0x06, 3, 0x55, 0x1d, 32];
const EXTENDED_KEY_USAGE: &[u8] = &[0x06, 3, 0x55, 0x1d, 37];
/// 2.16.840.1.113730.1.1
pub(super) const NETSCAPE_TYPE: &[u8] =
    &[0x06, 9, 0x60, 0x86, 0x48, 0x01, 0x86, 0xf8, 0x42, 0x01, 0x01];
/// 1.3.6.1.5.5.7.3.1
const SERVER_AUTH: &[u8] = &[0x06, 8, 0x2b, 6, 1, 5, 5, 7, 3, 1];
/// 1.3.6.1.5.5.7.3.2
const CLIENT_AUTH: &[u8] = &[0x06, 8, 0x2b, 6, 1, 5, 5, 7, 3, 2];

/// Extensions that OpenSSL lets be critical, and ignores unless it is asked for a policy or for
/// OCSP: `certificatePolicies`, `policyMappings`, `policyConstraints`, `inhibitAnyPolicy` and
/// `nocheck`.
const WITHOUT_EFFECT: [&[u8]; 5] = [
    CERTIFICATE_POLICIES,
    &[0x06, 3, 0x55, 0x1d, 33],
    &[0x06, 3, 0x55, 0x1d, 36],
    &[0x06, 3, 0x55, 0x1d, 54],
    &[0x06, 9, 0x2b, 6, 1, 5, 5, 7, 48, 1, 5],
];

// Bits in the first byte of `keyUsage`, and of `nsCertType`.
const DIGITAL_SIGNATURE: u8 = 0x80;
const KEY_ENCIPHERMENT: u8 = 0x20;
const KEY_AGREEMENT: u8 = 0x08;
const KEY_CERT_SIGN: u8 = 0x04;
const NETSCAPE_SSL_CLIENT: u8 = 0x80;
const NETSCAPE_SSL_SERVER: u8 = 0x40;

/// The side of a handshake that a chain of certificates identifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TlsSide {
    Client,
    Server,
}

impl TlsSide {
    /// The bit of `nsCertType` that allows this side.
    pub(super) const fn netscape_type(self) -> u8 {
        match self {
            Self::Client => NETSCAPE_SSL_CLIENT,
            Self::Server => NETSCAPE_SSL_SERVER,
        }
    }
}

impl fmt::Display for TlsSide {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Client => "client",
            Self::Server => "server",
        })
    }
}

/// The parts of a certificate that limit its use. `None` is an extension that it does not have.
#[derive(Debug, Default)]
pub(super) struct Profile<'a> {
    /// Names are as written, without their outer header.
    pub(super) subject: &'a [u8],
    pub(super) issuer: &'a [u8],
    is_version_1: bool,
    /// `cA` of the basic constraints.
    is_ca: Option<bool>,
    /// The most intermediates that may stand below it.
    pub(super) path_length: Option<usize>,
    key_usage: Option<u8>,
    netscape_type: Option<u8>,
    /// The identifiers in `extendedKeyUsage`.
    purposes: Option<Vec<&'a [u8]>>,
    /// Each with its header, whose tag is the kind of name.
    pub(super) alt_names: Vec<&'a [u8]>,
    /// Without the outer header.
    pub(super) name_constraints: Option<&'a [u8]>,
    /// The value of `cRLDistributionPoints`.
    pub(super) crl_points: Option<&'a [u8]>,
    pub(super) has_unknown_critical: bool,
}

/// Why a certificate may not sign others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NotACa {
    #[error("its basicConstraints say CA:FALSE")]
    Denied,
    #[error("it has no basicConstraints with CA:TRUE")]
    Unmarked,
    #[error(
        "its keyUsage has keyCertSign, but it is no root and has no basicConstraints with CA:TRUE"
    )]
    OnlyByKeyUsage,
    #[error("its keyUsage lacks keyCertSign")]
    KeyUsage,
    #[error("it is of X.509 v1, and not self-signed")]
    Version1,
}

impl<'a> Profile<'a> {
    /// `None`: the certificate is malformed, or one of these extensions is.
    pub(super) fn read(certificate: &'a [u8]) -> Option<Self> {
        let (signed, _signature) = der::first(der::contents(certificate))?;
        let fields = der::values(der::contents(signed))?;
        let has_version = fields.first()?.first() == Some(&VERSION);
        let [_serial, _algorithm, issuer, _validity, subject, _key, optional @ ..] =
            fields.get(usize::from(has_version)..)?
        else {
            return None;
        };
        let mut profile = Self {
            subject: der::contents(subject),
            issuer: der::contents(issuer),
            is_version_1: !has_version,
            ..Self::default()
        };
        let extensions = optional.last().and_then(|last| der::tagged(EXTENSIONS, last));
        for extension in der::values(der::contents(extensions.unwrap_or_default()))? {
            let parts = der::values(der::contents(extension))?;
            let [id, marks @ .., value] = &parts[..] else {
                return None;
            };
            profile.add(id, marks == [CRITICAL], der::contents(value))?;
        }
        Some(profile)
    }

    fn add(&mut self, id: &[u8], is_critical: bool, value: &'a [u8]) -> Option<()> {
        match id {
            BASIC_CONSTRAINTS => {
                let (is_ca, length) = match der::tagged(SEQUENCE, value)? {
                    [BOOLEAN, 1, is_ca, length @ ..] => (*is_ca != 0, length),
                    length => (false, length),
                };
                if !length.is_empty() {
                    self.path_length = Some(unsigned(der::strict(INTEGER, length)?)?);
                }
                set_once(&mut self.is_ca, is_ca)
            }
            KEY_USAGE => set_once(&mut self.key_usage, first_bits(value)?),
            NETSCAPE_TYPE => set_once(&mut self.netscape_type, first_bits(value)?),
            EXTENDED_KEY_USAGE => {
                let purposes = der::values(der::tagged(SEQUENCE, value)?)?;
                set_once(&mut self.purposes, purposes)
            }
            ALT_NAMES => {
                self.alt_names.extend(der::values(der::tagged(SEQUENCE, value)?)?);
                Some(())
            }
            NAME_CONSTRAINTS => set_once(&mut self.name_constraints, der::tagged(SEQUENCE, value)?),
            CRL_POINTS => set_once(&mut self.crl_points, value),
            _ => {
                self.has_unknown_critical |= is_critical && !WITHOUT_EFFECT.contains(&id);
                Some(())
            }
        }
    }

    /// Whether its issuer has its own name, as a root has, or a CA's certificate for its next key.
    pub(super) fn is_self_issued(&self) -> bool {
        self.subject == self.issuer || canonical(self.subject) == canonical(self.issuer)
    }

    /// Whether its key may sign certificates (RFC 5280 §6.1.4 k, n).
    pub(super) fn may_sign(&self) -> Result<(), NotACa> {
        let by_key_usage = self.key_usage.map(|usage| usage & KEY_CERT_SIGN != 0);
        match (self.is_ca, by_key_usage) {
            (Some(false), _) => Err(NotACa::Denied),
            (Some(true), Some(false)) => Err(NotACa::KeyUsage),
            (Some(true), _) => Ok(()),
            // X.509 v1 has no extensions that could mark a CA, and old roots are of that version.
            (None, _) if self.is_version_1 && self.is_self_issued() => Ok(()),
            (None, _) if self.is_version_1 => Err(NotACa::Version1),
            // A root with `keyCertSign` and no basic constraints, as PowerShell makes it. OpenSSL
            // accepts these, against RFC 5280 §4.2.1.9.
            (None, Some(true)) if self.is_self_issued() => Ok(()),
            (None, Some(true)) => Err(NotACa::OnlyByKeyUsage),
            (None, _) => Err(NotACa::Unmarked),
        }
    }

    /// Whether only `keyCertSign` makes it a CA.
    pub(super) fn signs_by_key_usage(&self) -> bool {
        self.is_ca.is_none() && !self.is_version_1 && self.may_sign().is_ok()
    }

    /// Whether it counts as a CA without `CA:TRUE`, and also fits a client. Old roots and
    /// self-signed devices look alike in that.
    pub(super) fn is_root_or_device(&self) -> bool {
        self.is_ca.is_none() && self.may_sign().is_ok() && self.allows_handshakes(TlsSide::Client)
    }

    /// Whether it is self-issued, and nothing marks it as a device's. `keytool` and `openssl x509
    /// -signkey` make such roots.
    pub(super) fn looks_like_root(&self) -> bool {
        self.is_self_issued() && self.is_ca.is_none() && self.purposes.is_none()
    }

    /// Whether `extendedKeyUsage` allows this side. In a CA, it limits all that the CA signs.
    pub(super) fn has_purpose(&self, peer: TlsSide) -> bool {
        let purpose = match peer {
            TlsSide::Client => CLIENT_AUTH,
            TlsSide::Server => SERVER_AUTH,
        };
        self.purposes.as_ref().is_none_or(|purposes| purposes.contains(&purpose))
    }

    /// Whether `keyUsage` lets its key take part in a handshake. OpenSSL also accepts
    /// `keyAgreement` alone, and for a server `keyEncipherment`.
    pub(super) fn allows_handshakes(&self, peer: TlsSide) -> bool {
        let usages = match peer {
            TlsSide::Client => DIGITAL_SIGNATURE | KEY_AGREEMENT,
            TlsSide::Server => DIGITAL_SIGNATURE | KEY_AGREEMENT | KEY_ENCIPHERMENT,
        };
        self.key_usage.is_none_or(|usage| usage & usages != 0)
    }

    /// Whether `nsCertType` allows this side.
    pub(super) fn has_netscape_type(&self, peer: TlsSide) -> bool {
        self.netscape_type.is_none_or(|types| types & peer.netscape_type() != 0)
    }
}

/// `None`: the extension is there twice, so readers may disagree on its meaning.
fn set_once<T>(field: &mut Option<T>, value: T) -> Option<()> {
    field.replace(value).is_none().then_some(())
}

/// The first eight bits of a BIT STRING.
fn first_bits(value: &[u8]) -> Option<u8> {
    first_bits_of(der::tagged(BIT_STRING, value)?)
}

/// Like [`first_bits`], for the contents without their header.
pub(super) fn first_bits_of(contents: &[u8]) -> Option<u8> {
    match contents {
        [_unused] => Some(0),
        [unused, only] => Some(only & 0xff_u8.checked_shl((*unused).into())?),
        bytes => bytes.get(1).copied(),
    }
}

/// `None`: the INTEGER is negative.
fn unsigned(bytes: &[u8]) -> Option<usize> {
    let append = |number: usize, byte: &u8| number.saturating_mul(256) | usize::from(*byte);
    (*bytes.first()? < 0x80).then(|| bytes.iter().fold(0, append))
}

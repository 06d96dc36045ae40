//! The period in which a certificate is valid, and the time by which it should have been renewed.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};

const RENEWAL_LEAD_S_MAX: i64 = 14 * 86_400;
/// ACME clients renew when a third or a half of the lifetime is left.
const RENEWAL_LEAD_SHARE: i64 = 4;

/// Times are UNIX seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    pub start: i64,
    pub expiry: i64,
}

impl Validity {
    /// webpki reveals these times only in the errors of a verification.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let parsed = webpki::EndEntityCert::try_from(certificate).ok()?;
        let error_at = |time| {
            let time = UnixTime::since_unix_epoch(time);
            parsed.verify_for_usage(&[], &[], &[], time, webpki::KeyUsage::server_auth(), None, None).err()
        };

        let Some(webpki::Error::CertExpired { not_after, .. }) = error_at(Duration::MAX) else { return None };
        let mut start = 0;
        if let Some(webpki::Error::CertNotValidYet { not_before, .. }) = error_at(Duration::ZERO) {
            start = not_before.as_secs().try_into().ok()?;
        }
        Some(Self { start, expiry: not_after.as_secs().try_into().ok()? })
    }

    /// From this time on, the renewal is overdue.
    pub fn renewal_deadline(self) -> i64 {
        self.expiry - ((self.expiry - self.start) / RENEWAL_LEAD_SHARE).min(RENEWAL_LEAD_S_MAX)
    }
}

//! SASL LOGIN (draft-murchison-sasl-login). It is obsolete, but some old clients support nothing else.

use super::{Password, SaslFailure, SaslStep};

#[derive(Debug, Default)]
pub(super) struct Login {
    user: Option<String>,
}

impl Login {
    pub(super) fn prompt(&self) -> SaslStep {
        SaslStep::Challenge(if self.user.is_none() { b"Username:".to_vec() } else { b"Password:".to_vec() })
    }

    pub(super) fn respond(&mut self, response: &[u8]) -> SaslStep {
        let Ok(text) = std::str::from_utf8(response) else { return SaslStep::Failed(SaslFailure::Malformed) };
        if text.is_empty() || text.contains('\0') {
            return SaslStep::Failed(SaslFailure::Malformed);
        }
        match self.user.take() {
            Some(user) => SaslStep::Verify { user, password: Password::new(text) },
            None => {
                self.user = Some(text.to_owned());
                self.prompt()
            }
        }
    }
}

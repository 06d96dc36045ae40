//! The fake user database.

use session::{AuthReply, AuthRequest, LoggedIn, LoginFailed, RemoteLogin};

use super::*;

impl World {
    pub(super) fn authenticate(&mut self, ticket: Ticket, request: AuthRequest) -> Option<AuthReply> {
        Some(match request {
            AuthRequest::SetClientAddress(_) => return None,
            AuthRequest::Login { user, password } => login(&user, &password.0, self.snapshot()),
            AuthRequest::SaslStart { initial: Some(initial), .. } => sasl_plain(&initial, self.snapshot()),
            AuthRequest::SaslStart { mechanism, initial: None } if mechanism == "PLAIN" => {
                AuthReply::Challenge(Vec::new())
            }
            AuthRequest::SaslStart { initial: None, .. } => AuthReply::Challenge(b"challenge".to_vec()),
            AuthRequest::SaslResponse(response) if response == b"scram" => AuthReply::LoggedIn(LoggedIn {
                user: "ada@example.org".to_owned(),
                snapshot: self.snapshot(),
                final_data: Some(b"v=final".to_vec()),
            }),
            AuthRequest::SaslResponse(response) if response == b"scram elsewhere" => {
                AuthReply::Remote(RemoteLogin {
                    user: "moved@example.org".to_owned(),
                    final_data: Some(b"v=final".to_vec()),
                })
            }
            AuthRequest::SaslResponse(response) => sasl_plain(&response, self.snapshot()),
            AuthRequest::HandOver(hand_over) => {
                self.handed_over.push((ticket, hand_over));
                return None;
            }
            AuthRequest::SaslCancel => return None,
        })
    }
}

fn login(user: &[u8], password: &[u8], snapshot: Arc<Snapshot>) -> AuthReply {
    if (user, password) == (b"ada", b"secret") {
        AuthReply::LoggedIn(LoggedIn { user: "ada@example.org".to_owned(), snapshot, final_data: None })
    } else if user == b"moved" {
        AuthReply::Remote(RemoteLogin { user: "moved@example.org".to_owned(), final_data: None })
    } else if user == b"busy" {
        AuthReply::Failed(LoginFailed::TooManySessions)
    } else if user == b"lost" {
        AuthReply::Failed(LoginFailed::Unavailable("passdb".to_owned()))
    } else {
        AuthReply::Failed(LoginFailed::Credentials)
    }
}

fn sasl_plain(message: &[u8], snapshot: Arc<Snapshot>) -> AuthReply {
    let mut parts = message.split(|byte| *byte == 0).skip(1);
    login(parts.next().unwrap_or_default(), parts.next().unwrap_or_default(), snapshot)
}

//! The refusal of a whole HTTP request, as problem details (RFC 7807).

use axum::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use jmap::ErrorKind;
use jmap::request::Problem;
use serde_json::{Value, json};
use session::LoginFailed;

pub struct Refusal {
    status: StatusCode,
    details: Value,
}

impl Refusal {
    pub fn status(&self) -> StatusCode {
        self.status
    }

    pub fn detail(&self) -> &str {
        self.details["detail"].as_str().unwrap_or_default()
    }

    pub(super) fn new(status: StatusCode, detail: &str) -> Self {
        Self {
            status,
            details: json!({ "type": "about:blank", "title": status.canonical_reason(), "detail": detail }),
        }
    }
}

impl From<Problem> for Refusal {
    fn from(problem: Problem) -> Self {
        let status = if problem == Problem::Limit("maxSizeUpload") {
            StatusCode::PAYLOAD_TOO_LARGE
        } else {
            StatusCode::BAD_REQUEST
        };
        Self { status, details: problem.to_json() }
    }
}

impl From<jmap::Error> for Refusal {
    fn from(error: jmap::Error) -> Self {
        let statuses = [
            (ErrorKind::AccountNotFound, StatusCode::NOT_FOUND),
            (ErrorKind::NotFound, StatusCode::NOT_FOUND),
            (ErrorKind::Forbidden, StatusCode::FORBIDDEN),
            (ErrorKind::TooLarge, StatusCode::PAYLOAD_TOO_LARGE),
            (ErrorKind::ServerFail, StatusCode::INTERNAL_SERVER_ERROR),
        ];
        let status = statuses.into_iter().find(|(kind, _)| *kind == error.kind).map(|(_, status)| status);
        Self::new(status.unwrap_or(StatusCode::SERVICE_UNAVAILABLE), &error.description)
    }
}

impl From<LoginFailed> for Refusal {
    fn from(failed: LoginFailed) -> Self {
        match failed {
            LoginFailed::Credentials | LoginFailed::MechanismUnavailable => {
                Self::new(StatusCode::UNAUTHORIZED, "authentication failed")
            }
            LoginFailed::PlaintextForbidden => Self::new(StatusCode::FORBIDDEN, "use HTTPS"),
            LoginFailed::TooManySessions => {
                Self::new(StatusCode::TOO_MANY_REQUESTS, "the user has too many connections")
            }
            LoginFailed::Unavailable(why) => {
                tracing::info!(why, "login deferred");
                Self::new(StatusCode::SERVICE_UNAVAILABLE, "the account is not available now; try again")
            }
        }
    }
}

impl IntoResponse for Refusal {
    fn into_response(mut self) -> Response {
        self.details["status"] = self.status.as_u16().into();
        let mut response =
            (self.status, [(CONTENT_TYPE, "application/problem+json")], self.details.to_string())
                .into_response();

        let headers = response.headers_mut();
        if self.status == StatusCode::UNAUTHORIZED {
            headers
                .append(WWW_AUTHENTICATE, HeaderValue::from_static(r#"Basic realm="JMAP", charset="UTF-8""#));
            headers.append(WWW_AUTHENTICATE, HeaderValue::from_static(r#"Bearer realm="JMAP""#));
        } else if self.status == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("5"));
        }
        response
    }
}

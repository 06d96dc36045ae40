//! COMPRESS and UNAUTHENTICATE, which change the client's connection.
//!
//! The node that holds the socket makes the change, so compression outlasts a handover and the next user may
//! be at any node. The owner of a proxied session returns the session to that node as in a handover.

use std::sync::Arc;

use auth::LoginContext;
use bytes::Bytes;
use rpc::relay::MovedSession;
use session::{CloseReason, Input, Switch};

use super::backend::Backend;
use super::connection::{ClientConnection, SessionExit};
use super::resume::ResumedSession;
use super::stream::Stream;
use crate::time;

impl ClientConnection {
    /// Returns `None` if the same session continues here.
    pub(super) async fn switch(
        &mut self,
        switch: Switch,
        unread: Bytes,
        mut reply: Vec<Bytes>,
    ) -> Option<SessionExit> {
        let compress = switch == Switch::Compress;
        // The front end must write this reply itself. Otherwise it could inflate the plain input that follows.
        let is_for_edge = !compress && matches!(self.stream, Stream::Proxied(_));
        if !is_for_edge && let Err(error) = self.write(&mut reply).await {
            return Some(SessionExit::Closed(super::connection::broken(&error)));
        }

        if let Stream::Proxied(pipe) = &mut self.stream {
            let export = self
                .session
                .export(time::now())
                .map_or_else(|| reply.concat().into(), |export| export.bytes().clone());
            pipe.pause();
            pipe.wait_paused().await;

            // The session that replaces this one must not exceed the user's limit.
            self.registration.unbind();
            let unread = [unread, pipe.take_unread()].concat().into();
            pipe.send_moved(MovedSession { export, unread, compress, unauthenticate: !compress });
            return Some(SessionExit::Closed(CloseReason::Moved));
        }

        if compress {
            self.stream.start_deflate(unread);
            return None;
        }
        self.unauthenticate(&unread);
        Some(SessionExit::Replaced)
    }

    /// Replaces the session and its backend, so nothing of the previous user remains.
    pub(super) fn unauthenticate(&mut self, unread: &[u8]) {
        let connection = self.resuming.connection.clone();
        let client = LoginContext::direct(self.protocol, connection.remote, connection.tls);
        let backend = Backend::new(Arc::clone(&self.resuming.services), client, self.resuming.id.clone());
        self.replace(ResumedSession { session: self.resuming.admit.unauthenticated(connection), backend });
        self.registration.unbind();
        let unread = [unread, &self.stream.end_deflate()].concat();
        if !unread.is_empty() {
            self.session.handle(time::now(), Input::Received(&unread));
        }
    }
}

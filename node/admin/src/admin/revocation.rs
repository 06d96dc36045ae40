//! Ends the sessions of a revoked app password on all nodes of the site.
//!
//! Only the node that has checked a login knows its password, so the owner of the account tells the others. Each site
//! does that for itself when the revocation reaches it.

use std::sync::Arc;

use async_trait::async_trait;
use auth::app_password::AppPasswordId;
use futures::future::join_all;
use jobs::{Job, Next, Trigger};
use serde::Serialize;
use serde::de::IgnoredAny;

use super::{AdminContext, AdminError, SiteOperation};
use crate::context::NodeContext;

#[derive(Serialize)]
pub struct EndAppSessions {
    pub user: String,
    pub app_password: AppPasswordId,
}

#[async_trait]
impl SiteOperation for EndAppSessions {
    type Reply = ();
    const COMMAND: &str = "kick";
    const OPERANDS: &[&str] = &["user"];

    async fn run(&self, context: &AdminContext) -> Result<(), AdminError> {
        context.running.services.sessions.revoke(self.app_password);

        // A node that does not answer has lost its sessions' connections to the owner too.
        context.ask_other_nodes::<IgnoredAny>(self).await;
        Ok(())
    }
}

pub struct FollowRevocations(pub Arc<NodeContext>);

#[async_trait]
impl Job for FollowRevocations {
    fn name(&self) -> String {
        "end the sessions of revoked app passwords".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::always()
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let revoked = self.0.services.registry.context().revocations.next().await;
        let operations: Vec<_> =
            revoked.into_iter().map(|(app_password, user)| EndAppSessions { user, app_password }).collect();

        let context = AdminContext::in_process(Arc::clone(&self.0));
        join_all(operations.iter().map(|operation| operation.run(&context))).await;
        Ok(Next::OnTrigger)
    }
}

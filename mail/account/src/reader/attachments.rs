//! Lets searches and the index read the text of attachments, which other programs extract.

use std::sync::Arc;

use message::MimePart;

use super::window::Window;
use super::{ReadError, Reader};
use crate::snapshot::MessageView;

/// Reads a part's decoded body. `None` if it has more than this many octets.
pub type ReadPart<'a> = dyn FnMut(&MimePart, usize) -> Result<Option<Vec<u8>>, ReadError> + 'a;

pub trait AttachmentTexts: Send + Sync {
    /// The text of all of a message's attachments. It fails only if a later call could give more.
    fn text_of(
        &self,
        message: &MessageView,
        root: &MimePart,
        read: &mut ReadPart<'_>,
    ) -> Result<String, ReadError>;
}

impl Reader {
    pub fn with_attachments(self, attachments: Option<Arc<dyn AttachmentTexts>>) -> Self {
        Self { attachments, ..self }
    }
}

pub(super) fn text_of(
    attachments: Option<&dyn AttachmentTexts>,
    message: &MessageView,
    root: &MimePart,
    window: &mut Window,
) -> Result<String, ReadError> {
    let Some(attachments) = attachments else { return Ok(String::new()) };
    attachments.text_of(message, root, &mut |part, bytes_max| {
        let body = message::search::decoded_body(part, window, bytes_max);
        window.checked(body)
    })
}

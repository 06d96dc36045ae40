//! Lets searches and the index read the text of attachments, which other programs extract.

use std::sync::Arc;

use message::MimePart;

use super::window::Window;
use super::{ReadError, Reader};
use crate::snapshot::MessageView;

/// Reads a part's decoded body. `None` if it has more than this many octets.
pub type ReadPart<'a> = dyn FnMut(&MimePart, usize) -> Result<Option<Vec<u8>>, ReadError> + 'a;

/// The text of all of a message's attachments.
#[derive(Default)]
pub struct AttachmentText {
    pub text: String,
    pub coverage: Coverage,
}

/// Whether a later attempt could find more text. The variants are ordered by how much is amiss.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Coverage {
    #[default]
    Complete,
    /// An extractor that reads other files has failed on one of these.
    FileFailed,
    /// An extractor has failed on every file so far.
    ExtractorFailed,
    /// A file has not been tried, so a search has no answer.
    ExtractorDown,
}

pub trait AttachmentTexts: Send + Sync {
    /// Fails only if the message cannot be read.
    fn text_of(
        &self,
        message: &MessageView,
        root: &MimePart,
        read: &mut ReadPart<'_>,
    ) -> Result<AttachmentText, ReadError>;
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
) -> Result<AttachmentText, ReadError> {
    let Some(attachments) = attachments else { return Ok(AttachmentText::default()) };
    attachments.text_of(message, root, &mut |part, bytes_max| {
        let body = message::search::decoded_body(part, window, bytes_max);
        window.checked(body)
    })
}

//! Reads short messages ahead for a client that takes one after another, upwards or downwards.
//!
//! Invariants:
//! - A message that is held is complete. Any other is read separately, which reports the error.
//! - No more messages are read ahead than the client has already taken in a row.

use std::collections::VecDeque;

use account::MessageView;
use bytes::Bytes;

use super::maildrop::Maildrop;
use crate::imap::prefetch;

#[derive(Default)]
pub(super) struct ReadAhead {
    /// The number of the message that was asked for last, and its distance from the one before.
    last: u32,
    step: i32,
    /// How often that step was repeated.
    run: usize,
    /// The messages that follow in that direction.
    held: VecDeque<Bytes>,
}

/// Where a retrieval gets its message from.
pub(super) enum Supply {
    Held(Bytes),
    /// It is read together with the following ones.
    Together(Vec<MessageView>),
    Alone,
}

impl ReadAhead {
    /// Only messages shorter than `size_limit` are read ahead.
    pub(super) fn supply(&mut self, maildrop: &Maildrop, number: u32, size_limit: u64) -> Supply {
        let step = number.wrapping_sub(self.last).cast_signed();
        if step == self.step && step.unsigned_abs() == 1 {
            self.run += 1;
        } else {
            *self = Self { step, ..Self::default() };
        }
        self.last = number;

        if let Some(octets) = self.held.pop_front() {
            return Supply::Held(octets);
        }

        let numbers = std::iter::successors(Some(number), |number| number.checked_add_signed(step));
        let messages = numbers.take(self.run).map_while(|number| maildrop.message(number).ok());
        let short = messages.take_while(|message| message.wire_size < size_limit);
        prefetch::fitting(short).map_or(Supply::Alone, Supply::Together)
    }

    /// Keeps the messages that were read together, and returns the supply of the first.
    pub(super) fn hold(&mut self, messages: &[MessageView], mut octets: Bytes) -> Supply {
        let split = |message: &MessageView| {
            let length = usize::try_from(message.wire_size).ok().filter(|length| *length <= octets.len())?;
            Some(octets.split_to(length))
        };
        self.held = messages.iter().map_while(split).collect();
        self.held.pop_front().map_or(Supply::Alone, Supply::Held)
    }
}

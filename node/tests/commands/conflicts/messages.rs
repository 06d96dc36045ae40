//! Conflict rows 1 to 18: messages and their flags.

use super::rows;

rows! {
    row_01_mail_delivered_at_both_sites_is_at_both: "
        before: DELIVER e
        a: DELIVER x
        b: DELIVER y
        then: INBOX: e, x, y",

    row_01_mail_saved_into_an_open_mailbox_at_both_sites_is_at_both: "
        before: DELIVER e
        a: SELECT INBOX; APPEND INBOX x; NOOP
        b: SELECT INBOX; APPEND INBOX y; NOOP
        then: INBOX: e, x, y",

    row_02_a_delivery_that_was_tried_again_at_the_other_site_is_shown_once: "
        before: DELIVER e
        a: DELIVER x
        b: DELIVER x
        conflict: 2
        then: INBOX: e, x",

    row_02_a_message_saved_at_both_sites_is_two_messages: "
        before: DELIVER e
        a: APPEND INBOX x
        b: APPEND INBOX x
        then: INBOX: e, 2 x",

    row_03_new_mail_and_the_removal_of_other_mail_do_not_touch_each_other: "
        before: DELIVER e
        a: APPEND INBOX x
        b: SELECT INBOX; STORE 1 +FLAGS (\\Deleted); EXPUNGE
        then: INBOX: x",

    row_04_a_message_removed_at_both_sites_is_gone: "
        before: DELIVER e; DELIVER f
        a: SELECT INBOX; STORE 1 +FLAGS (\\Deleted); EXPUNGE
        b: SELECT INBOX; STORE 1 +FLAGS (\\Deleted); EXPUNGE
        then: INBOX: f",

    row_05_a_message_read_at_both_sites_is_read: "
        before: DELIVER e
        a: SELECT INBOX; STORE 1 +FLAGS (\\Seen)
        b: SELECT INBOX; STORE 1 +FLAGS (\\Seen)
        then: INBOX: e \\Seen",

    row_06_a_flag_that_was_cleared_last_is_cleared: "
        before: DELIVER e; SELECT INBOX; STORE 1 +FLAGS (\\Flagged)
        a: SELECT INBOX; STORE 1 -FLAGS (\\Flagged); STORE 1 +FLAGS (\\Flagged)
        b: SELECT INBOX; STORE 1 -FLAGS (\\Flagged)
        conflict: 6
        then: INBOX: e",

    row_06_a_flag_that_was_set_last_is_set: "
        before: DELIVER e; SELECT INBOX; STORE 1 +FLAGS (\\Flagged)
        a: SELECT INBOX; STORE 1 -FLAGS (\\Flagged)
        b: SELECT INBOX; STORE 1 -FLAGS (\\Flagged); STORE 1 +FLAGS (\\Flagged)
        conflict: 6
        then: INBOX: e \\Flagged",

    row_07_a_message_read_at_one_site_and_answered_at_the_other_is_both: "
        before: DELIVER e
        a: SELECT INBOX; STORE 1 +FLAGS (\\Seen)
        b: SELECT INBOX; STORE 1 +FLAGS (\\Answered)
        then: INBOX: e \\Answered \\Seen",

    row_08_a_keyword_is_the_same_in_capitals: "
        before: DELIVER e; SELECT INBOX; STORE 1 +FLAGS (work)
        a: SELECT INBOX; STORE 1 -FLAGS (work); STORE 1 +FLAGS (work)
        b: SELECT INBOX; STORE 1 -FLAGS (WORK)
        conflict: 8
        then: INBOX: e",

    row_09_flags_that_are_replaced_take_away_only_those_that_were_seen: "
        before: DELIVER e; SELECT INBOX; STORE 1 +FLAGS (\\Draft)
        b: SELECT INBOX; STORE 1 +FLAGS (work)
        a: SELECT INBOX; STORE 1 FLAGS (\\Seen)
        then: INBOX: e \\Seen work",

    row_10_a_flag_does_not_bring_a_removed_message_back: "
        before: DELIVER e
        a: SELECT INBOX; STORE 1 +FLAGS (\\Deleted); EXPUNGE
        b: SELECT INBOX; STORE 1 +FLAGS (\\Flagged)
        conflict: 10
        then: INBOX",

    row_11_a_message_undeleted_after_its_removal_stays_removed: "
        before: DELIVER e; SELECT INBOX; STORE 1 +FLAGS (\\Deleted)
        a: SELECT INBOX; EXPUNGE
        b: SELECT INBOX; STORE 1 -FLAGS (\\Deleted)
        conflict: 11
        then: INBOX",

    row_12_a_message_moved_to_two_places_is_where_it_was_moved_last: "
        before: DELIVER e; CREATE X; CREATE Y
        a: SELECT INBOX; MOVE 1 X
        b: SELECT INBOX; MOVE 1 Y
        conflict: 12
        then: INBOX | X | Y: e",

    row_13_a_message_moved_to_one_place_at_both_sites_is_there_once: "
        before: DELIVER e; CREATE X; APPEND X one
        a: SELECT INBOX; MOVE 1 X
        b: SELECT INBOX; MOVE 1 X
        conflict: 13
        then: INBOX | X: e, one",

    row_14_a_message_moved_away_survives_its_removal_from_where_it_was: "
        before: DELIVER e; CREATE X
        a: SELECT INBOX; MOVE 1 X
        b: SELECT INBOX; STORE 1 +FLAGS (\\Deleted); EXPUNGE
        conflict: 14
        then: INBOX | X: e",

    row_15_a_message_moved_elsewhere_survives_its_removal_from_a_third_place: "
        before: DELIVER e; CREATE X; CREATE Y
        b: SELECT INBOX; MOVE 1 Y
        a: SELECT INBOX; MOVE 1 X; SELECT X; STORE 1 +FLAGS (\\Deleted); EXPUNGE
        conflict: 14
        then: INBOX | X | Y: e",

    row_16_a_copy_outlives_the_message_that_it_was_made_of: "
        before: DELIVER e; CREATE X
        a: SELECT INBOX; COPY 1 X
        b: SELECT INBOX; STORE 1 +FLAGS (\\Deleted); EXPUNGE
        then: INBOX | X: e",

    row_17_a_message_copied_at_both_sites_has_two_copies: "
        before: DELIVER e; CREATE X
        a: SELECT INBOX; COPY 1 X
        b: SELECT INBOX; COPY 1 X
        then: INBOX: e | X: 2 e",

    row_18_a_message_moved_at_one_site_has_the_flags_of_the_other: "
        before: DELIVER e; CREATE X
        a: SELECT INBOX; MOVE 1 X
        b: SELECT INBOX; STORE 1 +FLAGS (\\Seen work)
        then: INBOX | X: e \\Seen work",

    more_than_a_hundred_messages_at_once_are_at_both: "
        before: CREATE X; CREATE Y; APPEND X e; SELECT X; COPY 1:* X; COPY 1:* X; COPY 1:* X; COPY 1:* X; COPY 1:* X; COPY 1:* X; COPY 1:* X
        a: SELECT X; COPY 1:* Y
        b: SELECT X; COPY 1:* Y; STORE 1:* +FLAGS (\\Seen)
        then: INBOX | X: 128 e \\Seen | Y: 256 e",

    a_client_forgets_mail_that_it_saw_at_one_site_and_that_was_removed_before_the_other_had_it: "
        before: DELIVER e
        a: APPEND INBOX x
        clients: look
        a: SELECT INBOX; STORE 2 +FLAGS (\\Deleted); EXPUNGE
        then: INBOX: e",
}

//! Conflict rows 19 to 31 and 41: mailboxes, their names and subscriptions.

use super::rows;

rows! {
    row_19_a_mailbox_made_at_both_sites_is_one_with_the_mail_of_both: "
        before: DELIVER e
        a: CREATE P; APPEND P x
        b: CREATE P; APPEND P y
        conflict: 19
        then: INBOX: e | P: x, y",

    row_19_a_mailbox_made_at_both_sites_for_a_user_new_to_both_is_one: "
        a: DELIVER x; CREATE P; APPEND P one
        b: DELIVER y; CREATE P; APPEND P two
        conflict: 19
        then: INBOX: x, y | P: one, two",

    row_20_an_inbox_that_each_site_made_by_itself_is_one: "
        a: DELIVER x
        b: DELIVER y
        then: INBOX: x, y",

    row_21_a_mailbox_renamed_at_both_sites_has_the_last_name_and_all_of_its_mail: "
        before: CREATE M; APPEND M one; APPEND M two
        a: RENAME M P
        b: RENAME M Q
        conflict: 21
        then: INBOX | Q: one, two",

    row_22_two_mailboxes_renamed_to_one_name_stay_two: "
        before: CREATE M; APPEND M one; CREATE N; APPEND N two
        a: RENAME M P
        b: RENAME N P
        conflict: 22
        then: INBOX | P: one | P~: two",

    row_22_a_mailbox_made_with_the_name_that_another_was_given_stays_another: "
        before: CREATE M; APPEND M one
        a: RENAME M P
        b: CREATE P; APPEND P two
        conflict: 22
        then: INBOX | P: one | P~: two",

    row_23_of_two_mailboxes_put_into_each_other_one_is_at_the_top: "
        before: CREATE X; APPEND X one; CREATE Y; APPEND Y two
        a: RENAME X Y/X
        b: RENAME Y X/Y
        conflict: 23
        then: INBOX | X~: one | X~/Y: two",

    row_24_a_mailbox_renamed_at_one_site_and_deleted_at_the_other_lives_with_all_of_its_mail: "
        before: CREATE M; APPEND M one; APPEND M two
        a: RENAME M P
        b: DELETE M
        conflict: 24
        notice: M has other UIDs
        then: INBOX | P: one, two",

    row_25_a_mailbox_deleted_at_both_sites_is_gone: "
        before: CREATE M; APPEND M one
        a: DELETE M
        b: DELETE M
        notice: M is gone
        then: INBOX",

    row_26_mail_that_comes_into_a_mailbox_deleted_at_the_other_site_is_kept_there: "
        before: DELIVER e; CREATE M; APPEND M one; APPEND M two
        a: DELETE M
        b: APPEND M x; SELECT INBOX; MOVE 1 M
        conflict: 26
        then: INBOX | M: e, x",

    row_26_mail_that_had_come_into_a_mailbox_before_the_other_site_deleted_it_is_kept_there: "
        before: DELIVER e; CREATE M; APPEND M one; APPEND M two
        b: APPEND M x; SELECT INBOX; MOVE 1 M
        a: DELETE M
        conflict: 26
        then: INBOX | M: e, x",

    row_26_mail_that_a_script_files_into_a_mailbox_deleted_at_the_other_site_is_kept_there: "
        before: FILTER M; CREATE M; APPEND M one
        a: DELETE M
        b: DELIVER x
        conflict: 26
        then: INBOX | M: x",

    row_27_flags_and_removals_do_not_bring_a_deleted_mailbox_back: "
        before: CREATE M; APPEND M one; APPEND M two
        a: DELETE M
        b: SELECT M; STORE 1 +FLAGS (\\Seen); STORE 2 +FLAGS (\\Deleted); EXPUNGE
        notice: M is gone
        then: INBOX",

    row_28_a_mailbox_made_anew_has_the_name_and_the_old_one_has_the_mail_that_came_for_it: "
        before: CREATE M; APPEND M one
        a: DELETE M; CREATE M; APPEND M new
        b: APPEND M x
        conflict: 26
        then: INBOX | M: new | M~: x",

    row_29_a_mailbox_made_below_one_that_is_deleted_lives: "
        before: CREATE M; APPEND M one
        a: DELETE M
        b: CREATE M/C; APPEND M/C x
        notice: M is gone
        then: INBOX | M is none | M/C: x",

    row_30_a_mailbox_made_below_one_that_is_renamed_goes_with_it: "
        before: CREATE M; APPEND M one
        a: RENAME M Q
        b: CREATE M/C; APPEND M/C x
        then: INBOX | Q: one | Q/C: x",

    row_31_a_mailbox_unsubscribed_last_is_not_subscribed: "
        before: CREATE M; SUBSCRIBE M
        a: UNSUBSCRIBE M; SUBSCRIBE M
        b: UNSUBSCRIBE M
        conflict: 31
        then: INBOX | M",

    row_31_a_mailbox_subscribed_last_is_subscribed: "
        before: CREATE M; SUBSCRIBE M
        a: UNSUBSCRIBE M
        b: UNSUBSCRIBE M; SUBSCRIBE M
        conflict: 31
        then: INBOX | M | M is subscribed",

    row_41_mail_that_comes_while_inbox_is_renamed_stays_in_inbox: "
        before: DELIVER e
        a: RENAME INBOX P
        b: DELIVER x
        then: INBOX: x | P: e",

    names_that_end_in_a_wildcard_are_names: "
        before: CREATE \"100%\"; APPEND \"100%\" one
        a: APPEND \"100%\" x; CREATE \"50%\"
        b: APPEND \"100%\" y; CREATE \"50%\"; SUBSCRIBE \"50%\"
        conflict: 19
        then: 100%: one, x, y | 50% | INBOX | 50% is subscribed",
}

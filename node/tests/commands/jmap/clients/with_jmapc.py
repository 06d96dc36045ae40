"""Reads, searches, files and sends mail with jmapc."""

import sys

from jmapc import Client, Email, EmailAddress, EmailBodyPart, EmailBodyValue, EmailQueryFilterCondition, EmailSubmission, Mailbox, Ref
from jmapc.methods import EmailGet, EmailQuery, EmailSet, EmailSubmissionSet, IdentityGet, MailboxGet, MailboxSet, ThreadGet

ADA = "ada@example.org"

client = Client.create_with_password(host=sys.argv[2], user=ADA, password="secret")
inbox = next(mailbox for mailbox in client.request(MailboxGet(ids=None)).data if mailbox.role == "inbox")
search = EmailQuery(filter=EmailQueryFilterCondition(in_mailbox=inbox.id, text="toast marmalade"))
_, emails = client.request([search, EmailGet(ids=Ref("/ids"), fetch_all_body_values=True)], raise_errors=True)
(email,) = emails.response.data
assert email.body_values[email.text_body[0].part_id].value == "Grüße, marmalade\nand toast"
assert client.request(ThreadGet(ids=[email.thread_id])).data[0].email_ids == [email.id]

filed = client.request(MailboxSet(create={"filed": Mailbox(name="Filed")})).created["filed"].id
draft = Email(
    mailbox_ids={filed: True},
    mail_from=[EmailAddress(email=ADA)],
    to=email.mail_from,
    subject="Thanks",
    body_values={"text": EmailBodyValue(value="Thank you.")},
    text_body=[EmailBodyPart(part_id="text", type="text/plain")],
)
identity = client.request(IdentityGet()).data[0]
_, sent = client.request(
    [
        EmailSet(create={"draft": draft}, update={email.id: {"mailboxIds": {filed: True}, "keywords/$seen": True}}),
        EmailSubmissionSet(create={"send": EmailSubmission(email_id="#draft", identity_id=identity.id)}),
    ],
    raise_errors=True,
)
assert sent.response.created["send"].id

"""Reads, searches, files and sends mail with jmaplib."""

import sys

from jmap import CreationRef
from jmap.auth import BasicAuth
from jmap.client import JMAPClient

ADA = "ada@example.org"

with JMAPClient.connect(f"http://{sys.argv[1]}/.well-known/jmap", auth=BasicAuth(ADA, "secret")) as client:
    with client.batch() as batch:
        mailboxes = batch.mail.mailbox.get(ids=None)
        identities = batch.submission.identity.get(ids=None)
        found = batch.mail.email.query(filter={"text": "toast marmalade"})
        emails = batch.mail.email.get(ids=found.ref_ids())

    inbox = next(mailbox for mailbox in mailboxes.result.items if mailbox.role == "inbox")
    (email,) = emails.result.items
    assert (inbox.total_emails, email.subject, email.from_[0].name) == (2, "Tables", "Gräce")
    assert client.download(email.attachments[0].blob_id) == b"a,b\n"

    with client.batch() as batch:
        created = batch.mail.mailbox.set(create={"filed": {"name": "Filed"}})
    filed = created.result.created["filed"].id

    draft = {
        "mailboxIds": {filed: True},
        "from": [{"email": ADA}],
        "to": [{"email": email.from_[0].email}],
        "subject": "Thanks",
        "bodyValues": {"text": {"value": "Thank you."}},
        "textBody": [{"partId": "text"}],
    }
    with client.batch() as batch:
        batch.mail.email.set(create={"draft": draft}, update={email.id: {"mailboxIds": {filed: True}, "keywords/$seen": True}})
        sent = batch.submission.email_submission.set(
            create={"send": {"emailId": CreationRef("draft"), "identityId": identities.result.items[0].id}}
        )
        changes = batch.mail.email.changes(since_state=emails.result.state)

    assert "send" in sent.result.created
    assert (len(changes.result.created), list(changes.result.updated)) == (1, [email.id])

// Reads, searches, files and sends mail with jmap-jam.

import assert from "node:assert/strict";

const { JamClient } = await import(process.env.JMAP_JAM);
const [address, , bearerToken] = process.argv.slice(2);
const jam = new JamClient({ sessionUrl: `http://${address}/.well-known/jmap`, bearerToken });
const accountId = await jam.getPrimaryAccount();

const [{ emails }] = await jam.requestMany((calls) => {
  const found = calls.Email.query({ accountId, filter: { text: "toast marmalade" } });
  return { found, emails: calls.Email.get({ accountId, ids: found.$ref("/ids") }) };
});
assert.equal(emails.list.length, 1);
const [email] = emails.list;
const file = await jam.downloadBlob({ accountId, blobId: email.attachments[0].blobId, mimeType: "text/csv", fileName: "a.csv" });
assert.equal(await file.text(), "a,b\n");

const [{ created }] = await jam.api.Mailbox.set({ accountId, create: { filed: { name: "Filed" } } });
const mailboxIds = { [created.filed.id]: true };
const [{ list: identities }] = await jam.api.Identity.get({ accountId });
const { blobId } = await jam.uploadBlob(accountId, new Blob(["1,2\n"], { type: "text/csv" }));
const draft = { mailboxIds, from: [{ email: identities[0].email }], to: email.from, subject: "Thanks", attachments: [{ blobId }] };

const [{ sent }] = await jam.requestMany((calls) => ({
  saved: calls.Email.set({ accountId, create: { draft }, update: { [email.id]: { mailboxIds, "keywords/$seen": true } } }),
  sent: calls.EmailSubmission.set({ accountId, create: { send: { emailId: "#draft", identityId: identities[0].id } } }),
}));
assert.equal(sent.created.send.undoStatus, "final");

// Uses ImapFlow, which enables compression and UTF-8 by itself. Arguments: PORT USER PASSWORD.
const assert = require("node:assert/strict");
const { ImapFlow } = require("imapflow");

async function main([port, user, pass]) {
  const client = new ImapFlow({ host: "127.0.0.1", port, doSTARTTLS: false, auth: { user, pass }, logger: false });
  await client.connect();
  assert.ok(client.enabled.has("UTF8=ACCEPT") || client.enabled.has("IMAP4REV2"));
  await client.mailboxCreate("Größe");
  assert.ok((await client.list()).some((mailbox) => mailbox.path === "Größe"));
  const data = Buffer.alloc(300000, "\0\n\r.\xff", "latin1");
  const head = "Subject: déjà vu\r\nContent-Type: image/png\r\nContent-Transfer-Encoding: binary\r\n\r\n";
  await client.append("Größe", Buffer.concat([Buffer.from(head), data]));
  await client.mailboxOpen("Größe");
  assert.deepEqual(await client.search({ subject: "DÉJÀ" }), [1]);
  const message = await client.fetchOne(1, { envelope: true, bodyParts: ["1"] }, { binary: true });
  assert.equal(message.envelope.subject, "déjà vu");
  assert.ok(message.bodyParts.get("1").equals(data));
  assert.ok(client.socket.bytesRead < data.length / 10, "the connection is compressed");
  await client.messageMove(1, "INBOX");
  assert.equal((await client.status("INBOX", { messages: true })).messages, 1);
  await client.logout();
}

main(process.argv.slice(2));

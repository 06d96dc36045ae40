"""Uses the newer IMAP extensions through IMAPClient. Arguments: PORT USER PASSWORD."""

import sys

from imapclient import IMAPClient

port, user, password = sys.argv[1:]
with IMAPClient("127.0.0.1", int(port), ssl=False) as client:
    client.login(user, password)
    client.create_folder("Entwürfe")
    head = "Subject: same\r\nContent-Transfer-Encoding: base64\r\n\r\n"
    client.multiappend("Entwürfe", [head + "aGVsbG8gd29ybGQ=\r\n", head + "5p2x5Lqs\r\n"])
    client.select_folder("Entwürfe")
    fetched = client.fetch([1], ["BINARY.PEEK[1]", "BINARY.SIZE[1]", "PREVIEW"])[1]
    assert fetched[b"BINARY[1]"] == fetched[b"PREVIEW"] == b"hello world", fetched
    assert fetched[b"BINARY.SIZE[1]"] == 11
    assert client.thread("REFS") == ((1,), (2,))
    assert client.search(["BODY", "京"], "UTF-8") == [2]
    client.close_folder()
    assert client.enable("UTF8=ACCEPT") == [b"UTF8=ACCEPT"]
    client.folder_encode = False
    assert "Entwürfe".encode() in [name for _, _, name in client.list_folders()]

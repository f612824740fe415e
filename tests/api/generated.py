"""Uses the client of openapi-python-client, and prints a chat and its token for the other checks."""

import io
import json
import ssl
import sys

from first_message import Device
from home_client import AuthenticatedClient
from home_client.api.chats import epochs
from home_client.api.messages import append, page
from home_client.api.objects import begin, complete, content, objects, put_chunk
from home_client.api.status import deployment
from home_client.models import Append, BeginUpload, JsonObject, NewMessage
from home_client.types import File

with open(sys.argv[1], encoding="utf-8") as file:
    device = Device(json.load(file))
device.sign_up("generated")
chat, token = device.create_chat("Generated clients")
tls = ssl.create_default_context(cadata=device.home["ca_pem"])
tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
client = AuthenticatedClient(device.home["urls"][0], token=token, verify_ssl=tls, raise_on_unexpected_status=True)

hello = NewMessage(idempotency_key="python", content=JsonObject.from_dict({"text": "hello"}))
assert append.sync(chat, client=client, body=Append(messages=[hello])).messages[0].id == 1
assert page.sync(chat, client=client).messages[0].content["text"] == "hello"

upload = begin.sync(chat, client=client, body=BeginUpload(idempotency_key="file", length=2))
assert put_chunk.sync_detailed(chat, upload.id, 0, client=client, body=File(io.BytesIO(b"\0\xff"))).status_code == 204
assert complete.sync(chat, upload.id, client=client).id == upload.id
assert objects.sync(chat, client=client).objects[0].id == upload.id
assert content.sync(chat, upload.id, client=client).payload.read() == b"\0\xff"

assert len(epochs.sync(chat, client=client).epochs[0].holders) >= 2
assert len(deployment.sync(client=client).clusters) == 4
assert page.sync("0" * 64, client=client).code == "grant_chat"
print(chat, upload.id, device.grant("write", chat))

#!/usr/bin/env python3
"""Signs up with the trial login of `quorate dev`, creates a chat, and sends a message.

    pip install blake3 cryptography
    python3 first_message.py ~/.local/state/quorate/dev/trust.json

first-message.md explains each step.
"""

import base64
import hashlib
import http.client
import json
import secrets
import ssl
import sys
import time
from urllib.parse import parse_qs, urlencode, urlsplit

from blake3 import blake3
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey


def now_ms():
    return time.time_ns() // 1_000_000


def derive(label, data):
    return blake3(data, derive_key_context=label).hexdigest()


def base64url(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def send(method, url, body, headers, ca_pem=None):
    """Returns the headers and the body of a reply. It follows no redirect."""
    parts = urlsplit(url)
    if parts.scheme == "https":
        tls = ssl.create_default_context(cadata=ca_pem)
        # Python 3.13 asks for extensions that a private CA need not have.
        tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        connection = http.client.HTTPSConnection(parts.netloc, timeout=60, context=tls)
    else:
        connection = http.client.HTTPConnection(parts.netloc, timeout=60)
    connection.request(method, parts._replace(scheme="", netloc="").geturl(), body, headers)
    reply = connection.getresponse()
    text = reply.read().decode()
    if reply.status >= 400:
        sys.exit(f"{method} {url}: {reply.status} {text}")
    return reply.headers, text


class Device:
    def __init__(self, trust):
        self.deployment = trust["deployment"]
        self.home = trust["homes"][0]
        self.authority = next(a for a in trust["authorities"] if a["sign_in_urls"])
        self.key = Ed25519PrivateKey.generate()
        self.public = self.key.public_key().public_bytes_raw()
        self.id = derive("quorate/device-id/1", self.public)
        self.account = None

    def sign(self, label, value):
        """Returns a signed statement."""
        payload = json.dumps(value)
        signed = label.encode() + b"\0" + bytes.fromhex(self.deployment) + payload.encode()
        signature = {"key": self.public.hex(), "signature": self.key.sign(signed).hex()}
        return {"payload": payload, "signatures": [signature]}

    def call_service(self, call, **more):
        url = self.authority["sign_in_urls"][0]
        request = {"service": url, "at_ms": now_ms(), "call": call, **more}
        body = json.dumps(self.sign("quorate/sign-in/1", request))
        return json.loads(send("POST", f"{url}/v1/calls", body, {})[1])

    def log_in(self, name):
        """Returns the proof of a login. With a real provider, a browser opens `url`."""
        start = {"provider": "trial", "return_to": "http://127.0.0.1:1/"}
        url, query = self.call_service({"start": start})["url"].split("?")
        form = urlencode({"state": parse_qs(query)["state"][0], "name": name})
        headers, _ = send("POST", url, form, {"content-type": "application/x-www-form-urlencoded"})
        redirect = parse_qs(urlsplit(headers["location"]).query)
        if redirect.get("iss") != self.authority["sign_in_urls"][:1] or redirect.get("device") != [self.id]:
            sys.exit("the login was for another service or device")
        ticket = redirect["ticket"][0]
        return self.call_service({"redeem": {"ticket": ticket}})["proof"]

    def sign_up(self, name):
        proof = self.log_in(name)
        genesis = {
            "deployment": self.deployment,
            "home": self.home["name"],
            "authorities": [self.authority["name"]],
            "device": self.public.hex(),
            "expires_ms": now_ms() + 24 * 3600 * 1000,
            "created_ms": now_ms(),
            "nonce": secrets.token_hex(16),
        }
        statement = self.sign("quorate/account/1", {"genesis": genesis})
        self.account = self.call_service({"sign": {"statement": statement}}, proof=proof)["account"]

    def grant(self, action, chat):
        """Returns a bearer token that lets the home use the last 30 days of a chat for ten minutes."""
        secret, now_s = secrets.token_bytes(32), now_ms() // 1000
        public = Ed25519PrivateKey.from_private_bytes(secret).public_key()
        header = {"alg": "EdDSA", "typ": "quorate-grant+jwt", "kid": self.id}
        claims = {
            "iss": self.account,
            "dep": self.deployment,
            "home": self.home["name"],
            "act": [action],
            "chats": [chat],
            "nbf": now_s - 60,
            "exp": now_s + 600,
            "secret_sha256": hashlib.sha256(secret).hexdigest(),
            "secret_ed25519": public.public_bytes_raw().hex(),
        }
        text = ".".join(base64url(json.dumps(part).encode()) for part in (header, claims))
        return f"{text}.{base64url(self.key.sign(text.encode()))}~{secret.hex()}"

    def call_home(self, token, method, path, value=None):
        headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
        url, body = self.home["urls"][0] + path, value and json.dumps(value)
        return json.loads(send(method, url, body, headers, self.home["ca_pem"])[1])

    def create_chat(self, title):
        """Returns the chat's id, and a token for writing in it."""
        genesis = {
            "deployment": self.deployment,
            "home": self.home["name"],
            "creator": self.account,
            "device": self.id,
            "public": False,
            "created_ms": now_ms(),
            "nonce": secrets.token_hex(16),
        }
        statement = self.sign("quorate/membership/1", {"genesis": genesis})
        chat = derive("quorate/chat-genesis/1", statement["payload"].encode())
        token = self.grant("write", chat)
        request = {"idempotency_key": secrets.token_hex(16), "profile": {"title": title}, "genesis": statement}
        self.call_home(token, "POST", "/v1/chats", request)
        return chat, token


def main(trust_file):
    with open(trust_file, encoding="utf-8") as file:
        device = Device(json.load(file))
    device.sign_up(f"python{secrets.token_hex(4)}")
    chat, token = device.create_chat("My first chat")
    path = f"/v1/chats/{chat}/messages"
    message = {"idempotency_key": secrets.token_hex(16), "content": {"text": "hello"}}
    device.call_home(token, "POST", path, {"messages": [message]})
    for message in device.call_home(token, "GET", path)["messages"]:
        print(f"message {message['id']}: {message['content']['text']}")


if __name__ == "__main__":
    main(sys.argv[1]) if len(sys.argv) == 2 else sys.exit(__doc__)

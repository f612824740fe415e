#!/usr/bin/env python3
"""Signs up with the trial login of `quorate dev`, creates a chat, and sends a message.

    pip install blake3 cryptography
    python3 first_message.py ~/.local/state/quorate/dev/trust.json

first-message.md explains each step. `--check-vectors` checks this client against vectors/ instead.
"""

import base64
import hashlib
import http.client
import json
import re
import secrets
import ssl
import sys
import time
from pathlib import Path
from urllib.parse import parse_qs, urlencode, urlsplit

from blake3 import blake3
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey


def now_ms():
    return time.time_ns() // 1_000_000


def derive(label, data):
    return blake3(data, derive_key_context=label).hexdigest()


def public_text(key):
    return "ed25519:" + key.public_key().public_bytes_raw().hex()


def canonical(value):
    """Returns the one spelling of a payload. A field without a value is left out."""
    if isinstance(value, dict) and all(name.isascii() for name in value):
        members = (f"{canonical(name)}:{canonical(value[name])}" for name in sorted(value) if value[name] is not None)
        return "{" + ",".join(members) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(canonical, value)) + "]"
    if isinstance(value, str) or (isinstance(value, int) and 0 <= value < 2**53):
        return json.dumps(value, ensure_ascii=False)
    raise ValueError(f"a payload cannot have {value!r}")


def without_level(payload):
    """Returns the JSON inside a statement of a later feature level. Any other payload is its own JSON."""
    match = re.fullmatch(r'\{"level":([1-9][0-9]{0,9}),"payload":(.*)\}', payload, re.DOTALL)
    return match[2] if match and 3 < int(match[1]) < 2**32 else payload


def judge_genesis(payload, home):
    """Says what to do with a chat that somebody else has created: use, update or refuse."""
    payload = without_level(payload)
    try:
        value = json.loads(payload)
        genesis = value["genesis"]
        if canonical(value) != payload or genesis["home"] != home or not re.fullmatch("[0-9a-f]{64}", genesis["creator"]):
            return "refuse"
        [kind] = [genesis["kind"]] if isinstance(genesis["kind"], str) else genesis["kind"]
        is_known = kind in ("own", "settings", "archive", "dialogue", "group", "channel") and genesis["requires"] == []
        return "use" if is_known else "update"
    except (ValueError, KeyError, TypeError, RecursionError):
        return "refuse"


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


class Signer:
    def __init__(self, deployment, key):
        self.deployment, self.key = deployment, key
        self.public = public_text(key)
        self.id = derive("quorate/device-id/1", self.public.encode())

    def sign(self, label, value):
        """Returns a signed statement."""
        payload = canonical(value)
        signed = label.encode() + b"\0" + bytes.fromhex(self.deployment) + payload.encode()
        signature = {"key": self.public, "signature": self.key.sign(signed).hex()}
        return {"payload": payload, "signatures": [signature]}

    def sign_grant(self, claims):
        """Returns a JSON Web Signature. Unlike a statement, it may have its fields in any order."""
        header = {"alg": "EdDSA", "typ": "quorate-grant+jwt", "kid": self.id}
        text = ".".join(base64url(json.dumps(part, separators=(",", ":")).encode()) for part in (header, claims))
        return f"{text}.{base64url(self.key.sign(text.encode()))}"


class Device(Signer):
    def __init__(self, trust):
        super().__init__(trust["deployment"], Ed25519PrivateKey.generate())
        self.home = trust["homes"][0]
        self.authority = next(a for a in trust["authorities"] if a["sign_in_urls"])
        self.account = None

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
            "device": self.public,
            "expires_ms": now_ms() + 24 * 3600 * 1000,
            "created_ms": now_ms(),
            "nonce": secrets.token_hex(16),
            "requires": [],
        }
        statement = self.sign("quorate/account/1", {"genesis": genesis})
        self.account = self.call_service({"sign": {"statement": statement}}, proof=proof)["account"]

    def grant(self, action, chat):
        """Returns a bearer token that lets the home use the last 30 days of a chat for ten minutes."""
        secret, now_s = secrets.token_bytes(32), now_ms() // 1000
        claims = {
            "iss": self.account,
            "dep": self.deployment,
            "home": self.home["name"],
            "act": [action],
            "chats": [chat],
            "nbf": now_s - 60,
            "exp": now_s + 600,
            "secret_sha256": hashlib.sha256(secret).hexdigest(),
            "secret_public": public_text(Ed25519PrivateKey.from_private_bytes(secret)),
        }
        return f"{self.sign_grant(claims)}~{secret.hex()}"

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
            "kind": "group",
            "public": False,
            "created_ms": now_ms(),
            "nonce": secrets.token_hex(16),
            "requires": [],
        }
        statement = self.sign("quorate/membership/1", {"genesis": genesis})
        chat = derive("quorate/chat-genesis/1", statement["payload"].encode())
        token = self.grant("write", chat)
        request = {"idempotency_key": secrets.token_hex(16), "profile": {"name": title}, "genesis": statement}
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


def check_vectors():
    def load(name):
        return json.loads((Path(__file__).parent / "vectors" / f"{name}.json").read_text("utf-8"))

    def signer(deployment, seed):
        return Signer(deployment, Ed25519PrivateKey.from_private_bytes(bytes.fromhex(seed)))

    def check(name, got, expected):
        if got != expected:
            sys.exit(f"{name}: expected {expected}, got {got}")

    for file in map(load, ("statements", "deletions")):
        device = signer(file["deployment"], file["device"]["seed"])
        for case in file["statements"]:
            signatures = [{"key": file["device"]["public"], "signature": case["signature"]}]
            signed = device.sign(case["label"], json.loads(case["payload"]))
            check(case["name"], signed, {"payload": case["payload"], "signatures": signatures})
            for field, label in [("hash", "statement-hash"), ("account", "account-genesis"), ("chat", "chat-genesis")]:
                if field in case:
                    check(case["name"], derive(f"quorate/{label}/1", case["payload"].encode()), case[field])
    file = load("sign-in")
    call = signer(file["deployment"], file["seed"]).sign("quorate/sign-in/1", json.loads(file["call"]["payload"]))
    check("call", call, file["call"])
    file = load("grants")
    for case in file["vectors"]:
        if "refused" not in case:
            check(case["name"], signer(None, file["device"]["seed"]).sign_grant(case["payload"]), case["compact"])
    file = load("spelling")
    for case in file["canonical"]:
        check(case["payload"], canonical(case["value"]), case["payload"])
    for case in file["chats"]:
        check(case["name"], judge_genesis(case["payload"], "ae"), case["client"])
    for case in load("levels")["payloads"]:
        check(case["name"], without_level(case["payload"]), case["json"])
    print("All vectors pass.")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    check_vectors() if sys.argv[1] == "--check-vectors" else main(sys.argv[1])

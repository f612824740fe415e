// Other signers spell their statements in every way that custodians accept.

import assert from "node:assert/strict";
import { it } from "node:test";
import { HOME, eventually } from "@quorate/harness";
import { loadIdentity } from "../../src/accounts/deployment.ts";
import { hex, random } from "../../src/core/bytes.ts";
import { ACCOUNT, MEMBERSHIP, chatId, signStatement } from "../../src/core/statement.ts";
import { hasCode } from "../../src/core/tasks.ts";
import { Clock } from "../../src/net/clock.ts";
import { Grants } from "../../src/net/grants.ts";
import { memoryStore } from "../../src/node/index.ts";
import { type Device, Wire, type World, callOf } from "./world.ts";

/** Acts with a device's key, past the SDK. */
async function hijack(world: World, { me, store }: Device) {
  const { key } = (await loadIdentity(store))!;
  const { id, homeUrls, trust } = world.deployment;
  const { homes } = JSON.parse(trust);
  const grants = new Grants(key, { iss: me.account, dep: id, home: homes[0].name }, new Clock());
  async function call(path: string, json?: object, chats: string[] = []): Promise<any> {
    const grant = grants.get({ act: json ? "write" : "read", chats });
    const response = await fetch(homeUrls[0] + path, {
      headers: { authorization: await grant.authorization, "content-type": "application/json" },
      ...(json && { method: "POST", body: JSON.stringify(json) }),
    });
    const reply = await response.json();
    assert.ok(response.ok, JSON.stringify(reply));
    return reply;
  }
  return { call, sign: (label: string, fields: object) => signStatement(label, id, fields, [key]) };
}

export function attacks(get: () => { world: World }): void {
  it("shows a stranger's dialogue, which has only one spelling", async () => {
    const { world } = get();
    const victim = await world.signIn("vic");
    const stranger = await world.signIn("sam");
    const { call, sign } = await hijack(world, stranger);
    const fields = {
      ...{ deployment: world.deployment.id, home: HOME, device: stranger.me.device },
      ...{ kind: { dialogue: { with: victim.me.account } }, public: false, requires: [] },
      ...{ creator: stranger.me.account, created_ms: Date.now(), nonce: hex(random(16)) },
    };
    const create = async (change: object) => {
      const genesis = await sign(MEMBERSHIP, { genesis: { ...fields, ...change } });
      const chat = chatId(genesis.payload);
      await call("/v1/chats", { idempotency_key: chat, profile: {}, genesis }, [chat]);
      return chat;
    };
    await assert.rejects(create({ creator: fields.creator.toUpperCase() }), /spelling/);
    await assert.rejects(create({ kind: { dialogue: [victim.me.account] } }), /spelling/);
    const chat = await create({});
    await stranger.me.chat(chat).send({ text: "hello" });
    const [row] = await victim.me.chats();
    assert.deepEqual([row?.id, row?.partner], [chat, stranger.me.account]);
  });

  it("recovers after a thief's revocations, which have only one spelling", async () => {
    const { world } = get();
    const recover = (code: string) =>
      world.signIn("tia", {
        chooseAccess: async () => ({ method: "recover", code, keepDevices: true }),
      });
    const stolen = await world.signIn("tia");
    const other = await recover(stolen.code);
    const owner = await recover(other.code);
    const { account } = stolen.me;
    const { call, sign } = await hijack(world, stolen);
    const path = `/v1/accounts/${account}/statements`;
    const revoke = async ({ me }: Device) => {
      const change = { revoke: { device: me.device, keeps: [], ends_veto: true } };
      const restriction = { account, at_ms: Date.now(), change };
      const asList = await sign(ACCOUNT, { restriction: Object.values(restriction) });
      await assert.rejects(call(path, { statement: asList }), /spelling/);
      const { payload, signatures } = await sign(ACCOUNT, { restriction });
      const upper = signatures.map((each) => ({
        ...each,
        signature: each.signature.toUpperCase(),
      }));
      await assert.rejects(call(path, { statement: { payload, signatures: upper } }), /malformed/);
      await call(path, { statement: { payload, signatures } });
    };
    await revoke(other);
    await revoke(stolen);

    const changes = owner.me.changes();
    for await (const change of changes) {
      if (change.type === "offline") assert.ok(!hasCode(change.error, "malformed_answer"));
      if (change.type === "notice") break;
    }
    assert.deepEqual(
      (await owner.me.notices()).map(({ kind, device }) => [kind, device]),
      [stolen, other].map(({ me }) => ["device_revoked", me.device]),
    );
    const back = await world.signIn("tia", {
      chooseAccess: async () => ({ method: "recover", code: owner.code }),
    });
    assert.equal(back.me.account, account);
  });

  it("revokes a device that the service hides from a recovery", async () => {
    const { world } = get();
    const stolen = await world.signIn("uma");
    const wire = new Wire();
    wire.intercept = async (request, pass) => {
      if (callOf(request)[0] !== "account") return pass();
      const reply: any = await (await pass()).json();
      return Response.json({ ...reply, state: { ...reply.state, devices: [] } });
    };
    const chooseAccess = async () => ({ method: "recover", code: stolen.code }) as const;
    const { me } = await world.signIn("uma", { chooseAccess }, memoryStore(), wire);
    assert.deepEqual(
      (await me.devices()).map(({ state }) => state),
      ["revoked", "live"],
    );
    await eventually(() =>
      assert.rejects(stolen.me.chats(), { kind: "signed_out" }).then(() => true),
    );
  });
}

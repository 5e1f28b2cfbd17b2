import { describe, expect, test } from "bun:test";
import { endMembership } from "../../../../agent/node/lifecycle/member.ts";
import { rebuild } from "../../../../agent/node/lifecycle/rebuilding.ts";
import { followRole } from "../../../../agent/node/lifecycle/role.ts";
import type { NodeRole } from "../../../../core/objects/node.ts";
import { fakeLife } from "../fake-lifecycle.ts";

const PROMOTION = [
  "save certificate of a manager",
  "remove manager's state",
  "start threads",
  "listen",
];
const END_OF_MANAGER = ["close port", "stop what works beside", "stop threads"];

/** Assigns the role and waits until the node has applied it. */
async function become({ life, certified }: ReturnType<typeof fakeLife>, role: NodeRole) {
  const { state } = life.now;
  if (state.type !== "member") throw new Error("Only members are told a role");
  certified.role = role;
  followRole(life, state, role);
  await life.exclusive(async () => undefined);
}

describe("followRole()", () => {
  test("a promoted node starts its manager once it has the certificate, and a demoted one deletes its manager data", async () => {
    const fake = fakeLife();
    const member = fake.member("worker");
    await become(fake, "manager");
    expect(fake.done).toEqual(PROMOTION);
    expect(member.duty.type).toBe("manager");
    await become(fake, "worker");
    expect(fake.done.slice(PROMOTION.length)).toEqual([
      "save certificate of a worker",
      ...END_OF_MANAGER,
      "remove what only managers have",
    ]);
    expect(member.duty.type).toBe("worker");
  });

  test("a manager that cannot listen leaves no thread behind, and is tried again", async () => {
    const fake = fakeLife();
    const member = fake.member("worker");
    fake.failing.add("listen");
    await become(fake, "manager");
    expect(fake.done.slice(-3)).toEqual(["listen", "stop what works beside", "stop threads"]);
    expect(member.duty.type).toBe("worker");
    await become(fake, "manager");
    expect(member.duty.type).toBe("manager");
    await endMembership(fake.life, member);
  });

  test("a node that was waiting for a rebuild manages again after a demotion and a promotion", async () => {
    const fake = fakeLife();
    const member = fake.member("manager");
    fake.life.deps.files.putLogAside();
    rebuild(fake.life, member);
    await become(fake, "manager");
    expect(member.duty.type).toBe("rebuilding");
    await become(fake, "worker");
    expect(member.duty.type).toBe("worker");
    await become(fake, "manager");
    expect(member.duty.type).toBe("manager");
    await endMembership(fake.life, member);
  });

  test("a node that has left ignores role changes", async () => {
    const fake = fakeLife();
    const member = fake.member("worker");
    await endMembership(fake.life, member);
    followRole(fake.life, member, "manager");
    await fake.life.exclusive(async () => undefined);
    expect(fake.done).toEqual([]);
  });
});

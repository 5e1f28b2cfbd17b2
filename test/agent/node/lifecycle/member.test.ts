import { describe, expect, test } from "bun:test";
import { becomeMember, useClock } from "../../../../agent/node/lifecycle/member.ts";
import { fakeLife, tlsOf } from "../fake-lifecycle.ts";

describe("a member", () => {
  test("runs its jobs by the cluster's time, at startup and after corrections", () => {
    const { life, done, local, member } = fakeLife();
    const { identity } = member("worker");
    expect(done).toEqual([]);
    const clock = { aheadMs: -1_000_000, isGuess: true };
    becomeMember(life, { identity, tls: { ...tlsOf("worker"), clock }, local });
    useClock(life.now, { aheadMs: 2_000_000 });
    expect(done).toEqual([
      "run jobs by a clock that is -1000000 ms ahead",
      "run jobs by a clock that is 2000000 ms ahead",
    ]);
  });
});

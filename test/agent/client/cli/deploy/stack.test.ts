import { expect, test } from "bun:test";
import { diffFields } from "../../../../../agent/specs/stacks/diff.ts";
import { renderPlan } from "../../../../../agent/client/cli/deploy/plan-text.ts";

const plan = (Fields: { Path: string; From?: unknown; To?: unknown }[]) => ({
  Name: "shop",
  Revision: 2,
  IsChange: true,
  Token: "t",
  Warnings: [],
  Changes: [{ Kind: "service" as const, Name: "shop_db", Action: "update" as const, Fields }],
});
const mount = (Source: string) => ({
  Type: "bind",
  Target: `/var/lib/${"long/".repeat(20)}data`,
  Source,
  ReadOnly: true,
});

test("a plan shows where long values differ", () => {
  const [, went, came] = renderPlan(
    plan([
      { Path: "Mounts", From: mount("/srv/a") },
      { Path: "Mounts", To: mount("/srv/b") },
    ]),
  ).split("\n");
  expect(went).toStartWith('    Mounts: - {"Type":"bind","Targ…');
  expect(went).toContain('"Source":"/srv/a"');
  expect(came).toContain('"Source":"/srv/b"');
});

test("a plan truncates long values and shows short values in full", () => {
  const [, long, short] = renderPlan(
    plan([
      { Path: "Env", To: `A=${"x".repeat(200)}` },
      { Path: "Image", From: "a", To: "b" },
    ]),
  ).split("\n");
  expect(long).toBe(`    Env: + "A=${"x".repeat(77)}…`);
  expect(short).toBe('    Image: "a" → "b"');
});

test("a plan masks credentials unless it is asked not to", () => {
  const Fields = [
    { Path: "Env", To: "STRIPE_KEY=sk_1" },
    { Path: "TaskTemplate.ContainerSpec.Env", From: "URL=postgres://app:sk_2@db" },
    { Path: "Labels.api-token", From: "sk_3", To: "sk_4" },
    { Path: "Args", To: ["--password", "sk_5"] },
  ];
  const count = (showValues: boolean) =>
    renderPlan(plan(Fields), true, { showValues }).match(/sk_/g)?.length;
  expect([count(false), count(true)]).toEqual([undefined, 5]);
});

test("a plan masks a changed argument after its flag, and well-known forms of credentials", () => {
  const Env = ["A=sk_live_hush", "B=u:hush@tcp(db)/x", "SLACK_WEBHOOK_URL=https://a.test/hush"];
  const Fields = diffFields(
    { Args: ["--requirepass", "hush1"] },
    { Args: ["--requirepass", "hush2"], Env, Test: ["mysqladmin ping -phush"] },
  ).map(({ path, from, to }) => ({ Path: path, From: from, To: to }));
  expect(renderPlan(plan(Fields))).not.toContain("hush");
});

test("a rollback's plan advises no token", () => {
  expect(renderPlan(plan([]), false, { plan: true })).not.toContain("--token");
});

test.each(["mysqladmin ping -p", "redis-cli -a "])("a plan masks the password after %s", (line) => {
  const spec = (text: string) => ({ Test: ["CMD", ...text.split(" ")], Args: [text] });
  const Fields = diffFields(spec(`${line}hush1`), spec(`${line}hush2`)).map(
    ({ path, from, to }) => ({ Path: path, From: from, To: to }),
  );
  expect(renderPlan(plan(Fields))).not.toContain("hush");
});

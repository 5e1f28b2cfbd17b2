import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { join } from "node:path";
import { createClusterApi } from "../../../../../agent/client/api-client.ts";
import { openRegistryAuth } from "../../../../../agent/platform/sealing/vault.ts";
import { composeToModel } from "../../../../../agent/specs/stacks/compose/compose.ts";
import type { ProjectInput } from "../../../../../agent/specs/stacks/compose/model.ts";
import { digestName } from "../../../../../agent/specs/stacks/compose/names.ts";
import { ClusterError } from "../../../../../core/errors.ts";
import { seededRandom } from "../../../../fixtures/random.ts";
import { serveCluster } from "../../../client/cli/served-cluster.ts";
import { type ApiLab, at, createLab } from "../../lab.ts";

const COMPOSE = `
services:
  web:
    image: busybox:1
    environment: { A: "\${A:-1}" }
    secrets: [key]
secrets:
  key: { file: ./key }
`;
const request = (set: Record<string, unknown> = {}) => ({
  Files: [{ Name: "compose.yaml", Text: COMPOSE }],
  Contents: { "./key": btoa("hush") },
  ...set,
});

let lab: ApiLab;
beforeEach(() => {
  lab = createLab();
});
afterEach(() => lab.engine.stop());
const stack = (method: string, path = "", body?: unknown, type = "application/json") =>
  lab.call(method, `/shoal/v1/stacks/shop${path}`, body, { "content-type": type });
const services = () => lab.ports.rows.services().map(({ spec }) => spec);

describe("stacks", () => {
  test("warn once about a published port that a program of the host holds", async () => {
    lab.ports.hostPorts = async () => [22, 8120];
    const Text = 'services: { web: { image: "busybox:1", ports: ["8120:80", "8121:81"] } }';
    const body = { Files: [{ Name: "compose.yaml", Text }] };
    expect((await stack("PUT", "", body)).text).toContain("shop_web publishes 8120, on which");
    expect((await stack("POST", "/plan", body)).text).not.toContain("another program");
  });

  test("a deployment that only undoes a manual change says that it creates no revision", async () => {
    expect((await stack("PUT", "", request())).body).not.toHaveProperty("IsRepetition");
    await lab.call("DELETE", `/services/${services()[0]?.Name}`);
    expect((await stack("PUT", "", request())).body).toMatchObject({
      Revision: 1,
      IsChange: true,
      IsRepetition: true,
    });
  });

  test("keep the virtual IP of a service that docker service rm removes", async () => {
    await stack("PUT", "", request());
    const [service = expect.unreachable()] = lab.ports.rows.services();
    const virtualIps = [{ networkId: "n", address: "10.0.1.4" }];
    const endpoint = { specVersion: 0, mode: "vip" as const, ports: [], virtualIps };
    lab.ports.put("service", { ...service, endpoint });
    await lab.call("DELETE", `/services/${service.id}`);
    const { formerVips } = lab.ports.rows.stackByName("shop") ?? {};
    expect(formerVips).toMatchObject(virtualIps);
  });

  test("let many of their services be removed at once", async () => {
    const names = Array.from({ length: 12 }, (_, index) => `s${index}: { image: "busybox:1" }`);
    await stack("PUT", "", { Files: [{ Name: "c.yaml", Text: `services: { ${names.join()} }` }] });
    const all = lab.ports.rows.services();
    for (const [index, service] of all.entries()) {
      const virtualIps = [{ networkId: "n", address: `10.0.1.${index + 2}` }];
      const endpoint = { specVersion: 0, mode: "vip" as const, ports: [], virtualIps };
      lab.ports.put("service", { ...service, endpoint });
    }
    // A commit takes a while, in which the other requests read the stack.
    const propose = lab.ports.propose.bind(lab.ports);
    lab.ports.propose = (...args) => Bun.sleep(5).then(() => propose(...args));
    const replies = await Promise.all(all.map(({ id }) => lab.call("DELETE", `/services/${id}`)));
    expect(replies.map(({ status }) => status)).toEqual(all.map(() => 200));
    expect(lab.ports.rows.stackByName("shop")?.formerVips).toHaveLength(12);
  });

  test("are planned, deployed, shown, rolled back and removed", async () => {
    const plan = await stack("POST", "/plan", request());
    expect(plan).toMatchObject({ status: 200, body: { Revision: 1, IsChange: true } });
    expect(lab.ports.proposed).toEqual([]);
    const first = await stack("PUT", "", request({ Token: at(plan.body, "Token") }));
    expect(first).toMatchObject({ status: 200, body: { Revision: 1, IsChange: true } });
    expect(lab.ports.proposed).toHaveLength(1);
    expect(await stack("PUT", "", request())).toMatchObject({ body: { IsChange: false } });
    await stack("PUT", "", request({ Env: { A: "2" } }));
    expect(services()[0]?.TaskTemplate.ContainerSpec.Env).toEqual(["A=2"]);
    const shown = await stack("GET");
    expect(shown.body).toMatchObject({
      Name: "shop",
      Revision: 2,
      ServiceCount: 1,
      Services: [{ Name: "shop_web", Desired: 1, Running: 0 }],
      Revisions: [{ Number: 1 }, { Number: 2 }],
      Files: [{ Text: COMPOSE }],
    });
    expect(shown.text).not.toContain(btoa("hush"));
    expect((await stack("POST", "/rollback?plan=1")).body).toMatchObject({ IsChange: true });
    expect((await stack("POST", "/rollback")).body).toMatchObject({ Revision: 3 });
    expect(services()[0]?.TaskTemplate.ContainerSpec.Env).toEqual(["A=1"]);
    expect((await stack("GET", "/revisions/2")).body).toMatchObject({ Number: 2, Services: 1 });
    expect((await lab.call("GET", "/shoal/v1/stacks")).body).toMatchObject([{ Name: "shop" }]);
    expect((await stack("DELETE")).status).toBe(204);
    expect([services(), lab.ports.rows.stacks()]).toEqual([[], []]);
  });

  test("a secret's name does not follow from its data, and a released name is kept", async () => {
    const { rows, vault } = lab.ports;
    const setLevel = (level: number) => lab.ports.put("cluster", { ...rows.cluster()!, level });
    const plain = (text: string) => digestName("shop_key", Buffer.from(text), undefined);
    const deploy = async (text: string) => {
      const reply = await stack("PUT", "", request({ Contents: { "./key": btoa(text) } }));
      const [{ SecretName } = {}] = services()[0]?.TaskTemplate.ContainerSpec.Secrets ?? [];
      return [at(reply.body, "IsChange"), SecretName];
    };
    setLevel(3);
    expect(await deploy("old")).toEqual([true, plain("old")]);
    setLevel(4);
    expect(await deploy("old")).toEqual([false, plain("old")]);
    const [, name] = await deploy("new");
    expect(name).toMatch(/^shop_key-[0-9a-f]{10}$/);
    expect(JSON.stringify([rows.stacks(), rows.secrets(), services()])).not.toContain(plain("new"));
    vault.createKey(0);
    vault.createKey(Date.now());
    expect(await deploy("new")).toEqual([false, name]);
    await deploy("newer");
    await stack("POST", "/rollback");
    expect(services()[0]?.TaskTemplate.ContainerSpec.Secrets?.[0]?.["SecretName"]).toBe(name);
  });

  test("only generated names of secrets are keyed, also in labels and a project's paths", async () => {
    const long = "k".repeat(70);
    const Text = `
services:
  web:
    image: busybox:1
    volumes: ["./a.key:/a.key:ro"]
    secrets: [named, ${long}1, ${long}2]
    deploy:
      labels: { shoal.ingress.host: a.test, shoal.ingress.port: 80, shoal.ingress.basic-auth: users }
secrets:
  named: { file: key, name: named-0123456789 }
  users: { file: key }
  ${long}1: { file: key }
  ${long}2: { file: key }
`;
    const Paths = { "a.key": { Type: "file", Files: [{ Name: "", IsExecutable: false }] } };
    const Contents = { key: btoa("ann:1"), "a.key": btoa("x") };
    const body = { Files: [{ Name: "compose.yaml", Text }], Contents, Project: { Paths } };
    const input = { stack: "shop", files: [{ name: "compose.yaml", text: Text }], env: {} };
    const project = { Files: ["compose.yaml"], Profiles: [], Paths } as ProjectInput;
    const plain = composeToModel({ ...input, contents: Contents, project }).model.secrets;
    const reply = await stack("PUT", "", body);
    expect(reply).toMatchObject({ status: 200 });
    expect(lab.ports.rows.secrets()).toHaveLength(5);
    const shown = JSON.stringify([reply.body, lab.ports.rows.stacks(), services()]);
    expect(plain.map(({ Name }) => Name).filter((it) => shown.includes(it))).toEqual([
      "named-0123456789",
    ]);
  });

  test("accept a raw Compose file as the request body", async () => {
    const text = "services:\n  one: { image: 'busybox:1' }\n";
    const put = await stack("PUT", "?prune=0&resolve-image=never", text, "application/yaml");
    expect(put).toMatchObject({ status: 200, body: { Revision: 1 } });
    expect(services().map(({ Name }) => Name)).toEqual(["shop_one"]);
  });

  test("a rollback gives credentials to recreated services, and others keep theirs", async () => {
    const auth = (text: string) => ({ RegistryAuth: { "docker.io": btoa(text) } });
    const stored = (name: string) =>
      lab.ports.rows.serviceByName(name)?.spec.TaskTemplate.ContainerSpec.PullOptions?.RegistryAuth;
    const opened = (name: string) => openRegistryAuth(lab.ports.vault, stored(name) ?? "");
    const other = "services:\n  other: { image: 'busybox:1' }\n";
    await stack("PUT", "", request(auth("first")));
    await stack("PUT", "", { Files: [{ Name: "f", Text: other }], ...auth("other") });
    const back = await stack("POST", "/rollback", auth("second"));
    expect([back.status, opened("shop_web")]).toEqual([200, btoa("second")]);
    await stack("PUT", "", request({ Env: { A: "2" } }));
    expect((await stack("POST", "/rollback", {})).status).toBe(200);
    expect(opened("shop_web")).toBe(btoa("second"));
    expect(JSON.stringify(lab.ports.rows.stacks())).not.toContain(btoa("second"));
  });

  test.each([
    ["a project", { Project: {} }],
    ["a stack", {}],
  ])("the former registry of %s never gets the new one's credentials", async (_title, more) => {
    const asked = new Set<string>();
    lab.ports.declaredVolumes = async (image, auth) => {
      asked.add(`${image} ${auth}`);
      return [];
    };
    for (const registry of ["old.example", "new.example"]) {
      const Text = `services: {db: {image: ${registry}/db, deploy: {labels: [shoal.stateful=true]}}}`;
      const body = { Files: [{ Name: "compose.yaml", Text }], ResolveImage: "never", ...more };
      const RegistryAuth = { "new.example": "login" };
      expect((await stack("PUT", "", { ...body, RegistryAuth })).status).toBe(200);
    }
    expect([...asked]).toEqual(["old.example/db undefined", "new.example/db login"]);
  });

  test("a deployment is planned again after a concurrent change", async () => {
    const { propose } = lab.ports;
    let refusals = 2;
    lab.ports.propose = async (actions) => {
      if (refusals-- > 0) throw new ClusterError("version-conflict", "it has changed");
      return propose(actions);
    };
    expect((await stack("PUT", "", request())).status).toBe(200);
    refusals = 99;
    expect((await stack("PUT", "", request({ Env: { A: "3" } }))).status).toBe(500);
  });

  test.each([
    ["GET", "", undefined, 404, "stack shop not found"],
    ["POST", "/rollback", undefined, 404, "stack shop not found"],
    ["POST", "/rollback", { RegistryAuth: [] }, 400, "invalid value for RegistryAuth"],
    ["POST", "/rollback", { Prune: false }, 400, "Unrecognized key: "],
    ["PUT", "", request({ Prun: false }), 400, "Unrecognized key: "],
    ["DELETE", "", undefined, 404, "stack shop not found"],
    ["PUT", "", { Files: [] }, 400, "invalid value for Files"],
    ["PUT", "", request({ ResolveImage: "often" }), 400, "invalid value for ResolveImage"],
    ["PUT", "", request({ Contents: { a: "%" } }), 400, "invalid value for Contents.a"],
    ["PUT", "", request({ Token: "0" }), 409, "plan 0 is out of date"],
    ["PUT", "", request({ Contents: {} }), 400, "./key"],
    ["PUT", "", { Files: [{ Name: "a", Text: "services: [" }] }, 400, "a:1"],
  ] as const)(
    "%s %s %j is rejected and changes nothing",
    async (method, path, body, status, text) => {
      const answer = await stack(method, path, body);
      expect([answer.status, answer.text]).toEqual([status, expect.stringContaining(text)]);
      expect(lab.ports.proposed).toEqual([]);
    },
  );

  test("an outdated plan is rejected with a reason code, which the client receives", async () => {
    const cluster = await serveCluster();
    try {
      const api = createClusterApi({ type: "unix", path: join(cluster.dir, "api.sock") });
      const body = request({ Token: "0" });
      const error = await api
        .json("/shoal/v1/stacks/blog", { method: "PUT", body })
        .catch((cause: unknown) => cause);
      expect(error).toMatchObject({ details: { status: 409, reason: "plan-outdated" } });
    } finally {
      await cluster.stop();
    }
  });

  test("the error distinguishes a stack deployed by another client from a missing one", async () => {
    await lab.createService({ Name: "shop_x", Labels: { "com.docker.stack.namespace": "shop" } });
    expect((await stack("GET")).text).toContain("its services were deployed by another client");
  });

  test("1,000 corrupted files are planned or rejected with a message, never with an internal error", async () => {
    const bugs: string[] = [];
    lab.ports.reportBug = (where, error) => void bugs.push(`${where}: ${String(error)}`);
    const random = seededRandom(2026);
    const below = (limit: number) => Math.floor(random.next() * limit);
    const pieces = [
      "{",
      "]",
      "\t",
      "\n  ",
      "&a",
      "*a",
      "<<: *a",
      "${",
      "$",
      "${A:?x}",
      "!!binary",
      "0x9",
      "~",
      "'",
      "\u0000",
    ];
    for (let i = 0; i < 1_000; i += 1) {
      let text = COMPOSE;
      for (let edits = 1 + below(3); edits > 0; edits -= 1) {
        const from = below(text.length);
        const put = below(3) === 0 ? "" : (pieces[below(pieces.length)] ?? "");
        text = text.slice(0, from) + put + text.slice(from + below(4));
      }
      const answer = await stack(
        "POST",
        "/plan",
        request({ Files: [{ Name: "f", Text: text }], ResolveImage: "never" }),
      );
      const isGood = answer.status === 200 || (answer.status >= 400 && answer.status < 500);
      if (!isGood || !(answer.status === 200 || at(answer.body, "message"))) {
        throw new Error(`${answer.status} ${answer.text}: ${JSON.stringify(text)}`);
      }
    }
    expect([bugs, lab.ports.proposed]).toEqual([[], []]);
  });
});

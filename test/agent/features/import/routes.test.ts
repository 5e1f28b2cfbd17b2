/** The manager's and the node's part of `shoal import`. */
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { authorizeActions } from "../../../../agent/specs/policy/write-policy.ts";
import { requireAllowedCall } from "../../../../agent/features/import/engine-calls.ts";
import { PHASE_LABEL } from "../../../../agent/specs/policy/import-labels.ts";
import { secretOf } from "../../../../agent/features/import/secret-reader.ts";
import { allocatePorts, openPortTable } from "../../../../core/allocator/ports.ts";
import { volumeId } from "../../../../core/objects/volume.ts";
import { NODE_ID, START_MS } from "../../api/fake-ports.ts";
import { type ApiLab, createLab, serviceSpec } from "../../api/lab.ts";
import { decode, encode } from "../../../differential/types/docker-types.ts";

describe("POST /shoal/v1/import/group", () => {
  let lab: ApiLab;
  beforeEach(() => {
    lab = createLab();
  });
  afterEach(() => lab.engine.stop());

  const post = (body: unknown) => lab.call("POST", "/shoal/v1/import/group", body);
  const Networks = [
    { Name: "back", Driver: "overlay", IPAM: { Config: [{ Subnet: "10.9.0.0/24" }] } },
  ];
  const db = serviceSpec({
    Name: "db",
    container: { Mounts: [{ Type: "volume", Source: "data-{{.Task.Slot}}", Target: "/data" }] },
    template: { Networks: [{ Target: "back" }] },
    EndpointSpec: { Ports: [{ TargetPort: 80 }] },
  });

  async function createRecord() {
    const spec = { Name: "record", Labels: { [PHASE_LABEL]: "stopping" }, Data: "e30=" };
    await lab.call("POST", "/configs/create", spec);
    const { id, version } = lab.ports.rows.configByName("record") ?? expect.unreachable();
    lab.ports.proposed.length = 0;
    return { ID: id, Version: version };
  }

  test("a service keeps its 64-bit integers, and an unknown mount option is reported", async () => {
    const Mounts = [{ Type: "tmpfs", Target: "/t", Teleport: true }];
    const Ulimits = [{ Name: "memlock", Soft: 1, Hard: 2n ** 63n - 1n }];
    const template = { ForceUpdate: 17_983_746_001_234_567n };
    const Spec = serviceSpec({ container: { Mounts, Ulimits }, template });
    const { body } = await post(encode({ Record: await createRecord(), Services: [{ Spec }] }));
    expect(body).toEqual({
      Problems: [],
      Warnings: [
        "service web: shoal ignores the setting TaskTemplate.ContainerSpec.Mounts.0.Teleport",
      ],
    });
    expect(decode((await lab.call("GET", "/services/web")).text)).toMatchObject({
      Spec: {
        TaskTemplate: { ...template, ContainerSpec: { Ulimits: [{ Hard: Ulimits[0]?.Hard }] } },
      },
    });
  });

  test("a dry run names each object that has the label __proto__", async () => {
    const object = { Name: "odd", Labels: { ["__proto__"]: "a" } };
    const Networks = [{ ...object, Driver: "overlay" }];
    const Services = [{ Spec: serviceSpec(object) }];
    const { body } = await post(encode({ Secrets: [object], Networks, Services }));
    expect(body).toMatchObject({
      Problems: ["secret", "network", "service"].map(
        (kind) =>
          `${kind} odd: invalid value for Labels: the key "__proto__" is not supported: rename it`,
      ),
    });
  });

  test("a dry run reports every rejected object and ignored setting, and stores nothing", async () => {
    const secret = { SecretName: "key", File: { Name: "key" } };
    const specs = [
      serviceSpec({ Name: "csi", container: { Mounts: [{ Type: "cluster", Target: "/d" }] } }),
      serviceSpec({ Name: "typed", container: { Env: 7 } }),
      serviceSpec({ Name: "future", container: { Secrets: [secret], Teleport: true } }),
    ];
    const { body } = await post({
      Networks: [{ Name: "plugin", Driver: "overlay", IPAM: { Driver: "infoblox" } }],
      Secrets: [{ Name: "key" }],
      Configs: [{ Name: "broken", Templating: { Name: "golang" }, Data: btoa("{{") }],
      Services: specs.map((Spec) => ({ Spec })),
    });
    expect(body).toEqual({
      Problems: [
        /^config broken/,
        /^network plugin: IPAM/,
        /^service csi: cluster vol/,
        /^service typed/,
      ].map((pattern) => expect.stringMatching(pattern)),
      Warnings: ["service future: shoal ignores the setting TaskTemplate.ContainerSpec.Teleport"],
    });
    expect(lab.ports.proposed).toEqual([]);
  });

  test("one proposal starts the record, pins the slots and keeps the dynamic port", async () => {
    const copies = [NODE_ID, "other"].map((nodeId) => ({
      nodeId,
      name: "data-2",
      hostname: nodeId,
    }));
    const user = { serviceName: "db", slot: 2 };
    lab.ports.applyEach(
      copies.map((copy, index) => ({
        type: "create",
        table: "volume",
        object: { id: volumeId(copy), ...copy, users: index === 0 ? [] : [user] },
      })),
      START_MS,
    );
    const Ports = [
      { Protocol: "tcp", TargetPort: 80, PublishedPort: 30_007, PublishMode: "ingress" },
    ];
    const Services = [{ Spec: db, Nodes: ["", NODE_ID], Ports }];
    const request = { Record: await createRecord(), Networks, Services };
    expect((await post(request)).status).toBe(200);
    const { rows, proposed } = lab.ports;
    const service = rows.serviceByName("db") ?? expect.unreachable();
    expect(proposed).toHaveLength(1);
    expect(rows.configByName("record")?.spec.Labels).toEqual({ [PHASE_LABEL]: "starting" });
    expect(rows.tasksByService(service.id)).toMatchObject([
      { slot: 2, nodeId: NODE_ID, isPinned: true },
    ]);
    expect(copies.map((copy) => rows.volume(volumeId(copy))?.users)).toEqual([
      [user],
      [{ ...user, hasLeft: true }],
    ]);
    expect(allocatePorts(openPortTable(rows), service)).toMatchObject([{ PublishedPort: 30_007 }]);
    expect((await post(request)).text).toContain("has changed this group");
  });

  test("a stateful slot is pinned to its host directory, and keeps its turn", async () => {
    const Spec = serviceSpec({
      Labels: { "shoal.stateful": "true" },
      Mode: { Replicated: { Replicas: 2 } },
      container: { Mounts: [{ Type: "bind", Source: "/srv/pg", Target: "/data" }] },
    });
    const Services = [{ Spec, Nodes: ["", NODE_ID] }];
    expect((await post({ Record: await createRecord(), Services })).status).toBe(200);
    expect(lab.ports.rows.serviceByName("web")?.slots).toEqual({
      2: { nodeId: NODE_ID, isNew: true },
    });
  });

  test("creates nothing if one service is rejected, or if the group is on its way back", async () => {
    const Record = await createRecord();
    const Services = [{ Spec: db }, { Spec: serviceSpec({ Name: "bad name" }) }];
    expect((await post({ Record, Networks, Services })).status).toBe(400);
    expect(lab.ports.proposed).toEqual([]);
    const spec = { Name: "record", Labels: { [PHASE_LABEL]: "restoring" } };
    await lab.call("POST", `/configs/${Record.ID}/update?version=${Record.Version}`, spec);
    expect((await post({ Record, Networks, Services: [{ Spec: db }] })).status).toBe(400);
    expect(lab.ports.rows.serviceByName("db")).toBeUndefined();
  });

  test("a deployer can neither create nor remove a record", async () => {
    const { ID: id } = await createRecord();
    const spec = { Name: "forged", Labels: { [PHASE_LABEL]: "stopping" } };
    for (const action of [
      { type: "create", table: "config", object: { id: "new", spec } },
      { type: "remove", table: "config", id },
    ] as const) {
      const caller = { name: "ci", access: "steer" } as const;
      expect(() => authorizeActions(lab.ports.rows, [action], caller)).toThrow(
        "record of shoal import",
      );
    }
  });
});

test.each([
  ["GET", "/swarm"],
  ["GET", "/swarm/unlockkey"],
  ["GET", "/services/../swarm"],
  ["GET", "/info?a=1 HTTP/1.1\r\n"],
  ["POST", "/swarm/leave"],
  ["POST", "/containers/abc/exec"],
  ["DELETE", "/secrets/abc"],
  ["DELETE", "/volumes/abc"],
] as const)("%s %j is not relayed to an engine", (method, path) => {
  expect(() => requireAllowedCall({ method, path })).toThrow("is not available for an import");
});

describe("the reader's output", () => {
  const frame = (stream: number, bytes: Buffer | string) => {
    const head = Buffer.from([stream, 0, 0, 0, 0, 0, 0, 0]);
    head.writeUInt32BE(Buffer.byteLength(bytes), 4);
    return Buffer.concat([head, Buffer.from(bytes)]);
  };
  const secret = Buffer.from("\u0001\0\0\0hunter2 end of the secret\n");
  const whole = Buffer.concat([frame(1, secret), frame(2, "noise"), frame(1, "end of the secret")]);

  test("gives the exact bytes", () => {
    expect(secretOf(whole)).toEqual(secret);
  });

  test("is rejected if it is cut short, without quoting the secret", () => {
    for (const length of [0, 4, 20, whole.length - 1]) {
      expect(() => secretOf(whole.subarray(0, length))).toThrow(
        /^(?:the output .* incomplete|noise)$/,
      );
    }
  });
});

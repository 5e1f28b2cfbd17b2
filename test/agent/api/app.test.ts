import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { MASS_DISCONNECT_MESSAGE } from "../../../core/dispatcher/absence.ts";
import { OWN_LEVEL } from "../../../core/store/levels.ts";
import { ClusterError } from "../../../core/errors.ts";
import { makeNode, NODE_ID, notManager } from "./fake-ports.ts";
import { type ApiLab, at, createLab } from "./lab.ts";

let lab: ApiLab;
beforeEach(() => {
  lab = createLab();
});
afterEach(() => lab.engine.stop());

describe("createApp()", () => {
  test("sets Docker's headers on every response", async () => {
    for (const path of ["/nodes", "/nodes/none", "/nothing", "/v1.41/version"]) {
      const { headers } = await lab.call("GET", path);
      expect(headers.get("api-version")).toBe("1.41");
      expect(headers.get("ostype")).toBe("linux");
      expect(headers.get("server")).toBe("Docker/20.10.24 (linux)");
      expect(headers.get("docker-experimental")).toBe("false");
    }
  });

  test.each([
    ["/v1.24/nodes", 200, ""],
    ["/v1.41/nodes", 200, ""],
    ["/nodes", 200, ""],
    ["/v1.42/nodes", 400, "client version 1.42 is too new. Maximum supported API version is 1.41"],
    [
      "/v1.23/nodes",
      400,
      "client version 1.23 is too old. Minimum supported API version is 1.24, please upgrade your client to a newer version",
    ],
    ["/v1.9/nodes", 400, "client version 1.9 is too old."],
  ])("GET %s responds with %i %s", async (path, status, message) => {
    const answer = await lab.call("GET", path);
    expect(answer.status).toBe(status);
    expect(answer.text).toContain(message);
  });

  test.each([
    ["GET", "/nothing"],
    ["GET", "/v1.41/swarm/nothing"],
    ["PUT", "/services"],
    ["DELETE", "/services"],
    ["POST", "/services/x/unknown"],
  ])("%s %s is not found", async (method, path) => {
    const answer = await lab.call(method, path);
    expect([answer.status, answer.body]).toEqual([404, { message: "page not found" }]);
  });

  test("explains that a node is not a manager", async () => {
    lab.ports.failure = notManager();
    const paths = ["/swarm", "/nodes", "/services", "/tasks", "/secrets", "/configs"];
    for (const path of [...paths, ...paths.slice(1).map((path) => `${path}/x`)]) {
      const answer = await lab.call("GET", path);
      expect(answer.status).toBe(503);
      expect(answer.text).toContain("This node is not a swarm manager.");
    }
  });

  test.each([
    ["no-quorum", 503],
    ["unavailable", 503],
    ["deadline", 500],
    ["internal", 500],
  ] as const)("maps the error code %s to status %i", async (code, status) => {
    lab.ports.failure = new ClusterError(code, "Words of the node");
    const answer = await lab.call("GET", "/services");
    expect([answer.status, answer.body]).toEqual([status, { message: "Words of the node" }]);
  });

  test("serves cluster routes while the engine is down", async () => {
    await lab.engine.stop();
    const nodes = await lab.call("GET", "/v1.41/nodes");
    expect(nodes.status).toBe(200);
    const info = await lab.call("GET", "/info");
    expect(info.status).toBe(503);
    expect(info.text).toContain("Cannot connect to the Docker Engine at unix://");
  });
});

describe("GET /_ping", () => {
  test.each([
    [{ state: "active", isManager: true }, "active/manager"],
    [{ state: "active", isManager: false }, "active/worker"],
    [{ state: "inactive", isManager: false }, "inactive"],
    [{ state: "pending", isManager: false }, "pending"],
  ] as const)("a node in state %j sends the header Swarm: %s", async (set, header) => {
    lab.ports.local = { ...lab.ports.local, ...set };
    for (const method of ["GET", "HEAD"]) {
      const answer = await lab.call(method, "/_ping");
      expect(answer.status).toBe(200);
      expect(answer.text).toBe(method === "GET" ? "OK" : "");
      expect(answer.headers.get("swarm")).toBe(header);
      expect(answer.headers.get("builder-version")).toBe("1");
      expect(answer.headers.get("cache-control")).toStartWith("no-cache");
    }
  });

  test("reports the API version even while the engine is down", async () => {
    const before = await lab.call("GET", "/_ping");
    await lab.engine.stop();
    const answer = await lab.call("GET", "/_ping");
    expect([answer.status, answer.text]).toEqual([200, "OK"]);
    expect(answer.headers.get("api-version")).toBe(before.headers.get("api-version"));
  });
});

describe("GET /version and /info", () => {
  test("add shoal's information to the engine's response", async () => {
    const version = await lab.call("GET", "/version");
    expect(version.body).toMatchObject({ ApiVersion: "1.41", MinAPIVersion: "1.24" });
    expect(at(version.body, "Components", 1)).toEqual({
      Name: "shoal",
      Version: "0.1.0-test",
      Details: { "Feature level": String(OWN_LEVEL) },
    });
    const info = await lab.call("GET", "/info");
    expect(info.body).toMatchObject({
      Name: "alpha",
      Swarm: {
        NodeID: NODE_ID,
        NodeAddr: "192.168.77.10",
        LocalNodeState: "active",
        ControlAvailable: true,
        Error: "",
        RemoteManagers: [{ NodeID: NODE_ID, Addr: "192.168.77.10:2377" }],
        Nodes: 1,
        Managers: 1,
      },
    });
    expect(info.text).not.toContain("SWMTKN");
    expect(info.text).not.toContain("the CA's key");
  });

  test("warn about a mass disconnect in the list that the CLI prints", async () => {
    const before = await lab.call("GET", "/info");
    const silent = { state: "disconnected" as const, message: MASS_DISCONNECT_MESSAGE, addr: "" };
    lab.ports.put("node", makeNode("node2", "beta", { status: silent }));
    lab.ports.put("node", makeNode("node3", "gamma", { status: silent }));
    const { body } = await lab.call("GET", "/info");
    const text = "2 of 3 nodes became unreachable at the same time (beta, gamma)";
    expect(JSON.stringify(at(body, "Warnings"))).toContain(text);
    expect(JSON.stringify(at(body, "Swarm", "Warnings"))).toContain(text);
    expect(before.text).not.toContain("silent");
  });

  test("warn before the API certificate expires, also on a worker", async () => {
    const apiCertificate = { notAfterMs: lab.ports.nowMs() + 86_400_000, path: "/x/cert.pem" };
    lab.ports.local = { ...lab.ports.local, isManager: false, apiCertificate };
    const { body } = await lab.call("GET", "/info");
    expect(JSON.stringify(at(body, "Warnings"))).toContain(
      "API certificate /x/cert.pem expires on",
    );
  });

  test("describe a node outside a cluster", async () => {
    lab.ports.local = { state: "inactive", isManager: false, managers: [] };
    const info = await lab.call("GET", "/info");
    expect(at(info.body, "Swarm")).toEqual({
      NodeID: "",
      NodeAddr: "",
      LocalNodeState: "inactive",
      ControlAvailable: false,
      Error: "",
      RemoteManagers: null,
    });
  });

  test("report a lost quorum without failing", async () => {
    lab.ports.failure = new ClusterError("no-quorum", "The swarm does not have a leader");
    const info = await lab.call("GET", "/info");
    expect(info.status).toBe(200);
    expect(at(info.body, "Swarm", "Error")).toBe("The swarm does not have a leader");
  });
});

describe("GET /shoal/v1", () => {
  test("status shows node, raft and versions", async () => {
    const { body } = await lab.call("GET", "/shoal/v1/status");
    expect(body).toMatchObject({
      version: "0.1.0-test",
      node: { state: "active", isManager: true },
      raft: { leaderId: NODE_ID, isLeader: true },
      raftError: null,
      engine: { version: "20.10.24", apiVersion: "1.41" },
    });
  });

  test("status reports errors for unavailable sections", async () => {
    await lab.engine.stop();
    lab.ports.clusterStatus = () => {
      throw new ClusterError("no-quorum", "No leader");
    };
    const { status, body } = await lab.call("GET", "/shoal/v1/status");
    expect(status).toBe(200);
    expect(body).toMatchObject({
      raft: null,
      raftError: { code: "no-quorum", message: "No leader" },
      engine: { error: { code: "unavailable" } },
    });
  });

  test("net/doctor passes on the node parameter", async () => {
    const one = await lab.call("GET", "/shoal/v1/net/doctor?node=beta");
    expect(one.body).toMatchObject({ scope: "node", nodes: [{ hostname: "beta" }] });
    const all = await lab.call("GET", "/shoal/v1/net/doctor?node=");
    expect(all.body).toMatchObject({ scope: "cluster" });
  });

  test("openapi.json documents every route below /shoal", async () => {
    const { body } = await lab.call("GET", "/shoal/v1/openapi.json");
    const served = lab.app.routes
      .filter(({ method, path }) => path.startsWith("/shoal/") && method !== "ALL")
      // A parameter is `:ref` in Hono and `{ref}` in OpenAPI.
      .map(({ method, path }) => `${method.toLowerCase()} ${path.replaceAll(/:(\w+)/g, "{$1}")}`);
    const documented = Object.entries(at(body, "paths") ?? {}).flatMap(([path, item]) =>
      Object.keys(item).map((method) => `${method} ${path}`),
    );
    expect(documented.sort()).toEqual(served.sort());
    expect(at(body, "paths", "/shoal/v1/stacks/{name}", "put")).toMatchObject({
      "x-required-role": "deployer",
      parameters: expect.arrayContaining([expect.objectContaining({ name: "name", in: "path" })]),
    });
  });
});

describe("request bodies", () => {
  test.each([
    ["", "invalid JSON: the request has no body"],
    ["{", "invalid JSON: "],
    ["[]", "invalid value for the body: "],
    ['{"Name":5}', "invalid value for Name: "],
    [
      '{"TaskTemplate":{"ContainerSpec":{"Env":"A=b"}}}',
      "invalid value for TaskTemplate.ContainerSpec.Env: ",
    ],
    ['{"Mode":{"Replicated":{"Replicas":-1}}}', "invalid value for Mode.Replicated.Replicas: "],
    [
      '{"EndpointSpec":{"Ports":[{"TargetPort":70000}]}}',
      "invalid value for EndpointSpec.Ports.0.TargetPort: ",
    ],
    ['{"UpdateConfig":{"Order":"sideways"}}', "unrecognized update order sideways"],
  ])("%s is rejected: %s", async (body, message) => {
    const answer = await lab.call("POST", "/services/create", body);
    expect(answer.status).toBe(400);
    expect(answer.text).toContain(message);
  });

  test("nulls are treated as absent, and unknown fields are dropped", async () => {
    const answer = await lab.call("POST", "/services/create", {
      Name: "nulls",
      Labels: null,
      TaskTemplate: {
        ContainerSpec: { Image: "busybox", Args: null, TTY: false, New: 1 },
        Networks: null,
        Placement: null,
      },
      Mode: null,
      EndpointSpec: null,
      Another: true,
    });
    expect(answer.status).toBe(201);
    expect(lab.ports.rows.serviceByName("nulls")?.spec).toEqual({
      Name: "nulls",
      Labels: {},
      TaskTemplate: {
        ContainerSpec: { Image: "busybox", Isolation: "default" },
        ForceUpdate: 0,
        Runtime: "container",
      },
      Mode: { Replicated: { Replicas: 1 } },
    });
  });
});

describe("filters", () => {
  test.each([
    ['{"nope":{"x":true}}', "invalid filter 'nope'"],
    ["[", "invalid filter: "],
    ["[]", "invalid filter: expected a JSON object"],
    ['{"id":"x"}', "invalid filter 'id': expected a list of strings"],
  ])("%s is rejected", async (filters, message) => {
    for (const root of ["nodes", "services", "tasks", "secrets", "configs", "networks"]) {
      const path = `/${root}?filters=${encodeURIComponent(filters)}`;
      const answer = await lab.call("GET", path);
      expect(answer.status).toBe(400);
      expect(answer.text).toContain(message);
    }
  });
});

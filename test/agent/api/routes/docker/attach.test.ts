import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { ClusterError } from "../../../../../core/errors.ts";
import { makeLocalNetwork, NET1_ID } from "../../fake-ports.ts";
import { type ApiLab, asObject, at, createLab, field } from "../../lab.ts";

let lab: ApiLab;
beforeEach(() => {
  lab = createLab();
  // In production the reconciler creates this bridge once an address is allocated.
  lab.engine.networks.push({ Name: "net1", Id: "b1", Labels: { "shoal.network.id": NET1_ID } });
  lab.engine.networks.push({ Name: "own", Id: "b2", Labels: {} });
});
afterEach(() => lab.engine.stop());

const createContainer = (body: unknown) =>
  lab.call("POST", "/v1.41/containers/create?name=c1", body);
const attachments = () => lab.ports.rows.attachments();

describe("POST /containers/create", () => {
  test.each([
    { Image: "a" },
    { Image: "a", HostConfig: { NetworkMode: "default" } },
    { Image: "a", HostConfig: { NetworkMode: "host" } },
    { Image: "a", HostConfig: { NetworkMode: "container:x" } },
    { Image: "a", HostConfig: { NetworkMode: "own" }, Extra: { kept: 1 } },
    { Image: "a", HostConfig: { NetworkMode: "nowhere" } },
  ])("%j goes to the engine unchanged", async (body) => {
    const answer = await createContainer(body);
    expect([answer.status, at(answer.body, "got")]).toEqual([201, body]);
    expect(attachments()).toHaveLength(0);
    expect(lab.engine.requests.at(-1)).toContain("/containers/create?name=c1");
  });

  test("a body that is not an object goes to the engine unchanged", async () => {
    expect((await createContainer("[]")).status).toBe(201);
  });

  test.each(["net1", NET1_ID, NET1_ID.slice(0, 12), "b1"])(
    "a container on network %s gets an address from the cluster",
    async (ref) => {
      const { body, status } = await createContainer({
        Image: "a",
        HostConfig: { NetworkMode: ref, Memory: 5 },
        NetworkingConfig: { EndpointsConfig: { [ref]: { Aliases: ["db"] } } },
      });
      expect(status).toBe(201);
      const [held] = attachments();
      expect(held).toMatchObject({ networkId: NET1_ID, name: "c1", aliases: ["db"] });
      expect(lab.ports.settled).toEqual([[held?.id ?? "", true]]);
      const gateway = lab.ports.rows.network(NET1_ID)?.gateway;
      expect(at(body, "got")).toEqual({
        Image: "a",
        Labels: { "shoal.dns.gateway": gateway },
        HostConfig: { NetworkMode: "net1", Memory: 5, Dns: [gateway] },
        NetworkingConfig: {
          EndpointsConfig: {
            net1: { Aliases: ["db"], IPAMConfig: { IPv4Address: held?.address } },
          },
        },
      });
    },
  );

  test.each([
    ["net1", NET1_ID],
    [NET1_ID, "net1"],
  ])("a network that is spelled %s and %s is attached once", async (NetworkMode, key) => {
    const NetworkingConfig = { EndpointsConfig: { [key]: { Aliases: ["db"] } } };
    const { body } = await createContainer({ HostConfig: { NetworkMode }, NetworkingConfig });
    expect(at(body, "got", "NetworkingConfig", "EndpointsConfig")).toEqual({
      net1: expect.objectContaining({ Aliases: ["db"] }),
    });
    expect(lab.ports.settled.map(([, isUsed]) => isUsed)).toEqual([false, true]);
  });

  test("an IPv6 network allocates both addresses and rejects --ip6", async () => {
    const network = lab.ports.rows.network(NET1_ID);
    if (!network) throw new Error("no net1");
    lab.ports.put("network", { ...network, subnet6: "fd00:1::/64", gateway6: "fd00:1::1" });
    const { body } = await createContainer({ HostConfig: { NetworkMode: "net1" } });
    const [held] = attachments();
    expect(held?.address6).toMatch(/^fd00:1::/);
    const IPAMConfig = { IPv4Address: held?.address, IPv6Address: held?.address6 };
    expect(at(body, "got")).toMatchObject({
      NetworkingConfig: { EndpointsConfig: { net1: { IPAMConfig } } },
    });
    const wish = { IPAMConfig: { IPv6Address: "fd00:1::9" } };
    const own = await createContainer({
      HostConfig: { NetworkMode: "net1" },
      NetworkingConfig: { EndpointsConfig: { net1: wish } },
    });
    expect(field(own.body, "message")).toContain("remove --ip6");
  });

  test("a requested address is assigned if it is free", async () => {
    const wish = { IPAMConfig: { IPv4Address: "10.0.1.9" } };
    const body = {
      HostConfig: { NetworkMode: "net1" },
      NetworkingConfig: { EndpointsConfig: { net1: wish } },
    };
    const own = await createContainer(body);
    expect(at(own.body, "got")).toMatchObject({
      NetworkingConfig: { EndpointsConfig: { net1: wish } },
    });
    expect(attachments()).toMatchObject([{ address: "10.0.1.9" }]);
    const twice = await createContainer(body);
    expect([twice.status, field(twice.body, "message")]).toEqual([
      400,
      "Address already in use: 10.0.1.9 on network net1; choose another address, or omit it to have one assigned",
    ]);
  });

  test.each(["gone", "b9"])(
    "the leftover bridge of a removed network (%s) cannot be joined",
    async (ref) => {
      lab.engine.networks.push({ Name: "gone", Id: "b9", Labels: { "shoal.network.id": "old" } });
      const { body, status } = await createContainer({ HostConfig: { NetworkMode: ref } });
      expect([status, field(body, "message")]).toEqual([400, `network ${ref} not found`]);
    },
  );

  test("waits for the bridge of a recreated network instead of using the old one", async () => {
    const [bridge] = lab.engine.networks.splice(1, 1);
    const before = { ...bridge, Id: "b0", Labels: { "shoal.network.id": "old" } };
    lab.engine.networks.push(before);
    const { attach } = lab.ports;
    lab.ports.attach = async (request) => {
      const given = await attach(request);
      // The reconciler replaces the old bridge of the same name.
      setTimeout(() => lab.engine.networks.splice(-1, 1, { ...bridge }), 100);
      return given;
    };
    const { status } = await createContainer({ HostConfig: { NetworkMode: "net1" } });
    expect(status).toBe(201);
    expect(lab.engine.networks).not.toContain(before);
    expect(attachments()).toMatchObject([{ networkId: NET1_ID }]);
  });

  test("a network that is not attachable is rejected", async () => {
    const ingress = await createContainer({ HostConfig: { NetworkMode: "ingress" } });
    expect(ingress.status).toBe(403);
    expect(field(ingress.body, "message")).toContain("not manually attachable");
    // Addresses that were allocated before the rejection are released.
    const given = attachments().map(({ id }): [string, boolean] => [id, false]);
    expect(lab.ports.settled).toEqual(given);
  });

  test("the address on the first network is released at once if the second network fails", async () => {
    const answer = await createContainer({
      HostConfig: { NetworkMode: "net1" },
      NetworkingConfig: { EndpointsConfig: { net1: {}, ingress: {} } },
    });
    expect(answer.status).toBe(403);
    const [held] = attachments();
    expect(lab.ports.settled).toEqual([[held?.id ?? "", false]]);
  });

  test("a network with a local driver keeps the user's settings and allocates no address", async () => {
    lab.ports.put("network", makeLocalNetwork("mv1", "mv"));
    lab.engine.networks.push({ Name: "mv", Id: "b3", Labels: { "shoal.network.id": "mv1" } });
    const body = {
      Image: "a",
      HostConfig: { NetworkMode: "mv" },
      NetworkingConfig: { EndpointsConfig: { mv: { IPAMConfig: { IPv4Address: "10.7.0.9" } } } },
    };
    const missing = await createContainer(body);
    expect(missing.status).toBe(400);
    expect(field(missing.body, "message")).toContain('configuration network "cfg" does not exist');
    lab.engine.networks.push({ Name: "cfg", Id: "b4", ConfigOnly: true });
    for (let times = 1; times <= 2; times += 1) {
      const answer = await createContainer(body);
      expect([answer.status, at(answer.body, "got")]).toEqual([201, body]);
    }
    // One attachment covers all of the node's containers.
    expect(attachments()).toMatchObject([{ networkId: "mv1", address: "" }]);
  });

  test("a node outside a cluster forwards every request unchanged", async () => {
    lab.ports.local = { ...lab.ports.local, state: "inactive" };
    const body = { HostConfig: { NetworkMode: "net1" } };
    expect(at((await createContainer(body)).body, "got")).toEqual(body);
  });
});

describe("a container whose networks are all internal", () => {
  const closed = { NetworkMode: "net1" };
  const hostOf = async (HostConfig: object, ...others: string[]) => {
    const EndpointsConfig = Object.fromEntries(others.map((name) => [name, {}]));
    const { body } = await createContainer({ HostConfig, NetworkingConfig: { EndpointsConfig } });
    return asObject(at(body, "got", "HostConfig"));
  };
  beforeEach(() => {
    lab.engine.version = "25.0.5";
    Object.assign(lab.engine.networks.at(-2) ?? {}, { Internal: true });
  });

  test("queries the gateway directly if the engine does not forward DNS queries", async () => {
    const Mounts = [{ Type: "volume", Source: "data", Target: "/data" }];
    const host = await hostOf({ ...closed, Mounts, DnsSearch: ["lan"] });
    const Source = field(host, "Mounts", 1, "Source");
    const own = { Type: "bind", Source, Target: "/etc/resolv.conf", ReadOnly: true };
    const rest = { ...closed, Dns: ["10.0.1.1"], DnsSearch: ["lan"] };
    expect(host).toEqual({ ...rest, Mounts: [...Mounts, own] });
    expect(readFileSync(Source, "utf8")).toBe(
      "nameserver 127.0.0.11\nnameserver 10.0.1.1\nsearch lan\noptions ndots:0\n",
    );
    // Recreate the container from the first one's settings. The old resolv.conf is deleted with its container.
    const next = await hostOf(host);
    const { id } = attachments().find((one) => !Source.endsWith(one.id)) ?? {};
    const nextOwn = { ...own, Source: join(dirname(Source), id ?? "") };
    expect(next).toEqual({ ...rest, Mounts: [...Mounts, nextOwn] });
  });

  test.each(["20.10.24+dfsg1", "24.0.9", "26.1.2"])(
    "gets a resolv.conf on engine %s, which a distribution may have patched",
    async (version) => {
      lab.engine.version = version;
      expect(field(await hostOf(closed), "Mounts", 0, "Target")).toBe("/etc/resolv.conf");
    },
  );

  test.each(["26.1.3", "26.1.5+dfsg1", "28.5.2"])(
    "needs no resolv.conf on engine %s, which forwards DNS queries",
    async (version) => {
      lab.engine.version = version;
      expect(await hostOf(closed)).toEqual({ ...closed, Dns: ["10.0.1.1"] });
    },
  );

  test.each([
    { Dns: ["10.0.1.9"] },
    { Dns: ["10.0.1.1"], Binds: ["/srv/resolv.conf:/etc/resolv.conf:ro"] },
    { Dns: ["10.0.1.1"], Mounts: [{ Source: "/srv/conf", Target: "/etc/resolv.conf" }] },
  ])("keeps the user's DNS settings: %j", async (chosen) => {
    expect(await hostOf({ ...closed, ...chosen })).toEqual({ ...closed, ...chosen });
  });

  test.each(["own", "bridge"])(
    "needs no resolv.conf if it is also on network %s",
    async (other) => {
      expect(await hostOf(closed, "net1", other)).toEqual({ ...closed, Dns: ["10.0.1.1"] });
    },
  );
});

describe("POST /networks/{id}/connect", () => {
  test("gives a container an address from the cluster", async () => {
    const { body } = await lab.call("POST", "/networks/net1/connect", { Container: "c2" });
    const [held] = attachments();
    expect(held?.name).toBe("c2");
    expect(at(body, "got")).toEqual({
      Container: "c2",
      EndpointConfig: { IPAMConfig: { IPv4Address: held?.address } },
    });
  });

  test("uses the client's API version, which determines how the engine reads the body", async () => {
    await lab.call("POST", "/v1.40/networks/net1/connect", { Container: "c2" });
    expect(lab.engine.requests.at(-1)).toBe("POST /v1.40/networks/net1/connect");
    await lab.call("POST", "/networks/net1/connect", { Container: "c3" });
    expect(lab.engine.requests.at(-1)).toBe("POST /v1.41/networks/net1/connect");
  });

  test("is forwarded unchanged for an engine network", async () => {
    const body = { Container: "c2", EndpointConfig: {} };
    const answer = await lab.call("POST", "/networks/own/connect", body);
    expect(at(answer.body, "got")).toEqual(body);
    expect(attachments()).toHaveLength(0);
  });
});

describe("connecting a stopped container to a network that it has", () => {
  const IPAMConfig = { IPv4Address: "10.0.1.50" };
  const old = { IPAMConfig, Aliases: ["db"] };
  let endpoint: unknown;
  const connect = (EndpointConfig: object, Container = "c1") =>
    lab.call("POST", "/networks/net1/connect", { Container, EndpointConfig });
  const held = () =>
    attachments()
      .filter(({ id }) => !lab.ports.settled.some(([it, isUsed]) => it === id && !isUsed))
      .map(({ address, aliases }) => [address, ...aliases]);

  beforeEach(async () => {
    await createContainer({ NetworkingConfig: { EndpointsConfig: { net1: old } } });
    endpoint = old;
    lab.engine.intercept = async (path, request) => {
      if (path.endsWith("/json")) {
        const Name = `/${path.split("/").at(-2)}`;
        return Response.json({ Name, NetworkSettings: { Networks: { net1: endpoint } } });
      }
      if (!path.endsWith("connect")) return undefined;
      const text = await request.text();
      if (text.includes("refused")) return Response.json({ message: "no" }, { status: 400 });
      endpoint = at(JSON.parse(text), "EndpointConfig");
      return Response.json({});
    };
  });

  test("keeps its address, and replaces its aliases", async () => {
    expect((await connect({ IPAMConfig, Aliases: ["new"] })).status).toBe(200);
    expect(endpoint).toEqual({ IPAMConfig, Aliases: ["new"] });
    expect(held()).toEqual([["10.0.1.50", "new"]]);
  });

  test.each([
    ["--ip6", { IPAMConfig: { ...IPAMConfig, IPv6Address: "fd00::5" } }],
    ["the engine's refusal", { IPAMConfig, Aliases: ["refused"] }],
    ["the engine's refusal of a new address", { Aliases: ["refused"] }],
  ])("changes nothing after %s", async (_, config) => {
    expect((await connect(config)).status).toBe(400);
    expect([endpoint, held()]).toEqual([old, [["10.0.1.50", "db"]]]);
  });

  test("changes nothing without a leader", async () => {
    lab.ports.attach = () => Promise.reject(new ClusterError("unavailable", "no leader"));
    expect((await connect({ IPAMConfig })).status).toBe(503);
    expect([endpoint, held()]).toEqual([old, [["10.0.1.50", "db"]]]);
  });

  test("does not take over the address of another container", async () => {
    expect((await connect({ IPAMConfig }, "c2")).status).toBe(400);
    expect([endpoint, held()]).toEqual([old, [["10.0.1.50", "db"]]]);
  });
});

describe("POST /networks/{id}/disconnect", () => {
  test.each([
    [NET1_ID, "net1"],
    ["net1", "net1"],
    ["own", "own"],
    ["bridge", "bridge"],
  ])("is forwarded with the engine's name for %s", async (ref, name) => {
    await lab.call("POST", `/v1.41/networks/${ref}/disconnect`, { Container: "c2" });
    expect(lab.engine.requests.at(-1)).toBe(`POST /v1.41/networks/${name}/disconnect`);
  });
});
